"""What PD has to forget after an unsafe recovery.

Survivors may be behind the lost replicas, and a new empty region begins at the first epoch. PD would refuse their
heartbeats as stale for ever. The real one forgets all regions; here only those go that are in the way.
"""

from __future__ import annotations

from drillyard.emulator.placement.cluster import RegionTree, is_older
from drillyard.emulator.placement.recovery.survivors import Survivors
from drillyard.emulator.placement.reports import Reports


def in_the_way(survivors: Survivors, known: RegionTree, reports: Reports) -> list[int]:
    """The regions that PD knows with a later epoch or term than any survivor."""
    found: set[int] = set()
    for region in survivors.regions:
        epoch = region.region_epoch
        found |= {other.id for other in known.overlapping(region) if other.region_epoch.version > epoch.version}
        meta, report = known.get(region.id), reports.regions.get(region.id)
        term = max(each.report.raft_state.hard_state.term for each in survivors.of(region))
        if (meta is not None and is_older(epoch, meta.region_epoch)) or (report and report.request.term > term):
            found.add(region.id)
    return sorted(found)
