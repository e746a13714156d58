"""Matches a region's peers against the placement rule, and selects the best store for a new peer.

The rule requires `max-replicas` voters on stores that meet its label constraints, spread out according to
`location-labels`. Earlier labels matter more: with `zone,host`, stores in different zones are better isolated than
stores that differ only in host. A missing label never counts as a difference. Multiple rules and other roles are not
emulated.

As in PD, stores are filtered in two stages: first by long-term conditions (state, free space, location), then by
temporary conditions (missed heartbeats, load, store limit). If the best store is temporarily busy, PD therefore waits
instead of choosing a worse location.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from itertools import combinations

from msgspec import Struct

from drillyard.emulator.placement.cluster_view import ClusterView, RegionView, StoreView
from drillyard.emulator.placement.controller import StoreLimits
from drillyard.emulator.placement.rules import matches_constraints
from drillyard.emulator.placement.settings import PlacementSettings
from drillyard.emulator.placement.steps import ADD_PEER, COST, REMOVE_PEER, OperatorInfluence
from drillyard.wire import metapb

LABEL_BASE = 100


class RuleFit(Struct, frozen=True):
    """A region's peers, divided into those that match the placement rule and the surplus (orphans)."""

    count: int
    peers: tuple[metapb.Peer, ...]
    orphans: tuple[metapb.Peer, ...]

    @property
    def is_satisfied(self) -> bool:
        return len(self.peers) == self.count and not self.learners

    @property
    def learners(self) -> list[metapb.Peer]:
        """The matched peers that are still learners and need to be promoted."""
        return [peer for peer in self.peers if peer.role == metapb.Learner]


def fit_region(region: RegionView, cluster_view: ClusterView) -> RuleFit:
    """Select up to `max-replicas` peers that best satisfy the placement rule, and mark the rest as orphans.

    The selection prefers voters, then better isolation, then healthier peers, then older peers.
    """
    count = cluster_view.placing.max_replicas
    known = [
        peer for peer in region.peers if _rule_allows_store(cluster_view.store(peer.store_id), cluster_view.placing)
    ]
    known.sort(key=lambda peer: (-_health_rank(region, peer), peer.id))
    lost = tuple(peer for peer in region.peers if peer not in known)
    if len(known) <= count:
        return RuleFit(count, tuple(known), lost)
    best: tuple[metapb.Peer, ...] = ()
    merit: tuple[int, float] | None = None
    for chosen in combinations(known, count):
        voters = sum(1 for peer in chosen if peer.role != metapb.Learner)
        value = (voters, isolation_score([cluster_view.stores[peer.store_id] for peer in chosen], cluster_view))
        if merit is None or value > merit:
            best, merit = chosen, value
    ids = {peer.id for peer in best}
    return RuleFit(count, best, (*lost, *(peer for peer in known if peer.id not in ids)))


def _rule_allows_store(store: StoreView | None, placing: PlacementSettings) -> bool:
    """True if the store exists and the placement rule allows peers on it."""
    if store is None or not placing.enable_placement_rules:
        return store is not None
    return matches_constraints(store.labels, placing.constraints)


def is_replicated(region: RegionView, cluster_view: ClusterView) -> bool:
    found = fit_region(region, cluster_view)
    return found.is_satisfied and not found.orphans


def _health_rank(region: RegionView, peer: metapb.Peer) -> int:
    return 0 if peer.id in region.down else 1 if peer.id in region.pending else 2


# ---- location isolation ----


def first_differing_label(one: StoreView, other: StoreView, labels: Sequence[str]) -> int:
    """Return the index of the first label on which the two stores differ, or -1 if there is no difference."""
    for place, label in enumerate(labels):
        mine, yours = one.labels.get(label, ""), other.labels.get(label, "")
        if mine and yours and mine.lower() != yours.lower():
            return place
    return -1


def distinct_score(store: StoreView, others: Iterable[StoreView], labels: Sequence[str]) -> float:
    """Score how well `store` is isolated from `others`. Higher is better."""
    places = (first_differing_label(store, other, labels) for other in others if other.id != store.id)
    return sum(float(LABEL_BASE ** (len(labels) - place - 1)) for place in places if place >= 0)


def isolation_score(stores: Sequence[StoreView], cluster_view: ClusterView) -> float:
    labels = cluster_view.placing.location_labels
    if not labels:
        return 0.0
    return sum(distinct_score(store, stores[place + 1 :], labels) for place, store in enumerate(stores))


# ---- choosing a store ----


class StoreSelector:
    """Selects source and target stores for a region's peers, based on one cluster view."""

    def __init__(
        self, cluster_view: ClusterView, limits: StoreLimits, influence: Callable[[], OperatorInfluence]
    ) -> None:
        self.cluster_view = cluster_view
        self.unled: frozenset[int] = frozenset()  # stores barred from receiving leaders by a scheduler or label
        self._limits = limits
        self._influence = influence

    def score(self, store: StoreView) -> tuple[float, int, int]:
        """Return a sort key that ranks the best store for a new peer first, taking moves in flight into account."""
        coming = self._influence().stores.get(store.id)
        size, count = (coming.region_size, coming.regions) if coming is not None else (0, 0)
        settings = self.cluster_view.placing
        return store.region_score(settings.low_space_ratio, size), store.regions + count, store.id

    def may_lead(self, store: StoreView) -> bool:
        return store.is_usable and store.id not in self.unled

    def can_hold_peers(self, store: StoreView) -> bool:
        """True if the store meets the long-term conditions for holding peers: state, labels and free space."""
        return (
            store.is_up
            and _rule_allows_store(store, self.cluster_view.placing)
            and store.has_reported
            and not store.is_down
            and not store.is_low_on_space(self.cluster_view.placing.low_space_ratio)
        )

    def can_add_peer_now(self, store: StoreView) -> bool:
        """True if the store's current load and store limit allow adding a peer."""
        settings = self.cluster_view.placing
        return (
            store.is_usable
            and store.snapshots <= settings.max_snapshot_count
            and (not settings.max_pending_peer_count or store.pending <= settings.max_pending_peer_count)
            and self._limits.allows(store, ADD_PEER, COST, self.cluster_view.now_ns)
        )

    def can_remove_peer_now(self, store: StoreView) -> bool:
        """True if the store's current load and store limit allow removing a peer."""
        return (
            not store.is_busy
            and store.snapshots <= self.cluster_view.placing.max_snapshot_count
            and self._limits.allows(store, REMOVE_PEER, COST, self.cluster_view.now_ns)
        )

    def select_store_to_add(
        self, region: RegionView, others: Sequence[StoreView], better_than: float = -1.0
    ) -> StoreView | None:
        """Return the best store for a new peer, or None if no store is available.

        `others` are the stores of the remaining peers. The new store's isolation score must exceed `better_than`.
        """
        settings = self.cluster_view.placing
        labels = settings.location_labels
        held = region.stores
        lasting = [
            store
            for store in self.cluster_view.stores.values()
            if store.id not in held and self.can_hold_peers(store) and self._is_isolated(store, others)
        ]
        apart = [(distinct_score(store, others, labels), store) for store in lasting]
        furthest = max((distance for distance, _ in apart), default=0.0)
        if furthest <= better_than:
            return None
        best = [store for distance, store in apart if distance == furthest and self.can_add_peer_now(store)]
        return min(best, key=self.score, default=None)

    def select_replacement_store(self, region: RegionView, counted: RuleFit, peer: metapb.Peer) -> StoreView | None:
        return self.select_store_to_add(
            region, [store for store in self._matched_stores(counted) if store.id != peer.store_id]
        )

    def find_better_location(self, region: RegionView, counted: RuleFit) -> tuple[StoreView, StoreView] | None:
        """Return the (source, target) stores of a move that improves the region's isolation, or None."""
        labels = self.cluster_view.placing.location_labels
        stores = self._matched_stores(counted) if labels else []
        giving = [store for store in stores if self.can_remove_peer_now(store)]
        if not giving:
            return None
        worst = min(
            giving, key=lambda store: (distinct_score(store, stores, labels), *(-each for each in self.score(store)))
        )
        others = [store for store in stores if store.id != worst.id]
        better = self.select_store_to_add(region, others, distinct_score(worst, others, labels))
        return None if better is None else (worst, better)

    def preserves_isolation(self, region: RegionView, source: StoreView, target: StoreView) -> bool:
        """True if moving a peer from `source` to `target` does not reduce the region's isolation."""
        labels = self.cluster_view.placing.location_labels
        known = (self.cluster_view.store(store_id) for store_id in region.stores)
        others = [store for store in known if store is not None and store.id != source.id]
        is_far = distinct_score(target, others, labels) >= distinct_score(source, others, labels)
        return is_far and self._is_isolated(target, others)

    def _is_isolated(self, store: StoreView, others: Sequence[StoreView]) -> bool:
        """True if `store` is isolated from all `others` at the configured `isolation-level`, or if that is unset."""
        settings = self.cluster_view.placing
        labels, level = settings.location_labels, settings.isolation_level
        if level not in labels:
            return True
        wanted = labels.index(level) + 1
        return all(first_differing_label(store, other, labels[:wanted]) >= 0 for other in others)

    def _matched_stores(self, counted: RuleFit) -> list[StoreView]:
        return [self.cluster_view.stores[peer.store_id] for peer in counted.peers]
