"""The store's side of unsafe recovery: execute PD's plan, wait until it is applied, and report all replicas.

- A force leader is elected by the surviving peers alone and commits its entire log. It rejects client requests.
- Each task is a generator that is advanced once per tick. Tasks act on the replica's current state, so a plan can
  safely be repeated. A new plan replaces the plan in progress.
- Every wait has a timeout. After a timeout, the report shows the unfinished state and PD makes a new plan.
"""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Iterable, Iterator, Mapping

from msgspec import Struct, field

from drillyard.emulator.raft.configuration import all_voters, has_quorum
from drillyard.emulator.raft.types import ChangeKind, ProposalDropped
from drillyard.emulator.store import proposals
from drillyard.emulator.store.commands import encode_change
from drillyard.emulator.store.merging import MergeStatus, merge_status
from drillyard.emulator.store.recovery_plans import (
    ForceLeaderPlan,
    RepairPlan,
    ReplicaState,
    is_force_leader,
    replica_state,
)
from drillyard.emulator.store.region import PeerChange, Region, RegionPeerRole, to_configuration_change
from drillyard.emulator.store.replica import Replica, live_replicas
from drillyard.emulator.store.settings import StoreSettings

MAX_WAIT_ELECTION_TIMEOUTS = 6  # how long a recovery task may wait, in election timeouts
FORCE_LEADER_TIMEOUT_MS = 300_000  # a force leader steps down after this long, in case PD has abandoned the recovery

RecoveryTask = Iterator[None]


class RecoveryLogLine(Struct, frozen=True):
    """A log line that uses TiKV's wording."""

    message: str
    fields: dict[str, object] = field(default_factory=dict)
    is_warning: bool = False


class ReplicaControls(Struct, frozen=True):
    """Callbacks through which recovery asks the store to wake, create and destroy replicas."""

    wake: Callable[[Replica], None]
    create: Callable[[Region, int], Replica]  # takes the region and the peer id
    destroy: Callable[[Replica], None]


class StoreRecovery:
    def __init__(self, store_id: int, replicas: Mapping[int, Replica], controls: ReplicaControls) -> None:
        self.on_line: Callable[[RecoveryLogLine], None] = lambda line: None
        self.on_report: Callable[[int, tuple[ReplicaState, ...]], None] = lambda step, states: None
        self._store_id = store_id
        self._replicas = replicas
        self._controls = controls
        self._work: RecoveryTask | None = None
        self._force_leaders: dict[Replica, int] = {}  # replica -> tick at which it entered force-leader mode
        self._ticks = 0
        self._max_wait_ticks = 0  # how long a recovery task may wait, in ticks

    def begin(self, plan: ForceLeaderPlan | RepairPlan) -> None:
        """Accept a recovery plan. Execution starts on the next tick."""
        self._log("Unsafe recovery, received a recovery plan")
        self._work = self._execute_plan(plan)

    def tick(self, settings: StoreSettings) -> None:
        self._ticks += 1
        self._max_wait_ticks = MAX_WAIT_ELECTION_TIMEOUTS * settings.raft.election_ticks
        for replica, since in tuple(self._force_leaders.items()):
            if (self._ticks - since) * settings.tick_ms > FORCE_LEADER_TIMEOUT_MS:
                self._exit_force_leader(replica)
        if self._work is not None and not _advance_task(self._work):
            self._work = None

    def _execute_plan(self, plan: ForceLeaderPlan | RepairPlan) -> RecoveryTask:
        if isinstance(plan, ForceLeaderPlan):
            yield from self._run_concurrently(
                self._enter_force_leader(replica, plan.failed_stores) for replica in self._local_replicas(plan.regions)
            )
            for replica in [replica for replica in self._force_leaders if not is_force_leader(replica)]:
                self._warn("Unsafe recovery, pre force leader check failed", replica)
                self._exit_force_leader(replica)
            self._log("Unsafe recovery, force leader finished.", report_id=plan.step)
        else:
            failed = dict(plan.demotes)
            demoting = (
                self._demote_failed_voters(replica, failed[replica.region.id])
                for replica in self._local_replicas(failed)
            )
            destroying = map(self._destroy_replica, self._local_replicas(plan.tombstones))
            yield from self._run_concurrently((*map(self._create_replica, plan.creates), *destroying, *demoting))
            self._log("Unsafe recovery, plan execution finished", report_id=plan.step)
            for replica in tuple(self._force_leaders):
                self._exit_force_leader(replica)
        yield from self._run_concurrently(map(_wait_until_applied, live_replicas(self._replicas)))
        self._log("Unsafe recovery, wait apply finished")
        self._log("Unsafe recovery, peer reports collected", report_id=plan.step)
        self.on_report(plan.step, tuple(map(replica_state, live_replicas(self._replicas))))

    def _run_concurrently(self, pieces: Iterable[RecoveryTask]) -> RecoveryTask:
        left, ends = list(pieces), self._ticks + self._max_wait_ticks
        while (left := [piece for piece in left if _advance_task(piece)]) and self._ticks < ends:
            yield

    def _local_replicas(self, region_ids: Iterable[int]) -> list[Replica]:
        found = (self._replicas.get(region_id) for region_id in region_ids)
        return [replica for replica in found if replica is not None and not replica.is_destroyed]

    # ---- force leaders ----

    def _enter_force_leader(self, replica: Replica, failed_stores: frozenset[int]) -> RecoveryTask:
        if is_force_leader(replica):
            return
        if not replica.region.is_initialized:
            self._warn("Unsafe recovery, cannot force leader since this peer is not initialized", replica)
            return
        failed = frozenset(peer.id for peer in replica.region.peers if peer.store_id in failed_stores)
        alive = all_voters(replica.raft.configuration) - failed
        if has_quorum(replica.raft.configuration, alive):
            self._warn("Unsafe recovery, reject pre force leader due to has quorum", replica)
            return
        self._log("Unsafe recovery, enter pre force leader state", replica, alive_voter=sorted(alive))
        self._controls.wake(replica)
        self._force_leaders[replica] = self._ticks
        replica.raft.campaign_as_force_leader(failed)
        while not replica.is_leader:
            yield
        self._log("Unsafe recovery, enter force leader state", replica)

    def _exit_force_leader(self, replica: Replica) -> None:
        del self._force_leaders[replica]
        if not replica.is_destroyed:
            self._log("exit force leader state", replica)
            self._controls.wake(replica)
            replica.raft.campaign_as_force_leader(frozenset())

    def _demote_failed_voters(self, replica: Replica, failed: frozenset[int]) -> RecoveryTask:
        """Demote the failed voters to learners, proposing one log entry at a time.

        Any merge or joint membership change that is in progress is finished first.
        """
        if not is_force_leader(replica):
            self._warn("Unsafe recovery, demoting failed voters failed, since this peer is not forced leader", replica)
        while is_force_leader(replica):
            if replica.raft.applied == replica.raft.last_index:
                self._controls.wake(replica)
                if replica.merging is not None:
                    self._roll_back_stuck_merge(replica)
                elif replica.region.is_joint:
                    self._log("Unsafe recovery, exiting joint state", replica)
                    _propose_membership_change(replica, ())
                elif changes := _demotion_changes(replica, failed):
                    self._log("Unsafe recovery, demoting failed voters", replica)
                    _propose_membership_change(replica, changes)
                else:
                    return
            yield

    def _roll_back_stuck_merge(self, source: Replica) -> None:
        """Roll back a merge if its target region can no longer commit or reject it. Other merges finish normally."""
        assert source.merging is not None
        here = (replica.region for replica in live_replicas(self._replicas))
        if merge_status(source.region.id, source.merging, here) is MergeStatus.UNDECIDED:
            self._log("failed to schedule merge, rollback in force leader state", source)
            proposals.propose_rollback_merge(source)

    # ---- creating and destroying replicas ----

    def _create_replica(self, region: Region) -> RecoveryTask:
        peer = region.peer_on(self._store_id)
        if peer is None or region.id in self._replicas:
            return
        if any(other.region.is_initialized and other.region.overlaps(region) for other in self._replicas.values()):
            text = "Unsafe recovery, region to be created overlaps with an existing region"
            self.on_line(RecoveryLogLine(text, {"region_id": region.id}, is_warning=True))
            return
        replica = self._controls.create(region, peer.id)
        self._log("Unsafe recovery, creating a peer", replica)
        while not replica.is_leader:  # once elected, the replica is known to be persisted
            yield

    def _destroy_replica(self, replica: Replica) -> RecoveryTask:
        while replica.is_installing:
            yield
        if not replica.is_destroyed:
            self._controls.destroy(replica)
        while self._replicas.get(replica.region.id) is replica:
            yield

    # ---- logging ----

    def _log(self, message: str, replica: Replica | None = None, **fields: object) -> None:
        self.on_line(RecoveryLogLine(message, fields if replica is None else fields | _log_fields(replica)))

    def _warn(self, message: str, replica: Replica) -> None:
        self.on_line(RecoveryLogLine(message, _log_fields(replica), is_warning=True))


def _advance_task(work: RecoveryTask) -> bool:
    return next(work, False) is None


def _wait_until_applied(replica: Replica) -> RecoveryTask:
    raft = replica.raft
    target = raft.last_index if is_force_leader(replica) else raft.commit
    while raft.applied < target and not replica.is_destroyed:
        yield


def _demotion_changes(replica: Replica, failed: frozenset[int]) -> tuple[PeerChange, ...]:
    """Return the membership changes that demote the failed voters.

    If the force leader is a learner, the changes also promote it to a voter.
    """
    voters = (peer for peer in replica.region.peers if peer.role is RegionPeerRole.VOTER)
    changes = [PeerChange(ChangeKind.ADD_LEARNER, peer) for peer in voters if peer.id in failed - {replica.me.id}]
    if replica.me.role is RegionPeerRole.LEARNER:
        changes.append(PeerChange(ChangeKind.ADD_VOTER, replica.me))
    return tuple(changes)


def _propose_membership_change(replica: Replica, changes: tuple[PeerChange, ...]) -> None:
    with contextlib.suppress(ProposalDropped):
        replica.raft.propose_change(to_configuration_change(changes), encode_change(changes, replica.region))


def _log_fields(replica: Replica) -> dict[str, object]:
    return {"peer_id": replica.me.id, "region_id": replica.region.id}
