"""Admission checks that decide whether a store accepts a Raft message and whether it may create a replica.

A snapshot that overlaps another local region is rejected, and the sender retries once the ranges are consistent.

A message for a newly split region may arrive before this store has applied the split. Such a message does not create
a replica. If it is a vote request, it is buffered and handled after the split.

The `here` argument maps region ids to the store's replicas.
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

VOTE_REQUEST_KINDS = frozenset({MessageKind.VOTE, MessageKind.PRE_VOTE})
REPLICA_CREATING_KINDS = VOTE_REQUEST_KINDS | {MessageKind.APPEND, MessageKind.HEARTBEAT, MessageKind.SNAPSHOT}


def is_sender_removed(envelope: Envelope, replica: Replica) -> bool:
    """True if the sender has been removed from the region but has not learned of its removal.

    The check assumes that two replicas with the same epoch have the same peer list.
    """
    region = replica.region
    stale = envelope.epoch.conf_ver <= region.epoch.conf_ver
    return stale and region.peer(envelope.sender.id) is None and region.is_initialized


def must_wait_for_split(envelope: Envelope, here: Mapping[int, Replica], votes: PendingVotes) -> bool:
    """True if the message's range overlaps a local region, or its region was merged into a local region.

    If the ranges overlap and the message is a vote request, it is buffered in `votes`.
    """
    regions = [replica.region for replica in here.values() if replica.region.is_initialized]
    if any(envelope.region_id in region.absorbed for region in regions):
        return True
    if envelope.range is None:
        return False
    named = Region(envelope.region_id, *envelope.range)
    if not any(region.overlaps(named) for region in regions):
        return False
    assert envelope.message is not None
    if envelope.message.kind in VOTE_REQUEST_KINDS:
        votes.add(envelope)
    return True


def can_accept_snapshot(envelope: Envelope, here: Mapping[int, Replica], box: Outbox) -> bool:
    wanted = envelope.region
    if wanted is None:
        return False
    for region_id, other in here.items():
        if region_id == wanted.id:
            continue
        is_absorbed = region_id in wanted.absorbed
        if is_absorbed and not other.is_installing and not other.has_pending_snapshot:
            continue
        if is_absorbed or (other.region.is_initialized and other.region.overlaps(wanted)):
            box.notes.append(f"region {wanted.id}: rejected a snapshot that overlaps region {region_id}")
            return False
    return True
