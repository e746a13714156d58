"""TiKV's slow score, which rates a store's disk from 1 (healthy) to 100 (slow).

TiKV inspects its Raft log writer every `raftstore.inspect-interval`. An inspection times out if it is still waiting
for the disk when the next one starts. The score is updated after each round of 30 inspections. It rises if any
inspection timed out, and doubles if at least 10% did. Without timeouts, the score falls from 100 to 1 in five
minutes.

The emulator runs no individual inspections. Instead, an fsync counts as one timeout for each full interval that it
takes.
"""

from __future__ import annotations

INSPECTIONS_PER_ROUND = 30  # inspections per round
DOUBLING_TIMEOUT_RATIO = 0.1
RECOVERY_S = 300
BEST, WORST = 1.0, 100.0


class SlowScore:
    def __init__(self, interval_s: float = 0.1) -> None:
        self.value = BEST
        self.interval_s = interval_s
        self._timeouts = 0
        self._counted = 0  # timeouts of the current fsync that earlier rounds have already counted

    @property
    def round_s(self) -> float:
        return INSPECTIONS_PER_ROUND * self.interval_s

    def on_sync(self, took_s: float) -> None:
        self._count_timeouts(took_s)
        self._counted = 0

    def end_round(self, syncing_s: float = 0.0) -> None:
        """Update the slow score after a round of disk inspections.

        If an fsync is in progress, `syncing_s` is how long it has taken so far.
        """
        self._count_timeouts(syncing_s)
        if self._timeouts:
            self.value = min(
                WORST, self.value * (1 + min(1.0, self._timeouts / INSPECTIONS_PER_ROUND / DOUBLING_TIMEOUT_RATIO))
            )
        else:
            self.value = max(BEST, self.value - WORST * self.round_s / RECOVERY_S)
        self._timeouts = 0

    def _count_timeouts(self, sync_s: float) -> None:
        new = max(0, int(sync_s / self.interval_s) - self._counted)
        self._timeouts += new
        self._counted += new
