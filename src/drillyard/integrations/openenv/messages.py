"""OpenEnv's messages, and the actions and observations that Drillyard puts in them.

A client sends `reset`, `step`, `state` or `close`, as {"type": ..., "data": ...}. It gets an `observation`, a `state`
or an `error`. OpenEnv's clients raise an exception for an error. An agent's mistake is therefore always an observation,
or the agent could escape a bad reward by making one.
"""

from __future__ import annotations

from enum import Enum, StrEnum, auto
from typing import Any

from drillyard.training.steps import Step, ToolCall, copy_call

Json = dict[str, Any]

ACTION_EXAMPLE = '{"tool_name": "NAME", "arguments": {"PARAMETER": "VALUE"}}'
MALFORMED_ACTION = f"the action is not a tool call; send a JSON object such as {ACTION_EXAMPLE}"
MALFORMED_CALL = ToolCall("", {})  # no tool has this name, so the call fails but takes a turn
_CALL_FIELDS = {"type", "tool_name", "arguments", "metadata"}  # those of OpenEnv's CallToolAction

# verifiers shows the action's schema to the model in every turn. It adds all the tools to a schema with one of
# OpenEnv's titles. It passes a reply that is not a JSON object as the only required field, and fails if there are two.
SCHEMAS: Json = {
    "action": {
        "title": "DrillyardAction",
        "description": "Reply with one JSON object, which calls one of the tools in the first observation.",
        "type": "object",
        "properties": {"tool_name": {"type": "string"}, "arguments": {"type": "object"}},
        "required": ["tool_name"],
    },
    "observation": {
        "title": "DrillyardObservation",
        "type": "object",
        "properties": {
            "task": {"type": "string", "description": "The prompt, after a reset."},
            "tools": {"type": "array", "items": {"type": "object"}, "description": "After a reset or `list_tools`."},
            "result": {"description": "The tool's result, or what was wrong with the call."},
            "is_error": {"type": "boolean"},
            "truncated": {"type": "string", "description": "What is missing from a long result."},
        },
    },
    "state": {
        "title": "DrillyardState",
        "type": "object",
        "properties": {
            "episode_id": {"type": ["string", "null"]},
            "step_count": {"type": "integer"},
            "done": {"type": "boolean"},
            "is_void": {"type": "boolean"},
        },
    },
}


class ErrorCode(StrEnum):
    """OpenEnv's error codes, and one of ours."""

    INVALID_JSON = "INVALID_JSON"
    UNKNOWN_TYPE = "UNKNOWN_TYPE"
    VALIDATION_ERROR = "VALIDATION_ERROR"
    CAPACITY_REACHED = "CAPACITY_REACHED"
    SESSION_ERROR = "SESSION_ERROR"
    VOID_EPISODE = "VOID_EPISODE"


class Control(Enum):
    """An action that is not a tool call."""

    LIST_TOOLS = auto()
    FINISH = auto()


def parse_action(action: object) -> ToolCall | Control:
    match action:
        case {"type": "list_tools"}:
            return Control.LIST_TOOLS
        case {"type": "finish"}:
            return Control.FINISH
        case dict({"tool_name": str(name)}) if action.keys() <= _CALL_FIELDS:
            if action.get("type", "call_tool") == "call_tool":
                return copy_call(name, action.get("arguments"))
    return MALFORMED_CALL


def describe_step(step: Step) -> Json:
    return {"result": step.value, "is_error": step.is_error} | ({"truncated": step.truncated} if step.truncated else {})


def observation_message(observation: Json, reward: float | None = None) -> Json:
    """An episode that is not void has a reward exactly when it is over."""
    return {"type": "observation", "data": {"observation": observation, "reward": reward, "done": reward is not None}}


def error_message(code: ErrorCode, text: str) -> Json:
    return {"type": "error", "data": {"message": text, "code": code}}


def void_message() -> Json:
    """Report a void episode as an error, because trainers' adapters read a missing reward as 0.

    The reason is left out. It may reveal the answer, and TRL shows the text of an exception to the model.
    """
    text = "the episode is void, so it has no reward; discard it and reset. The server's output gives the reason"
    return error_message(ErrorCode.VOID_EPISODE, text)
