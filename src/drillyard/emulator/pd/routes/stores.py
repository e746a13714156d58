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
from drillyard.emulator.pd.routes.answers import (
    V1,
    HttpRefused,
    HttpRoute,
    Routes,
    answer_json,
    bad_count,
    bad_input,
    not_a_number,
    number,
    read_object,
    read_text,
    read_texts_by_name,
    signed_number,
    store_id_of,
)
from drillyard.emulator.pd.routes.go import regexp_mistake, wrong_field
from drillyard.emulator.placement import config, views
from drillyard.emulator.placement.departures import FOREVER_S
from drillyard.emulator.placement.outcomes import CommandOutcome
from drillyard.emulator.placement.sections import SettingLocation, SettingRefused
from drillyard.emulator.placement.stores import label_mistake, merged_labels, strict_mistake
from drillyard.emulator.placement.views import Json
from drillyard.wire import drillpb, metapb

STORE_STATES = {"up", "disconnected", "down", "offline", "tombstone"}
NOT_FOUND, REMOVED = "[PD:core:ErrStoreNotFound]", "[PD:core:ErrStoreRemoved]"
LIMITS = ("add-peer", "remove-peer")


class StoreRoutes(Routes):
    def __init__(self, member: PdMember) -> None:
        super().__init__(member)
        self._scenes = {kind: {"Idle": 100, "Low": 50, "Normal": 32, "High": 12} for kind in LIMITS}

    def routes(self) -> Sequence[HttpRoute]:
        return (
            HttpRoute("GET", f"{V1}/stores", cluster_handler=self._get_stores),
            HttpRoute("DELETE", f"{V1}/stores/remove-tombstone", cluster_handler=self._remove_tombstones),
            HttpRoute("GET", f"{V1}/stores/limit", cluster_handler=self._get_limits),
            HttpRoute("POST", f"{V1}/stores/limit", cluster_handler=self._set_limits),
            HttpRoute("GET", f"{V1}/stores/limit/scene", cluster_handler=self._get_scene),
            HttpRoute("POST", f"{V1}/stores/limit/scene", cluster_handler=self._set_scene),
            HttpRoute("GET", f"{V1}/stores/progress", cluster_handler=self._get_progress),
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

    def _stores(self, leadership: PdLeadership) -> views.StoreViews:
        settings = self._member.settings
        return views.StoreViews(self._cluster, leadership.reports, leadership.clock.now_ns(), settings.down_after_ns())

    def _get_stores(self, request: HttpRequest, leadership: PdLeadership) -> HttpResponse:
        asked = request.query.get("state")
        if asked is None:
            return answer_json(self._stores(leadership).all())
        for state in asked:
            if signed_number(state) is None:
                return answer_json(f"strconv.Atoi: parsing {json.dumps(state)}: invalid syntax", 500)
            if not 0 <= int(state) <= metapb.Tombstone:
                return answer_json(f"unknown StoreState: {int(state)}", 500)
        return answer_json(self._stores(leadership).all({int(state) for state in asked}))

    def _get_store(self, request: HttpRequest, leadership: PdLeadership) -> HttpResponse:
        store_id = store_id_of(request)
        store = self._cluster.stores.get(store_id)
        if store is None:
            return answer_json(f"{NOT_FOUND}store {store_id} not found", 404)
        return answer_json(self._stores(leadership).one(store))

    def _get_stores_in_state(self, request: HttpRequest, leadership: PdLeadership) -> HttpResponse:
        wanted = {state.lower() for state in request.query.get("state", []) if state}
        if unknown := wanted - STORE_STATES:
            return answer_json(f"unknown StoreState: {unknown.pop()}", 400)
        shown = self._stores(leadership)
        return self._some(leadership, lambda store: not wanted or shown.state_of(store).lower() in wanted)

    def _some(self, leadership: PdLeadership, is_wanted: views.StoreFilter) -> HttpResponse:
        shown = self._stores(leadership)
        kept = [store for _, store in sorted(self._cluster.stores.items()) if is_wanted(store)]
        return answer_json({"count": len(kept), "stores": [shown.one(store) for store in kept]})

    def _get_labels(self, request: HttpRequest, leadership: PdLeadership) -> HttpResponse:
        pairs = {(label.key, label.value) for store in self._cluster.stores.values() for label in store.labels}
        return answer_json([{"key": key, "value": value} for key, value in sorted(pairs)] or None)

    def _get_stores_by_label(self, request: HttpRequest, leadership: PdLeadership) -> HttpResponse:
        try:
            patterns = [re.compile(f"(?i){request.first(name)}") for name in ("name", "value")]
        except re.error as error:
            return answer_json(f"error parsing regexp: {regexp_mistake(error)}", 500)

        def is_wanted(store: metapb.Store) -> bool:
            return any(patterns[0].search(label.key) and patterns[1].search(label.value) for label in store.labels)

        return self._some(leadership, is_wanted)

    def _get_progress(self, request: HttpRequest, leadership: PdLeadership) -> HttpResponse:
        """Report the progress of store removals. The Preparing state is too brief in the emulator to be reported."""
        known = leadership.departures.progress()
        if asked := request.first("id"):
            store_id = number(asked)
            if store_id is None:
                return bad_input(not_a_number(asked), {"Func": "ParseUint", "Num": asked, "Err": {}})
            chosen, named = (
                {key: each for key, each in known.items() if key == store_id},
                f"the given store ID: {asked}",
            )
        elif action := request.first("action"):
            chosen, named = known if "removing".startswith(action) else {}, f"the action: {action}"
        else:
            return answer_json("need query parameters", 400)
        if not chosen:
            return answer_json(f"[PD:progress:ErrProgressNotFound]no progress found for {named}", 404)
        count = len(chosen)
        view: dict[str, Json] = {"action": "removing"}
        if asked:
            view["store_id"] = store_id
        view["progress"] = sum(each.fraction for each in chosen.values()) / count
        view["current_speed"] = sum(each.speed for each in chosen.values()) / count
        view["left_seconds"] = min(FOREVER_S, sum(each.left_s / count for each in chosen.values()))
        return answer_json(view)

    # ---- removing and reinstating stores ----

    async def _remove_store(self, request: HttpRequest, leadership: PdLeadership) -> HttpResponse:
        outcome = await self._remove(store_id_of(request), is_destroyed="force" in request.query)
        return _answer(outcome, "The store is set as Offline.")

    async def _remove(self, store_id: int, *, is_destroyed: bool) -> CommandOutcome:
        removal = drillpb.PdStoreRemoval(
            store_id=store_id, physically_destroyed=is_destroyed, replicas=self._member.settings.replicas()
        )
        return await self._settle(drillpb.PdCommand(remove_store=removal))

    async def _set_state(self, request: HttpRequest, leadership: PdLeadership) -> HttpResponse:
        store_id, state = store_id_of(request), request.first("state")
        if state.lower() == "up":
            outcome = await self._settle(drillpb.PdCommand(raise_store=store_id))
        elif state.lower() == "offline":
            outcome = await self._remove(store_id, is_destroyed=False)
        else:
            return answer_json(f"invalid state {state}", 400)
        return _answer(outcome, "The store's state is updated.")

    async def _remove_tombstones(self, request: HttpRequest, leadership: PdLeadership) -> HttpResponse:
        dead = [store.id for store in self._cluster.stores.values() if store.state == metapb.Tombstone]
        outcomes = {each: await self._settle(drillpb.PdCommand(forget_store=each)) for each in sorted(dead)}
        kept = [str(store_id) for store_id, outcome in outcomes.items() if outcome.refusal is not None]
        if kept:
            return answer_json(f"failed stores: {', '.join(kept)}", 500)
        return answer_json("Remove tombstone successfully.")

    # ---- labels ----

    async def _set_labels(self, request: HttpRequest, leadership: PdLeadership) -> HttpResponse:
        store_id = store_id_of(request)
        labels = _labels_of(read_texts_by_name(request))
        store = self._known(store_id)
        if "force" not in request.query:
            labels = merged_labels(store.labels, labels)
        return await self._label(store_id, labels, "The store's label is updated.")

    async def _delete_label(self, request: HttpRequest, leadership: PdLeadership) -> HttpResponse:
        store_id, key = store_id_of(request), read_text(request)
        if mistake := label_mistake([metapb.StoreLabel(key=key)]):
            return bad_input(mistake)
        store = self._known(store_id)
        labels = [label for label in store.labels if label.key != key]
        if len(labels) == len(store.labels):
            return answer_json(f"the label key {key} does not exist", 500)
        return await self._label(store_id, labels, f"The label {key} is deleted for store {store_id}.")

    async def _label(self, store_id: int, labels: list[metapb.StoreLabel], done: str) -> HttpResponse:
        if mistake := self._strict_mistake(labels):
            return answer_json(mistake, 500)
        wanted = drillpb.PdStoreLabels(store_id=store_id, labels=labels)
        return _answer(await self._settle(drillpb.PdCommand(label_store=wanted)), done, failure=500)

    def _strict_mistake(self, labels: list[metapb.StoreLabel]) -> str:
        placing = self._member.settings.placing()
        return strict_mistake(labels, placing.location_labels) if placing.strictly_match_label else ""

    def _known(self, store_id: int) -> metapb.Store:
        store = self._cluster.stores.get(store_id)
        if store is None:
            message = f"[PD:cluster:ErrInvalidStoreID]invalid store id {store_id}, not found"
            raise HttpRefused(answer_json(message, 500))
        return store

    # ---- weight and limits ----

    async def _set_weight(self, request: HttpRequest, leadership: PdLeadership) -> HttpResponse:
        store_id, wanted = store_id_of(request), read_object(request)
        for kind in ("leader", "region"):
            if kind not in wanted:
                return answer_json(f"{kind} weight unset", 400)
        for kind in ("leader", "region"):
            if not _is_number(wanted[kind]) or wanted[kind] < 0:
                return answer_json(f"bad format {kind} weight", 400)
        weight = drillpb.PdStoreWeight(store_id=store_id, leader=wanted["leader"], region=wanted["region"])
        outcome = await self._settle(drillpb.PdCommand(weigh_store=weight))
        return _answer(outcome, "The store's weight is updated.", failure=500)

    def _get_limits(self, request: HttpRequest, leadership: PdLeadership) -> HttpResponse:
        flag = request.first("include_tombstone")
        if flag and flag not in ("1", "t", "T", "TRUE", "true", "True", "0", "f", "F", "FALSE", "false", "False"):
            return answer_json(f"strconv.ParseBool: parsing {json.dumps(flag)}: invalid syntax", 400)
        limits = config.store_limits(self._cluster)
        return answer_json({str(store_id): limits[store_id] for store_id in sorted(limits)})

    def _get_scene(self, request: HttpRequest, leadership: PdLeadership) -> HttpResponse:
        """Return the store limit for each load level. These limits have no effect, which is also real PD's default."""
        return answer_json(self._scenes[_kind_of_limit(request)])

    def _set_scene(self, request: HttpRequest, leadership: PdLeadership) -> HttpResponse:
        kind = _kind_of_limit(request)
        wanted = read_object(request, "storelimit.Scene")
        changed = dict(self._scenes[kind])
        for key, value in wanted.items():
            name = next((name for name in changed if name.lower() == key.lower()), "")
            if not name or value is None:
                continue
            try:
                changed[name] = SettingLocation("Scene", name, "int").read(value)
            except SettingRefused as refused:
                data = wrong_field(request.body, key, value, refused.kind, "Scene") | {"Field": name}
                return bad_input(str(refused), data)
        self._scenes[kind] = changed
        return answer_json("Set store limit scene successfully.")

    async def _set_limit(self, request: HttpRequest, leadership: PdLeadership) -> HttpResponse:
        store_id = store_id_of(request)
        if store_id not in self._cluster.stores:
            return answer_json(f"{NOT_FOUND}store {store_id} not found", 500)
        limit = _limit_of(request)
        limit.store_id = store_id
        if await self._limited_for_a_while(request, limit, [store_id]):
            return answer_json("The store's limit is updated.")
        return _answer(await self._settle(drillpb.PdCommand(limit_store=limit)), "The store's limit is updated.")

    async def _set_limits(self, request: HttpRequest, leadership: PdLeadership) -> HttpResponse:
        limit, labels = _limit_of(request), read_object(request).get("labels")
        wanted: set[tuple[str, str]] | None = None
        if labels is not None:
            if not isinstance(labels, dict):
                return bad_input("labels must be an object")
            if not all(isinstance(value, str) for value in labels.values()):
                return bad_input("label values must be strings")
            wanted = {(label.key, label.value) for label in _labels_of(labels)}
        if labels is None and await self._limited_for_a_while(request, limit, list(self._cluster.stores)):
            return answer_json("Set store limit successfully.")
        for store in list(self._cluster.stores.values()):
            has_it = wanted is None or any((label.key, label.value) in wanted for label in store.labels)
            if store.state != metapb.Tombstone and has_it:
                limit.store_id = store.id
                await self._settle(drillpb.PdCommand(limit_store=limit))
        return answer_json("Set store limit successfully.")

    async def _limited_for_a_while(
        self, request: HttpRequest, limit: drillpb.PdStoreLimit, store_ids: Sequence[int]
    ) -> bool:
        """Save the limit as a temporary setting if the request has a positive `ttlSecond`. Return True if saved.

        Temporary store limits have no effect in the emulator. Only the permanent limits throttle scheduling.
        """
        text = request.first("ttlSecond")
        span_s = signed_number(text) if text else 0
        if span_s is None:
            raise HttpRefused(bad_count(text))
        kinds = [kind for kind, is_meant in zip(LIMITS, (limit.add_peer, limit.remove_peer), strict=True) if is_meant]
        if span_s > 0:
            values = {f"{kind}-{store_id}": limit.rate for kind in kinds for store_id in store_ids}
            await self._keep_for_a_while(values, span_s)
        return span_s > 0


def _answer(outcome: CommandOutcome, done: str, failure: int = 400) -> HttpResponse:
    if outcome.refusal is None:
        return answer_json(done)
    message = outcome.refusal.message
    if failure == 400:
        failure = 404 if message.startswith(NOT_FOUND) else 410 if message.startswith(REMOVED) else 400
    return answer_json(message, failure)


def _labels_of(wanted: dict[str, str]) -> list[metapb.StoreLabel]:
    """Convert a JSON object to store labels. Raises `HttpRefused` if a label is malformed."""
    labels = [metapb.StoreLabel(key=key, value=value) for key, value in wanted.items()]
    if mistake := label_mistake(labels):
        raise HttpRefused(bad_input(mistake))
    return labels


def _limit_of(request: HttpRequest) -> drillpb.PdStoreLimit:
    """Parse a store limit's rate and types from the request body. Raises `HttpRefused` if they are invalid."""
    wanted = read_object(request)
    if "rate" not in wanted:
        raise HttpRefused(answer_json("rate unset", 400))
    if not _is_number(wanted["rate"]) or wanted["rate"] <= 0:
        raise HttpRefused(answer_json("invalid rate which should be larger than 0", 400))
    kind = wanted.get("type")
    if kind is not None and not isinstance(kind, str):
        raise HttpRefused(answer_json("bad format type", 400))
    if kind and kind not in LIMITS:
        raise HttpRefused(answer_json("unknown type", 400))
    kinds = LIMITS if kind is None else (kind or LIMITS[0],)
    return drillpb.PdStoreLimit(rate=wanted["rate"], add_peer="add-peer" in kinds, remove_peer="remove-peer" in kinds)


def _is_number(value: Json) -> bool:
    return isinstance(value, int | float) and not isinstance(value, bool)


def _kind_of_limit(request: HttpRequest) -> str:
    kind = request.first("type", LIMITS[0])
    if kind not in LIMITS:
        raise HttpRefused(answer_json("unknown type", 400))
    return kind
