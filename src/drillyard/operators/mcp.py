"""The door as tools of the Model Context Protocol, so that any MCP client can look at a cluster and operate it.

Each action of the door is a tool, with hints that say whether it only reads and whether it destroys. An operator under
test has the pager and its answers as tools, too. An action that the policy holds back is shown to the person at the
client, if the client can ask; otherwise it is not carried out.

Needs the extra `mcp` (`pip install 'drillyard[mcp]'`).
"""

from __future__ import annotations

import json
from collections.abc import Callable
from dataclasses import asdict
from typing import Any

import mcp_types as types
from mcp.server.context import ServerRequestContext
from mcp.server.lowlevel import Server
from mcp.server.stdio import stdio_server

from drillyard import __version__
from drillyard.operators.actions import Action, Parameter, Type
from drillyard.operators.desk import Desk, members_in
from drillyard.operators.door import OFFERED, Answer, Outcome, Request
from drillyard.system.http_server import LOOPBACK

PAGER_WAIT_S = 20.0
INSTRUCTIONS = """A TiKV cluster: PD members and TiKV stores. Look before you act, take the smallest step that helps,
and give a reason."""
_TYPES = {Type.NUMBER: "integer"}
_CONSENT: dict[str, Any] = {
    "type": "object",
    "properties": {"allow": {"type": "boolean", "title": "Carry it out"}},
    "required": ["allow"],
}
Context = ServerRequestContext[Any, Any]


def server_for(desk: Desk, *, has_pager: bool = False) -> Server[Any]:
    """`has_pager`: the client is an operator under test, who is called and has to answer."""
    tools = [_tool(action) for action in OFFERED]
    tools += _answering(desk) if has_pager else []

    async def list_tools(context: Context, params: Any) -> types.ListToolsResult:
        return types.ListToolsResult(tools=tools)

    async def call_tool(context: Context, params: types.CallToolRequestParams) -> types.CallToolResult:
        arguments = dict(params.arguments or {})
        if has_pager and params.name in _ANSWERS:
            return await _answer(desk, params.name, arguments)

        async def approve(request: Request) -> bool:
            return await _ask_person(context, request)

        desk.door.approve = approve
        answer = await desk.act(params.name.replace("_", "-"), str(arguments.pop("reason", "")), **arguments)
        return _result(_value_of(answer), is_error=answer.outcome is not Outcome.DONE)

    return Server(
        "drillyard", version=__version__, instructions=INSTRUCTIONS, on_list_tools=list_tools, on_call_tool=call_tool
    )


async def serve_stdio(server: Server[Any]) -> None:
    async with stdio_server() as (incoming, outgoing):
        await server.run(incoming, outgoing, server.create_initialization_options())


async def serve_http(server: Server[Any], port: int, on_ready: Callable[[str], None]) -> None:
    """On loopback. `on_ready` hears the address once it can be reached."""
    from drillyard.system.asgi_server import serve

    app = server.streamable_http_app(host=LOOPBACK)
    await serve(app, port, lambda given: on_ready(f"http://{LOOPBACK}:{given}/mcp"))


# ---- tools ----


def _tool(action: Action) -> types.Tool:
    properties = {parameter.name: _schema(parameter) for parameter in action.parameters}
    if action.changes:
        properties["reason"] = {"type": "string", "description": "why; it is recorded"}
    required = [parameter.name for parameter in action.parameters if parameter.default is None]
    hints = types.ToolAnnotations(
        read_only_hint=not action.changes, destructive_hint=action.name in ("remove-store", "restart")
    )
    schema = {"type": "object", "properties": properties, "required": required, "additionalProperties": False}
    return types.Tool(
        name=action.name.replace("-", "_"), description=action.about, input_schema=schema, annotations=hints
    )


def _schema(parameter: Parameter) -> dict[str, Any]:
    schema = {"type": _TYPES.get(parameter.type, "string"), "description": parameter.about}
    return schema if parameter.default is None else schema | {"default": parameter.default}


_ANSWERS = {"pages", "diagnose", "done"}


def _answering(desk: Desk) -> list[types.Tool]:
    causes = {"type": "string", "enum": list(desk.causes), "description": "the root cause"}
    members = {"type": "array", "items": {"type": "string"}, "description": "the members that it is about"}
    after = {"type": "integer", "default": 0, "description": "number of the last message that you have read"}
    return [
        types.Tool(
            name="pages",
            description=f"Newer messages of the pager. Waits up to {PAGER_WAIT_S:.0f} s for one.",
            input_schema={"type": "object", "properties": {"after": after}},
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


async def _answer(desk: Desk, name: str, arguments: dict[str, Any]) -> types.CallToolResult:
    if name == "pages":
        after = arguments.get("after", 0)
        if not isinstance(after, int):
            return _result(f"after must be a whole number, not {after!r}", is_error=True)
        pages = await desk.pages_after(after, PAGER_WAIT_S)
        return _result([asdict(page) for page in pages])
    if name == "diagnose":
        wrong = desk.diagnose(str(arguments.get("cause")), members_in(arguments.get("members")))
        return _result(wrong or "recorded", is_error=bool(wrong))
    desk.finish()
    return _result("recorded")


def _value_of(answer: Answer) -> Any:
    if answer.outcome is Outcome.DONE:
        return {"number": answer.request.number, "answer": answer.value} if answer.request.changes else answer.value
    return {"outcome": answer.outcome.value, "why": answer.why}


def _result(value: Any, *, is_error: bool = False) -> types.CallToolResult:
    text = value if isinstance(value, str) else json.dumps(value, ensure_ascii=False, default=str)
    return types.CallToolResult(content=[types.TextContent(type="text", text=text)], is_error=is_error)


async def _ask_person(context: Context, request: Request) -> bool:
    """Asks at the client, where that is possible."""
    can_ask = types.ClientCapabilities(elicitation=types.ElicitationCapability())
    if not context.session.can_send_request or not context.session.check_client_capability(can_ask):
        return False
    what = " ".join((request.name, *map(str, request.arguments.values())))
    why = f" Reason: {request.reason}." if request.reason else ""
    cost = " It costs a quorum." if request.cost.breaks_quorum else ""
    answer = await context.session.elicit_form(f"Carry out `{what}`?{why}{cost}", _CONSENT, context.request_id)
    return answer.action == "accept" and bool((answer.content or {}).get("allow"))
