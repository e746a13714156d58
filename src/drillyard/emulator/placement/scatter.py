"""Region scattering: spreads the peers and leaders of a group of regions evenly across the stores.

Within a scatter group, each store should be picked equally often. PD remembers for a few minutes how often it picked
each store, so separate requests spread regions as evenly as a single request would. A peer moves only if another
store has been picked less often. Only fully replicated regions are scattered, and the added peers are exempt from the
store limits.
"""

from __future__ import annotations

from collections import Counter

from msgspec import Struct, field

from drillyard.emulator.placement.builder import OperatorBuilder
from drillyard.emulator.placement.checkers import RegionCheckContext
from drillyard.emulator.placement.cluster_view import StoreView
from drillyard.emulator.placement.operators import OperatorBuildError, OperatorKind, OperatorPriority, PlacementOperator
from drillyard.emulator.placement.rule_fit import is_replicated
from drillyard.emulator.placement.steps import SECOND_NS
from drillyard.wire import metapb

GROUP_TTL_NS = 180 * SECOND_NS


class ScatterGroup(Struct):
    """Counts how often each store has been picked for a peer or a leader within one scatter group."""

    used_ns: int
    peers: Counter[int] = field(default_factory=Counter)
    leaders: Counter[int] = field(default_factory=Counter)


class Scatterer:
    def __init__(self) -> None:
        self._groups: dict[str, ScatterGroup] = {}

    def scatter(self, check: RegionCheckContext, name: str) -> PlacementOperator | None:
        """Build a scheduling operator that scatters the region, or return None if nothing needs to move.

        Raise `OperatorBuildError` if the region is hot, is not fully replicated or has no eligible leader.
        """
        region, cluster_view = check.region, check.cluster_view
        if not is_replicated(region, cluster_view):
            raise OperatorBuildError(f"region {region.id} is not fully replicated")
        if cluster_view.is_hot(region.id):
            raise OperatorBuildError(f"region {region.id} is hot")
        group = self._get_group(name, cluster_view.now_ns)
        roles, leaders = self._choose_stores(check, group)
        if not leaders:
            raise OperatorBuildError(f"no target leader store found, region: {region.id}")
        leader = min(leaders, key=lambda store_id: (group.leaders[store_id], store_id))
        group.peers.update(roles.keys())
        group.leaders[leader] += 1
        if roles.keys() == region.stores and leader == region.leader.store_id:
            return None
        builder = OperatorBuilder("scatter-region", region, check.tools).set_peers(roles).skip_store_limits()
        operator = builder.set_leader(leader, is_forced=True).build(OperatorKind.ADMIN)
        operator.level = OperatorPriority.HIGH
        return operator

    def _get_group(self, name: str, now_ns: int) -> ScatterGroup:
        self._groups = {key: each for key, each in self._groups.items() if now_ns - each.used_ns < GROUP_TTL_NS}
        group = self._groups.setdefault(name, ScatterGroup(now_ns))
        group.used_ns = now_ns
        return group

    def _choose_stores(
        self, check: RegionCheckContext, group: ScatterGroup
    ) -> tuple[dict[int, metapb.PeerRole], list[int]]:
        """Return the target peer roles by store id, and the stores that are eligible to lead."""
        roles: dict[int, metapb.PeerRole] = {}
        for peer in sorted(check.region.peers, key=lambda peer: peer.store_id):
            roles[self._choose_peer_store(check, group, peer, frozenset(roles))] = peer.role
        leaders = [store_id for store_id, role in roles.items() if role == metapb.Voter]
        return roles, [leader for leader in leaders if self._may_lead(check, leader)]

    def _may_lead(self, check: RegionCheckContext, store_id: int) -> bool:
        peer, store = check.region.peer_on(store_id), check.cluster_view.store(store_id)
        return store is not None and store.is_usable and (peer is None or check.region.is_peer_healthy(peer))

    def _choose_peer_store(
        self, check: RegionCheckContext, group: ScatterGroup, peer: metapb.Peer, taken: frozenset[int]
    ) -> int:
        """Return the eligible store that has been picked least often. The peer's current store wins a tie."""
        held = check.region.stores
        stores = check.cluster_view.stores
        source = stores[peer.store_id]
        free = [
            store
            for store in stores.values()
            if store.id not in held | taken and self._is_valid_target(check, source, store)
        ]
        return min([source, *free], key=lambda store: (group.peers[store.id], store.id != source.id, store.id)).id

    def _is_valid_target(self, check: RegionCheckContext, source: StoreView, store: StoreView) -> bool:
        return (
            store.is_usable
            and check.chooser.can_hold_peers(store)
            and check.chooser.preserves_isolation(check.region, source, store)
        )


def success_percentage(done: int, failed: int) -> int:
    """Return the percentage of regions that were scattered successfully."""
    return 100 if not failed else 100 - 100 * failed // (done + failed)
