"""The store's pending write batch, which holds user data, Raft log entries and replica records.

Gets and scans see the batch's own writes, overlaid on the data that is already in storage.
"""

from __future__ import annotations

from bisect import bisect_left, insort

from drillyard.emulator.host.storage import Batch, RaftLog, Storage
from drillyard.emulator.raft.types import Ready
from drillyard.emulator.store.messages import PendingMerge
from drillyard.emulator.store.region import Region
from drillyard.emulator.store.state import ColumnFamily, Pair, Span
from drillyard.emulator.tikv.records import (
    INSTALLING,
    NORMAL,
    TOMBSTONE,
    applied_key,
    data_range,
    from_storage_key,
    pack_replica,
    replica_key,
    to_storage_key,
)
from drillyard.wire import drillpb


class StorageBatch:
    def __init__(self, storage: Storage) -> None:
        self.batch = Batch()
        self._storage = storage
        self._logs: dict[int, RaftLog] = {}
        self._pending: dict[bytes, bytes | None] = {}
        self._sorted_keys: list[bytes] = []  # sorted keys of `_pending`
        self._unsorted_keys: list[bytes] = []  # keys not yet in `_sorted_keys`, inserted on demand
        self._deleted: list[tuple[bytes, bytes]] = []

    # ---- user data ----

    def get(self, key: bytes, family: ColumnFamily = ColumnFamily.DEFAULT) -> bytes | None:
        place = to_storage_key(key, family)
        if place in self._pending:
            return self._pending[place]
        return None if self._is_deleted(place) else self._storage.get(place)

    def scan(self, span: Span, limit: int, reverse: bool = False) -> list[Pair]:
        low, high = data_range(span)
        if not self._deleted and not self._pending_keys_between(low, high):
            return [
                (from_storage_key(place), value)
                for place, value in self._storage.scan(low, high, limit, reverse=reverse)
            ]
        found: list[Pair] = []
        while len(found) < limit:
            wanted = limit - len(found)
            stored = self._storage.scan(low, high, wanted, reverse=reverse)
            # Find the key range that this storage scan covered, and merge in the pending writes for that range.
            is_last = len(stored) < wanted
            edge = None if is_last else stored[-1][0]
            reach = (edge or low, high) if reverse else (low, high if edge is None else edge + b"\0")
            found += self._overlay_pending_writes(stored, reach, reverse)
            if is_last:
                break
            low, high = (low, reach[0]) if reverse else (reach[1], high)
        return [(from_storage_key(place), value) for place, value in found[:limit]]

    def _overlay_pending_writes(self, stored: list[Pair], reach: tuple[bytes, bytes], reverse: bool) -> list[Pair]:
        fresh = self._pending_keys_between(*reach)
        if not fresh and not self._deleted:
            return stored
        merged: dict[bytes, bytes | None] = {
            place: value for place, value in stored if not self._deleted or not self._is_deleted(place)
        }
        merged |= {place: self._pending[place] for place in fresh}
        ordered = sorted(merged, reverse=reverse) if fresh else merged
        return [(place, value) for place in ordered if (value := merged[place]) is not None]

    def _is_deleted(self, place: bytes) -> bool:
        return bool(self._deleted) and any(start <= place < end for start, end in self._deleted)

    def put(self, key: bytes, value: bytes, family: ColumnFamily = ColumnFamily.DEFAULT) -> None:
        place = to_storage_key(key, family)
        self.batch.put(place, value)
        self._track_write(place, value)

    def delete(self, key: bytes, family: ColumnFamily = ColumnFamily.DEFAULT) -> None:
        place = to_storage_key(key, family)
        self.batch.delete(place)
        self._track_write(place, None)

    def _track_write(self, place: bytes, value: bytes | None) -> None:
        if place not in self._pending:
            self._unsorted_keys.append(place)
        self._pending[place] = value

    def _pending_keys_between(self, low: bytes, high: bytes) -> list[bytes]:
        for place in self._unsorted_keys:
            insort(self._sorted_keys, place)
        self._unsorted_keys.clear()
        return self._sorted_keys[bisect_left(self._sorted_keys, low) : bisect_left(self._sorted_keys, high)]

    def delete_range(self, span: Span) -> None:
        low, high = data_range(span)
        if low >= high:
            return
        self.batch.delete_range(low, high)
        self._deleted.append((low, high))
        for place in self._pending_keys_between(low, high):
            self._pending[place] = None

    # ---- the store's records ----

    def raft_log(self, region_id: int) -> RaftLog:
        log = self._logs.get(region_id)
        if log is None:
            log = self._logs[region_id] = RaftLog(self._storage, region_id)
        return log

    def put_log(self, region_id: int, ready: Ready) -> None:
        self.raft_log(region_id).stage(self.batch, ready)

    def compact_log(self, region_id: int, upto: int) -> None:
        self.raft_log(region_id).compact(self.batch, upto)

    def put_applied(self, region_id: int, index: int) -> None:
        self.batch.put(applied_key(region_id), drillpb.AppliedRecord(index=index).SerializeToString())

    def put_replica(
        self, region: Region, peer_id: int, merging: PendingMerge | None = None, *, is_installing: bool = False
    ) -> None:
        state = INSTALLING if is_installing else NORMAL
        self.batch.put(replica_key(region.id), pack_replica(region, peer_id, state, merging))

    def put_tombstone(self, region: Region, peer_id: int) -> None:
        self.delete_region_records(region.id)
        self.batch.put(replica_key(region.id), pack_replica(region, peer_id, TOMBSTONE))

    def delete_region_records(self, region_id: int) -> None:
        """Delete a region's Raft log, applied index and replica record, but not its user data."""
        self.raft_log(region_id).destroy(self.batch)
        del self._logs[region_id]
        self.batch.delete(applied_key(region_id))
        self.batch.delete(replica_key(region_id))

    def end_batch(self, *, lazily: bool = False) -> None:
        """Write the batch to storage and start a new one."""
        if self.batch.raw.is_empty():
            return
        batch, self.batch = self.batch, Batch()
        self._pending.clear()
        self._sorted_keys.clear()
        self._unsorted_keys.clear()
        self._deleted.clear()
        self._storage.write(batch, lazily=lazily)
