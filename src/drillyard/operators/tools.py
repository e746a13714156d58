"""Exposes a session's actions, alerts and answers as tools with JSON schemas, for both HTTP and MCP.

Some clients time out after 5 s, so a tool call returns within `USUAL_WAIT_S` unless the client asks to wait longer.
An action that needs more time continues in the background, and the client fetches the outcome with the `result` tool.
Once the trial is over, every call raises TrialOver, including calls that are still waiting.
"""

from __future__ import annotations

import asyncio
import re
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import asdict, replace
from typing import Any, TypeVar

from drillyard.actions.executor import available_actions, undo
from drillyard.actions.requests import ActionResult, Outcome
from drillyard.actions.table import Action, action_named
from drillyard.drills.rulesets.shift import tools as shift_tools
from drillyard.drills.rulesets.shift.rules import format_clock
from drillyard.errors import DrillyardError
from drillyard.inputs.documents import parse_json
from drillyard.inputs.limits import BadInput, short_repr
from drillyard.inputs.quantities import parse_seconds
from drillyard.model.drill_expectations import RESOLUTION_BY_TOOL as RESOLUTION_BY_TOOL
from drillyard.operators.session import MAX_RECORDED_CHARS, OperatorSession, parse_member_list
from drillyard.operators.tool_types import Tool as Tool
from drillyard.operators.tool_types import ToolResult as ToolResult

T = TypeVar("T")
Arguments = Mapping[str, Any]

USUAL_WAIT_S, MAX_ALERT_WAIT_S, MAX_WAIT_S = 3.5, 20.0, 50.0
RECORDED = "recorded"
_SUBJECT = re.compile(r"[a-z][a-z0-9-]{0,62}")


class TrialOver(DrillyardError):
    """The trial has ended, and the session accepts no more calls."""

    def __init__(self, fix: str = "") -> None:
        super().__init__("the trial is over", fix)


def session_tools(causes: Mapping[str, str], *, is_shift: bool) -> list[Tool]:
    """Return all tools of a drill or a shift."""
    return list(shift_tools.TOOLS) if is_shift else [*action_tools(), *trial_tools(causes)]


def action_tools() -> list[Tool]:
    return [_action_to_tool(action) for action in available_actions()]


def _action_to_tool(action: Action) -> Tool:
    properties = {parameter.name: parameter.schema for parameter in action.parameters}
    for schema in properties.values():  # the tools are sent with every request to the model, so keep them short
        schema["description"] = schema["description"].removeprefix("name of the ")
    if action.changes:
        properties["reason"] = _string_schema("why")
    required = tuple(parameter.name for parameter in action.parameters if parameter.is_required)
    may_destroy = action.cost is not None or action is undo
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


class SessionTools:
    """Handles a client's tool calls for one trial, until `end` is called."""

    def __init__(self, session: OperatorSession) -> None:
        self.session = session
        self._is_over = asyncio.Event()
        self._running: set[asyncio.Task[ActionResult]] = set()
        self._background_calls: list[asyncio.Task[ActionResult]] = []
        self._pages_read = 0

    def end(self) -> None:
        """Stop accepting calls. The executor still completes any changes that are in progress."""
        self._is_over.set()
        # In virtual time, cancelling here would make the trial depend on wall-clock timing.
        for task in () if self.session.terms.is_virtual else self._running:
            task.cancel()

    async def call(self, name: str, arguments: Arguments) -> ToolResult:
        """Call the named tool. Raises TrialOver after the trial, and DrillyardError for invalid arguments."""
        self.session.is_contacted.set()
        given = {key: value for key, value in arguments.items() if value is not None}  # strict mode sends null
        handle = self._call_in_shift if self.session.terms.is_shift else self._call
        return await self._transcribe(name, arguments, lambda: handle(name.replace("_", "-"), given))

    async def act(self, name: str, arguments: Arguments) -> ToolResult:
        """Run an action and, unlike a tool call, wait for it to finish however long it takes."""

        async def run() -> ToolResult:
            given = {key: value for key, value in arguments.items() if key != "reason"}
            answer = await self.session.call(name, given, str(arguments.get("reason") or ""))
            body = {"outcome": answer.outcome, "answer": answer.value, "why": answer.why}
            body |= {"number": answer.request.number, **({"truncated": answer.truncated} if answer.truncated else {})}
            return ToolResult(body, is_error=answer.outcome is not Outcome.DONE)

        return await self._transcribe(name, arguments, run)

    async def _transcribe(
        self, name: str, arguments: Arguments, work: Callable[[], Awaitable[ToolResult]]
    ) -> ToolResult:
        async def timed_work() -> tuple[ToolResult, float]:
            return await work(), self.session.clock()  # after a resolution, virtual time runs on before we resume

        transcript = self.session.transcript
        try:
            result, at = await self.run_during_trial(timed_work)
        except DrillyardError as error:
            await transcript.add_call(name, arguments, str(error), is_error=True)
            raise
        except asyncio.CancelledError:
            await transcript.add_call(name, arguments, "the client did not wait for the response", is_error=True)
            raise
        response = result.to_json() if result.truncated else result.value
        await transcript.add_call(name, arguments, response, is_error=result.is_error, at=at)
        return result

    async def run_during_trial(self, work: Callable[[], Awaitable[T]]) -> T:
        """Run `work` and return its result. Raises TrialOver if the trial ends before the work completes."""
        if self._is_over.is_set():
            raise TrialOver
        working: asyncio.Future[T] = asyncio.ensure_future(self.session.serve(work))
        ending = asyncio.ensure_future(self._is_over.wait())
        try:
            await asyncio.wait((working, ending), return_when=asyncio.FIRST_COMPLETED)
            if not working.done() or working.cancelled():
                raise TrialOver
            return working.result()
        finally:
            working.cancel()
            ending.cancel()

    async def _call(self, name: str, arguments: dict[str, Any]) -> ToolResult:
        match name:
            case "task":
                return ToolResult(self.session.terms.task)
            case "pages":
                wait_s = _parse_wait_seconds(arguments, "wait_s", MAX_ALERT_WAIT_S)
                pages = await self.session.pages_after(_parse_whole_number(arguments.get("after", 0), "after"), wait_s)
                return ToolResult([asdict(page) for page in pages])
            case "wait":
                await asyncio.sleep(wait_s := _parse_wait_seconds(arguments, "seconds", MAX_WAIT_S))
                return ToolResult({"waited_s": wait_s, "last_page": len(self.session.pages)})
            case "result":
                return await self._fetch_background_result(arguments)
            case "causes":
                return ToolResult(dict(self.session.causes))
            case "report-detection":
                self.session.report_detection(str(arguments.get("text", "")))
                return ToolResult(RECORDED)
            case "diagnose":
                return _acknowledge_or_raise(
                    self.session.diagnose(str(arguments.get("cause")), _parse_members(arguments))
                )
            case "withdraw":
                return _acknowledge_or_raise(self.session.withdraw(_parse_members(arguments)))
            case "ask-consent":
                return self._ask_consent(arguments)
            case _ if name in RESOLUTION_BY_TOOL:
                is_first = not self.session.is_claimed.is_set()
                self.session.close(RESOLUTION_BY_TOOL[name], str(arguments.get("note") or ""))
                return ToolResult(RECORDED if is_first else "not recorded: only the first resolution counts")
        reason = str(arguments.pop("reason", None) or "")
        task = asyncio.create_task(self.session.call(name, arguments, reason))
        self._running.add(task)
        task.add_done_callback(self._running.discard)
        return await self._wait_for_result(task, USUAL_WAIT_S)

    async def _call_in_shift(self, name: str, arguments: dict[str, Any]) -> ToolResult:
        """Call one of `shift_tools.TOOLS`. Like a glance at the pager, the response tells the time and the news."""
        session, reason = self.session, str(arguments.pop("reason", ""))
        if name in ("task", "done"):
            return await self._call(name, arguments)
        shift_tools.check_call(name, arguments)
        if name == "pages":
            after = _parse_whole_number(arguments.get("after", self._pages_read), "after")
            wait_s = _parse_wait_seconds({"wait_s": 0, **arguments}, "wait_s", shift_tools.MAX_WAIT_S)
            pages = await session.pages_after(after, wait_s) if wait_s else session.pages[after:]
            self._pages_read = pages[-1].number if pages else self._pages_read
            result = ToolResult([{"at": format_clock(session.page_times[one.number]), **asdict(one)} for one in pages])
        elif name == "diagnose":
            if not _SUBJECT.fullmatch(subject := str(arguments["subject"])):
                raise BadInput(
                    f"{short_repr(subject)} is not the name of one member or service", "use a name like tikv1"
                )
            result = _acknowledge_or_raise(session.diagnose(arguments["cause"], [subject]))
        else:
            store_count = sum(member.startswith("tikv") for member in session.members)
            answer = await session.call(*shift_tools.to_action(name, arguments, store_count), reason)
            has_failed = answer.outcome is not Outcome.DONE
            result = ToolResult(answer.why if has_failed else answer.value, has_failed, answer.truncated)
        status = {"time": format_clock(session.clock()), "unread_pages": len(session.pages) - self._pages_read}
        return replace(result, value=status | {"error" if result.is_error else "result": result.value})

    async def _fetch_background_result(self, arguments: Arguments) -> ToolResult:
        number = _parse_whole_number(arguments.get("call"), "call")
        if not 1 <= number <= len(self._background_calls):
            raise BadInput(
                f"unknown call number {number}",
                "pass the call number that a slow action returned instead of its result",
            )
        return await self._wait_for_result(
            self._background_calls[number - 1], _parse_wait_seconds(arguments, "wait_s", MAX_WAIT_S)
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
        reason = str(arguments.get("reason") or given.get("reason") or "")[:MAX_RECORDED_CHARS]
        checked = action.validate_arguments({name: value for name, value in given.items() if name != "reason"})
        return ToolResult(asdict(self.session.ask_consent(action.name, checked, reason)))


def _acknowledge_or_raise(refusal: str) -> ToolResult:
    if refusal:
        raise BadInput(refusal)
    return ToolResult(RECORDED)


def _parse_members(arguments: Arguments) -> list[str]:
    if "member" in arguments and "members" not in arguments:
        raise BadInput("unknown field 'member'; did you mean 'members'?")
    return parse_member_list(arguments.get("members"))


def _parse_whole_number(given: object, name: str) -> int:
    if not isinstance(given, int) or given < 0:
        raise BadInput(f"{name} must be a whole number, not {short_repr(given)}")
    return given


def _parse_wait_seconds(arguments: Arguments, name: str, most_s: float) -> float:
    return min(parse_seconds(arguments.get(name, USUAL_WAIT_S), name), most_s)
