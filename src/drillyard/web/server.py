"""The live page over HTTP, on loopback and behind a token in the address.

GET  .              the page
GET  state          everything that it shows, as JSON
GET  events         the same as server-sent events: first all parts, then each that changes
GET  logs/MEMBER    the last lines of a member's log, each with what marks it
POST predict        {"name": "restart", "arguments": {"member": "tikv1"}}: what the action would cost
POST act            the same with "reason" and "consent": does it, as the policy allows
POST answer         {"name": "diagnose", "arguments": {"cause": "killed", "members": ["tikv1"]}}: in a person's trial

Rules: a page of another site knows no token; it is refused besides, by its origin and by the name under which it found
this server.
"""

from __future__ import annotations

import asyncio
import json
import re
import secrets
from collections.abc import AsyncIterator, Awaitable, Callable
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
from drillyard.evidence.report.log_marks import mark_of
from drillyard.inputs.documents import parse_json
from drillyard.inputs.limits import REQUEST_BYTES, BadInput, TooLarge
from drillyard.inputs.records import convert
from drillyard.operators.human import REQUESTS
from drillyard.system.http_server import DISCARD_S
from drillyard.web.state import State

_OWN_HOST = re.compile(r"(127\.0\.0\.1|localhost)(:\d*)?", re.IGNORECASE)
HEADERS = {
    "Cache-Control": "no-store",
    "Content-Security-Policy": "frame-ancestors 'none'",
    "Referrer-Policy": "no-referrer",
    "X-Content-Type-Options": "nosniff",
}
LINES = 200


@dataclass(frozen=True, slots=True)
class Source:
    """The source of the page: `states` gives the state now and each later one, `logs` the last lines of a member.
    `answer` sends a request to the cluster's trial."""

    page: str
    executor: ActionExecutor
    states: Callable[[], AsyncIterator[State]]
    logs: Callable[[str, int], Awaitable[list[str]]]
    answer: Callable[[str, dict[str, Any]], Awaitable[Any]]


def new_token() -> str:
    return secrets.token_urlsafe(16)


def app_of(source: Source, token: str) -> Starlette:
    pages = _Pages(source)
    routes = [
        Route("/", pages.page),
        Route("/state", pages.state),
        Route("/events", pages.events),
        Route("/logs/{member}", pages.logs),
        Route("/predict", pages.predict, methods=["POST"]),
        Route("/act", pages.act, methods=["POST"]),
        Route("/answer", pages.answer, methods=["POST"]),
    ]
    return Starlette(
        routes=[Mount(f"/{token}", routes=routes)],
        middleware=[Middleware(_OwnPagesOnly)],
        exception_handlers={HTTPException: _refused},
    )


class _OwnPagesOnly:
    """Refuses requests that pages of other sites could make a browser send."""

    def __init__(self, app: ASGIApp) -> None:
        self._app = app

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        if scope["type"] == "http" and not _is_own(Request(scope)):
            await JSONResponse({"error": "only pages of this server may ask"}, 403)(scope, receive, send)
            return
        await self._app(scope, receive, send)


def _is_own(request: Request) -> bool:
    host, origin = request.headers.get("host", ""), request.headers.get("origin")
    return bool(_OWN_HOST.fullmatch(host)) and origin in (None, f"http://{host}")


async def _refused(request: Request, error: Exception) -> Response:
    assert isinstance(error, HTTPException)
    return JSONResponse({"error": error.detail}, error.status_code)


class _Pages:
    def __init__(self, source: Source) -> None:
        self._source = source

    async def page(self, request: Request) -> Response:
        return HTMLResponse(self._source.page, headers=HEADERS)

    async def state(self, request: Request) -> Response:
        return JSONResponse(await anext(self._source.states()), headers=HEADERS)

    async def events(self, request: Request) -> Response:
        return StreamingResponse(self._changes(), media_type="text/event-stream", headers=HEADERS)

    async def _changes(self) -> AsyncIterator[str]:
        sent: State = {}
        async for state in self._source.states():
            changed = {name: part for name, part in state.items() if name not in sent or sent[name] != part}
            sent = state
            yield f"data: {json.dumps(changed)}\n\n"

    async def logs(self, request: Request) -> Response:
        try:
            lines = await self._source.logs(request.path_params["member"], LINES)
        except (NoSuchDeployment, NoSuchMember) as missing:
            raise HTTPException(404, str(missing)) from missing
        return JSONResponse({"lines": [[mark_of(line) or "", line] for line in lines]}, headers=HEADERS)

    async def predict(self, request: Request) -> Response:
        wanted = await _wanted(request)
        found = await self._source.executor.predict(wanted.name, wanted.arguments)
        body = {"refusal": found.refusal, "needs_consent": found.needs_consent, "cost": found.request.cost.text}
        return JSONResponse(body, headers=HEADERS)

    async def act(self, request: Request) -> Response:
        wanted = await _wanted(request)

        async def approve(asked: requests.Request) -> bool:
            return wanted.consent is True

        reason = str(wanted.reason or "")
        answer = await self._source.executor.call(wanted.name, wanted.arguments, reason, approve=approve)
        body = {"outcome": answer.outcome, "why": answer.why, "answer": answer.value, "number": answer.request.number}
        return JSONResponse(json.loads(json.dumps(body, default=str)), headers=HEADERS)

    async def answer(self, request: Request) -> Response:
        wanted = await _wanted(request)
        if wanted.name not in REQUESTS:  # the session takes actions, too, and knows no policy
            raise HTTPException(400, f"the name of an answer is one of: {', '.join(REQUESTS)}")
        try:
            return JSONResponse(await self._source.answer(wanted.name, wanted.arguments), headers=HEADERS)
        except Misuse as refused:
            raise HTTPException(400, refused.problem) from refused


@dataclass(frozen=True, slots=True)
class _Wanted:
    name: str = ""
    arguments: dict[str, Any] = field(default_factory=dict)
    reason: Any = ""
    consent: Any = False  # only `true` gives it


async def _wanted(request: Request) -> _Wanted:
    example = 'send a JSON object such as {"name": "members", "arguments": {}}'
    try:
        return convert(parse_json(await _body(request), "the body"), _Wanted, "the body", example)
    except BadInput as error:
        raise HTTPException(413 if isinstance(error, TooLarge) else 400, str(error)) from error


async def _body(request: Request) -> bytes:
    """Raises TooLarge."""
    body, parts = bytearray(), request.stream()
    try:
        async for part in parts:
            body += part
            if len(body) > REQUEST_BYTES:
                with suppress(TimeoutError):
                    async with asyncio.timeout(DISCARD_S):
                        async for _ in parts:
                            pass
                raise TooLarge("the body", REQUEST_BYTES)
    except ClientDisconnect:
        raise BadInput("the body is cut off") from None
    return bytes(body)
