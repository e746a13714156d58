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

from drillyard.emulator.raft.configuration import electors, has_quorum
from drillyard.emulator.raft.types import ChangeKind, ProposalDropped
from drillyard.emulator.store import proposals
from drillyard.emulator.store.commands import encode_change
from drillyard.emulator.store.merging import MergeStatus, fate_of
from drillyard.emulator.store.recovery_plans import ForcePlan, RepairPlan, ReplicaState, is_force_leader, state_of
from drillyard.emulator.store.region import PeerChange, Region, RegionPeerRole, raft_change
from drillyard.emulator.store.replica import Replica, live
from drillyard.emulator.store.settings import StoreSettings

PATIENCE = 6  # limit for each wait, in election timeouts
FORCED_MS = 300_000  # a force leader steps down after this long, in case PD has abandoned the recovery

Work = Iterator[None]


class RecoveryLine(Struct, frozen=True):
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
        self.on_line: Callable[[RecoveryLine], None] = lambda line: None
        self.on_report: Callable[[int, tuple[ReplicaState, ...]], None] = lambda step, states: None
        self._store_id = store_id
        self._replicas = replicas
        self._controls = controls
        self._work: Work | None = None
        self._forced: dict[Replica, int] = {}  # replica -> tick at which it entered force-leader mode
        self._ticks = 0
        self._patience = 0  # limit for each wait, in ticks

    def begin(self, plan: ForcePlan | RepairPlan) -> None:
        """Accept a recovery plan. Execution starts on the next tick."""
        self._log("Unsafe recovery, received a recovery plan")
        self._work = self._carry_out(plan)

    def tick(self, settings: StoreSettings) -> None:
        self._ticks += 1
        self._patience = PATIENCE * settings.raft.election_ticks
        for replica, since in tuple(self._forced.items()):
            if (self._ticks - since) * settings.tick_ms > FORCED_MS:
                self._exit(replica)
        if self._work is not None and not _goes_on(self._work):
            self._work = None

    def _carry_out(self, plan: ForcePlan | RepairPlan) -> Work:
        if isinstance(plan, ForcePlan):
            yield from self._together(self._force(replica, plan.failed_stores) for replica in self._here(plan.regions))
            for replica in [replica for replica in self._forced if not is_force_leader(replica)]:
                self._warn("Unsafe recovery, pre force leader check failed", replica)
                self._exit(replica)
            self._log("Unsafe recovery, force leader finished.", report_id=plan.step)
        else:
            failed = dict(plan.demotes)
            demoting = (self._demote(replica, failed[replica.region.id]) for replica in self._here(failed))
            destroying = map(self._destroy, self._here(plan.tombstones))
            yield from self._together((*map(self._create, plan.creates), *destroying, *demoting))
            self._log("Unsafe recovery, plan execution finished", report_id=plan.step)
            for replica in tuple(self._forced):
                self._exit(replica)
        yield from self._together(map(_until_applied, live(self._replicas)))
        self._log("Unsafe recovery, wait apply finished")
        self._log("Unsafe recovery, peer reports collected", report_id=plan.step)
        self.on_report(plan.step, tuple(map(state_of, live(self._replicas))))

    def _together(self, pieces: Iterable[Work]) -> Work:
        left, ends = list(pieces), self._ticks + self._patience
        while (left := [piece for piece in left if _goes_on(piece)]) and self._ticks < ends:
            yield

    def _here(self, region_ids: Iterable[int]) -> list[Replica]:
        found = (self._replicas.get(region_id) for region_id in region_ids)
        return [replica for replica in found if replica is not None and not replica.is_destroyed]

    # ---- force leaders ----

    def _force(self, replica: Replica, failed_stores: frozenset[int]) -> Work:
        if is_force_leader(replica):
            return
        if not replica.region.is_initialized:
            self._warn("Unsafe recovery, cannot force leader since this peer is not initialized", replica)
            return
        failed = frozenset(peer.id for peer in replica.region.peers if peer.store_id in failed_stores)
        alive = electors(replica.raft.configuration) - failed
        if has_quorum(replica.raft.configuration, alive):
            self._warn("Unsafe recovery, reject pre force leader due to has quorum", replica)
            return
        self._log("Unsafe recovery, enter pre force leader state", replica, alive_voter=sorted(alive))
        self._controls.wake(replica)
        self._forced[replica] = self._ticks
        replica.raft.set_failed(failed)
        while not replica.is_leader:
            yield
        self._log("Unsafe recovery, enter force leader state", replica)

    def _exit(self, replica: Replica) -> None:
        del self._forced[replica]
        if not replica.is_destroyed:
            self._log("exit force leader state", replica)
            self._controls.wake(replica)
            replica.raft.set_failed(frozenset())

    def _demote(self, replica: Replica, failed: frozenset[int]) -> Work:
        """Demote the failed voters, after finishing any merge or joint state. Propose one entry at a time."""
        if not is_force_leader(replica):
            self._warn("Unsafe recovery, demoting failed voters failed, since this peer is not forced leader", replica)
        while is_force_leader(replica):
            if replica.raft.applied == replica.raft.last_index:
                self._controls.wake(replica)
                if replica.merging is not None:
                    self._give_up_merge(replica)
                elif replica.region.is_joint:
                    self._log("Unsafe recovery, exiting joint state", replica)
                    _propose(replica, ())
                elif changes := _demotions(replica, failed):
                    self._log("Unsafe recovery, demoting failed voters", replica)
                    _propose(replica, changes)
                else:
                    return
            yield

    def _give_up_merge(self, source: Replica) -> None:
        """Roll back a merge that the target region can no longer decide. Other merges finish normally."""
        assert source.merging is not None
        here = (replica.region for replica in live(self._replicas))
        if fate_of(source.region.id, source.merging, here) is MergeStatus.UNDECIDED:
            self._log("failed to schedule merge, rollback in force leader state", source)
            proposals.roll_back(source)

    # ---- creating and destroying replicas ----

    def _create(self, region: Region) -> Work:
        peer = region.peer_on(self._store_id)
        if peer is None or region.id in self._replicas:
            return
        if any(other.region.is_initialized and other.region.overlaps(region) for other in self._replicas.values()):
            text = "Unsafe recovery, region to be created overlaps with an existing region"
            self.on_line(RecoveryLine(text, {"region_id": region.id}, is_warning=True))
            return
        replica = self._controls.create(region, peer.id)
        self._log("Unsafe recovery, creating a peer", replica)
        while not replica.is_leader:  # once elected, the replica is known to be persisted
            yield

    def _destroy(self, replica: Replica) -> Work:
        while replica.is_installing:
            yield
        if not replica.is_destroyed:
            self._controls.destroy(replica)
        while self._replicas.get(replica.region.id) is replica:
            yield

    # ---- logging ----

    def _log(self, message: str, replica: Replica | None = None, **fields: object) -> None:
        self.on_line(RecoveryLine(message, fields if replica is None else fields | _named(replica)))

    def _warn(self, message: str, replica: Replica) -> None:
        self.on_line(RecoveryLine(message, _named(replica), is_warning=True))


def _goes_on(work: Work) -> bool:
    return next(work, False) is None


def _until_applied(replica: Replica) -> Work:
    raft = replica.raft
    target = raft.last_index if is_force_leader(replica) else raft.commit
    while raft.applied < target and not replica.is_destroyed:
        yield


def _demotions(replica: Replica, failed: frozenset[int]) -> tuple[PeerChange, ...]:
    """Return the changes that demote the failed voters, and that promote the force leader if it is a learner."""
    voters = (peer for peer in replica.region.peers if peer.role is RegionPeerRole.VOTER)
    changes = [PeerChange(ChangeKind.ADD_LEARNER, peer) for peer in voters if peer.id in failed - {replica.me.id}]
    if replica.me.role is RegionPeerRole.LEARNER:
        changes.append(PeerChange(ChangeKind.ADD_VOTER, replica.me))
    return tuple(changes)


def _propose(replica: Replica, changes: tuple[PeerChange, ...]) -> None:
    with contextlib.suppress(ProposalDropped):
        replica.raft.propose_change(raft_change(changes), encode_change(changes, replica.region))


def _named(replica: Replica) -> dict[str, object]:
    return {"peer_id": replica.me.id, "region_id": replica.region.id}
