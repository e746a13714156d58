"""Process a replica's Raft `Ready`: apply the committed entries and return the work for the I/O layer."""

from __future__ import annotations

from collections.abc import Mapping

from drillyard.emulator.raft.types import (
    Ready,
)
from drillyard.emulator.store.applying import absorb, apply_backlog, clear_region
from drillyard.emulator.store.commands import (
    Growth,
)
from drillyard.emulator.store.envelopes import address, addressed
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
from drillyard.emulator.store.region import (
    Region,
    configuration_of,
)
from drillyard.emulator.store.replica import Replica
from drillyard.emulator.store.state import WritableState
from drillyard.emulator.store.upkeep import (
    FORGET_AT_ONCE,
)


def take_ready(replica: Replica, state: WritableState, box: Outbox, here: Mapping[int, Replica]) -> RegionReady:
    """Process the replica's pending work and return the I/O that it needs.

    `here` maps region ids to the store's replicas.
    """
    raft, before, has_reads = replica.raft, replica.region, not replica.reads.is_empty
    if replica.writes.gathered:  # propose before applying, as the writes were validated against the current range
        replica.propose_gathered(box)
    if has_reads:
        box.answers += replica.reads.ask(raft, NotLeader(before.id, replica.leader))
    if replica.has_led != raft.is_leader:
        _change_role(replica, box)
    ready = raft.ready() if raft.has_ready() else None
    work = RegionReady(before, replica.me.id, ready, replica.is_record_due, has_reads=has_reads)
    if replica.is_record_due:
        work.is_new, replica.is_new, replica.is_record_due = replica.is_new, False, False
    if ready is not None:
        if ready.snapshot is not None:
            _settle_reads(replica, ready, box)
            return _begin_install(replica, ready, state, box, here)
        replica.backlog += ready.committed
    replica.incoming = None
    if replica.backlog:
        work.applied = apply_backlog(replica, state, box, here)
        if work.applied and not replica.is_destroyed:
            raft.applied_to(work.applied)
        work.compact_to = _forget_applied(replica)
    if has_reads:
        _settle_reads(replica, ready, box)
    if replica.region is not before:
        work.region, work.has_record = replica.region, True
        work.made, work.merged = _take_made(replica), _take_merged(replica)
    if replica.is_destroyed:
        work.destroyed = True
        replica.fail_all(box, RegionNotFound(before.id))
    work.merging = replica.merging
    address(replica, work)
    return work


def _change_role(replica: Replica, box: Outbox) -> None:
    replica.has_led = replica.is_leader
    if replica.has_led:
        replica.watch.expect_all(peer for peer in replica.region.peers if peer.id != replica.me.id)
        replica.asked_to_merge = (0, 0)
        replica.compaction_asked = 0
        return
    replica.reported, replica.has_reported_pending = None, False
    box.answers += replica.writes.fail(StaleCommand())


def _settle_reads(replica: Replica, ready: Ready | None, box: Outbox) -> None:
    if ready is not None and (ready.reads or ready.aborted_reads):
        refusal = NotLeader(replica.region.id, replica.leader)
        box.answers += replica.reads.confirm(ready, refusal, replica.settings.lease_s)
    box.answers += replica.reads.settle(replica.raft.applied, replica.region)


def _forget_applied(replica: Replica) -> int:
    compact_to, replica.compact_to = replica.compact_to, 0
    if compact_to and not replica.is_destroyed:
        is_more_likely = compact_to - replica.raft.first_index >= FORGET_AT_ONCE
        replica.raft.compact(compact_to)
        if is_more_likely and replica.is_leader:
            replica.forget_log()
    return compact_to


def _begin_install(
    replica: Replica, ready: Ready, state: WritableState, box: Outbox, here: Mapping[int, Replica]
) -> RegionReady:
    """Start installing a snapshot, and destroy the local replicas of any regions that it has absorbed.

    The old data is deleted now, because the range may have shrunk and nothing else would delete the keys outside it.
    """
    assert ready.snapshot is not None
    assert replica.incoming is not None
    assert not ready.committed, "a Ready cannot have both a snapshot and committed entries"
    before, replica.region, replica.incoming = replica.region, replica.incoming, None
    assert configuration_of(replica.region) == ready.snapshot.configuration
    clear_region(state, before)
    for region_id in replica.region.absorbed:
        if region_id in here:
            clear_region(state, here[region_id].region)
            absorb(replica, here[region_id], box)
    replica.me = replica.region.peer(replica.me.id) or replica.me
    replica.is_installing = True
    replica.merging = None
    replica.backlog.clear()
    replica.execution = None
    replica.growth = Growth(is_unknown=True)
    return RegionReady(
        replica.region,
        replica.me.id,
        ready,
        has_record=True,
        applied=ready.snapshot.index,
        messages=addressed(replica, ready.messages),
        deferred=addressed(replica, ready.deferred),
        merged=_take_merged(replica),
        install=True,
    )


def _take_made(replica: Replica) -> tuple[NewReplica, ...]:
    made, replica.made = replica.made, []
    return tuple(made)


def _take_merged(replica: Replica) -> tuple[tuple[Region, int], ...]:
    merged, replica.merged = replica.merged, []
    return tuple(merged)
