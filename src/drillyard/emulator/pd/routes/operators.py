"""HTTP routes to list, create and cancel PD scheduling operators.

Unknown values in the `kind` filter are ignored, as in real PD.
"""

from __future__ import annotations

import json
from collections.abc import Sequence

from drillyard.emulator.host.http import HttpRequest, HttpResponse
from drillyard.emulator.pd.leadership import PdLeadership
from drillyard.emulator.pd.routes.base import (
    V1,
    HttpRoute,
    RouteGroup,
    invalid_uint_response,
    json_response,
    parse_uint,
    read_object,
)
from drillyard.emulator.placement import views
from drillyard.emulator.placement.operator_api import OperatorApi, OperatorRefused
from drillyard.emulator.placement.operators import CancelReason, OperatorKind

NO_OPERATOR = "[PD:operator:ErrOperatorNotFound]operator not found"
KINDS = {"admin": OperatorKind.ADMIN, "leader": OperatorKind.LEADER, "region": OperatorKind.REGION}


class OperatorRoutes(RouteGroup):
    def routes(self) -> Sequence[HttpRoute]:
        return (
            HttpRoute("GET", f"{V1}/operators", cluster_handler=self._get_operators),
            HttpRoute("POST", f"{V1}/operators", cluster_handler=self._add_operator),
            HttpRoute("DELETE", f"{V1}/operators", cluster_handler=self._remove_all),
            HttpRoute("GET", f"{V1}/operators/records", cluster_handler=self._get_records),
            HttpRoute("GET", f"{V1}/operators/{{id}}", cluster_handler=self._get_operator),
            HttpRoute("DELETE", f"{V1}/operators/{{id}}", cluster_handler=self._remove_operator),
        )

    def _get_operators(self, request: HttpRequest, leadership: PdLeadership) -> HttpResponse:
        running = list(leadership.placement.controller.running.values())
        kinds = request.query.get("kind")
        if kinds is not None:
            running = [
                operator for kind in kinds for operator in running if KINDS.get(kind, OperatorKind.NONE) & operator.kind
            ]
        if "object" in request.query:
            return json_response([views.render_operator(each) for each in running])
        return json_response([views.format_operator(each) for each in running] or (None if kinds is not None else []))

    def _get_records(self, request: HttpRequest, leadership: PdLeadership) -> HttpResponse:
        since = parse_uint(request.query_param("from", "0"))
        if since is None:
            return json_response(
                f"strconv.ParseInt: parsing {json.dumps(request.query_param('from'))}: invalid syntax", 400
            )
        # PD keeps one record per region
        last = {record.region_id: record for record in leadership.placement.controller.records}
        ended = [operator for operator in last.values() if operator.ended_ns >= since * 10**9]
        return (
            json_response([views.format_operator_record(each) for each in ended])
            if ended
            else json_response(NO_OPERATOR, 500)
        )

    def _get_operator(self, request: HttpRequest, leadership: PdLeadership) -> HttpResponse:
        region_id = parse_uint(request.params["id"])
        if region_id is None:
            return invalid_uint_response(request.params["id"])
        found = leadership.placement.controller.latest_operator(region_id, leadership.clock.now_ns())
        return json_response(NO_OPERATOR, 500) if found is None else json_response(views.format_operator_status(found))

    def _add_operator(self, request: HttpRequest, leadership: PdLeadership) -> HttpResponse:
        try:
            answer = OperatorApi.from_placement(leadership.placement, leadership.clock.now_ns()).add(
                read_object(request)
            )
        except OperatorRefused as refused:
            return json_response(refused.message, refused.status)
        finally:
            leadership.flush_output()
        return json_response("The operator is created." if answer is None else answer)

    def _remove_operator(self, request: HttpRequest, leadership: PdLeadership) -> HttpResponse:
        region_id = parse_uint(request.params["id"])
        if region_id is None:
            return invalid_uint_response(request.params["id"])
        is_removed = leadership.placement.controller.cancel(
            region_id, CancelReason.ADMIN_STOP, leadership.clock.now_ns()
        )
        leadership.flush_output()
        return json_response("The pending operator is canceled.") if is_removed else json_response(NO_OPERATOR, 500)

    def _remove_all(self, request: HttpRequest, leadership: PdLeadership) -> HttpResponse:
        leadership.placement.controller.cancel_all(CancelReason.ADMIN_STOP, leadership.clock.now_ns())
        leadership.flush_output()
        return json_response("All pending operators are canceled.")
