"""The session's HTTP API for operator programs: JSON on loopback, authenticated by a token in the URL.

A GET request to the base URL returns the task and describes the available routes, actions and causes.
"""

from __future__ import annotations

import json
import re
import secrets
from collections.abc import AsyncIterator, Collection, Iterable
from contextlib import asynccontextmanager
from functools import partial
from typing import Any
from urllib.parse import parse_qs

from drillyard.errors import DrillyardError
from drillyard.inputs.documents import parse_json
from drillyard.inputs.limits import BadInput, short_repr
from drillyard.inputs.records import closest_names, suggest
from drillyard.model.drill_expectations import RESOLUTION_BY_TOOL
from drillyard.operators.session import OperatorSession
from drillyard.operators.standard_tools import MAX_ALERT_WAIT_S, STANDARD_TOOLS
from drillyard.operators.tool_dialects import DIALECTS
from drillyard.operators.tool_types import Tool
from drillyard.operators.tools import SessionTools, TrialOver
from drillyard.system import http_server
from drillyard.system.http_server import Response, ServerRequest

MAX_DIGITS = 20
_ANSWERS = {"diagnose", "done"}  # every trial has these routes, which the dashboard and `drill answer` use
_ORIGIN = re.compile(r"^http://[^/]*")  # a client configured for a proxy sends absolute URLs


class _HttpError(Exception):
    def __init__(self, status: int, text: str) -> None:
        super().__init__(text)
        self.status = status


@asynccontextmanager
async def serve_session(session: OperatorSession, tools: SessionTools | None = None) -> AsyncIterator[str]:
    """Serve the session over HTTP and yield its URL, which contains the secret token.

    Pass `tools` to share tool state with another server for the same session.
    """
    token, served = secrets.token_urlsafe(16), tools or SessionTools(session)
    async with http_server.run_http_server(partial(respond, served, token)) as port:
        try:
            yield f"http://{http_server.LOOPBACK}:{port}/{token}/"
        finally:
            served.end()


async def respond(tools: SessionTools, token: str, request: ServerRequest) -> Response:
    """Handle one HTTP request. Its path must start with the token.

    An error is also given in the status line, which is all that the exceptions of most HTTP clients show.
    """
    try:
        return _json_response(200, await _route_request(tools, token, request))
    except _HttpError as wrong:
        status, problem = wrong.status, str(wrong)
    except DrillyardError as error:
        status, problem = 410 if isinstance(error, TrialOver) else 400, str(error)
    return _json_response(status, {"error": problem}, problem)


def _json_response(status: int, value: object, reason: str = "") -> Response:
    return Response(status, json.dumps(value, default=str).encode() + b"\n", "application/json", reason)


async def _route_request(tools: SessionTools, token: str, request: ServerRequest) -> Any:
    target, _, query = _ORIGIN.sub("", request.target).partition("?")
    given, *path = target.removeprefix("/").split("/")
    if not secrets.compare_digest(given.encode(), token.encode()):
        raise _HttpError(404, "no such session")
    tools.session.is_contacted.set()
    try:
        return await _handle(tools, request, path, query)
    except _HttpError as wrong:  # the request did not get as far as a tool, which would have recorded it
        name, body = f"{request.method} {'/'.join(path)}", request.body.decode(errors="replace")
        await tools.session.transcript.add_call(name, body, str(wrong), is_error=True)
        raise


async def _handle(tools: SessionTools, request: ServerRequest, path: list[str], query: str) -> Any:
    session, toolset = tools.session, tools.toolset
    match request.method, *[part for part in path if part]:
        case ["GET"]:
            return {"task": session.terms.task, "requests": dict(toolset.routes), **toolset.describe(session.causes)}
        case ["POST", "diagnose"]:
            for arguments in toolset.diagnosis_calls(_parse_json_object(request.body)):
                await tools.call("diagnose", arguments)
            return {}
        case [_, name, *_] if name in _route_names(STANDARD_TOOLS.routes) - _route_names(toolset.routes) - _ANSWERS:
            raise _HttpError(404, f"this trial has only these routes: {', '.join(toolset.routes)}")
        case ["GET", "task" | "causes" as name]:
            return {name: (await tools.call(name, {})).value}
        case ["GET", "pages"]:
            after = parse_qs(query).get("after", ["0"])[0]
            if not after.isdecimal() or len(after) > MAX_DIGITS:
                raise _HttpError(400, f"after must be a number, not {short_repr(after)}")
            return {"pages": (await tools.call("pages", {"after": int(after), "wait_s": MAX_ALERT_WAIT_S})).value}
        case ["POST", "act", name]:
            return (await tools.act(name, _parse_json_object(request.body))).value
        case ["POST", "wait" | "ask-consent" as name]:
            return (await tools.call(name, _parse_json_object(request.body))).value
        case ["POST", name] if name in ("withdraw", "report-detection", *RESOLUTION_BY_TOOL):
            await tools.call(name, _parse_json_object(request.body))
            return {}
        case ["GET", "tools"]:
            dialect = parse_qs(query).get("dialect", ["standard"])[0]
            if dialect not in DIALECTS:
                raise _HttpError(400, f"unknown dialect {short_repr(dialect)}; {suggest(dialect, DIALECTS)}")
            return {"tools": [DIALECTS[dialect](tool) for tool in toolset.list_tools(session.causes)]}
        case ["GET", "help"]:
            note = "Arguments with ? are optional. GET tools has the full descriptions and schemas."
            return {"note": note, "tools": dict(map(_summarise, toolset.list_tools_for_help(session.causes)))}
        case ["POST", "tools", name]:
            return (await tools.call(name, _parse_json_object(request.body))).to_json()
    route = "/".join(path)
    raise _HttpError(404, f"unknown route {request.method:.20} {route:.100}; {_suggest_route(route, toolset.routes)}")


def _route_names(routes: Iterable[str]) -> set[str]:
    """Return the first part of each route's path, such as "act" for "POST act/NAME"."""
    return {re.split(r"[\s/?]", route)[1] for route in routes}


def _suggest_route(path: str, routes: Collection[str]) -> str:
    """Suggest the route with the most similar path. If the path itself is right, that shows the right method."""
    by_path = {route.partition(" ")[2].partition("?")[0]: route for route in routes}
    if near := closest_names(path, by_path):
        return suggest(by_path[near[0]], routes)
    return "GET the session URL to list the routes"


def _summarise(tool: Tool) -> tuple[str, str]:
    """Return a tool's signature and first sentence. Agents cut the output of a shell command if it is much longer."""
    arguments = ", ".join(name if name in tool.required else f"{name}?" for name in tool.properties)
    return f"{tool.name}({arguments})", tool.about.partition(". ")[0].removesuffix(".")


def _parse_json_object(body: bytes) -> dict[str, Any]:
    try:
        value = parse_json(body or b"{}", "the body")
    except BadInput as error:
        raise _HttpError(400, str(error)) from error
    if not isinstance(value, dict):
        raise _HttpError(400, "the body must be a JSON object")
    return value
