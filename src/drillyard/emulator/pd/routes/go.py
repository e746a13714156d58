"""Mistakes in what a client sent, in the words of Go's decoders: clients and people read them."""

from __future__ import annotations

import json
import math
import re
from typing import Any

from msgspec import Struct

from drillyard.emulator.placement.sections import json_kind
from drillyard.inputs.documents import checked
from drillyard.inputs.limits import DEPTH

Json = Any

# What Go's decoder expected where Python's stopped.
_EXPECTED = (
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


class JsonMistake(Struct, frozen=True):
    """The error, and after how many bytes the decoder found it."""

    message: str
    offset: int
    value: str = ""  # that is JSON, and fits no type of Go

    @property
    def data(self) -> Json:
        """As PD adds it to a coded error."""
        if self.value:
            return {"Value": self.value, "Type": {}, "Offset": self.offset, "Struct": "", "Field": ""}
        return {"Offset": self.offset}


class NoJson(Exception):
    """A body that is no JSON."""

    def __init__(self, mistake: JsonMistake) -> None:
        super().__init__(mistake.message)
        self.mistake = mistake


def json_of(body: bytes) -> Json:
    """A body as JSON, read as Go reads it: in UTF-8, and without the numbers that only Python knows. Raises NoJson.

    Go allows 10,000 levels; here the limit is that of all input.
    """
    text = body.decode("utf-8", "replace")
    try:
        return checked(json.loads(text, parse_constant=_refuse_constant), "the body")
    except json.JSONDecodeError as error:
        raise NoJson(mistake_of(error)) from error
    except _Constant as constant:
        place = text.index(str(constant))
        message = f"invalid character {quoted(text[place])} looking for beginning of value"
        raise NoJson(JsonMistake(message, place + 1)) from constant
    except (RecursionError, ValueError) as error:
        raise NoJson(_beyond_limits(text)) from error


def _beyond_limits(text: str) -> JsonMistake:
    """The first bracket that is too deep, or number that is too large for a float."""
    depth = 0
    for token in _TOKEN.finditer(text):
        word = token[0]
        depth += (word in ("[", "{")) - (word in ("]", "}"))
        if depth > DEPTH:
            message = f"invalid character {quoted(word)} exceeded max depth"
            return JsonMistake(message, len(text[: token.end()].encode()))
        if token["number"] and math.isinf(float(word)):
            message = f"json: cannot unmarshal number {word} into Go value of type float64"
            return JsonMistake(message, len(text[: token.end()].encode()) + 1, f"number {word}")
    return JsonMistake("json: cannot unmarshal number into Go value of type float64", 0)


class _Constant(Exception):
    """NaN or one of the infinities."""


def _refuse_constant(name: str) -> None:
    raise _Constant(name)


def mistake_of(error: json.JSONDecodeError) -> JsonMistake:
    text, place = error.doc, error.pos
    expected = next((words for start, words in _EXPECTED if error.msg.startswith(start)), "in JSON input")
    if (literal := _LITERALS.get(text[place : place + 1])) and expected == _EXPECTED[0][1]:
        known = next(
            count for count in range(len(literal)) if text[place + count : place + count + 1] != literal[count]
        )
        place += known
        expected = f"in literal {literal} (expecting '{literal[known]}')"
    if place >= len(text.rstrip()) or error.msg.startswith("Unterminated"):
        return JsonMistake("unexpected end of JSON input", len(text.encode()))
    first_byte = chr(text[place].encode()[0])
    return JsonMistake(f"invalid character {quoted(first_byte)} {expected}", len(text[:place].encode()) + 1)


def wrong_kind(value: Json, wanted: str = "map[string]interface {}") -> str:
    return f"json: cannot unmarshal {json_kind(value)} into Go value of type {wanted}"


def wrong_field(body: bytes, name: str, value: Json, kind: str, structure: str) -> Json:
    """What PD's answer says of a field whose value is of another kind: also where the decoder was."""
    text = body.decode("utf-8", "replace")
    found = re.search(rf"{re.escape(json.dumps(name, ensure_ascii=False))}\s*:\s*", text)
    start = found.end() if found else 0
    end = start + 1 if isinstance(value, list | dict) else json.JSONDecoder().raw_decode(text, start)[1]
    offset = len(text[:end].encode())
    return {"Value": kind, "Type": {}, "Offset": offset, "Struct": structure, "Field": name if structure else ""}


def regexp_mistake(error: re.error) -> str:
    """A pattern that cannot be read, in the words of Go's parser where those are known."""
    words = {"missing )": "missing closing )", "unterminated character set": "missing closing ]"}
    known = next((text for start, text in words.items() if error.msg.startswith(start)), error.msg)
    return f"{known}: `{error.pattern!s}`"


def quoted(character: str) -> str:
    """A character as Go prints it."""
    return {"'": r"'\''", '"': "'\"'"}.get(character, f"'{character}'")
