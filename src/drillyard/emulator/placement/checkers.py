"""PD's checkers, which examine one region at a time and create scheduling operators to repair or merge it.

The checks run in PD's order, and the first check that finds work creates the operator:

1. Leave joint consensus if a membership change was interrupted.
2. Remove peers that the placement rule does not need (orphans).
3. Add missing peers.
4. Replace peers on Down or Offline stores. For a Down store, the region leader must also report the peer as down.
5. Promote learners to voters.
6. Move a peer to a better isolated location.
7. Merge a small, fully replicated region into a neighbour.

The last orphan is removed only when the remaining peers can do without it. A store that stops sending heartbeats
keeps its peers until `max-store-down-time` has passed.

Settings such as `enable-make-up-replica` belong to PD's older replica checker. As in the real PD, they apply only
while `enable-placement-rules` is off, and scheduling operators are then named as in the older checker.
"""

from __future__ import annotations

from collections.abc import Callable
from itertools import combinations

from msgspec import Struct

from drillyard.emulator.placement.builder import BuildContext, OperatorBuilder, build_leave_joint_operator
from drillyard.emulator.placement.cluster_view import ClusterView, RegionView
from drillyard.emulator.placement.operators import (
    OperatorBuildError,
    OperatorKind,
    OperatorPriority,
    PlacementOperator,
    build_merge_operators,
)
from drillyard.emulator.placement.rule_fit import (
    RuleFit,
    StoreSelector,
    first_differing_label,
    fit_region,
    is_replicated,
)
from drillyard.wire import keys, metapb

MAX_TARGET_MIB = 500  # maximum size of a merge target
MAX_REGION_MIB = 144  # merged regions must stay below this size, or TiKV would split them again
MAX_REGION_KEYS = 1_440_000


class RegionCheckContext(Struct, frozen=True):
    """A region to check, and the context needed to build scheduling operators for it."""

    region: RegionView
    cluster_view: ClusterView
    chooser: StoreSelector
    tools: BuildContext

    def new_builder(self, desc: str) -> OperatorBuilder:
        return OperatorBuilder(desc, self.region, self.tools)


def check_joint_state(check: RegionCheckContext) -> PlacementOperator | None:
    if not check.region.is_joint:
        return None
    operator = build_leave_joint_operator(check.region, check.tools)
    operator.level = OperatorPriority.HIGH
    return operator


def needs_no_repair(region: RegionView, cluster_view: ClusterView) -> bool:
    """True if only the merge checker can find work for this region, whatever the stores report in their heartbeats.

    This stays true until the settings, a store's state or labels, or the region's peers or their health change.
    """
    if region.is_joint or region.down or not is_replicated(region, cluster_view):
        return False
    stores, labels = [cluster_view.stores[store_id] for store_id in region.stores], cluster_view.placing.location_labels
    is_spread_out = not labels or all(first_differing_label(*pair, labels) == 0 for pair in combinations(stores, 2))
    return is_spread_out and all(store.is_up for store in stores)


class ReplicaChecker:
    """Ensures that a region has the right number of peers, on the right stores and in the right roles."""

    def __init__(self) -> None:
        # store id -> number of leaders received from Down or Offline stores
        self._leaders_sent: dict[int, int] = {}

    def check(self, check: RegionCheckContext) -> PlacementOperator | None:
        counted = fit_region(check.region, check.cluster_view)
        settings = check.cluster_view.placing
        by_rules = settings.enable_placement_rules
        needs = (
            (by_rules or settings.enable_remove_extra_replica, self._remove_orphan_peer),
            (by_rules or settings.enable_make_up_replica, self._add_missing_peer),
            (by_rules or settings.enable_remove_down_replica, self._replace_down_peer),
            (by_rules or settings.enable_replace_offline_replica, self._replace_offline_peer),
            (True, self._promote_learner),
            (by_rules or settings.enable_location_replacement, self._improve_location),
        )
        for is_on, need in needs:
            if is_on and (operator := _try_check(need, check, counted)) is not None:
                return operator
        return None

    # ---- extra peers ----

    def _remove_orphan_peer(self, check: RegionCheckContext, counted: RuleFit) -> PlacementOperator | None:
        region, cluster_view = check.region, check.cluster_view
        if not counted.orphans:
            return None
        sick = [
            peer
            for peer in counted.peers
            if not region.is_peer_healthy(peer) or _is_store_disconnected(peer, cluster_view)
        ]
        name = "remove-orphan-peer" if cluster_view.placing.enable_placement_rules else "remove-extra-replica"
        if counted.is_satisfied and not sick:
            return check.new_builder(name).remove_peer(counted.orphans[0].store_id).build(OperatorKind.NONE)
        for peer in sick if counted.is_satisfied else ():
            if (operator := self._replace_with_orphan(check, counted, peer)) is not None:
                return operator
        if len(counted.orphans) < 2:
            return None
        unsound = [peer for peer in counted.orphans if not region.is_peer_healthy(peer)]
        if unsound:
            return (
                check.new_builder("remove-unhealthy-orphan-peer")
                .remove_peer(unsound[0].store_id)
                .build(OperatorKind.NONE)
            )
        if len(region.meta.peers) > counted.count:
            lost = [peer for peer in counted.orphans if _is_store_disconnected(peer, cluster_view)]
            return (
                check.new_builder(name).remove_peer((lost or counted.orphans[1:])[0].store_id).build(OperatorKind.NONE)
            )
        return None

    def _replace_with_orphan(
        self, check: RegionCheckContext, counted: RuleFit, sick: metapb.Peer
    ) -> PlacementOperator | None:
        """If the peer `sick` is on a disconnected store, replace it with a healthy orphan (surplus) peer."""
        if not _is_store_disconnected(sick, check.cluster_view):
            return None
        for orphan in counted.orphans:
            if not check.region.is_peer_healthy(orphan) or _is_store_disconnected(orphan, check.cluster_view):
                continue
            if orphan.role == metapb.Learner:
                builder = check.new_builder("replace-down-peer-with-orphan-peer").promote_learner(orphan.store_id)
                return builder.remove_peer(sick.store_id).build(OperatorKind.NONE)
            return check.new_builder("remove-replaced-orphan-peer").remove_peer(sick.store_id).build(OperatorKind.NONE)
        return None

    # ---- missing peers ----

    def _add_missing_peer(self, check: RegionCheckContext, counted: RuleFit) -> PlacementOperator | None:
        if len(counted.peers) >= counted.count:
            return None
        others = [check.cluster_view.stores[peer.store_id] for peer in counted.peers]
        store = check.chooser.select_store_to_add(check.region, others)
        if store is None:
            return None
        name = "add-rule-peer" if check.cluster_view.placing.enable_placement_rules else "make-up-replica"
        return _set_high_priority(check.new_builder(name).add_peer(store.id).build(OperatorKind.REPLICA))

    # ---- peers on Down or Offline stores ----

    def _replace_down_peer(self, check: RegionCheckContext, counted: RuleFit) -> PlacementOperator | None:
        for peer in counted.peers:
            if peer.id in check.region.down and check.cluster_view.stores[peer.store_id].is_down:
                return self._replace_peer(check, counted, peer, "down")
        return None

    def _replace_offline_peer(self, check: RegionCheckContext, counted: RuleFit) -> PlacementOperator | None:
        for peer in counted.peers:
            if check.cluster_view.stores[peer.store_id].is_offline:
                return self._replace_peer(check, counted, peer, "offline")
        return None

    def _replace_peer(
        self, check: RegionCheckContext, counted: RuleFit, peer: metapb.Peer, why: str
    ) -> PlacementOperator | None:
        store = check.chooser.select_replacement_store(check.region, counted, peer)
        if store is None:
            return None
        by_rules = check.cluster_view.placing.enable_placement_rules
        leader = self._next_leader(check, peer) if check.region.leader.id == peer.id else 0
        names = (
            (f"replace-rule-{why}-peer", f"replace-rule-{why}-leader-peer")
            if by_rules
            else (f"replace-{why}-replica",) * 2
        )
        builder = check.new_builder(names[bool(leader)]).remove_peer(peer.store_id).add_peer(store.id, peer.role)
        if leader:
            builder.set_leader(leader)
            self._leaders_sent[leader] = self._leaders_sent.get(leader, 0) + 1
        return _set_high_priority(builder.build(OperatorKind.REPLICA))

    def _next_leader(self, check: RegionCheckContext, peer: metapb.Peer) -> int:
        """Choose the store that takes over leadership from `peer`, or return 0 if no store is eligible.

        To spread the load, pick the store to which this checker has moved the fewest leaders.
        """
        able = [
            other.store_id
            for other in check.region.peers
            if other.id != peer.id
            and other.role != metapb.Learner
            and check.region.is_peer_healthy(other)
            and (store := check.cluster_view.store(other.store_id)) is not None
            and check.chooser.may_lead(store)
        ]
        return min(able, key=lambda store_id: (self._leaders_sent.get(store_id, 0), store_id), default=0)

    # ---- peers with the wrong role or location ----

    def _promote_learner(self, check: RegionCheckContext, counted: RuleFit) -> PlacementOperator | None:
        name = "fix-peer-role" if check.cluster_view.placing.enable_placement_rules else "promote-learner"
        for peer in counted.learners:
            return check.new_builder(name).promote_learner(peer.store_id).build(OperatorKind.NONE)
        return None

    def _improve_location(self, check: RegionCheckContext, counted: RuleFit) -> PlacementOperator | None:
        move = check.chooser.find_better_location(check.region, counted)
        if move is None:
            return None
        worse, better = move
        return (
            check.new_builder("move-to-better-location")
            .remove_peer(worse.id)
            .add_peer(better.id)
            .build(OperatorKind.REPLICA)
        )


class MergeChecker:
    """Merges small regions into their neighbours.

    A region is merged only after `split-merge-interval` has passed since both its last split and the last PD leader
    election.
    """

    def __init__(self, began_ns: int) -> None:
        self._began_ns = began_ns
        self._split_ns: dict[int, int] = {}  # region id -> time of the last split, oldest first

    def record_split(self, region_ids: list[int], now_ns: int, interval_ns: int) -> None:
        """Record the split time of these regions, and drop records older than `interval_ns`."""
        while self._split_ns and now_ns - self._split_ns[oldest := next(iter(self._split_ns))] >= interval_ns:
            del self._split_ns[oldest]
        for region_id in region_ids:
            self._split_ns.pop(region_id, None)
            self._split_ns[region_id] = now_ns

    def is_active(self, cluster_view: ClusterView) -> bool:
        """False if no region can be merged now, because merging is off or the PD leader is too new."""
        settings = cluster_view.placing
        return (
            settings.max_merge_region_size > 0 and cluster_view.now_ns - self._began_ns >= settings.split_merge_interval
        )

    def check(self, check: RegionCheckContext) -> tuple[PlacementOperator, PlacementOperator] | None:
        region, cluster_view = check.region, check.cluster_view
        settings = cluster_view.placing
        if not self.is_active(cluster_view) or self._was_recently_split(region, cluster_view):
            return None
        if region.size > settings.max_merge_region_size or region.keys > settings.merge_key_limit:
            return None
        if not region.is_healthy or not is_replicated(region, cluster_view) or cluster_view.is_hot(region.id):
            return None
        target = self._choose_target(check)
        if target is None or target.size > MAX_TARGET_MIB:
            return None
        if target.size + region.size >= MAX_REGION_MIB or target.keys + region.keys >= MAX_REGION_KEYS:
            return None
        return plan_merge("merge-region", check, target, OperatorKind.MERGE)

    def _choose_target(self, check: RegionCheckContext) -> RegionView | None:
        """Return the smaller eligible neighbour to merge into. If both are the same size, prefer the next region."""
        following = check.cluster_view.next_region(check.region)
        best = following if self._is_valid_target(check, following) else None
        if not check.cluster_view.placing.enable_one_way_merge:
            previous = check.cluster_view.previous_region(check.region)
            if (
                previous is not None
                and self._is_valid_target(check, previous)
                and (best is None or previous.size < best.size)
            ):
                best = previous
        return best

    def _is_valid_target(self, check: RegionCheckContext, neighbour: RegionView | None) -> bool:
        cluster_view = check.cluster_view
        if neighbour is None or self._was_recently_split(neighbour, cluster_view) or not neighbour.is_healthy:
            return False
        shared_key = max(neighbour.meta.start_key, check.region.meta.start_key)
        if cluster_view.is_hot(neighbour.id) or cluster_view.is_label_boundary(shared_key):
            return False
        if not cluster_view.placing.enable_cross_table_merge and _table_prefix(neighbour) != _table_prefix(
            check.region
        ):
            return False
        for store_id in neighbour.stores - check.region.stores:
            store = cluster_view.store(store_id)
            if store is None or store.is_offline:
                return False  # the merge would move a peer to a store that is being drained
        return is_replicated(neighbour, cluster_view)

    def _was_recently_split(self, region: RegionView, cluster_view: ClusterView) -> bool:
        split_ns = self._split_ns.get(region.id)
        if split_ns is None:
            return False
        if cluster_view.now_ns - split_ns < cluster_view.placing.split_merge_interval:
            return True
        del self._split_ns[region.id]
        return False


def plan_merge(
    desc: str, check: RegionCheckContext, target: RegionView, kind: OperatorKind
) -> tuple[PlacementOperator, PlacementOperator]:
    """Build the pair of scheduling operators that merge a region into its neighbour `target`.

    The region's peers are first moved to the target's stores.
    """
    source = check.region
    roles = {peer.store_id: peer.role for peer in target.peers}
    if {peer.store_id: peer.role for peer in source.peers} == roles:
        return build_merge_operators(desc, source, target, kind, ())
    if source.is_joint or target.is_joint:
        raise OperatorBuildError("cannot merge regions which are in joint state")
    steps, _, kind = check.new_builder("").set_peers(roles).plan(kind)
    return build_merge_operators(desc, source, target, kind, steps)


def _try_check(
    need: Callable[[RegionCheckContext, RuleFit], PlacementOperator | None], check: RegionCheckContext, counted: RuleFit
) -> PlacementOperator | None:
    """Run one replica check, returning None on `OperatorBuildError` so that the remaining checks still run."""
    try:
        return need(check, counted)
    except OperatorBuildError:
        return None


def _set_high_priority(operator: PlacementOperator) -> PlacementOperator:
    operator.level = max(operator.level, OperatorPriority.HIGH)
    return operator


def _is_store_disconnected(peer: metapb.Peer, cluster_view: ClusterView) -> bool:
    store = cluster_view.store(peer.store_id)
    return store is None or store.is_disconnected


def _table_prefix(region: RegionView) -> bytes:
    """Return the TiDB table prefix of the region's start key, or empty bytes if it is not a table key."""
    try:
        plain, _ = keys.decode(region.meta.start_key)
    except keys.BadKey:
        plain = region.meta.start_key
    return plain[:9] if plain.startswith(b"t") and len(plain) >= 9 else b""
