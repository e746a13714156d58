"""Hot region balancing: moves one leader or peer at a time away from the most loaded store.

Traffic is reported up to a minute late, so a moved region is left alone for three sample periods, and its traffic is
attributed to the target store in the meantime. A move is made only if the target's load after the move is clearly
below the source's load before it. Leader transfers are cheap, so they are tried before peer moves.

Only byte rates are compared. The real PD ranks moves by several dimensions.
"""

from __future__ import annotations

from collections.abc import Callable

from msgspec import Struct

from drillyard.emulator.placement.cluster_view import ClusterView, RegionView, StoreView
from drillyard.emulator.placement.hotspots import READ, WRITE, HotPeer, HotPeerCache

TOLERANCE = 1.05  # a store is overloaded above this multiple of the mean load
MAX_TARGET_LOAD_RATIO = (
    0.95  # after a move, the target's load must be below this fraction of the source's original load
)
MOVE_COOLDOWN_NS = 3 * WRITE.sample_s * 10**9


class HotRegionMove(Struct, frozen=True):
    kind: str
    region_id: int
    source: int
    target: int
    rate: float
    is_transfer: bool


MovePredicate = Callable[[RegionView, StoreView, StoreView], bool]


class AllowedMoves(Struct, frozen=True):
    """Predicates that decide whether a leader transfer or a peer move between two stores is allowed."""

    transfer: MovePredicate
    move: MovePredicate


class HotRegionBalancer:
    """Plans hot region moves from the traffic statistics, and tracks recent moves."""

    def __init__(self) -> None:
        self._hot_peers_by_kind = {"write": HotPeerCache(WRITE), "read": HotPeerCache(READ)}
        self._recent_moves: dict[int, tuple[int, HotRegionMove]] = {}  # region id -> (time, move)

    def set_statistics(self, written: HotPeerCache, read: HotPeerCache) -> None:
        self._hot_peers_by_kind = {"write": written, "read": read}

    def hot_region_ids(self, hits: int) -> frozenset[int]:
        """Return the ids of the regions that have a hot peer."""
        peers = (
            each
            for kind in self._hot_peers_by_kind.values()
            for hot in kind.hot_peers_by_store(hits).values()
            for each in hot
        )
        return frozenset(peer.region_id for peer in peers)

    def record_move(self, move: HotRegionMove, now_ns: int) -> None:
        self._recent_moves[move.region_id] = (now_ns, move)

    def plan_move(self, kind: str, cluster_view: ClusterView, freedom: AllowedMoves) -> HotRegionMove | None:
        """Return a move that relieves the most loaded store, or None. The hottest peers are tried first."""
        now_ns = cluster_view.now_ns
        self._recent_moves = {
            each: made for each, made in self._recent_moves.items() if now_ns - made[0] < MOVE_COOLDOWN_NS
        }
        hot = self._hot_peers_by_kind[kind].hot_peers_by_store(cluster_view.placing.hot_region_cache_hits_threshold)
        for is_transfer in (True, False):
            loads = self._store_loads(kind, hot, cluster_view, is_transfer=is_transfer)
            if len(loads) < 2 or not any(loads.values()):
                continue
            source = max(loads, key=lambda store_id: (loads[store_id], -store_id))
            if loads[source] <= TOLERANCE * sum(loads.values()) / len(loads):
                continue
            for peer in hot.get(source, []):
                if peer.region_id in self._recent_moves or (is_transfer and not peer.is_leader):
                    continue
                if target := self._choose_target(
                    peer, loads, cluster_view, freedom.transfer if is_transfer else freedom.move
                ):
                    return HotRegionMove(kind, peer.region_id, source, target, peer.byte_rate, is_transfer)
        return None

    def _store_loads(
        self, kind: str, hot: dict[int, list[HotPeer]], cluster_view: ClusterView, *, is_transfer: bool
    ) -> dict[int, float]:
        """Return each store's byte rate, adjusted for recent moves. With `is_transfer`, only leaders are counted."""
        loads = {
            store_id: sum(peer.byte_rate for peer in hot.get(store_id, []) if peer.is_leader or not is_transfer)
            for store_id, store in cluster_view.stores.items()
            if store.is_up
        }
        for _, move in self._recent_moves.values():
            if move.kind == kind and move.is_transfer == is_transfer:
                for store_id, rate in ((move.source, -move.rate), (move.target, move.rate)):
                    if store_id in loads:
                        loads[store_id] = max(0.0, loads[store_id] + rate)
        return loads

    def _choose_target(
        self, peer: HotPeer, loads: dict[int, float], cluster_view: ClusterView, may_go: MovePredicate
    ) -> int:
        region, source = cluster_view.region(peer.region_id), cluster_view.store(peer.store_id)
        if region is None or source is None:
            return 0
        able = [
            store_id
            for store_id, load in loads.items()
            if load + peer.byte_rate < MAX_TARGET_LOAD_RATIO * loads[peer.store_id]
            and store_id != peer.store_id
            and may_go(region, source, cluster_view.stores[store_id])
        ]
        return min(able, key=lambda store_id: (loads[store_id], store_id), default=0)
