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
from bench.load import Client, Load, Seen
from bench.splitting import pd_leader, stores

PARTS = {"leader": "leader store", "follower": "follower store", "pd": "PD leader", "client": "client"}


def cost(action: str, client: Client, part: str) -> Figure:
    name = f"CPU time per {action}, 64 in flight ({client.value}): {PARTS[part]}"
    return Figure(f"cost-{action}-{client.name.lower()}-{part}", name, "µs")


@dataclass(frozen=True, slots=True)
class Parts:
    """The processes that serve one region, grouped by role."""

    leader: psutil.Process
    followers: Sequence[psutil.Process]
    pd: psutil.Process

    @classmethod
    def of(cls, members: dict[str, dict[str, Any]]) -> Parts:
        leader = asyncio.run(region_leader(members))
        followers = [row for row in stores(members) if row["name"] != leader]
        processes = [psutil.Process(row["pid"]) for row in followers]
        return cls(
            psutil.Process(members[leader]["pid"]), processes, psutil.Process(members[pd_leader(members)]["pid"])
        )

    def run(self, load: Load, action: str, results: Results) -> Seen:
        """Run the load and record each process's CPU time per operation in `results`."""
        seen, used_s = self._costed(load, action)
        for part in PARTS:
            results.add(cost(action, load.client, part), 1e6 * used_s[part] / seen.all)
        return seen

    def _costed(self, load: Load, action: str) -> tuple[Seen, Mapping[str, float]]:
        before = self._used_s()
        seen = load.run(action)
        return seen, {part: after - before[part] for part, after in self._used_s().items()} | {"client": seen.cpu_s}

    def _used_s(self) -> Mapping[str, float]:
        followers = fmean(_used_s(follower) for follower in self.followers)
        return {"leader": _used_s(self.leader), "follower": followers, "pd": _used_s(self.pd)}


def _used_s(process: psutil.Process) -> float:
    times = process.cpu_times()
    return float(times.user + times.system)
