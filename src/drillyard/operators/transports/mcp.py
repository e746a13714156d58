"""A Model Context Protocol (MCP) server that lets any MCP client inspect and operate a cluster.

Each action is a tool, annotated as read-only or destructive where that applies. During a trial there are also tools
for fetching alerts and submitting answers. If the policy requires consent for an action, the server asks the client's
user. If the client does not support elicitation, the action is not run.

Requires the `mcp` extra.
"""

from __future__ import annotations

import asyncio
import json
import socket
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Mapping, Sequence
from contextlib import asynccontextmanager, contextmanager, suppress
from functools import partial
from hashlib import sha256
from typing import Any

import mcp_types as types
from mcp.server.context import ServerRequestContext
from mcp.server.lowlevel import Server
from mcp.server.stdio import stdio_server
from mcp_types.version import MODERN_PROTOCOL_VERSIONS

from drillyard import __version__
from drillyard.actions.requests import Request
from drillyard.errors import DrillyardError, Misuse
from drillyard.inputs.documents import validate_document
from drillyard.inputs.limits import MAX_REQUEST_BYTES
from drillyard.operators.session import OperatorSession
from drillyard.operators.standard_tools import STANDARD_TOOLS, action_tools, describe_causes, to_tool_result
from drillyard.operators.tool_calls import USUAL_WAIT_S
from drillyard.operators.tool_types import Tool, ToolResult
from drillyard.operators.tools import SessionTools, TrialOver
from drillyard.operators.toolset import Toolset
from drillyard.system.asgi_server import open_listener, serve, serve_listener
from drillyard.system.http_server import LOOPBACK
from drillyard.system.waiting import run_shielded

INSTRUCTIONS = """These tools operate a TiKV cluster, which consists of PD members and TiKV stores. Inspect the
cluster before you act, make the smallest effective change, and give a reason for each change."""
ON_CALL = "You are on call for a TiKV cluster. Call `task` first to get your instructions."
PATH = "/mcp"
NEXT_TRIAL = "call `task` to start the next trial, if there is one"
OTHER_TOOLS = "This trial has its own tools, so list the tools again."
TOOLS_CHANGED = "The `diagnose` tool has changed, so list the tools again if you can."
_CONSENT_SCHEMA: dict[str, Any] = {
    "type": "object",
    "properties": {"allow": {"type": "boolean", "title": "Allow this action"}},
    "required": ["allow"],
}
FINDINGS_TOOL = Tool(
    "findings",
    "Run the health checks and list what is wrong with the cluster, most important first, with evidence and a fix. "
    "Takes a few seconds. Where writes are allowed, the checks write Drillyard's own probe keys.",
    is_reading=True,
)
Context = ServerRequestContext[Any, Any]
Call = Callable[[Context, types.CallToolRequestParams, dict[str, Any]], Awaitable[ToolResult]]


def create_action_server(session: OperatorSession, findings: Callable[[], Awaitable[Any]] | None = None) -> Server[Any]:
    """Return an MCP server for use outside a trial, where each call blocks until done.

    It offers the actions and, if given, `findings`. That is not an action, because trials offer every action.
    """

    async def call(context: Context, params: types.CallToolRequestParams, arguments: dict[str, Any]) -> ToolResult:
        if findings is not None and params.name == FINDINGS_TOOL.name:
            if arguments.keys() - {"reason"}:
                raise Misuse("`findings` takes no arguments", "call it without any")
            return ToolResult(await findings())
        name, reason = params.name.replace("_", "-"), str(arguments.pop("reason", ""))
        return to_tool_result(
            await session.call(name, arguments, reason, partial(_ask_user_for_consent, context, params))
        )

    extra_tools = [] if findings is None else [FINDINGS_TOOL]
    return _create_server(lambda: [*extra_tools, *action_tools()], call, INSTRUCTIONS)


class TrialServer:
    """An MCP server that serves consecutive trials to one operator.

    A delayed call meant for a finished trial must not act on the next trial. The next trial therefore starts only
    when the client calls the `task` tool or reconnects.

    The `diagnose` tool lists the causes of the latest trial, or `causes` before the first. A stateless server cannot
    announce that its tools have changed, so `task` also gives the causes if the client's list is out of date.
    """

    def __init__(self, causes: Mapping[str, str]) -> None:
        self._causes = self._listed_causes = causes
        self._toolset: Toolset[OperatorSession] = STANDARD_TOOLS
        self._listed_toolset: Toolset[OperatorSession] = STANDARD_TOOLS
        self.server = _create_server(self._list_tools, self._call, ON_CALL)
        self.server.middleware.append(self._on_request)
        self._tools: SessionTools | None = None
        self._has_trial = asyncio.Event()
        self._client_is_on_old_trial = False  # True until the client moves on from a trial that has ended
        self._is_informed = asyncio.Event()  # cleared while an active client is unaware that its trial has ended
        self._is_informed.set()

    @contextmanager
    def serve_trial(self, tools: SessionTools) -> Iterator[None]:
        session, self._tools = tools.session, tools
        self._causes, self._toolset = session.causes, tools.toolset
        self.server.instructions = session.terms.task or ON_CALL
        self._has_trial.set()
        try:
            yield
        finally:
            tools.end()
            self._tools, self._client_is_on_old_trial = None, True
            self._has_trial.clear()
            if session.is_contacted.is_set() and not session.is_claimed.is_set():
                self._is_informed.clear()

    async def wait_until_client_informed(self, within_s: float) -> None:
        """Wait up to `within_s` seconds until an active client has been told that its trial is over."""
        with suppress(TimeoutError):
            await asyncio.wait_for(self._is_informed.wait(), within_s)

    @asynccontextmanager
    async def serve_http(self, port: int = 0) -> AsyncIterator[str]:
        """Serve stateless MCP over HTTP on loopback, and yield the URL."""
        with open_listener(port) as listener:
            task = asyncio.create_task(self.serve_listener(listener, PATH))
            try:
                yield f"http://{LOOPBACK}:{listener.getsockname()[1]}{PATH}"
            finally:
                task.cancel()
                await run_shielded(asyncio.wait([task]))

    async def serve_listener(self, listener: socket.socket, path: str) -> None:
        """Serve stateless MCP over HTTP on a listening socket until cancelled."""
        app = self.server.streamable_http_app(
            streamable_http_path=path,
            json_response=True,
            stateless_http=True,
            host=LOOPBACK,
            max_request_body_size=MAX_REQUEST_BYTES,
        )
        await serve_listener(app, listener)

    def _list_tools(self) -> Sequence[Tool]:
        self._listed_causes, self._listed_toolset = self._causes, self._toolset
        return self._toolset.list_tools(self._causes)

    async def _on_request(self, ctx: Context, call_next: Callable[[Context], Awaitable[Any]]) -> Any:
        if ctx.method in ("initialize", "server/discover"):
            self._client_is_on_old_trial = False
        return await call_next(ctx)

    async def _call(self, _: Context, params: types.CallToolRequestParams, arguments: dict[str, Any]) -> ToolResult:
        try:
            if self._client_is_on_old_trial and params.name != "task":
                raise TrialOver
            if self._tools is None:
                with suppress(TimeoutError):
                    await asyncio.wait_for(self._has_trial.wait(), USUAL_WAIT_S)
                return ToolResult("no trial was running, but one may be starting; try again", is_error=True)
            self._client_is_on_old_trial = False
            result = await self._tools.call(params.name, arguments)
        except TrialOver:
            self._is_informed.set()
            raise TrialOver(NEXT_TRIAL) from None
        if params.name == "task" and self._listed_toolset is not self._toolset:
            return ToolResult(f"{result.value}\n\n{OTHER_TOOLS}")
        if params.name == "task" and self._listed_causes != self._causes:
            return ToolResult(f"{result.value}\n\n{TOOLS_CHANGED} {describe_causes(self._causes)}")
        return result


async def serve_stdio(server: Server[Any]) -> None:
    async with stdio_server() as (incoming, outgoing):
        await server.run(incoming, outgoing, server.create_initialization_options())


async def serve_http(server: Server[Any], port: int, on_ready: Callable[[str], None]) -> None:
    """Serve MCP over HTTP on loopback, and call `on_ready` with the URL once the server is listening."""
    app = server.streamable_http_app(host=LOOPBACK, max_request_body_size=MAX_REQUEST_BYTES)
    await serve(app, port, lambda given: on_ready(f"http://{LOOPBACK}:{given}{PATH}"))


def _create_server(tools: Callable[[], Sequence[Tool]], call: Call, instructions: str) -> Server[Any]:
    async def list_tools(context: Context, params: Any) -> types.ListToolsResult:
        return types.ListToolsResult(tools=[_to_mcp_tool(tool) for tool in tools()])

    async def call_tool(
        context: Context, params: types.CallToolRequestParams
    ) -> types.CallToolResult | types.InputRequiredResult:
        try:
            return _to_mcp_result(
                await call(context, params, validate_document(dict(params.arguments or {}), "the arguments"))
            )
        except DrillyardError as error:
            return _to_mcp_result(ToolResult(str(error), is_error=True))
        except _InputRequired as required:
            return required.result

    return Server(
        "drillyard", version=__version__, instructions=instructions, on_list_tools=list_tools, on_call_tool=call_tool
    )


def _to_mcp_tool(tool: Tool) -> types.Tool:
    hints = types.ToolAnnotations(read_only_hint=tool.is_reading, destructive_hint=tool.may_destroy)
    return types.Tool(name=tool.name, description=tool.about, input_schema=tool.schema, annotations=hints)


def _to_mcp_result(result: ToolResult) -> types.CallToolResult:
    value = result.value
    text = value if isinstance(value, str) else json.dumps(value, ensure_ascii=False, default=str)
    parts = [text, result.truncated] if result.truncated else [text]
    return types.CallToolResult(
        content=[types.TextContent(type="text", text=part) for part in parts], is_error=result.is_error
    )


class _InputRequired(Exception):
    """Tells the client to ask its user for consent and then repeat the call with the answer."""

    def __init__(self, question: str, state: str) -> None:
        form = types.ElicitRequest(
            params=types.ElicitRequestFormParams(message=question, requested_schema=_CONSENT_SCHEMA)
        )
        self.result = types.InputRequiredResult(input_requests={"consent": form}, request_state=state)


async def _ask_user_for_consent(context: Context, params: types.CallToolRequestParams, request: Request) -> bool:
    """Ask the client's user for consent. Return False if they decline or the client cannot ask.

    An answer is valid only for the exact question shown, so the user is asked again if the action's warnings have
    changed in the meantime.
    """
    if not context.session.check_client_capability(types.ClientCapabilities(elicitation=types.ElicitationCapability())):
        return False
    what = " ".join((request.name, *map(str, request.arguments.values())))
    why = (f"Reason: {request.reason}.",) if request.reason else ()
    question = " ".join((f"Run `{what}`?", *request.cost.warnings, *why))
    answer: object = None
    if context.protocol_version in MODERN_PROTOCOL_VERSIONS:  # in these versions the server cannot send requests
        state = sha256(ascii(question).encode()).hexdigest()
        answer = (params.input_responses or {}).get("consent")
        if answer is None or params.request_state != state:
            raise _InputRequired(question, state)
    elif context.session.can_send_request:
        answer = await context.session.elicit_form(question, _CONSENT_SCHEMA, context.request_id)
    if not isinstance(answer, types.ElicitResult):
        return False
    return answer.action == "accept" and (answer.content or {}).get("allow") is True
