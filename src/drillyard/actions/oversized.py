"""Shortens a call to an action, so that it can be stored and quoted whatever the caller has sent.

Arguments are shortened only if they are invalid, and they stay invalid. An action therefore never runs with arguments
other than the recorded ones. Shortening twice changes nothing, so a replay is refused in the same words.
"""

from __future__ import annotations

import json
import reprlib
from collections.abc import Mapping
from typing import Any

from drillyard.actions.parameters import MAX_STRING_LENGTH
from drillyard.actions.table import Call, all_actions
from drillyard.inputs.documents import parse_json

MAX_TEXT_CHARS = 2000  # reasons, notes, results and error messages
MAX_NAME_CHARS = 100  # names of actions, parameters and members
MAX_ARGUMENTS = 16  # more than any action has
# More than is valid, because the grader also judges refused attempts.
MAX_VALUE_CHARS = 4 * MAX_STRING_LENGTH


def shorten(text: str, most_chars: int = MAX_TEXT_CHARS) -> str:
    return text if len(text) <= most_chars else f"{text[:most_chars]}…"


def shorten_call(name: str, arguments: Mapping[str, Any]) -> Call:
    """Return the call with its size limited. Surplus arguments are dropped, but never the action's own."""
    name = shorten(str(name), MAX_NAME_CHARS)
    own = {parameter.name for parameter in all_actions()[name].parameters} if name in all_actions() else set()
    return name, {
        shorten(str(key), MAX_NAME_CHARS): _shorten_value(value)
        for position, (key, value) in enumerate(arguments.items())
        if position < MAX_ARGUMENTS or key in own
    }


def _shorten_value(value: object) -> object:
    """Cut a long string. Replace a list or table that no tape can hold with a list, which no action accepts either."""
    if isinstance(value, str):
        return shorten(value, MAX_VALUE_CHARS)
    if isinstance(value, list | tuple | dict | int) and not _fits_on_tape(value):
        try:
            return [shorten(reprlib.repr(value), MAX_NAME_CHARS)]
        except ValueError:  # repr() rejects integers with thousands of digits
            return ["…"]
    return value


def _fits_on_tape(value: object) -> bool:
    try:
        text = json.dumps({"arguments": {"": value}})  # as deeply nested as in an event
        return len(text) <= MAX_VALUE_CHARS and bool(parse_json(text, "an argument"))
    except (TypeError, ValueError, RecursionError):
        return False
