"""What the toolsets share in handling a call: reading its arguments, and acknowledging the operator's answers."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from drillyard.inputs.limits import BadInput, short_repr
from drillyard.inputs.quantities import parse_seconds
from drillyard.model.drill_expectations import RESOLUTION_BY_TOOL
from drillyard.operators.session import OperatorSession
from drillyard.operators.tool_types import ToolResult

Arguments = Mapping[str, Any]

USUAL_WAIT_S = 3.5  # some clients time out after 5 s
RECORDED = "recorded"


def parse_whole_number(given: object, name: str) -> int:
    if not isinstance(given, int) or given < 0:
        raise BadInput(f"{name} must be a whole number, not {short_repr(given)}")
    return given


def parse_wait_seconds(arguments: Arguments, name: str, most_s: float) -> float:
    return min(parse_seconds(arguments.get(name, USUAL_WAIT_S), name), most_s)


def acknowledge_or_raise(refusal: str) -> ToolResult:
    if refusal:
        raise BadInput(refusal)
    return ToolResult(RECORDED)


def submit_resolution(session: OperatorSession, tool: str, arguments: Arguments) -> ToolResult:
    is_first = not session.is_claimed.is_set()
    session.close(RESOLUTION_BY_TOOL[tool], str(arguments.get("note") or ""))
    return ToolResult(RECORDED if is_first else "not recorded: only the first resolution counts")
