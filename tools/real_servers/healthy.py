"""Watch a healthy cluster under load from a read-only attachment, and then freeze one of its stores."""

from __future__ import annotations

import asyncio
from collections import Counter
from contextlib import aclosing, suppress
from datetime import UTC, datetime
from pathlib import Path

import msgspec

import drillyard
from bench.saved_results import current_commit
from drillyard.api.cluster_handle import Cluster
from drillyard.api.options import ClusterKwargs
from drillyard.load import LoadPlan
from drillyard.model.deployment import Operation
from drillyard.watch.finding_tracker import FindingsUpdate

MINUTES, LOAD = 30, LoadPlan(workload="bank", rate=50)
FROZEN_STORE, FROZEN_FOR_S = "tikv1", 30


class HealthyRun(msgspec.Struct, frozen=True, kw_only=True):
    servers: str
    minutes: float
    operations_per_s: float
    surveys: int
    findings: dict[str, int]  # finding -> the number of surveys that reported it
    frozen_store: tuple[str, ...]  # the causes reported once a store has been paused
    commit: str
    date: str


async def read_versions(wanted: ClusterKwargs, home: Path) -> str:
    """Start a cluster, and return the versions that its servers report."""
    async with drillyard.cluster(home=home, **wanted) as cluster:
        pd = (await cluster.act("pd-get", path="/version"))["version"]
        tikv = (await cluster.act("pd-get", path="/stores"))["stores"][0]["store"]["version"]
    return f"PD {pd.removeprefix('v')} and TiKV {tikv.removeprefix('v')}"


async def watch_healthy_cluster(wanted: ClusterKwargs, servers: str, folder: Path) -> HealthyRun:
    async with drillyard.cluster(home=folder / "own", **wanted) as own, own.load(LOAD):
        yard = drillyard.Yard(folder / "attached")
        await yard.attach("prod", own.pd_endpoints)
        attached = yard.cluster("prod")
        try:
            updates = await _collect_updates(attached, 60 * MINUTES)
            await own.operate(Operation.PAUSE, FROZEN_STORE)
            await asyncio.sleep(FROZEN_FOR_S)
            frozen = await attached.findings()
            await own.operate(Operation.RESUME, FROZEN_STORE)
        finally:
            await attached.down()
    return HealthyRun(
        servers=servers,
        minutes=MINUTES,
        operations_per_s=LOAD.rate or 0,
        surveys=len(updates),
        findings=dict(Counter(f"{one.cause}: {one.measured}" for update in updates for one in update.findings)),
        frozen_store=tuple(finding.cause for finding in frozen),
        commit=current_commit(),
        date=f"{datetime.now(UTC):%Y-%m-%d}",
    )


async def _collect_updates(cluster: Cluster, duration_s: float) -> list[FindingsUpdate]:
    updates = []
    with suppress(TimeoutError):
        async with asyncio.timeout(duration_s), aclosing(cluster.watch_with_findings()) as changes:
            async for change in changes:
                if isinstance(change, FindingsUpdate):
                    updates.append(change)  # noqa: PERF401  # a comprehension would lose them at the timeout
    return updates


def _file_beside(results: Path) -> Path:
    return results.with_suffix(".healthy.jsonl")


def read_runs(results: Path) -> dict[str, HealthyRun]:
    """Return the recorded runs by their servers' versions. `results` is the file of the trials' records."""
    lines = _file_beside(results).read_bytes().splitlines() if _file_beside(results).exists() else []
    return {run.servers: run for run in (msgspec.json.decode(line, type=HealthyRun) for line in lines)}


def save_runs(runs: dict[str, HealthyRun], results: Path) -> None:
    _file_beside(results).write_bytes(b"".join(msgspec.json.encode(run) + b"\n" for run in runs.values()))
