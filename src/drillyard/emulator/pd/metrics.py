"""Prometheus metrics with the same names and labels as real PD.

As in real PD, only the leader exports cluster-wide metrics. Those gauges are computed at scrape time from the same
data as the HTTP API, and they disappear when leadership is lost. Counters come from `events` and survive leader
changes. Metrics that the emulator does not measure are omitted.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Any

from drillyard.emulator.host.metrics import Counter, Gauge, MetricFamily, Registry, cpu_count, memory_quota
from drillyard.emulator.pd.database import EtcdDatabase
from drillyard.emulator.pd.leadership import PdLeadership
from drillyard.emulator.pd.member import PdMember
from drillyard.emulator.pd.settings_metrics import SettingsMetrics
from drillyard.emulator.placement.cluster import UNHEALTHY_AFTER_NS, store_state_name
from drillyard.emulator.placement.cluster_view import NEW_CLUSTER_REGIONS, NEW_CLUSTER_SPACE, region_score_v2
from drillyard.emulator.placement.events import PdEventCounters
from drillyard.emulator.placement.heartbeat_cache import StoreReport
from drillyard.emulator.placement.views import REGION_CHECKS, regions_matching_check
from drillyard.emulator.version import EMULATED_VERSION, GIT_HASH
from drillyard.system import environment
from drillyard.wire import metapb
from drillyard.wire.rpc import Handlers, RpcError

SLOW_SCORE = 80
STORE_LABELS = ("address", "store")


class PdMetrics:
    def __init__(self, member: PdMember, registry: Registry) -> None:
        self._member = member
        gauge, counter, histogram = registry.gauge, registry.counter, registry.histogram
        self._cluster = gauge("pd_cluster_status", "Status of the cluster.", ("type",))
        self._regions = gauge("pd_regions_status", "Status of the regions.", ("type",))
        self._stores = gauge("pd_scheduler_store_status", "Store status.", (*STORE_LABELS, "type"))
        self._hotspots = gauge("pd_hotspot_status", "Status of the hotspot.", (*STORE_LABELS, "type"))
        self._progress = gauge("pd_cluster_progress", "Progress of a store's removal.", (*STORE_LABELS, "action"))
        self._speed = gauge("pd_cluster_speed", "Speed of a store's removal in MiB/s.", (*STORE_LABELS, "action"))
        self._eta = gauge("pd_cluster_eta", "Estimated seconds until a store is removed.", (*STORE_LABELS, "action"))
        self._tso = gauge("pd_cluster_tso", "Record of tso metadata.", ("dc", "group", "type"))
        self._ids = gauge("pd_cluster_id", "Record of id allocator.", ("type",))
        self._is_leader = gauge("etcd_server_is_leader", "Whether or not this member is a leader.").labels()
        self._has_leader = gauge("etcd_server_has_leader", "Whether or not a leader exists.").labels()
        self._role = gauge("service_member_role", "Whether this member leads the service.", ("service",)).labels("PD")
        self._terms = gauge("pd_server_etcd_state", "Etcd raft states.", ("type",))
        self._operators = counter("pd_schedule_operators_count", "Counter of schedule operators.", ("type", "event"))
        self._operator_durations = histogram(
            "pd_schedule_finish_operators_duration_seconds",
            "Duration of finished operators.",
            ("type",),
            _OPERATOR_DURATION_BUCKETS,
        )
        self._heartbeats = counter(
            "pd_scheduler_region_heartbeat", "Counter of region heartbeats.", (*STORE_LABELS, "type", "status")
        )
        self._messages = counter(
            "pd_hbstream_region_message", "Counter of messages to stores.", (*STORE_LABELS, "type", "status")
        )
        self._tso_events = counter("pd_tso_events", "Counter of tso events.", ("dc", "group", "type"))
        self._tso_gap = gauge(
            "pd_cluster_tso_gap_millionseconds", "How far the clock is ahead of the timestamps.", ("dc", "group")
        )
        jumps = counter("pd_monitor_time_jump_back_total", "Counter of system time jumps backward.")
        self._jumps_back = jumps.labels()
        syncs = histogram("etcd_disk_wal_fsync_duration_seconds", "Latency of WAL fsync calls.").labels()
        self.synced: Callable[[float], None] = syncs.observe
        self._round_trips = histogram(
            "etcd_network_peer_round_trip_time_seconds", "Heartbeat round-trip time.", ("To",)
        )
        info = gauge("pd_server_info", "Indicate the pd server info.", ("version", "hash"))
        info.labels(f"v{EMULATED_VERSION}", GIT_HASH).set(1)
        gauge("pd_service_maxprocs", "Number of usable CPUs.").labels().set(cpu_count())
        gauge("pd_service_memory_quota_bytes", "Memory quota in bytes.").labels().set(memory_quota())
        self._settings_metrics = SettingsMetrics(registry)
        registry.before_render(self._update)

    def observe_round_trip(self, member_id: int, seconds: float) -> None:
        """Record the round-trip time of a heartbeat to another member."""
        self._round_trips.labels(f"{member_id:x}").observe(seconds)

    def _update(self) -> None:
        member, consensus = self._member, self._member.consensus
        self._is_leader.set(int(consensus.is_leader))
        self._has_leader.set(int(consensus.leader != 0))
        self._role.set(int(member.leadership is not None))
        self._terms.labels("term").set(consensus.term)
        self._terms.labels("appliedIndex").set(consensus.applied_index)
        self._terms.labels("committedIndex").set(consensus.commit_index)
        self._update_counters(member.event_counters)
        for family in (
            *(self._cluster, self._regions, self._stores, self._hotspots, self._progress, self._speed, self._eta),
            *(self._tso, self._tso_gap, self._ids),
        ):
            family.clear()
        self._settings_metrics.clear()
        if member.leadership is None:
            return
        self._settings_metrics.update(member.leadership)
        self._tso.labels("global", "0", "tso").set(member.leadership.last_physical_ms)
        gap_ms = member.leadership.clock.now_ms() - member.leadership.last_physical_ms
        # The reported gap is never positive, because the allocator catches up with the clock whenever it issues a
        # timestamp.
        self._tso_gap.labels("global", "group").set(min(0, gap_ms))
        self._ids.labels("idalloc").set(consensus.cluster.ids_end - 1)
        if consensus.cluster.bootstrapped:
            self._update_stores(member.leadership)
            self._update_regions(member.leadership)
            self._update_hotspots(member.leadership)

    def _update_counters(self, events: PdEventCounters) -> None:
        self._jumps_back.value = events.jumps_back
        for (kind, event), number in events.operators.items():
            self._operators.labels(kind, event).value = number
        for kind, seconds in events.finished_s:
            self._operator_durations.labels(kind).observe(seconds)
        events.finished_s.clear()
        for (address, store_id, status), number in events.heartbeats.items():
            self._heartbeats.labels(address, store_id, "report", status).value = number
        for (address, store_id, kind, status), number in events.messages.items():
            self._messages.labels(address, store_id, kind, status).value = number
        for name, number in events.timestamps.items():
            self._tso_events.labels("global", "0", name).value = number

    # ---- stores ----

    def _update_stores(self, leadership: PdLeadership) -> None:
        cluster, reports = leadership.consensus.cluster, leadership.heartbeat_cache
        states = dict.fromkeys(
            ("up", "disconnected", "down", "unhealth", "low_space", "slow", "offline", "tombstone"), 0
        )
        nodes = dict.fromkeys(("preparing", "serving", "removing", "removed"), 0)
        sums = dict.fromkeys(("storage_capacity", "storage_size", "region_count", "leader_count", "learner_count"), 0)
        totals = reports.totals(cluster)
        for store_id, store in sorted(cluster.stores.items()):
            report, total = reports.stores.get(store_id), totals[store_id]
            state = self._store_state_label(store, leadership)
            states[state] += 1
            nodes[metapb.NodeState.Name(store.node_state).lower()] += 1
            if state == "tombstone":
                continue  # tombstones contribute only to the state counts
            states["low_space"] += state != "down" and self._is_low_on_space(report, total.regions)
            capacity, available, used = _disk_space(report)
            sums["storage_capacity"] += capacity
            sums["storage_size"] += used
            sums["region_count"] += total.regions
            sums["leader_count"] += total.leaders
            sums["learner_count"] += total.learners
            profile = cluster.store_records.profile(store_id)
            own = {
                "leader_count": total.leaders,
                "leader_score": total.leaders / max(profile.leader_weight, 1e-6),
                "leader_size": total.leader_size,
                "learner_count": total.learners,
                "region_count": total.regions,
                "region_score": region_score_v2(capacity, available, total.region_size)
                / max(profile.region_weight, 1e-6),
                "region_size": total.region_size,
                "store_available": available,
                "store_capacity": capacity,
                "store_used": used,
            }
            for name, value in own.items():
                self._stores.labels(store.address, store_id, name).set(value)
        _set_gauges(self._cluster, {f"store_{name}_count": value for name, value in {**states, **nodes}.items()})
        _set_gauges(self._cluster, {**sums, "witness_count": 0})
        for store_id, progress in leadership.store_removals.progress().items():
            labels = (cluster.stores[store_id].address, store_id, "removing")
            self._progress.labels(*labels).set(progress.fraction)
            self._speed.labels(*labels).set(progress.speed)
            self._eta.labels(*labels).set(progress.left_s)

    def _store_state_label(self, store: metapb.Store, leadership: PdLeadership) -> str:
        """Return the store's state label for metrics. If several states apply, the worst is used."""
        heartbeat_ns, now_ns = leadership.heartbeat_cache.last_heartbeat_ns(store), leadership.clock.now_ns()
        with_heartbeat = metapb.Store(state=store.state, last_heartbeat=heartbeat_ns)
        state = store_state_name(with_heartbeat, now_ns, self._member.settings.max_store_down_time_ns()).lower()
        if state == "disconnected" and now_ns - heartbeat_ns > UNHEALTHY_AFTER_NS:
            return "unhealth"
        report = leadership.heartbeat_cache.stores.get(store.id)
        if state == "up" and report is not None and report.stats.slow_score >= SLOW_SCORE:
            return "slow"
        return state

    def _is_low_on_space(self, report: StoreReport | None, regions: int) -> bool:
        """True if the store is low on space. Stores with few regions are exempt if several gigabytes are free."""
        capacity, available, _ = _disk_space(report)
        if not capacity or (regions < NEW_CLUSTER_REGIONS and available > NEW_CLUSTER_SPACE):
            return False
        return available / capacity < 1 - self._member.settings.placement_settings().low_space_ratio

    # ---- regions ----

    def _update_regions(self, leadership: PdLeadership) -> None:
        replicas = self._member.settings.max_replicas()
        regions = list(leadership.consensus.cluster.regions)
        for name in REGION_CHECKS:
            number = len(
                regions_matching_check(name, leadership.consensus.cluster, leadership.heartbeat_cache, replicas)
            )
            self._regions.labels(f"{name}-region-count" if name.endswith("-peer") else f"{name}-count").set(number)
        leaving = {
            store.id for store in leadership.consensus.cluster.stores.values() if store.node_state == metapb.Removing
        }
        offline = sum(1 for meta in regions if any(peer.store_id in leaving for peer in meta.peers))
        _set_gauges(self._regions, {"offline-peer-region-count": offline, "witness-leader-region-count": 0})

    def _update_hotspots(self, leadership: PdLeadership) -> None:
        hits = self._member.settings.placement_settings().hot_region_cache_hits_threshold
        stores = leadership.consensus.cluster.stores
        for kind, participle in (("write", "written"), ("read", "read")):
            for store_id, peers in leadership.hot_peers[kind].hot_peers_by_store(hits).items():
                if (store := stores.get(store_id)) is None:
                    continue
                for role, chosen in (("peer", peers), ("leader", [peer for peer in peers if peer.is_leader])):
                    values = {
                        f"total_{participle}_bytes_as_{role}": sum(peer.byte_rate for peer in chosen),
                        f"total_{participle}_keys_as_{role}": sum(peer.key_rate for peer in chosen),
                        f"hot_{participle}_region_as_{role}": len(chosen),
                    }
                    for name, value in values.items():
                        self._hotspots.labels(store.address, store_id, name).set(value)


_OPERATOR_DURATION_BUCKETS = (
    0.5,
    1,
    2,
    4,
    8,
    16,
    20,
    40,
    60,
    90,
    120,
    180,
    240,
    300,
    480,
    600,
    720,
    900,
    1200,
    1800,
    3600,
)


def register_database_metrics(registry: Registry, database: EtcdDatabase, quota_bytes: int) -> None:
    """Register etcd's database size and quota gauges. `quota_bytes` is the value in PD's configuration."""
    size = registry.gauge("etcd_mvcc_db_total_size_in_bytes", "Database size, including free pages.").labels()
    size.read_from(lambda: database.size_bytes)
    in_use = registry.gauge("etcd_mvcc_db_total_size_in_use_in_bytes", "Size of the pages in use.").labels()
    in_use.read_from(lambda: database.in_use_bytes)
    registry.gauge("etcd_server_quota_backend_bytes", "Backend storage quota size.").labels().set(quota_bytes)


class CallMetrics:
    """gRPC server metrics: calls started, calls completed and latency."""

    def __init__(self, registry: Registry) -> None:
        labels = ("grpc_type", "grpc_service", "grpc_method")
        self._started = registry.counter("grpc_server_started_total", "RPCs started on the server.", labels)
        self._handled = registry.counter(
            "grpc_server_handled_total", "RPCs completed on the server.", (*labels, "grpc_code")
        )
        self._durations = registry.histogram(
            "grpc_server_handling_seconds", "How long RPCs took on the server.", labels
        )

    def instrument(self, handlers: Handlers) -> Handlers:
        """Wrap each handler so that it records call metrics."""
        kinds = {"UNARY": "unary", "CLIENT_STREAM": "client_stream", "SERVER_STREAM": "server_stream"}
        return {
            method: self._instrument_handler(
                (kinds.get(method.kind.name, "bidi_stream"), method.service, method.name), handle
            )
            for method, handle in handlers.items()
        }

    def _instrument_handler(
        self, names: tuple[str, str, str], handle: Callable[[Any], Awaitable[Any]]
    ) -> Callable[[Any], Awaitable[Any]]:
        start, end = self._started.labels(*names), _StatusCodeCounters(self._handled, names)
        took, now = self._durations.labels(*names).observe, environment.monotonic

        async def call(request: Any) -> Any:
            start.inc()
            began = now()
            try:
                answer = await handle(request)
            except RpcError as error:
                end.count(_status_code_name(error))
                took(now() - began)
                raise
            end.count("OK")
            took(now() - began)
            return answer

        return call


class _StatusCodeCounters:
    """Counts the completed calls to one gRPC method by status code."""

    def __init__(self, family: MetricFamily[Counter], names: tuple[str, str, str]) -> None:
        self._family, self._names = family, names
        self._by_code: dict[str, Counter] = {}

    def count(self, code: str) -> None:
        if code not in self._by_code:
            self._by_code[code] = self._family.labels(*self._names, code)
        self._by_code[code].inc()


def _status_code_name(error: RpcError) -> str:
    return "".join(part.capitalize() for part in error.status.name.split("_"))


def _disk_space(report: StoreReport | None) -> tuple[int, int, int]:
    """Return a store's capacity, available space and used space in bytes."""
    if report is None:
        return 0, 0, 0
    return report.stats.capacity, report.stats.available, report.stats.used_size


def _set_gauges(family: MetricFamily[Gauge], values: dict[str, int]) -> None:
    for name, value in values.items():
        family.labels(name).set(value)
