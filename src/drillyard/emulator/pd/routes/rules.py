"""HTTP routes to read and update placement rules individually, by group or all at once.

`placement.rules` validates and orders the rules, and documents which rules affect scheduling. If placement rules are
disabled, every route returns 412, as in real PD.
"""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Sequence
from functools import partial

from msgspec.structs import replace

from drillyard.emulator.host.http import HttpRequest, HttpResponse
from drillyard.emulator.pd.leadership import PdLeadership
from drillyard.emulator.pd.routes.base import (
    V1,
    ClusterHandler,
    HandlerResult,
    HttpRefused,
    HttpRoute,
    RouteGroup,
    bad_input_response,
    decode_hex,
    field_type_error,
    json_response,
    parse_uint,
    read_list,
    read_object,
)
from drillyard.emulator.pd.routes.go_errors import format_regexp_error, unmarshal_error_message
from drillyard.emulator.placement import config
from drillyard.emulator.placement.cluster_view import RegionView
from drillyard.emulator.placement.config_schema import GoConfigField, SettingRefused
from drillyard.emulator.placement.rule_fit import fit_region, isolation_score
from drillyard.emulator.placement.rules import (
    CONTENT_ERROR_PREFIX,
    GROUP,
    PLACEMENT_RULES_KEY,
    RULE,
    PlacementRuleSet,
    RuleRefused,
    default_rule,
    find_replication_change_error,
    find_rule_error,
    parse_placement_rule,
    sync_default_rule,
)
from drillyard.emulator.placement.settings import SECOND_NS
from drillyard.emulator.placement.views import Json
from drillyard.wire import drillpb, metapb

DISABLED = "[PD:placement:ErrPlacementDisabled]placement rules feature is disabled"
NOT_FOUND = "[PD:placement:ErrRuleNotFound]rule not found"
NO_FIT: Json = {"rule": None, "peers": None, "peers-different-role": None, "isolation-score": 0, "witness-score": 0}
RuleUpdate = Callable[[PlacementRuleSet], None]


class RuleRoutes(RouteGroup):
    def routes(self) -> Sequence[HttpRoute]:
        served: tuple[tuple[str, str, ClusterHandler], ...] = (
            ("GET", "rules", lambda request, leadership: json_response(self._rule_book.sorted())),
            ("POST", "rules", self._set_rules),
            ("POST", "rules/batch", self._batch_update_rules),
            ("GET", "rules/group/{group}", self._get_group_rules),
            ("GET", "rules/region/{id}", self._get_region_rules),
            ("GET", "rules/region/{id}/detail", self._get_region_fit),
            ("GET", "rules/key/{key}", self._get_by_key),
            ("POST", "rule", self._set_rule),
            ("GET", "rule/{group}/{id}", self._get_rule),
            ("DELETE", "rule/{group}/{id}", self._delete_rule),
            ("GET", "rule_groups", lambda request, leadership: json_response(self._rule_book.all_groups())),
            ("POST", "rule_group", self._set_group),
            ("GET", "rule_group/{id}", self._get_group),
            ("DELETE", "rule_group/{id}", self._delete_group),
            ("GET", "placement-rule", self._get_bundles),
            ("POST", "placement-rule", self._set_bundles),
            ("GET", "placement-rule/{group}", self._get_bundle),
            ("POST", "placement-rule/{group}", self._set_bundle),
            ("DELETE", "placement-rule/{group}", self._delete_bundle),
        )
        return [
            HttpRoute(method, f"{V1}/config/{path}", cluster_handler=self._require_rules_enabled(handler))
            for method, path, handler in served
        ]

    def _require_rules_enabled(self, handler: ClusterHandler) -> ClusterHandler:
        def handle(request: HttpRequest, leadership: PdLeadership) -> HandlerResult:
            is_on = self._member.settings.placement_settings().enable_placement_rules
            return handler(request, leadership) if is_on else json_response(DISABLED, 412)

        return handle

    @property
    def _rule_book(self) -> PlacementRuleSet:
        return PlacementRuleSet.from_settings(self._cluster.settings, self._member.settings.persistent_settings())

    # ---- queries ----

    def _get_group_rules(self, request: HttpRequest, leadership: PdLeadership) -> HttpResponse:
        return json_response(self._rule_book.rules_in_group(request.params["group"]) or None)

    def _get_rule(self, request: HttpRequest, leadership: PdLeadership) -> HttpResponse:
        rule = self._rule_book.rules.get((request.params["group"], request.params["id"]))
        return json_response(NOT_FOUND, 404) if rule is None else json_response(rule)

    def _get_group(self, request: HttpRequest, leadership: PdLeadership) -> HttpResponse:
        group = self._rule_book.groups.get(request.params["id"])
        return json_response(group, 404 if group is None else 200)

    def _get_bundles(self, request: HttpRequest, leadership: PdLeadership) -> HttpResponse:
        book = self._rule_book
        return json_response([book.bundle(group["id"]) for group in book.all_groups()])

    def _get_bundle(self, request: HttpRequest, leadership: PdLeadership) -> HttpResponse:
        return json_response(self._rule_book.bundle(request.params["group"]))

    def _get_region_rules(self, request: HttpRequest, leadership: PdLeadership) -> HttpResponse:
        return self._region_response(
            request, lambda region: self._rule_book.rules_for_range(region.start_key, region.end_key)
        )

    # ---- updates ----

    async def _commit_rule_update(self, leadership: PdLeadership, change: RuleUpdate, done: str) -> HttpResponse:
        try:
            book = self._rule_book.with_change(change, leadership.clock.now_ns() // SECOND_NS)
        except RuleRefused as refused:
            return json_response(str(refused), refused.status)
        setting = drillpb.PdSetting(key=PLACEMENT_RULES_KEY, value=book.to_json())
        await self._submit_command(drillpb.PdCommand(setting=setting))
        return json_response(done)

    def _parse_rule(self, request: HttpRequest, given: Json, group: str = "") -> Json:
        """Parse and validate a rule from the request body. Raises `HttpRefused` if it is invalid."""
        if not isinstance(given, dict):
            raise HttpRefused(bad_input_response(unmarshal_error_message(given, "placement.Rule")))
        try:
            rule = parse_placement_rule(given)
        except SettingRefused as refused:
            raise field_type_error(request, given, refused, "Rule") from refused
        if group and rule["group_id"] not in ("", group):
            mistake = f"{CONTENT_ERROR_PREFIX} rule group {rule['group_id']} does not match group ID {group}"
            raise HttpRefused(json_response(mistake, 400))
        rule["group_id"] = rule["group_id"] or group
        stores = [
            {label.key: label.value for label in store.labels}
            for store in self._cluster.stores.values()
            if store.state != metapb.Tombstone
        ]
        key_type = config.render_section("pd-server", self._member.settings, self._cluster)["key-type"]
        if mistake := find_rule_error(rule, key_type, stores, self._member.settings.max_replicas()):
            raise HttpRefused(json_response(mistake, 400))
        return rule

    async def _set_rule(self, request: HttpRequest, leadership: PdLeadership) -> HttpResponse:
        rule = self._parse_rule(request, read_object(request, "placement.Rule"))
        await self._sync_max_replicas([rule])
        return await self._commit_rule_update(leadership, lambda book: book.put(rule), "Update rule successfully.")

    async def _set_rules(self, request: HttpRequest, leadership: PdLeadership) -> HttpResponse:
        rules = [self._parse_rule(request, each) for each in read_list(request, "[]*placement.Rule")]
        await self._sync_max_replicas(rules)

        def update_rules(book: PlacementRuleSet) -> None:
            for rule in rules:
                book.put(rule)

        return await self._commit_rule_update(leadership, update_rules, "Update rules successfully.")

    async def _sync_max_replicas(self, rules: Sequence[Json]) -> None:
        """If `rules` changes the default rule's replica count, set `max-replicas` to the same count."""
        for rule in rules:
            before = self._member.settings.persistent_settings()
            if (rule["group_id"], rule["id"]) != (GROUP, RULE) or rule["count"] == before.max_replicas:
                continue
            book, after = self._rule_book, replace(before, max_replicas=rule["count"])
            if mistake := find_replication_change_error(book, before, after):
                raise HttpRefused(json_response(mistake, 400))
            for key, value in (
                ("replication.max-replicas", json.dumps(rule["count"])),
                (PLACEMENT_RULES_KEY, sync_default_rule(book, after).to_json()),
            ):
                await self._submit_command(drillpb.PdCommand(setting=drillpb.PdSetting(key=key, value=value)))

    async def _batch_update_rules(self, request: HttpRequest, leadership: PdLeadership) -> HttpResponse:
        wanted = [each for each in read_list(request, "[]placement.RuleOp") if isinstance(each, dict)]
        added = [self._parse_rule(request, each) if each.get("action") == "add" else None for each in wanted]

        def update_rules(book: PlacementRuleSet) -> None:
            for each, rule in zip(wanted, added, strict=True):
                if rule is not None:
                    book.put(rule)
                elif each.get("action") == "del":
                    book.drop(partial(_matches_delete_op, each))

        return await self._commit_rule_update(leadership, update_rules, "Batch operations successfully.")

    async def _delete_rule(self, request: HttpRequest, leadership: PdLeadership) -> HttpResponse:
        name = (request.params["group"], request.params["id"])
        return await self._commit_rule_update(
            leadership, lambda book: book.drop(lambda *each: each == name), "Delete rule successfully."
        )

    async def _set_group(self, request: HttpRequest, leadership: PdLeadership) -> HttpResponse:
        name, index, override = _parse_rule_group(request, read_object(request, "placement.RuleGroup"), "")
        return await self._commit_rule_update(
            leadership,
            lambda book: book.put_group(name, index, override=override),
            "Update rule group successfully.",
        )

    async def _delete_group(self, request: HttpRequest, leadership: PdLeadership) -> HttpResponse:
        """Reset a rule group's settings without deleting its rules."""
        name = request.params["id"]
        return await self._commit_rule_update(
            leadership, lambda book: book.put_group(name, 0, override=False), "Delete rule group successfully."
        )

    # ---- bundles (a group and its rules) ----

    def _parse_bundle(self, request: HttpRequest, given: Json) -> RuleUpdate:
        """Parse a bundle and return a function that adds its group and rules to a `PlacementRuleSet`."""
        name, index, override = _parse_rule_group(request, given, "group_")
        rules = [self._parse_rule(request, each, name) for each in given.get("rules") or []]

        def update_rules(book: PlacementRuleSet) -> None:
            book.put_group(name, index, override=override)
            for rule in rules:
                book.put(rule)

        return update_rules

    async def _set_bundles(self, request: HttpRequest, leadership: PdLeadership) -> HttpResponse:
        """Replace all rule groups, or only the listed groups if the query has `partial`."""
        given = [each for each in read_list(request, "[]placement.GroupBundle") if isinstance(each, dict)]
        changes = [self._parse_bundle(request, each) for each in given]
        names = {each.get("group_id") for each in given}
        is_whole = "partial" not in request.query

        def update_rules(book: PlacementRuleSet) -> None:
            book.drop_groups(lambda name: is_whole or name in names)
            for put in changes:
                put(book)

        return await self._commit_rule_update(leadership, update_rules, "Update rules and groups successfully.")

    async def _set_bundle(self, request: HttpRequest, leadership: PdLeadership) -> HttpResponse:
        name, given = request.params["group"], read_object(request, "placement.GroupBundle")
        named = given.get("group_id") or name
        if named != name:
            return json_response(f"group id {named} does not match request URI {name}", 400)
        put = self._parse_bundle(request, given | {"group_id": name})

        def update_rules(book: PlacementRuleSet) -> None:
            book.drop_groups(lambda each: each == name)
            put(book)

        return await self._commit_rule_update(leadership, update_rules, "Update group and rules successfully.")

    async def _delete_bundle(self, request: HttpRequest, leadership: PdLeadership) -> HttpResponse:
        name = request.params["group"]
        try:
            pattern = re.compile(name if "regexp" in request.query else re.escape(name))
        except re.error as error:
            return json_response(f"error parsing regexp: {format_regexp_error(error)}", 500)
        is_meant = pattern.search if "regexp" in request.query else pattern.fullmatch
        return await self._commit_rule_update(
            leadership,
            lambda book: book.drop_groups(lambda each: is_meant(each) is not None),
            "Delete group and rules successfully.",
        )

    # ---- regions and keys ----

    def _region_response(self, request: HttpRequest, view: Callable[[metapb.Region], Json]) -> HttpResponse:
        """Respond with the result of calling `view` on the requested region."""
        region_id = parse_uint(request.params["id"])
        if region_id is None:
            return json_response("[PD:region:ErrRegionInvalidID]invalid region id", 400)
        region = self._cluster.regions.get(region_id)
        if region is None:
            return json_response(f"[PD:region:ErrRegionNotFound]region {region_id} not found", 404)
        return json_response(view(region))

    def _get_region_fit(self, request: HttpRequest, leadership: PdLeadership) -> HttpResponse:
        """Report which of a region's peers match the placement rule, and their isolation score."""
        cluster_view = leadership.placement.cluster_view(leadership.clock.now_ns())

        def format_fit(meta: metapb.Region) -> Json:
            found = fit_region(cluster_view.build_region_view(meta) or RegionView(meta, metapb.Peer()), cluster_view)
            counted: Json = {
                "rule": self._rule_book.sole_voter_rule or default_rule(self._member.settings.persistent_settings()),
                "peers": _format_peers(found.peers),
                "peers-different-role": _format_peers(found.learners),
                "isolation-score": isolation_score(
                    [cluster_view.stores[peer.store_id] for peer in found.peers], cluster_view
                ),
                "witness-score": 0,
            }
            applied = self._rule_book.rules_for_range(meta.start_key, meta.end_key) or [counted["rule"]]
            fits = [
                counted | {"rule": rule} if rule["role"] == "voter" else NO_FIT | {"rule": rule} for rule in applied
            ]
            return {"rule-fits": fits, "orphan-peers": _format_peers(found.orphans)}

        return self._region_response(request, format_fit)

    def _get_by_key(self, request: HttpRequest, leadership: PdLeadership) -> HttpResponse:
        try:
            key = decode_hex(request.params["key"])
        except ValueError as error:
            return json_response(f"[PD:placement:ErrKeyFormat]key should be in hex format, {error}", 400)
        return json_response(self._rule_book.rules_for_key(key))


def _matches_delete_op(wanted: Json, group: str, name: str) -> bool:
    start = wanted.get("id") or ""
    is_meant = name.startswith(start) if wanted.get("delete_by_id_prefix") else name == start
    return bool(group == wanted.get("group_id") and is_meant)


def _parse_rule_group(request: HttpRequest, given: Json, prefix: str) -> tuple[str, int, bool]:
    """Parse a rule group's ID, index and override flag from JSON fields whose names start with `prefix`."""
    structure = "GroupBundle" if prefix else "RuleGroup"
    wanted = {f"{prefix}id": "string", f"{prefix}index": "int", f"{prefix}override": "bool"}
    try:
        read = {
            name: GoConfigField(structure, name, kind).parse(given[name])
            for name, kind in wanted.items()
            if given.get(name) is not None
        }
    except SettingRefused as refused:
        raise field_type_error(request, given, refused, structure) from refused
    return read.get(f"{prefix}id", ""), read.get(f"{prefix}index", 0), read.get(f"{prefix}override", False)


def _format_peers(peers: Sequence[metapb.Peer]) -> Json:
    """Format peers as Go marshals them to JSON. An empty list becomes null."""
    shown: list[Json] = [
        {"id": peer.id, "store_id": peer.store_id} | ({"role": peer.role} if peer.role else {}) for peer in peers
    ]
    return shown or None
