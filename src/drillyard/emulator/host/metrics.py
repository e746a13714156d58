"""A member's metrics, rendered in the Prometheus text format.

This module provides labelled counters, gauges and histograms, plus the standard `process_*` metrics. Register each
metric once at startup; a duplicate or invalid name raises ValueError. On hot paths, cache the child metric that
`labels` returns. Other threads may only do plain increments.
"""

from __future__ import annotations

import contextlib
import math
import os
import re
import resource
import sys
import time
from bisect import bisect_left
from collections.abc import Callable, Sequence
from functools import lru_cache
from itertools import accumulate
from pathlib import Path
from typing import Generic, TypeVar

from drillyard.emulator.host import standard_host
from drillyard.system import environment

CONTENT_TYPE = "text/plain; version=0.0.4; charset=utf-8"
LATENCY_BUCKETS = (
    0.0005,
    0.001,
    0.002,
    0.004,
    0.008,
    0.016,
    0.032,
    0.064,
    0.128,
    0.256,
    0.512,
    1.024,
    2.048,
    4.096,
    8.192,
)
_NAME = re.compile(r"[a-zA-Z_:][a-zA-Z0-9_:]*")
_STARTED_AT = time.time()


class Counter:
    """A metric whose value only increases."""

    kind = "counter"

    def __init__(self) -> None:
        self.value = 0.0

    def inc(self, by: float = 1.0) -> None:
        self.value += by

    def render(self, template: str) -> str:
        return template % _format_number(self.value)


class Gauge:
    """A metric whose value can go up and down. Use `read_from` to compute the value on each scrape."""

    kind = "gauge"

    def __init__(self) -> None:
        self.value = 0.0
        self._read: Callable[[], float] | None = None

    def set(self, value: float) -> None:
        self.value = value

    def inc(self, by: float = 1.0) -> None:
        self.value += by

    def dec(self, by: float = 1.0) -> None:
        self.value -= by

    def read_from(self, read: Callable[[], float]) -> None:
        self._read = read

    def render(self, template: str) -> str:
        return template % _format_number(self.value if self._read is None else self._read())


class Histogram:
    """A metric that counts observations in buckets."""

    kind = "histogram"

    def __init__(self, bounds: Sequence[float]) -> None:
        self.bounds = bounds
        self._counts = [0] * (len(bounds) + 1)
        self._sum = 0.0
        self._rendered = ""  # cached until the next observation

    @property
    def count(self) -> int:
        return sum(self._counts)

    def observe(self, value: float, times: int = 1) -> None:
        self._counts[bisect_left(self.bounds, value)] += times
        self._sum += value * times
        self._rendered = ""

    def render(self, template: str) -> str:
        if not self._rendered:
            self._rendered = template % (*accumulate(self._counts), _format_number(self._sum), sum(self._counts))
        return self._rendered


Metric = TypeVar("Metric", Counter, Gauge, Histogram)


class MetricFamily(Generic[Metric]):
    """A named metric with one child for each combination of label values."""

    def __init__(self, name: str, about: str, labels: Sequence[str], make: Callable[[], Metric]) -> None:
        self._name = name
        about = about.replace("\\", "\\\\").replace("\n", "\\n")
        self._header = f"# HELP {name} {about}\n# TYPE {name} {make().kind}\n"
        self._labels = tuple(labels)
        self._make: Callable[[], Metric] = make
        self._children: dict[tuple[str, ...], tuple[Metric, str]] = {}  # label values -> (child, template)

    def labels(self, *values: object) -> Metric:
        key = tuple(map(str, values))
        if len(key) != len(self._labels):
            raise ValueError(f"{self._name} has the labels {self._labels}, but got {len(key)} values")
        if key not in self._children:
            child = self._make()
            bounds = tuple(child.bounds) if isinstance(child, Histogram) else None
            self._children[key] = child, _build_template(self._name, self._labels, key, bounds)
        return self._children[key][0]

    def clear(self) -> None:
        """Remove all children, for example to drop leader-only gauges after losing leadership."""
        self._children.clear()

    def render_into(self, parts: list[str]) -> None:
        if self._children:
            parts.append(self._header)
            for child, template in self._children.values():
                parts.append(child.render(template))


@lru_cache(maxsize=2048)  # some families are cleared and refilled for every scrape
def _build_template(
    name: str, labels: tuple[str, ...], values: tuple[str, ...], bounds: tuple[float, ...] | None
) -> str:
    """Return the lines of one metric, with `%s` in place of each value. `bounds` is None except for a histogram."""
    pairs = [f'{label}="{_escape_label_value(value)}"' for label, value in zip(labels, values, strict=True)]

    def line(suffix: str, *more_pairs: str) -> str:
        inside = ",".join((*pairs, *more_pairs)).replace("%", "%%")
        return f"{name}{suffix}{{{inside}}} %s\n" if inside else f"{name}{suffix} %s\n"

    if bounds is None:
        return line("")
    buckets = (line("_bucket", f'le="{_format_number(bound)}"') for bound in (*bounds, math.inf))
    return "".join((*buckets, line("_sum"), line("_count")))


class Registry:
    """All metrics of one member."""

    def __init__(self) -> None:
        self._families: dict[str, MetricFamily[Counter] | MetricFamily[Gauge] | MetricFamily[Histogram]] = {}
        self._render_callbacks: list[Callable[[], None]] = []
        self._add_process_metrics()

    def counter(self, name: str, about: str, labels: Sequence[str] = ()) -> MetricFamily[Counter]:
        return self._add(MetricFamily(name, about, labels, Counter))

    def gauge(self, name: str, about: str, labels: Sequence[str] = ()) -> MetricFamily[Gauge]:
        return self._add(MetricFamily(name, about, labels, Gauge))

    def histogram(
        self, name: str, about: str, labels: Sequence[str] = (), bounds: Sequence[float] = LATENCY_BUCKETS
    ) -> MetricFamily[Histogram]:
        return self._add(MetricFamily(name, about, labels, lambda: Histogram(bounds)))

    def before_render(self, update: Callable[[], None]) -> None:
        """Register a callback that runs before each scrape."""
        self._render_callbacks.append(update)

    def render(self) -> bytes:
        for update in self._render_callbacks:
            update()
        parts: list[str] = []
        for family in self._families.values():
            family.render_into(parts)
        return "".join(parts).encode()

    def _add(self, family: AnyFamily) -> AnyFamily:
        name = family._name
        if _NAME.fullmatch(name) is None:
            raise ValueError(f"{name!r} is not a valid metric name")
        if name in self._families:
            raise ValueError(f"metric {name} already exists")
        self._families[name] = family
        return family

    def _add_process_metrics(self) -> None:
        start = self.gauge("process_start_time_seconds", "Start time of the process since unix epoch in seconds.")
        if environment.current().is_virtual:
            start.labels().set(environment.now())
            return
        start.labels().set(_process_start_time())
        resident = self.gauge("process_resident_memory_bytes", "Resident memory size in bytes.").labels()
        resident.read_from(resident_memory)
        cpu = self.counter("process_cpu_seconds_total", "Total user and system CPU time spent in seconds.").labels()
        files = self.gauge("process_open_fds", "Number of open file descriptors.").labels()
        limit = self.gauge("process_max_fds", "Maximum number of open file descriptors.").labels()

        def update() -> None:
            usage = resource.getrusage(resource.RUSAGE_SELF)
            cpu.value = usage.ru_utime + usage.ru_stime
            files.set(_count_open_files())
            limit.set(
                standard_host.OPEN_FILES if standard_host.is_active() else resource.getrlimit(resource.RLIMIT_NOFILE)[0]
            )

        self.before_render(update)


AnyFamily = TypeVar("AnyFamily", MetricFamily[Counter], MetricFamily[Gauge], MetricFamily[Histogram])


def memory_quota() -> int:
    """Return the memory available to this process in bytes: physical RAM, or the cgroup limit if that is lower."""
    if standard_host.is_active():
        return standard_host.MEMORY_BYTES
    quota = os.sysconf("SC_PAGE_SIZE") * os.sysconf("SC_PHYS_PAGES")
    with contextlib.suppress(OSError, ValueError):  # the file is missing, or contains "max" (no limit)
        quota = min(quota, int(Path("/sys/fs/cgroup/memory.max").read_text()))
    return quota


def cpu_count() -> int:
    return standard_host.CPUS if standard_host.is_active() else os.cpu_count() or 1


def resident_memory() -> int:
    """Return this process's resident set size in bytes."""
    try:
        return int(Path("/proc/self/statm").read_text().split()[1]) * resource.getpagesize()
    except OSError:  # not Linux: fall back to the peak RSS
        peak = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss
        return peak if sys.platform == "darwin" else peak * 1024


def _process_start_time() -> float:
    try:
        ticks = int(Path("/proc/self/stat").read_text().rpartition(")")[2].split()[19])
        booted = time.time() - float(Path("/proc/uptime").read_text().split()[0])
        return booted + ticks / os.sysconf("SC_CLK_TCK")
    except (OSError, ValueError):
        return _STARTED_AT


def _count_open_files() -> int:
    try:
        return sum(1 for _ in Path("/dev/fd").iterdir()) - 1
    except OSError:
        return 0


def _format_number(value: float) -> str:
    if -1e15 < value < 1e15 and value == (whole := int(value)):
        return str(whole)
    if math.isnan(value):
        return "NaN"
    if math.isinf(value):
        return "+Inf" if value > 0 else "-Inf"
    return repr(float(value))


def _escape_label_value(text: str) -> str:
    return text.replace("\\", "\\\\").replace("\n", "\\n").replace('"', '\\"')
