"""Benchmark fault detection time, network fault overhead, fault cleanup and the cost of a trial."""

from __future__ import annotations

import asyncio
import contextlib
import json
import random
import tempfile
import time
import urllib.request
from collections.abc import AsyncIterator, Iterable
from pathlib import Path
from typing import Any

import psutil

from bench import trials
from bench.fault_cleanup import CLEANUP_TIMEOUT_S, PDS, STORES, CleanupStressTest
from bench.figures import Figure, Results
from bench.plan import BenchFailed
from drillyard.api import Cluster, Yard
from drillyard.health.incidents import IncidentChange, IncidentEvent
from drillyard.health.report import ReportOutcome
from drillyard.load import LoadPlan
from drillyard.model.deployment import DEFAULT_NAME
from drillyard.runtimes.home import Home
from drillyard.runtimes.local.controls import secret_headers
from drillyard.wire.controls import LINKS

DETECTION_TIME = Figure("detected", "time to detect a killed or paused member", "s", 1.0, p95_target=2.0)
DIRECT_READ_CPU = Figure("read-direct", "CPU time per read across all stores, 8 in flight", "µs")
RELAYED_READ_CPU = Figure(
    "read-relayed", "CPU time per read with a no-op network fault rule on every store connection", "µs"
)
LEFTOVERS = Figure("drill-residue", "fault effects left behind after cleanup", "", 0.0)

DETECTION_TIMEOUT_S = 30.0
READS = 2000
PAIRS = 3  # each pair is one load run without a network fault rule and one with it
NO_OP_RULE = {"pids": [], "is_inverted": True, "incoming": {}, "outgoing": {}}


def measure(results: Results) -> None:
    with tempfile.TemporaryDirectory(prefix="drillyard-bench-") as home:
        asyncio.run(_measure(Path(home), results))
    trials.measure(results)


async def _measure(home: Path, results: Results) -> None:
    yard = Yard(home)
    try:
        report = await yard.up()
        if report.ending is not ReportOutcome.OK:
            raise BenchFailed(f"the cluster did not become ready: {report.trouble}")
        cluster = yard.cluster()
        await _measure_rule_overhead(cluster, secret_headers(Home(home).directory(DEFAULT_NAME)), results)
        await _measure_detection(cluster, results)
        results.add(LEFTOVERS, float(len(await asyncio.to_thread(_find_leftovers, home))))
    finally:
        await yard.cluster().down(delete_data=True)


async def _measure_rule_overhead(cluster: Cluster, secret: dict[str, str], results: Results) -> None:
    """Measure CPU time per read with and without a network fault rule.

    The two cases alternate, so that background load affects them equally.
    """
    stores = [row.addresses["status"] for row in (await cluster.status()).members if row.role == "tikv"]
    for _ in range(PAIRS):
        for figure, rules in ((DIRECT_READ_CPU, []), (RELAYED_READ_CPU, [NO_OP_RULE])):
            for store in stores:
                await asyncio.to_thread(_set_link_rules, store, secret, rules)
            results.add(figure, await _cpu_us_per_read(cluster))
    for store in stores:
        await asyncio.to_thread(_set_link_rules, store, secret, [])


def _set_link_rules(store: str, secret: dict[str, str], rules: list[dict[str, Any]]) -> None:
    body = json.dumps({"rules": rules, "ttl_s": 120.0}).encode()
    with urllib.request.urlopen(
        urllib.request.Request(f"http://{store}{LINKS}", body, secret, method="PUT"), timeout=5
    ):
        pass


async def _cpu_us_per_read(cluster: Cluster) -> float:
    """Run a read-only load and return the stores' total CPU time per read in microseconds."""
    members = (await cluster.status()).members
    stores = [psutil.Process(row.pid) for row in members if row.role == "tikv" and row.pid]
    before_s = _cpu_seconds(stores)
    async with cluster.load(LoadPlan("c", threads=8, keys=100, operations=READS)) as load:
        end = await load.end()
    if end.failed or not end.is_good:
        raise BenchFailed(f"the load failed: {end}")
    return 1e6 * (_cpu_seconds(stores) - before_s) / READS


def _cpu_seconds(processes: Iterable[psutil.Process]) -> float:
    return sum(times.user + times.system for times in (process.cpu_times() for process in processes))


async def _measure_detection(cluster: Cluster, results: Results) -> None:
    async with contextlib.aclosing(_incidents(cluster)) as incidents:
        for kind in ("kill", "pause"):
            for member in (*STORES, *PDS):
                async with cluster.fault(kind, member) as injected:
                    opened = await _wait_for_incident(incidents, IncidentChange.OPENED, member)
                    assert injected.since is not None
                    results.add(DETECTION_TIME, max(0.0, opened.at - injected.since))
                await _wait_for_incident(incidents, IncidentChange.CLOSED, member)
                await cluster.verify(wait_s=DETECTION_TIMEOUT_S)


async def _incidents(cluster: Cluster) -> AsyncIterator[IncidentEvent]:
    async for change in cluster.watch():
        if isinstance(change, IncidentEvent):
            yield change


async def _wait_for_incident(
    incidents: AsyncIterator[IncidentEvent], change: IncidentChange, member: str
) -> IncidentEvent:
    async with asyncio.timeout(DETECTION_TIMEOUT_S):
        async for event in incidents:
            if event.change is change and event.incident.finding.member == member:
                return event
    raise BenchFailed("the incident watcher stopped unexpectedly")


def _find_leftovers(home: Path) -> list[str]:
    killer, over = CleanupStressTest(home, random.Random(1)), time.monotonic() + CLEANUP_TIMEOUT_S
    while (found := killer.find_leftovers()) and time.monotonic() < over:
        time.sleep(0.2)
    return found
