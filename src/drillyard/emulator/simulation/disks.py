"""A simulated disk that can lose unsynced writes in a crash.

Batches are atomic and readable immediately. A sync persists everything that was written before the sync started. A
crash keeps all synced batches plus a random prefix of the unsynced ones, since the OS may already have written those
back. Unsynced batches are tracked in an undo log, so the data is only stored once.

The disk holds metadata records, keyed by name and number, and user key-value pairs, grouped by column family. It
implements the store's `WritableState` interface.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from functools import partial
from typing import Any

from msgspec import Struct, field
from msgspec.structs import replace

from drillyard.emulator.raft.types import Configuration, HardState, LogEntry, Ready, RestoredRaftState
from drillyard.emulator.simulation.world import Random, SimulatedMember
from drillyard.emulator.store.messages import PendingMerge
from drillyard.emulator.store.region import Region
from drillyard.emulator.store.state import FAMILIES, ColumnFamily, Pair, Span

NORMAL, INSTALLING, TOMBSTONE = "normal", "installing", "tombstone"  # states of a replica record
_ABSENT = object()


class LogRecord(Struct, frozen=True):
    """An immutable copy of a Raft group's log and hard state."""

    hard_state: HardState = field(default_factory=HardState)
    before: int = 0
    before_term: int = 0
    entries: tuple[LogEntry, ...] = ()

    def with_ready(self, ready: Ready) -> LogRecord:
        hard_state = ready.hard_state or self.hard_state
        before, before_term, entries = self.before, self.before_term, self.entries
        if ready.snapshot is not None:
            before, before_term, entries = ready.snapshot.index, ready.snapshot.term, ()
        if ready.entries:
            first = ready.entries[0].index
            if not before < first <= before + len(entries) + 1:
                raise ValueError(
                    f"entries from {first} are not contiguous with a log that ends at {before + len(entries)}"
                )
            entries = entries[: first - before - 1] + ready.entries
        return LogRecord(hard_state, before, before_term, entries)

    def compacted(self, upto: int) -> LogRecord:
        if upto <= self.before:
            return self
        kept = upto - self.before
        return replace(self, before=upto, before_term=self.entries[kept - 1].term, entries=self.entries[kept:])

    def to_restored(self, configuration: Configuration, applied: int) -> RestoredRaftState:
        return RestoredRaftState(configuration, self.hard_state, self.before, self.before_term, self.entries, applied)


class SimulatedDisk:
    def __init__(self) -> None:
        self.records: dict[tuple[str, int], Any] = {}
        self.pairs: dict[ColumnFamily, dict[bytes, bytes]] = {family: {} for family in FAMILIES}
        self.written = 0  # number of batches written
        self.wanted = 0  # sequence number of the last non-lazy batch
        self.synced = 0
        self._undo: deque[list[tuple[dict[Any, Any], Any, Any]]] = deque()
        self._current_batch: list[tuple[dict[Any, Any], Any, Any]] = []

    # ---- records ----

    def record(self, name: str, number: int = 0) -> Any:
        return self.records.get((name, number))

    def raft_log(self, group: int) -> LogRecord:
        found: LogRecord = self.records.get(("log", group)) or LogRecord()
        return found

    def put_record(self, name: str, number: int, value: object) -> None:
        self._set(self.records, (name, number), value)

    def delete_record(self, name: str, number: int) -> None:
        self._set(self.records, (name, number), _ABSENT)

    def records_named(self, name: str) -> list[tuple[int, Any]]:
        return sorted((key[1], value) for key, value in self.records.items() if key[0] == name)

    # ---- key-value pairs (the store's WritableState interface) ----

    def get(self, key: bytes, family: ColumnFamily = ColumnFamily.DEFAULT) -> bytes | None:
        return self.pairs[family].get(key)

    def scan(self, span: Span, limit: int, reverse: bool = False) -> list[Pair]:
        start, end = span.start, span.end
        pairs = self.pairs[span.family].items()
        found = [pair for pair in pairs if start <= pair[0] and (not end or pair[0] < end)]
        found.sort(reverse=reverse)
        return found[:limit]

    def put(self, key: bytes, value: bytes, family: ColumnFamily = ColumnFamily.DEFAULT) -> None:
        self._set(self.pairs[family], key, value)

    def delete(self, key: bytes, family: ColumnFamily = ColumnFamily.DEFAULT) -> None:
        self._set(self.pairs[family], key, _ABSENT)

    def delete_range(self, span: Span) -> None:
        pairs = self.pairs[span.family]
        for key in [key for key in pairs if span.contains(key)]:
            self._set(pairs, key, _ABSENT)

    # ---- replica records (the rest of the store's RegionBatch interface) ----

    def put_log(self, region_id: int, ready: Ready) -> None:
        self.put_record("log", region_id, self.raft_log(region_id).with_ready(ready))

    def compact_log(self, region_id: int, upto: int) -> None:
        self.put_record("log", region_id, self.raft_log(region_id).compacted(upto))

    def put_applied(self, region_id: int, index: int) -> None:
        self.put_record("applied", region_id, index)

    def put_replica(
        self, region: Region, peer_id: int, merging: PendingMerge | None = None, *, is_installing: bool = False
    ) -> None:
        self.put_record("replica", region.id, (INSTALLING if is_installing else NORMAL, region, peer_id, merging))

    def put_tombstone(self, region: Region, peer_id: int) -> None:
        self.delete_record("log", region.id)
        self.delete_record("applied", region.id)
        self.put_record("replica", region.id, (TOMBSTONE, region, peer_id, None))

    # ---- batches ----

    def _set(self, where: dict[Any, Any], key: Any, value: object) -> None:
        self._current_batch.append((where, key, where.get(key, _ABSENT)))
        if value is _ABSENT:
            where.pop(key, None)
        else:
            where[key] = value

    def end_batch(self, *, lazily: bool = False) -> None:
        """Finish the current batch. With `lazily`, the batch does not trigger a sync (see `Storage.write`)."""
        if self._current_batch:
            self._undo.append(self._current_batch)
            self._current_batch = []
            self.written += 1
            if not lazily:
                self.wanted = self.written

    def make_durable(self, upto: int) -> None:
        while self.synced < upto:
            self._undo.popleft()
            self.synced += 1

    def cut_power(self, random: Random) -> int:
        """Simulate a power loss by undoing a random suffix of the unsynced batches. Return how many were lost."""
        self.end_batch()
        kept = random.below(len(self._undo) + 1)
        lost = len(self._undo) - kept
        while len(self._undo) > kept:
            for where, key, before in reversed(self._undo.pop()):
                if before is _ABSENT:
                    where.pop(key, None)
                else:
                    where[key] = before
        self._undo.clear()
        self.written = self.wanted = self.synced = self.written - lost
        return lost


class Syncer:
    """Simulates a member's fsync thread. Each sync persists the batches that were written before the sync started."""

    def __init__(self, member: SimulatedMember, disk: SimulatedDisk) -> None:
        self._member = member
        self._disk = disk
        self._waiting: deque[tuple[int, Callable[[], object]]] = deque()
        self._is_syncing = False

    def when_durable(self, call: Callable[[], object]) -> None:
        """Queue `call` to run once all non-lazy batches written so far are durable.

        Callbacks run in order. This does not start a sync; call `start_sync` for that.
        """
        self._waiting.append((self._disk.wanted, call))

    def start_sync(self) -> None:
        """Start one sync for all pending writes, and run the callbacks whose writes are already durable.

        If a sync is already running, the next one starts when it finishes.
        """
        disk = self._disk
        while self._waiting and not self._is_syncing:
            if disk.wanted > disk.synced:
                world = self._member.world
                self._is_syncing = True
                self._member.call_later(
                    20 + world.random.below(world.fault_rates.sync_us), partial(self._finish_sync, disk.written)
                )
                return
            self._run_callbacks(disk.synced)

    def _finish_sync(self, upto: int) -> None:
        self._disk.make_durable(upto)
        self._run_callbacks(upto)
        self._is_syncing = False
        self.start_sync()

    def _run_callbacks(self, upto: int) -> None:
        while self._waiting and self._waiting[0][0] <= upto:
            self._waiting.popleft()[1]()
