"""The store's pending write batch, which holds user data, Raft log entries and replica records.

Gets and scans see the batch's own writes, overlaid on the data that is already in storage.
"""

from __future__ import annotations

from bisect import bisect_left, insort

from drillyard.emulator.host.storage import Batch, RaftLog, Storage
from drillyard.emulator.raft.types import Ready
from drillyard.emulator.store.messages import Merging
from drillyard.emulator.store.region import Region
from drillyard.emulator.store.state import ColumnFamily, Pair, Span
from drillyard.emulator.tikv.records import (
    INSTALLING,
    NORMAL,
    TOMBSTONE,
    applied_key,
    data_place,
    data_range,
    key_at,
    pack_replica,
    replica_key,
)
from drillyard.wire import drillpb


class StorageBatch:
    def __init__(self, storage: Storage) -> None:
        self.batch = Batch()
        self._storage = storage
        self._logs: dict[int, RaftLog] = {}
        self._fresh: dict[bytes, bytes | None] = {}
        self._order: list[bytes] = []  # sorted keys of `_fresh`
        self._unordered: list[bytes] = []  # keys not yet in `_order`, inserted on demand
        self._deleted: list[tuple[bytes, bytes]] = []

    # ---- user data ----

    def get(self, key: bytes, family: ColumnFamily = ColumnFamily.DEFAULT) -> bytes | None:
        place = data_place(key, family)
        if place in self._fresh:
            return self._fresh[place]
        return None if self._is_deleted(place) else self._storage.get(place)

    def scan(self, span: Span, limit: int, reverse: bool = False) -> list[Pair]:
        low, high = data_range(span)
        if not self._deleted and not self._fresh_between(low, high):
            return [(key_at(place), value) for place, value in self._storage.scan(low, high, limit, reverse=reverse)]
        found: list[Pair] = []
        while len(found) < limit:
            wanted = limit - len(found)
            stored = self._storage.scan(low, high, wanted, reverse=reverse)
            # Find the key range that this storage scan covered, and merge in the pending writes for that range.
            is_last = len(stored) < wanted
            edge = None if is_last else stored[-1][0]
            reach = (edge or low, high) if reverse else (low, high if edge is None else edge + b"\0")
            found += self._overlaid(stored, reach, reverse)
            if is_last:
                break
            low, high = (low, reach[0]) if reverse else (reach[1], high)
        return [(key_at(place), value) for place, value in found[:limit]]

    def _overlaid(self, stored: list[Pair], reach: tuple[bytes, bytes], reverse: bool) -> list[Pair]:
        fresh = self._fresh_between(*reach)
        if not fresh and not self._deleted:
            return stored
        merged: dict[bytes, bytes | None] = {
            place: value for place, value in stored if not self._deleted or not self._is_deleted(place)
        }
        merged |= {place: self._fresh[place] for place in fresh}
        ordered = sorted(merged, reverse=reverse) if fresh else merged
        return [(place, value) for place in ordered if (value := merged[place]) is not None]

    def _is_deleted(self, place: bytes) -> bool:
        return bool(self._deleted) and any(start <= place < end for start, end in self._deleted)

    def put(self, key: bytes, value: bytes, family: ColumnFamily = ColumnFamily.DEFAULT) -> None:
        place = data_place(key, family)
        self.batch.put(place, value)
        self._remember(place, value)

    def delete(self, key: bytes, family: ColumnFamily = ColumnFamily.DEFAULT) -> None:
        place = data_place(key, family)
        self.batch.delete(place)
        self._remember(place, None)

    def _remember(self, place: bytes, value: bytes | None) -> None:
        if place not in self._fresh:
            self._unordered.append(place)
        self._fresh[place] = value

    def _fresh_between(self, low: bytes, high: bytes) -> list[bytes]:
        for place in self._unordered:
            insort(self._order, place)
        self._unordered.clear()
        return self._order[bisect_left(self._order, low) : bisect_left(self._order, high)]

    def delete_range(self, span: Span) -> None:
        low, high = data_range(span)
        if low >= high:
            return
        self.batch.delete_range(low, high)
        self._deleted.append((low, high))
        for place in self._fresh_between(low, high):
            self._fresh[place] = None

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
        self, region: Region, peer_id: int, merging: Merging | None = None, *, is_installing: bool = False
    ) -> None:
        state = INSTALLING if is_installing else NORMAL
        self.batch.put(replica_key(region.id), pack_replica(region, peer_id, state, merging))

    def put_tombstone(self, region: Region, peer_id: int) -> None:
        self.forget(region.id)
        self.batch.put(replica_key(region.id), pack_replica(region, peer_id, TOMBSTONE))

    def forget(self, region_id: int) -> None:
        """Delete a region's Raft log, applied index and replica record, but not its user data."""
        self.raft_log(region_id).destroy(self.batch)
        del self._logs[region_id]
        self.batch.delete(applied_key(region_id))
        self.batch.delete(replica_key(region_id))

    def end_batch(self, *, lazily: bool = False) -> None:
        """Write the batch to storage and start a new one."""
        if not len(self.batch):
            return
        batch, self.batch = self.batch, Batch()
        self._fresh.clear()
        self._order.clear()
        self._unordered.clear()
        self._deleted.clear()
        self._storage.write(batch, lazily=lazily)
