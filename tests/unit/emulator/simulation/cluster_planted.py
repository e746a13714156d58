"""Bugs to plant in the store and in PD: each is one patch that breaks one rule, as somebody might break it by mistake.

`expected` names the invariants by which the simulation may notice it, `scale` the kind of trouble that it looks for
where a bug needs a rare coincidence.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Any

import pytest
from msgspec.structs import replace

from drillyard.emulator.placement.cluster import ClusterState, RegionTree
from drillyard.emulator.placement.outcomes import CommandOutcome
from drillyard.emulator.placement.replication import Replication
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
from drillyard.emulator.store.messages import Context, ReadPermit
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
    seed: int  # that killed it last; it is tried first
    expected: frozenset[str]
    scale: SimulationScale | None = None
    seeds: int = 150  # that are tried when that one does not any more: any change of the code gives it another course


# Where a bug needs a rare coincidence, the simulation looks for that kind of trouble; a sound cluster must survive it.
DEPOSED = SimulationScale(
    clients=6,
    keys=2,
    fault_phase_s=10,
    fault_rates=FaultRates(delay_us=1_000, fault_every_ms=500, failpoint=50),
    faults=("stall_leader", "isolate_leader"),
)
# Replies are on their way when the leader stops, and reach it after the next election.
LATE_REPLIES = SimulationScale(
    stores=3,
    clients=6,
    keys=2,
    fault_phase_s=10,
    fault_rates=FaultRates(delay_us=60_000, fault_every_ms=1_000),
    faults=("stall_leader",),
)
# Turns come late, so that each has several writes and several regions.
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
# What was proposed before a split or a merge is applied after it: writers, and rounds of the log that last.
RACES = SimulationScale(
    stores=3,
    clients=8,
    keys=4,
    fault_phase_s=10,
    fault_rates=FaultRates(delay_us=30_000, sync_us=60_000),
    faults=("reconnect",),
    steps=("split", "merge", "merge"),
)
# Another leader takes over, and the old one does not know it for a while, nor do some clients.
HANDOVERS = SimulationScale(
    stores=3,
    clients=8,
    keys=2,
    fault_phase_s=10,
    fault_rates=FaultRates(delay_us=1_000, fault_every_ms=800),
    faults=("strand_leader",),
    steps=("transfer",),
)
# The others elect a leader while the old one, which they cannot reach, is asked by clients.
LEFT_BEHIND = SimulationScale(
    stores=3,
    clients=8,
    keys=1,
    fault_phase_s=10,
    fault_rates=FaultRates(delay_us=1_000, fault_every_ms=800),
    faults=("isolate_leader", "isolate_leader", "crash_store", "restart", "restart"),
)
# A step comes late, or again, when others have changed the region.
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
    rightly = Store._destroy_replica

    def destroy(store: Store, *arguments: Any) -> Any:
        store_ready = rightly(store, *arguments)
        store.tombstones.clear()
        return store_ready

    monkeypatch.setattr(Store, "_destroy_replica", destroy)


def _stale_peer_answers_reads(monkeypatch: pytest.MonkeyPatch) -> None:
    rightly = RequestRouter.read

    def read(requests: RequestRouter, ticket: Any, context: Context) -> Any:
        replica = requests._replicas.get(context.region_id)
        if replica is None or replica.is_destroyed or replica.is_installing or not replica.raft.leader:
            return rightly(requests, ticket, context)
        assert callable(ticket)
        ticket(ReadPermit(replica.region))
        return None

    monkeypatch.setattr(RequestRouter, "read", read)


def _follower_does_not_catch_up(monkeypatch: pytest.MonkeyPatch) -> None:
    rightly = RequestRouter.read_at
    monkeypatch.setattr(
        RequestRouter, "read_at", lambda requests, ticket, context, index: rightly(requests, ticket, context, 0)
    )


def _acknowledged_when_proposed(monkeypatch: pytest.MonkeyPatch) -> None:
    rightly = Replica.write

    def write(replica: Replica, ticket: Any, context: Context, command: Any) -> Any:
        error = rightly(replica, ticket, context, command)
        if error is None:
            ticket(WriteApplied())
        return error

    monkeypatch.setattr(Replica, "write", write)


def _acknowledged_before_sync(monkeypatch: pytest.MonkeyPatch) -> None:
    rightly = Raft.ready

    def ready(raft: Raft) -> Ready:
        due = rightly(raft)
        return replace(due, messages=due.messages + due.deferred, deferred=())

    monkeypatch.setattr(Raft, "ready", ready)


def _write_at_a_wrong_version(monkeypatch: pytest.MonkeyPatch) -> None:
    rightly = commands.apply_write

    def apply(record: drillpb.Command, region: Any, *arguments: Any) -> Any:
        record.version = region.epoch.version
        return rightly(record, region, *arguments)

    monkeypatch.setattr("drillyard.emulator.store.applying.apply_write", apply)


def _applied_before_data(monkeypatch: pytest.MonkeyPatch) -> None:
    """The index is in a batch of its own, before the pairs: a crash between the two loses them for ever."""
    rightly = ReadyExecutor.write

    def write(execution: ReadyExecutor, work: Any) -> None:
        disk: Any = execution._batch
        if work.applied and not work.destroyed and not work.install and disk._open:
            pairs, disk._open = disk._open, []
            disk.write("applied", work.region.id, work.applied)
            disk.end_batch()
            disk._open = pairs
        rightly(execution, work)

    monkeypatch.setattr(ReadyExecutor, "write", write)


def _durable_at_once(monkeypatch: pytest.MonkeyPatch) -> None:
    """The replica learns that its batch is durable as soon as that is written."""
    rightly = SimulatedStore.when_durable

    def when_durable(member: SimulatedStore, call: Callable[[], None]) -> None:
        rightly(member, call)
        call()

    monkeypatch.setattr(SimulatedStore, "when_durable", when_durable)


def _shared_entry_loses_writes(monkeypatch: pytest.MonkeyPatch) -> None:
    """Only the first write of those that share an entry is in it."""
    rightly = WriteQueue.add

    def add(queue: WriteQueue, raft: Raft, ticket: Any, data: bytes, *, may_share: bool) -> None:
        rightly(queue, raft, ticket, b"" if may_share and queue.gathered else data, may_share=may_share)

    monkeypatch.setattr(WriteQueue, "add", add)


def _last_region_decides_on_the_sync(monkeypatch: pytest.MonkeyPatch) -> None:
    """A batch of several regions is written lazily when the last of them only applied entries."""
    rightly = ReadyExecutor.write

    def write(execution: ReadyExecutor, work: Any) -> None:
        execution._needs_sync = False
        rightly(execution, work)

    monkeypatch.setattr(ReadyExecutor, "write", write)


def _no_snapshot_for_who_needs_it(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(envelopes, "_snapshot_envelopes", lambda replica, ready: ())


def _snapshot_of_a_later_state(monkeypatch: pytest.MonkeyPatch) -> None:
    """The view is taken when the transfer has begun, not with the batch."""
    rightly = SimulatedStore.send_snapshot

    def send(member: SimulatedStore, envelope: Any) -> None:
        member.call_later(20_000, lambda: rightly(member, envelope))

    monkeypatch.setattr(SimulatedStore, "send_snapshot", send)


def _merge_without_catching_up(monkeypatch: pytest.MonkeyPatch) -> None:
    """The target takes over what the source holds on this store, whether or not that is all."""

    def has_source(replica: Replica, record: drillpb.Command, here: Mapping[int, Replica]) -> bool:
        source = here.get(record.commit_merge.source.id)
        return source is None or not (source.is_installing or source.is_destroyed)

    monkeypatch.setattr(applying, "_is_merge_source_ready", has_source)


def _merge_into_a_changed_target(monkeypatch: pytest.MonkeyPatch) -> None:
    """The commit of a merge does not ask whether the target is still what the source was ended for."""
    rightly = applying._has_stale_epoch

    def is_late(replica: Replica, record: drillpb.Command, *arguments: Any) -> bool:
        return False if record.HasField("commit_merge") else rightly(replica, record, *arguments)

    monkeypatch.setattr(applying, "_has_stale_epoch", is_late)


def _source_takes_late_writes(monkeypatch: pytest.MonkeyPatch) -> None:
    """A region that is being merged keeps its version, so what was proposed before has an effect."""

    def ended(source: Region) -> Region:
        return replace(source, epoch=Epoch(source.epoch.version, source.epoch.conf_ver + 1))

    monkeypatch.setattr(merging, "after_prepare_merge", ended)


def _read_index_skipped(monkeypatch: pytest.MonkeyPatch) -> None:
    """A leader takes its own word for it that it still leads."""

    def confirm(leadership: Leadership) -> None:
        if leadership._batch is not None:
            (index, contexts), leadership._batch = leadership._batch, None
            leadership.confirmed += [ReadState(context, index) for context in contexts]

    monkeypatch.setattr(Leadership, "_confirm_reads", confirm)


def _lease_outlasts_the_promise(monkeypatch: pytest.MonkeyPatch) -> None:
    rightly = LeaderLease.renew
    monkeypatch.setattr(
        LeaderLease, "renew", lambda lease, term, asked_at, lasts_s: rightly(lease, term, asked_at, 8 * lasts_s)
    )


def _lease_renewed_by_sending(monkeypatch: pytest.MonkeyPatch) -> None:
    """Shared heartbeats count before anybody has answered them."""
    rightly = envelopes.take_heartbeats

    def take(replica: Replica) -> Any:
        if replica.has_lease:
            replica._lease.renew(replica.raft.term, replica._lease.now(), replica.settings.lease_s)
        return rightly(replica)

    monkeypatch.setattr(batched_heartbeats, "take_heartbeats", take)


def _lease_counted_from_the_reply(monkeypatch: pytest.MonkeyPatch) -> None:
    rightly = LeaderLease.on_heartbeat_ack
    monkeypatch.setattr(
        LeaderLease,
        "on_heartbeat_ack",
        lambda lease, raft, peer, _, lasts_s: rightly(lease, raft, peer, lease.now(), lasts_s),
    )


def _lease_survives_a_handover(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Raft, "may_lease", True)


def _lease_by_a_clock_that_stops(monkeypatch: pytest.MonkeyPatch) -> None:
    """As the clock of an event loop does while its process is stopped: it is set when the loop begins to wait."""
    monkeypatch.setattr(LeaderLease, "is_valid", lambda lease, raft: lease._term == raft.term and raft.may_lease)


def _step_at_a_wrong_epoch(monkeypatch: pytest.MonkeyPatch) -> None:
    rightly = Store.apply_step

    def apply_step(store: Store, step: RegionStep) -> str:
        replica = store.replicas.get(step.region_id)
        return rightly(store, step if replica is None else replace(step, epoch=replica.region.epoch))

    monkeypatch.setattr(Store, "apply_step", apply_step)


# ---- PD ----


def _ids_given_again(monkeypatch: pytest.MonkeyPatch) -> None:
    """The window of a new leader is not agreed on."""
    rightly = ClusterState._lead

    def lead(cluster: ClusterState, command: drillpb.PdLead) -> CommandOutcome:
        before = cluster.ids_end
        outcome = rightly(cluster, command)
        cluster.ids_end = max(before, command.ids + 1)
        return outcome

    monkeypatch.setattr(ClusterState, "_require_leadership", lead)


def _bound_not_kept(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(ClusterState, "_raise_bound_ms", lambda cluster, bound_ms: CommandOutcome(bound_ms))


def _leader_starts_by_its_clock(monkeypatch: pytest.MonkeyPatch) -> None:
    rightly = ClusterState._lead

    def lead(cluster: ClusterState, command: drillpb.PdLead) -> CommandOutcome:
        cluster.bound_ms = 0
        return rightly(cluster, command)

    monkeypatch.setattr(ClusterState, "_require_leadership", lead)


def _stamps_follow_the_clock_back(monkeypatch: pytest.MonkeyPatch) -> None:
    rightly = TimestampOracle.allocate

    def grant(oracle: TimestampOracle, count: int, now_ms: int) -> TsoTimestamp | None:
        if now_ms < oracle._physical:
            oracle._physical, oracle._logical = now_ms, 0
        return rightly(oracle, count, now_ms)

    monkeypatch.setattr(TimestampOracle, "allocate", grant)


def _stamps_without_a_round(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(SimulatedPd, "_confirm", lambda pd, call: call())


def _pd_durable_at_once(monkeypatch: pytest.MonkeyPatch) -> None:
    """The group learns that a PD member's log is durable as soon as it is written."""
    rightly = Replication._handle_ready

    def carry_out(replication: Replication, ready: Ready) -> None:
        rightly(replication, ready)
        if ready.waits_for_disk:
            replication._on_persisted(ready)

    monkeypatch.setattr(Replication, "_handle_ready", carry_out)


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
    Planted("no snapshot for who needs it", _no_snapshot_for_who_needs_it, 0, LIVENESS),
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
    Planted("timestamps without a round", _stamps_without_a_round, 24, STAMPS, DEPOSED),
    Planted("PD durable as soon as written", _pd_durable_at_once, 15, PD_STATE, PD_POWER_CUTS),
    Planted("older heartbeat taken", _older_heartbeat_taken, 26, frozenset({"PD never goes back"})),
)
