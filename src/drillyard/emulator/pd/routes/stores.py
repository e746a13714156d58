"""HTTP routes to inspect and remove stores, and to set their state, labels, weights and limits.

A malformed store ID is an input error, and an unknown ID returns real PD's "not found" error. This module validates
only the request format. `placement.stores` decides whether a change is allowed.
"""

from __future__ import annotations

import json
import re
from collections.abc import Sequence

from drillyard.emulator.host.http import HttpRequest, HttpResponse
from drillyard.emulator.pd.leadership import PdLeadership
from drillyard.emulator.pd.member import PdMember
from drillyard.emulator.pd.routes.base import (
    V1,
    HttpRefused,
    HttpRoute,
    RouteGroup,
    bad_input_response,
    invalid_int_response,
    invalid_uint_message,
    json_response,
    parse_int,
    parse_store_id,
    parse_uint,
    read_object,
    read_string,
    read_string_map,
)
from drillyard.emulator.pd.routes.go_errors import format_regexp_error, unmarshal_error_details
from drillyard.emulator.placement import config, views
from drillyard.emulator.placement.config_schema import GoConfigField, SettingRefused
from drillyard.emulator.placement.outcomes import CommandOutcome
from drillyard.emulator.placement.store_removal import FOREVER_S
from drillyard.emulator.placement.stores import find_label_format_error, find_strict_label_error, merged_labels
from drillyard.emulator.placement.views import Json
from drillyard.wire import drillpb, metapb

STORE_STATES = {"up", "disconnected", "down", "offline", "tombstone"}
NOT_FOUND, REMOVED = "[PD:core:ErrStoreNotFound]", "[PD:core:ErrStoreRemoved]"
LIMIT_TYPES = ("add-peer", "remove-peer")


class StoreRoutes(RouteGroup):
    def __init__(self, member: PdMember) -> None:
        super().__init__(member)
        self._scenes = {kind: {"Idle": 100, "Low": 50, "Normal": 32, "High": 12} for kind in LIMIT_TYPES}

    def routes(self) -> Sequence[HttpRoute]:
        return (
            HttpRoute("GET", f"{V1}/stores", cluster_handler=self._get_stores),
            HttpRoute("DELETE", f"{V1}/stores/remove-tombstone", cluster_handler=self._remove_tombstones),
            HttpRoute("GET", f"{V1}/stores/limit", cluster_handler=self._get_limits),
            HttpRoute("POST", f"{V1}/stores/limit", cluster_handler=self._set_limits),
            HttpRoute("GET", f"{V1}/stores/limit/scene", cluster_handler=self._get_store_limit_scene),
            HttpRoute("POST", f"{V1}/stores/limit/scene", cluster_handler=self._set_store_limit_scene),
            HttpRoute("GET", f"{V1}/stores/progress", cluster_handler=self._get_removal_progress),
            HttpRoute("GET", f"{V1}/stores/check", cluster_handler=self._get_stores_in_state),
            HttpRoute("GET", f"{V1}/store/{{id}}", cluster_handler=self._get_store),
            HttpRoute("DELETE", f"{V1}/store/{{id}}", cluster_handler=self._remove_store),
            HttpRoute("POST", f"{V1}/store/{{id}}/state", cluster_handler=self._set_state),
            HttpRoute("POST", f"{V1}/store/{{id}}/label", cluster_handler=self._set_labels),
            HttpRoute("DELETE", f"{V1}/store/{{id}}/label", cluster_handler=self._delete_label),
            HttpRoute("POST", f"{V1}/store/{{id}}/weight", cluster_handler=self._set_weight),
            HttpRoute("POST", f"{V1}/store/{{id}}/limit", cluster_handler=self._set_limit),
            HttpRoute("GET", f"{V1}/labels", cluster_handler=self._get_labels),
            HttpRoute("GET", f"{V1}/labels/stores", cluster_handler=self._get_stores_by_label),
        )

    # ---- queries ----

    def _store_views(self, leadership: PdLeadership) -> views.StoreRenderer:
        settings = self._member.settings
        return views.StoreRenderer(
            self._cluster, leadership.heartbeat_cache, leadership.clock.now_ns(), settings.max_store_down_time_ns()
        )

    def _get_stores(self, request: HttpRequest, leadership: PdLeadership) -> HttpResponse:
        asked = request.query.get("state")
        if asked is None:
            return json_response(self._store_views(leadership).render_stores())
        for state in asked:
            if parse_int(state) is None:
                return json_response(f"strconv.Atoi: parsing {json.dumps(state)}: invalid syntax", 500)
            if not 0 <= int(state) <= metapb.Tombstone:
                return json_response(f"unknown StoreState: {int(state)}", 500)
        return json_response(self._store_views(leadership).render_stores({int(state) for state in asked}))

    def _get_store(self, request: HttpRequest, leadership: PdLeadership) -> HttpResponse:
        store_id = parse_store_id(request)
        store = self._cluster.stores.get(store_id)
        if store is None:
            return json_response(f"{NOT_FOUND}store {store_id} not found", 404)
        return json_response(self._store_views(leadership).render_store(store))

    def _get_stores_in_state(self, request: HttpRequest, leadership: PdLeadership) -> HttpResponse:
        wanted = {state.lower() for state in request.query.get("state", []) if state}
        if unknown := wanted - STORE_STATES:
            return json_response(f"unknown StoreState: {unknown.pop()}", 400)
        shown = self._store_views(leadership)
        return self._filtered_stores_response(
            leadership, lambda store: not wanted or shown.store_state(store).lower() in wanted
        )

    def _filtered_stores_response(self, leadership: PdLeadership, is_wanted: views.StoreFilter) -> HttpResponse:
        shown = self._store_views(leadership)
        kept = [store for _, store in sorted(self._cluster.stores.items()) if is_wanted(store)]
        return json_response({"count": len(kept), "stores": [shown.render_store(store) for store in kept]})

    def _get_labels(self, request: HttpRequest, leadership: PdLeadership) -> HttpResponse:
        pairs = {(label.key, label.value) for store in self._cluster.stores.values() for label in store.labels}
        return json_response([{"key": key, "value": value} for key, value in sorted(pairs)] or None)

    def _get_stores_by_label(self, request: HttpRequest, leadership: PdLeadership) -> HttpResponse:
        try:
            patterns = [re.compile(f"(?i){request.query_param(name)}") for name in ("name", "value")]
        except re.error as error:
            return json_response(f"error parsing regexp: {format_regexp_error(error)}", 500)

        def is_wanted(store: metapb.Store) -> bool:
            return any(patterns[0].search(label.key) and patterns[1].search(label.value) for label in store.labels)

        return self._filtered_stores_response(leadership, is_wanted)

    def _get_removal_progress(self, request: HttpRequest, leadership: PdLeadership) -> HttpResponse:
        """Report the progress of store removals. The Preparing state is too brief in the emulator to be reported."""
        known = leadership.store_removals.progress()
        if asked := request.query_param("id"):
            store_id = parse_uint(asked)
            if store_id is None:
                return bad_input_response(invalid_uint_message(asked), {"Func": "ParseUint", "Num": asked, "Err": {}})
            chosen, named = (
                {key: each for key, each in known.items() if key == store_id},
                f"the given store ID: {asked}",
            )
        elif action := request.query_param("action"):
            chosen, named = known if "removing".startswith(action) else {}, f"the action: {action}"
        else:
            return json_response("need query parameters", 400)
        if not chosen:
            return json_response(f"[PD:progress:ErrProgressNotFound]no progress found for {named}", 404)
        count = len(chosen)
        view: dict[str, Json] = {"action": "removing"}
        if asked:
            view["store_id"] = store_id
        view["progress"] = sum(each.fraction for each in chosen.values()) / count
        view["current_speed"] = sum(each.speed for each in chosen.values()) / count
        view["left_seconds"] = min(FOREVER_S, sum(each.left_s / count for each in chosen.values()))
        return json_response(view)

    # ---- removing and reinstating stores ----

    async def _remove_store(self, request: HttpRequest, leadership: PdLeadership) -> HttpResponse:
        outcome = await self._submit_removal(parse_store_id(request), is_destroyed="force" in request.query)
        return _outcome_response(outcome, "The store is set as Offline.")

    async def _submit_removal(self, store_id: int, *, is_destroyed: bool) -> CommandOutcome:
        removal = drillpb.PdStoreRemoval(
            store_id=store_id, physically_destroyed=is_destroyed, replicas=self._member.settings.max_replicas()
        )
        return await self._submit_command(drillpb.PdCommand(remove_store=removal))

    async def _set_state(self, request: HttpRequest, leadership: PdLeadership) -> HttpResponse:
        store_id, state = parse_store_id(request), request.query_param("state")
        if state.lower() == "up":
            outcome = await self._submit_command(drillpb.PdCommand(raise_store=store_id))
        elif state.lower() == "offline":
            outcome = await self._submit_removal(store_id, is_destroyed=False)
        else:
            return json_response(f"invalid state {state}", 400)
        return _outcome_response(outcome, "The store's state is updated.")

    async def _remove_tombstones(self, request: HttpRequest, leadership: PdLeadership) -> HttpResponse:
        dead = [store.id for store in self._cluster.stores.values() if store.state == metapb.Tombstone]
        outcomes = {each: await self._submit_command(drillpb.PdCommand(forget_store=each)) for each in sorted(dead)}
        kept = [str(store_id) for store_id, outcome in outcomes.items() if outcome.refusal is not None]
        if kept:
            return json_response(f"failed stores: {', '.join(kept)}", 500)
        return json_response("Remove tombstone successfully.")

    # ---- labels ----

    async def _set_labels(self, request: HttpRequest, leadership: PdLeadership) -> HttpResponse:
        store_id = parse_store_id(request)
        labels = _parse_labels(read_string_map(request))
        store = self._require_store(store_id)
        if "force" not in request.query:
            labels = merged_labels(store.labels, labels)
        return await self._save_labels(store_id, labels, "The store's label is updated.")

    async def _delete_label(self, request: HttpRequest, leadership: PdLeadership) -> HttpResponse:
        store_id, key = parse_store_id(request), read_string(request)
        if mistake := find_label_format_error([metapb.StoreLabel(key=key)]):
            return bad_input_response(mistake)
        store = self._require_store(store_id)
        labels = [label for label in store.labels if label.key != key]
        if len(labels) == len(store.labels):
            return json_response(f"the label key {key} does not exist", 500)
        return await self._save_labels(store_id, labels, f"The label {key} is deleted for store {store_id}.")

    async def _save_labels(self, store_id: int, labels: list[metapb.StoreLabel], done: str) -> HttpResponse:
        if mistake := self._validate_strict_labels(labels):
            return json_response(mistake, 500)
        wanted = drillpb.PdStoreLabels(store_id=store_id, labels=labels)
        return _outcome_response(await self._submit_command(drillpb.PdCommand(label_store=wanted)), done, failure=500)

    def _validate_strict_labels(self, labels: list[metapb.StoreLabel]) -> str:
        settings = self._member.settings.placement_settings()
        return find_strict_label_error(labels, settings.location_labels) if settings.strictly_match_label else ""

    def _require_store(self, store_id: int) -> metapb.Store:
        store = self._cluster.stores.get(store_id)
        if store is None:
            message = f"[PD:cluster:ErrInvalidStoreID]invalid store id {store_id}, not found"
            raise HttpRefused(json_response(message, 500))
        return store

    # ---- weight and limits ----

    async def _set_weight(self, request: HttpRequest, leadership: PdLeadership) -> HttpResponse:
        store_id, wanted = parse_store_id(request), read_object(request)
        for kind in ("leader", "region"):
            if kind not in wanted:
                return json_response(f"{kind} weight unset", 400)
        for kind in ("leader", "region"):
            if not _is_number(wanted[kind]) or wanted[kind] < 0:
                return json_response(f"bad format {kind} weight", 400)
        weight = drillpb.PdStoreWeight(store_id=store_id, leader=wanted["leader"], region=wanted["region"])
        outcome = await self._submit_command(drillpb.PdCommand(weigh_store=weight))
        return _outcome_response(outcome, "The store's weight is updated.", failure=500)

    def _get_limits(self, request: HttpRequest, leadership: PdLeadership) -> HttpResponse:
        flag = request.query_param("include_tombstone")
        if flag and flag not in ("1", "t", "T", "TRUE", "true", "True", "0", "f", "F", "FALSE", "false", "False"):
            return json_response(f"strconv.ParseBool: parsing {json.dumps(flag)}: invalid syntax", 400)
        limits = config.store_limits(self._cluster)
        return json_response({str(store_id): limits[store_id] for store_id in sorted(limits)})

    def _get_store_limit_scene(self, request: HttpRequest, leadership: PdLeadership) -> HttpResponse:
        """Return the store limit for each load level. These limits have no effect, which is also real PD's default."""
        return json_response(self._scenes[_parse_limit_type(request)])

    def _set_store_limit_scene(self, request: HttpRequest, leadership: PdLeadership) -> HttpResponse:
        kind = _parse_limit_type(request)
        wanted = read_object(request, "storelimit.Scene")
        changed = dict(self._scenes[kind])
        for key, value in wanted.items():
            name = next((name for name in changed if name.lower() == key.lower()), "")
            if not name or value is None:
                continue
            try:
                changed[name] = GoConfigField("Scene", name, "int").parse(value)
            except SettingRefused as refused:
                data = unmarshal_error_details(request.body, key, value, refused.kind, "Scene") | {"Field": name}
                return bad_input_response(str(refused), data)
        self._scenes[kind] = changed
        return json_response("Set store limit scene successfully.")

    async def _set_limit(self, request: HttpRequest, leadership: PdLeadership) -> HttpResponse:
        store_id = parse_store_id(request)
        if store_id not in self._cluster.stores:
            return json_response(f"{NOT_FOUND}store {store_id} not found", 500)
        limit = _parse_store_limit(request)
        limit.store_id = store_id
        if await self._try_set_ttl_limit(request, limit, [store_id]):
            return json_response("The store's limit is updated.")
        return _outcome_response(
            await self._submit_command(drillpb.PdCommand(limit_store=limit)), "The store's limit is updated."
        )

    async def _set_limits(self, request: HttpRequest, leadership: PdLeadership) -> HttpResponse:
        limit, labels = _parse_store_limit(request), read_object(request).get("labels")
        wanted: set[tuple[str, str]] | None = None
        if labels is not None:
            if not isinstance(labels, dict):
                return bad_input_response("labels must be an object")
            if not all(isinstance(value, str) for value in labels.values()):
                return bad_input_response("label values must be strings")
            wanted = {(label.key, label.value) for label in _parse_labels(labels)}
        if labels is None and await self._try_set_ttl_limit(request, limit, list(self._cluster.stores)):
            return json_response("Set store limit successfully.")
        if labels is None:
            self._member.default_store_limits |= dict.fromkeys(_limit_types(limit), limit.rate)
        for store in list(self._cluster.stores.values()):
            has_it = wanted is None or any((label.key, label.value) in wanted for label in store.labels)
            if store.state != metapb.Tombstone and has_it:
                limit.store_id = store.id
                await self._submit_command(drillpb.PdCommand(limit_store=limit))
        return json_response("Set store limit successfully.")

    async def _try_set_ttl_limit(
        self, request: HttpRequest, limit: drillpb.PdStoreLimit, store_ids: Sequence[int]
    ) -> bool:
        """Save the limit as a temporary setting if the request has a positive `ttlSecond`. Return True if saved.

        Temporary store limits have no effect in the emulator. Only the permanent limits throttle scheduling.
        """
        text = request.query_param("ttlSecond")
        span_s = parse_int(text) if text else 0
        if span_s is None:
            raise HttpRefused(invalid_int_response(text))
        if span_s > 0:
            values = {f"{kind}-{store_id}": limit.rate for kind in _limit_types(limit) for store_id in store_ids}
            await self._save_ttl_settings(values, span_s)
        return span_s > 0


def _limit_types(limit: drillpb.PdStoreLimit) -> list[str]:
    return [kind for kind, is_meant in zip(LIMIT_TYPES, (limit.add_peer, limit.remove_peer), strict=True) if is_meant]


def _outcome_response(outcome: CommandOutcome, done: str, failure: int = 400) -> HttpResponse:
    if outcome.refusal is None:
        return json_response(done)
    message = outcome.refusal.message
    if failure == 400:
        failure = 404 if message.startswith(NOT_FOUND) else 410 if message.startswith(REMOVED) else 400
    return json_response(message, failure)


def _parse_labels(wanted: dict[str, str]) -> list[metapb.StoreLabel]:
    """Convert a JSON object to store labels. Raises `HttpRefused` if a label is malformed."""
    labels = [metapb.StoreLabel(key=key, value=value) for key, value in wanted.items()]
    if mistake := find_label_format_error(labels):
        raise HttpRefused(bad_input_response(mistake))
    return labels


def _parse_store_limit(request: HttpRequest) -> drillpb.PdStoreLimit:
    """Parse a store limit's rate and types from the request body. Raises `HttpRefused` if they are invalid."""
    wanted = read_object(request)
    if "rate" not in wanted:
        raise HttpRefused(json_response("rate unset", 400))
    if not _is_number(wanted["rate"]) or wanted["rate"] <= 0:
        raise HttpRefused(json_response("invalid rate which should be larger than 0", 400))
    kind = wanted.get("type")
    if kind is not None and not isinstance(kind, str):
        raise HttpRefused(json_response("bad format type", 400))
    if kind and kind not in LIMIT_TYPES:
        raise HttpRefused(json_response("unknown type", 400))
    kinds = LIMIT_TYPES if kind is None else (kind or LIMIT_TYPES[0],)
    return drillpb.PdStoreLimit(rate=wanted["rate"], add_peer="add-peer" in kinds, remove_peer="remove-peer" in kinds)


def _is_number(value: Json) -> bool:
    return isinstance(value, int | float) and not isinstance(value, bool)


def _parse_limit_type(request: HttpRequest) -> str:
    kind = request.query_param("type", LIMIT_TYPES[0])
    if kind not in LIMIT_TYPES:
        raise HttpRefused(json_response("unknown type", 400))
    return kind
