"""How slow a store's disk is, from 1 to 100, on TiKV's scale. Pure.

A round with slow syncs raises the score, and doubles it when a tenth of them were slow. Rounds without any take it from
100 back to 1 in five minutes. TiKV times 30 writes of its own in a round; here the syncs of the Raft log are timed.
"""

from __future__ import annotations

ROUND_S = 3
SLOW_S = 0.1
LEAST_SAMPLES = 30
DOUBLING_SHARE = 0.1
RECOVERY_S = 300
BEST, WORST = 1.0, 100.0


class SlowScore:
    def __init__(self) -> None:
        self.value = BEST
        self._syncs = 0
        self._slow = 0

    def on_sync(self, took_s: float) -> None:
        self._syncs += 1
        self._slow += took_s >= SLOW_S

    def end_round(self) -> None:
        if self._slow:
            share = self._slow / max(LEAST_SAMPLES, self._syncs)
            self.value = min(WORST, self.value * (1 + min(1.0, share / DOUBLING_SHARE)))
        else:
            self.value = max(BEST, self.value - WORST * ROUND_S / RECOVERY_S)
        self._syncs = self._slow = 0
