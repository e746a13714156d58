"""Builds scheduling operators: the steps that safely take a region from its current peers to its target peers.

With joint consensus, new peers join as learners, all roles change together in one joint configuration, and the old
peers are removed last, as learners. The number of active voters therefore never dips during a move. A single change
needs no joint configuration. With joint consensus disabled, changes are made one at a time, additions first.

An outgoing leader transfers leadership before it is demoted, and the target of a leader transfer is always a voter.

A builder is single-use: describe the changes, then call `build`.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping

from msgspec import Struct

from drillyard.emulator.placement.cluster_view import ClusterView, RegionView, StoreView
from drillyard.emulator.placement.operators import OperatorBuildError, OperatorKind, PlacementOperator
from drillyard.emulator.placement.steps import (
    AddLearner,
    DemoteVoter,
    EnterJoint,
    LeaveJoint,
    OperatorStep,
    PromoteLearner,
    RemovePeer,
    TransferLeaderStep,
)
from drillyard.wire import metapb

Peers = dict[int, metapb.Peer]  # keyed by store id


class BuildContext(Struct, frozen=True):
    """The inputs needed to build a scheduling operator.

    `take_id` allocates a new id, or returns 0 if none is available yet. `may_lead` returns True if a store currently
    accepts leaders.
    """

    cluster_view: ClusterView
    take_id: Callable[[], int]
    may_lead: Callable[[StoreView], bool]


class OperatorBuilder:
    def __init__(self, desc: str, region: RegionView, tools: BuildContext, *, may_be_joint: bool = False) -> None:
        if all(peer.id != region.leader.id for peer in region.peers):
            raise OperatorBuildError("cannot build operator for region with no leader")
        if region.is_joint and not may_be_joint:
            raise OperatorBuildError("cannot build operator for region which is in joint state")
        self._desc = desc
        self._region = region
        self._context = tools
        self._origin: Peers = {peer.store_id: peer for peer in region.peers}
        self._target: Peers = dict(self._origin)
        self._unhealthy = {peer.store_id for peer in region.peers if not region.is_peer_healthy(peer)}
        self._leader = region.leader.store_id  # the leader's store after the steps planned so far
        self._target_leader = 0
        self._leader_candidates: tuple[int, ...] = ()
        self._followers: frozenset[int] = frozenset()
        self._is_forced = False
        self._is_light = False
        self._uses_joint = tools.cluster_view.placing.enable_joint_consensus
        self._steps: list[OperatorStep] = []

    # ---- describing the changes ----

    def add_peer(self, store_id: int, role: metapb.PeerRole = metapb.Voter) -> OperatorBuilder:
        if store_id in self._target:
            raise OperatorBuildError(f"cannot add peer to {store_id}: already have peer {self._target[store_id].id}")
        self._target[store_id] = metapb.Peer(store_id=store_id, role=role)
        return self

    def remove_peer(self, store_id: int) -> OperatorBuilder:
        if store_id not in self._target:
            raise OperatorBuildError(f"cannot remove peer from {store_id}: not found")
        del self._target[store_id]
        return self

    def promote_learner(self, store_id: int) -> OperatorBuilder:
        peer = self._target.get(store_id)
        if peer is None:
            raise OperatorBuildError(f"cannot promote peer {store_id}: not found")
        if peer.role != metapb.Learner:
            raise OperatorBuildError(f"cannot promote peer {store_id}: is not learner")
        if store_id in self._unhealthy:
            raise OperatorBuildError(f"cannot promote peer {store_id}: unhealthy")
        self._target[store_id] = _with_role(peer, metapb.Voter)
        return self

    def set_leader(self, store_id: int, *others: int, is_forced: bool = False) -> OperatorBuilder:
        """Set the store that should lead the region after the change.

        `others` lists acceptable alternatives. With `is_forced`, the builder does not check whether the store accepts
        leaders.
        """
        peer = self._target.get(store_id)
        if peer is None:
            raise OperatorBuildError(f"cannot transfer leader to {store_id}: not found")
        if peer.role == metapb.Learner:
            raise OperatorBuildError(f"cannot transfer leader to {store_id}: not voter")
        if store_id in self._unhealthy:
            raise OperatorBuildError(f"cannot transfer leader to {store_id}: unhealthy")
        self._target_leader, self._leader_candidates, self._is_forced = store_id, tuple(sorted(others)), is_forced
        return self

    def set_peers(self, roles: Mapping[int, metapb.PeerRole]) -> OperatorBuilder:
        """Replace the target peers with `roles`, which maps store ids to peer roles."""
        self._target = {store_id: metapb.Peer(store_id=store_id, role=role) for store_id, role in roles.items()}
        return self

    def set_followers(self, store_ids: Iterable[int]) -> OperatorBuilder:
        """Exclude these stores when choosing the leader."""
        self._followers = frozenset(store_ids)
        return self

    def skip_store_limits(self) -> OperatorBuilder:
        """Exempt the added peers from the store limits."""
        self._is_light = True
        return self

    # ---- building ----

    def build(self, kind: OperatorKind) -> PlacementOperator:
        steps, brief, kind = self.plan(kind)
        region = self._region
        return PlacementOperator(self._desc, brief, region.id, region.epoch, kind, region.size, tuple(steps))

    def plan(self, kind: OperatorKind) -> tuple[list[OperatorStep], str, OperatorKind]:
        """Plan the change and return (steps, summary in PD's format, operator kind).

        The returned kind is `kind` plus the flags that describe the planned steps.
        """
        if not any(peer.role != metapb.Learner for peer in self._target.values()):
            raise OperatorBuildError("cannot create operator: target peers have no voter")
        removed = {each: peer for each, peer in self._origin.items() if each not in self._target}
        added = {each: self._allocate_peer(peer) for each, peer in self._target.items() if each not in self._origin}
        kept = [each for each in sorted(self._origin) if each in self._target]
        promoted = {
            each: self._peer_with_target_role(each) for each in kept if self._changes_role(each, from_learner=True)
        }
        demoted = {
            each: self._peer_with_target_role(each) for each in kept if self._changes_role(each, from_learner=False)
        }
        if self._target_leader not in self._target or self._target[self._target_leader].role == metapb.Learner:
            self._target_leader = 0
        if self._target_leader and not self._may_lead(self._target_leader, is_forced=self._is_forced):
            raise OperatorBuildError("cannot create operator: target leader is not allowed")
        brief = self._format_summary(added, removed, promoted, demoted)
        changes = len(added) + len(removed) + len(promoted)
        is_single = changes <= 1 and not demoted and not (len(removed) == 1 and len(self._target) == 1)
        if self._uses_joint and not is_single:
            kind = self._plan_joint_steps(kind, added, removed, (promoted, demoted))
        else:
            kind = self._plan_simple_steps(kind, added, removed, (promoted, demoted))
        if not self._steps:
            raise OperatorBuildError("no operator step is built")
        return self._steps, brief, kind

    def _allocate_peer(self, peer: metapb.Peer) -> metapb.Peer:
        peer_id = self._context.take_id()
        if not peer_id:
            raise OperatorBuildError("no id is available for a new peer")
        return metapb.Peer(id=peer_id, store_id=peer.store_id, role=peer.role)

    def _peer_with_target_role(self, store_id: int) -> metapb.Peer:
        return _with_role(self._origin[store_id], self._target[store_id].role)

    def _changes_role(self, store_id: int, *, from_learner: bool) -> bool:
        was, becomes = self._origin[store_id].role == metapb.Learner, self._target[store_id].role == metapb.Learner
        return was != becomes and was == from_learner

    def _format_summary(self, added: Peers, removed: Peers, promoted: Peers, demoted: Peers) -> str:
        if added and removed:
            return (
                f"mv {'light ' if self._is_light else ''}peer: store {_format_store_ids(removed)} to "
                f"{_format_store_ids(added)}"
            )
        if added:
            return f"add peer: store {_format_store_ids(added)}"
        if removed and promoted:  # the two store lists are swapped on purpose, to match the real PD
            return f"promote peer: store {_format_store_ids(removed)}, rm peer: store {_format_store_ids(promoted)}"
        if removed and demoted:
            return f"demote peer: store {_format_store_ids(demoted)}, rm peer: store {_format_store_ids(removed)}"
        if removed:
            return f"rm peer: store {_format_store_ids(removed)}"
        if promoted:
            return f"promote peer: store {_format_store_ids(promoted)}"
        if demoted:
            return f"demote peer: store {_format_store_ids(demoted)}"
        if self._leader_candidates:
            shown = " ".join(str(candidate) for candidate in self._leader_candidates)
            compatible = f"or to {self._target_leader} (for compatibility)"
            return f"evict leader: from store {self._leader} to one in [{shown}], {compatible}"
        return f"transfer leader: store {self._leader} to {self._target_leader}"

    # ---- with joint consensus ----

    def _plan_joint_steps(
        self, kind: OperatorKind, added: Peers, removed: Peers, turned: tuple[Peers, Peers]
    ) -> OperatorKind:
        promoted, demoted = dict(turned[0]), dict(turned[1])
        for store_id in sorted(added):
            peer = added[store_id]
            self._steps.append(AddLearner(store_id, peer.id, self._is_light))
            if peer.role != metapb.Learner:
                promoted[store_id] = peer
            kind |= OperatorKind.REGION
        leader = self._choose_leader(promoted)
        if not leader:
            raise OperatorBuildError("no valid leader")
        demoted |= {store_id: peer for store_id, peer in removed.items() if peer.role != metapb.Learner}
        enter = EnterJoint(*_build_role_changes(promoted, demoted))
        was_voter = leader in self._origin and self._origin[leader].role != metapb.Learner
        stays = self._leader in self._target and self._target[self._leader].role != metapb.Learner
        moves = leader != self._leader
        if moves and was_voter:
            self._add_leader_transfer(leader)
        if enter.change_count:
            self._steps.append(enter)
        if moves and not was_voter and not stays:
            self._add_leader_transfer(leader)  # only in the joint state are the old and new leader both voters
        if enter.change_count > 1:
            self._steps.append(LeaveJoint(enter.promoted, enter.demoted))
        if moves and not was_voter and stays:
            self._add_leader_transfer(leader)
        if moves:
            kind |= OperatorKind.LEADER
        for store_id in sorted(removed):
            self._steps.append(RemovePeer(store_id, removed[store_id].id))
            kind |= OperatorKind.REGION
        return kind

    # ---- without joint consensus ----

    def _plan_simple_steps(
        self, kind: OperatorKind, added: Peers, removed: Peers, turned: tuple[Peers, Peers]
    ) -> OperatorKind:
        promoted, demoted = turned
        for store_id in sorted(added):
            peer = added[store_id]
            self._steps.append(AddLearner(store_id, peer.id, self._is_light))
            if peer.role != metapb.Learner:
                self._steps.append(PromoteLearner(store_id, peer.id))
            kind |= OperatorKind.REGION
        self._steps += [PromoteLearner(store_id, peer.id) for store_id, peer in sorted(promoted.items())]
        leader = self._choose_leader({**added, **promoted})
        if leader and leader != self._leader:
            self._add_leader_transfer(leader)
            kind |= OperatorKind.LEADER
        if self._leader in removed or self._leader in demoted:
            raise OperatorBuildError("fail to build operator: plan is empty, maybe no valid leader")
        for store_id in sorted(removed):
            self._steps.append(RemovePeer(store_id, removed[store_id].id))
            kind |= OperatorKind.REGION
        for store_id, peer in sorted(demoted.items()):
            # A simple conf change cannot demote a voter, so remove the peer and add a new learner on its store.
            learner = self._allocate_peer(peer)
            self._steps += [RemovePeer(store_id, peer.id), AddLearner(store_id, learner.id, self._is_light)]
            kind |= OperatorKind.REGION
        return kind

    # ---- leaders ----

    def _add_leader_transfer(self, target: int) -> None:
        self._steps.append(TransferLeaderStep(self._leader, target, self._leader_candidates))
        self._leader = target

    def _may_lead(self, store_id: int, *, is_forced: bool) -> bool:
        if store_id == self._leader:
            return True
        store = self._context.cluster_view.store(store_id)
        return store is not None and (is_forced or self._context.may_lead(store))

    def _choose_leader(self, fresh: Peers) -> int:
        """Return the store that should lead after the change, or 0 if no store can.

        An explicitly requested leader wins. Otherwise, prefer stores that are Up, then the current leader, then
        existing voters.
        """
        if self._target_leader:
            return self._target_leader
        able = [
            store_id
            for store_id, peer in sorted(self._target.items())
            if peer.role not in (metapb.Learner, metapb.DemotingVoter)
            and store_id not in self._followers
            and self._may_lead(store_id, is_forced=self._is_forced)
        ]

        def rank(store_id: int) -> tuple[bool, bool, bool]:
            store = self._context.cluster_view.store(store_id)
            return store is not None and store.is_up, store_id == self._leader, store_id not in fresh

        return max(able, key=rank, default=0)


def build_leave_joint_operator(region: RegionView, tools: BuildContext) -> PlacementOperator:
    """Build a scheduling operator that finishes an interrupted membership change by leaving joint consensus."""
    promoted = {peer.store_id: peer for peer in region.peers if peer.role == metapb.IncomingVoter}
    demoted = {peer.store_id: peer for peer in region.peers if peer.role == metapb.DemotingVoter}
    steps: list[OperatorStep] = []
    kind = OperatorKind.NONE
    if (now := region.peer_on(region.leader.store_id)) is None or now.role == metapb.DemotingVoter:
        able = [peer for peer in region.peers if peer.role in (metapb.Voter, metapb.IncomingVoter)]
        stores = {peer.store_id: tools.cluster_view.store(peer.store_id) for peer in able}
        merit = [(store is not None and tools.may_lead(store), -store_id) for store_id, store in stores.items()]
        if not merit:
            raise OperatorBuildError("no target leader")
        steps.append(TransferLeaderStep(region.leader.store_id, -max(merit)[1]))
        kind |= OperatorKind.LEADER
    steps.append(LeaveJoint(*_build_role_changes(promoted, demoted)))
    brief = (
        f"promote peer: store {_format_store_ids(promoted)}"
        if promoted
        else f"demote peer: store {_format_store_ids(demoted)}"
    )
    return PlacementOperator("leave-joint-state", brief, region.id, region.epoch, kind, region.size, tuple(steps))


def _build_role_changes(promoted: Peers, demoted: Peers) -> tuple[tuple[PromoteLearner, ...], tuple[DemoteVoter, ...]]:
    return (
        tuple(PromoteLearner(store_id, peer.id) for store_id, peer in sorted(promoted.items())),
        tuple(DemoteVoter(store_id, peer.id) for store_id, peer in sorted(demoted.items())),
    )


def _with_role(peer: metapb.Peer, role: metapb.PeerRole) -> metapb.Peer:
    return metapb.Peer(id=peer.id, store_id=peer.store_id, role=role)


def _format_store_ids(peers: Iterable[int]) -> str:
    return f"[{' '.join(str(peer) for peer in peers)}]"
