"""The actions as tools of the Model Context Protocol, so that any MCP client can inspect a cluster and operate it.

Each action is a tool, with hints that say whether it only reads and whether it may destroy. An operator under test has
the pager and its answers as tools, too. An action that the policy holds back is shown to the person at the client, if
the client can ask; otherwise it is not carried out.

Needs the extra `transports.mcp` (`pip install 'drillyard[mcp]'`).
"""

from __future__ import annotations

import asyncio
import json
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
from drillyard.errors import DrillyardError
from drillyard.inputs.documents import checked
from drillyard.inputs.limits import REQUEST_BYTES
from drillyard.operators.session import OperatorSession
from drillyard.operators.tools import (
    USUAL_WAIT_S,
    SessionTools,
    Tool,
    ToolResult,
    TrialOver,
    action_tools,
    result_of,
    trial_tools,
)
from drillyard.system.asgi_server import serve
from drillyard.system.http_server import LOOPBACK
from drillyard.system.waiting import to_its_end

INSTRUCTIONS = """A TiKV cluster: PD members and TiKV stores. Inspect before you act, take the smallest step that helps,
and give a reason."""
ON_CALL = "You are on call for a TiKV cluster. Call `task` first: it has the rules."
NEXT_TRIAL = "if the run has another trial, `task` begins it"
_CONSENT: dict[str, Any] = {
    "type": "object",
    "properties": {"allow": {"type": "boolean", "title": "Carry it out"}},
    "required": ["allow"],
}
Context = ServerRequestContext[Any, Any]
Call = Callable[[Context, types.CallToolRequestParams, dict[str, Any]], Awaitable[ToolResult]]


def server_for(session: OperatorSession) -> Server[Any]:
    """The actions alone, outside a trial. A call waits until its action is over."""

    async def call(context: Context, params: types.CallToolRequestParams, arguments: dict[str, Any]) -> ToolResult:
        name, reason = params.name.replace("_", "-"), str(arguments.pop("reason", ""))
        return result_of(await session.call(name, arguments, reason, partial(_ask_person, context, params)))

    return _server(action_tools(), call, INSTRUCTIONS)


class TrialServer:
    """For an operator under test, in one trial after another. A call that was meant for the last trial must not reach
    the next, so that begins only when the client calls `task` or connects anew."""

    def __init__(self, causes: Mapping[str, str]) -> None:
        self.server = _server([*action_tools(), *trial_tools(causes)], self._call, ON_CALL)
        self.server.middleware.append(self._on_request)
        self._tools: SessionTools | None = None
        self._has_trial = asyncio.Event()
        self._is_behind = False  # the client's calls are for a trial that is over
        self._is_informed = asyncio.Event()  # no client is at work in a trial that is over
        self._is_informed.set()

    @contextmanager
    def trial(self, tools: SessionTools) -> Iterator[None]:
        session, self._tools = tools.session, tools
        self.server.instructions = session.terms.task or ON_CALL
        self._has_trial.set()
        try:
            yield
        finally:
            tools.end()
            self._tools, self._is_behind = None, True
            self._has_trial.clear()
            if session.is_contacted.is_set() and not session.is_claimed.is_set():
                self._is_informed.clear()

    async def client_informed(self, within_s: float) -> None:
        """Waits until a client that was still at work has learnt that its trial is over."""
        with suppress(TimeoutError):
            await asyncio.wait_for(self._is_informed.wait(), within_s)

    @asynccontextmanager
    async def serving(self, port: int = 0, path: str = "/mcp") -> AsyncIterator[str]:
        """On loopback, for the block; gives the address. It keeps no state of a connection."""
        app = self.server.streamable_http_app(
            streamable_http_path=path,
            json_response=True,
            stateless_http=True,
            host=LOOPBACK,
            max_request_body_size=REQUEST_BYTES,
        )
        listening: asyncio.Future[int] = asyncio.get_running_loop().create_future()
        task = asyncio.create_task(serve(app, port, listening.set_result))
        try:
            await asyncio.wait((task, listening), return_when=asyncio.FIRST_COMPLETED)
            if task.done():
                task.result()  # the port was refused
            yield f"http://{LOOPBACK}:{listening.result()}{path}"
        finally:
            task.cancel()
            await to_its_end(asyncio.wait([task]))

    async def _on_request(self, ctx: Context, call_next: Callable[[Context], Awaitable[Any]]) -> Any:
        if ctx.method in ("initialize", "server/discover"):
            self._is_behind = False
        return await call_next(ctx)

    async def _call(self, _: Context, params: types.CallToolRequestParams, arguments: dict[str, Any]) -> ToolResult:
        try:
            if self._is_behind and params.name != "task":
                raise TrialOver
            if self._tools is None:
                with suppress(TimeoutError):
                    await asyncio.wait_for(self._has_trial.wait(), USUAL_WAIT_S)
                return ToolResult("no trial was running; one may be starting, so call again", is_error=True)
            self._is_behind = False
            return await self._tools.call(params.name, arguments)
        except TrialOver:
            self._is_informed.set()
            raise TrialOver(NEXT_TRIAL) from None


async def serve_stdio(server: Server[Any]) -> None:
    async with stdio_server() as (incoming, outgoing):
        await server.run(incoming, outgoing, server.create_initialization_options())


async def serve_http(server: Server[Any], port: int, on_ready: Callable[[str], None]) -> None:
    """On loopback. `on_ready` receives the address once it can be reached."""
    app = server.streamable_http_app(host=LOOPBACK, max_request_body_size=REQUEST_BYTES)
    await serve(app, port, lambda given: on_ready(f"http://{LOOPBACK}:{given}/mcp"))


def _server(tools: Sequence[Tool], call: Call, instructions: str) -> Server[Any]:
    listed = [_tool(tool) for tool in tools]

    async def list_tools(context: Context, params: Any) -> types.ListToolsResult:
        return types.ListToolsResult(tools=listed)

    async def call_tool(
        context: Context, params: types.CallToolRequestParams
    ) -> types.CallToolResult | types.InputRequiredResult:
        try:
            return _result(await call(context, params, checked(dict(params.arguments or {}), "the arguments")))
        except DrillyardError as error:
            return _result(ToolResult(str(error), is_error=True))
        except _InputRequired as required:
            return required.result

    return Server(
        "drillyard", version=__version__, instructions=instructions, on_list_tools=list_tools, on_call_tool=call_tool
    )


def _tool(tool: Tool) -> types.Tool:
    hints = types.ToolAnnotations(read_only_hint=tool.is_reading, destructive_hint=tool.may_destroy)
    return types.Tool(name=tool.name, description=tool.about, input_schema=tool.schema, annotations=hints)


def _result(result: ToolResult) -> types.CallToolResult:
    value = result.value
    text = value if isinstance(value, str) else json.dumps(value, ensure_ascii=False, default=str)
    return types.CallToolResult(content=[types.TextContent(type="text", text=text)], is_error=result.is_error)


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
