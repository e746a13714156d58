"""HTTP routes for hot regions, store load and the /trend report.

Store rates come from each store's last heartbeat, and peer rates come from `placement.hotspots`. The hot region
history is not recorded, so it is always empty. Query rates are always 0, because emulated stores do not report them.
"""

from __future__ import annotations

import json
from collections import Counter
from collections.abc import Iterable, Sequence
from functools import partial

from drillyard.emulator.host.http import HttpRequest, HttpResponse
from drillyard.emulator.pd.leadership import PdLeadership
from drillyard.emulator.pd.routes.base import V1, HttpRoute, RouteGroup, json_response, parse_int, parse_uint
from drillyard.emulator.pd.routes.go_errors import InvalidJson, parse_json
from drillyard.emulator.placement import views
from drillyard.emulator.placement.heartbeat_cache import StoreReport
from drillyard.emulator.placement.hotspots import HotPeer
from drillyard.emulator.placement.operators import PlacementOperator
from drillyard.emulator.placement.steps import AddLearner, RemovePeer, TransferLeaderStep
from drillyard.emulator.placement.views import Json
from drillyard.wire import metapb

ZERO_TIME_S = -62135596800  # Go's zero time


class HotspotRoutes(RouteGroup):
    def routes(self) -> Sequence[HttpRoute]:
        return (
            *(
                HttpRoute("GET", f"{V1}/hotspot/regions/{kind}", cluster_handler=partial(self._get_regions, kind))
                for kind in ("write", "read")
            ),
            HttpRoute("GET", f"{V1}/hotspot/regions/history", cluster_handler=self._get_history),
            HttpRoute("GET", f"{V1}/hotspot/stores", cluster_handler=self._get_stores),
            HttpRoute("GET", f"{V1}/hotspot/buckets", cluster_handler=lambda request, leadership: json_response({})),
            HttpRoute("GET", f"{V1}/trend", cluster_handler=self._get_trend),
        )

    # ---- peers ----

    def _hot_peers_by_store(self, kind: str, leadership: PdLeadership) -> dict[int, list[HotPeer]]:
        return leadership.hot_peers[kind].hot_peers_by_store(
            self._member.settings.placement_settings().hot_region_cache_hits_threshold
        )

    def _get_regions(self, kind: str, request: HttpRequest, leadership: PdLeadership) -> HttpResponse:
        asked: set[int] = set()
        for text in request.query.get("store_id", []):
            store_id = parse_uint(text)
            if store_id is None:
                return json_response(f"invalid store id: {text}", 400)
            if store_id not in self._cluster.stores:
                return json_response(f"[PD:core:ErrStoreNotFound]store {store_id} not found", 500)
            asked.add(store_id)
        hot = self._hot_peers_by_store(kind, leadership)
        shown = [
            store_id
            for store_id, store in sorted(self._cluster.stores.items())
            if store.state != metapb.Tombstone and store_id in leadership.heartbeat_cache.stores
        ]
        views_of = {
            role: {
                str(store_id): self._format_store_stats(leadership, kind, role, hot.get(store_id, []), store_id)
                for store_id in shown
                if not asked or store_id in asked
            }
            for role in ("as_peer", "as_leader")
        }
        return json_response(views_of)

    def _format_store_stats(
        self, leadership: PdLeadership, kind: str, role: str, peers: list[HotPeer], store_id: int
    ) -> Json:
        if role == "as_leader":
            peers = [peer for peer in peers if peer.is_leader]
        flow = (sum(peer.byte_rate for peer in peers), sum(peer.key_rate for peer in peers))
        # A store does not report leader writes separately, so add up the writes of the hot regions that it leads.
        own = (
            flow
            if (kind, role) == ("write", "as_leader")
            else store_rates(leadership.heartbeat_cache.stores.get(store_id), kind)
        )
        return {
            "store_bytes": own[0],
            "store_keys": own[1],
            "store_query": 0,
            "total_flow_bytes": flow[0],
            "total_flow_keys": flow[1],
            "total_flow_query": 0,
            "regions_count": len(peers),
            "statistics": [self._format_peer_stats(leadership, peer) for peer in peers],
        }

    def _format_peer_stats(self, leadership: PdLeadership, peer: HotPeer) -> Json:
        region = self._cluster.regions.get(peer.region_id)
        roles = {each.store_id: each.role for each in region.peers} if region is not None else {}
        report = leadership.heartbeat_cache.regions.get(peer.region_id)
        reported_s = report.request.interval.end_timestamp if report is not None else 0
        return {
            "store_id": peer.store_id,
            "stores": list(peer.stores),
            "is_leader": peer.is_leader,
            "is_learner": roles.get(peer.store_id) == metapb.Learner,
            "region_id": peer.region_id,
            "hot_degree": peer.degree,
            "flow_bytes": peer.byte_rate,
            "flow_keys": peer.key_rate,
            "flow_query": 0,
            "anti_count": peer.patience,
            "last_update_time": views.format_rfc3339(reported_s * 10**9) if reported_s else views.ZERO_TIME,
        }

    def _get_history(self, request: HttpRequest, leadership: PdLeadership) -> HttpResponse:
        try:
            parse_json(request.body)
        except InvalidJson as error:
            return json_response(error.mistake.message, 400)
        return json_response({"history_hot_region": None})

    # ---- stores ----

    def _get_stores(self, request: HttpRequest, leadership: PdLeadership) -> HttpResponse:
        reports = sorted(leadership.heartbeat_cache.stores.items())
        view: dict[str, Json] = {}
        for place, dimension in enumerate(("bytes", "keys")):
            for kind in ("write", "read"):
                rates = {str(store_id): store_rates(report, kind)[place] for store_id, report in reports}
                view[f"{dimension}-{kind}-rate"] = rates
        for kind in ("write", "read"):
            view[f"query-{kind}-rate"] = {str(store_id): 0 for store_id, _ in reports}
        return json_response({name: rates for name, rates in view.items() if rates})

    def _get_trend(self, request: HttpRequest, leadership: PdLeadership) -> HttpResponse:
        shown = views.StoreRenderer(
            self._cluster,
            leadership.heartbeat_cache,
            leadership.clock.now_ns(),
            self._member.settings.max_store_down_time_ns(),
        )
        written, read = self._hot_peers_by_store("write", leadership), self._hot_peers_by_store("read", leadership)
        stores: list[Json] = []
        for store_id, store in sorted(self._cluster.stores.items()):
            report, status = leadership.heartbeat_cache.stores.get(store_id), shown.render_store(store)["status"]
            leaders = [peer for peer in read.get(store_id, []) if peer.is_leader]
            view: dict[str, Json] = {
                "id": store_id,
                "address": store.address,
                "state_name": shown.store_state(store),
                "capacity": report.stats.capacity if report is not None else 0,
                "available": report.stats.available if report is not None else 0,
                "region_count": status["region_count"],
                "leader_count": status["leader_count"],
            }
            view |= {key: status[key] for key in ("start_ts", "last_heartbeat_ts", "uptime") if key in status}
            view |= _format_hot_flow("write", written.get(store_id, [])) | _format_hot_flow("read", leaders)
            stores.append(view)
        since = request.query_param("from")
        since_s = parse_int(since) if since else ZERO_TIME_S
        if since_s is None:
            return json_response(f"strconv.ParseInt: parsing {json.dumps(since)}: invalid syntax", 400)
        # PD keeps one record per region
        last = {record.region_id: record for record in leadership.placement.controller.records}
        entries = _count_moves(operator for operator in last.values() if operator.ended_ns >= since_s * 10**9)
        history = {"start": since_s, "end": leadership.clock.now_ns() // 10**9, "entries": entries}
        return json_response({"stores": stores, "history": history})


def store_rates(report: StoreReport | None, kind: str) -> tuple[float, float]:
    """Return a store's bytes per second and keys per second, based on its last heartbeat."""
    if report is None:
        return 0.0, 0.0
    stats = report.stats
    seconds = stats.interval.end_timestamp - stats.interval.start_timestamp
    if seconds <= 0:
        return 0.0, 0.0
    amounts = (stats.bytes_written, stats.keys_written) if kind == "write" else (stats.bytes_read, stats.keys_read)
    return amounts[0] / seconds, amounts[1] / seconds


def _format_hot_flow(kind: str, peers: list[HotPeer]) -> dict[str, Json]:
    flows = [peer.byte_rate for peer in peers]
    return {f"hot_{kind}_flow": sum(flows), f"hot_{kind}_region_flows": flows or None}


def _count_moves(ended: Iterable[PlacementOperator]) -> list[Json]:
    """Count how many leaders and regions the finished scheduling operators moved between each pair of stores."""
    moves: Counter[tuple[int, int, str]] = Counter()
    for operator in ended:
        moves.update(
            (step.source, step.target, "leader") for step in operator.steps if isinstance(step, TransferLeaderStep)
        )
        added = [step.store_id for step in operator.steps if isinstance(step, AddLearner)]
        removed = [step.store_id for step in operator.steps if isinstance(step, RemovePeer)]
        moves.update((old, new, "region") for old, new in zip(removed, added, strict=False))
    return [{"from": old, "to": new, "kind": kind, "count": count} for (old, new, kind), count in sorted(moves.items())]
