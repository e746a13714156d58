"""Define the benchmark metrics ("figures"), collect their samples and format them as a table.

Each figure is declared once. Its `key` must never change, because saved results and the documentation refer to it. A
figure that is measured at several workload sizes gets one row per size. Higher is better for rates, and lower is
better for everything else. A figure that cannot be measured is reported as missing with a reason, never as zero.
"""

from __future__ import annotations

import statistics
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field, replace
from typing import Any


@dataclass(frozen=True, slots=True)
class Figure:
    """A benchmark metric, with optional targets for its median (`target`) and 95th percentile (`p95_target`)."""

    key: str
    name: str
    unit: str
    target: float | None = None
    is_rate: bool = False
    p95_target: float | None = None
    at: int | None = None  # workload size, if the metric is measured at several sizes

    def at_size(self, size: int) -> Figure:
        return replace(self, at=size)

    def meets_target(self, median: float, p95: float) -> bool | None:
        if self.target is None:
            return None
        is_met = median >= self.target if self.is_rate else median <= self.target
        return is_met and (self.p95_target is None or p95 <= self.p95_target)


HELP = Figure("help", "`drillyard --help`", "s", 0.20)
STATUS = Figure("status", "`drillyard status` on a healthy cluster", "s", 0.5)
UP = Figure("up", "`drillyard up`, including all six health checks", "s", 2.0, p95_target=3.0)
UP_COMMAND_CPU = Figure("up-command-cpu", "CPU time of the `up` process itself", "s")
UP_MEMBERS_CPU = Figure("up-members-cpu", "CPU time of all six members during `up`, including imports", "s")
STORE_START_CPU = Figure("alone-cpu", "CPU time to start a single store", "s")
LAG = Figure("lag", "delay between the cluster becoming healthy and `up` reporting it", "s", 0.1)
STOP = Figure("stop", "`drillyard down --delete-data` with six members", "s", 1.0)
RUN = Figure("run", "`drillyard run -- true`", "s")
RUN_RATIO = Figure("run-ratio", "`drillyard run -- true`, relative to `up` and `down` together", "x", 1.5)
TEST_CLUSTER_START = Figure("fresh", "time to create and verify a test cluster", "s", 2.0)
TEST_CLUSTER_REMOVAL = Figure("fresh-gone", "time to remove a test cluster and verify the cleanup", "s")
RESET = Figure("reset", "time to reset and verify a running cluster with 1,000 keys", "s", 0.3)
RSS = Figure("rss-idle", "memory (RSS) of the largest idle member", "MB")
PSS = Figure("pss-idle", "memory (PSS) of the largest idle member", "MB", 55.0)
PSS_IMPORTS = Figure("pss-imports", "memory (PSS) of a process that only imports the TiKV emulator", "MB")
PSS_AFTER = Figure("pss-after", "memory (PSS) of the largest member after the throughput benchmark", "MB", 90.0)
STORE_LOST = Figure("store-lost", "recovery time after the region leader is killed", "s", 2.0)
PD_ELECTED = Figure("pd-elected", "time until a new PD leader is ready after the old leader is killed", "s")
PD_LOST = Figure("pd-lost", "recovery time after the PD leader is killed", "s", 2.0)

PUTS = Figure("puts-unary", "puts, 64 in flight, unary (tikv-client)", "/s", 1500, is_rate=True)
GETS = Figure("gets-unary", "linearizable gets, 64 in flight, unary (tikv-client)", "/s", 2200, is_rate=True)
BATCH_PUTS = Figure("puts-batch", "puts, 64 in flight, BatchCommands (client-go)", "/s", 6000, is_rate=True)
BATCH_GETS = Figure(
    "gets-batch", "linearizable gets, 64 in flight, BatchCommands (client-go)", "/s", 10000, is_rate=True
)

SIMULATION = Figure(
    "simulation-three-stores",
    "`drillyard sim` speed relative to real time (3 PD members, 3 stores, default faults)",
    "x",
    300,
    is_rate=True,
)
SIMULATION_RANDOM_SIZE = Figure(
    "simulation-all-cores", "simulation speed with 3 to 5 stores, chosen at random", "x", is_rate=True
)
SIMULATION_ONE_CORE = Figure(
    "simulation", "simulation speed with 3 to 5 stores on one core (`--jobs 1`)", "x", is_rate=True
)
CHECKER = Figure("checker", "linearizability check of 100,000 operations on 1,000 keys", "s", 10.0)
CHECKER_WITH_FAILURES = Figure("checker-troubled", "linearizability check when 10% of the puts fail or time out", "s")
BANK = Figure("bank", "strict serializability check of 400 bank transactions", "s")

OUTAGE = Figure("outage", "outage reported by `kill --measure` for a region leader", "s")
OUTAGE_ERROR = Figure("disagreement", "outage measurement error, compared with an independent client", "ms", 50.0)


def startup_step_figure(what: str, label: str) -> Figure:
    """Return the metric for the time from launching `drillyard up` until a startup milestone."""
    return Figure(f"up: {what}", label, "s")


def command_figure(words: str) -> Figure:
    """Return the metric for a command's run time on a healthy cluster."""
    return Figure(f"command-{words.partition(' ')[0]}", f"`drillyard {words}`", "s")


@dataclass(slots=True)
class Results:
    """The samples collected for each metric, and the reasons for any skipped measurements."""

    samples: dict[Figure, list[float]] = field(default_factory=dict)
    missing: dict[str, str] = field(default_factory=dict)

    def add(self, figure: Figure, value: float) -> None:
        self.samples.setdefault(figure, []).append(value)

    def mark_missing(self, what: str, why: str) -> None:
        """Record that a measurement was skipped on this machine, and why."""
        self.missing[what] = why

    def rows(self) -> list[dict[str, Any]]:
        return [_summarise_samples(figure, values) for figure, values in self.samples.items()]


def percentile(values: list[float], share: float) -> float:
    """Return the nearest-rank percentile. `share` is a fraction between 0 and 1."""
    ordered = sorted(values)
    return ordered[max(0, -int(-share * len(ordered) // 1) - 1)]


def _summarise_samples(figure: Figure, values: list[float]) -> dict[str, Any]:
    median, p95 = statistics.median(values), percentile(values, 0.95)
    row: dict[str, Any] = {"key": figure.key, "figure": figure.name, "unit": figure.unit}
    if figure.at is not None:
        row["at"] = figure.at
    row |= {"median": _round_value(median), "worst": _round_value(min(values) if figure.is_rate else max(values))}
    if figure.p95_target is not None:
        row |= {"p95": _round_value(p95), "p95_target": figure.p95_target}
    return row | {
        "runs": len(values),
        "target": figure.target,
        "is_rate": figure.is_rate,
        "met": figure.meets_target(median, p95),
        "samples": [_round_value(value) for value in values],
    }


def _round_value(value: float) -> float:
    return float(f"{value:.4g}") if abs(value) < 1000 else round(value)


# ---- table formatting ----


def format_table(rows: Iterable[dict[str, Any]]) -> str:
    words = {True: "met", False: "MISSED", None: ""}
    lines = ["| figure | median | worst | runs | target | |", "| --- | ---: | ---: | ---: | ---: | --- |"]
    for row in rows:
        name = row["figure"] if "at" not in row else f"{row['figure']}: {row['at']:,}"
        cells = (
            name,
            format_median(row),
            format_value(row["worst"], row["unit"]),
            row["runs"],
            format_target(row),
            words[row["met"]],
        )
        lines.append("| " + " | ".join(str(cell) for cell in cells) + " |")
    return "\n".join(lines)


def format_median(row: Mapping[str, Any]) -> str:
    p95 = f" (p95 {format_value(row['p95'], row['unit'])})" if "p95" in row else ""
    return format_value(row["median"], row["unit"]) + p95


def format_target(row: Mapping[str, Any]) -> str:
    if row["target"] is None:
        return ""
    sign = "≥" if row["is_rate"] else "≤"
    p95 = f" (p95 {format_value(row['p95_target'], row['unit'])})" if "p95" in row else ""
    return f"{sign} {format_value(row['target'], row['unit'])}{p95}"


def format_value(value: float, unit: str) -> str:
    """Format a value with its unit, rounded to about three digits."""
    digits = 0 if abs(value) >= 100 else 1 if abs(value) >= 10 else 2
    number = f"{value:,.{digits}f}"
    return f"{number}{unit}" if unit.startswith("/") else f"{number} {unit}".rstrip()
