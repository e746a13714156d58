"""HTTP routes for bulk region operations: split, scatter and accelerate-schedule.

Keys are hex-encoded. An accelerate-schedule request is validated but has no effect, because the emulator already
checks every region frequently.
"""

from __future__ import annotations

from collections.abc import Sequence

from drillyard.emulator.host.http import HttpRequest, HttpResponse
from drillyard.emulator.pd import region_actions
from drillyard.emulator.pd.leadership import PdLeadership
from drillyard.emulator.pd.routes.base import (
    V1,
    HttpRefused,
    HttpRoute,
    RouteGroup,
    decode_hex,
    invalid_int_response,
    json_response,
    parse_int,
    read_object,
    read_objects,
    text_response,
)
from drillyard.emulator.placement.operator_api import OperatorRefused
from drillyard.emulator.placement.scatter import success_percentage
from drillyard.emulator.placement.views import Json

RETRIES = 5


class RegionActionRoutes(RouteGroup):
    def routes(self) -> Sequence[HttpRoute]:
        accelerate = f"{V1}/regions/accelerate-schedule"
        return (
            HttpRoute("POST", f"{V1}/regions/split", cluster_handler=self._split),
            HttpRoute("POST", f"{V1}/regions/scatter", cluster_handler=self._scatter),
            HttpRoute("POST", accelerate, cluster_handler=self._accelerate_schedule),
            HttpRoute("POST", f"{accelerate}/batch", cluster_handler=self._accelerate_schedule_batch),
        )

    async def _split(self, request: HttpRequest, leadership: PdLeadership) -> HttpResponse:
        wanted = read_object(request)
        texts = wanted.get("split_keys")
        if texts is None:
            return json_response("split_keys should be provided.", 400)
        if not isinstance(texts, list) or not all(isinstance(text, str) for text in texts):
            return json_response("split_keys should be a list of hex-encoded keys.", 500)
        if not texts:
            return json_response("empty split keys.", 400)
        keys = [_parse_hex_key(text) for text in texts]
        percentage, region_ids = await region_actions.split(leadership, keys, _parse_retry_limit(wanted))
        return json_response({"processed-percentage": percentage, "regions-id": region_ids})

    async def _scatter(self, request: HttpRequest, leadership: PdLeadership) -> HttpResponse:
        wanted = read_object(request)
        start, end, group = wanted.get("start_key"), wanted.get("end_key"), wanted.get("group")
        if isinstance(start, str) and isinstance(end, str):
            region_ids = [
                region.id for region in self._cluster.regions.scan(_parse_hex_key(start), _parse_hex_key(end), 0)
            ]
        else:
            given = wanted.get("regions_id")
            if not isinstance(given, list) or not all(type(each) in (int, float) and each >= 0 for each in given):
                return json_response("regions_id is invalid", 500)
            region_ids = [int(each) for each in given]
        try:
            named = group if isinstance(group, str) else ""
            failed = await region_actions.scatter(leadership, region_ids, named, _parse_retry_limit(wanted))
        except OperatorRefused as refused:
            return json_response(refused.message, 500)
        return json_response({"processed-percentage": success_percentage(len(region_ids) - len(failed), len(failed))})

    def _accelerate_schedule(self, request: HttpRequest, leadership: PdLeadership) -> HttpResponse:
        wanted = read_object(request)
        start, end = wanted.get("start_key"), wanted.get("end_key")
        if not isinstance(start, str) or not isinstance(end, str):
            return json_response("start_key or end_key is not string", 400)
        _check_limit(request)
        _parse_hex_key(start), _parse_hex_key(end)
        return text_response(f"Accelerate regions scheduling in a given range [{start},{end})")

    def _accelerate_schedule_batch(self, request: HttpRequest, leadership: PdLeadership) -> HttpResponse:
        wanted = read_objects(request)
        _check_limit(request)
        ranges_shown = []
        for each in wanted:
            for name in ("start_key", "end_key"):
                if name not in each:
                    return json_response(f"missing {name}", 400)
                if not isinstance(each[name], str):
                    return json_response(f"bad format {name}", 400)
                _parse_hex_key(each[name], 400)
            ranges_shown.append(f"[{each['start_key']},{each['end_key']}), ")
        return text_response(f"Accelerate regions scheduling in given ranges: {''.join(ranges_shown)}")


def _parse_hex_key(text: str, status: int = 500) -> bytes:
    try:
        return decode_hex(text)
    except ValueError as error:
        raise HttpRefused(json_response(str(error), status)) from error


def _parse_retry_limit(wanted: Json) -> int:
    limit = wanted.get("retry_limit")
    return int(limit) if type(limit) in (int, float) else RETRIES


def _check_limit(request: HttpRequest) -> None:
    limit = request.query_param("limit")
    if limit and parse_int(limit) is None:
        raise HttpRefused(invalid_int_response(limit))
