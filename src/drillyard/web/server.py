"""The dashboard's HTTP server. It listens on loopback, and every path is prefixed with a secret token.

GET  .              the HTML document
GET  state          the dashboard state as JSON
GET  events         the state as server-sent events: all sections at first, then only the changed sections
GET  logs/MEMBER    a member's last log lines, each with its highlight class
GET  runbook/PAGE   a page of the runbook as HTML, or its index if PAGE is empty
POST predict        predict an action's impact: {"name": "restart", "arguments": {"member": "tikv1"}}
POST act            run an action if the policy allows it; same body as `predict`, plus "reason" and "consent"
POST answer         submit a human operator's answer in a trial:
                    {"name": "diagnose", "arguments": {"cause": "killed", "members": ["tikv1"]}}
POST view           read the data of a view; internal to the dashboard's script
POST practice       a button of `drillyard practice`; also internal

Other websites cannot call these routes, because they do not know the token. As a second defence, the server checks the
Origin and Host headers.
"""

from __future__ import annotations

import asyncio
import json
import re
import secrets
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any

from starlette.applications import Starlette
from starlette.exceptions import HTTPException
from starlette.middleware import Middleware
from starlette.requests import ClientDisconnect, Request
from starlette.responses import HTMLResponse, JSONResponse, Response, StreamingResponse
from starlette.routing import Mount, Route
from starlette.types import ASGIApp, Receive, Scope, Send

from drillyard.actions import requests
from drillyard.actions.executor import ActionExecutor
from drillyard.errors import Misuse, NoSuchDeployment, NoSuchMember
from drillyard.evidence.report.log_highlights import classify_log_line
from drillyard.inputs.documents import parse_json
from drillyard.inputs.limits import MAX_REQUEST_BYTES, BadInput, InputTooLarge
from drillyard.inputs.records import convert
from drillyard.operators.human import REQUESTS
from drillyard.system.http_server import DRAIN_TIMEOUT_S
from drillyard.web.runbook_site import render_runbook_page
from drillyard.web.state import State

_LOOPBACK_HOST = re.compile(r"(127\.0\.0\.1|localhost)(:\d*)?", re.IGNORECASE)
HEADERS = {
    "Cache-Control": "no-store",
    "Content-Security-Policy": "frame-ancestors 'none'",
    "Referrer-Policy": "no-referrer",
    "X-Content-Type-Options": "nosniff",
}
LOG_LINES = 200


@dataclass(frozen=True, slots=True)
class ClusterControls:
    """What the dashboard can do with its cluster.

    `logs` returns a member's last log lines. `answer` forwards a request, such as a diagnosis, to the trial that is
    running on the cluster. `view` reads the data of a view.
    """

    executor: ActionExecutor
    logs: Callable[[str, int], Awaitable[list[str]]]
    answer: Callable[[str, dict[str, Any]], Awaitable[Any]]
    view: Callable[[str, Mapping[str, Any]], Awaitable[Any]]


@dataclass(slots=True)
class DashboardBackend:
    """What the server exposes. `states` yields the current state and then each update."""

    page: str
    states: Callable[[], AsyncIterator[State]]
    controls: ClusterControls | None = None  # None between the drills of `practice`
    practice: Callable[[str, Mapping[str, Any]], None] | None = None
    is_closing: asyncio.Event = field(default_factory=asyncio.Event)


def new_token() -> str:
    return secrets.token_urlsafe(16)


def create_app(source: DashboardBackend, token: str) -> Starlette:
    pages = _Handlers(source)
    routes = [
        Route("/", pages.page),
        Route("/state", pages.state),
        Route("/events", pages.events),
        Route("/logs/{member}", pages.logs),
        Route("/runbook/", pages.runbook),
        Route("/runbook/{page}", pages.runbook),
        Route("/predict", pages.predict, methods=["POST"]),
        Route("/act", pages.act, methods=["POST"]),
        Route("/answer", pages.submit_answer, methods=["POST"]),
        Route("/view", pages.view, methods=["POST"]),
        Route("/practice", pages.practice, methods=["POST"]),
    ]
    return Starlette(
        routes=[Mount(f"/{token}", routes=routes)],
        middleware=[Middleware(_SameOriginMiddleware)],
        exception_handlers={HTTPException: _handle_http_error},
    )


class _SameOriginMiddleware:
    """ASGI middleware that rejects cross-origin requests and requests with a non-loopback Host header."""

    def __init__(self, app: ASGIApp) -> None:
        self._app = app

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        if scope["type"] == "http" and not _is_same_origin(Request(scope)):
            await JSONResponse({"error": "requests from another origin or host name are not allowed"}, 403)(
                scope, receive, send
            )
            return
        await self._app(scope, receive, send)


def _is_same_origin(request: Request) -> bool:
    host, origin = request.headers.get("host", ""), request.headers.get("origin")
    return bool(_LOOPBACK_HOST.fullmatch(host)) and origin in (None, f"http://{host}")


async def _handle_http_error(request: Request, error: Exception) -> Response:
    assert isinstance(error, HTTPException)
    return JSONResponse({"error": error.detail}, error.status_code)


class _Handlers:
    def __init__(self, source: DashboardBackend) -> None:
        self._source = source

    @property
    def _controls(self) -> ClusterControls:
        if self._source.controls is None:
            raise HTTPException(409, "no drill is running")
        return self._source.controls

    async def page(self, request: Request) -> Response:
        return HTMLResponse(self._source.page, headers=HEADERS)

    async def state(self, request: Request) -> Response:
        return JSONResponse(await anext(self._source.states()), headers=HEADERS)

    async def events(self, request: Request) -> Response:
        return StreamingResponse(self._stream_changes(), media_type="text/event-stream", headers=HEADERS)

    async def _stream_changes(self) -> AsyncIterator[str]:
        sent: State = {}
        async for state in self._source.states():
            changed = {name: part for name, part in state.items() if name not in sent or sent[name] != part}
            sent = state
            yield f"data: {json.dumps(changed)}\n\n"

    async def logs(self, request: Request) -> Response:
        try:
            lines = await self._controls.logs(request.path_params["member"], LOG_LINES)
        except (NoSuchDeployment, NoSuchMember) as missing:
            raise HTTPException(404, str(missing)) from missing
        return JSONResponse({"lines": [[classify_log_line(line) or "", line] for line in lines]}, headers=HEADERS)

    async def runbook(self, request: Request) -> Response:
        try:
            return HTMLResponse(render_runbook_page(request.path_params.get("page", "")), headers=HEADERS)
        except Misuse as missing:
            raise HTTPException(404, missing.problem) from missing

    async def view(self, request: Request) -> Response:
        wanted = await _parse_body(request)
        # A read from a broken PD can hang, which must not hold up the server's exit.
        reading = asyncio.ensure_future(self._controls.view(wanted.name, wanted.arguments))
        closing = asyncio.ensure_future(self._source.is_closing.wait())
        try:
            done, _ = await asyncio.wait((reading, closing), return_when=asyncio.FIRST_COMPLETED)
        finally:
            reading.cancel()
            closing.cancel()
        if reading not in done:
            raise HTTPException(503, "the dashboard is closing")
        return Response(json.dumps(reading.result(), default=str), media_type="application/json", headers=HEADERS)

    async def practice(self, request: Request) -> Response:
        wanted = await _parse_body(request)
        if self._source.practice is None:
            raise HTTPException(404, "this dashboard was not started by `drillyard practice`")
        try:
            self._source.practice(wanted.name, wanted.arguments)
        except Misuse as refused:
            raise HTTPException(400, str(refused)) from refused
        return JSONResponse({}, headers=HEADERS)

    async def predict(self, request: Request) -> Response:
        wanted = await _parse_body(request)
        found = await self._controls.executor.predict(wanted.name, wanted.arguments)
        body = {"refusal": found.refusal, "needs_consent": found.needs_consent, "cost": found.request.cost.text}
        return JSONResponse(body, headers=HEADERS)

    async def act(self, request: Request) -> Response:
        wanted = await _parse_body(request)

        async def approve(asked: requests.Request) -> bool:
            return wanted.consent is True

        reason = str(wanted.reason or "")
        answer = await self._controls.executor.call(wanted.name, wanted.arguments, reason, approve=approve)
        body = {"outcome": answer.outcome, "why": answer.why, "answer": answer.value, "number": answer.request.number}
        return JSONResponse(json.loads(json.dumps(body, default=str)), headers=HEADERS)

    async def submit_answer(self, request: Request) -> Response:
        wanted = await _parse_body(request)
        # The trial's session also accepts actions, which would bypass the dashboard's policy.
        if wanted.name not in REQUESTS:
            raise HTTPException(400, f"'name' must be one of: {', '.join(REQUESTS)}")
        try:
            return JSONResponse(await self._controls.answer(wanted.name, wanted.arguments), headers=HEADERS)
        except Misuse as refused:
            raise HTTPException(400, refused.problem) from refused


@dataclass(frozen=True, slots=True)
class _RequestBody:
    name: str = ""
    arguments: dict[str, Any] = field(default_factory=dict)
    reason: Any = ""
    consent: Any = False  # only the JSON value `true` grants consent


async def _parse_body(request: Request) -> _RequestBody:
    example = 'send a JSON object such as {"name": "members", "arguments": {}}'
    try:
        return convert(parse_json(await _read_body(request), "the body"), _RequestBody, "the body", example)
    except BadInput as error:
        raise HTTPException(413 if isinstance(error, InputTooLarge) else 400, str(error)) from error


async def _read_body(request: Request) -> bytes:
    """Read the request body. Raises InputTooLarge if it exceeds the limit, or BadInput if the client disconnects."""
    body, parts = bytearray(), request.stream()
    try:
        async for part in parts:
            body += part
            if len(body) > MAX_REQUEST_BYTES:
                with suppress(TimeoutError):
                    async with asyncio.timeout(DRAIN_TIMEOUT_S):
                        async for _ in parts:
                            pass
                raise InputTooLarge("the body", MAX_REQUEST_BYTES)
    except ClientDisconnect:
        raise BadInput("the request body is incomplete") from None
    return bytes(body)
