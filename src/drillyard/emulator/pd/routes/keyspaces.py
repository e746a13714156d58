"""HTTP routes to create, read, configure and disable keyspaces.

These routes belong to PD's v2 API, which formats responses differently from v1. A new keyspace is usable immediately,
and no regions are split for it.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial

from drillyard.emulator.host.http import HttpRequest, HttpResponse
from drillyard.emulator.pd.leadership import PdLeadership
from drillyard.emulator.pd.routes.base import (
    NOT_BOOTSTRAPPED,
    ClusterHandler,
    HandlerResult,
    HttpRoute,
    RouteGroup,
    parse_uint,
)
from drillyard.emulator.pd.routes.go_errors import InvalidJson, parse_json
from drillyard.emulator.placement.keyspaces import STATES, KeyspaceRefused
from drillyard.emulator.placement.views import Json, go_json
from drillyard.wire import drillpb

V2 = "/pd/api/v2"
CONTENT_TYPE = "application/json; charset=utf-8"
NO_GROUPS = "keyspace group manager is not initialized"  # real PD's error when there is no separate TSO service
NO_SERVICES = "not support micro service"
SERVICES = ("members", "primary")


class KeyspaceRoutes(RouteGroup):
    def routes(self) -> Sequence[HttpRoute]:
        path = f"{V2}/keyspaces"
        served = (
            ("POST", path, self._create),
            ("GET", path, self._get_all),
            ("GET", f"{path}/{{name}}", self._get),
            ("GET", f"{path}/id/{{id}}", self._get_by_id),
            ("PATCH", f"{path}/{{name}}/config", self._configure),
            ("PUT", f"{path}/{{name}}/state", self._set_state),
        )
        groups = f"{V2}/tso/keyspace-groups"
        return [
            *(
                HttpRoute(method, pattern, partial(self._require_bootstrap, handler))
                for method, pattern, handler in served
            ),
            *(
                HttpRoute("GET", pattern, lambda _: _error_response(NO_GROUPS))
                for pattern in (groups, f"{groups}/{{id}}")
            ),
            HttpRoute("POST", groups, lambda _: _error_response(NO_GROUPS)),
            *(
                HttpRoute("GET", f"{V2}/ms/{kind}/{{name}}", lambda _: _error_response(NO_SERVICES, 404))
                for kind in SERVICES
            ),
        ]

    def _require_bootstrap(self, handler: ClusterHandler, request: HttpRequest) -> HandlerResult:
        leadership = self._member.leadership
        if leadership is None or not self._cluster.bootstrapped:
            return _error_response(NOT_BOOTSTRAPPED)
        return handler(request, leadership)

    # ---- queries ----

    def _get(self, request: HttpRequest, leadership: PdLeadership) -> HttpResponse:
        try:
            return _json_response(_format_keyspace(self._cluster.keyspaces.get_by_name(request.params["name"])))
        except KeyspaceRefused as error:
            return _error_response(str(error))

    def _get_by_id(self, request: HttpRequest, leadership: PdLeadership) -> HttpResponse:
        keyspace_id = parse_uint(request.params["id"])
        if keyspace_id is None:
            return _error_response("invalid keyspace id")
        try:
            return _json_response(_format_keyspace(self._cluster.keyspaces.get(keyspace_id & 0xFFFFFFFF)))
        except KeyspaceRefused as error:
            return _error_response(str(error))

    def _get_all(self, request: HttpRequest, leadership: PdLeadership) -> HttpResponse:
        """Return one page of keyspaces. `next_page_token` is the first keyspace ID on the next page."""
        token, wanted = request.query_param("page_token") or "0", request.query_param("limit") or "0"
        if (start := parse_uint(token)) is None:
            return _error_response(f'strconv.ParseUint: parsing "{token}": invalid syntax', 400)
        if (limit := parse_uint(wanted)) is None:
            return _error_response(f'strconv.ParseInt: parsing "{wanted}": invalid syntax', 400)
        try:
            found = self._cluster.keyspaces.range(start, limit + 1 if limit else 0)
        except KeyspaceRefused as error:
            return _error_response(str(error))
        is_more = 0 < limit < len(found)
        shown = [_format_keyspace(each) for each in (found[:limit] if is_more else found)]
        return _json_response({"keyspaces": shown or None, "next_page_token": str(found[limit].id) if is_more else ""})

    # ---- updates ----

    async def _create(self, request: HttpRequest, leadership: PdLeadership) -> HttpResponse:
        wanted = _parse_body(request)
        if wanted is None:
            return HttpResponse(400, b"{}", "text/plain; charset=utf-8")
        config = wanted.get("config") or {}
        command = drillpb.PdKeyspaceCommand(name=str(wanted.get("name") or ""), is_new=True)
        return await self._submit_keyspace_command(leadership, command, config)

    async def _configure(self, request: HttpRequest, leadership: PdLeadership) -> HttpResponse:
        """Apply a JSON merge patch to a keyspace's configuration. A null value removes the entry."""
        wanted = _parse_body(request)
        if wanted is None:
            return HttpResponse(400, b"{}", "text/plain; charset=utf-8")
        command = drillpb.PdKeyspaceCommand(name=request.params["name"])
        return await self._submit_keyspace_command(leadership, command, wanted.get("config") or {})

    async def _set_state(self, request: HttpRequest, leadership: PdLeadership) -> HttpResponse:
        wanted = _parse_body(request)
        if wanted is None:
            return HttpResponse(400, b"{}", "text/plain; charset=utf-8")
        state = str(wanted.get("state", "")).upper()
        if state not in STATES:
            return HttpResponse(400, b"{}", CONTENT_TYPE)
        command = drillpb.PdKeyspaceCommand(name=request.params["name"], state=STATES.index(state))
        return await self._submit_keyspace_command(leadership, command, {})

    async def _submit_keyspace_command(
        self, leadership: PdLeadership, command: drillpb.PdKeyspaceCommand, config: dict[str, Json]
    ) -> HttpResponse:
        command.now_s = leadership.clock.now_ns() // 10**9
        for key, value in config.items():
            command.config.add(key=key, value=None if value is None else str(value))
        outcome = await self._submit_command(drillpb.PdCommand(keyspace=command))
        return (
            _error_response(outcome.refusal.message)
            if outcome.refusal is not None
            else _json_response(_format_keyspace(outcome.answer))
        )


def _parse_body(request: HttpRequest) -> dict[str, Json] | None:
    try:
        value = parse_json(request.body)
    except InvalidJson:
        return None
    if not isinstance(value, dict) or not isinstance(config := value.get("config") or {}, dict):
        return None
    texts = [value.get("name"), value.get("state"), *config.values()]
    return value if all(text is None or isinstance(text, str) for text in texts) else None


def _format_keyspace(keyspace: drillpb.PdKeyspace) -> Json:
    view: Json = {"id": keyspace.id, "name": keyspace.name, "state": STATES[keyspace.state]}
    view |= {"created_at": keyspace.created_at, "state_changed_at": keyspace.state_changed_at}
    return view | ({"config": dict(sorted(keyspace.config.items()))} if keyspace.config else {})


def _json_response(value: Json) -> HttpResponse:
    return HttpResponse(200, go_json(value, indent=4).rstrip(b"\n"), CONTENT_TYPE)


def _error_response(message: str, status: int = 500) -> HttpResponse:
    return HttpResponse(status, go_json(message, indent=0), CONTENT_TYPE)
