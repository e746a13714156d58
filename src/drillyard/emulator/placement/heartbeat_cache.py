"""Cache of the latest store and region heartbeats received by the PD leader.

The cache is not replicated. A new leader starts empty, and the stores report everything again. A region heartbeat is
accepted only if its epoch matches the replicated metadata and its term is not older than the previous heartbeat's.
This module makes no scheduling decisions.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable, Iterable
from typing import Any, TypeVar, cast

from msgspec import Struct, field

from drillyard.emulator.placement.cluster import ClusterState
from drillyard.wire import metapb, pdpb

T = TypeVar("T")

MIB = 1 << 20


class StoreReport(Struct, frozen=True):
    stats: pdpb.StoreStats
    at_ns: int


class RegionHeartbeat(Struct, frozen=True):
    """A region's latest heartbeat. As in PD, `size_mib` is at least 1."""

    request: pdpb.RegionHeartbeatRequest
    size_mib: int

    @property
    def leader(self) -> metapb.Peer:
        return self.request.leader

    def has_same_placement(self, other: RegionHeartbeat) -> bool:
        """True if both heartbeats report the same peers, leader and size, and neither reports an unhealthy peer."""
        mine, theirs = self.request, other.request
        if mine.pending_peers or mine.down_peers or theirs.pending_peers or theirs.down_peers:
            return False
        return self.size_mib == other.size_mib and mine.leader == theirs.leader and mine.region == theirs.region


class StoreTotals(Struct):
    """Region counts, sizes and key counts for one store."""

    regions: int = 0
    leaders: int = 0
    learners: int = 0
    region_size: int = 0
    leader_size: int = 0
    keys: int = 0
    leader_keys: int = 0


class StoreRegions(Struct):
    """The ids and total sizes of a store's reported regions. The dicts serve as ordered sets."""

    led: dict[int, None] = field(default_factory=dict)
    followed: dict[int, None] = field(default_factory=dict)
    pending: dict[int, None] = field(default_factory=dict)
    region_size: int = 0
    leader_size: int = 0


class HeartbeatCache:
    def __init__(self) -> None:
        self.stores: dict[int, StoreReport] = {}
        self.min_resolved_ts = 0  # cluster-wide minimum; never decreases during a leader's term
        self.resolved_ts: dict[int, int] = {}  # store id -> resolved timestamp, for the stores that report one
        self.regions: dict[int, RegionHeartbeat] = {}
        self.held: dict[int, StoreRegions] = {}  # keyed by store id; updated by region heartbeats
        # Real PD stops counting a store's regions once it is a tombstone, so a failed store keeps its last counts.
        self.frozen_totals: dict[int, StoreTotals] = {}
        self._size = 0
        self._summaries: dict[Hashable, Any] = {}
        self._summarised: object = None  # the version of the replicated state that `_summaries` describe

    def on_store_heartbeat(self, stats: pdpb.StoreStats, now_ns: int) -> None:
        self.stores[stats.store_id] = StoreReport(stats, now_ns)

    def is_outdated(self, request: pdpb.RegionHeartbeatRequest) -> bool:
        """True if a heartbeat with a later Raft term has already been received for this region."""
        known = self.regions.get(request.region.id)
        return known is not None and request.term < known.request.term

    def average_size(self) -> float:
        """Return the mean size of the reported regions in MiB, or 0 if there are none."""
        return self._size / len(self.regions) if self.regions else 0.0

    def on_region_heartbeat(self, request: pdpb.RegionHeartbeatRequest) -> None:
        known = self.regions.get(request.region.id)
        size = max(1, request.approximate_size // MIB)
        if not request.approximate_size and known is not None:
            size = known.size_mib
        report = self.regions[request.region.id] = RegionHeartbeat(request, size)
        if known is not None and known.has_same_placement(report):
            return
        if known is not None:
            self._update_store_totals(known, -1)
        self._update_store_totals(report, 1)

    def summarise(self, name: Hashable, cluster: ClusterState, compute: Callable[[], T]) -> T:
        """Return `compute()`, cached under `name` until a store or a region's placement, size or health changes."""
        if self._summarised != (version := (cluster.regions, cluster.regions.version, cluster.stores_version)):
            self._summarised, self._summaries = version, {}
        if name not in self._summaries:
            self._summaries[name] = compute()
        return cast(T, self._summaries[name])

    def remove_region(self, region_id: int) -> None:
        """Remove a region's heartbeat from the cache and from the per-store totals."""
        if (report := self.regions.pop(region_id, None)) is not None:
            self._update_store_totals(report, -1)

    def prune_regions(self, cluster: ClusterState) -> None:
        """Drop the heartbeats of regions that are no longer in the replicated state."""
        for region_id in [region for region in self.regions if cluster.regions.get(region) is None]:
            self.remove_region(region_id)

    def _update_store_totals(self, report: RegionHeartbeat, sign: int) -> None:
        """Add a region to its stores' totals (`sign` is 1), or subtract it (`sign` is -1)."""
        region_id, size = report.request.region.id, sign * report.size_mib
        self._size += size
        self._summaries.clear()
        pending = {peer.id for peer in report.request.pending_peers}
        for peer in report.request.region.peers:
            held = self.held.setdefault(peer.store_id, StoreRegions())
            held.region_size += size
            is_leader = peer.id == report.leader.id
            held.leader_size += size if is_leader else 0
            kinds = [held.led if is_leader else held.followed] if peer.role != metapb.Learner else []
            for kind in [*kinds, held.pending] if peer.id in pending else kinds:
                if sign > 0:
                    kind[region_id] = None
                else:
                    kind.pop(region_id, None)

    def last_heartbeat_ns(self, store: metapb.Store) -> int:
        report = self.stores.get(store.id)
        return max(store.last_heartbeat, report.at_ns if report is not None else 0)

    def leader_of(self, region: metapb.Region) -> metapb.Peer | None:
        """Return the region's last reported leader, or None if none was reported or that peer has left the region."""
        report = self.regions.get(region.id)
        if report is None:
            return None
        leader = report.request.leader
        return leader if leader.id in [peer.id for peer in region.peers[:]] else None

    def totals(self, cluster: ClusterState, regions: Iterable[metapb.Region] | None = None) -> dict[int, StoreTotals]:
        """Compute each store's totals by scanning `regions` (by default, all regions)."""
        totals = {store_id: StoreTotals() for store_id in cluster.stores}
        for region in cluster.regions if regions is None else regions:
            report = self.regions.get(region.id)
            size, keys = (report.size_mib, report.request.approximate_keys) if report is not None else (0, 0)
            leader = self.leader_of(region)
            for peer in region.peers:
                total = totals.setdefault(peer.store_id, StoreTotals())
                total.regions += 1
                total.region_size += size
                total.keys += keys
                total.learners += peer.role == metapb.Learner
                if leader is not None and leader.id == peer.id:
                    total.leaders += 1
                    total.leader_size += size
                    total.leader_keys += keys
        return totals
