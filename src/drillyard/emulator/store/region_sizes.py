"""Track which regions need their size measured, and record the results.

The `here` argument maps region ids to the store's replicas.
"""

from __future__ import annotations

from collections.abc import Mapping

from drillyard.emulator.store.region import Region
from drillyard.emulator.store.replica import Replica, live_replicas


def regions_to_measure(here: Mapping[int, Replica]) -> list[Region]:
    """Return the regions led by this store whose size needs to be measured again."""
    return [
        replica.region
        for replica in live_replicas(here)
        if replica.is_leader and replica.merging is None and _needs_measuring(replica)
    ]


def _needs_measuring(replica: Replica) -> bool:
    """True if the size estimate is stale, or if the region appears oversized and has been written to again."""
    growth = replica.growth
    is_large = replica.settings.split.is_exceeded(growth.size, growth.keys)
    return growth.is_stale or (is_large and growth.drift > 0)


def record_region_size(here: Mapping[int, Replica], region_id: int, size: int, keys: int) -> None:
    """Record a region's size and key count, as measured by the I/O layer."""
    replica = here.get(region_id)
    if replica is not None:
        growth = replica.growth
        growth.size, growth.keys, growth.drift, growth.is_unknown = size, keys, 0, False


def invalidate_region_sizes(here: Mapping[int, Replica]) -> None:
    """Invalidate all size estimates, after data was deleted without going through Raft."""
    for replica in here.values():
        replica.growth.is_unknown = True
