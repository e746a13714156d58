"""An agent's tool call, and the environment's response to it."""

from __future__ import annotations

import json
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from typing import Any, NamedTuple

from drillyard.errors import Misuse
from drillyard.inputs.documents import replace_surrogates
from drillyard.inputs.limits import MAX_REQUEST_BYTES, short_repr

MAX_NAME_CHARS = 100


@dataclass(frozen=True, slots=True)
class Step:
    """The response to one tool call. Show the agent `text`; the other fields are for the trainer."""

    value: Any  # the tool's result as JSON data, or what was wrong with the call
    is_error: bool = False
    done: bool = False  # the episode is over
    reward: float | None = None  # from -1 to 1; None until the episode is over, and if it is void
    is_void: bool = False  # the episode failed through no act of the agent, so do not train on it
    truncated: str = ""  # says what is missing from a long `value`, if anything

    @property
    def text(self) -> str:
        """The response as the content of a tool message."""
        text = self.value if isinstance(self.value, str) else json.dumps(self.value, ensure_ascii=False)
        return f"{text}\n{self.truncated}" if self.truncated else text


class ToolCall(NamedTuple):
    """A call that an agent made. It can be stored as JSON."""

    name: str
    arguments: dict[str, Any] | str  # text if the agent sent text, or something that is not a JSON object


def copy_call(name: object, arguments: object) -> ToolCall:
    """Turn whatever an agent sent into a call of bounded size. An invalid call stays invalid in the same way."""
    tool = replace_surrogates((name if isinstance(name, str) else short_repr(name))[:MAX_NAME_CHARS])
    text = _to_json_text(arguments)[: MAX_REQUEST_BYTES + 1]
    is_object = arguments is None or isinstance(arguments, Mapping)
    try:
        return ToolCall(tool, json.loads(text) if is_object and len(text) <= MAX_REQUEST_BYTES else text)
    except (ValueError, RecursionError):
        return ToolCall(tool, text)


def _to_json_text(arguments: object) -> str:
    if arguments is None:
        return "{}"
    if isinstance(arguments, str):
        return replace_surrogates(arguments)
    try:
        return json.dumps(dict(arguments) if isinstance(arguments, Mapping) else arguments)
    except (TypeError, ValueError, RecursionError):
        return f"<{type(arguments).__name__} that is not JSON data>"


def parse_calls(calls: Iterable[Any]) -> list[ToolCall]:
    """Read the calls of an earlier episode: pairs, or mappings with a `name` and `arguments`. Raises Misuse."""
    fix = "pass the `calls` of an earlier episode, or a list of (name, arguments) pairs"
    if isinstance(calls, str | bytes | Mapping) or not isinstance(calls, Iterable):
        raise Misuse(f"calls is not a list of calls: {short_repr(calls)}", fix)
    parsed = []
    for number, call in enumerate(calls, 1):
        match call:
            case [name, arguments]:
                parsed.append(copy_call(name, arguments))
            case {"name": name}:
                parsed.append(copy_call(name, call.get("arguments")))
            case _:
                raise Misuse(f"call {number} is not a name with arguments: {short_repr(call)}", fix)
    return parsed
