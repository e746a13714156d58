"""Which Raft messages a store takes: when one may create a replica, and when it is dropped.

Rules: a snapshot that overlaps another region here is refused; the sender tries again when the ranges have settled. A
message for a region that a split here has still to cut off creates no replica; a vote request is kept, and answered
when the split has been applied. `here` is all replicas of the store, by region.
"""

from __future__ import annotations

from collections.abc import Mapping

from drillyard.emulator.raft.types import MessageKind
from drillyard.emulator.store.messages import (
    Envelope,
    Outbox,
)
from drillyard.emulator.store.pending_votes import PendingVotes
from drillyard.emulator.store.region import Region
from drillyard.emulator.store.replica import Replica

CANDIDATES = frozenset({MessageKind.VOTE, MessageKind.PRE_VOTE})
CREATING_KINDS = CANDIDATES | {MessageKind.APPEND, MessageKind.HEARTBEAT, MessageKind.SNAPSHOT}


def is_removed(envelope: Envelope, replica: Replica) -> bool:
    """Whether the sender was removed from the region and does not know it. Equal epochs mean equal peers."""
    region = replica.region
    stale = envelope.epoch.conf_ver <= region.epoch.conf_ver
    return stale and region.peer(envelope.sender.id) is None and region.is_initialized


def must_wait_for_split(envelope: Envelope, here: Mapping[int, Replica], votes: PendingVotes) -> bool:
    """Whether the range in the message is another region's here, or has been merged into one."""
    regions = [replica.region for replica in here.values() if replica.region.is_initialized]
    if any(envelope.region_id in region.absorbed for region in regions):
        return True
    if envelope.range is None:
        return False
    named = Region(envelope.region_id, *envelope.range)
    if not any(region.overlaps(named) for region in regions):
        return False
    assert envelope.message is not None
    if envelope.message.kind in CANDIDATES:
        votes.keep(envelope)
    return True


def has_room_for(envelope: Envelope, here: Mapping[int, Replica], box: Outbox) -> bool:
    wanted = envelope.region
    if wanted is None:
        return False
    for region_id, other in here.items():
        if region_id == wanted.id:
            continue
        is_absorbed = region_id in wanted.absorbed
        if is_absorbed and not other.is_installing and not other.awaits_install:
            continue
        if is_absorbed or (other.region.is_initialized and other.region.overlaps(wanted)):
            box.notes.append(f"region {wanted.id}: a snapshot overlaps region {region_id} and is refused")
            return False
    return True
