"""The `up`, `verify` and `diagnose` commands: start a cluster and run its health checks.

`up` starts the cluster if necessary and waits until all checks pass. `verify` either checks once or waits for the
checks to pass. `diagnose` checks once and always saves an evidence bundle.

The runtime may defer starting some members, and this module starts them once PD serves timestamps. If a member exits
while a command is waiting, the command fails immediately, even if the member is restarted automatically. The
exception is a TiKV that exits because it requested a timestamp before PD was ready. Such a TiKV is restarted once.

If a command fails or is interrupted while waiting, it saves an evidence bundle and leaves the members running for
inspection.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Callable
from dataclasses import dataclass, replace
from functools import partial
from typing import TYPE_CHECKING

from drillyard.access import ClusterAccess
from drillyard.errors import DrillyardError, Misuse, RuntimeRefusal, WrongState
from drillyard.evidence import save as evidence
from drillyard.health.causes import exit_diagnosis
from drillyard.health.causes.exit_rules import TIMESTAMP_RACE
from drillyard.health.checks import CheckStatus, HealthCheck
from drillyard.health.exits import ExitedMember
from drillyard.health.findings.finding import ClusterFinding
from drillyard.health.report import (
    ClusterStatus,
    Diagnosis,
    Problem,
    Report,
    ReportOutcome,
    SavedEvidence,
    TimelineEntry,
    build_report,
)
from drillyard.model.deployment import Deployment, Operation, format_name_option
from drillyard.model.member import DeployedMember
from drillyard.model.observation import Probe
from drillyard.model.topology import Role
from drillyard.operations import hosts_file
from drillyard.operations.explain_failure import explain, fetch_log_tails, format_member_states, has_exited
from drillyard.runtimes.contract import StoredPlan, UpRequest
from drillyard.runtimes.dispatch import RuntimeDispatcher
from drillyard.system.waiting import Deadline, run_shielded

if TYPE_CHECKING:
    from drillyard.watch.observer import HealthObserver


async def up(cluster: ClusterAccess, request: UpRequest) -> Report:
    """Start the cluster if it is not running, and wait until all health checks pass."""
    if request.topology is not None and not request.topology.of_role(Role.TIKV):
        raise Misuse("the topology has no TiKV", "add at least one; a cluster needs a store to become healthy")
    if request.version is not None:
        request = await cluster.runtime.install_servers(request)
    began = cluster.clock.now()  # a download does not count against the timeout
    plan = await cluster.runtime.prepare(request)
    deployment = await cluster.refresh()
    entries: list[TimelineEntry] = []
    if not deployment.is_up:
        with contextlib.suppress(evidence.EvidenceLost):  # safe to ignore, because starting deletes no logs or data
            await evidence.save_unrecorded_exits(cluster.runtime, deployment, cluster.clock.now())
        await _start(cluster, plan, entries)
    is_over = partial(_should_abort_start, since=began)
    report = await _wait(cluster, _WaitOptions(cluster.deployment, began, request.timeout_s, is_over, tuple(entries)))
    return replace(report, was_already_up=deployment.is_up and not any(one.is_held_back for one in deployment.members))


async def verify(cluster: ClusterAccess, wait_s: float | None = None) -> Report:
    """Run the health checks once, or wait up to `wait_s` for them to pass."""
    began = cluster.clock.now()
    deployment = await cluster.refresh()
    if wait_s is not None:
        return await _wait(
            cluster, _WaitOptions(deployment, began, wait_s, partial(_has_any_member_exited, since=began))
        )
    report, _ = await _check_once(cluster, began)
    return report


async def diagnose(cluster: ClusterAccess) -> Diagnosis:
    """Run all health checks once, collect the findings and save an evidence bundle, even if nothing is wrong."""
    from drillyard.operations.findings import collect_findings  # lazy, because `up` does not need the rules

    began = cluster.clock.now()
    await cluster.refresh()
    report, status = await _check_once(cluster, began)
    findings: tuple[ClusterFinding, ...] | None = None
    try:
        findings = await collect_findings(cluster, report.trouble)
    except DrillyardError:
        if report.is_ready:  # otherwise the failed check is the result, and its evidence must still be saved
            raise
    subject = evidence.BundleSubject(
        "diagnosis", status.deployment, status, report, report.timeline, findings=findings, searches_logs=True
    )
    saved = await _save_evidence(cluster, subject)
    if report.trouble is not None:
        report = replace(report, trouble=report.trouble.with_evidence(saved))
    return Diagnosis(report, saved.text, saved.is_saved, findings or ())


async def _check_once(cluster: ClusterAccess, began: float) -> tuple[Report, ClusterStatus]:
    # Imported lazily, so that loading the RPC library (0.25 s) does not delay starting the members.
    from drillyard.watch.observer import SINGLE_CHECK_PATIENCE_S, HealthObserver

    async with HealthObserver(cluster, since=began, patience_s=SINGLE_CHECK_PATIENCE_S) as observer:
        status = await observer.observe(to_the_end=True)
    ending = ReportOutcome.OK if status.readiness.is_ready else ReportOutcome.NOT_READY
    report = build_report(status, observer.timeline, {}, ending)
    if ending is ReportOutcome.OK:
        return report, status
    pace = replace(observer.timing, waited_s=0.0, quiet_s=0.0)  # a one-off check involves no waiting
    problem = await explain(cluster, status, pace, ending)
    return replace(report, trouble=problem), status


@dataclass(frozen=True, slots=True)
class _WaitOptions:
    deployment: Deployment
    began: float
    timeout_s: float
    is_over: Callable[[ClusterStatus], bool]
    entries: tuple[TimelineEntry, ...] = ()  # timeline entries recorded before the health checks began


async def _wait(cluster: ClusterAccess, wait: _WaitOptions) -> Report:
    from drillyard.watch.observer import PROBE_TIMEOUT_S, HealthObserver

    observer = HealthObserver(cluster, since=wait.began, patience_s=PROBE_TIMEOUT_S)
    observer.timeline.extend(wait.entries)
    try:
        async with observer:
            status, is_over = await _wait_until_healthy(cluster, wait, observer)
    except (asyncio.CancelledError, RuntimeRefusal) as error:
        cause = "interrupted" if isinstance(error, asyncio.CancelledError) else str(error)
        await _save_aborted_wait(cluster, wait.deployment, cause, observer)
        raise
    if status.readiness.is_ready:
        return build_report(status, observer.timeline, observer.opened, ReportOutcome.OK)
    fell = is_over and _has_any_member_exited(status, wait.began)
    ending = ReportOutcome.MEMBER_EXITED if fell else ReportOutcome.NOT_READY
    problem = await explain(cluster, status, observer.timing, ending)
    report = replace(build_report(status, observer.timeline, observer.opened, ending), trouble=problem)
    subject = evidence.BundleSubject(ending.value, status.deployment, status, report, tuple(observer.timeline))
    return replace(report, trouble=problem.with_evidence(await _save_evidence(cluster, subject)))


async def _wait_until_healthy(
    cluster: ClusterAccess, wait: _WaitOptions, observer: HealthObserver
) -> tuple[ClusterStatus, bool]:
    """Wait for the health checks to pass. Return the final cluster status, and a flag that is False on timeout."""
    deadline = Deadline.after(cluster.clock, wait.timeout_s)
    rest = _DeferredStarter(cluster.runtime, wait.deployment.name)
    try:
        while True:
            status, is_over = await observer.observe_until(
                lambda picture: rest.start_when_due(picture) or wait.is_over(picture), deadline.left_s
            )
            rest.raise_if_failed()
            if (
                status.readiness.is_ready
                or not is_over
                or not await _retry_timestamp_race(cluster, wait, observer, status)
            ):
                return status, is_over
    finally:
        await rest.wait_until_done()


class _DeferredStarter:
    """Starts the members that must wait until PD is ready.

    They are started in a separate task, so that cancelling a probe cycle does not interrupt their start.
    """

    def __init__(self, runtime: RuntimeDispatcher, name: str) -> None:
        self._runtime = runtime
        self._name = name
        self._starting: asyncio.Future[None] | None = None

    def start_when_due(self, picture: ClusterStatus) -> bool:
        """Start the deferred members as soon as PD serves timestamps. Return True if starting them has failed."""
        is_due = picture.readiness.of(HealthCheck.TIMESTAMPS).status is CheckStatus.HOLDS
        if self._starting is None and is_due and any(member.is_held_back for member in picture.deployment.members):
            self._starting = asyncio.ensure_future(run_shielded(self._runtime.start_remaining(self._name)))
        return self._starting is not None and self._starting.done() and self._starting.exception() is not None

    def raise_if_failed(self) -> None:
        """Re-raise any exception that occurred while starting the deferred members."""
        if self._starting is not None and self._starting.done():
            self._starting.result()

    async def wait_until_done(self) -> None:
        """Wait for the task that starts the members. Abandoning the task would leave them in an undefined state."""
        if self._starting is not None:
            await asyncio.gather(self._starting, return_exceptions=True)


async def _retry_timestamp_race(
    cluster: ClusterAccess, wait: _WaitOptions, observer: HealthObserver, picture: ClusterStatus
) -> bool:
    """Restart the stores that exited because they requested a timestamp before PD was ready.

    Return True if any store was restarted. Nothing is restarted if a member exited for another reason or has already
    been restarted this way.
    """
    races = []
    for member in picture.deployment.members:
        if not has_exited(picture, member, wait.began):
            continue
        words = await fetch_log_tails(cluster, member, wait.began)
        cause = exit_diagnosis.diagnose_exit(ExitedMember(member, words.lines))
        is_race = cause is not None and cause.name == TIMESTAMP_RACE
        if member.role is not Role.TIKV or not is_race or observer.is_exit_ignored(member.name):
            return False
        races.append((member, cause))
    for member, cause in races:
        assert member.exit is not None
        assert cause is not None
        observer.ignore_exit(member.name, member.exit.at)
        observer.record_event(f"{cause.text}; restarting it once", member=member.name)
        if not member.running:
            with contextlib.suppress(WrongState):  # the restart policy has already restarted the member
                await cluster.runtime.operate_member(picture.deployment.name, member.name, Operation.START)
    return bool(races)


async def _start(cluster: ClusterAccess, plan: StoredPlan, entries: list[TimelineEntry]) -> None:
    """Start the members. If the start fails or is interrupted partway, save an evidence bundle."""

    def log(text: str) -> None:
        entries.append(cluster.notify(text))

    for left in await asyncio.to_thread(hosts_file.remove_deployment_entries, plan.directory):
        log(f"left over from the previous run: {left}")
    try:
        cluster.update(await cluster.runtime.start(plan, log))
    except (asyncio.CancelledError, RuntimeRefusal) as error:
        with contextlib.suppress(RuntimeRefusal):
            deployment = await cluster.refresh()
            if any(member.running or member.exit is not None for member in deployment.members):
                cause = "interrupted" if isinstance(error, asyncio.CancelledError) else str(error)
                await _save_aborted_wait(cluster, deployment, cause)
        raise


async def _save_aborted_wait(
    cluster: ClusterAccess, deployment: Deployment, cause: str, observer: HealthObserver | None = None
) -> None:
    """Save an evidence bundle after waiting for the cluster was aborted, and report the bundle's location."""
    now = cluster.clock.now()
    with contextlib.suppress(RuntimeRefusal):
        deployment = await cluster.refresh()
    entries = (*(observer.timeline if observer else ()), TimelineEntry(now, cause))
    status = observer.last if observer else None
    if cluster.runtime.home.is_owned(deployment.name):
        problem = Problem(ReportOutcome.INTERRUPTED, f"{deployment.name}: {cause}; the cluster will be removed")
    else:
        problem = Problem(
            ReportOutcome.INTERRUPTED,
            f"{deployment.name}: {cause}; the members keep running",
            next_command=f"drillyard verify --wait{format_name_option(deployment.name)}",
            state=format_member_states(deployment),
        )
    subject = evidence.BundleSubject("cut-short", deployment, status, None, entries, problem)
    cluster.listener.cut_short(problem.with_evidence(await _save_evidence(cluster, subject)))


async def _save_evidence(cluster: ClusterAccess, subject: evidence.BundleSubject) -> SavedEvidence:
    return await evidence.save_if_possible(cluster.runtime, subject, cluster.clock.now())


def _should_abort_start(picture: ClusterStatus, since: float) -> bool:
    """True if `up` should stop waiting, because a member is down for any reason or has crashed after `since`."""
    members = picture.deployment.members
    seen = [picture.observation.answer(Probe.PROCESS, member.name, DeployedMember) for member in members]
    is_down = any(
        member is not None and not member.running and member.ended_at and not member.is_attached for member in seen
    )
    return is_down or _has_any_member_exited(picture, since)


def _has_any_member_exited(picture: ClusterStatus, since: float) -> bool:
    return any(has_exited(picture, member, since) for member in picture.deployment.members)
