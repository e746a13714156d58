"""The session over HTTP, for operators that are programs: JSON on loopback, behind a token in the address.

A GET of the address itself lists the requests, the actions and the causes, with what they mean.
"""

from __future__ import annotations

import json
import re
import secrets
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import asdict
from typing import Any
from urllib.parse import parse_qs

from drillyard.inputs.documents import parse_json
from drillyard.inputs.limits import BadInput, quoted
from drillyard.operators.session import OperatorSession, description, members_in
from drillyard.system import http_server
from drillyard.system.http_server import Response, ServerRequest

WAIT_S = 20.0
MOST_DIGITS = 20
_ORIGIN = re.compile(r"^http://[^/]*")  # a client that is set to use a proxy sends it
REQUESTS = {
    "GET pages?after=N": f"messages of the pager after number N; waits up to {WAIT_S:.0f} s for one",
    "POST act/NAME": "an action, with its parameters as a JSON object, and a `reason` if you like",
    "POST diagnose": 'the cause and its members: {"cause": "killed", "members": ["tikv1"]}',
    "POST done": "the incident is over",
}


class _Wrong(Exception):
    def __init__(self, status: int, text: str) -> None:
        super().__init__(text)
        self.status = status


@asynccontextmanager
async def serving(session: OperatorSession) -> AsyncIterator[str]:
    """Serves the session for the block, and gives its address, which is the secret."""
    token = secrets.token_urlsafe(16)

    async def answer(request: ServerRequest) -> Response:
        try:
            status, value = 200, await _answer(session, token, request)
        except _Wrong as wrong:
            status, value = wrong.status, {"error": str(wrong)}
        return Response(status, json.dumps(value, default=str).encode() + b"\n", "application/json")

    async with http_server.serving(answer) as port:
        yield f"http://{http_server.LOOPBACK}:{port}/{token}/"


async def _answer(session: OperatorSession, token: str, request: ServerRequest) -> Any:
    target, _, query = _ORIGIN.sub("", request.target).partition("?")
    given, *path = target.removeprefix("/").split("/")
    if not secrets.compare_digest(given.encode(), token.encode()):
        raise _Wrong(404, "no such session")
    match request.method, *[part for part in path if part]:
        case ["GET"]:
            return {"requests": REQUESTS, **description(session.causes)}
        case ["GET", "pages"]:
            after = parse_qs(query).get("after", ["0"])[0]
            if not after.isdecimal() or len(after) > MOST_DIGITS:
                raise _Wrong(400, f"after must be a number, not {quoted(after)}")
            return {"pages": [asdict(page) for page in await session.pages_after(int(after), WAIT_S)]}
        case ["POST", "act", name]:
            arguments = _object(request.body)
            answer = await session.act(name, str(arguments.pop("reason", None) or ""), **arguments)
            return {
                "outcome": answer.outcome,
                "answer": answer.value,
                "why": answer.why,
                "number": answer.request.number,
            }
        case ["POST", "diagnose"]:
            fields = _object(request.body)
            if "member" in fields and "members" not in fields:
                raise _Wrong(400, "there is no field member; did you mean members?")
            wrong = session.diagnose(str(fields.get("cause")), members_in(fields.get("members")))
            if wrong:
                raise _Wrong(400, wrong)
            return {}
        case ["POST", "done"]:
            session.finish()
            return {}
    raise _Wrong(404, f"there is no {request.method} {'/'.join(path)}; GET the address itself for what there is")


def _object(body: bytes) -> dict[str, Any]:
    try:
        value = parse_json(body or b"{}", "the body")
    except BadInput as error:
        raise _Wrong(400, str(error)) from None
    if not isinstance(value, dict):
        raise _Wrong(400, "the body must be a JSON object")
    return value
