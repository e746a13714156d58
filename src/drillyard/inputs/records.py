"""Convert parsed documents to typed records with msgspec, and reword its validation errors for users."""

from __future__ import annotations

import difflib
import re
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


def _reword_error(error: str, kind: type) -> str:
    parts = _ERROR.fullmatch(error)
    assert parts is not None  # the pattern matches any string
    text, path = parts[1], parts[2] or ""
    prefix = f"{path}." if path else ""
    if found := re.fullmatch(r"Object missing required field `(.*)`", text):
        return f"{prefix}{found[1]} is missing"
    if found := re.fullmatch(r"Object contains unknown field `(.*)`", text, re.DOTALL):
        name, known = found[1][:60], _fields_at(kind, path)
        near = difflib.get_close_matches(name, known, 1)
        hint = f"did you mean {near[0]}?" if near else f"valid fields: {', '.join(known)}"
        return f"there is no field {prefix}{name}; {hint}"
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
