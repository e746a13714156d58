"""HTTP routes for bulk region operations: split, scatter and accelerate-schedule.

Keys are hex-encoded. An accelerate-schedule request is validated but has no effect, because the emulator already
checks every region frequently.
"""

from __future__ import annotations

from collections.abc import Sequence

from drillyard.emulator.host.http import HttpRequest, HttpResponse
from drillyard.emulator.pd import region_actions
from drillyard.emulator.pd.leadership import PdLeadership
from drillyard.emulator.pd.routes.answers import (
    V1,
    HttpRefused,
    HttpRoute,
    Routes,
    answer_json,
    answer_text,
    bad_count,
    bytes_of_hex,
    read_object,
    read_objects,
    signed_number,
)
from drillyard.emulator.placement.requests import OperatorRefused
from drillyard.emulator.placement.scatter import summary
from drillyard.emulator.placement.views import Json

RETRIES = 5


class RegionActionRoutes(Routes):
    def routes(self) -> Sequence[HttpRoute]:
        accelerate = f"{V1}/regions/accelerate-schedule"
        return (
            HttpRoute("POST", f"{V1}/regions/split", cluster_handler=self._split),
            HttpRoute("POST", f"{V1}/regions/scatter", cluster_handler=self._scatter),
            HttpRoute("POST", accelerate, cluster_handler=self._accelerate),
            HttpRoute("POST", f"{accelerate}/batch", cluster_handler=self._accelerate_many),
        )

    async def _split(self, request: HttpRequest, leadership: PdLeadership) -> HttpResponse:
        wanted = read_object(request)
        texts = wanted.get("split_keys")
        if texts is None:
            return answer_json("split_keys should be provided.", 400)
        if not isinstance(texts, list) or not all(isinstance(each, str) for each in texts):
            return answer_json("split_keys should be a list of hex-encoded keys.", 500)
        if not texts:
            return answer_json("empty split keys.", 400)
        keys = [_key(text) for text in texts]
        percentage, region_ids = await region_actions.split(leadership, keys, _retries(wanted))
        return answer_json({"processed-percentage": percentage, "regions-id": region_ids})

    async def _scatter(self, request: HttpRequest, leadership: PdLeadership) -> HttpResponse:
        wanted = read_object(request)
        start, end, group = wanted.get("start_key"), wanted.get("end_key"), wanted.get("group")
        if isinstance(start, str) and isinstance(end, str):
            region_ids = [region.id for region in self._cluster.regions.scan(_key(start), _key(end), 0)]
        else:
            given = wanted.get("regions_id")
            if not isinstance(given, list) or not all(type(each) in (int, float) and each >= 0 for each in given):
                return answer_json("regions_id is invalid", 500)
            region_ids = [int(each) for each in given]
        try:
            named = group if isinstance(group, str) else ""
            failed = await region_actions.scatter(leadership, region_ids, named, _retries(wanted))
        except OperatorRefused as refused:
            return answer_json(refused.message, 500)
        return answer_json({"processed-percentage": summary(len(region_ids) - len(failed), len(failed))})

    def _accelerate(self, request: HttpRequest, leadership: PdLeadership) -> HttpResponse:
        wanted = read_object(request)
        start, end = wanted.get("start_key"), wanted.get("end_key")
        if not isinstance(start, str) or not isinstance(end, str):
            return answer_json("start_key or end_key is not string", 400)
        _check_limit(request)
        _key(start), _key(end)
        return answer_text(f"Accelerate regions scheduling in a given range [{start},{end})")

    def _accelerate_many(self, request: HttpRequest, leadership: PdLeadership) -> HttpResponse:
        wanted = read_objects(request)
        _check_limit(request)
        ranges_shown = []
        for each in wanted:
            for name in ("start_key", "end_key"):
                if name not in each:
                    return answer_json(f"missing {name}", 400)
                if not isinstance(each[name], str):
                    return answer_json(f"bad format {name}", 400)
                _key(each[name], 400)
            ranges_shown.append(f"[{each['start_key']},{each['end_key']}), ")
        return answer_text(f"Accelerate regions scheduling in given ranges: {''.join(ranges_shown)}")


def _key(text: str, status: int = 500) -> bytes:
    try:
        return bytes_of_hex(text)
    except ValueError as error:
        raise HttpRefused(answer_json(str(error), status)) from error


def _retries(wanted: Json) -> int:
    limit = wanted.get("retry_limit")
    return int(limit) if type(limit) in (int, float) else RETRIES


def _check_limit(request: HttpRequest) -> None:
    limit = request.first("limit")
    if limit and signed_number(limit) is None:
        raise HttpRefused(bad_count(limit))
