"""Serves the plain tools. Like a glance at the pager, each response also tells the time and the news."""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from dataclasses import asdict, replace
from typing import Any

from drillyard.actions.requests import Outcome
from drillyard.drills.rulesets.shift import tools
from drillyard.drills.rulesets.shift.rules import format_clock
from drillyard.inputs.limits import BadInput, short_repr
from drillyard.operators.session import OperatorSession, parse_member_list
from drillyard.operators.tool_calls import (
    acknowledge_or_raise,
    parse_wait_seconds,
    parse_whole_number,
    submit_resolution,
)
from drillyard.operators.tool_types import Tool, ToolResult
from drillyard.operators.toolset import COMMON_ROUTES, ToolHandler, Toolset

_SUBJECT = re.compile(r"[a-z][a-z0-9-]{0,62}")


class _PlainToolHandler(ToolHandler):
    def __init__(self, session: OperatorSession) -> None:
        self._session = session
        self._pages_read = 0

    async def call(self, name: str, arguments: dict[str, Any]) -> ToolResult:
        session, reason = self._session, str(arguments.pop("reason", ""))
        if name == "task":
            return ToolResult(session.terms.task)
        if name == "done":
            return submit_resolution(session, name, arguments)
        tools.check_call(name, arguments)
        if name == "pages":
            result = await self._read_pages(arguments)
        elif name == "diagnose":
            result = self._diagnose(arguments["cause"], str(arguments["subject"]))
        else:
            store_count = sum(member.startswith("tikv") for member in session.members)
            answer = await session.call(*tools.to_action(name, arguments, store_count), reason)
            has_failed = answer.outcome is not Outcome.DONE
            value = tools.name_tools_in(answer.why) if has_failed else answer.value
            result = ToolResult(value, has_failed, answer.truncated)
        status = {"time": format_clock(session.clock()), "unread_pages": len(session.pages) - self._pages_read}
        return replace(result, value=status | {"error" if result.is_error else "result": result.value})

    async def _read_pages(self, arguments: Mapping[str, Any]) -> ToolResult:
        session = self._session
        after = parse_whole_number(arguments.get("after", self._pages_read), "after")
        wait_s = parse_wait_seconds({"wait_s": 0, **arguments}, "wait_s", tools.MAX_WAIT_S)
        pages = await session.pages_after(after, wait_s) if wait_s else session.pages[after:]
        self._pages_read = pages[-1].number if pages else self._pages_read
        return ToolResult([{"at": format_clock(session.page_times[one.number]), **asdict(one)} for one in pages])

    def _diagnose(self, cause: str, subject: str) -> ToolResult:
        if not _SUBJECT.fullmatch(subject):
            raise BadInput(f"{short_repr(subject)} is not the name of one member or service", "use a name like tikv1")
        return acknowledge_or_raise(self._session.diagnose(cause, [subject]))


class PlainToolset(Toolset[OperatorSession]):
    routes = COMMON_ROUTES
    example_requests = ("{url}/tools", """{url}/tools/pages -d '{{"wait_s": 60}}'""")

    def list_tools(self, causes: Mapping[str, str]) -> Sequence[Tool]:
        return tools.TOOLS

    def create_handler(self, session: OperatorSession) -> ToolHandler:
        return _PlainToolHandler(session)

    def diagnosis_calls(self, form: dict[str, Any]) -> Sequence[dict[str, Any]]:
        subjects = parse_member_list(form.get("members")) or [form.get("subject", "")]
        return [{"cause": form.get("cause"), "subject": subject} for subject in subjects]


PLAIN_TOOLS = PlainToolset()
