"""HTTP routes to manage region label rules and look up a region's labels."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from urllib.parse import unquote

from drillyard.emulator.host.http import HttpRequest, HttpResponse
from drillyard.emulator.pd.leadership import PdLeadership
from drillyard.emulator.pd.routes.answers import (
    V1,
    HttpRefused,
    HttpRoute,
    Routes,
    answer_json,
    answer_text,
    bad_input,
    bad_number,
    number,
    read_object,
    read_texts,
    refused_field,
)
from drillyard.emulator.placement.region_labels import KEPT_AS, changed, labels_of, read_rule, rules_of
from drillyard.emulator.placement.sections import SettingRefused
from drillyard.emulator.placement.views import Json
from drillyard.wire import drillpb

SECOND_NS = 10**9


class RegionLabelRoutes(Routes):
    def routes(self) -> Sequence[HttpRoute]:
        rules = f"{V1}/config/region-label"
        region = f"{V1}/region/id/{{id}}"
        return (
            HttpRoute("GET", f"{rules}/rules", cluster_handler=self._get_rules),
            HttpRoute("PATCH", f"{rules}/rules", cluster_handler=self._change_rules),
            HttpRoute("GET", f"{rules}/rules/ids", cluster_handler=self._get_some),
            HttpRoute("POST", f"{rules}/rule", cluster_handler=self._set_rule),
            HttpRoute("GET", f"{rules}/rule/{{id}}", cluster_handler=self._get_rule),
            HttpRoute("DELETE", f"{rules}/rule/{{id}}", cluster_handler=self._delete_rule),
            HttpRoute("GET", f"{region}/labels", cluster_handler=self._get_labels),
            HttpRoute("GET", f"{region}/label/{{key}}", cluster_handler=self._get_label),
        )

    def _rules(self, leadership: PdLeadership) -> dict[str, Json]:
        keyspaces = [each.id for each in self._cluster.keyspaces.range()]
        return rules_of(self._cluster.settings, keyspaces, leadership.clock.now_ns() // SECOND_NS)

    def _get_rules(self, request: HttpRequest, leadership: PdLeadership) -> HttpResponse:
        return answer_json(list(self._rules(leadership).values()))

    def _get_some(self, request: HttpRequest, leadership: PdLeadership) -> HttpResponse:
        rules = self._rules(leadership)
        return answer_json([rules[name] for name in read_texts(request) if name in rules])

    def _get_rule(self, request: HttpRequest, leadership: PdLeadership) -> HttpResponse:
        rule = self._rules(leadership).get(unquote(request.params["id"]))
        return answer_json(rule, 200 if rule is not None else 404)

    # ---- updates ----

    def _read(self, request: HttpRequest, leadership: PdLeadership, given: dict[str, Json]) -> Json:
        try:
            return read_rule(given, leadership.clock.now_ns() // SECOND_NS)
        except SettingRefused as refused:
            if refused.kind:
                raise refused_field(request, given, refused, "LabelRule") from refused
            raise HttpRefused(answer_json(str(refused), 400)) from refused

    async def _keep(self, sets: Sequence[Json], deletes: Sequence[str]) -> None:
        kept = changed(self._cluster.settings, sets, deletes)
        await self._settle(drillpb.PdCommand(setting=drillpb.PdSetting(key=KEPT_AS, value=kept)))

    async def _set_rule(self, request: HttpRequest, leadership: PdLeadership) -> HttpResponse:
        rule = self._read(request, leadership, read_object(request, "labeler.LabelRule"))
        await self._keep([rule], ())
        return answer_json("Update region label rule successfully.")

    async def _delete_rule(self, request: HttpRequest, leadership: PdLeadership) -> HttpResponse:
        name = unquote(request.params["id"])
        if name not in self._rules(leadership):
            return answer_json(f"[PD:region:ErrRegionRuleNotFound]region label rule not found for id {name}", 404)
        await self._keep((), [name])
        return answer_text("Delete rule successfully.")

    async def _change_rules(self, request: HttpRequest, leadership: PdLeadership) -> HttpResponse:
        wanted = read_object(request, "labeler.LabelRulePatch")
        sets, deletes = wanted.get("sets") or [], wanted.get("deletes") or []
        if not isinstance(sets, list) or not all(isinstance(each, dict) for each in sets):
            return bad_input("json: cannot unmarshal sets into Go value of type []*labeler.LabelRule")
        if not isinstance(deletes, list) or not all(isinstance(each, str) for each in deletes):
            return bad_input("json: cannot unmarshal deletes into Go value of type []string")
        await self._keep([self._read(request, leadership, each) for each in sets], deletes)
        return answer_json("Update region label rules successfully.")

    # ---- regions ----

    def _get_labels(self, request: HttpRequest, leadership: PdLeadership) -> HttpResponse:
        return self._answer(
            request, leadership, lambda labels: [{"key": key, "value": value} for key, value in labels.items()]
        )

    def _get_label(self, request: HttpRequest, leadership: PdLeadership) -> HttpResponse:
        return self._answer(request, leadership, lambda labels: labels.get(request.params["key"], ""))

    def _answer(
        self, request: HttpRequest, leadership: PdLeadership, view: Callable[[dict[str, str]], Json]
    ) -> HttpResponse:
        """Respond with the requested region's labels, formatted by `view`."""
        region_id = number(request.params["id"])
        if region_id is None:
            return bad_number(request.params["id"])
        region = self._cluster.regions.get(region_id)
        if region is None:
            return answer_json(None, 404)
        return answer_json(view(labels_of(self._rules(leadership), region)))
