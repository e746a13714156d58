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
from drillyard.emulator.pd.routes.base import (
    NOT_BOOTSTRAPPED,
    V1,
    ClusterHandler,
    Handler,
    HandlerResult,
    HttpRefused,
    HttpRoute,
    RouteGroup,
    invalid_uint_response,
    json_response,
    parse_uint,
    read_int_map,
    read_object,
    read_string_list,
    text_response,
)
from drillyard.emulator.pd.routes.go_errors import InvalidJson, parse_json, unmarshal_error_message
from drillyard.emulator.placement import views
from drillyard.emulator.placement.config_schema import SettingRefused
from drillyard.emulator.placement.placement import CHECKERS
from drillyard.emulator.placement.scheduler_settings import (
    ALL_KEYS,
    PATCHABLE_FIELDS,
    PER_STORE_SCHEDULERS,
    REPLACE_HANDLERS,
    ROLES,
    SCHEDULER_EXISTS_ERROR,
    find_settings_error,
    parse_new_scheduler,
    patch_settings,
    replace_settings,
    scheduler_kind,
    settings_with_defaults,
    visible_settings,
)
from drillyard.emulator.placement.schedulers import (
    NO_OP_SCHEDULERS,
    SCHEDULER_CLASSES,
    STATE_PREFIX,
    SchedulerStatus,
    configured_schedulers,
)
from drillyard.emulator.placement.steps import SECOND_NS
from drillyard.wire import drillpb, metapb

Json = Any
NOT_FOUND = "[PD:scheduler:ErrSchedulerNotFound]scheduler not found"
APPLIED = "The scheduler has been applied to the store."
NO_CHECKER = "[PD:checker:ErrCheckerNotFound]checker not found"
MAX_PAUSE_S = 10**9  # about 30 years, so that the resume time is still a valid date
PLAIN_TYPE = "text/plain; charset=utf-8"
DIAGNOSABLE_SCHEDULERS = ("balance-region-scheduler", "balance-leader-scheduler")


class SchedulerRoutes(RouteGroup):
    def routes(self) -> Sequence[HttpRoute]:
        config = f"{V1}/scheduler-config/{{name}}"
        return (
            HttpRoute("GET", f"{V1}/schedulers", cluster_handler=self._list),
            HttpRoute("POST", f"{V1}/schedulers", cluster_handler=self._add),
            HttpRoute("DELETE", f"{V1}/schedulers/{{name}}", cluster_handler=self._remove),
            HttpRoute("POST", f"{V1}/schedulers/{{name}}", cluster_handler=self._pause),
            HttpRoute("GET", f"{V1}/schedulers/diagnostic/{{name}}", cluster_handler=self._diagnose),
            HttpRoute("GET", f"{config}/list", handler=self._require_bootstrap(self._get_config)),
            HttpRoute("POST", f"{config}/config", handler=self._require_bootstrap(self._set_config)),
            HttpRoute("GET", f"{config}/roles", handler=self._require_bootstrap(self._get_roles)),
            HttpRoute("POST", f"{config}/roles", handler=self._require_bootstrap(self._set_roles)),
            HttpRoute("DELETE", f"{config}/delete/{{id}}", handler=self._require_bootstrap(self._remove_store)),
            HttpRoute("GET", f"{V1}/checker/{{name}}", cluster_handler=self._get_checker),
            HttpRoute("POST", f"{V1}/checker/{{name}}", cluster_handler=self._pause_checker),
        )

    # ---- listing, adding and removing schedulers ----

    def _list(self, request: HttpRequest, leadership: PdLeadership) -> HttpResponse:
        names = list(configured_schedulers(self._cluster.settings))
        status = request.query_param("status")
        if status == "disabled":
            return json_response([])
        if status != "paused":
            return json_response(names)
        now_ns = leadership.clock.now_ns()
        spans = [(name, leadership.placement.schedulers.active_pause(name, now_ns)) for name in names]
        paused = [(name, span) for name, span in spans if span is not None]
        if "timestamp" not in request.query:
            return json_response([name for name, _ in paused])
        return json_response(
            [
                {"name": name, "paused_at": views.format_rfc3339(since), "resume_at": views.format_rfc3339(until)}
                for name, (since, until) in paused
            ]
        )

    async def _add(self, request: HttpRequest, leadership: PdLeadership) -> HttpResponse:
        wanted = read_object(request)
        name = wanted.get("name")
        if not isinstance(name, str):
            return json_response("missing scheduler name", 400)
        if name not in SCHEDULER_CLASSES and name not in NO_OP_SCHEDULERS:
            return json_response("unknown scheduler", 400)
        known = configured_schedulers(self._cluster.settings).get(name)
        if name in PER_STORE_SCHEDULERS:
            return await self._add_store(name, wanted, known)
        try:
            name, state = parse_new_scheduler(name, wanted)
        except SettingRefused as refused:
            return json_response(str(refused), int(refused.kind))
        if name in configured_schedulers(self._cluster.settings):
            return json_response(SCHEDULER_EXISTS_ERROR, 500)
        await self._save_scheduler(name, state)
        return json_response("The scheduler is created.")

    async def _add_store(self, name: str, wanted: dict[str, Json], known: Json) -> HttpResponse:
        store_id = wanted.get("store_id")
        if isinstance(store_id, bool) or not isinstance(store_id, int | float) or not 0 <= store_id < 1 << 64:
            return json_response("missing store id", 400)
        key = str(int(store_id))
        stores = dict((known or {}).get("store-id-ranges", {}))
        if key not in stores:
            if refusal := self._validate_leader_pause(int(store_id)):
                return json_response(refusal, 500)
            stores[key] = [ALL_KEYS]
            await self._save_scheduler(name, {"store-id-ranges": stores})
        return json_response("The scheduler is created." if known is None else APPLIED)

    def _validate_leader_pause(self, store_id: int) -> str:
        """Return PD's error if leader transfers to the store cannot be paused, otherwise ""."""
        store = self._cluster.stores.get(store_id)
        if store is None or store.state == metapb.Tombstone:
            return f"[PD:core:ErrStoreNotFound]store {store_id} not found"
        held = [configured_schedulers(self._cluster.settings).get(name) or {} for name in PER_STORE_SCHEDULERS]
        if any(str(store_id) in each.get("store-id-ranges", {}) for each in held):
            return f"[PD:core:ErrPauseLeaderTransfer]store {store_id} is paused for leader transfer"
        return ""

    async def _remove(self, request: HttpRequest, leadership: PdLeadership) -> HttpResponse:
        name = request.params["name"]
        for of_stores in PER_STORE_SCHEDULERS:
            if name.startswith(f"{of_stores}-"):
                removed = await self._drop_store(of_stores, name.removeprefix(f"{of_stores}-"))
                return json_response(None, removed.status)
        if name not in configured_schedulers(self._cluster.settings):
            return json_response(NOT_FOUND, 404)
        await self._save_scheduler(name, None)
        return json_response("The scheduler is removed.")

    async def _remove_store(self, request: HttpRequest, leadership: PdLeadership) -> HttpResponse:
        return await self._drop_store(request.params["name"], request.params["id"])

    async def _drop_store(self, name: str, text: str) -> HttpResponse:
        known = configured_schedulers(self._cluster.settings).get(name)
        if name not in PER_STORE_SCHEDULERS or known is None:
            return error_response("404 page not found", 404)
        if parse_uint(text) is None:
            return invalid_uint_response(text)
        stores = dict(known.get("store-id-ranges", {}))
        if text not in stores:
            return json_response("[PD:scheduler:ErrScheduleConfigNotExist]the config does not exist", 404)
        del stores[text]
        await self._save_scheduler(name, {"store-id-ranges": stores} if stores else None)
        return json_response(None if stores else "The last store has been deleted")

    async def _save_scheduler(self, name: str, args: Json) -> None:
        """Replicate a scheduler's state. Passing None removes the scheduler."""
        setting = drillpb.PdSetting(key=f"{STATE_PREFIX}{name}", value=json.dumps(args))
        await self._submit_command(drillpb.PdCommand(setting=setting))

    # ---- pauses ----

    def _pause(self, request: HttpRequest, leadership: PdLeadership) -> HttpResponse:
        wanted, name = read_int_map(request), request.params["name"]
        delay = wanted.get("delay")
        if delay is None:
            return json_response("missing pause time", 400)
        names = list(configured_schedulers(self._cluster.settings))
        if name != "all" and name not in names:
            return json_response(NOT_FOUND, 500)
        for each in names if name == "all" else [name]:
            leadership.placement.schedulers.pause(each, leadership.clock.now_ns(), min(delay, MAX_PAUSE_S))
        return json_response("Pause or resume the scheduler successfully.")

    def _get_checker(self, request: HttpRequest, leadership: PdLeadership) -> HttpResponse:
        name = request.params["name"]
        if name not in CHECKERS:
            return json_response(NO_CHECKER, 500)
        return json_response({"paused": leadership.placement.is_checker_paused(name, leadership.clock.now_ns())})

    def _pause_checker(self, request: HttpRequest, leadership: PdLeadership) -> HttpResponse:
        wanted, name = read_int_map(request, "int"), request.params["name"]
        delay = wanted.get("delay")
        if delay is None:
            return json_response("missing pause time", 400)
        if delay < 0:
            return json_response("delay cannot be negative", 400)
        if name not in CHECKERS:
            return json_response(NO_CHECKER, 500)
        leadership.placement.pause_checker(name, leadership.clock.now_ns(), delay)
        return json_response(f"{'Pause' if delay else 'Resume'} the checker successfully.")

    # ---- diagnostics ----

    def _diagnose(self, request: HttpRequest, leadership: PdLeadership) -> HttpResponse:
        """Report a scheduler's status, including whether a schedule limit is blocking it."""
        name, now_ns = request.params["name"], leadership.clock.now_ns()
        if name not in DIAGNOSABLE_SCHEDULERS:
            return json_response(f"[PD:diagnostic:ErrSchedulerUndiagnosable]{name} hasn't supported diagnostic", 500)
        condition = leadership.placement.scheduler_status(name, now_ns)
        if condition is None:
            return json_response(f"[PD:diagnostic:ErrNoDiagnosticResult]{name} has no diagnostic result", 500)
        summary = f"{name} reach limit" if condition is SchedulerStatus.PENDING else ""
        return json_response(
            {"name": name, "status": condition.value, "summary": summary, "timestamp": now_ns // SECOND_NS}
        )

    # ---- scheduler settings ----

    def _require_bootstrap(self, handler: ClusterHandler) -> Handler:
        """Wrap a `scheduler-config` handler to return 406, rather than the usual 500, before bootstrap."""

        def handle(request: HttpRequest) -> HandlerResult:
            leadership = self._member.leadership
            if leadership is None or not self._cluster.bootstrapped:
                return json_response(NOT_BOOTSTRAPPED, 406)
            return handler(request, leadership)

        return handle

    def _scheduler_state(self, name: str) -> Json:
        """Return a scheduler's replicated state. Raises `HttpRefused` if the scheduler does not exist."""
        args = configured_schedulers(self._cluster.settings).get(name)
        if args is None:
            raise HttpRefused(error_response("404 page not found", 404))
        return args

    def _get_config(self, request: HttpRequest, leadership: PdLeadership) -> HttpResponse:
        name = request.params["name"]
        settings = visible_settings(name, self._scheduler_state(name))
        return json_response(settings) if settings is not None else HttpResponse(200, b"not implements", PLAIN_TYPE)

    async def _set_config(self, request: HttpRequest, leadership: PdLeadership) -> HttpResponse:
        name = request.params["name"]
        args = self._scheduler_state(name)
        if name in PATCHABLE_FIELDS:
            return await self._patch_config(request, name, args)
        if name in PER_STORE_SCHEDULERS:
            if not read_object(request):
                return json_response(APPLIED)
            answer = await self._add_store(name, read_object(request), args)
            return answer if answer.status != 200 else json_response(APPLIED)
        if scheduler_kind(name) not in REPLACE_HANDLERS:
            return error_response("404 page not found", 404)
        try:
            await self._save_scheduler(name, replace_settings(name, args, read_object(request)))
        except SettingRefused as refused:
            return json_response(str(refused), int(refused.kind))
        return json_response("Config updated." if name.startswith("evict-slow-") else None)

    async def _patch_config(self, request: HttpRequest, name: str, args: Json) -> HttpResponse:
        """Update part of a scheduler's configuration.

        The response is plain text or JSON, depending on the scheduler.
        """
        answer = text_response if name in ("balance-hot-region-scheduler", "split-bucket-scheduler") else json_response
        try:
            wanted = parse_json(request.body)
            if not isinstance(wanted, dict):
                structure = next(iter(PATCHABLE_FIELDS[name].values())).structure
                return json_response(unmarshal_error_message(wanted, f"schedulers.{structure}"), 500)
            state = patch_settings(name, args, wanted)
        except InvalidJson as error:
            return json_response(error.mistake.message, 500)
        except SettingRefused as refused:
            return json_response(str(refused), 500)
        before, after = settings_with_defaults(name, args), settings_with_defaults(name, state)
        if mistake := find_settings_error(name, after):
            return json_response(mistake, 400)
        if before != after:
            await self._save_scheduler(name, state)
            return answer("Config is updated.")
        if any(key in after for key in wanted):
            return answer("Config is the same with origin, so do nothing.")
        return answer("Config item is not found.", 400)

    async def _set_roles(self, request: HttpRequest, leadership: PdLeadership) -> HttpResponse:
        """Set the peer roles that shuffle-region-scheduler may move."""
        name = request.params["name"]
        args = self._scheduler_state(name)
        if name != "shuffle-region-scheduler":
            return error_response("404 page not found", 404)
        roles = read_string_list(request)
        unknown = next((role for role in roles if role not in ROLES), None)
        if unknown is not None:
            return text_response(f"invalid role:{unknown}", 400)
        await self._save_scheduler(name, args | {"roles": roles})
        return text_response("Config is updated.")

    def _get_roles(self, request: HttpRequest, leadership: PdLeadership) -> HttpResponse:
        name = request.params["name"]
        if name != "shuffle-region-scheduler":
            return error_response("404 page not found", 404)
        return json_response(visible_settings(name, self._scheduler_state(name)))
