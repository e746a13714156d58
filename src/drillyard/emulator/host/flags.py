"""Command-line parsing for the emulated servers, and value parsers for flags and configuration keys.

The syntax matches the real servers: `--flag=value`, `--flag value` or `-L level`. The error for an unknown or invalid
flag includes the flag's name and what would be accepted.
"""

from __future__ import annotations

import difflib
import re
from collections.abc import Callable, Mapping, Sequence
from typing import Any, NoReturn

from msgspec import Struct

_DURATION = re.compile(r"(\d+(?:\.\d+)?)(us|µs|ms|s|m|h|d)")
_SECONDS = {"us": 1e-6, "µs": 1e-6, "ms": 1e-3, "s": 1.0, "m": 60.0, "h": 3600.0, "d": 86400.0}
_SIZE = re.compile(r"(\d+(?:\.\d+)?)\s*([KMGTP]?)(?:i?B)?", re.IGNORECASE)
_POWERS = {"": 0, "K": 1, "M": 2, "G": 3, "T": 4, "P": 5}


class BadFlag(Exception):
    """Raised for an invalid flag or configuration key. The message gives the cause and a fix."""


class Flag(Struct, frozen=True):
    """The definition of a command-line flag.

    `parse` converts the argument to a value. If `parse` is None, the flag is a boolean switch. When a flag is
    repeated, the last value wins by default. With `adds`, the values are merged instead.
    """

    name: str
    default: Any = None
    parse: Callable[[Any], Any] | None = str
    about: str = ""
    short: str = ""
    aliases: tuple[str, ...] = ()
    adds: bool = False

    def __str__(self) -> str:
        return f"-{self.short}, --{self.name}" if self.short else f"--{self.name}"


class ConfigKey(Struct, frozen=True):
    """The definition of a configuration key, with a dotted name such as `raftstore.raft-heartbeat-ticks`."""

    name: str
    default: Any
    parse: Callable[[Any], Any]


def parse_flags(flags: Sequence[Flag], arguments: Sequence[str]) -> dict[str, Any]:
    """Parse the command line and return the value of every flag, keyed by name."""
    by_name = {f"--{name}": flag for flag in flags for name in (flag.name, *flag.aliases)}
    by_name |= {f"-{flag.short}": flag for flag in flags if flag.short}
    values = {flag.name: flag.default for flag in flags}
    rest = list(arguments)
    while rest:
        argument = rest.pop(0)
        name, equals, text = argument.partition("=")
        flag = by_name.get(name) or by_name.get(f"-{name}")  # Go programs also accept -name for --name
        if flag is None:
            raise_bad_flag(
                f"unknown {'flag' if name.startswith('-') else 'argument'} {name}", _suggest_flag(name, by_name)
            )
        if flag.parse is None:
            values[flag.name] = _parse_flag_value(name, parse_bool, text) if equals else True
            continue
        if not equals:
            if not rest:
                raise_bad_flag(f"{name} has no value", f"write {name}=VALUE")
            text = rest.pop(0)
        parsed, before = _parse_flag_value(name, flag.parse, text), values[flag.name]
        if flag.adds and before:
            parsed = before | parsed if isinstance(before, dict) else before + parsed
        values[flag.name] = parsed
    return values


def format_usage(program: str, flags: Sequence[Flag]) -> str:
    width = max(len(str(flag)) for flag in flags)
    lines = [f"  {flag!s:<{width}}  {flag.about}".rstrip() for flag in flags]
    return "\n".join([f"Usage: {program} [flags]", "", *lines, ""])


def parse_duration(value: Any) -> float:
    """Parse a duration such as 100ms, 1s or 1h30m into seconds."""
    text = str(value).replace(" ", "")
    parts = _DURATION.findall(text)
    if not parts or "".join(number + unit for number, unit in parts) != text:
        raise ValueError("expected a duration such as 100ms, 1s or 1h30m")
    return sum(float(number) * _SECONDS[unit] for number, unit in parts)


def parse_size(value: Any) -> int:
    """Parse a size such as 5GiB, 512MB or 4096 into bytes. As in TiKV, all units are powers of 1024."""
    match = None if isinstance(value, bool) else _SIZE.fullmatch(str(value).strip())
    if match is None:
        raise ValueError("expected a size such as 5GiB, 512MB or 4096")
    number = float(match[1]) if "." in match[1] else int(match[1])
    return int(number * 1024 ** _POWERS[match[2].upper()])


def parse_string_list(value: Any) -> tuple[str, ...]:
    if isinstance(value, list) and all(isinstance(each, str) for each in value):
        return tuple(value)
    raise ValueError('expected a list such as ["one", "two"]')


def parse_int(value: Any) -> int:
    if isinstance(value, int) and not isinstance(value, bool):
        return value
    if isinstance(value, str) and re.fullmatch(r"[+-]?\d+", value):
        return int(value)
    raise ValueError("expected an integer")


def parse_bool(value: Any) -> bool:
    if isinstance(value, bool):
        return value
    if value in ("true", "false"):
        return bool(value == "true")
    raise ValueError("expected true or false")


def parse_string(value: Any) -> str:
    if isinstance(value, str):
        return value
    raise ValueError("expected a string")


def one_of(*choices: str) -> Callable[[Any], str]:
    def parse(value: Any) -> str:
        if str(value).lower() in choices:
            return str(value).lower()
        raise ValueError(f"expected one of {', '.join(choices)}")

    return parse


def positive(parse: Callable[[Any], Any]) -> Callable[[Any], Any]:
    """Wrap a parser so that it only accepts values greater than zero."""

    def parse_positive(value: Any) -> Any:
        parsed = parse(value)
        if parsed <= 0:
            raise ValueError("expected a value greater than zero")
        return parsed

    return parse_positive


def parse_address(value: Any) -> tuple[str, int]:
    """Parse an address such as 127.0.0.1:20160 or [::1]:20160 into (host, port)."""
    host, colon, port = str(value).rpartition(":")
    host = host.removeprefix("[").removesuffix("]")
    if not colon or not host or not port.isascii() or not port.isdigit() or not 0 <= int(port) <= 65535:
        raise ValueError("expected host:port, with a port up to 65535")
    return host, int(port)


def raise_bad_flag(wrong: str, fix: str) -> NoReturn:
    raise BadFlag(f"{wrong}; {fix}" if fix else wrong)


def _parse_flag_value(name: str, parse: Callable[[Any], Any], value: Any) -> Any:
    try:
        return parse(value)
    except ValueError as error:
        raise BadFlag(f"{name}: {value!r} is invalid; {error}") from None


def _suggest_flag(name: str, known: Mapping[str, object]) -> str:
    near = difflib.get_close_matches(name, known, n=1)
    return f"did you mean {near[0]}?" if near else f"valid flags are {', '.join(sorted(known))}"
