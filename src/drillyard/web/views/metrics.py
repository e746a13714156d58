"""Turns the recorded scrapes of the members' metrics into one line per member."""

from __future__ import annotations

import asyncio
import math
import re
from collections import defaultdict
from collections.abc import Mapping, Sequence
from functools import lru_cache
from itertools import pairwise
from pathlib import Path
from typing import Any

from drillyard.access import ClusterAccess
from drillyard.health.metric_scrapes import parse_samples
from drillyard.model.member import DeployedMember
from drillyard.watch import metric_history

GAP_S = metric_history.MIN_PERIOD_S  # if two scrapes are further apart, nothing was recording
_BUCKET_BOUND = re.compile(r',?\ble="([-+]?[\d.]+(?:e[-+]?\d+)?|\+Inf)"')
# suffix ("", "_sum" or "_count") -> labels -> value, and "_bucket" -> upper bound -> count
Samples = dict[str, dict[str, float]]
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
    last_s += 2 * metric_history.SCRAPE_INTERVAL_S  # for the rate at the chart's left edge
    most = metric_history.MAX_SCRAPES  # skipping scrapes would hide the failed ones
    files = {one.name: metric_history.select_scrapes(cluster, one.name, last_s, most) for one in members}
    return await asyncio.to_thread(_build_lines, files, name, labels)


def _build_lines(files: dict[str, list[Path]], name: str, labels: str) -> dict[str, Any]:
    kind, known_labels, lines = "", set[str](), []
    for member, paths in files.items():
        scrapes = [(int(path.name), *_parse_scrape(path, name, labels)) for path in paths]
        if own_kind := next((found for _, found, _ in scrapes if found), ""):
            kind = own_kind
            known_labels.update(one for _, _, samples in scrapes for one in samples.get("_count", samples.get("", ())))
            lines.append({"name": member, **to_points(kind, [(at, samples) for at, _, samples in scrapes], labels)})
    return {"kind": kind, "labels": sorted(known_labels - {""}), "lines": lines, "gap_s": GAP_S}


@lru_cache(maxsize=20_000)
def _parse_scrape(path: Path, name: str, labels: str) -> tuple[str, Samples]:
    """A scrape never changes, and a real store's has about a megabyte."""
    return parse_metric(metric_history.read_scrape(path) or "", name, labels)


def parse_metric(page: str, name: str, labels: str) -> tuple[str, Samples]:
    """Return the metric's type and samples. To save memory, the buckets of the series with `labels` are added up."""
    section = page.partition(f"# TYPE {name} ")[2].partition("\n#")[0]
    samples: Samples = defaultdict(dict)
    for series, value in parse_samples(section, name):
        suffix, _, own = series.removeprefix(name).removesuffix("}").partition("{")
        if suffix != "_bucket":
            samples[suffix][own] = value
        elif (bound := _BUCKET_BOUND.search(own)) and labels in own.replace(bound[0], ""):
            samples[suffix][bound[1]] = samples[suffix].get(bound[1], 0.0) + value
    return section.partition("\n")[0], dict(samples)


def to_points(kind: str, scrapes: Sequence[tuple[int, Samples]], labels: str) -> dict[str, Points]:
    """Return a gauge's `value`, a counter's `rate` per second, or a histogram's mean `value`, `p99` and `rate`."""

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
    } | ({"p99": _p99_points(scrapes)} if kind == "histogram" else {})


def _p99_points(scrapes: Sequence[tuple[int, Samples]]) -> Points:
    points: Points = []
    for (before, earlier), (at, later) in pairwise(scrapes):
        old, new = earlier.get("_bucket", {}), later.get("_bucket", {})
        was_reset = any(new.get(bound, 0.0) < count for bound, count in old.items())
        added = {float(bound): count - (0.0 if was_reset else old.get(bound, 0.0)) for bound, count in new.items()}
        points.append((at, _quantile(0.99, added) if old and at - before <= GAP_S else None))
    return points


def _quantile(share: float, buckets: Mapping[float, float]) -> float | None:
    """Estimate a quantile from cumulative buckets, by interpolating as Prometheus's `histogram_quantile` does."""
    rank, lower, below = share * max(buckets.values(), default=0.0), 0.0, 0.0
    for bound, count in sorted(buckets.items()) if rank else ():
        if count >= rank:
            return lower if math.isinf(bound) else lower + (bound - lower) * (rank - below) / (count - below)
        lower, below = bound, count
    return None


def _rates(totals: Points) -> Points:
    """A total that fell was reset by a restart, and has counted from zero since."""
    return [
        (at, None)
        if old is None or new is None or at - before > GAP_S
        else (at, (new - old if new >= old else new) / (at - before))
        for (before, old), (at, new) in pairwise(totals)
    ]
