"""Renders PD's state as HTTP API responses.

Field names, field order and Go's number and time formats match PD 8.1. The current time is always passed as an
argument. These functions only format data and do not handle requests.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from datetime import UTC, datetime, timedelta
from functools import lru_cache
from typing import Any

import msgspec

from drillyard.emulator.placement.cluster import ClusterState, store_state_name
from drillyard.emulator.placement.cluster_view import region_score_v2
from drillyard.emulator.placement.heartbeat_cache import HeartbeatCache, RegionHeartbeat, StoreTotals
from drillyard.emulator.placement.operators import OperatorState, PlacementOperator
from drillyard.emulator.placement.settings import format_go_duration
from drillyard.wire import drillpb, metapb, pdpb

Json = Any
StoreFilter = Callable[[metapb.Store], bool]
GIB = float(1 << 30)
EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
OVERSIZED_MIB = 144
UNDERSIZED_MIB = 20
MIN_WEIGHT = 1e-6  # replaces a weight of 0, to avoid division by zero
_GO_ESCAPES = tuple((character.encode(), b"\\u%04x" % ord(character)) for character in "<>&\u2028\u2029")
_PLAIN_TYPES = frozenset({str, int, bool, msgspec.Raw})
ZERO_TIME = "0001-01-01T00:00:00Z"


# ---- Go's formats ----


def go_json(value: Json, *, indent: int = 2) -> bytes:
    """Encode JSON as Go does. Indented output ends with a newline, and compact output does not."""
    data = msgspec.json.encode(_whole_floats_to_ints(value))
    for character, escaped in _GO_ESCAPES:
        data = data.replace(character, escaped)
    return msgspec.json.format(data, indent=indent) + b"\n" if indent else data


def _whole_floats_to_ints(value: Json) -> Json:
    """Recursively convert whole floats to integers, because Go writes 1.0 as 1."""
    if isinstance(value, dict):
        return {key: each if type(each) in _PLAIN_TYPES else _whole_floats_to_ints(each) for key, each in value.items()}
    if isinstance(value, list):
        return [each if type(each) in _PLAIN_TYPES else _whole_floats_to_ints(each) for each in value]
    if isinstance(value, float) and value.is_integer():
        return int(value) if abs(value) < 1e21 else msgspec.Raw(repr(value))  # as in Go, the exponent has a sign
    return value


@lru_cache(maxsize=64)
def format_byte_size(size: int) -> str:
    """Format a size with up to four significant digits and a binary unit, such as 100GiB or 79.12MiB."""
    value, units = float(size), iter(("B", "KiB", "MiB", "GiB", "TiB", "PiB", "EiB"))
    unit = next(units)
    while value >= 1024 and unit != "EiB":
        value, unit = value / 1024, next(units)
    return f"{value:.4g}{unit}"


@lru_cache(maxsize=64)
def format_rfc3339(nanoseconds: int) -> str:
    """Format a Unix time as RFC 3339, without trailing zeros in the fraction."""
    seconds, part = divmod(nanoseconds, 10**9)
    text = (EPOCH + timedelta(seconds=seconds)).isoformat()[:19]
    return text + (f".{part:09d}".rstrip("0") if part else "") + "Z"


def format_go_time(nanoseconds: int) -> str:
    """Format a Unix time in Go's default format, as used in scheduling operator descriptions."""
    seconds, part = divmod(nanoseconds, 10**9)
    text = (EPOCH + timedelta(seconds=seconds)).strftime("%Y-%m-%d %H:%M:%S")
    return text + (f".{part:09d}".rstrip("0") if part else "") + " +0000 UTC"


# ---- members ----


def render_member(record: drillpb.PdMember, priority: int = 0) -> Json:
    fields: dict[str, Json] = {"name": record.name, "member_id": record.id}
    fields["peer_urls"] = list(record.peer_urls)
    if record.client_urls:
        fields["client_urls"] = list(record.client_urls)
    if priority:
        fields["leader_priority"] = priority
    for key in ("deploy_path", "binary_version", "git_hash"):
        if value := getattr(record, key):
            fields[key] = value
    return fields


def render_members(records: list[drillpb.PdMember], cluster: ClusterState, leader: drillpb.PdMember | None) -> Json:
    shown = [render_member(record, cluster.priorities.get(record.id, 0)) for record in records]
    view: dict[str, Json] = {"header": {"cluster_id": cluster.cluster_id}, "members": shown}
    if leader is not None:
        view |= {"leader": render_member(leader), "etcd_leader": render_member(leader)}
    return view


def render_leader(record: drillpb.PdMember) -> Json:
    view = render_member(record)
    return {key: view[key] for key in ("name", "member_id", "peer_urls", "client_urls") if key in view}


def render_health(records: list[drillpb.PdMember], healthy: set[int]) -> Json:
    return [
        {
            "name": record.name,
            "member_id": record.id,
            "client_urls": list(record.client_urls) or None,
            "health": record.id in healthy,
        }
        for record in records
    ]


# ---- stores ----


def render_store_meta(store: metapb.Store, last_heartbeat_ns: int, name: str) -> Json:
    """Render a store's metadata, omitting zero values as Go's `omitempty` does."""
    fields: dict[str, Json] = {
        "id": store.id,
        "address": store.address,
        "state": int(store.state),
        "labels": [{"key": label.key, "value": label.value} for label in store.labels],
        "version": store.version,
        "peer_address": store.peer_address,
        "status_address": store.status_address,
        "git_hash": store.git_hash,
        "start_timestamp": store.start_timestamp,
        "deploy_path": store.deploy_path,
        "last_heartbeat": last_heartbeat_ns,
        "physically_destroyed": store.physically_destroyed,
        "node_state": int(store.node_state),
    }
    return {key: value for key, value in fields.items() if value} | {"state_name": name}


class StoreRenderer:
    """Renders stores for the HTTP API as of one point in time."""

    def __init__(self, cluster: ClusterState, reports: HeartbeatCache, now_ns: int, down_after_ns: int) -> None:
        self._cluster = cluster
        self._reports = reports
        self._now_ns = now_ns
        self._down_after_ns = down_after_ns
        self._totals = reports.summarise("totals", cluster, lambda: reports.totals(cluster))  # key counts are not shown

    def store_state(self, store: metapb.Store) -> str:
        with_heartbeat = metapb.Store(state=store.state, last_heartbeat=self._reports.last_heartbeat_ns(store))
        return store_state_name(with_heartbeat, self._now_ns, self._down_after_ns)

    def _render_status(self, store: metapb.Store, heartbeat_ns: int) -> Json:
        report, totals = (
            self._reports.stores.get(store.id),
            self._reports.frozen_totals.get(store.id, self._totals[store.id]),
        )
        profile = self._cluster.store_records.profile(store.id)
        stats = report.stats if report is not None else None
        capacity, available = (stats.capacity, stats.available) if stats is not None else (0, 0)
        status: dict[str, Json] = {
            "capacity": format_byte_size(capacity),
            "available": format_byte_size(available),
            "used_size": format_byte_size(stats.used_size if stats is not None else 0),
            "leader_count": totals.leaders,
            "leader_weight": profile.leader_weight,
            "leader_score": totals.leaders / max(profile.leader_weight, MIN_WEIGHT),
            "leader_size": totals.leader_size,
            "region_count": totals.regions,
            "region_weight": profile.region_weight,
            "region_score": region_score_v2(capacity, available, totals.region_size)
            / max(profile.region_weight, MIN_WEIGHT),
            "region_size": totals.region_size,
        }
        if totals.learners:
            status["learner_count"] = totals.learners
        if stats is not None:
            for key in ("slow_score", "sending_snap_count", "receiving_snap_count", "is_busy"):
                if value := getattr(stats, key):
                    status[key] = value
        status["start_ts"] = format_rfc3339(store.start_timestamp * 10**9)
        status["last_heartbeat_ts"] = format_rfc3339(heartbeat_ns)
        uptime_ns = heartbeat_ns - store.start_timestamp * 10**9
        if uptime_ns > 0:
            status["uptime"] = format_go_duration(uptime_ns)
        return status

    def render_store(self, store: metapb.Store) -> Json:
        heartbeat_ns = self._reports.last_heartbeat_ns(store)
        return {
            "store": render_store_meta(store, heartbeat_ns, self.store_state(store)),
            "status": self._render_status(store, heartbeat_ns),
        }

    def render_stores(self, states: set[int] | None = None) -> Json:
        """Render the stores in `states` (0 Up, 1 Offline, 2 Tombstone). By default, only tombstones are omitted."""
        wanted = {int(metapb.Up), int(metapb.Offline)} if states is None else states
        stores = [store for _, store in sorted(self._cluster.stores.items()) if int(store.state) in wanted]
        return {"count": len(stores), "stores": [self.render_store(store) for store in stores]}


# ---- regions ----


def hex_key(key: bytes) -> str:
    return key.hex().upper()


def render_peer(record: metapb.Peer) -> Json:
    fields: dict[str, Json] = {"role_name": metapb.PeerRole.Name(record.role)}
    if record.role == metapb.Learner:
        fields["is_learner"] = True
    for key in ("id", "store_id", "role", "is_witness"):
        if value := getattr(record, key):
            fields[key] = value
    return fields


NO_REGION: Json = {
    "id": 0,
    "start_key": "",
    "end_key": "",
    "leader": {"role_name": ""},
    "cpu_usage": 0,
    "written_bytes": 0,
    "read_bytes": 0,
    "written_keys": 0,
    "read_keys": 0,
    "approximate_size": 0,
    "approximate_keys": 0,
}


def render_region(meta: metapb.Region, report: RegionHeartbeat | None, leader_peer: metapb.Peer | None) -> Json:
    return _render_region_placement(meta, report, leader_peer) | _render_region_traffic(report)


def encode_regions(metas: list[metapb.Region], cluster: ClusterState, reports: HeartbeatCache) -> list[msgspec.Raw]:
    """Return the same as `render_region` for each region, but as JSON. Parts that have not changed are reused."""
    cache: dict[int, tuple[RegionHeartbeat | None, bytes, msgspec.Raw]] = reports.summarise("json", cluster, dict)
    encoded = []
    for meta in metas:
        report, entry = reports.regions.get(meta.id), cache.get(meta.id)
        if entry is None or entry[0] is not report:
            head = (
                entry[1]
                if entry
                else msgspec.json.encode(_render_region_placement(meta, report, reports.leader_of(meta)))
            )
            whole = b"%s,%s" % (head[:-1], msgspec.json.encode(_render_region_traffic(report))[1:])
            entry = cache[meta.id] = report, head, msgspec.Raw(whole)
        encoded.append(entry[2])
    return encoded


def _render_region_placement(
    meta: metapb.Region, report: RegionHeartbeat | None, leader_peer: metapb.Peer | None
) -> Json:
    epoch = {key: value for key in ("conf_ver", "version") if (value := getattr(meta.region_epoch, key))}
    view: dict[str, Json] = {"id": meta.id, "start_key": hex_key(meta.start_key), "end_key": hex_key(meta.end_key)}
    view |= {"epoch": epoch, "peers": [render_peer(peer) for peer in meta.peers]}
    view["leader"] = {"role_name": ""} if leader_peer is None else render_peer(leader_peer)
    if report is not None and report.request.down_peers:
        view["down_peers"] = [
            {"peer": render_peer(stats.peer), "down_seconds": stats.down_seconds} for stats in report.request.down_peers
        ]
    if report is not None and report.request.pending_peers:
        view["pending_peers"] = [render_peer(peer) for peer in report.request.pending_peers]
    return view


def _render_region_traffic(report: RegionHeartbeat | None) -> Json:
    request = report.request if report is not None else pdpb.RegionHeartbeatRequest()
    return {
        "cpu_usage": request.cpu_usage,
        "written_bytes": request.bytes_written,
        "read_bytes": request.bytes_read,
        "written_keys": request.keys_written,
        "read_keys": request.keys_read,
        "approximate_size": report.size_mib if report is not None else 0,
        "approximate_keys": request.approximate_keys,
    }


def render_regions(views: list[Json]) -> Json:
    return {"count": len(views), "regions": views}


# Filters for the `regions/check/<name>` endpoints. They apply only to regions that have sent a heartbeat.
REGION_CHECKS: Mapping[str, Callable[[metapb.Region, RegionHeartbeat, int], bool]] = {
    "miss-peer": lambda meta, report, replicas: len(meta.peers) < replicas,
    "extra-peer": lambda meta, report, replicas: len(meta.peers) > replicas,
    "pending-peer": lambda meta, report, replicas: bool(report.request.pending_peers),
    "down-peer": lambda meta, report, replicas: bool(report.request.down_peers),
    "learner-peer": lambda meta, report, replicas: any(peer.role == metapb.Learner for peer in meta.peers),
    "empty-region": lambda meta, report, replicas: report.size_mib <= 1,
    "oversized-region": lambda meta, report, replicas: report.size_mib >= OVERSIZED_MIB,
    "undersized-region": lambda meta, report, replicas: report.size_mib <= UNDERSIZED_MIB,
}


def regions_matching_check(
    kind: str, cluster: ClusterState, reports: HeartbeatCache, replicas: int
) -> list[metapb.Region]:
    """Return the regions listed by `regions/check/<kind>`."""
    check = REGION_CHECKS[kind]

    def scan() -> list[metapb.Region]:
        known = [(meta, reports.regions.get(meta.id)) for meta in cluster.regions]
        return [meta for meta, report in known if report is not None and check(meta, report, replicas)]

    return reports.summarise((kind, replicas), cluster, scan)


def histogram(values: list[int], width: int) -> Json:
    """Build a histogram of region sizes or key counts, using buckets of the given width."""
    counts: dict[int, int] = {}
    for value in values:
        counts[value // width] = counts.get(value // width, 0) + 1
    return [
        {"start": place * width, "end": (place + 1) * width - 1, "count": counts[place]} for place in sorted(counts)
    ]


NO_STATISTICS: Json = {
    **dict.fromkeys(("count", "empty_count", "storage_size", "user_storage_size", "storage_keys"), 0),
    **dict.fromkeys(("store_leader_count", "store_peer_count", "store_leader_size", "store_leader_keys")),
    **dict.fromkeys(("store_peer_size", "store_peer_keys")),
}


def render_region_stats(cluster: ClusterState, reports: HeartbeatCache, regions: Sequence[metapb.Region]) -> Json:
    """Build the `stats/region` response for these regions. A region with no heartbeat counts as empty."""
    totals = {store_id: total for store_id, total in sorted(reports.totals(cluster, regions).items()) if total.regions}
    known = [reports.regions[region.id] for region in regions if region.id in reports.regions]
    filled = sum(1 for report in known if report.size_mib > 1)

    def per_store(pick: Callable[[StoreTotals], int], *, leading: bool) -> Json:
        return {str(store_id): pick(each) for store_id, each in totals.items() if each.leaders or not leading}

    return {
        "count": len(regions),
        "empty_count": len(regions) - filled,
        "storage_size": sum(report.size_mib for report in known),
        "user_storage_size": 0,
        "storage_keys": sum(report.request.approximate_keys for report in known),
        "store_leader_count": per_store(lambda each: each.leaders, leading=True),
        "store_peer_count": per_store(lambda each: each.regions, leading=False),
        "store_leader_size": per_store(lambda each: each.leader_size, leading=True),
        "store_leader_keys": per_store(lambda each: each.leader_keys, leading=True),
        "store_peer_size": per_store(lambda each: each.region_size, leading=False),
        "store_peer_keys": per_store(lambda each: each.keys, leading=False),
    }


def format_operator(shown: PlacementOperator) -> str:
    """Format a scheduling operator on one line, as PD does."""
    steps = ", ".join(f"{place}:{{{step.text}}}" for place, step in enumerate(shown.steps))
    version, conf_ver = shown.epoch
    started = format_go_time(shown.started_ns) if shown.started_ns else "0001-01-01 00:00:00 +0000 UTC"
    text = (
        f"{shown.desc} {{{shown.brief}}} (kind:{shown.kind.text}, region:{shown.region_id}({version}, {conf_ver}), "
        f"createAt:{format_go_time(shown.created_ns)}, startAt:{started}, currentStep:{shown.current}, "
        f"size:{shown.size}, "
        f"steps:[{steps}], timeout:[{format_go_duration(shown.timeout_ns)}])"
    )
    ends = {OperatorState.SUCCESS: " finished", OperatorState.TIMEOUT: " timeout"}
    return text + ends.get(shown.status, "")


def render_operator(shown: PlacementOperator) -> Json:
    """Render a scheduling operator as a JSON object."""
    version, conf_ver = shown.epoch
    return {
        "desc": shown.desc,
        "brief": shown.brief,
        "region_id": shown.region_id,
        "region_epoch": {"conf_ver": conf_ver, "version": version},
        "kind": int(shown.kind),
        "timeout": format_go_duration(shown.timeout_ns),
        "status": int(shown.status),
    }


def format_operator_status(shown: PlacementOperator) -> str:
    """Format a scheduling operator together with its status."""
    return f"status: {pdpb.OperatorStatus.Name(shown.status.proto_status)}, operator: {format_operator(shown)}"


def format_operator_record(done: PlacementOperator) -> str:
    return (
        f"{format_operator(done)} (finishAt:{format_go_time(done.ended_ns)}, "
        f"duration:{format_go_duration(done.duration_ns)})"
    )
