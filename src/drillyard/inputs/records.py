"""Convert parsed documents to typed records with msgspec, and reword its validation errors for users."""

from __future__ import annotations

import difflib
import re
from collections.abc import Collection
from typing import Any, TypeVar

import msgspec
from msgspec import inspect

from drillyard.inputs.limits import BadInput

T = TypeVar("T")
_ERROR = re.compile(r"(.*?)(?: - at `(?:key` in `)?\$\.?(.*)`)?", re.DOTALL)
_TYPE_DESCRIPTIONS = {
    "str": "a string",
    "int": "a whole number",
    "float": "a number",
    "bool": "true or false",
    "object": "a table",
    "array": "a list",
}


def convert(tree: object, kind: type[T], source: str, fix: str = "") -> T:
    """Convert `tree` to the type `kind` or raise `BadInput`.

    The error message starts with `source` and suggests `fix`.
    """
    try:
        return msgspec.convert(tree, kind)
    except msgspec.ValidationError as error:
        raise BadInput(f"{source}: {_reword_error(str(error), kind):.600}", fix) from error


def closest_names(name: str, known: Collection[str]) -> list[str]:
    """Return the known names that are most similar to `name`. There are several only if they are equally similar."""
    near = difflib.get_close_matches(name[:60], known, 5)
    ratios = {one: difflib.SequenceMatcher(None, one, name[:60]).ratio() for one in near}
    return sorted(one for one in near if ratios[one] == ratios[near[0]])


def suggest(name: str, known: Collection[str], listed_by: str = "") -> str:
    """Suggest what to write instead of an unknown name. For a long list, `listed_by` is the command that prints it."""
    if near := closest_names(name, known):
        return f"did you mean {' or '.join(near)}?"
    if listed_by:
        return f"see `{listed_by}`"
    return f"choose from: {', '.join(known)}" if known else "there are none"


def _reword_error(error: str, kind: type) -> str:
    parts = _ERROR.fullmatch(error)
    assert parts is not None  # the pattern matches any string
    text, path = parts[1], parts[2] or ""
    prefix = f"{path}." if path else ""
    if found := re.fullmatch(r"Object missing required field `(.*)`", text):
        return f"{prefix}{found[1]} is missing"
    if found := re.fullmatch(r"Object contains unknown field `(.*)`", text, re.DOTALL):
        return f"there is no field {prefix}{found[1][:60]}; {suggest(found[1], _fields_at(kind, path))}"
    return describe_wrong_value(text, path)


def describe_wrong_value(text: str, path: str) -> str:
    """Reword msgspec's message about the value at `path`."""
    if found := re.fullmatch(r"Expected `array` of length ([<>])= (\d+)", text):
        items = "1 item" if found[2] == "1" else f"{found[2]} items"
        return f"{path or 'it'} must have at {'most' if found[1] == '<' else 'least'} {items}"
    if found := re.fullmatch(r"Expected `([^`]*)`(?:, got `.*`|( [<>].*))", text):
        names = [name for name in found[1].split(" | ") if name != "null"]
        expected = " or ".join(_TYPE_DESCRIPTIONS.get(name, name) for name in names)
        return f"{path or 'it'} must be {expected}{found[2] or ''}"
    return f"{path}: {text}" if path else text


def _fields_at(kind: type, path: str) -> list[str]:
    """Return the field names of the record at a path such as `pd[0].config`."""
    fields = _field_types(inspect.type_info(kind))
    for name in re.findall(r"[^.\[\]]+(?![^\[]*\])", path):
        fields = _field_types(fields.get(name))
    return list(fields)


def _field_types(info: Any) -> dict[str, Any]:
    if hasattr(info, "fields"):
        return {field.encode_name: field.type for field in info.fields}
    inner = [getattr(info, name) for name in ("item_type", "value_type") if hasattr(info, name)]
    return {name: one for each in getattr(info, "types", inner) for name, one in _field_types(each).items()}
