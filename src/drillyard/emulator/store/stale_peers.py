"""Decide with PD's answer whether a replica that has had no leader for long still belongs to its region.

A peer that a newer epoch lacks is stale. So is one of a region that PD has forgotten while a newer region has its
range: it was merged into that one. But a replica of the target that is behind may still be here, and needs the source;
so the decision waits until no replica here is behind. PD may know only the target's children, and then shows the
target as it was: a source that knows its target checks the target's replica itself.
"""

from __future__ import annotations

from collections.abc import Mapping

from drillyard.emulator.store.merging import MergeStatus, fate_of
from drillyard.emulator.store.region import Region
from drillyard.emulator.store.replica import Replica, live
from drillyard.emulator.store.steps import (
    PeerValidity,
)


def validity(
    replica: Replica, here: Mapping[int, Replica], known: Mapping[int, Region], covering: Region | None
) -> PeerValidity:
    """From PD: `known`, the regions that have replicas here, and `covering`, the one with the replica's first key."""
    mine, now = replica.region, known.get(replica.region.id)
    if now is None:
        is_newer = covering is not None and covering.epoch.version > mine.epoch.version
        if not is_newer or _is_awaited(replica, here) or any(_is_behind(other, known) for other in live(here)):
            return PeerValidity.UNKNOWN
    elif now.epoch.version < mine.epoch.version or now.epoch.conf_ver < mine.epoch.conf_ver:
        return PeerValidity.EPOCH_ERROR
    elif now.peer(replica.me.id) is not None:
        return PeerValidity.VALID
    return PeerValidity.STALE


def _is_awaited(source: Replica, here: Mapping[int, Replica]) -> bool:
    """Whether the target is here, and has not come to where the merge is decided."""
    merging = source.merging
    if merging is None or all(other.region.id != merging.target.id for other in live(here)):
        return False
    fate = fate_of(source.region.id, merging, (other.region for other in live(here)))
    return fate in (MergeStatus.UNDECIDED, MergeStatus.OPEN)


def _is_behind(replica: Replica, known: Mapping[int, Region]) -> bool:
    now = known.get(replica.region.id)
    is_member = now is not None and now.peer(replica.me.id) is not None
    return is_member and now is not None and now.epoch.version > replica.region.epoch.version
