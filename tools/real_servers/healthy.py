"""Watch a healthy cluster under load from a read-only attachment, and then freeze one of its stores."""

from __future__ import annotations

import asyncio
import tempfile
import time
from collections import Counter
from contextlib import aclosing
from datetime import UTC, datetime
from pathlib import Path

import msgspec

import drillyard
from bench.saved_results import current_commit
from drillyard.access import OperationContext
from drillyard.api.cluster_handle import Cluster
from drillyard.api.options import ClusterKwargs
from drillyard.health.incidents import IncidentEvent
from drillyard.load import LoadPlan
from drillyard.model.deployment import Operation
from drillyard.watch.finding_tracker import FindingsUpdate
from tools.diagnosis_accuracy.surveys import attach_read_only

MINUTES, LOAD = 30, LoadPlan(workload="bank", rate=50)
FROZEN_STORE, FROZEN_FOR_S = "tikv1", 30


class HealthyRun(msgspec.Struct, frozen=True, kw_only=True):
    servers: str
    runtime: str
    minutes: float
    operations_per_s: float  # successful ones, as measured
    failed_operations: int
    surveys: int
    findings: dict[str, int]  # cause -> the number of surveys that reported it
    incidents: tuple[str, ...]
    frozen_store: tuple[str, ...]  # the causes reported once a store has been paused
    commit: str
    date: str

    @property
    def key(self) -> tuple[str, str]:
        return self.servers, self.runtime

    @property
    def is_as_expected(self) -> bool:
        was_watched = self.surveys >= self.minutes and self.operations_per_s > 0
        return was_watched and not self.findings and self.frozen_store == ("store-down",)


async def read_versions(wanted: ClusterKwargs, home: Path) -> str:
    """Start a cluster, and return the versions that its servers report."""
    async with drillyard.cluster(home=home, **wanted) as cluster:
        pd = (await cluster.act("pd-get", path="/version"))["version"]
        tikv = (await cluster.act("pd-get", path="/stores"))["stores"][0]["store"]["version"]
    return f"PD {pd.removeprefix('v')} and TiKV {tikv.removeprefix('v')}"


async def watch_healthy_cluster(wanted: ClusterKwargs, servers: str, files: Path) -> HealthyRun:
    folder = Path(tempfile.mkdtemp(prefix="healthy-", dir=files))
    async with (
        drillyard.cluster(home=folder / "own", **wanted) as own,
        OperationContext.for_home(folder / "own").open_cluster(own.name) as own_access,
        OperationContext.for_home(folder / "attached").open_cluster("prod") as attached_access,
    ):
        await attach_read_only(own_access, attached_access)
        attached = drillyard.Yard(folder / "attached").cluster("prod")
        async with own.load(LOAD) as load:
            await load.ready()
            updates, incidents = await _watch(attached, 60 * MINUTES)
            result = await load.stop()
        frozen = await _survey_with_frozen_store(own, attached)
    return HealthyRun(
        servers=servers,
        runtime=str(wanted["runtime"]),
        minutes=MINUTES,
        operations_per_s=round(result.operations / result.seconds, 1),
        failed_operations=result.failed,
        surveys=len(updates),
        findings=dict(Counter(cause for update in updates for cause in {one.cause for one in update.findings})),
        incidents=tuple(sorted(incidents)),
        frozen_store=frozen,
        commit=current_commit(),
        date=f"{datetime.now(UTC):%Y-%m-%d}",
    )


async def _watch(cluster: Cluster, duration_s: float) -> tuple[list[FindingsUpdate], set[str]]:
    """Return the result of each survey, and the keys of all incidents. Findings are also printed as they occur."""
    updates, incidents, deadline = [], set(), time.monotonic() + duration_s
    async with aclosing(cluster.watch_with_findings()) as changes:
        async for change in changes:
            if isinstance(change, IncidentEvent):
                incidents.add(change.incident.key)
            elif isinstance(change, FindingsUpdate):
                updates.append(change)
                for finding in change.findings:
                    print(f"survey {len(updates)}: {finding.cause}: {finding.measured}", flush=True)
            if time.monotonic() >= deadline:
                break
    return updates, incidents


async def _survey_with_frozen_store(own: Cluster, attached: Cluster) -> tuple[str, ...]:
    async with own.load(LOAD) as load:
        await load.ready()
        await own.operate(Operation.PAUSE, FROZEN_STORE)
        await asyncio.sleep(FROZEN_FOR_S)
        findings = await attached.findings()
        await own.operate(Operation.RESUME, FROZEN_STORE)
    return tuple(finding.cause for finding in findings)


def _file_beside(results: Path) -> Path:
    return results.with_suffix(".healthy.jsonl")


def read_runs(results: Path) -> dict[tuple[str, str], HealthyRun]:
    """Return the recorded runs by their keys. `results` is the file of the trials' records."""
    lines = _file_beside(results).read_bytes().splitlines() if _file_beside(results).exists() else []
    return {run.key: run for run in (msgspec.json.decode(line, type=HealthyRun) for line in lines)}


def save_runs(runs: dict[tuple[str, str], HealthyRun], results: Path) -> None:
    _file_beside(results).write_bytes(b"".join(msgspec.json.encode(run) + b"\n" for run in runs.values()))
