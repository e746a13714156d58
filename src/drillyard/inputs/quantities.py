"""Parse durations and sizes, given as numbers or as strings with units.

    durations   90   200ms   1m30s   1.5h   2d
    sizes       4096   10k   512MB   1.5GiB      (units are powers of 1024, as in TiKV and Docker)

A bare number uses the option's own unit: seconds for `--timeout`, milliseconds for `delay_ms`.
"""

from __future__ import annotations

import math
import re
from collections.abc import Mapping
from datetime import timedelta

from drillyard.inputs.limits import BadInput, quoted

Duration = float | str | timedelta
Size = int | str

_MICROSECONDS = {"us": 1, "µs": 1, "μs": 1, "ms": 10**3, "s": 10**6, "sec": 10**6, "m": 60 * 10**6, "min": 60 * 10**6}
_MICROSECONDS |= {"h": 3600 * 10**6, "d": 86400 * 10**6}
_BYTES = {"b": 1} | {p + end: 1024**at for at, p in enumerate("kmgt", 1) for end in ("", "b", "i", "ib")}
_PART = re.compile(r"\s*\+?((?:\d[\d_]*+\.?\d*+|\.\d++)(?:e[+-]?\d+)?)\s*([^\W\d]+)\s*")
_MOST_CHARACTERS = 100
_WRITE_DURATION = "write it as 90, 200ms or 1m30s"
_WRITE_SIZE = "write it as 4096, 10KB or 1.5GiB"


def seconds(given: object, name: str = "", *, endless: bool = False) -> float:
    """Parse a duration into seconds or raise `BadInput`.

    `name` identifies the field in errors, and `endless` allows `inf`.
    """
    return math.inf if endless and _is_endless(given) else _duration(given, "s", name)


def timeout(given: object, name: str = "", unit: str = "s") -> float:
    """Parse a timeout into `unit` or raise `BadInput`.

    `inf` is allowed, and a negative number means already expired.
    """
    number = _number(given)
    if number is not None and (-math.inf < number < 0 or _is_endless(given)):
        return number
    return _duration(given, unit, name)


def whole_seconds(given: object, name: str = "") -> int:
    """Parse a duration that must be a whole number of seconds, or raise `BadInput`."""
    found = seconds(given, name)
    if found != int(found):
        raise _refusal(given, name, "a whole number of seconds", "write it as 5, 30s or 1m")
    return int(found)


def byte_count(given: object, name: str = "") -> int:
    """Parse a size into bytes or raise `BadInput`. `name` identifies the field in errors."""
    count = _size(given, "b", name)
    if not isinstance(given, str | int) or _number(given) not in (None, int(count)):
        raise _refusal(given, name, "a whole number of bytes", _WRITE_SIZE)
    return int(count)


def has_unit(name: str) -> bool:
    """True if the field name ends in a duration or size unit."""
    return name.endswith(("_s", "_ms", "_mb", "_bytes"))


def in_unit_of(name: str, given: object) -> float:
    """Parse a value into the unit given by the field name's suffix, if any, or raise `BadInput`.

    For example, "2s" becomes 2000 for the field `delay_ms`.
    """
    if not has_unit(name):
        if (number := _number(given)) is None or not math.isfinite(number):
            raise _refusal(given, name, "a number", "write it as 10 or 2.5")
        return number
    unit = name.rpartition("_")[2]
    if unit == "bytes":
        return byte_count(given, name)
    return _size(given, unit, name) if unit == "mb" else _duration(given, unit, name)


def _is_endless(given: object) -> bool:
    """True if the value is an explicit infinity. An overflow such as "1e400" does not count."""
    return _number(given) == math.inf and "inf" in str(given).lower()


def _duration(given: object, unit: str, name: str) -> float:
    value = f"{given.total_seconds()}s" if isinstance(given, timedelta) else given
    amount = _amount(value, _MICROSECONDS, unit, most_parts=6)
    if amount is None:
        raise _refusal(given, name, "a duration", _WRITE_DURATION)
    return amount


def _size(given: object, unit: str, name: str) -> float:
    amount = _amount(given, _BYTES, unit, most_parts=1)
    if amount is None:
        raise _refusal(given, name, "a size", _WRITE_SIZE)
    return amount


def _amount(given: object, units: Mapping[str, int], unit: str, most_parts: int) -> float | None:
    """Convert a quantity to `unit`. Return None if it is invalid, infinite or negative."""
    amount = _number(given)
    if amount is None and isinstance(given, str) and len(given) <= _MOST_CHARACTERS:
        text = given.lower()
        parts = [(_number(number), units.get(word)) for number, word in _PART.findall(text)]
        valid = [number * factor for number, factor in parts if number is not None and factor is not None]
        if 0 < len(valid) == len(parts) <= most_parts and not _PART.sub("", text):
            amount = sum(valid) / units[unit]
    return amount if amount is not None and 0 <= amount < math.inf else None


def _number(given: object) -> float | None:
    if isinstance(given, bool):
        return None
    try:
        return float(given)  # type: ignore[arg-type]
    except (TypeError, ValueError, OverflowError):
        return None


def _refusal(given: object, name: str, wanted: str, fix: str) -> BadInput:
    return BadInput(f"{name}{': ' if name else ''}{quoted(given)} is not {wanted}", fix)
