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
from bench.figures import Figure, Results
from bench.plan import BenchFailed
from bench.residue import CALM_S, PDS, STORES, Killer
from drillyard.api import Cluster, Yard
from drillyard.health.incidents import IncidentChange, IncidentEvent
from drillyard.health.report import ReportOutcome
from drillyard.load import LoadPlan
from drillyard.model.deployment import DEFAULT_NAME
from drillyard.runtimes.home import Home
from drillyard.runtimes.local.controls import secret_headers
from drillyard.wire.controls import LINKS

DETECTED = Figure("detected", "time to detect a killed or paused member", "s", 1.0, p95_target=2.0)
DIRECT = Figure("read-direct", "CPU time per read across all stores, 8 in flight", "µs")
RELAYED = Figure("read-relayed", "CPU time per read with a no-op network fault rule on every store connection", "µs")
LEFT = Figure("drill-residue", "fault effects left behind after cleanup", "", 0.0)

NOTICED_S = 30.0
READS = 2000
PAIRS = 3  # each pair is one load run without a network fault rule and one with it
EVERYBODY = {"pids": [], "is_inverted": True, "incoming": {}, "outgoing": {}}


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
        await _read(cluster, secret_headers(Home(home).directory(DEFAULT_NAME)), results)
        await _detect(cluster, results)
        results.add(LEFT, float(len(await asyncio.to_thread(_left, home))))
    finally:
        await yard.cluster().down(delete_data=True)


async def _read(cluster: Cluster, secret: dict[str, str], results: Results) -> None:
    """Measure CPU time per read with and without a network fault rule.

    The two cases alternate, so that background load affects them equally.
    """
    stores = [row.addresses["status"] for row in (await cluster.status()).members if row.role == "tikv"]
    for _ in range(PAIRS):
        for figure, rules in ((DIRECT, []), (RELAYED, [EVERYBODY])):
            for store in stores:
                await asyncio.to_thread(_order, store, secret, rules)
            results.add(figure, await _cpu_us(cluster))
    for store in stores:
        await asyncio.to_thread(_order, store, secret, [])


def _order(store: str, secret: dict[str, str], rules: list[dict[str, Any]]) -> None:
    body = json.dumps({"rules": rules, "ttl_s": 120.0}).encode()
    with urllib.request.urlopen(
        urllib.request.Request(f"http://{store}{LINKS}", body, secret, method="PUT"), timeout=5
    ):
        pass


async def _cpu_us(cluster: Cluster) -> float:
    """Run a read-only load and return the stores' total CPU time per read in microseconds."""
    members = (await cluster.status()).members
    stores = [psutil.Process(row.pid) for row in members if row.role == "tikv" and row.pid]
    before_s = _used_s(stores)
    async with cluster.load(LoadPlan("c", threads=8, keys=100, operations=READS)) as load:
        end = await load.end()
    if end.failed or not end.is_good:
        raise BenchFailed(f"the load failed: {end}")
    return 1e6 * (_used_s(stores) - before_s) / READS


def _used_s(processes: Iterable[psutil.Process]) -> float:
    return sum(times.user + times.system for times in (process.cpu_times() for process in processes))


async def _detect(cluster: Cluster, results: Results) -> None:
    async with contextlib.aclosing(_incidents(cluster)) as incidents:
        for kind in ("kill", "pause"):
            for member in (*STORES, *PDS):
                async with cluster.fault(kind, member) as injected:
                    opened = await _next(incidents, IncidentChange.OPENED, member)
                    assert injected.since is not None
                    results.add(DETECTED, max(0.0, opened.at - injected.since))
                await _next(incidents, IncidentChange.CLOSED, member)
                await cluster.verify(wait_s=NOTICED_S)


async def _incidents(cluster: Cluster) -> AsyncIterator[IncidentEvent]:
    async for change in cluster.watch():
        if isinstance(change, IncidentEvent):
            yield change


async def _next(incidents: AsyncIterator[IncidentEvent], change: IncidentChange, member: str) -> IncidentEvent:
    async with asyncio.timeout(NOTICED_S):
        async for event in incidents:
            if event.change is change and event.incident.finding.member == member:
                return event
    raise BenchFailed("the incident watcher stopped unexpectedly")


def _left(home: Path) -> list[str]:
    killer, over = Killer(home, random.Random(1)), time.monotonic() + CALM_S
    while (found := killer.left()) and time.monotonic() < over:
        time.sleep(0.2)
    return found
