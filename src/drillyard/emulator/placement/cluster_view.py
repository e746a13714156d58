"""A read-only, point-in-time view of the regions and stores, used for scheduling decisions.

Key ranges and peer lists come from the replicated state. Leaders, sizes and health come from heartbeats. PD does not
act on missing information: a region has no view until its leader has sent a heartbeat to the current PD leader, and a
store receives no peers until it has sent a heartbeat.

The decisions themselves are made in `checkers` (per region) and `schedulers` (cluster-wide).
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterator, Mapping

from msgspec import Struct, field

from drillyard.emulator.placement.cluster import DISCONNECTED_AFTER_NS, UNHEALTHY_AFTER_NS, ClusterState
from drillyard.emulator.placement.heartbeat_cache import HeartbeatCache, StoreRegions
from drillyard.emulator.placement.region_labels import is_scheduling_denied, load_label_rules
from drillyard.emulator.placement.settings import SECOND_NS, PlacementSettings
from drillyard.wire import metapb

GIB = float(1 << 30)
# A store never counts as low on space if it has fewer regions than this and over NEW_CLUSTER_SPACE bytes free.
NEW_CLUSTER_REGIONS = 100
NEW_CLUSTER_SPACE = 8 << 30
DEFAULT_STORE_LIMIT = 15.0  # default store limit, in peer additions or removals per minute
LOW_SPACE_RATIO = 0.8
MIN_WEIGHT = 1e-6
JOINT_ROLES = (metapb.IncomingVoter, metapb.DemotingVoter)


class RegionView(Struct, frozen=True):
    """A region as reported by its leader. `pending` and `down` hold peer ids, and `size` is in MiB."""

    meta: metapb.Region
    leader: metapb.Peer
    pending: frozenset[int] = frozenset()
    down: frozenset[int] = frozenset()
    size: int = 1
    keys: int = 0

    @property
    def id(self) -> int:
        return self.meta.id

    @property
    def peers(self) -> Iterator[metapb.Peer]:
        return iter(self.meta.peers)

    @property
    def stores(self) -> frozenset[int]:
        return frozenset(peer.store_id for peer in self.meta.peers)

    @property
    def epoch(self) -> tuple[int, int]:
        """The region epoch as (version, conf_ver), the order in which PD prints it."""
        return self.meta.region_epoch.version, self.meta.region_epoch.conf_ver

    @property
    def is_joint(self) -> bool:
        return any(peer.role in JOINT_ROLES for peer in self.meta.peers)

    @property
    def is_healthy(self) -> bool:
        return not self.pending and not self.down

    def peer_on(self, store_id: int) -> metapb.Peer | None:
        return next((peer for peer in self.meta.peers if peer.store_id == store_id), None)

    def voter_on(self, store_id: int) -> metapb.Peer | None:
        """Return the voter on this store, or None. Incoming and demoting voters are included."""
        peer = self.peer_on(store_id)
        return None if peer is None or peer.role == metapb.Learner else peer

    def learner_on(self, store_id: int) -> metapb.Peer | None:
        peer = self.peer_on(store_id)
        return peer if peer is not None and peer.role == metapb.Learner else None

    def is_peer_healthy(self, peer: metapb.Peer) -> bool:
        return peer.id not in self.pending and peer.id not in self.down


class StoreView(Struct, frozen=True):
    """A store's state, load and limits, as used for scheduling."""

    id: int
    state: metapb.StoreState = metapb.Up
    silent_ns: int = 0
    down_after_ns: int = 1800 * 10**9
    has_reported: bool = True
    is_busy: bool = False
    labels: Mapping[str, str] = field(default_factory=dict)
    regions: int = 0
    leaders: int = 0
    region_size: int = 0
    leader_size: int = 0
    pending: int = 0
    capacity: int = 0
    available: int = 0
    snapshots: int = 0  # number of snapshots being sent or being received, whichever is larger
    leader_weight: float = 1.0
    region_weight: float = 1.0
    add_limit: float = DEFAULT_STORE_LIMIT
    remove_limit: float = DEFAULT_STORE_LIMIT

    @property
    def is_up(self) -> bool:
        """True if the store is neither Offline nor a tombstone. It may still be unreachable."""
        return self.state == metapb.Up

    @property
    def is_offline(self) -> bool:
        return self.state == metapb.Offline

    @property
    def is_down(self) -> bool:
        return self.silent_ns > self.down_after_ns

    @property
    def is_disconnected(self) -> bool:
        return self.silent_ns > DISCONNECTED_AFTER_NS

    @property
    def is_unhealthy(self) -> bool:
        return self.silent_ns > UNHEALTHY_AFTER_NS

    @property
    def is_usable(self) -> bool:
        """True if the store is Up, has sent a recent heartbeat and is not busy."""
        return self.is_up and self.has_reported and not self.is_down and not self.is_disconnected and not self.is_busy

    def is_low_on_space(self, low_space_ratio: float) -> bool:
        if not self.capacity or (self.regions < NEW_CLUSTER_REGIONS and self.available > NEW_CLUSTER_SPACE):
            return False
        return self.available / self.capacity < 1 - low_space_ratio

    def leader_score(self, policy: str, delta: float = 0) -> float:
        amount = self.leaders if policy == "count" else self.leader_size
        return (amount + delta) / max(self.leader_weight, MIN_WEIGHT)

    def region_score(self, low_space_ratio: float, delta: float = 0) -> float:
        """Return the balance score: the total region size plus `delta`, scaled up as free space shrinks.

        If `delta` would make the size negative, the size is clamped to 0. The real PD ignores `delta` in that case,
        so a store with small regions can appear to fill up while it is losing peers.
        """
        size = max(0.0, self.region_size + delta)
        return region_score_v2(self.capacity, self.available, size, low_space_ratio) / max(
            self.region_weight, MIN_WEIGHT
        )


def region_score_v2(capacity: int, available: int, size_mib: float, low_space_ratio: float = LOW_SPACE_RATIO) -> float:
    """Compute PD's v2 region score, which grows with the data size and rises sharply when space runs low."""
    whole, free = capacity / GIB, available / GIB
    low = max(50.0, whole * (1 - low_space_ratio))
    if free >= whole or whole < 1:
        return float(size_mib)
    if free > low:
        return (1 + 256 * (math.log(whole) - math.log(free - low + 1)) / (whole - free + low - 1)) * size_mib
    return (1 + 256 * math.log(whole) / whole) * size_mib + 1e10 * (low - free) / low


class ClusterView:
    """A point-in-time view of all stores and regions."""

    def __init__(self, cluster: ClusterState, reports: HeartbeatCache, placing: PlacementSettings, now_ns: int) -> None:
        self.placing = placing
        self.now_ns = now_ns
        self._cluster = cluster
        self._reports = reports
        self.hot_regions: Callable[[], frozenset[int]] = frozenset
        self._hot: frozenset[int] | None = None
        self._stores: dict[int, StoreView] | None = None

    # ---- stores ----

    @property
    def stores(self) -> Mapping[int, StoreView]:
        """All stores except tombstones, sorted by id."""
        if self._stores is None:
            known = sorted(self._cluster.stores.items())
            self._stores = {
                store_id: self._build_store_view(store) for store_id, store in known if store.state != metapb.Tombstone
            }
        return self._stores

    def store(self, store_id: int) -> StoreView | None:
        return self.stores.get(store_id)

    def is_tombstone(self, store_id: int) -> bool:
        store = self._cluster.stores.get(store_id)
        return store is not None and store.state == metapb.Tombstone

    def _build_store_view(self, store: metapb.Store) -> StoreView:
        reports = self._reports
        held = reports.held.get(store.id) or StoreRegions()
        report = reports.stores.get(store.id)
        stats = report.stats if report is not None else None
        profile = self._cluster.store_records.profile(store.id)
        return StoreView(
            id=store.id,
            state=store.state,
            silent_ns=self.now_ns - reports.last_heartbeat_ns(store),
            down_after_ns=self.placing.max_store_down_time,
            has_reported=stats is not None,
            is_busy=stats is not None and stats.is_busy,
            labels={label.key: label.value for label in store.labels},
            regions=self._cluster.regions.peers[store.id],
            leaders=len(held.led),
            region_size=held.region_size,
            leader_size=held.leader_size,
            pending=len(held.pending),
            capacity=stats.capacity if stats is not None else 0,
            available=stats.available if stats is not None else 0,
            snapshots=max(stats.sending_snap_count, stats.receiving_snap_count) if stats is not None else 0,
            leader_weight=profile.leader_weight,
            region_weight=profile.region_weight,
            add_limit=profile.add_peer,
            remove_limit=profile.remove_peer,
        )

    # ---- regions ----

    @property
    def region_count(self) -> int:
        return len(self._cluster.regions)

    def region(self, region_id: int) -> RegionView | None:
        meta = self._cluster.regions.get(region_id)
        return None if meta is None else self.build_region_view(meta)

    def is_gone(self, region_id: int) -> bool:
        """True if the region no longer exists. A region that merely has no known leader still exists."""
        return self._cluster.regions.get(region_id) is None

    def build_region_view(self, meta: metapb.Region) -> RegionView | None:
        """Combine a region's metadata with its last heartbeat. Return None if its leader is unknown."""
        leader = self._reports.leader_of(meta)
        if leader is None:
            return None
        report = self._reports.regions[meta.id]
        request = report.request
        pending = frozenset(peer.id for peer in request.pending_peers)
        down = frozenset(stats.peer.id for stats in request.down_peers)
        return RegionView(meta, leader, pending, down, report.size_mib, request.approximate_keys)

    def region_for_key(self, key: bytes) -> RegionView | None:
        meta = self._cluster.regions.find(key)
        return None if meta is None else self.build_region_view(meta)

    def previous_region(self, region: RegionView) -> RegionView | None:
        meta = self._cluster.regions.previous_region(region.meta.start_key)
        return None if meta is None else self.build_region_view(meta)

    def next_region(self, region: RegionView) -> RegionView | None:
        meta = self._cluster.regions.next_region(region.meta)
        return None if meta is None else self.build_region_view(meta)

    def regions_in_range(self, start: bytes, end: bytes) -> list[RegionView]:
        """Return the regions that overlap [start, end), skipping any whose leader is unknown."""
        views = (self.build_region_view(meta) for meta in self._cluster.regions.scan(start, end, 0))
        return [view for view in views if view is not None]

    def leader_region_ids(self, store_id: int) -> list[int]:
        """Return the ids of the regions whose leader is on this store."""
        held = self._reports.held.get(store_id)
        return list(held.led) if held is not None else []

    def follower_region_ids(self, store_id: int) -> list[int]:
        """Return the ids of the regions that have a voting follower on this store."""
        held = self._reports.held.get(store_id)
        return list(held.followed) if held is not None else []

    def pending_region_ids(self, store_id: int) -> list[int]:
        held = self._reports.held.get(store_id)
        return list(held.pending) if held is not None else []

    def is_scheduling_denied(self, region_id: int) -> bool:
        """True if the region has the label `schedule=deny`, which exempts it from schedulers and merges."""
        meta = self._cluster.regions.get(region_id)
        return meta is not None and is_scheduling_denied(self._cluster.settings, meta, self.now_ns // SECOND_NS)

    def is_label_boundary(self, key: bytes) -> bool:
        """True if the range of a label rule, such as a keyspace's, begins or ends here. No merge crosses such a key."""
        keyspaces = (keyspace.id for keyspace in self._cluster.keyspaces.range())
        rules = load_label_rules(self._cluster.settings, keyspaces, self.now_ns // SECOND_NS)
        return any(key.hex() in map(str.lower, part.values()) for rule in rules.values() for part in rule["data"])

    def is_hot(self, region_id: int) -> bool:
        """True if the region has sustained heavy read or write traffic."""
        if self._hot is None:
            self._hot = self.hot_regions()
        return region_id in self._hot

    @property
    def slow_scores(self) -> dict[int, int]:
        """The slow score (1 to 100) reported by each usable store, keyed by store id."""
        reported = self._reports.stores
        return {each: reported[each].stats.slow_score for each, store in self.stores.items() if store.is_usable}

    @property
    def average_region_size(self) -> float:
        return self._reports.average_size()
