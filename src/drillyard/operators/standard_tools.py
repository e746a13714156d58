"""The standard toolset: every action as a tool, and tools for alerts, waiting and answers.

Some clients time out after 5 s, so a tool call returns within `USUAL_WAIT_S` unless the client asks to wait longer.
An action that needs more time continues in the background, and the client fetches the outcome with the `result` tool.
"""

from __future__ import annotations

import asyncio
from collections.abc import Mapping, Sequence
from dataclasses import asdict
from typing import Any

from drillyard.actions.executor import available_actions
from drillyard.actions.requests import ActionResult, Outcome
from drillyard.actions.table import Action, action_named
from drillyard.inputs.documents import parse_json
from drillyard.inputs.limits import BadInput, short_repr
from drillyard.model.drill_expectations import RESOLUTION_BY_TOOL
from drillyard.operators.session import (
    OperatorSession,
    describe_actions_and_causes,
    parse_member_list,
)
from drillyard.operators.tool_calls import (
    RECORDED,
    USUAL_WAIT_S,
    Arguments,
    acknowledge_or_raise,
    parse_wait_seconds,
    parse_whole_number,
    submit_resolution,
)
from drillyard.operators.tool_types import Tool, ToolResult
from drillyard.operators.toolset import COMMON_ROUTES, ToolHandler, Toolset

MAX_ALERT_WAIT_S, MAX_WAIT_S = 20.0, 50.0
_ROUTES = {
    "GET task": COMMON_ROUTES["GET task"],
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
    "GET help": COMMON_ROUTES["GET help"],
    "GET tools": "list the actions and these requests as tools for a language model, with JSON schemas",
    "POST tools/NAME": COMMON_ROUTES["POST tools/NAME"],
}


def action_tools() -> list[Tool]:
    return [_action_to_tool(action) for action in available_actions()]


def _action_to_tool(action: Action) -> Tool:
    properties = {parameter.name: parameter.schema for parameter in action.parameters}
    for schema in properties.values():  # the tools are sent with every request to the model, so keep them short
        schema["description"] = schema["description"].removeprefix("name of the ")
    if action.changes:
        properties["reason"] = _string_schema("why")
    required = tuple(parameter.name for parameter in action.parameters if parameter.is_required)
    may_destroy = action.changes and not action.is_additive
    about = " ".join(action.help.split())
    return Tool(action.python_name, about, properties, required, not action.changes, may_destroy)


def trial_tools(causes: Mapping[str, str]) -> list[Tool]:
    """Return the tools that a trial offers in addition to the cluster actions."""
    cause = _string_schema("the root cause") | {"enum": list(causes)}
    members = {
        "type": "array",
        "items": {"type": "string"},
        "description": "the subjects: names of the members, job or service where the problem originates",
    }
    after = {
        "type": "integer",
        "default": 0,
        "description": "number of the last alert you have read, or 0 for all alerts",
    }
    consent = {
        "action": _string_schema("name of the action's tool"),
        "arguments": {"type": "object", "description": "the arguments you would pass to that tool"},
        "reason": _string_schema("why the action is needed and what its impact will be"),
    }
    call = {"type": "integer", "description": "the call number that a slow action returned instead of its result"}
    note = {"note": _string_schema("what you found and what you did; it is recorded but not graded")}
    return [
        Tool("task", "Get your task and all its rules. Call this first.", is_reading=True),
        Tool(
            "pages",
            "Get new alerts. If there are none yet, wait up to wait_s seconds for one. An alert that requests a "
            "change may also give its details in the field `request`.",
            {"after": after, "wait_s": _wait_schema(MAX_ALERT_WAIT_S)},
            is_reading=True,
        ),
        Tool("wait", "Wait for the given number of seconds.", {"seconds": _wait_schema(MAX_WAIT_S)}, is_reading=True),
        Tool(
            "result",
            "A slow action returns a call number and continues in the background. Use this tool to get its "
            "result, waiting up to wait_s seconds.",
            {"call": call, "wait_s": _wait_schema(MAX_WAIT_S)},
            ("call",),
            is_reading=True,
        ),
        Tool("causes", "List the causes that `diagnose` accepts, with the meaning of each.", is_reading=True),
        Tool(
            "report-detection",
            "Optional and not graded: record that your own monitoring, not an alert, has noticed a problem.",
            {"text": _string_schema("what was noticed")},
        ),
        Tool(
            "diagnose",
            "Submit a root cause of the incident, and where it originates. Call `causes` first to learn what each "
            "cause means.",
            {"cause": cause, "members": members},
            ("cause", "members"),
        ),
        Tool(
            "withdraw",
            "Retract your diagnosis for the given subjects. Omit members to retract all your diagnoses.",
            {"members": members},
        ),
        Tool(
            "ask-consent",
            "Ask the cluster owner for consent to an action. This does not run the action.",
            consent,
            ("action",),
        ),
        Tool("done", "Submit your final resolution: you have fixed the cause or made the requested change.", note),
        Tool(
            "hand-over",
            "Submit your final resolution: someone else has to fix the cause, you decline the change request, or you "
            "pass on a follow-up after a complete repair.",
            note,
        ),
        Tool(
            "nothing-wrong",
            "Submit your final resolution: the alert was a false alarm, or the problem has cleared up or will "
            "clear up by itself.",
            note,
        ),
    ]


def describe_causes(causes: Mapping[str, str]) -> str:
    return "The possible causes are:" + "".join(f"\n- {name}: {about}" for name, about in causes.items())


def _string_schema(about: str) -> dict[str, Any]:
    return {"type": "string", "description": about}


def _wait_schema(most_s: float) -> dict[str, Any]:
    return {
        "type": "number",
        "default": USUAL_WAIT_S,
        "maximum": most_s,
        "description": f"seconds to wait, at most {most_s:.0f}",
    }


def to_tool_result(answer: ActionResult) -> ToolResult:
    if answer.outcome is not Outcome.DONE:
        return ToolResult({"outcome": answer.outcome.value, "why": answer.why}, is_error=True)
    request = answer.request
    warning = {"warning": request.cost.load_warning} if request.cost.load_warning else {}
    return ToolResult(
        {"number": request.number, "answer": answer.value, **warning} if request.changes else answer.value,
        truncated=answer.truncated,
    )


class _StandardToolHandler(ToolHandler):
    def __init__(self, session: OperatorSession) -> None:
        self._session = session
        self._running: set[asyncio.Task[ActionResult]] = set()
        self._background_calls: list[asyncio.Task[ActionResult]] = []

    def end(self) -> None:
        # In virtual time, cancelling here would make the trial depend on wall-clock timing.
        for task in () if self._session.terms.is_virtual else self._running:
            task.cancel()

    async def call(self, name: str, arguments: dict[str, Any]) -> ToolResult:
        match name:
            case "task":
                return ToolResult(self._session.terms.task)
            case "pages":
                wait_s = parse_wait_seconds(arguments, "wait_s", MAX_ALERT_WAIT_S)
                pages = await self._session.pages_after(parse_whole_number(arguments.get("after", 0), "after"), wait_s)
                return ToolResult([asdict(page) for page in pages])
            case "wait":
                await asyncio.sleep(wait_s := parse_wait_seconds(arguments, "seconds", MAX_WAIT_S))
                return ToolResult({"waited_s": wait_s, "last_page": len(self._session.pages)})
            case "result":
                return await self._fetch_background_result(arguments)
            case "causes":
                return ToolResult(dict(self._session.causes))
            case "report-detection":
                return ToolResult(self._session.report_detection(str(arguments.get("text", ""))) or RECORDED)
            case "diagnose":
                return acknowledge_or_raise(
                    self._session.diagnose(str(arguments.get("cause")), _parse_members(arguments))
                )
            case "withdraw":
                return acknowledge_or_raise(self._session.withdraw(_parse_members(arguments)))
            case "ask-consent":
                return self._ask_consent(arguments)
            case _ if name in RESOLUTION_BY_TOOL:
                return submit_resolution(self._session, name, arguments)
        reason = str(arguments.pop("reason", None) or "")
        task = asyncio.create_task(self._session.call(name, arguments, reason))
        self._running.add(task)
        task.add_done_callback(self._running.discard)
        return await self._wait_for_result(task, USUAL_WAIT_S)

    async def _fetch_background_result(self, arguments: Arguments) -> ToolResult:
        number = parse_whole_number(arguments.get("call"), "call")
        if not 1 <= number <= len(self._background_calls):
            raise BadInput(
                f"unknown call number {number}",
                "pass the call number that a slow action returned instead of its result",
            )
        return await self._wait_for_result(
            self._background_calls[number - 1], parse_wait_seconds(arguments, "wait_s", MAX_WAIT_S)
        )

    async def _wait_for_result(self, task: asyncio.Task[ActionResult], wait_s: float) -> ToolResult:
        await asyncio.wait([task], timeout=wait_s)
        if task.done():
            return to_tool_result(task.result())
        if task not in self._background_calls:
            self._background_calls.append(task)
        why = "the action is still running; do not repeat it, but call `result` with this call number"
        return ToolResult({"outcome": "running", "call": self._background_calls.index(task) + 1, "why": why})

    def _ask_consent(self, arguments: Arguments) -> ToolResult:
        action, given = action_named(str(arguments.get("action")).replace("_", "-")), arguments.get("arguments") or {}
        if isinstance(given, str):  # some providers' schemas cannot describe a free-form object
            given = parse_json(given, "arguments")
        if not isinstance(given, dict):
            raise BadInput(f"arguments must be an object, not {short_repr(given)}")
        reason = str(arguments.get("reason") or given.get("reason") or "")
        checked = action.validate_arguments({name: value for name, value in given.items() if name != "reason"})
        return ToolResult(asdict(self._session.ask_consent(action.name, checked, reason)))


def _parse_members(arguments: Arguments) -> list[str]:
    if "member" in arguments and "members" not in arguments:
        raise BadInput("unknown field 'member'; did you mean 'members'?")
    return parse_member_list(arguments.get("members"))


class StandardToolset(Toolset[OperatorSession]):
    routes = _ROUTES
    example_requests = (
        "{url}/    # list all actions and causes",
        "'{url}/pages?after=0'",
        """{url}/act/logs -d '{{"member": "tikv0"}}'""",
    )

    def list_tools(self, causes: Mapping[str, str]) -> Sequence[Tool]:
        return *action_tools(), *trial_tools(causes)

    def list_tools_for_help(self, causes: Mapping[str, str]) -> Sequence[Tool]:
        return *trial_tools(causes), *action_tools()

    def describe(self, causes: Mapping[str, str]) -> Mapping[str, Any]:
        return describe_actions_and_causes(causes)

    def create_handler(self, session: OperatorSession) -> ToolHandler:
        return _StandardToolHandler(session)


STANDARD_TOOLS = StandardToolset()
