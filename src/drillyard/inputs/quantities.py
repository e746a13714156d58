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

from drillyard.inputs.limits import BadInput, short_repr

Duration = float | str | timedelta
Size = int | str

_MICROSECONDS = {"us": 1, "µs": 1, "μs": 1, "ms": 10**3, "s": 10**6, "sec": 10**6, "m": 60 * 10**6, "min": 60 * 10**6}
_MICROSECONDS |= {"h": 3600 * 10**6, "d": 86400 * 10**6}
_BYTES = {"b": 1} | {p + end: 1024**at for at, p in enumerate("kmgt", 1) for end in ("", "b", "i", "ib")}
_PART = re.compile(r"\s*\+?((?:\d[\d_]*+\.?\d*+|\.\d++)(?:e[+-]?\d+)?)\s*([^\W\d]+)\s*")
_MAX_LENGTH = 100
_DURATION_HINT = "write it as 90, 200ms or 1m30s"
_SIZE_HINT = "write it as 4096, 10KB or 1.5GiB"


def parse_seconds(given: object, name: str = "", *, endless: bool = False) -> float:
    """Parse a duration into seconds or raise `BadInput`.

    `name` identifies the field in errors, and `endless` allows `inf`.
    """
    return math.inf if endless and _is_infinity(given) else _parse_duration(given, "s", name)


def parse_timeout(given: object, name: str = "", unit: str = "s") -> float:
    """Parse a timeout into `unit` or raise `BadInput`.

    `inf` is allowed, and a negative number means that the timeout has already expired.
    """
    number = _parse_number(given)
    if number is not None and (-math.inf < number < 0 or _is_infinity(given)):
        return number
    return _parse_duration(given, unit, name)


def parse_whole_seconds(given: object, name: str = "") -> int:
    """Parse a duration that must be a whole number of seconds, or raise `BadInput`."""
    found = parse_seconds(given, name)
    if found != int(found):
        raise _invalid_value_error(given, name, "a whole number of seconds", "write it as 5, 30s or 1m")
    return int(found)


def parse_bytes(given: object, name: str = "") -> int:
    """Parse a size into bytes or raise `BadInput`. `name` identifies the field in errors."""
    count = _parse_size(given, "b", name)
    if not isinstance(given, str | int) or _parse_number(given) not in (None, int(count)):
        raise _invalid_value_error(given, name, "a whole number of bytes", _SIZE_HINT)
    return int(count)


def has_unit(name: str) -> bool:
    """True if the field name ends in a duration or size unit."""
    return name.endswith(("_s", "_ms", "_mb", "_bytes"))


def parse_quantity_for_field(name: str, given: object) -> float:
    """Parse a value into the unit given by the field name's suffix, if any, or raise `BadInput`.

    For example, "2s" becomes 2000 for the field `delay_ms`.
    """
    if not has_unit(name):
        if (number := _parse_number(given)) is None or not math.isfinite(number):
            raise _invalid_value_error(given, name, "a number", "write it as 10 or 2.5")
        return number
    unit = name.rpartition("_")[2]
    if unit == "bytes":
        return parse_bytes(given, name)
    return _parse_size(given, unit, name) if unit == "mb" else _parse_duration(given, unit, name)


def _is_infinity(given: object) -> bool:
    """True if the value is an explicit infinity. An overflow such as "1e400" does not count."""
    return _parse_number(given) == math.inf and "inf" in str(given).lower()


def _parse_duration(given: object, unit: str, name: str) -> float:
    value = f"{given.total_seconds()}s" if isinstance(given, timedelta) else given
    amount = _parse_quantity(value, _MICROSECONDS, unit, most_parts=6)
    if amount is None:
        raise _invalid_value_error(given, name, "a duration", _DURATION_HINT)
    return amount


def _parse_size(given: object, unit: str, name: str) -> float:
    amount = _parse_quantity(given, _BYTES, unit, most_parts=1)
    if amount is None:
        raise _invalid_value_error(given, name, "a size", _SIZE_HINT)
    return amount


def _parse_quantity(given: object, units: Mapping[str, int], unit: str, most_parts: int) -> float | None:
    """Convert a quantity to `unit`. Return None if it is invalid, infinite or negative."""
    amount = _parse_number(given)
    if amount is None and isinstance(given, str) and len(given) <= _MAX_LENGTH:
        text = given.lower()
        parts = [(_parse_number(number), units.get(word)) for number, word in _PART.findall(text)]
        valid = [number * factor for number, factor in parts if number is not None and factor is not None]
        if 0 < len(valid) == len(parts) <= most_parts and not _PART.sub("", text):
            amount = sum(valid) / units[unit]
    return amount if amount is not None and 0 <= amount < math.inf else None


def _parse_number(given: object) -> float | None:
    if isinstance(given, bool):
        return None
    try:
        return float(given)  # type: ignore[arg-type]
    except (TypeError, ValueError, OverflowError):
        return None


def _invalid_value_error(given: object, name: str, wanted: str, fix: str) -> BadInput:
    return BadInput(f"{name}{': ' if name else ''}{short_repr(given)} is not {wanted}", fix)
