"""Turns the recorded scrapes of the members' metrics into one line per member."""

from __future__ import annotations

import asyncio
import re
from collections import defaultdict
from collections.abc import Sequence
from functools import lru_cache
from itertools import pairwise
from pathlib import Path
from typing import Any

from drillyard.access import ClusterAccess
from drillyard.health.metric_scrapes import parse_samples
from drillyard.model.member import DeployedMember
from drillyard.watch import metric_history

MAX_POINTS = 60
Samples = dict[str, dict[str, float]]  # suffix ("", "_sum" or "_count") -> labels -> value
Points = list[tuple[int, float | None]]


async def list_metrics(cluster: ClusterAccess, members: Sequence[DeployedMember]) -> dict[str, str]:
    """Return the description of each metric in the members' latest scrapes."""
    files = [path for one in members for path in metric_history.select_scrapes(cluster, one.name, 60, 1)]
    pages = await asyncio.to_thread(lambda: [metric_history.read_scrape(path) or "" for path in files])
    return dict(sorted(found for page in pages for found in re.findall(r"^# HELP (\S+) ?(.*)", page, re.MULTILINE)))


async def read_metric(
    cluster: ClusterAccess, members: Sequence[DeployedMember], name: str, labels: str, last_s: float
) -> dict[str, Any]:
    """Return the metric's lines, each the sum of the member's series whose labels contain `labels`."""
    files = {one.name: metric_history.select_scrapes(cluster, one.name, last_s, MAX_POINTS) for one in members}
    return await asyncio.to_thread(_build_lines, files, name, labels)


def _build_lines(files: dict[str, list[Path]], name: str, labels: str) -> dict[str, Any]:
    kind, known_labels, lines = "", set[str](), []
    for member, paths in files.items():
        scrapes = [(int(path.name), *_parse_scrape(path, name)) for path in paths]
        if own_kind := next((found for _, found, _ in scrapes if found), ""):
            kind = own_kind
            known_labels.update(one for _, _, samples in scrapes for series in samples.values() for one in series)
            lines.append({"name": member, **to_points(kind, [(at, samples) for at, _, samples in scrapes], labels)})
    return {"kind": kind, "labels": sorted(known_labels - {""}), "lines": lines}


@lru_cache(maxsize=20_000)
def _parse_scrape(path: Path, name: str) -> tuple[str, Samples]:
    """Return the metric's type and samples. A scrape never changes, and a real store's has about a megabyte."""
    section = (metric_history.read_scrape(path) or "").partition(f"# TYPE {name} ")[2].partition("\n#")[0]
    samples: Samples = defaultdict(dict)
    for series, value in parse_samples(section, name):
        suffix, _, labels = series.removeprefix(name).removesuffix("}").partition("{")
        if suffix != "_bucket":
            samples[suffix][labels] = value
    return section.partition("\n")[0], dict(samples)


def to_points(kind: str, scrapes: Sequence[tuple[int, Samples]], labels: str) -> dict[str, Points]:
    """Return a gauge's `value`, a counter's `rate` per second, or a histogram's mean `value` and its `rate`."""

    def totals(suffix: str) -> Points:
        return [
            (at, sum(value for own, value in samples[suffix].items() if labels in own) if suffix in samples else None)
            for at, samples in scrapes
        ]

    if kind == "counter":
        return {"rate": _rates(totals(""))}
    if kind not in ("histogram", "summary"):
        return {"value": totals("")}
    counts = _rates(totals("_count"))
    pairs = zip(_rates(totals("_sum")), counts, strict=True)
    return {
        "value": [(at, total / n if n and total is not None else None) for (at, total), (_, n) in pairs],
        "rate": counts,
    }


def _rates(totals: Points) -> Points:
    """A total that fell was reset by a restart, and has counted from zero since."""
    return [
        (at, None if old is None or new is None else (new - old if new >= old else new) / (at - before))
        for (before, old), (at, new) in pairwise(totals)
    ]
