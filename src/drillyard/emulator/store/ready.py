"""Process a replica's Raft `Ready`: apply the committed entries and return the work for the I/O layer."""

from __future__ import annotations

from collections.abc import Mapping

from drillyard.emulator.raft.types import (
    Ready,
)
from drillyard.emulator.store.applying import absorb_source_replica, apply_backlog, clear_region
from drillyard.emulator.store.commands import (
    RegionSizeEstimate,
)
from drillyard.emulator.store.envelopes import add_outgoing_messages, wrap_messages
from drillyard.emulator.store.errors import (
    NotLeader,
    RegionNotFound,
    StaleCommand,
)
from drillyard.emulator.store.messages import (
    NewReplica,
    Outbox,
    RegionReady,
)
from drillyard.emulator.store.peer_tracking import (
    MAX_COMPACTION_ENTRIES,
)
from drillyard.emulator.store.region import (
    Region,
    raft_configuration,
)
from drillyard.emulator.store.replica import Replica
from drillyard.emulator.store.state import WritableState


def take_ready(replica: Replica, state: WritableState, box: Outbox, here: Mapping[int, Replica]) -> RegionReady:
    """Process the replica's pending work and return the I/O that it needs.

    `here` maps region ids to the store's replicas.
    """
    raft, before, has_reads = replica.raft, replica.region, not replica.reads.is_empty
    if replica.writes.gathered:  # propose before applying, as the writes were validated against the current range
        replica.propose_batched_writes(box)
    if has_reads:
        box.answers += replica.reads.request_read_index(raft, NotLeader(before.id, replica.leader))
    if replica.has_led != raft.is_leader:
        _on_role_change(replica, box)
    ready = raft.ready() if raft.has_ready() else None
    work = RegionReady(before, replica.me.id, ready, replica.is_record_due, has_reads=has_reads)
    if replica.is_record_due:
        work.is_new, replica.is_new, replica.is_record_due = replica.is_new, False, False
    if ready is not None:
        if ready.snapshot is not None:
            _complete_reads(replica, ready, box)
            return _begin_snapshot_install(replica, ready, state, box, here)
        replica.backlog += ready.committed
    replica.incoming = None
    if replica.backlog:
        work.applied = apply_backlog(replica, state, box, here)
        if work.applied and not replica.is_destroyed:
            raft.applied_to(work.applied)
        work.compact_to = _compact_log(replica)
    if has_reads:
        _complete_reads(replica, ready, box)
    if replica.region is not before:
        work.region, work.has_record = replica.region, True
        work.made, work.merged = _take_split_replicas(replica), _take_merged_regions(replica)
    if replica.is_destroyed:
        work.destroyed = True
        replica.fail_all(box, RegionNotFound(before.id))
    work.merging = replica.merging
    add_outgoing_messages(replica, work)
    return work


def _on_role_change(replica: Replica, box: Outbox) -> None:
    replica.has_led = replica.is_leader
    if replica.has_led:
        replica.watch.reset_peers(peer for peer in replica.region.peers if peer.id != replica.me.id)
        replica.asked_to_merge = (0, 0)
        replica.compaction_asked = 0
        return
    replica.reported, replica.has_reported_pending = None, False
    box.answers += replica.writes.fail(StaleCommand())


def _complete_reads(replica: Replica, ready: Ready | None, box: Outbox) -> None:
    if ready is not None and (ready.reads or ready.aborted_reads):
        refusal = NotLeader(replica.region.id, replica.leader)
        box.answers += replica.reads.confirm(ready, refusal, replica.settings.lease_s)
    box.answers += replica.reads.complete_applied(replica.raft.applied, replica.region)


def _compact_log(replica: Replica) -> int:
    compact_to, replica.compact_to = replica.compact_to, 0
    if compact_to and not replica.is_destroyed:
        is_more_likely = compact_to - replica.raft.first_index >= MAX_COMPACTION_ENTRIES
        replica.raft.compact(compact_to)
        if is_more_likely and replica.is_leader:
            replica.propose_log_compaction()
    return compact_to


def _begin_snapshot_install(
    replica: Replica, ready: Ready, state: WritableState, box: Outbox, here: Mapping[int, Replica]
) -> RegionReady:
    """Start installing a region snapshot, and destroy the local replicas of any regions merged into that region.

    The replica's old data is deleted now. The snapshot may cover a smaller key range, and nothing else would delete
    the keys outside the new range.
    """
    assert ready.snapshot is not None
    assert replica.incoming is not None
    assert not ready.committed, "a Ready cannot have both a snapshot and committed entries"
    before, replica.region, replica.incoming = replica.region, replica.incoming, None
    assert raft_configuration(replica.region) == ready.snapshot.configuration
    clear_region(state, before)
    for region_id in replica.region.absorbed:
        if region_id in here:
            clear_region(state, here[region_id].region)
            absorb_source_replica(replica, here[region_id], box)
    replica.me = replica.region.peer(replica.me.id) or replica.me
    replica.is_installing = True
    replica.merging = None
    replica.backlog.clear()
    replica.execution = None
    replica.growth = RegionSizeEstimate(is_unknown=True)
    return RegionReady(
        replica.region,
        replica.me.id,
        ready,
        has_record=True,
        applied=ready.snapshot.index,
        messages=wrap_messages(replica, ready.messages),
        deferred=wrap_messages(replica, ready.deferred),
        merged=_take_merged_regions(replica),
        install=True,
    )


def _take_split_replicas(replica: Replica) -> tuple[NewReplica, ...]:
    made, replica.made = replica.made, []
    return tuple(made)


def _take_merged_regions(replica: Replica) -> tuple[tuple[Region, int], ...]:
    merged, replica.merged = replica.merged, []
    return tuple(merged)
