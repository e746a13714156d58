"""The session's HTTP API for operator programs: JSON on loopback, authenticated by a token in the URL.

A GET request to the base URL returns the task and describes the available routes, actions and causes.
"""

from __future__ import annotations

import json
import re
import secrets
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from functools import partial
from typing import Any
from urllib.parse import parse_qs

from drillyard.drills.rulesets.shift import tools as shift_tools
from drillyard.errors import DrillyardError
from drillyard.inputs.documents import parse_json
from drillyard.inputs.limits import BadInput, short_repr
from drillyard.inputs.records import closest_names, suggest
from drillyard.operators.session import OperatorSession, describe_actions_and_causes, parse_member_list
from drillyard.operators.tool_dialects import DIALECTS
from drillyard.operators.tools import (
    MAX_ALERT_WAIT_S,
    MAX_WAIT_S,
    RESOLUTION_BY_TOOL,
    SessionTools,
    Tool,
    TrialOver,
    action_tools,
    session_tools,
    trial_tools,
)
from drillyard.system import http_server
from drillyard.system.http_server import Response, ServerRequest

MAX_DIGITS = 20
_ORIGIN = re.compile(r"^http://[^/]*")  # a client configured for a proxy sends absolute URLs
REQUESTS = {
    "GET task": "get your task and all its rules",
    "GET pages?after=N": f"get the alerts newer than alert N, waiting up to {MAX_ALERT_WAIT_S:.0f} s for the next one",
    "POST act/NAME": "run an action; the body is a JSON object with its arguments and an optional `reason`",
    "POST wait": f'wait for up to {MAX_WAIT_S:.0f} s: {{"seconds": 10}}',
    "GET causes": "list the causes that a diagnosis may use, with their meanings",
    "POST report-detection": 'record that your own monitoring has noticed a problem: {"text": "tikv1 is down"}',
    "POST diagnose": 'submit a root cause and its subjects: {"cause": "killed", "members": ["tikv1"]}',
    "POST withdraw": 'retract a diagnosis: {"members": ["tikv1"]}; omit members to retract all diagnoses',
    "POST ask-consent": 'ask the cluster owner: {"action": "replace", "arguments": {"member": "tikv1"}, "reason": "…"}',
    "POST done": 'report that you have fixed the cause or made the requested change; optional body: {"note": "…"}',
    "POST hand-over": "leave the cause or a follow-up to someone else, or decline the request; accepts a note",
    "POST nothing-wrong": "report a false alarm, or a problem that clears up by itself; accepts a note",
    "GET help": "list the tools briefly, one sentence each",
    "GET tools": "list the actions and these requests as tools for a language model, with JSON schemas",
    "POST tools/NAME": "call a tool; the body is a JSON object with its arguments",
}
SHIFT_REQUESTS = {name: REQUESTS[name] for name in ("GET task", "GET help", "POST tools/NAME")} | {
    "GET tools": "list the tools, with JSON schemas"
}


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
    session = tools.session
    is_shift = session.terms.is_shift
    match request.method, *[part for part in path if part]:
        case ["GET"] if is_shift:
            return {"task": session.terms.task, "requests": SHIFT_REQUESTS}
        case ["POST", "diagnose"] if is_shift:  # the form that the dashboard and `drill answer` send
            body = _parse_json_object(request.body)
            for subject in parse_member_list(body.get("members")) or [body.get("subject", "")]:
                await tools.call("diagnose", {"cause": body.get("cause"), "subject": subject})
            return {}
        case [_, name, *_] if is_shift and name not in ("task", "help", "tools", "done"):
            raise _HttpError(404, f"a shift has only these routes: {', '.join(SHIFT_REQUESTS)}")
        case ["GET"]:
            return {"task": session.terms.task, "requests": REQUESTS, **describe_actions_and_causes(session.causes)}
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
        case ["POST", name] if name in ("diagnose", "withdraw", "report-detection", *RESOLUTION_BY_TOOL):
            await tools.call(name, _parse_json_object(request.body))
            return {}
        case ["GET", "tools"]:
            dialect = parse_qs(query).get("dialect", ["standard"])[0]
            if dialect not in DIALECTS:
                raise _HttpError(400, f"unknown dialect {short_repr(dialect)}; {suggest(dialect, DIALECTS)}")
            return {"tools": [DIALECTS[dialect](tool) for tool in session_tools(session.causes, is_shift=is_shift)]}
        case ["GET", "help"]:
            note = "Arguments with ? are optional. GET tools has the full descriptions and schemas."
            listed = shift_tools.TOOLS if is_shift else (*trial_tools(session.causes), *action_tools())
            return {"note": note, "tools": dict(map(_summarise, listed))}
        case ["POST", "tools", name]:
            return (await tools.call(name, _parse_json_object(request.body))).to_json()
    raise _HttpError(404, f"unknown route {request.method} {'/'.join(path)}; {_suggest_route('/'.join(path))}")


def _suggest_route(path: str) -> str:
    """Suggest the route with the most similar path. If the path itself is right, that shows the right method."""
    by_path = {route.partition(" ")[2].partition("?")[0]: route for route in REQUESTS}
    if near := closest_names(path, by_path):
        return suggest(by_path[near[0]], REQUESTS)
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
