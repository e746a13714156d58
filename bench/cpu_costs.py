"""Measure CPU time per operation in the leader store, a follower store, the PD leader and the client.

The breakdown shows which process limits throughput. Unlike wall-clock time, CPU time is reliable on a busy machine.
It is measured over the load generator's whole run and divided by the number of operations, including the warm-up.
"""

from __future__ import annotations

import asyncio
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from statistics import fmean
from typing import Any

import psutil

from bench.failover import region_leader
from bench.figures import Figure, Results
from bench.load import Client, GeneratorStats, LoadGenerator
from bench.splitting import pd_leader, stores

ROLE_LABELS = {"leader": "leader store", "follower": "follower store", "pd": "PD leader", "client": "client"}


def cpu_cost_figure(action: str, client: Client, part: str) -> Figure:
    name = f"CPU time per {action}, 64 in flight ({client.value}): {ROLE_LABELS[part]}"
    return Figure(f"cost-{action}-{client.name.lower()}-{part}", name, "µs")


@dataclass(frozen=True, slots=True)
class RegionProcesses:
    """The processes that serve one region, grouped by role."""

    leader: psutil.Process
    followers: Sequence[psutil.Process]
    pd: psutil.Process

    @classmethod
    def from_members(cls, members: dict[str, dict[str, Any]]) -> RegionProcesses:
        leader = asyncio.run(region_leader(members))
        followers = [row for row in stores(members) if row["name"] != leader]
        processes = [psutil.Process(row["pid"]) for row in followers]
        return cls(
            psutil.Process(members[leader]["pid"]), processes, psutil.Process(members[pd_leader(members)]["pid"])
        )

    def run(self, load: LoadGenerator, action: str, results: Results) -> GeneratorStats:
        """Run the load and record each process's CPU time per operation in `results`."""
        seen, used_s = self._run_and_measure_cpu(load, action)
        for part in ROLE_LABELS:
            results.add(cpu_cost_figure(action, load.client, part), 1e6 * used_s[part] / seen.total_operations)
        return seen

    def _run_and_measure_cpu(self, load: LoadGenerator, action: str) -> tuple[GeneratorStats, Mapping[str, float]]:
        before = self._cpu_seconds_by_role()
        seen = load.run(action)
        return seen, {part: after - before[part] for part, after in self._cpu_seconds_by_role().items()} | {
            "client": seen.cpu_s
        }

    def _cpu_seconds_by_role(self) -> Mapping[str, float]:
        followers = fmean(_cpu_seconds(follower) for follower in self.followers)
        return {"leader": _cpu_seconds(self.leader), "follower": followers, "pd": _cpu_seconds(self.pd)}


def _cpu_seconds(process: psutil.Process) -> float:
    times = process.cpu_times()
    return float(times.user + times.system)
