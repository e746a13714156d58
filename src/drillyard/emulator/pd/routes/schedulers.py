"""HTTP routes to list, configure and pause schedulers and checkers.

The schedulers and their settings are replicated, so they survive a leader change. Pauses are held only in the
leader's memory, as in real PD. PD schedulers that are not emulated can be added, configured and removed, but have no
effect.
"""

from __future__ import annotations

import json
from collections.abc import Sequence
from typing import Any

from drillyard.emulator.host.http import HttpRequest, HttpResponse, error_response
from drillyard.emulator.pd.leadership import PdLeadership
from drillyard.emulator.pd.routes.answers import (
    NOT_BOOTSTRAPPED,
    V1,
    Answer,
    ClusterHandler,
    Handler,
    HttpRefused,
    HttpRoute,
    Routes,
    answer_json,
    answer_text,
    bad_number,
    number,
    read_object,
    read_texts,
    read_wholes_by_name,
)
from drillyard.emulator.pd.routes.go import NoJson, json_of, wrong_kind
from drillyard.emulator.placement import views
from drillyard.emulator.placement.placement import CHECKERS
from drillyard.emulator.placement.scheduler_settings import (
    ALL_KEYS,
    EXISTED,
    PER_STORE,
    ROLES,
    TYPED,
    WHOLE,
    changed,
    kind_of,
    made,
    mistake_in,
    replaced,
    shown,
    stored,
)
from drillyard.emulator.placement.schedulers import (
    KINDS,
    STATE_PREFIX,
    WITHOUT_EFFECT,
    SchedulerStatus,
    existing,
)
from drillyard.emulator.placement.sections import SettingRefused
from drillyard.emulator.placement.steps import SECOND_NS
from drillyard.wire import drillpb, metapb

Json = Any
NOT_FOUND = "[PD:scheduler:ErrSchedulerNotFound]scheduler not found"
APPLIED = "The scheduler has been applied to the store."
NO_CHECKER = "[PD:checker:ErrCheckerNotFound]checker not found"
LONGEST_PAUSE_S = 10**9  # about 30 years, so that the resume time is still a valid date
PLAIN_TYPE = "text/plain; charset=utf-8"
DIAGNOSED = ("balance-region-scheduler", "balance-leader-scheduler")


class SchedulerRoutes(Routes):
    def routes(self) -> Sequence[HttpRoute]:
        config = f"{V1}/scheduler-config/{{name}}"
        return (
            HttpRoute("GET", f"{V1}/schedulers", cluster_handler=self._list),
            HttpRoute("POST", f"{V1}/schedulers", cluster_handler=self._add),
            HttpRoute("DELETE", f"{V1}/schedulers/{{name}}", cluster_handler=self._remove),
            HttpRoute("POST", f"{V1}/schedulers/{{name}}", cluster_handler=self._pause),
            HttpRoute("GET", f"{V1}/schedulers/diagnostic/{{name}}", cluster_handler=self._diagnose),
            HttpRoute("GET", f"{config}/list", handler=self._configured(self._get_config)),
            HttpRoute("POST", f"{config}/config", handler=self._configured(self._set_config)),
            HttpRoute("GET", f"{config}/roles", handler=self._configured(self._get_roles)),
            HttpRoute("POST", f"{config}/roles", handler=self._configured(self._set_roles)),
            HttpRoute("DELETE", f"{config}/delete/{{id}}", handler=self._configured(self._remove_store)),
            HttpRoute("GET", f"{V1}/checker/{{name}}", cluster_handler=self._get_checker),
            HttpRoute("POST", f"{V1}/checker/{{name}}", cluster_handler=self._pause_checker),
        )

    # ---- listing, adding and removing schedulers ----

    def _list(self, request: HttpRequest, leadership: PdLeadership) -> HttpResponse:
        names = list(existing(self._cluster.settings))
        status = request.first("status")
        if status == "disabled":
            return answer_json([])
        if status != "paused":
            return answer_json(names)
        now_ns = leadership.clock.now_ns()
        spans = [(name, leadership.placement.schedulers.pause_of(name, now_ns)) for name in names]
        paused = [(name, span) for name, span in spans if span is not None]
        if "timestamp" not in request.query:
            return answer_json([name for name, _ in paused])
        return answer_json(
            [
                {"name": name, "paused_at": views.timestamp(since), "resume_at": views.timestamp(until)}
                for name, (since, until) in paused
            ]
        )

    async def _add(self, request: HttpRequest, leadership: PdLeadership) -> HttpResponse:
        wanted = read_object(request)
        name = wanted.get("name")
        if not isinstance(name, str):
            return answer_json("missing scheduler name", 400)
        if name not in KINDS and name not in WITHOUT_EFFECT:
            return answer_json("unknown scheduler", 400)
        known = existing(self._cluster.settings).get(name)
        if name in PER_STORE:
            return await self._add_store(name, wanted, known)
        try:
            name, state = made(name, wanted)
        except SettingRefused as refused:
            return answer_json(str(refused), int(refused.kind))
        if name in existing(self._cluster.settings):
            return answer_json(EXISTED, 500)
        await self._agree(name, state)
        return answer_json("The scheduler is created.")

    async def _add_store(self, name: str, wanted: dict[str, Json], known: Json) -> HttpResponse:
        store_id = wanted.get("store_id")
        if isinstance(store_id, bool) or not isinstance(store_id, int | float) or not 0 <= store_id < 1 << 64:
            return answer_json("missing store id", 400)
        key = str(int(store_id))
        stores = dict((known or {}).get("store-id-ranges", {}))
        if key not in stores:
            if refusal := self._no_pause(int(store_id)):
                return answer_json(refusal, 500)
            stores[key] = [ALL_KEYS]
            await self._agree(name, {"store-id-ranges": stores})
        return answer_json("The scheduler is created." if known is None else APPLIED)

    def _no_pause(self, store_id: int) -> str:
        """Return PD's error if leader transfers to the store cannot be paused, otherwise ""."""
        store = self._cluster.stores.get(store_id)
        if store is None or store.state == metapb.Tombstone:
            return f"[PD:core:ErrStoreNotFound]store {store_id} not found"
        held = [existing(self._cluster.settings).get(name) or {} for name in PER_STORE]
        if any(str(store_id) in each.get("store-id-ranges", {}) for each in held):
            return f"[PD:core:ErrPauseLeaderTransfer]store {store_id} is paused for leader transfer"
        return ""

    async def _remove(self, request: HttpRequest, leadership: PdLeadership) -> HttpResponse:
        name = request.params["name"]
        for of_stores in PER_STORE:
            if name.startswith(f"{of_stores}-"):
                removed = await self._drop_store(of_stores, name.removeprefix(f"{of_stores}-"))
                return answer_json(None, removed.status)
        if name not in existing(self._cluster.settings):
            return answer_json(NOT_FOUND, 404)
        await self._agree(name, None)
        return answer_json("The scheduler is removed.")

    async def _remove_store(self, request: HttpRequest, leadership: PdLeadership) -> HttpResponse:
        return await self._drop_store(request.params["name"], request.params["id"])

    async def _drop_store(self, name: str, text: str) -> HttpResponse:
        known = existing(self._cluster.settings).get(name)
        if name not in PER_STORE or known is None:
            return error_response("404 page not found", 404)
        if number(text) is None:
            return bad_number(text)
        stores = dict(known.get("store-id-ranges", {}))
        if text not in stores:
            return answer_json("[PD:scheduler:ErrScheduleConfigNotExist]the config does not exist", 404)
        del stores[text]
        await self._agree(name, {"store-id-ranges": stores} if stores else None)
        return answer_json(None if stores else "The last store has been deleted")

    async def _agree(self, name: str, args: Json) -> None:
        """Replicate a scheduler's state. Passing None removes the scheduler."""
        setting = drillpb.PdSetting(key=f"{STATE_PREFIX}{name}", value=json.dumps(args))
        await self._settle(drillpb.PdCommand(setting=setting))

    # ---- pauses ----

    def _pause(self, request: HttpRequest, leadership: PdLeadership) -> HttpResponse:
        wanted, name = read_wholes_by_name(request), request.params["name"]
        delay = wanted.get("delay")
        if delay is None:
            return answer_json("missing pause time", 400)
        names = list(existing(self._cluster.settings))
        if name != "all" and name not in names:
            return answer_json(NOT_FOUND, 500)
        for each in names if name == "all" else [name]:
            leadership.placement.schedulers.pause(each, leadership.clock.now_ns(), min(delay, LONGEST_PAUSE_S))
        return answer_json("Pause or resume the scheduler successfully.")

    def _get_checker(self, request: HttpRequest, leadership: PdLeadership) -> HttpResponse:
        name = request.params["name"]
        if name not in CHECKERS:
            return answer_json(NO_CHECKER, 500)
        return answer_json({"paused": leadership.placement.is_checker_paused(name, leadership.clock.now_ns())})

    def _pause_checker(self, request: HttpRequest, leadership: PdLeadership) -> HttpResponse:
        wanted, name = read_wholes_by_name(request, "int"), request.params["name"]
        delay = wanted.get("delay")
        if delay is None:
            return answer_json("missing pause time", 400)
        if delay < 0:
            return answer_json("delay cannot be negative", 400)
        if name not in CHECKERS:
            return answer_json(NO_CHECKER, 500)
        leadership.placement.pause_checker(name, leadership.clock.now_ns(), delay)
        return answer_json(f"{'Pause' if delay else 'Resume'} the checker successfully.")

    # ---- diagnostics ----

    def _diagnose(self, request: HttpRequest, leadership: PdLeadership) -> HttpResponse:
        """Report a scheduler's status, including whether a schedule limit is blocking it."""
        name, now_ns = request.params["name"], leadership.clock.now_ns()
        if name not in DIAGNOSED:
            return answer_json(f"[PD:diagnostic:ErrSchedulerUndiagnosable]{name} hasn't supported diagnostic", 500)
        condition = leadership.placement.condition_of(name, now_ns)
        if condition is None:
            return answer_json(f"[PD:diagnostic:ErrNoDiagnosticResult]{name} has no diagnostic result", 500)
        summary = f"{name} reach limit" if condition is SchedulerStatus.PENDING else ""
        return answer_json(
            {"name": name, "status": condition.value, "summary": summary, "timestamp": now_ns // SECOND_NS}
        )

    # ---- scheduler settings ----

    def _configured(self, handler: ClusterHandler) -> Handler:
        """Wrap a `scheduler-config` handler to return 406, rather than the usual 500, before bootstrap."""

        def answer(request: HttpRequest) -> Answer:
            leadership = self._member.leadership
            if leadership is None or not self._cluster.bootstrapped:
                return answer_json(NOT_BOOTSTRAPPED, 406)
            return handler(request, leadership)

        return answer

    def _state_of(self, name: str) -> Json:
        """Return a scheduler's replicated state. Raises `HttpRefused` if the scheduler does not exist."""
        args = existing(self._cluster.settings).get(name)
        if args is None:
            raise HttpRefused(error_response("404 page not found", 404))
        return args

    def _get_config(self, request: HttpRequest, leadership: PdLeadership) -> HttpResponse:
        name = request.params["name"]
        settings = shown(name, self._state_of(name))
        return answer_json(settings) if settings is not None else HttpResponse(200, b"not implements", PLAIN_TYPE)

    async def _set_config(self, request: HttpRequest, leadership: PdLeadership) -> HttpResponse:
        name = request.params["name"]
        args = self._state_of(name)
        if name in TYPED:
            return await self._change(request, name, args)
        if name in PER_STORE:
            if not read_object(request):
                return answer_json(APPLIED)
            answer = await self._add_store(name, read_object(request), args)
            return answer if answer.status != 200 else answer_json(APPLIED)
        if kind_of(name) not in WHOLE:
            return error_response("404 page not found", 404)
        try:
            await self._agree(name, replaced(name, args, read_object(request)))
        except SettingRefused as refused:
            return answer_json(str(refused), int(refused.kind))
        return answer_json("Config updated." if name.startswith("evict-slow-") else None)

    async def _change(self, request: HttpRequest, name: str, args: Json) -> HttpResponse:
        """Update part of a scheduler's configuration.

        The response is plain text or JSON, depending on the scheduler.
        """
        answer = answer_text if name in ("balance-hot-region-scheduler", "split-bucket-scheduler") else answer_json
        try:
            wanted = json_of(request.body)
            if not isinstance(wanted, dict):
                structure = next(iter(TYPED[name].values())).structure
                return answer_json(wrong_kind(wanted, f"schedulers.{structure}"), 500)
            state = changed(name, args, wanted)
        except NoJson as error:
            return answer_json(error.mistake.message, 500)
        except SettingRefused as refused:
            return answer_json(str(refused), 500)
        before, after = stored(name, args), stored(name, state)
        if mistake := mistake_in(name, after):
            return answer_json(mistake, 400)
        if before != after:
            await self._agree(name, state)
            return answer("Config is updated.")
        if any(key in after for key in wanted):
            return answer("Config is the same with origin, so do nothing.")
        return answer("Config item is not found.", 400)

    async def _set_roles(self, request: HttpRequest, leadership: PdLeadership) -> HttpResponse:
        """Set the peer roles that shuffle-region-scheduler may move."""
        name = request.params["name"]
        args = self._state_of(name)
        if name != "shuffle-region-scheduler":
            return error_response("404 page not found", 404)
        roles = read_texts(request)
        unknown = next((role for role in roles if role not in ROLES), None)
        if unknown is not None:
            return answer_text(f"invalid role:{unknown}", 400)
        await self._agree(name, args | {"roles": roles})
        return answer_text("Config is updated.")

    def _get_roles(self, request: HttpRequest, leadership: PdLeadership) -> HttpResponse:
        name = request.params["name"]
        if name != "shuffle-region-scheduler":
            return error_response("404 page not found", 404)
        return answer_json(shown(name, self._state_of(name)))
