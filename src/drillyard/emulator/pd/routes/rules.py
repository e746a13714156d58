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
from drillyard.emulator.pd.routes.answers import (
    V1,
    Answer,
    ClusterHandler,
    HttpRefused,
    HttpRoute,
    Routes,
    answer_json,
    bad_input,
    bytes_of_hex,
    number,
    read_list,
    read_object,
    refused_field,
)
from drillyard.emulator.pd.routes.go import regexp_mistake, wrong_kind
from drillyard.emulator.placement import config
from drillyard.emulator.placement.cluster_view import RegionView
from drillyard.emulator.placement.fit import fit, isolation
from drillyard.emulator.placement.rules import (
    CONTENT,
    GROUP,
    KEPT_AS,
    RULE,
    RuleBook,
    RuleRefused,
    default_rule,
    following,
    mistake_in,
    read_rule,
    replication_mistake,
)
from drillyard.emulator.placement.sections import SettingLocation, SettingRefused
from drillyard.emulator.placement.settings import SECOND_NS
from drillyard.emulator.placement.views import Json
from drillyard.wire import drillpb, metapb

DISABLED = "[PD:placement:ErrPlacementDisabled]placement rules feature is disabled"
NOT_FOUND = "[PD:placement:ErrRuleNotFound]rule not found"
NO_FIT: Json = {"rule": None, "peers": None, "peers-different-role": None, "isolation-score": 0, "witness-score": 0}
Change = Callable[[RuleBook], None]


class RuleRoutes(Routes):
    def routes(self) -> Sequence[HttpRoute]:
        served: tuple[tuple[str, str, ClusterHandler], ...] = (
            ("GET", "rules", lambda request, leadership: answer_json(self._book.sorted())),
            ("POST", "rules", self._set_rules),
            ("POST", "rules/batch", self._change_many),
            ("GET", "rules/group/{group}", self._get_rules_of_group),
            ("GET", "rules/region/{id}", self._get_rules_of_region),
            ("GET", "rules/region/{id}/detail", self._get_fit),
            ("GET", "rules/key/{key}", self._get_by_key),
            ("POST", "rule", self._set_rule),
            ("GET", "rule/{group}/{id}", self._get_rule),
            ("DELETE", "rule/{group}/{id}", self._delete_rule),
            ("GET", "rule_groups", lambda request, leadership: answer_json(self._book.all_groups())),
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
            HttpRoute(method, f"{V1}/config/{path}", cluster_handler=self._ruled(handler))
            for method, path, handler in served
        ]

    def _ruled(self, handler: ClusterHandler) -> ClusterHandler:
        def answer(request: HttpRequest, leadership: PdLeadership) -> Answer:
            is_on = self._member.settings.placing().enable_placement_rules
            return handler(request, leadership) if is_on else answer_json(DISABLED, 412)

        return answer

    @property
    def _book(self) -> RuleBook:
        return RuleBook.of(self._cluster.settings, self._member.settings.agreed())

    # ---- queries ----

    def _get_rules_of_group(self, request: HttpRequest, leadership: PdLeadership) -> HttpResponse:
        return answer_json(self._book.of_group(request.params["group"]) or None)

    def _get_rule(self, request: HttpRequest, leadership: PdLeadership) -> HttpResponse:
        rule = self._book.rules.get((request.params["group"], request.params["id"]))
        return answer_json(NOT_FOUND, 404) if rule is None else answer_json(rule)

    def _get_group(self, request: HttpRequest, leadership: PdLeadership) -> HttpResponse:
        group = self._book.groups.get(request.params["id"])
        return answer_json(group, 404 if group is None else 200)

    def _get_bundles(self, request: HttpRequest, leadership: PdLeadership) -> HttpResponse:
        book = self._book
        return answer_json([book.bundle(group["id"]) for group in book.all_groups()])

    def _get_bundle(self, request: HttpRequest, leadership: PdLeadership) -> HttpResponse:
        return answer_json(self._book.bundle(request.params["group"]))

    def _get_rules_of_region(self, request: HttpRequest, leadership: PdLeadership) -> HttpResponse:
        return self._of_region(request, lambda region: self._book.applied_to(region.start_key, region.end_key))

    # ---- updates ----

    async def _change(self, leadership: PdLeadership, change: Change, done: str) -> HttpResponse:
        try:
            book = self._book.changed(change, leadership.clock.now_ns() // SECOND_NS)
        except RuleRefused as refused:
            return answer_json(str(refused), refused.status)
        setting = drillpb.PdSetting(key=KEPT_AS, value=book.to_json())
        await self._settle(drillpb.PdCommand(setting=setting))
        return answer_json(done)

    def _read(self, request: HttpRequest, given: Json, group: str = "") -> Json:
        """Parse and validate a rule from the request body. Raises `HttpRefused` if it is invalid."""
        if not isinstance(given, dict):
            raise HttpRefused(bad_input(wrong_kind(given, "placement.Rule")))
        try:
            rule = read_rule(given)
        except SettingRefused as refused:
            raise refused_field(request, given, refused, "Rule") from refused
        if group and rule["group_id"] not in ("", group):
            mistake = f"{CONTENT} rule group {rule['group_id']} does not match group ID {group}"
            raise HttpRefused(answer_json(mistake, 400))
        rule["group_id"] = rule["group_id"] or group
        stores = [
            {label.key: label.value for label in store.labels}
            for store in self._cluster.stores.values()
            if store.state != metapb.Tombstone
        ]
        key_type = config.section("pd-server", self._member.settings, self._cluster)["key-type"]
        if mistake := mistake_in(rule, key_type, stores, self._member.settings.replicas()):
            raise HttpRefused(answer_json(mistake, 400))
        return rule

    async def _set_rule(self, request: HttpRequest, leadership: PdLeadership) -> HttpResponse:
        rule = self._read(request, read_object(request, "placement.Rule"))
        await self._follow([rule])
        return await self._change(leadership, lambda book: book.put(rule), "Update rule successfully.")

    async def _set_rules(self, request: HttpRequest, leadership: PdLeadership) -> HttpResponse:
        rules = [self._read(request, each) for each in read_list(request, "[]*placement.Rule")]
        await self._follow(rules)

        def change(book: RuleBook) -> None:
            for rule in rules:
                book.put(rule)

        return await self._change(leadership, change, "Update rules successfully.")

    async def _follow(self, rules: Sequence[Json]) -> None:
        """Update `max-replicas` to match if `rules` changes the default rule's replica count."""
        for rule in rules:
            before = self._member.settings.agreed()
            if (rule["group_id"], rule["id"]) != (GROUP, RULE) or rule["count"] == before.max_replicas:
                continue
            book, after = self._book, replace(before, max_replicas=rule["count"])
            if mistake := replication_mistake(book, before, after):
                raise HttpRefused(answer_json(mistake, 400))
            for key, value in (
                ("replication.max-replicas", json.dumps(rule["count"])),
                (KEPT_AS, following(book, after).to_json()),
            ):
                await self._settle(drillpb.PdCommand(setting=drillpb.PdSetting(key=key, value=value)))

    async def _change_many(self, request: HttpRequest, leadership: PdLeadership) -> HttpResponse:
        wanted = [each for each in read_list(request, "[]placement.RuleOp") if isinstance(each, dict)]
        added = [self._read(request, each) if each.get("action") == "add" else None for each in wanted]

        def change(book: RuleBook) -> None:
            for each, rule in zip(wanted, added, strict=True):
                if rule is not None:
                    book.put(rule)
                elif each.get("action") == "del":
                    book.drop(partial(_is_deleted, each))

        return await self._change(leadership, change, "Batch operations successfully.")

    async def _delete_rule(self, request: HttpRequest, leadership: PdLeadership) -> HttpResponse:
        name = (request.params["group"], request.params["id"])
        return await self._change(
            leadership, lambda book: book.drop(lambda *each: each == name), "Delete rule successfully."
        )

    async def _set_group(self, request: HttpRequest, leadership: PdLeadership) -> HttpResponse:
        name, index, override = _group_of(request, read_object(request, "placement.RuleGroup"), "")
        return await self._change(
            leadership,
            lambda book: book.put_group(name, index, override=override),
            "Update rule group successfully.",
        )

    async def _delete_group(self, request: HttpRequest, leadership: PdLeadership) -> HttpResponse:
        """Reset a rule group's settings without deleting its rules."""
        name = request.params["id"]
        return await self._change(
            leadership, lambda book: book.put_group(name, 0, override=False), "Delete rule group successfully."
        )

    # ---- bundles (a group and its rules) ----

    def _put_bundle(self, request: HttpRequest, given: Json) -> Change:
        """Parse a bundle and return a function that adds its group and rules to a `RuleBook`."""
        name, index, override = _group_of(request, given, "group_")
        rules = [self._read(request, each, name) for each in given.get("rules") or []]

        def change(book: RuleBook) -> None:
            book.put_group(name, index, override=override)
            for rule in rules:
                book.put(rule)

        return change

    async def _set_bundles(self, request: HttpRequest, leadership: PdLeadership) -> HttpResponse:
        """Replace all rule groups, or only the listed groups if the query has `partial`."""
        given = [each for each in read_list(request, "[]placement.GroupBundle") if isinstance(each, dict)]
        changes = [self._put_bundle(request, each) for each in given]
        names = {each.get("group_id") for each in given}
        is_whole = "partial" not in request.query

        def change(book: RuleBook) -> None:
            book.drop_groups(lambda name: is_whole or name in names)
            for put in changes:
                put(book)

        return await self._change(leadership, change, "Update rules and groups successfully.")

    async def _set_bundle(self, request: HttpRequest, leadership: PdLeadership) -> HttpResponse:
        name, given = request.params["group"], read_object(request, "placement.GroupBundle")
        named = given.get("group_id") or name
        if named != name:
            return answer_json(f"group id {named} does not match request URI {name}", 400)
        put = self._put_bundle(request, given | {"group_id": name})

        def change(book: RuleBook) -> None:
            book.drop_groups(lambda each: each == name)
            put(book)

        return await self._change(leadership, change, "Update group and rules successfully.")

    async def _delete_bundle(self, request: HttpRequest, leadership: PdLeadership) -> HttpResponse:
        name = request.params["group"]
        try:
            pattern = re.compile(name if "regexp" in request.query else re.escape(name))
        except re.error as error:
            return answer_json(f"error parsing regexp: {regexp_mistake(error)}", 500)
        is_meant = pattern.search if "regexp" in request.query else pattern.fullmatch
        return await self._change(
            leadership,
            lambda book: book.drop_groups(lambda each: is_meant(each) is not None),
            "Delete group and rules successfully.",
        )

    # ---- regions and keys ----

    def _of_region(self, request: HttpRequest, view: Callable[[metapb.Region], Json]) -> HttpResponse:
        """Respond with the result of calling `view` on the requested region."""
        region_id = number(request.params["id"])
        if region_id is None:
            return answer_json("[PD:region:ErrRegionInvalidID]invalid region id", 400)
        region = self._cluster.regions.get(region_id)
        if region is None:
            return answer_json(f"[PD:region:ErrRegionNotFound]region {region_id} not found", 404)
        return answer_json(view(region))

    def _get_fit(self, request: HttpRequest, leadership: PdLeadership) -> HttpResponse:
        """Report which of a region's peers match the placement rule, and their isolation score."""
        cluster_view = leadership.placement.cluster_view(leadership.clock.now_ns())

        def view(meta: metapb.Region) -> Json:
            found = fit(cluster_view.view_of(meta) or RegionView(meta, metapb.Peer()), cluster_view)
            counted: Json = {
                "rule": self._book.alone or default_rule(self._member.settings.agreed()),
                "peers": _peers(found.peers),
                "peers-different-role": _peers(found.loose),
                "isolation-score": isolation(
                    [cluster_view.stores[peer.store_id] for peer in found.peers], cluster_view
                ),
                "witness-score": 0,
            }
            applied = self._book.applied_to(meta.start_key, meta.end_key) or [counted["rule"]]
            fits = [
                counted | {"rule": rule} if rule["role"] == "voter" else NO_FIT | {"rule": rule} for rule in applied
            ]
            return {"rule-fits": fits, "orphan-peers": _peers(found.orphans)}

        return self._of_region(request, view)

    def _get_by_key(self, request: HttpRequest, leadership: PdLeadership) -> HttpResponse:
        try:
            key = bytes_of_hex(request.params["key"])
        except ValueError as error:
            return answer_json(f"[PD:placement:ErrKeyFormat]key should be in hex format, {error}", 400)
        return answer_json(self._book.at(key))


def _is_deleted(wanted: Json, group: str, name: str) -> bool:
    start = wanted.get("id") or ""
    is_meant = name.startswith(start) if wanted.get("delete_by_id_prefix") else name == start
    return bool(group == wanted.get("group_id") and is_meant)


def _group_of(request: HttpRequest, given: Json, prefix: str) -> tuple[str, int, bool]:
    """Parse a rule group's ID, index and override flag from JSON fields whose names start with `prefix`."""
    structure = "GroupBundle" if prefix else "RuleGroup"
    wanted = {f"{prefix}id": "string", f"{prefix}index": "int", f"{prefix}override": "bool"}
    try:
        read = {
            name: SettingLocation(structure, name, kind).read(given[name])
            for name, kind in wanted.items()
            if given.get(name) is not None
        }
    except SettingRefused as refused:
        raise refused_field(request, given, refused, structure) from refused
    return read.get(f"{prefix}id", ""), read.get(f"{prefix}index", 0), read.get(f"{prefix}override", False)


def _peers(peers: Sequence[metapb.Peer]) -> Json:
    """Format peers as Go marshals them to JSON. An empty list becomes null."""
    shown: list[Json] = [
        {"id": peer.id, "store_id": peer.store_id} | ({"role": peer.role} if peer.role else {}) for peer in peers
    ]
    return shown or None
