"""Configuration files of the emulated servers: TOML with the keys of the real ones.

Three kinds of keys: those that this server acts on (`Key`), those that the real server knows and that have no effect
here (a table beside each server, `known_keys.txt`), and unknown ones. The second kind is accepted, if the value has the
right type; the caller says once which they were. Everything else is refused: ten problems at once, each with its line.
"""

from __future__ import annotations

import difflib
import re
from collections.abc import Callable, Iterable, Mapping, Sequence
from pathlib import Path
from typing import Any

from msgspec import Struct

from drillyard.emulator.host import flags
from drillyard.emulator.host.flags import BadFlag, Key
from drillyard.inputs.documents import parse_toml
from drillyard.inputs.files import read_bytes
from drillyard.inputs.limits import PROBLEMS, BadInput, quoted

_TABLE = re.compile(r"\s*\[\s*([^\[\]]+?)\s*\]")
_ENTRY = re.compile(r"""\s*((?:[\w-]+|"[^"]*"|'[^']*')(?:\s*\.\s*(?:[\w-]+|"[^"]*"|'[^']*'))*)\s*=""")


class Configured(Struct, frozen=True):
    values: dict[str, Any]  # of every key that this server acts on
    without_effect: tuple[str, ...] = ()
    others: Mapping[str, Any] = {}  # the values of those, as the file has them


def load_config(path: str | Path, keys: Sequence[Key], known: Path | None = None) -> Configured:
    """Reads the file; keys that it leaves out have their default. `known`: the table of keys without effect."""
    text = _text_of(path)
    try:
        tree = parse_toml(text, str(path))
    except BadInput as error:
        flags.refuse(f"invalid configuration: {error.problem}", error.fix or "the file must be TOML")
    by_name = {key.name: key for key in keys}
    others = known_keys(known)
    values = {key.name: key.default for key in keys}
    ignored: dict[str, Any] = {}
    problems: list[tuple[str, str]] = []
    for name, value in _entries(tree, by_name):
        key = by_name.get(name)
        parse = key.parse if key is not None else KINDS.get(_kind_of(name, others))
        if parse is None:
            near = _nearest(name, [*by_name, *others]) if len(problems) < PROBLEMS else ""
            problems.append((name, f"unknown key {name}{near}"))
            continue
        try:
            parsed = parse(value)
        except (OverflowError, ValueError) as error:
            problems.append((name, f"{name}: {quoted(value)} is not usable, {error}"))
            continue
        if key is not None:
            values[name] = parsed
        else:
            ignored[name] = value
    if problems:
        lines = _lines(text)
        joined = "; ".join(f"{_place(name, lines)}{problem}" for name, problem in problems[:PROBLEMS])
        joined += f"; and {len(problems) - PROBLEMS} more" if len(problems) > PROBLEMS else ""
        raise BadFlag(f"invalid configuration: {path}: {joined}")
    return Configured(values, tuple(ignored), ignored)


def _text_of(path: str | Path) -> str:
    try:
        data = read_bytes(path)  # the encodings are those of the real servers
    except BadInput as error:
        flags.refuse(f"--config {error.problem}", error.fix)
    if data.startswith((b"\xff\xfe", b"\xfe\xff")):
        flags.refuse(f"invalid configuration: {path} is in UTF-16", "save it as UTF-8")
    try:
        return data.decode("utf-8-sig")
    except UnicodeDecodeError as error:
        flags.refuse(f"invalid configuration: {path}: byte {error.start} is not UTF-8", "save the file as UTF-8")


# ---- keys that have no effect here ----


def _number(value: Any) -> float:
    if isinstance(value, int | float) and not isinstance(value, bool):
        return value
    raise ValueError("a number is wanted")


KINDS: dict[str, Callable[[Any], Any]] = {
    "any": lambda value: value,
    "bool": flags.boolean,
    "duration": flags.duration,
    "int": flags.integer,
    "number": _number,
    "size": flags.size,
    "text": flags.text,
}


def known_keys(path: Path | None) -> dict[str, str]:
    """Names with the kind of their values. A table is a line in brackets; each other line has a kind and its keys."""
    known: dict[str, str] = {}
    table = kind = ""
    for line in path.read_text(encoding="utf-8").splitlines() if path is not None else ():
        if line.startswith("["):
            table = line.strip("[]")
        elif line and not line.startswith("#"):
            first, colon, rest = line.partition(": ")
            kind, names = (first, rest) if colon else (kind, line)
            known |= {f"{table}.{name}" if table else name: kind for name in names.split()}
    return known


def _kind_of(name: str, known: Mapping[str, str]) -> str:
    """Empty for an unknown key. A table whose names are the user's own, such as labels, is one key (`any`)."""
    if name in known:
        return known[name]
    while name:
        name = name.rpartition(".")[0]
        if known.get(name) == "any":
            return "any"
    return ""


# ---- entries and their lines ----


def _entries(tree: Mapping[str, Any], whole: Mapping[str, Key], prefix: str = "") -> Iterable[tuple[str, Any]]:
    """All values, with dots for tables. A table that is the value of a key stays one."""
    for key, value in tree.items():
        name = f"{prefix}{key}"
        if isinstance(value, dict) and name not in whole:
            yield from _entries(value, whole, f"{name}.")
        else:
            yield name, value


def _lines(text: str) -> dict[str, int]:
    """Where each key stands; inside of tables that are written in one line, where the line is."""
    places: dict[str, int] = {}
    table = ""
    for number, line in enumerate(text.splitlines(), 1):
        if found := _TABLE.match(line):
            table = _joined(found[1]) + "."
            places.setdefault(table[:-1], number)
        elif found := _ENTRY.match(line):
            places.setdefault(table + _joined(found[1]), number)
    return places


def _joined(written: str) -> str:
    return ".".join(part.strip().strip("\"'") for part in written.split("."))


def _place(name: str, lines: Mapping[str, int]) -> str:
    while name and name not in lines:
        name = name.rpartition(".")[0]
    return f"line {lines[name]}: " if name else ""


def _nearest(name: str, known: Sequence[str]) -> str:
    near = difflib.get_close_matches(name, known, n=1)
    return f", did you mean {near[0]}?" if near else ""
