"""HTTP routes for GC safe points and the minimum resolved timestamp.

Safe points protect old MVCC versions from garbage collection. Both the GC safe point and the service safe points are
replicated. Resolved timestamps come from store reports to the current leader. Emulated stores send no such reports,
so the minimum stays at its initial value.
"""

from __future__ import annotations

from collections.abc import Sequence

from drillyard.emulator.host.http import HttpRequest, HttpResponse
from drillyard.emulator.pd.leadership import PdLeadership
from drillyard.emulator.pd.routes.base import (
    V1,
    HttpRefused,
    HttpRoute,
    RouteGroup,
    invalid_uint_response,
    json_response,
    parse_uint,
)
from drillyard.emulator.placement.safe_points import GC_WORKER
from drillyard.emulator.placement.views import Json
from drillyard.wire import drillpb, metapb

UNKNOWN_TS = (1 << 64) - 1


class SafePointRoutes(RouteGroup):
    def routes(self) -> Sequence[HttpRoute]:
        return (
            HttpRoute("GET", f"{V1}/gc/safepoint", self._get_safe_points),
            HttpRoute("DELETE", f"{V1}/gc/safepoint/{{service}}", self._delete_safe_point),
            HttpRoute("GET", f"{V1}/min-resolved-ts", cluster_handler=self._get_min_resolved_ts),
            HttpRoute("GET", f"{V1}/min-resolved-ts/{{id}}", cluster_handler=self._get_store_min_resolved_ts),
        )

    def _get_safe_points(self, request: HttpRequest) -> HttpResponse:
        points = self._cluster.safe_points()
        known = points.service_safe_points
        services = [
            {"service_id": each.service_id, "expired_at": each.expired_at, "safe_point": each.safe_point}
            for each in known
        ]
        view: Json = {"service_gc_safe_points": services}
        now_s = self._member.clock.now_ns() // 10**9
        lowest = min((each.safe_point for each in known if each.expired_at > now_s), default=0)
        if lowest:
            view["min_service_gc_safe_point"] = lowest
        return json_response(view | {"gc_safe_point": points.gc_safe_point})

    async def _delete_safe_point(self, request: HttpRequest) -> HttpResponse:
        service = request.params["service"]
        if service == GC_WORKER:
            return json_response("cannot remove service safe point of gc_worker", 500)
        await self._submit_command(drillpb.PdCommand(remove_service_safe_point=service))
        return json_response("Delete service GC safepoint successfully.")

    def _store_resolved_ts(self, store_id: int, leadership: PdLeadership) -> int:
        store = self._cluster.stores.get(store_id)
        leads = any(report.leader.store_id == store_id for report in leadership.heartbeat_cache.regions.values())
        is_asked = store is not None and store.state != metapb.Tombstone and leads
        return leadership.heartbeat_cache.resolved_ts.get(store_id, 0) if is_asked else UNKNOWN_TS

    def _get_min_resolved_ts(self, request: HttpRequest, leadership: PdLeadership) -> HttpResponse:
        known = [self._store_resolved_ts(store, leadership) for store in self._cluster.stores]
        lowest = min((each for each in known if each != UNKNOWN_TS), default=0)
        lowest = leadership.heartbeat_cache.min_resolved_ts = max(lowest, leadership.heartbeat_cache.min_resolved_ts)
        stores = None
        if scope := request.query_param("scope"):
            asked = [str(each) for each in sorted(self._cluster.stores)] if scope == "cluster" else scope.split(",")
            for each in asked:
                if parse_uint(each) is None:
                    raise HttpRefused(invalid_uint_response(each))
            stores = {each: self._store_resolved_ts(int(each), leadership) for each in asked}
            lowest = lowest if scope == "cluster" else min(stores.values())
        view = {"is_real_time": True, "min_resolved_ts": lowest, "persist_interval": "1s"}
        return json_response({**view, "stores_min_resolved_ts": stores})

    def _get_store_min_resolved_ts(self, request: HttpRequest, leadership: PdLeadership) -> HttpResponse:
        store_id = parse_uint(request.params["id"])
        if store_id is None:
            return invalid_uint_response(request.params["id"])
        view = {
            "is_real_time": True,
            "min_resolved_ts": self._store_resolved_ts(store_id, leadership),
            "persist_interval": "1s",
        }
        return json_response({**view, "stores_min_resolved_ts": None})
