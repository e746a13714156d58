"""Planted bugs for the store and PD. Each patch breaks one rule in a plausible way.

`expected` lists the invariants that may detect the bug. `scale` selects a fault profile for a bug that needs a rare
coincidence.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Any

import pytest
from msgspec.structs import replace

from drillyard.emulator.placement.cluster import ClusterState, RegionTree
from drillyard.emulator.placement.outcomes import CommandOutcome
from drillyard.emulator.placement.replication import ReplicationDriver
from drillyard.emulator.placement.timestamps import TimestampOracle, TsoTimestamp
from drillyard.emulator.raft import Raft, Ready
from drillyard.emulator.raft.leadership import Leadership
from drillyard.emulator.raft.types import ReadState
from drillyard.emulator.simulation.clusters import SimulationScale
from drillyard.emulator.simulation.pds import SimulatedPd
from drillyard.emulator.simulation.stores import SimulatedStore
from drillyard.emulator.simulation.world import FaultRates
from drillyard.emulator.store import applying, batched_heartbeats, commands, envelopes, merging
from drillyard.emulator.store.commands import WriteApplied
from drillyard.emulator.store.execution import ReadyExecutor
from drillyard.emulator.store.lease import LeaderLease
from drillyard.emulator.store.messages import ReadPermit, RequestContext
from drillyard.emulator.store.region import Epoch, Region
from drillyard.emulator.store.replica import Replica
from drillyard.emulator.store.requests import RequestRouter
from drillyard.emulator.store.steps import RegionStep
from drillyard.emulator.store.store import Store
from drillyard.emulator.store.write_queue import WriteQueue
from drillyard.wire import drillpb, metapb

Patch = Callable[[pytest.MonkeyPatch], None]

STOPPED = frozenset({"the store stopped itself", "a member stopped itself"})
DATA = frozenset({"equal replicas", "linearizable history", "one leader a term"}) | STOPPED
PEERS = (
    frozenset({"a destroyed peer stays dead", "no living peer is destroyed", "a peer id names one replica"}) | STOPPED
)
RANGES = frozenset({"one range a version", "ranges tile the key space", "no overlap on a store"}) | STOPPED
LEASES = DATA | {"no lease for a deposed leader"}
LIVENESS = frozenset({"liveness"})


@dataclass(frozen=True, slots=True)
class Planted:
    name: str
    patch: Patch
    seed: int  # the seed that last detected the bug; tried first
    expected: frozenset[str]
    scale: SimulationScale | None = None
    seeds: int = 150  # the number of fallback seeds, since any code change can alter what a seed does


# Fault profiles for bugs that need a rare coincidence. The unpatched cluster must pass under each profile.
DEPOSED = SimulationScale(
    clients=6,
    keys=2,
    fault_phase_s=10,
    fault_rates=FaultRates(delay_us=1_000, fault_every_ms=500, failpoint=50),
    faults=("stall_leader", "isolate_leader"),
)
# Replies are in flight when the leader stalls, and reach it after the next election.
LATE_REPLIES = SimulationScale(
    stores=3,
    clients=6,
    keys=2,
    fault_phase_s=10,
    fault_rates=FaultRates(delay_us=60_000, fault_every_ms=1_000),
    faults=("stall_leader",),
)
# Event loop iterations are delayed, so that each handles several writes and regions.
FULL_TURNS = SimulationScale(
    stores=3,
    clients=8,
    fault_rates=FaultRates(delay_us=1_000, fault_every_ms=1_000, turn_us=30_000),
    faults=("cut_power",),
    steps=("split",),
)
POWER_CUTS = SimulationScale(
    fault_rates=FaultRates(delay_us=1_000, fault_every_ms=400, sync_us=60_000),
    faults=("cut_power", "crash_leader", "crash_store", "restart", "restart"),
)
PD_POWER_CUTS = SimulationScale(
    fault_rates=FaultRates(delay_us=1_000, fault_every_ms=300, sync_us=60_000),
    faults=("crash_pd", "crash_pd", "cut_power", "restart"),
)
CLOCKS = SimulationScale(
    fault_phase_s=10,
    fault_rates=FaultRates(delay_us=1_000, fault_every_ms=300),
    faults=("jump_clock", "jump_clock", "move_pd_leader", "isolate_leader", "restart"),
)
# With many writers and slow replication, writes proposed before a split or merge are applied after it.
RACES = SimulationScale(
    stores=3,
    clients=8,
    keys=4,
    fault_phase_s=10,
    fault_rates=FaultRates(delay_us=30_000, sync_us=60_000),
    faults=("reconnect",),
    steps=("split", "merge", "merge"),
)
# Leadership moves, and the old leader and some clients do not find out for a while.
HANDOVERS = SimulationScale(
    stores=3,
    clients=8,
    keys=2,
    fault_phase_s=10,
    fault_rates=FaultRates(delay_us=1_000, fault_every_ms=800),
    faults=("strand_leader",),
    steps=("transfer",),
)
# The other peers elect a new leader while clients still send requests to the isolated old leader.
LEFT_BEHIND = SimulationScale(
    stores=3,
    clients=8,
    keys=1,
    fault_phase_s=10,
    fault_rates=FaultRates(delay_us=1_000, fault_every_ms=800),
    faults=("isolate_leader", "isolate_leader", "crash_store", "restart", "restart"),
)
# PD's steps are delayed or duplicated, and arrive after the region has changed.
LATE_STEPS = SimulationScale(
    stores=5,
    fault_rates=FaultRates(delay_us=30_000, duplication=200, straggling=200),
    faults=("reconnect",),
    steps=("add", "remove"),
)
SPLITS = SimulationScale(
    stores=3,
    fault_rates=FaultRates(delay_us=5_000, fault_every_ms=500),
    faults=("reconnect", "isolate", "crash_store"),
)


# ---- stores ----


def _tombstone_forgotten(monkeypatch: pytest.MonkeyPatch) -> None:
    original = Store._destroy_replica

    def destroy(store: Store, *arguments: Any) -> Any:
        store_ready = original(store, *arguments)
        store.tombstones.clear()
        return store_ready

    monkeypatch.setattr(Store, "_destroy_replica", destroy)


def _stale_peer_answers_reads(monkeypatch: pytest.MonkeyPatch) -> None:
    original = RequestRouter.read

    def read(requests: RequestRouter, ticket: Any, context: RequestContext) -> Any:
        replica = requests._replicas.get(context.region_id)
        if replica is None or replica.is_destroyed or replica.is_installing or not replica.raft.leader:
            return original(requests, ticket, context)
        assert callable(ticket)
        ticket(ReadPermit(replica.region))
        return None

    monkeypatch.setattr(RequestRouter, "read", read)


def _follower_does_not_catch_up(monkeypatch: pytest.MonkeyPatch) -> None:
    original = RequestRouter.read_at
    monkeypatch.setattr(
        RequestRouter, "read_at", lambda requests, ticket, context, index: original(requests, ticket, context, 0)
    )


def _acknowledged_when_proposed(monkeypatch: pytest.MonkeyPatch) -> None:
    original = Replica.write

    def write(replica: Replica, ticket: Any, context: RequestContext, command: Any) -> Any:
        error = original(replica, ticket, context, command)
        if error is None:
            ticket(WriteApplied())
        return error

    monkeypatch.setattr(Replica, "write", write)


def _acknowledged_before_sync(monkeypatch: pytest.MonkeyPatch) -> None:
    original = Raft.ready

    def ready(raft: Raft) -> Ready:
        due = original(raft)
        return replace(due, messages=due.messages + due.deferred, deferred=())

    monkeypatch.setattr(Raft, "ready", ready)


def _write_at_a_wrong_version(monkeypatch: pytest.MonkeyPatch) -> None:
    original = commands.apply_write

    def apply(record: drillpb.Command, region: Any, *arguments: Any) -> Any:
        record.version = region.epoch.version
        return original(record, region, *arguments)

    monkeypatch.setattr("drillyard.emulator.store.applying.apply_write", apply)


def _applied_before_data(monkeypatch: pytest.MonkeyPatch) -> None:
    """Write the applied index in a separate batch before the data, so that a crash in between loses the data."""
    original = ReadyExecutor.write

    def write(execution: ReadyExecutor, work: Any) -> None:
        disk: Any = execution._batch
        if work.applied and not work.destroyed and not work.install and disk._current_batch:
            pairs, disk._current_batch = disk._current_batch, []
            disk.put_record("applied", work.region.id, work.applied)
            disk.end_batch()
            disk._current_batch = pairs
        original(execution, work)

    monkeypatch.setattr(ReadyExecutor, "write", write)


def _durable_at_once(monkeypatch: pytest.MonkeyPatch) -> None:
    """Report a batch as durable as soon as it is written, before the fsync."""
    original = SimulatedStore.when_durable

    def when_durable(member: SimulatedStore, call: Callable[[], None]) -> None:
        original(member, call)
        call()

    monkeypatch.setattr(SimulatedStore, "when_durable", when_durable)


def _shared_entry_loses_writes(monkeypatch: pytest.MonkeyPatch) -> None:
    """When several writes share a log entry, keep only the first."""
    original = WriteQueue.add

    def add(queue: WriteQueue, raft: Raft, ticket: Any, data: bytes, *, may_share: bool) -> None:
        original(queue, raft, ticket, b"" if may_share and queue.gathered else data, may_share=may_share)

    monkeypatch.setattr(WriteQueue, "add", add)


def _last_region_decides_on_the_sync(monkeypatch: pytest.MonkeyPatch) -> None:
    """Skip the fsync of a multi-region batch if its last region does not need one."""
    original = ReadyExecutor.write

    def write(execution: ReadyExecutor, work: Any) -> None:
        execution._needs_sync = False
        original(execution, work)

    monkeypatch.setattr(ReadyExecutor, "write", write)


def _no_snapshot_for_who_needs_it(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(envelopes, "_snapshot_envelopes", lambda replica, ready: ())


def _snapshot_of_a_later_state(monkeypatch: pytest.MonkeyPatch) -> None:
    """Read the snapshot's data 20 ms late, so that it is newer than the snapshot's index."""
    original = SimulatedStore.send_snapshot

    def send(member: SimulatedStore, envelope: Any) -> None:
        member.call_later(20_000, lambda: original(member, envelope))

    monkeypatch.setattr(SimulatedStore, "send_snapshot", send)


def _merge_without_catching_up(monkeypatch: pytest.MonkeyPatch) -> None:
    """Commit a merge without waiting for the local source replica to catch up."""

    def has_source(replica: Replica, record: drillpb.Command, here: Mapping[int, Replica]) -> bool:
        source = here.get(record.commit_merge.source.id)
        return source is None or not (source.is_installing or source.is_destroyed)

    monkeypatch.setattr(applying, "_is_merge_source_ready", has_source)


def _merge_into_a_changed_target(monkeypatch: pytest.MonkeyPatch) -> None:
    """Commit a merge without checking that the target's epoch is unchanged."""
    original = applying._has_stale_epoch

    def is_late(replica: Replica, record: drillpb.Command, *arguments: Any) -> bool:
        return False if record.HasField("commit_merge") else original(replica, record, *arguments)

    monkeypatch.setattr(applying, "_has_stale_epoch", is_late)


def _source_takes_late_writes(monkeypatch: pytest.MonkeyPatch) -> None:
    """Keep the version of a merge source unchanged, so that writes proposed earlier still take effect."""

    def ended(source: Region) -> Region:
        return replace(source, epoch=Epoch(source.epoch.version, source.epoch.conf_ver + 1))

    monkeypatch.setattr(merging, "after_prepare_merge", ended)


def _read_index_skipped(monkeypatch: pytest.MonkeyPatch) -> None:
    """Confirm reads without checking leadership with a quorum."""

    def confirm(leadership: Leadership) -> None:
        if leadership._batch is not None:
            (index, contexts), leadership._batch = leadership._batch, None
            leadership.confirmed += [ReadState(context, index) for context in contexts]

    monkeypatch.setattr(Leadership, "_confirm_reads", confirm)


def _lease_outlasts_the_promise(monkeypatch: pytest.MonkeyPatch) -> None:
    original = LeaderLease.renew
    monkeypatch.setattr(
        LeaderLease, "renew", lambda lease, term, asked_at, lasts_s: original(lease, term, asked_at, 8 * lasts_s)
    )


def _lease_renewed_by_sending(monkeypatch: pytest.MonkeyPatch) -> None:
    """Renew the lease when batched heartbeats are sent, before any peer has replied."""
    original = envelopes.take_heartbeats

    def take(replica: Replica) -> Any:
        if replica.has_lease:
            replica._lease.renew(replica.raft.term, replica._lease.now(), replica.settings.lease_s)
        return original(replica)

    monkeypatch.setattr(batched_heartbeats, "take_heartbeats", take)


def _lease_counted_from_the_reply(monkeypatch: pytest.MonkeyPatch) -> None:
    original = LeaderLease.on_heartbeat_ack
    monkeypatch.setattr(
        LeaderLease,
        "on_heartbeat_ack",
        lambda lease, raft, peer, _, lasts_s: original(lease, raft, peer, lease.now(), lasts_s),
    )


def _lease_survives_a_handover(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Raft, "can_serve_lease_reads", True)


def _lease_by_a_clock_that_stops(monkeypatch: pytest.MonkeyPatch) -> None:
    """Never expire a lease, as if it used an event loop's cached time while the process is paused."""
    monkeypatch.setattr(
        LeaderLease, "is_valid", lambda lease, raft: lease._term == raft.term and raft.can_serve_lease_reads
    )


def _step_at_a_wrong_epoch(monkeypatch: pytest.MonkeyPatch) -> None:
    original = Store.apply_scheduling_step

    def apply_step(store: Store, step: RegionStep) -> str:
        replica = store.replicas.get(step.region_id)
        return original(store, step if replica is None else replace(step, epoch=replica.region.epoch))

    monkeypatch.setattr(Store, "apply_scheduling_step", apply_step)


# ---- PD ----


def _ids_given_again(monkeypatch: pytest.MonkeyPatch) -> None:
    """Do not record a new leader's ID window in the replicated state."""
    original = ClusterState._lead

    def lead(cluster: ClusterState, command: drillpb.PdLead) -> CommandOutcome:
        before = cluster.ids_end
        outcome = original(cluster, command)
        cluster.ids_end = max(before, command.ids + 1)
        return outcome

    monkeypatch.setattr(ClusterState, "_lead", lead)


def _bound_not_kept(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(ClusterState, "_raise_bound_ms", lambda cluster, bound_ms: CommandOutcome(bound_ms))


def _leader_starts_by_its_clock(monkeypatch: pytest.MonkeyPatch) -> None:
    original = ClusterState._lead

    def lead(cluster: ClusterState, command: drillpb.PdLead) -> CommandOutcome:
        cluster.bound_ms = 0
        return original(cluster, command)

    monkeypatch.setattr(ClusterState, "_lead", lead)


def _stamps_follow_the_clock_back(monkeypatch: pytest.MonkeyPatch) -> None:
    original = TimestampOracle.allocate

    def grant(oracle: TimestampOracle, count: int, now_ms: int) -> TsoTimestamp | None:
        if now_ms < oracle._physical:
            oracle._physical, oracle._logical = now_ms, 0
        return original(oracle, count, now_ms)

    monkeypatch.setattr(TimestampOracle, "allocate", grant)


def _stamps_without_a_round(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(SimulatedPd, "_confirm_leadership", lambda pd, call: call())


def _pd_durable_at_once(monkeypatch: pytest.MonkeyPatch) -> None:
    """Report a PD member's log as durable as soon as it is written, before the fsync."""
    original = ReplicationDriver._handle_ready

    def carry_out(replication: ReplicationDriver, ready: Ready) -> None:
        original(replication, ready)
        if ready.waits_for_disk:
            replication._on_persisted(ready)

    monkeypatch.setattr(ReplicationDriver, "_handle_ready", carry_out)


def _older_heartbeat_taken(monkeypatch: pytest.MonkeyPatch) -> None:
    def no_staleness(tree: RegionTree, region: metapb.Region) -> str:
        return ""

    monkeypatch.setattr(RegionTree, "staleness_error", no_staleness)


STAMPS = frozenset({"timestamps rise"})
PD_STATE = STAMPS | STOPPED | LIVENESS | {"one leader a term", "PD never goes back", "no id is given twice"}

PLANTED = (
    Planted("tombstone forgotten", _tombstone_forgotten, 7, PEERS),
    Planted("stale peer answers reads", _stale_peer_answers_reads, 8, DATA),
    Planted("follower does not catch up", _follower_does_not_catch_up, 7, DATA),
    Planted("acknowledged when proposed", _acknowledged_when_proposed, 0, DATA),
    Planted("acknowledged before sync", _acknowledged_before_sync, 9, DATA, POWER_CUTS),
    Planted("write applied at a wrong version", _write_at_a_wrong_version, 1, DATA | RANGES, RACES),
    Planted("applied index before the data", _applied_before_data, 0, DATA, POWER_CUTS),
    Planted("durable as soon as written", _durable_at_once, 0, DATA, POWER_CUTS),
    Planted("shared entry loses writes", _shared_entry_loses_writes, 0, DATA, FULL_TURNS),
    Planted(
        "last region decides on the sync",
        _last_region_decides_on_the_sync,
        0,
        frozenset({"logs are synced"}),
        FULL_TURNS,
    ),
    Planted("snapshots are never sent", _no_snapshot_for_who_needs_it, 0, LIVENESS),
    Planted("snapshot of a later state", _snapshot_of_a_later_state, 1, DATA),
    Planted("merge without catching up", _merge_without_catching_up, 6, RANGES | DATA | PEERS, SPLITS),
    Planted("merge into a changed target", _merge_into_a_changed_target, 2, RANGES | DATA | PEERS | LIVENESS, RACES),
    Planted("source of a merge takes late writes", _source_takes_late_writes, 0, RANGES | DATA | LIVENESS, RACES),
    Planted("read index skipped", _read_index_skipped, 19, LEASES, HANDOVERS),
    Planted("lease outlasts the promise", _lease_outlasts_the_promise, 1, LEASES, LEFT_BEHIND),
    Planted("lease survives a handover", _lease_survives_a_handover, 0, LEASES, HANDOVERS),
    Planted("lease without a clock", _lease_by_a_clock_that_stops, 1, LEASES, DEPOSED),
    Planted("lease renewed by sending", _lease_renewed_by_sending, 1, LEASES, LEFT_BEHIND),
    Planted("lease counted from the reply", _lease_counted_from_the_reply, 7, LEASES, LATE_REPLIES),
    Planted(
        "step at a wrong epoch", _step_at_a_wrong_epoch, 6, PEERS | {"who left a region does not come back"}, LATE_STEPS
    ),
    Planted("ids given again", _ids_given_again, 2, PEERS | LIVENESS | {"no id is given twice"}),
    Planted("timestamp bound not kept", _bound_not_kept, 0, STAMPS, CLOCKS),
    Planted("PD leader starts by its clock", _leader_starts_by_its_clock, 0, STAMPS, CLOCKS),
    Planted("timestamps follow the clock back", _stamps_follow_the_clock_back, 1, STAMPS),
    Planted("timestamps without confirming leadership", _stamps_without_a_round, 24, STAMPS, DEPOSED),
    Planted("PD durable as soon as written", _pd_durable_at_once, 7, PD_STATE, PD_POWER_CUTS),
    Planted("older heartbeat taken", _older_heartbeat_taken, 26, frozenset({"PD never goes back"})),
)
