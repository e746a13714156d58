"""Finds the region metadata that PD must drop after an unsafe recovery.

Otherwise PD would keep rejecting some heartbeats as stale, because surviving replicas may lag behind the lost
replicas, and a recreated region starts at the initial epoch. The real PD drops all regions. The emulator drops only
the conflicting regions.
"""

from __future__ import annotations

from drillyard.emulator.placement.cluster import RegionTree, is_epoch_older
from drillyard.emulator.placement.heartbeat_cache import HeartbeatCache
from drillyard.emulator.placement.recovery.survivors import SurvivingReplicas


def find_conflicting_regions(survivors: SurvivingReplicas, known: RegionTree, reports: HeartbeatCache) -> list[int]:
    """Return the ids of the regions for which PD has a newer epoch or term than any surviving replica."""
    found: set[int] = set()
    for region in survivors.regions:
        epoch = region.region_epoch
        found |= {other.id for other in known.overlapping(region) if other.region_epoch.version > epoch.version}
        meta, report = known.get(region.id), reports.regions.get(region.id)
        term = max(replica.report.raft_state.hard_state.term for replica in survivors.replicas_of(region))
        if (meta is not None and is_epoch_older(epoch, meta.region_epoch)) or (report and report.request.term > term):
            found.add(region.id)
    return sorted(found)
