"""Check the accuracy of `drillyard kill --measure` against an independent client."""

from __future__ import annotations

import asyncio

from bench import figures
from bench.deployment import BenchCluster, pd_addresses, running_cluster
from bench.failover import region_leader
from bench.figures import Results
from bench.independent import IndependentClient
from bench.plan import BenchFailed

KILLS = 10


def measure(results: Results) -> None:
    with running_cluster() as deployment:
        _compare(deployment, results)


def _compare(deployment: BenchCluster, results: Results) -> None:
    """Kill the region leader repeatedly and compare the outages measured by Drillyard and the independent client."""
    endpoints = pd_addresses(deployment.members())
    outages = []
    with IndependentClient(endpoints) as witness:
        for _ in range(KILLS):
            leader = asyncio.run(region_leader(deployment.members()))
            outages.append(deployment.run("kill", leader, "--measure").document["outage"])
            deployment.run("start", leader)
            deployment.run("verify", "--wait")
    for outage in outages:
        (region,) = outage["regions"]
        if region["outage_s"] is None or region["lost"] != 0:
            raise BenchFailed(f"expected an outage with no lost writes after killing the leader, got {region}")
        seen_s = witness.longest_gap_s(outage["asked_at"], outage["done_at"] + outage["watched_s"])
        results.add(figures.OUTAGE, region["outage_s"])
        results.add(figures.OUTAGE_ERROR, 1000 * abs(region["outage_s"] - seen_s))
