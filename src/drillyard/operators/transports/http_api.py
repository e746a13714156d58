"""The session over HTTP, for operators that are programs: JSON on loopback, behind a token in the address.

A GET of the address itself has the task, and lists the requests, the actions and the causes, with what they mean.
"""

from __future__ import annotations

import json
import re
import secrets
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import asdict
from functools import partial
from typing import Any
from urllib.parse import parse_qs

from drillyard.errors import DrillyardError
from drillyard.inputs.documents import parse_json
from drillyard.inputs.limits import quoted
from drillyard.operators.session import OperatorSession, description
from drillyard.operators.tools import (
    CLOSINGS,
    MOST_WAIT_S,
    PAGER_WAIT_S,
    SessionTools,
    TrialOver,
    action_tools,
    trial_tools,
)
from drillyard.system import http_server
from drillyard.system.http_server import Response, ServerRequest

MOST_DIGITS = 20
_ORIGIN = re.compile(r"^http://[^/]*")  # a client that is set to use a proxy sends it
REQUESTS = {
    "GET task": "your task, with all rules",
    "GET pages?after=N": f"messages of the pager after number N; waits up to {PAGER_WAIT_S:.0f} s for one",
    "POST act/NAME": "an action, with its parameters as a JSON object, and a `reason` if you like",
    "POST wait": f'lets up to {MOST_WAIT_S:.0f} s pass: {{"seconds": 10}}',
    "POST diagnose": 'the cause and its members: {"cause": "killed", "members": ["tikv1"]}',
    "POST withdraw": 'takes back the diagnosis of {"members": ["tikv1"]}; without members, all of it',
    "POST ask-consent": 'asks the owner: {"action": "replace", "arguments": {"member": "tikv1"}, "reason": "…"}',
    "POST done": 'closing answer: the cause is removed, or the change is made; {"note": "…"} if you like',
    "POST hand-over": "closing answer: somebody else has to remove the cause, or you decline; with a note",
    "POST nothing-wrong": "closing answer: a false alarm, or it passes by itself; with a note",
    "GET tools": "all of this as tools for a language model, with JSON schemas",
    "POST tools/NAME": "calls such a tool, with its arguments as a JSON object",
}


class _Wrong(Exception):
    def __init__(self, status: int, text: str) -> None:
        super().__init__(text)
        self.status = status


@asynccontextmanager
async def serving(session: OperatorSession, tools: SessionTools | None = None) -> AsyncIterator[str]:
    """Serves the session for the block, and gives its address, which is the secret. `tools`: those that another server
    of this session has, too."""
    token, served = secrets.token_urlsafe(16), tools or SessionTools(session)
    async with http_server.serving(partial(respond, served, token)) as port:
        try:
            yield f"http://{http_server.LOOPBACK}:{port}/{token}/"
        finally:
            served.end()


async def respond(tools: SessionTools, token: str, request: ServerRequest) -> Response:
    """To a request whose path begins with the token."""
    try:
        status, value = 200, await _answer(tools, token, request)
    except _Wrong as wrong:
        status, value = wrong.status, {"error": str(wrong)}
    except DrillyardError as error:
        status, value = 410 if isinstance(error, TrialOver) else 400, {"error": str(error)}
    return Response(status, json.dumps(value, default=str).encode() + b"\n", "application/json")


async def _answer(tools: SessionTools, token: str, request: ServerRequest) -> Any:
    target, _, query = _ORIGIN.sub("", request.target).partition("?")
    given, *path = target.removeprefix("/").split("/")
    if not secrets.compare_digest(given.encode(), token.encode()):
        raise _Wrong(404, "no such session")
    session = tools.session
    session.is_contacted.set()
    match request.method, *[part for part in path if part]:
        case ["GET"]:
            return {"task": session.terms.task, "requests": REQUESTS, **description(session.causes)}
        case ["GET", "task"]:
            return {"task": (await tools.call("task", {})).value}
        case ["GET", "pages"]:
            after = parse_qs(query).get("after", ["0"])[0]
            if not after.isdecimal() or len(after) > MOST_DIGITS:
                raise _Wrong(400, f"after must be a number, not {quoted(after)}")
            return {"pages": (await tools.call("pages", {"after": int(after), "wait_s": PAGER_WAIT_S})).value}
        case ["POST", "act", name]:
            return await _act(tools, name, _object(request.body))
        case ["POST", "wait" | "ask-consent" as name]:
            return (await tools.call(name, _object(request.body))).value
        case ["POST", name] if name in ("diagnose", "withdraw", *CLOSINGS):
            await tools.call(name, _object(request.body))
            return {}
        case ["GET", "tools"]:
            listed = (*action_tools(), *trial_tools(session.causes))
            return {"tools": [{"name": one.name, "description": one.about, "parameters": one.schema} for one in listed]}
        case ["POST", "tools", name]:
            return asdict(await tools.call(name, _object(request.body)))
    raise _Wrong(404, f"there is no {request.method} {'/'.join(path)}; GET the address itself for what there is")


async def _act(tools: SessionTools, name: str, arguments: dict[str, Any]) -> dict[str, Any]:
    """Unlike a tool, it waits until the action is over."""
    reason = str(arguments.pop("reason", None) or "")
    answer = await tools.unless_over(lambda: tools.session.call(name, arguments, reason))
    return {"outcome": answer.outcome, "answer": answer.value, "why": answer.why, "number": answer.request.number}


def _object(body: bytes) -> dict[str, Any]:
    value = parse_json(body or b"{}", "the body")
    if not isinstance(value, dict):
        raise _Wrong(400, "the body must be a JSON object")
    return value
