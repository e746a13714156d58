"""Parses metrics in the Prometheus text format and builds time series from successive scrapes."""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from itertools import pairwise

Series = dict[str, list[float | None]]  # series name with labels -> one value per scrape


def parse_samples(page: str, match: str) -> Iterator[tuple[str, float]]:
    for line in page.splitlines():
        if match in line and not line.startswith("#"):
            series, _, value = line.rpartition(" ")
            with suppress(ValueError):
                if abs(number := float(value)) < float("inf"):
                    yield series, number


def metric_values(page: str, name: str) -> list[float]:
    """Return the values of all series of the metric `name`."""
    return [value for series, value in parse_samples(page, name) if series.partition("{")[0] == name]


def build_time_series(pages: Sequence[str], match: str) -> Series:
    """Return a time series for each metric whose name or labels contain `match`.

    A histogram is reduced to the mean of the samples that were added since the previous scrape. It has no value just
    after a failed scrape, which is an empty page: the mean over the member's whole life would hide a recent slowdown.
    """
    found: Series = {}
    for number, page in enumerate(pages):
        for series, value in parse_samples(page, match):
            if not series.partition("{")[0].endswith("_bucket"):
                found.setdefault(series, [None] * len(pages))[number] = value
    for series in list(found):
        if (parts := re.fullmatch(r"(\w+)_sum(\{.*\})?", series)) and (
            counts := found.pop(f"{parts[1]}_count{parts[2] or ''}", None)
        ):
            totals = zip(found.pop(series), counts, strict=True)
            means = (_mean(*pair) if page else None for page, pair in zip(pages, pairwise(totals), strict=False))
            found[f"mean of {parts[1]}{parts[2] or ''}"] = [None, *means]
    return {series: values for series, values in found.items() if any(value is not None for value in values)}


def compare_members(scrapes: Mapping[str, Sequence[str]], roles: Mapping[str, object], match: str) -> dict[str, Series]:
    """Return the values of each matching series by member.

    A member whose scrapes failed is listed without values beside the others of its role, so that its silence shows.
    """
    found: dict[str, Series] = {}
    for member, pages in scrapes.items():
        for series, values in build_time_series(pages, match).items():
            found.setdefault(series, {})[member] = values
    for by_member in found.values():
        exporting_roles = {roles[member] for member in by_member}
        for member, pages in scrapes.items():
            if not all(pages) and roles[member] in exporting_roles:
                by_member.setdefault(member, [None] * len(pages))
    return found


def _mean(before: tuple[float | None, float | None], after: tuple[float | None, float | None]) -> float | None:
    """Return the mean between two (sum, count) pairs. A decreasing count is treated as a counter reset."""
    total, count = after
    if total is None or count is None:
        return None
    if before[0] is not None and before[1] is not None and count >= before[1]:
        total, count = total - before[0], count - before[1]
    return float(f"{total / count:.4g}") if count else None
