"""Parses JSON and reproduces Go's parser error messages, so that clients see the same errors as from real PD."""

from __future__ import annotations

import json
import math
import re
from typing import Any

from msgspec import Struct

from drillyard.emulator.placement.config_schema import json_kind
from drillyard.inputs.documents import validate_document
from drillyard.inputs.limits import MAX_DEPTH

Json = Any

# Maps the start of a Python JSON error message to the equivalent Go message.
_GO_MESSAGES = (
    ("Expecting value", "looking for beginning of value"),
    ("Unexpected UTF-8 BOM", "looking for beginning of value"),
    ("Expecting property name", "looking for beginning of object key string"),
    ("Illegal trailing comma", "looking for beginning of object key string"),
    ("Expecting ':'", "after object key"),
    ("Expecting ','", "after object key:value pair"),
    ("Extra data", "after top-level value"),
)
_TOKEN = re.compile(r'"(?:[^"\\]|\\.)*+"|[\[\]{}]|(?P<number>-?[0-9]+(?:\.[0-9]+)?(?:[eE][+-]?[0-9]+)?)')
_LITERALS = {literal[0]: literal for literal in ("true", "false", "null")}


class GoJsonError(Struct, frozen=True):
    """A Go JSON error message and the byte offset where the error was found."""

    message: str
    offset: int
    value: str = ""  # set if the value is valid JSON but does not fit any Go type

    @property
    def data(self) -> Json:
        """The `data` field of PD's structured error response."""
        if self.value:
            return {"Value": self.value, "Type": {}, "Offset": self.offset, "Struct": "", "Field": ""}
        return {"Offset": self.offset}


class InvalidJson(Exception):
    """The request body is not valid JSON."""

    def __init__(self, mistake: GoJsonError) -> None:
        super().__init__(mistake.message)
        self.mistake = mistake


def parse_json(body: bytes) -> Json:
    """Parse a body as Go does: UTF-8 only, with no NaN or Infinity. Raises `InvalidJson` if it is invalid.

    Go allows 10,000 levels of nesting, but this function applies Drillyard's general input limit, `MAX_DEPTH`.
    """
    text = body.decode("utf-8", "replace")
    try:
        return validate_document(json.loads(text, parse_constant=_reject_non_finite), "the body")
    except json.JSONDecodeError as error:
        raise InvalidJson(to_go_json_error(error)) from error
    except _NonFiniteNumber as constant:
        place = text.index(str(constant))
        message = f"invalid character {quote_char(text[place])} looking for beginning of value"
        raise InvalidJson(GoJsonError(message, place + 1)) from constant
    except (RecursionError, ValueError) as error:
        raise InvalidJson(_find_limit_error(text)) from error


def _find_limit_error(text: str) -> GoJsonError:
    """Return the error for the first value that is nested too deeply or overflows a float."""
    depth = 0
    for token in _TOKEN.finditer(text):
        word = token[0]
        depth += (word in ("[", "{")) - (word in ("]", "}"))
        if depth > MAX_DEPTH:
            message = f"invalid character {quote_char(word)} exceeded max depth"
            return GoJsonError(message, len(text[: token.end()].encode()))
        if token["number"] and math.isinf(float(word)):
            message = f"json: cannot unmarshal number {word} into Go value of type float64"
            return GoJsonError(message, len(text[: token.end()].encode()) + 1, f"number {word}")
    return GoJsonError("json: cannot unmarshal number into Go value of type float64", 0)


class _NonFiniteNumber(Exception):
    """The JSON input contains NaN, Infinity or -Infinity."""


def _reject_non_finite(name: str) -> None:
    raise _NonFiniteNumber(name)


def to_go_json_error(error: json.JSONDecodeError) -> GoJsonError:
    text, place = error.doc, error.pos
    expected = next((words for start, words in _GO_MESSAGES if error.msg.startswith(start)), "in JSON input")
    if (literal := _LITERALS.get(text[place : place + 1])) and expected == _GO_MESSAGES[0][1]:
        known = next(
            count for count in range(len(literal)) if text[place + count : place + count + 1] != literal[count]
        )
        place += known
        expected = f"in literal {literal} (expecting '{literal[known]}')"
    if place >= len(text.rstrip()) or error.msg.startswith("Unterminated"):
        return GoJsonError("unexpected end of JSON input", len(text.encode()))
    first_byte = chr(text[place].encode()[0])
    return GoJsonError(f"invalid character {quote_char(first_byte)} {expected}", len(text[:place].encode()) + 1)


def unmarshal_error_message(value: Json, wanted: str = "map[string]interface {}") -> str:
    return f"json: cannot unmarshal {json_kind(value)} into Go value of type {wanted}"


def unmarshal_error_details(body: bytes, name: str, value: Json, kind: str, structure: str) -> Json:
    """Return the details of Go's `UnmarshalTypeError` for a field, including its byte offset in the body."""
    text = body.decode("utf-8", "replace")
    found = re.search(rf"{re.escape(json.dumps(name, ensure_ascii=False))}\s*:\s*", text)
    start = found.end() if found else 0
    end = start + 1 if isinstance(value, list | dict) else json.JSONDecoder().raw_decode(text, start)[1]
    offset = len(text[:end].encode())
    return {"Value": kind, "Type": {}, "Offset": offset, "Struct": structure, "Field": name if structure else ""}


def format_regexp_error(error: re.error) -> str:
    """Describe an invalid regular expression, using Go's error message if the equivalent is known."""
    words = {"missing )": "missing closing )", "unterminated character set": "missing closing ]"}
    known = next((text for start, text in words.items() if error.msg.startswith(start)), error.msg)
    return f"{known}: `{error.pattern!s}`"


def quote_char(character: str) -> str:
    """Quote a character as Go does in error messages."""
    return {"'": r"'\''", '"': "'\"'"}.get(character, f"'{character}'")
