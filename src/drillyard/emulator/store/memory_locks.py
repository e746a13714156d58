"""Which pessimistic locks a real leader would hold only in memory (`pessimistic-txn.in-memory`).

Here every lock is in the region's data. But clients can distinguish TiKV's two kinds: `ResolveLock` without keys does
not find a lock in memory. So the leader keeps their keys.

Rules: a new pessimistic lock is in memory while its region has room. It is stored when another command of its
transaction rewrites it, such as a heartbeat. After a change of the leader or of the region's range all count as stored.
"""

from __future__ import annotations

from msgspec import Struct, field

from drillyard.emulator.store.draft import Draft
from drillyard.emulator.store.state import ColumnFamily

REGION_BYTES = 512 << 10
_LOCK_BYTES = 80  # besides its key and its primary


class _RegionLocks(Struct):
    leader_epoch: object
    locks: dict[tuple[bytes, int], int] = field(default_factory=dict)  # sizes, by encoded key and transaction
    size: int = 0


class MemoryLocks:
    def __init__(self) -> None:
        self._regions: dict[int, _RegionLocks] = {}

    def has(self, region_id: int, leader_epoch: object, key: bytes, start_ts: int) -> bool:
        region = self._regions.get(region_id)
        return region is not None and region.leader_epoch == leader_epoch and (key, start_ts) in region.locks

    def add(self, region_id: int, leader_epoch: object, applied: Draft, primary: bytes) -> None:
        """Takes all new locks of a request for pessimistic locks, or none."""
        region = self._regions.get(region_id)
        if region is None or region.leader_epoch != leader_epoch:
            region = self._regions[region_id] = _RegionLocks(leader_epoch)
        sizes = {(key, applied.start_ts): len(key) + len(primary) + _LOCK_BYTES for key in applied.newly_locked}
        size = region.size + sum(sizes.values())
        if size <= REGION_BYTES:
            region.locks |= sizes
            region.size = size

    def remove(self, region_id: int, applied: Draft) -> None:
        """Forgets the locks that a command has stored or released."""
        region = self._regions.get(region_id)
        if region is None:
            return
        for family, key, _ in applied.edits:
            if family is ColumnFamily.LOCK:
                region.size -= region.locks.pop((key, applied.start_ts), 0)
        if not region.locks:
            del self._regions[region_id]
