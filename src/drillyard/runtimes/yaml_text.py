"""A minimal YAML writer for JSON values, so that `render` needs no optional dependencies."""

from __future__ import annotations

import json
import re
from collections.abc import Iterable, Iterator, Mapping

_PLAIN = re.compile(r"[A-Za-z/][\w./-]*", re.ASCII)
_RESERVED_WORDS = {"true", "false", "yes", "no", "on", "off", "y", "n", "null"}
_BLOCK = re.compile(r"[!-~][ -~]*\n(?:[ -~]*\n)*(?<!\n\n)")


def dump_documents(values: Iterable[Mapping[str, object]]) -> str:
    return "---\n".join("".join(f"{line}\n" for line in _render_lines(value)) for value in values)


def _render_lines(value: Mapping[str, object] | list[object]) -> Iterator[str]:
    pairs = (
        ((f"{_render_scalar(key)}:", item) for key, item in value.items())
        if isinstance(value, Mapping)
        else (("-", item) for item in value)
    )
    for head, item in pairs:
        if isinstance(item, str) and _BLOCK.fullmatch(item):
            yield f"{head} |"
            yield from (f"  {line}" if line else "" for line in item.splitlines())
        elif not isinstance(item, Mapping | list) or not item:
            yield f"{head} {_render_scalar(item)}"
        else:
            first, *others = (f"  {line}" if line else "" for line in _render_lines(item))
            yield from (f"-{first[1:]}",) if head == "-" else (head, first)
            yield from others


def _render_scalar(value: object) -> str:
    if isinstance(value, str) and _PLAIN.fullmatch(value) and value.lower() not in _RESERVED_WORDS:
        return value
    if isinstance(value, float):  # YAML 1.1 requires a decimal point in floats
        return re.sub(r"^(-?\d+)e", r"\1.0e", repr(value)).replace("inf", ".inf").replace("nan", ".nan")
    return re.sub(r"[^ -~]", lambda found: f"\\U{ord(found[0]):08x}", json.dumps(value, ensure_ascii=False))
