"""Track which pessimistic locks real TiKV would hold only in memory (`pessimistic-txn.in-memory`).

The emulator persists every lock. Clients can observe the difference, however, because `ResolveLock` without keys does
not find in-memory locks. The leader therefore remembers which locks should behave that way.

A new pessimistic lock counts as in-memory if its region is within the memory limit. The lock counts as persisted once
it is rewritten by another command from the same transaction, such as a heartbeat. All locks count as persisted after
the region's leader or key range changes.
"""

from __future__ import annotations

from msgspec import Struct, field

from drillyard.emulator.store.state import ColumnFamily
from drillyard.emulator.store.txn_buffer import TxnBuffer

MAX_LOCK_BYTES_PER_REGION = 512 << 10
_LOCK_OVERHEAD_BYTES = 80  # size of a lock, excluding its key and primary key


class _RegionLocks(Struct):
    leader_epoch: object
    locks: dict[tuple[bytes, int], int] = field(default_factory=dict)  # (encoded key, start_ts) -> size in bytes
    size: int = 0


class MemoryLocks:
    def __init__(self) -> None:
        self._regions: dict[int, _RegionLocks] = {}

    def has(self, region_id: int, leader_epoch: object, key: bytes, start_ts: int) -> bool:
        region = self._regions.get(region_id)
        return region is not None and region.leader_epoch == leader_epoch and (key, start_ts) in region.locks

    def add(self, region_id: int, leader_epoch: object, applied: TxnBuffer, primary: bytes) -> None:
        """Mark a request's new pessimistic locks as in-memory, if they all fit within the region's memory limit."""
        region = self._regions.get(region_id)
        if region is None or region.leader_epoch != leader_epoch:
            region = self._regions[region_id] = _RegionLocks(leader_epoch)
        sizes = {
            (key, applied.start_ts): len(key) + len(primary) + _LOCK_OVERHEAD_BYTES for key in applied.newly_locked
        }
        size = region.size + sum(sizes.values())
        if size <= MAX_LOCK_BYTES_PER_REGION:
            region.locks |= sizes
            region.size = size

    def remove(self, region_id: int, applied: TxnBuffer) -> None:
        """Stop tracking the locks that a command has persisted or released."""
        region = self._regions.get(region_id)
        if region is None:
            return
        for family, key, _ in applied.edits:
            if family is ColumnFamily.LOCK:
                region.size -= region.locks.pop((key, applied.start_ts), 0)
        if not region.locks:
            del self._regions[region_id]
