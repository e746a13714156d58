"""Pages of metrics in Prometheus' text format: the values in one, and the course of series over several."""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from contextlib import suppress
from itertools import pairwise

Series = dict[str, list[float | None]]  # by name and labels: a value for each page


def samples(page: str, match: str) -> Iterator[tuple[str, float]]:
    for line in page.splitlines():
        if match in line and not line.startswith("#"):
            series, _, value = line.rpartition(" ")
            with suppress(ValueError):
                if abs(number := float(value)) < float("inf"):
                    yield series, number


def values_of(page: str, name: str) -> list[float]:
    """Of all series of one metric."""
    return [value for series, value in samples(page, name) if series.partition("{")[0] == name]


def course_of(pages: Sequence[str], match: str) -> Series:
    """The series whose name or labels contain `match`. A histogram is the mean of what it got since the page before."""
    found: Series = {}
    for number, page in enumerate(pages):
        for series, value in samples(page, match):
            if not series.partition("{")[0].endswith("_bucket"):
                found.setdefault(series, [None] * len(pages))[number] = value
    for series in list(found):
        if (parts := re.fullmatch(r"(\w+)_sum(\{.*\})?", series)) and (
            counts := found.pop(f"{parts[1]}_count{parts[2] or ''}", None)
        ):
            totals = zip(found.pop(series), counts, strict=True)
            found[f"mean of {parts[1]}{parts[2] or ''}"] = [None, *(_mean(*pair) for pair in pairwise(totals))]
    return {series: values for series, values in found.items() if any(value is not None for value in values)}


def _mean(before: tuple[float | None, float | None], after: tuple[float | None, float | None]) -> float | None:
    """A count that fell began anew, with a restart."""
    total, count = after
    if total is None or count is None:
        return None
    if before[0] is not None and before[1] is not None and count >= before[1]:
        total, count = total - before[0], count - before[1]
    return float(f"{total / count:.4g}") if count else None
