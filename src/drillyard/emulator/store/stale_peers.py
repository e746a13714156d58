"""Use PD's region metadata to decide whether a replica that has long had no leader still belongs to its region.

A peer is stale in two cases:

- A newer epoch of the region does not include the peer.
- The region has been merged into another region. PD then no longer knows the region's id, and a newer region covers
  the key range.

After a merge, a lagging replica of the target region may still need the source replica. The source is therefore kept
while any replica on this store is behind PD's metadata. PD's metadata for the target can also be out of date, if the
target has split and only the new regions have sent heartbeats. If the source knows its target, the local target
replica is therefore checked directly too.
"""

from __future__ import annotations

from collections.abc import Mapping

from drillyard.emulator.store.merging import MergeStatus, merge_status
from drillyard.emulator.store.region import Region
from drillyard.emulator.store.replica import Replica, live_replicas
from drillyard.emulator.store.steps import (
    PeerValidity,
)


def check_peer_validity(
    replica: Replica, here: Mapping[int, Replica], known: Mapping[int, Region], covering: Region | None
) -> PeerValidity:
    """Decide whether the replica is still a member of its region.

    `known` holds PD's metadata for the regions on this store. `covering` is the region that contains the replica's
    start key, according to PD.
    """
    mine, now = replica.region, known.get(replica.region.id)
    if now is None:
        is_newer = covering is not None and covering.epoch.version > mine.epoch.version
        if (
            not is_newer
            or _is_needed_by_merge_target(replica, here)
            or any(_is_behind_pd(other, known) for other in live_replicas(here))
        ):
            return PeerValidity.UNKNOWN
    elif now.epoch.version < mine.epoch.version or now.epoch.conf_ver < mine.epoch.conf_ver:
        return PeerValidity.EPOCH_ERROR
    elif now.peer(replica.me.id) is not None:
        return PeerValidity.VALID
    return PeerValidity.STALE


def _is_needed_by_merge_target(source: Replica, here: Mapping[int, Replica]) -> bool:
    """True if the merge target has a local replica that has not yet applied the outcome of the merge."""
    merging = source.merging
    if merging is None or all(other.region.id != merging.target.id for other in live_replicas(here)):
        return False
    status = merge_status(source.region.id, merging, (other.region for other in live_replicas(here)))
    return status in (MergeStatus.UNDECIDED, MergeStatus.OPEN)


def _is_behind_pd(replica: Replica, known: Mapping[int, Region]) -> bool:
    now = known.get(replica.region.id)
    is_member = now is not None and now.peer(replica.me.id) is not None
    return is_member and now is not None and now.epoch.version > replica.region.epoch.version
