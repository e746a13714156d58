"""Summarises an incident's impact on clients during a given period.

There are two inputs: the interruptions of Drillyard's probe writes, and the workload's statistics for each second. An
interruption counts if any part of it falls within the period. Overlapping interruptions count once. Failed operations
and latencies are reported only if a workload was running.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import dataclass

from drillyard.health.outage import ServiceGap

SLOW_MS = 500.0  # the summary mentions latencies above this threshold


@dataclass(frozen=True, slots=True)
class LoadSecond:
    """One second of statistics for one or more workloads. The latencies are None if no operation succeeded."""

    at: float
    operations: int
    failed: int
    p50_ms: float | None = None
    p99_ms: float | None = None


@dataclass(frozen=True, slots=True)
class ClientImpact:
    """The impact on clients during a period.

    `away_s` is how long some keys were unwritable. `failed` counts failed workload operations, and `slowest_ms` is
    the highest p99 latency in any second. `failed` and `slowest_ms` are None if no workload was running.
    """

    away_s: float = 0.0
    is_over: bool = True
    failed: int | None = None
    slowest_ms: float | None = None

    @property
    def text(self) -> str:
        return " ".join(filter(None, (self._write_summary, self.workload_summary)))

    @property
    def _write_summary(self) -> str:
        if not self.is_over:
            return f"Clients have been unable to write to some keys for {self.away_s:.1f} s."
        if self.away_s:
            return f"Clients could not write to some keys for {self.away_s:.1f} s."
        return "Probe writes were not interrupted."

    @property
    def workload_summary(self) -> str:
        if self.failed is None:
            return ""
        failed = f"{self.failed:,} operations" if self.failed != 1 else "1 operation"
        text = f"{failed} in the workload failed" if self.failed else "No workload operations failed"
        is_slow = self.slowest_ms is not None and self.slowest_ms > SLOW_MS
        return f"{text}; the slowest took {(self.slowest_ms or 0) / 1000:.1f} s." if is_slow else f"{text}."


def compute_impact(begins: float, ends: float, gaps: Iterable[ServiceGap], load: Sequence[LoadSecond]) -> ClientImpact:
    """Return the impact on clients between `begins` and `ends`, including interruptions that are still ongoing."""
    inside = [gap for gap in gaps if gap.begins <= ends and (gap.ends is None or gap.ends >= begins)]
    spans = sorted((gap.begins, gap.begins + gap.length_s) for gap in inside)
    away_s, reached = 0.0, 0.0
    for start, end in spans:
        away_s += max(0.0, end - max(start, reached))
        reached = max(reached, end)
    # each sample covers the second before its timestamp
    seconds = [second for second in load if begins <= second.at <= ends + 1]
    slowest = [second.p99_ms for second in seconds if second.p99_ms is not None]
    return ClientImpact(
        away_s,
        is_over=all(gap.ends is not None for gap in inside),
        failed=sum(second.failed for second in seconds) if seconds else None,
        slowest_ms=max(slowest, default=None),
    )
