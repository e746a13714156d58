"""Loads the emulated servers' TOML configuration files, which use the same keys as real PD and TiKV.

There are three kinds of keys:

- Keys that the emulator implements are declared with `ConfigKey`.
- Keys that only the real server implements are listed in each server's `known_keys.txt`. They are type-checked and
  otherwise ignored, and the caller logs their names once.
- Unknown keys are rejected.

An error lists up to ten problems, each with its line number.
"""

from __future__ import annotations

import difflib
import re
from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import cache
from pathlib import Path
from typing import Any

from msgspec import Struct

from drillyard.emulator.host import flags
from drillyard.emulator.host.flags import BadFlag, ConfigKey
from drillyard.inputs.documents import parse_toml
from drillyard.inputs.files import read_bytes
from drillyard.inputs.limits import MAX_PROBLEMS, BadInput, short_repr

_TABLE = re.compile(r"\s*\[\s*([^\[\]]+?)\s*\]")
_ENTRY = re.compile(r"""\s*((?:[\w-]+|"[^"]*"|'[^']*')(?:\s*\.\s*(?:[\w-]+|"[^"]*"|'[^']*'))*)\s*=""")


class LoadedConfig(Struct, frozen=True):
    values: dict[str, Any]  # values of all keys that the emulator implements
    without_effect: tuple[str, ...] = ()
    others: Mapping[str, Any] = {}  # raw values of the keys in `without_effect`


def load_config(path: str | Path, keys: Sequence[ConfigKey], known: Path | None = None) -> LoadedConfig:
    """Load and validate a configuration file, using defaults for missing keys.

    `known` is the file that lists the keys to accept but ignore.
    """
    text = _read_config_text(path)
    try:
        tree = parse_toml(text, str(path))
    except BadInput as error:
        flags.raise_bad_flag(f"invalid configuration: {error.problem}", error.fix or "the file must be TOML")
    by_name = {key.name: key for key in keys}
    others = load_known_keys(known)
    values = {key.name: key.default for key in keys}
    ignored: dict[str, Any] = {}
    problems: list[tuple[str, str]] = []
    for name, value in _flatten_tables(tree, by_name):
        key = by_name.get(name)
        parse = key.parse if key is not None else VALUE_PARSERS.get(_value_type(name, others))
        if parse is None:
            near = _suggest_key(name, [*by_name, *others]) if len(problems) < MAX_PROBLEMS else ""
            problems.append((name, f"unknown key {name}{near}"))
            continue
        try:
            parsed = parse(value)
        except (OverflowError, ValueError) as error:
            problems.append((name, f"{name}: {short_repr(value)} is invalid, {error}"))
            continue
        if key is not None:
            values[name] = parsed
        else:
            ignored[name] = value
    if problems:
        lines = _key_line_numbers(text)
        joined = "; ".join(f"{_line_prefix(name, lines)}{problem}" for name, problem in problems[:MAX_PROBLEMS])
        joined += f"; and {len(problems) - MAX_PROBLEMS} more" if len(problems) > MAX_PROBLEMS else ""
        raise BadFlag(f"invalid configuration: {path}: {joined}")
    return LoadedConfig(values, tuple(ignored), ignored)


def _read_config_text(path: str | Path) -> str:
    try:
        data = read_bytes(path)  # decoded below, to accept only the encodings that the real servers accept
    except BadInput as error:
        flags.raise_bad_flag(f"--config {error.problem}", error.fix)
    if data.startswith((b"\xff\xfe", b"\xfe\xff")):
        flags.raise_bad_flag(f"invalid configuration: {path} is in UTF-16", "save it as UTF-8")
    try:
        return data.decode("utf-8-sig")
    except UnicodeDecodeError as error:
        flags.raise_bad_flag(
            f"invalid configuration: {path}: byte {error.start} is not UTF-8", "save the file as UTF-8"
        )


# ---- keys that are accepted but ignored ----


def _parse_number(value: Any) -> float:
    if isinstance(value, int | float) and not isinstance(value, bool):
        return value
    raise ValueError("expected a number")


VALUE_PARSERS: dict[str, Callable[[Any], Any]] = {
    "any": lambda value: value,
    "bool": flags.parse_bool,
    "duration": flags.parse_duration,
    "int": flags.parse_int,
    "number": _parse_number,
    "size": flags.parse_size,
    "text": flags.parse_string,
}


@cache
def load_known_keys(path: Path | None) -> Mapping[str, str]:
    """Parse a `known_keys.txt` file into a mapping from dotted key name to value type.

    A `[table]` line starts a table. Other lines have the form `type: key key ...`, or list more keys of the previous
    type.
    """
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


def _value_type(name: str, known: Mapping[str, str]) -> str:
    """Return the key's value type, or "" if the key is unknown.

    A table with user-defined keys, such as labels, is listed as a single key of type `any`.
    """
    if name in known:
        return known[name]
    while name:
        name = name.rpartition(".")[0]
        if known.get(name) == "any":
            return "any"
    return ""


# ---- flattening keys and finding their line numbers ----


def _flatten_tables(
    tree: Mapping[str, Any], whole: Mapping[str, ConfigKey], prefix: str = ""
) -> Iterable[tuple[str, Any]]:
    """Flatten nested tables into (dotted name, value) pairs. Tables listed in `whole` are not flattened."""
    for key, value in tree.items():
        name = f"{prefix}{key}"
        if isinstance(value, dict) and name not in whole:
            yield from _flatten_tables(value, whole, f"{name}.")
        else:
            yield name, value


def _key_line_numbers(text: str) -> dict[str, int]:
    """Map each key and table to its line number. An inline table gets a single entry for all of its keys."""
    places: dict[str, int] = {}
    table = ""
    for number, line in enumerate(text.splitlines(), 1):
        if found := _TABLE.match(line):
            table = _normalise_key(found[1]) + "."
            places.setdefault(table[:-1], number)
        elif found := _ENTRY.match(line):
            places.setdefault(table + _normalise_key(found[1]), number)
    return places


def _normalise_key(written: str) -> str:
    return ".".join(part.strip().strip("\"'") for part in written.split("."))


def _line_prefix(name: str, lines: Mapping[str, int]) -> str:
    while name and name not in lines:
        name = name.rpartition(".")[0]
    return f"line {lines[name]}: " if name else ""


def _suggest_key(name: str, known: Sequence[str]) -> str:
    near = difflib.get_close_matches(name, known, n=1)
    return f", did you mean {near[0]}?" if near else ""
