"""Which regions of a store have to be measured again, and the results. `here` is its replicas, by region."""

from __future__ import annotations

from collections.abc import Mapping

from drillyard.emulator.store.region import Region
from drillyard.emulator.store.replica import Replica, live


def unmeasured(here: Mapping[int, Replica]) -> list[Region]:
    """Regions whose size is no longer known well enough."""
    return [
        replica.region
        for replica in live(here)
        if replica.is_leader and replica.merging is None and _is_unmeasured(replica)
    ]


def _is_unmeasured(replica: Replica) -> bool:
    """A region that seems too large is measured after every bit of growth."""
    growth = replica.growth
    is_large = replica.settings.split.is_exceeded(growth.size, growth.keys)
    return growth.is_stale or (is_large and growth.drift > 0)


def measured(here: Mapping[int, Replica], region_id: int, size: int, keys: int) -> None:
    """The shell has counted what the region holds."""
    replica = here.get(region_id)
    if replica is not None:
        growth = replica.growth
        growth.size, growth.keys, growth.drift, growth.is_unknown = size, keys, 0, False


def lose_measures(here: Mapping[int, Replica]) -> None:
    """Data went without the regions' logs: how large they are is not known any more."""
    for replica in here.values():
        replica.growth.is_unknown = True
