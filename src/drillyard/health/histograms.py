"""Computes histogram means between two scrapes of a member's metrics."""

from __future__ import annotations

import contextlib
import re
from collections.abc import Iterable

_TOTAL = re.compile(r"(\w+)_(sum|count)(\{.*\})? (\S+)")


def format_histogram_means(before: Iterable[str], after: Iterable[str], match: str) -> list[str]:
    """Return one line with the mean and count for each series whose name or labels contain `match`.

    Series without new samples are omitted. A histogram with no new samples at all gets a single "count 0" line.
    """
    old, new = _parse_sums_and_counts(before), _parse_sums_and_counts(after)
    found: dict[str, list[str]] = {}
    for name, part, labels in new:
        keys = (name, "sum", labels), (name, "count", labels)
        if (
            part == "sum"
            and keys[1] in new
            and any(match in f"{name}_{end}{labels}" for end in ("sum", "count", "bucket"))
        ):
            total, count = (new[key] - old.get(key, 0.0) for key in keys)
            lines = found.setdefault(name, [])
            if count > 0:
                mean = f"{1000 * total / count:.2f} ms" if name.endswith("_seconds") else f"{total / count:.4g}"
                lines.append(f"{name}{labels}: mean {mean}, count {count:.0f}")
    return [line for name, lines in found.items() for line in lines or [f"{name}: count 0"]]


def _parse_sums_and_counts(lines: Iterable[str]) -> dict[tuple[str, str, str], float]:
    found = {}
    for total in filter(None, map(_TOTAL.fullmatch, lines)):
        with contextlib.suppress(ValueError):
            found[total[1], total[2], total[3] or ""] = float(total[4])
    return found
