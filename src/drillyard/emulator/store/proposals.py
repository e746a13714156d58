"""Turn PD's scheduling steps into Raft proposals: membership changes, leader transfers, splits and merges.

A step that is invalid or would make the region unavailable is rejected with a reason and changes nothing. A proposal
takes effect when it is applied, provided that the region's epoch has not changed.

PD only starts a merge. The store itself then proposes CommitMerge on the target or RollbackMerge on the source.
"""

from __future__ import annotations

import contextlib
from collections.abc import Mapping

from drillyard.emulator.raft.types import Configuration, ProposalDropped
from drillyard.emulator.store import merging as merges
from drillyard.emulator.store.commands import encode_change, encode_split
from drillyard.emulator.store.region import (
    Peer,
    PeerChange,
    Region,
    RegionChangeRejected,
    RegionPeerRole,
    SplitIds,
    change_peers,
    raft_configuration,
    split_region,
    to_configuration_change,
)
from drillyard.emulator.store.replica import Replica, live_replicas
from drillyard.emulator.store.steps import ChangePeers, Merge, RegionStep, Split, TransferLeader


def propose_step(step: RegionStep, replica: Replica, here: Mapping[int, Replica]) -> str:
    """Propose a scheduling step. Return the rejection reason, or an empty string on success.

    `here` maps region ids to the store's replicas.
    """
    if isinstance(step.action, ChangePeers):
        return _propose_membership_change(replica, step.action.changes)
    if isinstance(step.action, TransferLeader):
        return transfer_leader(replica, step.action.to)
    if isinstance(step.action, Split):
        return _propose_split(replica, step.action.keys, step.action.parts)
    if isinstance(step.action, Merge):
        return _propose_prepare_merge(replica, step.action.target, here)
    return f"{step.action.name} is not supported"


def _propose_membership_change(replica: Replica, changes: tuple[PeerChange, ...]) -> str:
    """Propose a membership change. Return the rejection reason, or an empty string on success."""
    if replica.merging is not None:
        return "the region is being merged"
    try:
        changed = change_peers(replica.region, changes)
    except RegionChangeRejected as refusal:
        return str(refusal)
    mine = changed.peer(replica.me.id)
    if mine is None or mine.role is RegionPeerRole.LEARNER:
        return "the change would remove or demote the leader"
    if not _would_have_quorum(replica, raft_configuration(changed)):
        return "too few up-to-date peers would remain to form a quorum"
    try:
        replica.raft.propose_change(to_configuration_change(changes), encode_change(changes, replica.region))
    except ProposalDropped as refusal:
        return str(refusal) or "another membership change is in progress"
    return ""


def transfer_leader(replica: Replica, to: Peer) -> str:
    target = replica.region.peer(to.id)
    if target is None or target.store_id != to.store_id:
        return f"peer {to.id} is not in the region"
    if target.role not in (RegionPeerRole.VOTER, RegionPeerRole.INCOMING_VOTER):
        return f"peer {to.id} is a learner or is being demoted, so it cannot become the leader"
    if target.id == replica.me.id:
        return "the peer is already the leader"
    if target.id not in replica.active_peer_ids():
        return f"peer {to.id} is unresponsive or too far behind to become the leader"
    try:
        replica.raft.transfer_leader(target.id)
    except ProposalDropped as refusal:
        return str(refusal) or "a leader transfer is in progress"
    return ""


def _would_have_quorum(replica: Replica, configuration: Configuration) -> bool:
    """True if the active, up-to-date peers would form a quorum in the new configuration."""
    recent = replica.active_peer_ids()
    halves = [configuration.voters, configuration.outgoing]
    return all(len(half & recent) * 2 > len(half) for half in halves if half)


def _propose_split(replica: Replica, keys: tuple[bytes, ...], parts: tuple[SplitIds, ...]) -> str:
    """Propose a split at the given keys. If `parts` is empty, only validate the split."""
    if replica.merging is not None:
        return "the region is being merged"
    try:
        placeholder_ids = tuple(0 for _ in replica.region.peers)
        if keys or parts:
            split_region(replica.region, keys, parts or tuple(SplitIds(0, placeholder_ids) for _ in keys))
        if parts:
            replica.raft.propose(encode_split(keys, parts, replica.region))
    except (RegionChangeRejected, ProposalDropped) as refusal:
        return str(refusal) or "a leader transfer is in progress"
    return ""


def _propose_prepare_merge(source: Replica, wanted: Region, here: Mapping[int, Replica]) -> str:
    """Propose PrepareMerge on the source region. Return the rejection reason, or an empty string on success."""
    target = here.get(wanted.id)
    if target is None or not target.region.is_initialized or target.is_destroyed or target.is_installing:
        return f"the target region {wanted.id} is not on this store"
    if any(other.merging is not None and other.merging.target.id == source.region.id for other in live_replicas(here)):
        return "another region is being merged into this one"
    if source.merging is not None or target.merging is not None:
        return "one of the regions is already being merged"
    reason = merges.merge_rejection_reason(source.region, target.region, wanted)
    if reason:
        return reason
    least = merges.min_merge_index(source.raft, source.settings)
    if not least:
        return "a peer's log is too far behind to merge"
    try:
        source.raft.propose(merges.encode_prepare(target.region, least, source.region))
    except ProposalDropped as refusal:
        return str(refusal) or "a leader transfer is in progress"
    return ""


def propose_commit_merge(replica: Replica, source: Replica) -> None:
    """Propose CommitMerge if `replica` leads the target region. The source must have applied PrepareMerge."""
    merging, ticks = source.merging, replica.watch.ticks
    assert merging is not None
    last_source, last_tick = replica.asked_to_merge
    proposed_recently = ticks < last_tick + 2 * replica.settings.raft.election_ticks
    if not replica.is_leader or (last_source == source.region.id and proposed_recently):
        return
    entries = source.raft.entries(merging.min_index, merging.index)
    if len(entries) != merging.index - merging.min_index + 1:
        return  # the entries were compacted here, but another replica of the source still has them
    with contextlib.suppress(ProposalDropped):
        replica.raft.propose(merges.encode_commit(source.region, merging, entries, replica.region))
        replica.asked_to_merge = (source.region.id, ticks)


def propose_rollback_merge(source: Replica) -> None:
    """Propose RollbackMerge for a merge that can no longer commit."""
    assert source.merging is not None
    if source.is_leader:
        with contextlib.suppress(ProposalDropped):
            source.raft.propose(merges.encode_rollback(source.merging, source.region))
