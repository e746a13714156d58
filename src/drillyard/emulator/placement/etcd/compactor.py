"""Automatic compaction of etcd's key history.

As with PD's etcd configuration, compaction runs hourly and keeps one hour of history. The emulator holds the history
in memory, so it also compacts the older half whenever the history grows too large. The timer restarts after a leader
change.
"""

from __future__ import annotations

from collections import deque

from drillyard.emulator.placement.etcd.store import EtcdStore

PERIOD_S = 3600.0
SAMPLES = 10  # revision samples per period
MAX_VERSIONS = 100_000
MAX_BYTES = 64 << 20


class Compactor:
    def __init__(self, now_s: float, period_s: float = PERIOD_S) -> None:
        self._period_s = period_s
        self._last_compaction_s = now_s
        self._samples: deque[tuple[float, int]] = deque()

    def due_revision(self, store: EtcdStore, now_s: float) -> int:
        """Return the revision to compact to, or 0 if no compaction is due."""
        if not self._samples or now_s - self._samples[-1][0] >= self._period_s / SAMPLES:
            self._samples.append((now_s, store.revision))
        if now_s - self._last_compaction_s >= self._period_s:
            return self._start_compaction(store, now_s, self._revision_at(now_s - self._period_s))
        if store.history_length > MAX_VERSIONS or store.size - store.present_size > MAX_BYTES:
            return self._start_compaction(store, now_s, store.middle_revision())
        return 0

    def _revision_at(self, then_s: float) -> int:
        """Return the last revision sampled at or before `then_s`, or 0. Discard all samples up to that time."""
        revision = 0
        while self._samples and self._samples[0][0] <= then_s:
            revision = self._samples.popleft()[1]
        return revision

    def _start_compaction(self, store: EtcdStore, now_s: float, revision: int) -> int:
        self._last_compaction_s = now_s
        return revision if revision > store.compacted else 0
