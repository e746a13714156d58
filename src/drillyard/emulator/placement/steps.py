"""Scheduling operator steps. Each step is one command for a region's leader, with a test for its completion.

Steps are immutable. PD resends a step until a region heartbeat shows that it is finished. Resending is safe, because
a store executes a step only if the region's epoch matches the epoch sent with the step. If a step becomes impossible,
`failure_reason` returns the reason and the operator is cancelled.

`conf_ver_delta` returns how much a step has increased the region's conf_ver. If conf_ver has grown by more than the
operator's steps explain, something else has changed the region and the operator is stale.

Step descriptions match the real PD. The `builder` module chooses the steps.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import ClassVar

from msgspec import Struct, field

from drillyard.emulator.placement.cluster_view import RegionView, StoreView
from drillyard.wire import eraftpb, metapb, pdpb

SECOND_NS = 10**9
FAST_STEP_TIMEOUT_NS = 60 * SECOND_NS
SLOW_STEP_TIMEOUT_NS = 600 * SECOND_NS
FAST_S_PER_MIB = 0.6
SLOW_S_PER_MIB = 6
SMALL_REGION_MIB = 20  # up to this size, moving a region takes SMALL_COST tokens from the store limit, not COST
COST = 1000
SMALL_COST = 200
ADD_PEER = "add-peer"
REMOVE_PEER = "remove-peer"
Stores = Mapping[int, StoreView]


class StoreChange(Struct):
    """The effect of scheduling operators on one store's counts, sizes and store limits."""

    leaders: int = 0
    leader_size: int = 0
    regions: int = 0
    region_size: int = 0
    costs: dict[str, int] = field(default_factory=dict)


class OperatorInfluence:
    """The combined effect of scheduling operator steps on each store."""

    def __init__(self) -> None:
        self.stores: dict[int, StoreChange] = {}

    def for_store(self, store_id: int) -> StoreChange:
        return self.stores.setdefault(store_id, StoreChange())

    def add_cost(self, store_id: int, kind: str, size: int) -> None:
        """Add the store limit cost of moving a region of `size` MiB. Empty regions are free."""
        price = COST if size > SMALL_REGION_MIB else SMALL_COST if size > 1 else 0
        if price:
            costs = self.for_store(store_id).costs
            costs[kind] = costs.get(kind, 0) + price


def fast_step_timeout_ns(size: int) -> int:
    return max(FAST_STEP_TIMEOUT_NS, int(FAST_S_PER_MIB * size) * SECOND_NS)


def slow_step_timeout_ns(size: int) -> int:
    return max(SLOW_STEP_TIMEOUT_NS, SLOW_S_PER_MIB * size * SECOND_NS)


class OperatorStep(Struct, frozen=True):
    """Base class for scheduling operator steps. PD resends a step every five seconds, or every two if `is_brisk`."""

    is_brisk: ClassVar[bool] = False

    @property
    def text(self) -> str:
        raise NotImplementedError

    def is_finished(self, region: RegionView) -> bool:
        raise NotImplementedError

    def failure_reason(self, region: RegionView, stores: Stores) -> str:
        return ""

    def conf_ver_delta(self, region: RegionView) -> int:
        return 0

    def add_influence(self, influence: OperatorInfluence, region: RegionView) -> None:
        return None

    def timeout_ns(self, size: int) -> int:
        return fast_step_timeout_ns(size)

    def build_command(self, region: RegionView) -> pdpb.RegionHeartbeatResponse | None:
        """Return the command for the region's leader, or None if there is nothing to send now.

        The caller fills in the region id, epoch and target peer.
        """
        return None


def change_peers(changes: Sequence[pdpb.ChangePeer]) -> pdpb.RegionHeartbeatResponse:
    return pdpb.RegionHeartbeatResponse(change_peer_v2=pdpb.ChangePeerV2(changes=changes))


def _build_peer_change(kind: eraftpb.ConfChangeType, peer_id: int, store_id: int) -> pdpb.ChangePeer:
    role = metapb.Learner if kind == eraftpb.AddLearnerNode else metapb.Voter
    return pdpb.ChangePeer(change_type=kind, peer=metapb.Peer(id=peer_id, store_id=store_id, role=role))


def _has_peer_id(peer: metapb.Peer | None, peer_id: int) -> bool:
    return peer is not None and peer.id == peer_id


def _find_target_store_error(stores: Stores, store_id: int) -> str:
    store = stores.get(store_id)
    if store is None:
        return "target store does not exist"
    return "target store is down" if store.is_down else ""


class AddLearner(OperatorStep, frozen=True):
    store_id: int
    peer_id: int
    is_light: bool = False  # exempt from the store limit, as when scattering regions

    @property
    def text(self) -> str:
        return f"add learner peer {self.peer_id} on store {self.store_id}"

    def is_finished(self, region: RegionView) -> bool:
        peer = region.learner_on(self.store_id)
        return _has_peer_id(peer, self.peer_id) and self.peer_id not in region.pending

    def failure_reason(self, region: RegionView, stores: Stores) -> str:
        if missing := _find_target_store_error(stores, self.store_id):
            return missing
        peer = region.peer_on(self.store_id)
        if peer is not None and peer.id != self.peer_id:
            return f"peer {peer.id} has already existed in store {self.store_id}"
        return ""

    def conf_ver_delta(self, region: RegionView) -> int:
        return int(_has_peer_id(region.peer_on(self.store_id), self.peer_id))

    def add_influence(self, influence: OperatorInfluence, region: RegionView) -> None:
        change = influence.for_store(self.store_id)
        change.regions += 1
        change.region_size += region.size
        if not self.is_light:
            influence.add_cost(self.store_id, ADD_PEER, region.size)

    def timeout_ns(self, size: int) -> int:
        return slow_step_timeout_ns(size)

    def build_command(self, region: RegionView) -> pdpb.RegionHeartbeatResponse | None:
        if region.peer_on(self.store_id) is not None:
            return None  # the learner has been added but is still catching up
        return change_peers([_build_peer_change(eraftpb.AddLearnerNode, self.peer_id, self.store_id)])


class PromoteLearner(OperatorStep, frozen=True):
    store_id: int
    peer_id: int

    is_brisk = True

    @property
    def text(self) -> str:
        return f"promote learner peer {self.peer_id} on store {self.store_id} to voter"

    def is_finished(self, region: RegionView) -> bool:
        peer = region.peer_on(self.store_id)
        return peer is not None and peer.id == self.peer_id and peer.role == metapb.Voter

    def failure_reason(self, region: RegionView, stores: Stores) -> str:
        return "" if _has_peer_id(region.peer_on(self.store_id), self.peer_id) else "peer does not exist"

    def conf_ver_delta(self, region: RegionView) -> int:
        return int(self.is_finished(region))

    def build_command(self, region: RegionView) -> pdpb.RegionHeartbeatResponse:
        return change_peers([self.peer_change])

    @property
    def peer_change(self) -> pdpb.ChangePeer:
        return _build_peer_change(eraftpb.AddNode, self.peer_id, self.store_id)


class DemoteVoter(Struct, frozen=True):
    """A voter demotion within a joint change. It is never a standalone step."""

    store_id: int
    peer_id: int

    @property
    def text(self) -> str:
        return f"demote voter peer {self.peer_id} on store {self.store_id} to learner"

    @property
    def peer_change(self) -> pdpb.ChangePeer:
        return _build_peer_change(eraftpb.AddLearnerNode, self.peer_id, self.store_id)


class JointChange(OperatorStep, frozen=True):
    """Base class for the steps that enter and leave joint consensus, to promote and demote peers atomically."""

    promoted: tuple[PromoteLearner, ...]
    demoted: tuple[DemoteVoter, ...]

    is_brisk = True
    prefix = ""

    @property
    def text(self) -> str:
        return ", ".join([self.prefix, *(each.text for each in self.promoted), *(each.text for each in self.demoted)])

    @property
    def change_count(self) -> int:
        return len(self.promoted) + len(self.demoted)

    def timeout_ns(self, size: int) -> int:
        return fast_step_timeout_ns(size) * (self.change_count + 1)

    def conf_ver_delta(self, region: RegionView) -> int:
        done = all(self._is_promoted(region.peer_on(each.store_id), each.peer_id) for each in self.promoted)
        for each in self.demoted:
            peer = region.peer_on(each.store_id)  # the peer may have been removed after its demotion
            done = done and (peer is None or self._is_demoted(peer, each.peer_id))
        return self.change_count if done else 0

    def _is_promoted(self, peer: metapb.Peer | None, peer_id: int) -> bool:
        raise NotImplementedError

    def _is_demoted(self, peer: metapb.Peer | None, peer_id: int) -> bool:
        raise NotImplementedError

    def failure_reason(self, region: RegionView, stores: Stores) -> str:
        roles = [(region.peer_on(each.store_id), each.peer_id, metapb.IncomingVoter) for each in self.promoted]
        roles += [(region.peer_on(each.store_id), each.peer_id, metapb.DemotingVoter) for each in self.demoted]
        inside = outside = 0
        for peer, peer_id, joint in roles:
            if peer is None or peer.id != peer_id:
                return "peer does not exist"
            if peer.role == joint:
                inside += 1
            elif peer.role in (metapb.Voter, metapb.Learner):
                outside += 1
            else:
                return "peer is in the other half of the joint state"
        count = sum(1 for peer in region.peers if peer.role in (metapb.IncomingVoter, metapb.DemotingVoter))
        if inside and outside:
            return "non-atomic joint consensus"
        return "some other peers are in joint state" if count != inside else ""


class EnterJoint(JointChange, frozen=True):
    prefix = "use joint consensus"

    def is_finished(self, region: RegionView) -> bool:
        return all(self._is_promoted(region.peer_on(each.store_id), each.peer_id) for each in self.promoted) and all(
            self._is_demoted(region.peer_on(each.store_id), each.peer_id) for each in self.demoted
        )

    def _is_promoted(self, peer: metapb.Peer | None, peer_id: int) -> bool:
        return peer is not None and peer.id == peer_id and peer.role in (metapb.Voter, metapb.IncomingVoter)

    def _is_demoted(self, peer: metapb.Peer | None, peer_id: int) -> bool:
        return peer is not None and peer.id == peer_id and peer.role in (metapb.Learner, metapb.DemotingVoter)

    def build_command(self, region: RegionView) -> pdpb.RegionHeartbeatResponse:
        return change_peers(
            [*(each.peer_change for each in self.promoted), *(each.peer_change for each in self.demoted)]
        )


class LeaveJoint(JointChange, frozen=True):
    prefix = "leave joint state"

    def is_finished(self, region: RegionView) -> bool:
        promoted = all(self._is_promoted(region.peer_on(each.store_id), each.peer_id) for each in self.promoted)
        demoted = all(self._is_demoted(region.peer_on(each.store_id), each.peer_id) for each in self.demoted)
        return promoted and demoted and not region.is_joint

    def _is_promoted(self, peer: metapb.Peer | None, peer_id: int) -> bool:
        return peer is not None and peer.id == peer_id and peer.role == metapb.Voter

    def _is_demoted(self, peer: metapb.Peer | None, peer_id: int) -> bool:
        return peer is not None and peer.id == peer_id and peer.role == metapb.Learner

    def failure_reason(self, region: RegionView, stores: Stores) -> str:
        leader = region.peer_on(region.leader.store_id)
        if leader is not None and leader.role == metapb.DemotingVoter:
            return "cannot demote leader peer"
        return JointChange.failure_reason(self, region, stores)

    def build_command(self, region: RegionView) -> pdpb.RegionHeartbeatResponse:
        return change_peers([])


class RemovePeer(OperatorStep, frozen=True):
    store_id: int
    peer_id: int
    is_light: bool = False

    @property
    def text(self) -> str:
        return f"remove peer on store {self.store_id}"

    def is_finished(self, region: RegionView) -> bool:
        return region.peer_on(self.store_id) is None

    def failure_reason(self, region: RegionView, stores: Stores) -> str:
        return "cannot remove leader peer" if region.leader.store_id == self.store_id else ""

    def conf_ver_delta(self, region: RegionView) -> int:
        return int(not _has_peer_id(region.peer_on(self.store_id), self.peer_id))

    def add_influence(self, influence: OperatorInfluence, region: RegionView) -> None:
        change = influence.for_store(self.store_id)
        change.regions -= 1
        change.region_size -= region.size
        if not self.is_light:
            influence.add_cost(self.store_id, REMOVE_PEER, region.size)

    def build_command(self, region: RegionView) -> pdpb.RegionHeartbeatResponse:
        return change_peers([pdpb.ChangePeer(change_type=eraftpb.RemoveNode, peer=region.peer_on(self.store_id))])


class TransferLeaderStep(OperatorStep, frozen=True):
    """Transfers leadership to the store `target`, or to any store in `targets`."""

    source: int
    target: int
    targets: tuple[int, ...] = ()

    is_brisk = True

    @property
    def text(self) -> str:
        return f"transfer leader from store {self.source} to store {self.target}"

    def is_finished(self, region: RegionView) -> bool:
        return region.leader.store_id in (self.target, *self.targets)

    def failure_reason(self, region: RegionView, stores: Stores) -> str:
        if region.peer_on(self.target) is None:
            return "peer does not existed"
        if region.voter_on(self.target) is None:
            return "peer already is a learner"
        return min(_find_target_store_error(stores, each) for each in (*self.targets, self.target))

    def add_influence(self, influence: OperatorInfluence, region: RegionView) -> None:
        source, target = influence.for_store(self.source), influence.for_store(self.target)
        source.leaders -= 1
        source.leader_size -= region.size
        target.leaders += 1
        target.leader_size += region.size

    def build_command(self, region: RegionView) -> pdpb.RegionHeartbeatResponse:
        peers = [peer for store_id in self.targets if (peer := region.peer_on(store_id)) is not None]
        transfer = pdpb.TransferLeader(peer=region.peer_on(self.target), peers=peers)
        return pdpb.RegionHeartbeatResponse(transfer_leader=transfer)


class SplitRegion(OperatorStep, frozen=True):
    """Splits a region. The step is finished as soon as the region's key range changes."""

    start: bytes
    end: bytes
    policy: pdpb.CheckPolicy
    keys: tuple[bytes, ...] = ()

    @property
    def text(self) -> str:
        return f"split region with policy {pdpb.CheckPolicy.Name(self.policy)}"

    def is_finished(self, region: RegionView) -> bool:
        return (region.meta.start_key, region.meta.end_key) != (self.start, self.end)

    def add_influence(self, influence: OperatorInfluence, region: RegionView) -> None:
        for peer in region.peers:
            change = influence.for_store(peer.store_id)
            change.regions += 1
            change.leaders += peer.id == region.leader.id

    def build_command(self, region: RegionView) -> pdpb.RegionHeartbeatResponse:
        split = pdpb.SplitRegion(policy=self.policy, keys=self.keys)
        return pdpb.RegionHeartbeatResponse(split_region=split)


class MergeRegion(OperatorStep, frozen=True):
    """Merges `source` into `target`. Both regions' operators have this step, but only the source is sent a command.

    The target's step is finished when its key range has grown. The source's step never finishes, because the source
    region disappears and its operator is cancelled.
    """

    source: metapb.Region
    target: metapb.Region
    is_passive: bool

    @property
    def text(self) -> str:
        return f"merge region {self.source.id} into region {self.target.id}"

    def is_finished(self, region: RegionView) -> bool:
        before = (self.target.start_key, self.target.end_key)
        return self.is_passive and (region.meta.start_key, region.meta.end_key) != before

    def add_influence(self, influence: OperatorInfluence, region: RegionView) -> None:
        if self.is_passive:
            for peer in region.peers:
                change = influence.for_store(peer.store_id)
                change.regions -= 1
                change.leaders -= peer.id == region.leader.id

    def timeout_ns(self, size: int) -> int:
        return fast_step_timeout_ns(size) * 10

    def build_command(self, region: RegionView) -> pdpb.RegionHeartbeatResponse | None:
        return None if self.is_passive else pdpb.RegionHeartbeatResponse(merge=pdpb.Merge(target=self.target))
