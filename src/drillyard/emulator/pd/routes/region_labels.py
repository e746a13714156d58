"""HTTP routes to manage region label rules and look up a region's labels."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from urllib.parse import unquote

from drillyard.emulator.host.http import HttpRequest, HttpResponse
from drillyard.emulator.pd.leadership import PdLeadership
from drillyard.emulator.pd.routes.base import (
    V1,
    HttpRefused,
    HttpRoute,
    RouteGroup,
    bad_input_response,
    field_type_error,
    invalid_uint_response,
    json_response,
    parse_uint,
    read_object,
    read_string_list,
    text_response,
)
from drillyard.emulator.placement.config_schema import SettingRefused
from drillyard.emulator.placement.region_labels import (
    LABEL_RULES_KEY,
    labels_for_region,
    load_label_rules,
    parse_label_rule,
    updated_rules_json,
)
from drillyard.emulator.placement.views import Json
from drillyard.wire import drillpb

SECOND_NS = 10**9


class RegionLabelRoutes(RouteGroup):
    def routes(self) -> Sequence[HttpRoute]:
        rules = f"{V1}/config/region-label"
        region = f"{V1}/region/id/{{id}}"
        return (
            HttpRoute("GET", f"{rules}/rules", cluster_handler=self._get_rules),
            HttpRoute("PATCH", f"{rules}/rules", cluster_handler=self._patch_rules),
            HttpRoute("GET", f"{rules}/rules/ids", cluster_handler=self._get_rules_by_ids),
            HttpRoute("POST", f"{rules}/rule", cluster_handler=self._set_rule),
            HttpRoute("GET", f"{rules}/rule/{{id}}", cluster_handler=self._get_rule),
            HttpRoute("DELETE", f"{rules}/rule/{{id}}", cluster_handler=self._delete_rule),
            HttpRoute("GET", f"{region}/labels", cluster_handler=self._get_labels),
            HttpRoute("GET", f"{region}/label/{{key}}", cluster_handler=self._get_label),
        )

    def _rules(self, leadership: PdLeadership) -> dict[str, Json]:
        keyspaces = [each.id for each in self._cluster.keyspaces.range()]
        return load_label_rules(self._cluster.settings, keyspaces, leadership.clock.now_ns() // SECOND_NS)

    def _get_rules(self, request: HttpRequest, leadership: PdLeadership) -> HttpResponse:
        return json_response(list(self._rules(leadership).values()))

    def _get_rules_by_ids(self, request: HttpRequest, leadership: PdLeadership) -> HttpResponse:
        rules = self._rules(leadership)
        return json_response([rules[name] for name in read_string_list(request) if name in rules])

    def _get_rule(self, request: HttpRequest, leadership: PdLeadership) -> HttpResponse:
        rule = self._rules(leadership).get(unquote(request.params["id"]))
        return json_response(rule, 200 if rule is not None else 404)

    # ---- updates ----

    def _parse_rule(self, request: HttpRequest, leadership: PdLeadership, given: dict[str, Json]) -> Json:
        try:
            return parse_label_rule(given, leadership.clock.now_ns() // SECOND_NS)
        except SettingRefused as refused:
            if refused.kind:
                raise field_type_error(request, given, refused, "LabelRule") from refused
            raise HttpRefused(json_response(str(refused), 400)) from refused

    async def _save_rules(self, sets: Sequence[Json], deletes: Sequence[str]) -> None:
        kept = updated_rules_json(self._cluster.settings, sets, deletes)
        await self._submit_command(drillpb.PdCommand(setting=drillpb.PdSetting(key=LABEL_RULES_KEY, value=kept)))

    async def _set_rule(self, request: HttpRequest, leadership: PdLeadership) -> HttpResponse:
        rule = self._parse_rule(request, leadership, read_object(request, "labeler.LabelRule"))
        await self._save_rules([rule], ())
        return json_response("Update region label rule successfully.")

    async def _delete_rule(self, request: HttpRequest, leadership: PdLeadership) -> HttpResponse:
        name = unquote(request.params["id"])
        if name not in self._rules(leadership):
            return json_response(f"[PD:region:ErrRegionRuleNotFound]region label rule not found for id {name}", 404)
        await self._save_rules((), [name])
        return text_response("Delete rule successfully.")

    async def _patch_rules(self, request: HttpRequest, leadership: PdLeadership) -> HttpResponse:
        wanted = read_object(request, "labeler.LabelRulePatch")
        sets, deletes = wanted.get("sets") or [], wanted.get("deletes") or []
        if not isinstance(sets, list) or not all(isinstance(each, dict) for each in sets):
            return bad_input_response("json: cannot unmarshal sets into Go value of type []*labeler.LabelRule")
        if not isinstance(deletes, list) or not all(isinstance(delete, str) for delete in deletes):
            return bad_input_response("json: cannot unmarshal deletes into Go value of type []string")
        await self._save_rules([self._parse_rule(request, leadership, each) for each in sets], deletes)
        return json_response("Update region label rules successfully.")

    # ---- regions ----

    def _get_labels(self, request: HttpRequest, leadership: PdLeadership) -> HttpResponse:
        return self._labels_response(
            request, leadership, lambda labels: [{"key": key, "value": value} for key, value in labels.items()]
        )

    def _get_label(self, request: HttpRequest, leadership: PdLeadership) -> HttpResponse:
        return self._labels_response(request, leadership, lambda labels: labels.get(request.params["key"], ""))

    def _labels_response(
        self, request: HttpRequest, leadership: PdLeadership, view: Callable[[dict[str, str]], Json]
    ) -> HttpResponse:
        """Respond with the requested region's labels, formatted by `view`."""
        region_id = parse_uint(request.params["id"])
        if region_id is None:
            return invalid_uint_response(request.params["id"])
        region = self._cluster.regions.get(region_id)
        if region is None:
            return json_response(None, 404)
        return json_response(view(labels_for_region(self._rules(leadership), region)))
