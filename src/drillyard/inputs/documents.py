"""Parse untrusted TOML and JSON.

The parsers guarantee that nesting is at most `MAX_DEPTH` levels deep, numbers are finite, and every string can be
encoded as UTF-8.
"""

from __future__ import annotations

import json
import math
import re
import sys
from collections.abc import Callable, Iterator, Mapping
from typing import Any

from drillyard.inputs.limits import MAX_DEPTH, BadInput

KeyPath = tuple[str | int, ...]  # the keys and list indexes that lead to a value in a document

_SURROGATE = re.compile("[\ud800-\udfff]")
TOML_STRING_OR_COMMENT = re.compile(
    r'''"""(?:[^"\\]|\\.|"(?!""))*+"{0,5}|\'\'\'(?:[^']|'(?!''))*+'{0,5}|"(?:[^"\\\n]|\\.)*+"?|'[^'\n]*+'?|#.*?$''',
    re.DOTALL | re.MULTILINE,
)
_DEEP_TOML_KEY = re.compile(rf"(?:\.[^.,=\n]*+){{{MAX_DEPTH}}}")


def replace_surrogates(text: str) -> str:
    """Replace lone surrogates with U+FFFD, so that the text can be written to a file, database or terminal."""
    if not _SURROGATE.search(text):
        return text
    return text.encode("utf-16", "surrogatepass").decode("utf-16", "replace")


def format_path(path: KeyPath) -> str:
    """Format a path for an error message, such as `phases[0].after_s`."""
    return "".join(f"[{part}]" if isinstance(part, int) else f".{part}" for part in path).lstrip(".")[:200]


def parse_toml(text: str, source: str, *, endless: bool = False) -> dict[str, Any]:
    """Parse TOML or raise `BadInput`. `source` identifies the input in errors, and `endless` allows `inf`."""
    import tomllib

    # tomllib's memory use is quadratic in the depth of a dotted key.
    if _DEEP_TOML_KEY.search(TOML_STRING_OR_COMMENT.sub("", text)):
        raise _too_deep_error(source)
    tree: dict[str, Any] = _parse(tomllib.loads, "TOML", text.lstrip("\ufeff"), source, endless)
    return tree


def parse_json(text: str | bytes, source: str, *, endless: bool = False) -> Any:
    """Parse JSON or raise `BadInput`. `source` identifies the input in errors, and `endless` allows `Infinity`."""
    return _parse(json.loads, "JSON", text.lstrip("\ufeff") if isinstance(text, str) else text, source, endless)


def validate_document(tree: Any, source: str, *, endless: bool = False) -> Any:
    """Return a copy of a parsed document with lone surrogates replaced.

    Raises `BadInput` if the document is nested too deeply or contains a non-finite number. `endless` allows infinity.
    """
    most = math.inf if endless else sys.float_info.max

    def copy(value: Any, path: KeyPath) -> Any:
        if isinstance(value, str):
            return replace_surrogates(value)
        if isinstance(value, dict | list) and len(path) >= MAX_DEPTH:
            raise _too_deep_error(source)
        if isinstance(value, dict):
            return {(name := copy(key, path)): copy(item, (*path, name)) for key, item in value.items()}
        if isinstance(value, list):
            return [copy(item, (*path, at)) for at, item in enumerate(value)]
        if isinstance(value, int | float) and not (abs(value) <= sys.float_info.max or value == most):
            raise BadInput(f"{source}: {format_path(path) or 'it'} is not a finite number", "write a smaller number")
        return value

    return copy(tree, ())


def _parse(loads: Callable[..., Any], language: str, text: str | bytes, source: str, endless: bool) -> Any:
    try:
        tree = loads(text, parse_float=_parse_float)
    except RecursionError:
        raise _too_deep_error(source) from None
    except ValueError as error:
        why = "a number has too many digits" if "int_max_str_digits" in str(error) else f"{error!s:.200}"
        raise BadInput(f"{source} is not {language}: {why}") from error
    return validate_document(tree, source, endless=endless)


def _parse_float(text: str) -> float:
    """Parse a float. An overflow such as 1e400 becomes NaN, so that it is rejected even where `inf` is allowed."""
    value = float(text)
    return math.nan if math.isinf(value) and "inf" not in text else value


def _too_deep_error(source: str) -> BadInput:
    return BadInput(f"{source} is nested deeper than the limit of {MAX_DEPTH} levels", "use fewer levels")


def dotted_items(tree: Mapping[str, Any], prefix: str = "") -> Iterator[tuple[str, Any]]:
    """Flatten nested tables into (dotted name, value) pairs."""
    for key, value in tree.items():
        yield from dotted_items(value, f"{prefix}{key}.") if isinstance(value, dict) else [(f"{prefix}{key}", value)]
