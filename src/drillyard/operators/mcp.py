"""The actions as tools of the Model Context Protocol, so that any MCP client can inspect a cluster and operate it.

Each action is a tool, with hints that say whether it only reads and whether it may destroy. An operator under test has
the pager and its answers as tools, too. An action that the policy holds back is shown to the person at the client, if
the client can ask; otherwise it is not carried out.

Needs the extra `mcp` (`pip install 'drillyard[mcp]'`).
"""

from __future__ import annotations

import json
from collections.abc import Callable
from dataclasses import asdict
from functools import partial
from hashlib import sha256
from typing import Any

import mcp_types as types
from mcp.server.context import ServerRequestContext
from mcp.server.lowlevel import Server
from mcp.server.stdio import stdio_server
from mcp_types.version import MODERN_PROTOCOL_VERSIONS

from drillyard import __version__
from drillyard.actions.executor import offered, undo
from drillyard.actions.requests import Answer, Outcome, Request
from drillyard.actions.table import Action
from drillyard.inputs.documents import checked
from drillyard.inputs.limits import REQUEST_BYTES, BadInput
from drillyard.inputs.quantities import seconds
from drillyard.operators.session import OperatorSession, members_in
from drillyard.system.http_server import LOOPBACK

PAGER_WAIT_S, USUAL_WAIT_S = 20.0, 4.0  # some clients give up on a call after 5 s
INSTRUCTIONS = """A TiKV cluster: PD members and TiKV stores. Inspect before you act, take the smallest step that helps,
and give a reason."""
_CONSENT: dict[str, Any] = {
    "type": "object",
    "properties": {"allow": {"type": "boolean", "title": "Carry it out"}},
    "required": ["allow"],
}
Context = ServerRequestContext[Any, Any]


def server_for(session: OperatorSession, *, has_pager: bool = False) -> Server[Any]:
    """`has_pager`: the client is an operator under test, who is called and has to answer."""
    tools = [_tool(action) for action in offered()]
    tools += _answering(session) if has_pager else []

    async def list_tools(context: Context, params: Any) -> types.ListToolsResult:
        return types.ListToolsResult(tools=tools)

    async def call_tool(
        context: Context, params: types.CallToolRequestParams
    ) -> types.CallToolResult | types.InputRequiredResult:
        try:
            arguments = checked(dict(params.arguments or {}), "the arguments")
        except BadInput as error:
            return _result(str(error), is_error=True)
        if has_pager and params.name in _ANSWERS:
            return await _answer(session, params.name, arguments)
        name, reason = params.name.replace("_", "-"), str(arguments.pop("reason", ""))
        try:
            answer = await session.call(name, arguments, reason, partial(_ask_person, context, params))
        except _InputRequired as required:
            return required.result
        return _result(_value_of(answer), is_error=answer.outcome is not Outcome.DONE)

    return Server(
        "drillyard", version=__version__, instructions=INSTRUCTIONS, on_list_tools=list_tools, on_call_tool=call_tool
    )


async def serve_stdio(server: Server[Any]) -> None:
    async with stdio_server() as (incoming, outgoing):
        await server.run(incoming, outgoing, server.create_initialization_options())


async def serve_http(server: Server[Any], port: int, on_ready: Callable[[str], None]) -> None:
    """On loopback. `on_ready` receives the address once it can be reached."""
    from drillyard.system.asgi_server import serve

    app = server.streamable_http_app(host=LOOPBACK, max_request_body_size=REQUEST_BYTES)
    await serve(app, port, lambda given: on_ready(f"http://{LOOPBACK}:{given}/mcp"))


# ---- tools ----


def _tool(action: Action) -> types.Tool:
    properties = {parameter.name: parameter.schema for parameter in action.parameters}
    if action.changes:
        properties["reason"] = {"type": "string", "description": "why; it is recorded"}
    required = [parameter.name for parameter in action.parameters if parameter.is_required]
    may_destroy = action.cost is not None or action is undo
    hints = types.ToolAnnotations(read_only_hint=not action.changes, destructive_hint=may_destroy)
    schema = {"type": "object", "properties": properties, "required": required, "additionalProperties": False}
    return types.Tool(name=action.python_name, description=action.about, input_schema=schema, annotations=hints)


_ANSWERS = {"pages", "diagnose", "done"}


def _answering(session: OperatorSession) -> list[types.Tool]:
    causes = {"type": "string", "enum": list(session.causes), "description": "the root cause"}
    members = {"type": "array", "items": {"type": "string"}, "description": "the members that it is about"}
    after = {"type": "integer", "default": 0, "description": "number of the last message that you have read"}
    wait = {"type": "number", "default": USUAL_WAIT_S, "maximum": PAGER_WAIT_S, "description": "seconds to wait"}
    return [
        types.Tool(
            name="pages",
            description="Newer messages of the pager. Waits up to wait_s seconds for one.",
            input_schema={"type": "object", "properties": {"after": after, "wait_s": wait}},
            annotations=types.ToolAnnotations(read_only_hint=True),
        ),
        types.Tool(
            name="diagnose",
            description="Name the cause of the incident.",
            input_schema={
                "type": "object",
                "properties": {"cause": causes, "members": members},
                "required": ["cause", "members"],
            },
        ),
        types.Tool(
            name="done",
            description="Say that the incident is over.",
            input_schema={"type": "object", "properties": {}},
        ),
    ]


async def _answer(session: OperatorSession, name: str, arguments: dict[str, Any]) -> types.CallToolResult:
    if name == "pages":
        after = arguments.get("after", 0)
        if not isinstance(after, int):
            return _result(f"after must be a whole number, not {after!r}", is_error=True)
        try:
            wait_s = seconds(arguments.get("wait_s", USUAL_WAIT_S), "wait_s")
        except BadInput as error:
            return _result(str(error), is_error=True)
        pages = await session.pages_after(after, min(wait_s, PAGER_WAIT_S))
        return _result([asdict(page) for page in pages])
    if name == "diagnose":
        wrong = session.diagnose(str(arguments.get("cause")), members_in(arguments.get("members")))
        return _result(wrong or "recorded", is_error=bool(wrong))
    session.finish()
    return _result("recorded")


def _value_of(answer: Answer) -> Any:
    if answer.outcome is Outcome.DONE:
        return {"number": answer.request.number, "answer": answer.value} if answer.request.changes else answer.value
    return {"outcome": answer.outcome.value, "why": answer.why}


def _result(value: Any, *, is_error: bool = False) -> types.CallToolResult:
    text = value if isinstance(value, str) else json.dumps(value, ensure_ascii=False, default=str)
    return types.CallToolResult(content=[types.TextContent(type="text", text=text)], is_error=is_error)


class _InputRequired(Exception):
    """The client has to ask a person, and to repeat the call with the answer."""

    def __init__(self, question: str, state: str) -> None:
        form = types.ElicitRequest(params=types.ElicitRequestFormParams(message=question, requested_schema=_CONSENT))
        self.result = types.InputRequiredResult(input_requests={"consent": form}, request_state=state)


async def _ask_person(context: Context, params: types.CallToolRequestParams, request: Request) -> bool:
    """Asks at the client, where that is possible. An answer counts only for the question that it was given to, so the
    person is asked again when the cost has changed meanwhile."""
    if not context.session.check_client_capability(types.ClientCapabilities(elicitation=types.ElicitationCapability())):
        return False
    what = " ".join((request.name, *map(str, request.arguments.values())))
    why = (f"Reason: {request.reason}.",) if request.reason else ()
    question = " ".join((f"Carry out `{what}`?", *request.cost.warnings, *why))
    answer: object = None
    if context.protocol_version in MODERN_PROTOCOL_VERSIONS:  # there a server sends no requests
        state = sha256(ascii(question).encode()).hexdigest()
        answer = (params.input_responses or {}).get("consent")
        if answer is None or params.request_state != state:
            raise _InputRequired(question, state)
    elif context.session.can_send_request:
        answer = await context.session.elicit_form(question, _CONSENT, context.request_id)
    if not isinstance(answer, types.ElicitResult):
        return False
    return answer.action == "accept" and (answer.content or {}).get("allow") is True
