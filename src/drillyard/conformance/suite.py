"""Run the conformance suite: start temporary clusters and run the jobs from `jobs` against them.

Each cluster is deleted afterwards, even if the run fails. A job whose program is not installed is reported as not
run, with installation instructions. If a cluster does not become healthy, its jobs fail. Raw and transactional jobs
use separate clusters, because they encode keys differently.
"""

from __future__ import annotations

import asyncio
import secrets
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass, replace

from drillyard.access import OperationContext
from drillyard.conformance import faults, jobs, programs
from drillyard.conformance.jobs import ConformanceJob, TargetCluster
from drillyard.conformance.programs import ProgramMissing
from drillyard.conformance.results import ConformanceCheck, ConformanceReport, ConformanceRow, format_row
from drillyard.errors import Misuse
from drillyard.health.report import Report, ReportOutcome, TimelineEntry
from drillyard.model.topology import Role, Topology
from drillyard.operations.operate import down
from drillyard.operations.up import up
from drillyard.runtimes.contract import UpRequest
from drillyard.system.waiting import run_shielded

READY_S = 60.0


@dataclass(frozen=True, slots=True)
class JobGroup:
    """A group of jobs that share one cluster.

    The jobs run sequentially, or concurrently if `has_faults` is set. `pd` names a real PD executable to use instead
    of the emulated PD.
    """

    name: str
    jobs: tuple[ConformanceJob, ...]
    tikv: int = 3
    pd: str = ""
    has_faults: bool = False


JOB_GROUPS = (
    JobGroup("raw", jobs.RAW),
    JobGroup("txn", jobs.TRANSACTIONAL),
    JobGroup("faults", jobs.UNDER_FAULTS, has_faults=True),
    JobGroup("pd-ctl", jobs.PD_CTL, tikv=4),
    JobGroup("pd81", jobs.REAL_PD_81, tikv=4, pd="pd-server-81"),
    JobGroup("pd66", jobs.REAL_PD_66, tikv=4, pd="pd-server-66"),
)
PROGRAMS = tuple(dict.fromkeys(job.program for part in JOB_GROUPS for job in part.jobs))
DURATION_S = 180.0


@dataclass(frozen=True, slots=True)
class SuiteOptions:
    """Which programs to test (case-insensitive, all by default) and how long to run them under faults."""

    programs: tuple[str, ...] = ()
    duration_s: float = DURATION_S

    def selected_programs(self) -> tuple[str, ...]:
        """Validate the options and return the canonical names of the selected programs."""
        known = {name.lower(): name for name in PROGRAMS}
        if unknown := [name for name in self.programs if name.lower() not in known]:
            raise Misuse(f"unknown program: {', '.join(unknown)}", f"choose from: {', '.join(PROGRAMS)}")
        if not self.duration_s > 0:
            raise Misuse("--duration must be above 0", f"the default is {DURATION_S:g} seconds")
        return tuple(known[name.lower()] for name in self.programs) or PROGRAMS


async def run_conformance_suite(scope: OperationContext, wanted: SuiteOptions) -> ConformanceReport:
    """Test the selected programs, skipping any that are not installed, and return the results."""
    names = wanted.selected_programs()
    began, started = scope.clock.now(), scope.clock.monotonic()
    rows: list[ConformanceRow] = []
    emulated = ""
    for part in JOB_GROUPS:
        chosen = [job for job in part.jobs if job.program in names]
        absent = {job: missing for job in chosen if (missing := await _find_missing_program(job)) is not None}
        rows += [_log_row(scope, _skipped_row(job, missing)) for job, missing in absent.items()]
        there = [job for job in chosen if job not in absent]
        if not there:
            continue
        async with _temporary_cluster(scope, part) as report:
            emulated = emulated or _emulated_version(report)
            subject = TargetCluster(scope.clock, report, wanted.duration_s)
            if part.has_faults:
                rows += await _run_under_faults(scope, subject, there)
            else:
                rows += [_log_row(scope, await _run_job(job, subject)) for job in there]
    return ConformanceReport(tuple(rows), began, emulated, scope.clock.monotonic() - started)


async def _run_under_faults(
    scope: OperationContext, subject: TargetCluster, there: Sequence[ConformanceJob]
) -> list[ConformanceRow]:
    """Run all jobs concurrently while injecting faults."""

    async def run(job: ConformanceJob) -> ConformanceRow:
        return _log_row(scope, await _run_job(job, subject))

    async def run_fault_job(_: TargetCluster) -> tuple[ConformanceCheck, ...]:
        async with scope.open_cluster(subject.report.deployment) as cluster:
            return await faults.inject_faults(cluster.without_progress(), subject.duration_s)

    async def version() -> str:
        return _emulated_version(subject.report)

    names = ", ".join(dict.fromkeys(job.program for job in there))
    cluster = ConformanceJob(
        "the cluster", f"members killed, paused and restarted while running {names}", version, run_fault_job
    )
    async with asyncio.TaskGroup() as group:
        running = [group.create_task(run(job)) for job in (cluster, *there)]
    return [task.result() for task in running]


async def _find_missing_program(job: ConformanceJob) -> ProgramMissing | None:
    """Return the error for the job's first missing requirement, or None if the job can run."""
    try:
        for name in job.needs:
            programs.require(name)
        await job.version()
    except ProgramMissing as missing:
        return missing
    return None


@asynccontextmanager
async def _temporary_cluster(scope: OperationContext, part: JobGroup) -> AsyncIterator[Report]:
    """Start a cluster for a group of jobs, and delete it when the block exits."""
    name = f"conformance-{part.name}-{secrets.token_hex(3)}"
    binary = str(programs.find_executable(part.pd)) if part.pd else None
    request = UpRequest(name=name, topology=_topology(part), pd_binary=binary, timeout_s=READY_S)
    cluster = scope.open_cluster(name)
    with scope.runtime.own_cluster(name):
        try:
            yield await up(cluster.without_progress(), request)  # keep startup progress out of the output
        finally:
            if scope.runtime.load_plan(name) is not None:
                await run_shielded(down(cluster, delete_data=True))


def _topology(part: JobGroup) -> Topology:
    """Return the cluster topology for a group of jobs.

    If the group injects faults, in-memory pessimistic locks are disabled. Faults leave such locks behind, and
    client-rust cannot resolve those locks, even on a real TiKV.
    """
    usual = Topology.of(3, part.tikv)
    config = {"pessimistic-txn.in-memory": False} if part.has_faults else {}
    return Topology(
        tuple(replace(member, config=config) if member.role is Role.TIKV else member for member in usual.members)
    )


async def _run_job(job: ConformanceJob, subject: TargetCluster) -> ConformanceRow:
    version = await job.version()
    problem = subject.report.trouble
    if subject.report.ending is not ReportOutcome.OK and problem is not None:
        checks: tuple[ConformanceCheck, ...] = (ConformanceCheck("all health checks pass", False, problem.text),)
    else:
        checks = await job.run(subject)
    return ConformanceRow(job.program, version, job.area, checks)


def _skipped_row(job: ConformanceJob, missing: ProgramMissing) -> ConformanceRow:
    return ConformanceRow(job.program, "", job.area, not_run=str(missing), mend=missing.fix)


def _log_row(scope: OperationContext, row: ConformanceRow) -> ConformanceRow:
    for line in format_row(row):
        scope.listener.hear(TimelineEntry(scope.clock.now(), line))
    return row


def _emulated_version(report: Report) -> str:
    """Return the version that the emulated members report."""
    return next((row.version for row in report.members if row.kind == "emulated" and row.version), "")
