"""Concurrency manager: keeps reads consistent with async commits and one-phase commits.

For these commits the store chooses the commit timestamp (see `prewrite`). A reader must see either the whole
transaction or none of it, so the leader tracks two things:

- The highest timestamp at which this store has served a read (`read_ts`). A new prewrite gets a higher commit
  timestamp.
- The prewrites that are in flight, that is, proposed but not yet applied. Their minimum commit timestamp is already
  fixed, but their locks are not visible yet. A reader at or after that timestamp must wait.

The region's previous leader may have served reads at higher timestamps. A new leader must therefore fetch a fresh
timestamp from PD before its first async or one-phase prewrite (see `is_synced`).

Nothing here blocks. The I/O layer waits by registering a callback with `add_done_callback`.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable

from msgspec import Struct, field

from drillyard.emulator.store.mvcc import MAX_TS

MAX_RECENT_COMMITS = 4096


class InFlightPrewrite(Struct, eq=False):
    """A prewrite that has been proposed but not yet applied."""

    keys: tuple[bytes, ...]  # encoded keys
    least_commit_ts: int
    waiting: list[Callable[[], None]] = field(default_factory=list)


class ConcurrencyState:
    def __init__(self) -> None:
        self.read_ts = 0
        self._by_key: dict[bytes, list[InFlightPrewrite]] = {}
        self._synced: dict[int, object] = {}
        self._committed: dict[int, None] = {}  # start timestamps of recently committed transactions, oldest first

    # ---- readers ----

    def on_read(self, ts: int) -> None:
        """Record a read at timestamp `ts`. `MAX_TS` is ignored, because it only means "read the latest version"."""
        if self.read_ts < ts < MAX_TS:
            self.read_ts = ts

    def prewrite_blocking_key(self, key: bytes, at: int) -> InFlightPrewrite | None:
        """Return an in-flight prewrite that may commit the key at or before timestamp `at`, or None."""
        for prewrite in self._by_key.get(key, ()):
            if prewrite.least_commit_ts <= at:
                return prewrite
        return None

    def prewrite_blocking_range(self, start: bytes, end: bytes, at: int) -> InFlightPrewrite | None:
        """Like `prewrite_blocking_key`, but for a key range. An empty `end` means the end of the key space."""
        for key, prewrites in self._by_key.items():
            if key >= start and (not end or key < end):
                for prewrite in prewrites:
                    if prewrite.least_commit_ts <= at:
                        return prewrite
        return None

    @staticmethod
    def add_done_callback(prewrite: InFlightPrewrite, call: Callable[[], None]) -> None:
        prewrite.waiting.append(call)

    # ---- prewrites ----

    def begin_prewrite(self, keys: Iterable[bytes]) -> InFlightPrewrite:
        """Register a prewrite as in flight.

        The caller must then propose the prewrite with the current `read_ts`, before any other task runs.
        """
        prewrite = InFlightPrewrite(tuple(keys), self.read_ts + 1)
        for key in prewrite.keys:
            self._by_key.setdefault(key, []).append(prewrite)
        return prewrite

    def end_prewrite(self, prewrite: InFlightPrewrite) -> None:
        """Unregister a prewrite and wake the readers that are waiting for it.

        Call this when the prewrite is applied or rejected, or when the store loses leadership. It is idempotent.
        """
        for key in prewrite.keys:
            left = [other for other in self._by_key.get(key, ()) if other is not prewrite]
            if left:
                self._by_key[key] = left
            else:
                self._by_key.pop(key, None)
        waiting, prewrite.waiting = prewrite.waiting, []
        for call in waiting:
            call()

    # ---- new leaders ----

    def is_synced(self, region_id: int, leader_epoch: object) -> bool:
        """True if a timestamp has been fetched from PD for this region during `leader_epoch`.

        `leader_epoch` combines the leader's term with the region version, which changes when regions merge.
        """
        return self._synced.get(region_id) == leader_epoch

    def sync_max_ts(self, region_id: int, leader_epoch: object, pd_ts: int) -> None:
        self.on_read(pd_ts)
        self._synced[region_id] = leader_epoch

    # ---- late prewrites ----

    def on_commit(self, start_ts: int) -> None:
        self._committed[start_ts] = None
        if len(self._committed) > MAX_RECENT_COMMITS:
            del self._committed[next(iter(self._committed))]

    def was_committed(self, start_ts: int) -> bool:
        """True if this store recently committed the transaction that started at `start_ts`.

        Any further prewrite for a committed transaction is a late duplicate. Old commits and commits on other stores
        are not detected.
        """
        return start_ts in self._committed
