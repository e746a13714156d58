"""The `up`, `verify` and `diagnose` commands: start a cluster and run its health checks.

`up` starts the cluster if necessary and waits until all checks pass. `verify` checks once or waits. `diagnose` checks
once and always saves an evidence bundle.

Members whose start the runtime has deferred are started once PD serves timestamps. If a member exits during a wait,
the wait fails immediately, even if a restart policy restarts the member. The exception is a TiKV that exits because
it requested a timestamp before PD was ready, which gets one retry.

A failed or interrupted wait saves an evidence bundle and leaves the members running, so that they can be inspected.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Callable
from dataclasses import dataclass, replace
from functools import partial
from typing import TYPE_CHECKING

from drillyard.access import ClusterAccess
from drillyard.errors import Misuse, RuntimeRefusal, WrongState
from drillyard.evidence import save as evidence
from drillyard.health.causes import exit_diagnosis
from drillyard.health.causes.exit_rules import TIMESTAMP_RACE
from drillyard.health.checks import CheckStatus, HealthCheck
from drillyard.health.exits import EndedMember
from drillyard.health.report import (
    ClusterStatus,
    Diagnosis,
    Problem,
    Report,
    ReportOutcome,
    SavedEvidence,
    TimelineEntry,
    report_of,
)
from drillyard.model.deployment import Deployment, Operation, name_option
from drillyard.model.member import DeployedMember
from drillyard.model.observation import Probe
from drillyard.model.topology import Role
from drillyard.operations import hosts_file
from drillyard.operations.explain import explain, has_fallen, last_words, state_words
from drillyard.runtimes.choice import Runtimes
from drillyard.runtimes.contract import StoredPlan, UpRequest
from drillyard.system.waiting import Deadline, to_its_end

if TYPE_CHECKING:
    from drillyard.watch.observer import Observer


async def up(cluster: ClusterAccess, request: UpRequest) -> Report:
    """Start the cluster if it is not running, and wait until all health checks pass."""
    began = cluster.clock.now()
    if request.topology is not None and not request.topology.of_role(Role.TIKV):
        raise Misuse("the topology has no TiKV", "add at least one; a cluster needs a store to become healthy")
    plan = await cluster.runtime.prepare(request)
    deployment = await cluster.refresh()
    entries: list[TimelineEntry] = []
    if not deployment.is_up:
        with contextlib.suppress(evidence.EvidenceLost):  # safe to ignore, because starting deletes no logs or data
            await evidence.save_unseen_end(cluster.runtime, deployment, cluster.clock.now())
        await _start(cluster, plan, entries)
    is_over = partial(_is_cut_short, since=began)
    return await _wait(cluster, _Wait(cluster.deployment, began, request.timeout_s, is_over, tuple(entries)))


async def verify(cluster: ClusterAccess, wait_s: float | None = None) -> Report:
    """Run the health checks once, or wait up to `wait_s` for them to pass."""
    began = cluster.clock.now()
    deployment = await cluster.refresh()
    if wait_s is not None:
        return await _wait(cluster, _Wait(deployment, began, wait_s, partial(_fell, since=began)))
    report, _ = await _check_once(cluster, began)
    return report


async def diagnose(cluster: ClusterAccess) -> Diagnosis:
    """Run all health checks once and save an evidence bundle, even if they pass."""
    began = cluster.clock.now()
    await cluster.refresh()
    report, picture = await _check_once(cluster, began)
    subject = evidence.Subject("diagnosis", picture.deployment, picture, report, report.timeline)
    saved = await _save(cluster, subject)
    if report.trouble is not None:
        report = replace(report, trouble=report.trouble.with_evidence(saved))
    return Diagnosis(report, saved.text, saved.is_saved)


async def _check_once(cluster: ClusterAccess, began: float) -> tuple[Report, ClusterStatus]:
    # Imported lazily, so that loading the RPC library (0.25 s) does not delay starting the members.
    from drillyard.watch.observer import SINGLE_CHECK_PATIENCE_S, Observer

    async with Observer(cluster, since=began, patience_s=SINGLE_CHECK_PATIENCE_S) as observer:
        picture = await observer.observe(to_the_end=True)
    ending = ReportOutcome.OK if picture.readiness.is_ready else ReportOutcome.NOT_READY
    report = report_of(picture, observer.timeline, {}, ending)
    if ending is ReportOutcome.OK:
        return report, picture
    pace = replace(observer.pace, waited_s=0.0, quiet_s=0.0)  # a one-off check involves no waiting
    trouble = await explain(cluster, picture, pace, ending)
    return replace(report, trouble=trouble), picture


@dataclass(frozen=True, slots=True)
class _Wait:
    deployment: Deployment
    began: float
    timeout_s: float
    is_over: Callable[[ClusterStatus], bool]
    entries: tuple[TimelineEntry, ...] = ()  # timeline entries from before the wait


async def _wait(cluster: ClusterAccess, wait: _Wait) -> Report:
    from drillyard.watch.observer import PATIENCE_S, Observer

    observer = Observer(cluster, since=wait.began, patience_s=PATIENCE_S)
    observer.timeline.extend(wait.entries)
    try:
        async with observer:
            picture, is_over = await _until_proven(cluster, wait, observer)
    except (asyncio.CancelledError, RuntimeRefusal) as error:
        cause = "interrupted" if isinstance(error, asyncio.CancelledError) else str(error)
        await _save_cut_short(cluster, wait.deployment, cause, observer)
        raise
    if picture.readiness.is_ready:
        return report_of(picture, observer.timeline, observer.opened, ReportOutcome.OK)
    fell = is_over and _fell(picture, wait.began)
    ending = ReportOutcome.MEMBER_EXITED if fell else ReportOutcome.NOT_READY
    trouble = await explain(cluster, picture, observer.pace, ending)
    report = replace(report_of(picture, observer.timeline, observer.opened, ending), trouble=trouble)
    subject = evidence.Subject(ending.value, picture.deployment, picture, report, tuple(observer.timeline))
    return replace(report, trouble=trouble.with_evidence(await _save(cluster, subject)))


async def _until_proven(cluster: ClusterAccess, wait: _Wait, observer: Observer) -> tuple[ClusterStatus, bool]:
    """Wait for the health checks. Return the final cluster status and whether the wait ended before its timeout."""
    deadline = Deadline.after(cluster.clock, wait.timeout_s)
    rest = _Rest(cluster.runtime, wait.deployment.name)
    try:
        while True:
            picture, is_over = await observer.until(
                lambda picture: rest.start_when_due(picture) or wait.is_over(picture), deadline.left_s
            )
            rest.check()
            if picture.readiness.is_ready or not is_over or not await _start_again(cluster, wait, observer, picture):
                return picture, is_over
    finally:
        await rest.settle()


class _Rest:
    """Starts the members that are waiting for PD. Uses a separate task, because an observation may be cancelled."""

    def __init__(self, runtime: Runtimes, name: str) -> None:
        self._runtime = runtime
        self._name = name
        self._starting: asyncio.Future[None] | None = None

    def start_when_due(self, picture: ClusterStatus) -> bool:
        """Start the deferred members as soon as PD serves timestamps. Return True if starting them has failed."""
        is_due = picture.readiness.of(HealthCheck.TIMESTAMPS).status is CheckStatus.HOLDS
        if self._starting is None and is_due and any(member.is_held_back for member in picture.deployment.members):
            self._starting = asyncio.ensure_future(to_its_end(self._runtime.start_rest(self._name)))
        return self._starting is not None and self._starting.done() and self._starting.exception() is not None

    def check(self) -> None:
        """Re-raise any exception from the start task."""
        if self._starting is not None and self._starting.done():
            self._starting.result()

    async def settle(self) -> None:
        """Wait for the start task to finish, because abandoning it would leave the members in an undefined state."""
        if self._starting is not None:
            await asyncio.gather(self._starting, return_exceptions=True)


async def _start_again(cluster: ClusterAccess, wait: _Wait, observer: Observer, picture: ClusterStatus) -> bool:
    """Restart stores that exited because they requested a timestamp before PD was ready. Return True if there were
    any.

    Nothing is restarted if a member exited for another reason or has already been retried.
    """
    races = []
    for member in picture.deployment.members:
        if not has_fallen(picture, member, wait.began):
            continue
        words = await last_words(cluster, member, wait.began)
        cause = exit_diagnosis.cause_of(EndedMember(member, words.lines))
        is_race = cause is not None and cause.name == TIMESTAMP_RACE
        if member.role is not Role.TIKV or not is_race or observer.is_exit_ignored(member.name):
            return False
        races.append((member, cause))
    for member, cause in races:
        assert member.exit is not None
        assert cause is not None
        observer.ignore_exit(member.name, member.exit.at)
        observer.note(f"{cause.text}; restarting it once", member=member.name)
        if not member.running:
            with contextlib.suppress(WrongState):  # the restart policy has already restarted the member
                await cluster.runtime.act(picture.deployment.name, member.name, Operation.START)
    return bool(races)


async def _start(cluster: ClusterAccess, plan: StoredPlan, entries: list[TimelineEntry]) -> None:
    """Start the members. If the start fails or is interrupted partway, save an evidence bundle."""

    def log(text: str) -> None:
        entries.append(cluster.notify(text))

    for left in await asyncio.to_thread(hosts_file.forget, plan.directory):
        log(f"left over from the previous run: {left}")
    try:
        cluster.update(await cluster.runtime.start(plan, log))
    except (asyncio.CancelledError, RuntimeRefusal) as error:
        with contextlib.suppress(RuntimeRefusal):
            deployment = await cluster.refresh()
            if any(member.running or member.exit is not None for member in deployment.members):
                cause = "interrupted" if isinstance(error, asyncio.CancelledError) else str(error)
                await _save_cut_short(cluster, deployment, cause)
        raise


async def _save_cut_short(
    cluster: ClusterAccess, deployment: Deployment, cause: str, observer: Observer | None = None
) -> None:
    """Save an evidence bundle for an aborted wait, and report its location to the listener."""
    now = cluster.clock.now()
    with contextlib.suppress(RuntimeRefusal):
        deployment = await cluster.refresh()
    entries = (*(observer.timeline if observer else ()), TimelineEntry(now, cause))
    picture = observer.last if observer else None
    if cluster.runtime.home.is_owned(deployment.name):
        trouble = Problem(ReportOutcome.INTERRUPTED, f"{deployment.name}: {cause}; the cluster will be removed")
    else:
        trouble = Problem(
            ReportOutcome.INTERRUPTED,
            f"{deployment.name}: {cause}; the members keep running",
            next_command=f"drillyard verify --wait{name_option(deployment.name)}",
            state=state_words(deployment),
        )
    subject = evidence.Subject("cut-short", deployment, picture, None, entries, trouble)
    cluster.listener.cut_short(trouble.with_evidence(await _save(cluster, subject)))


async def _save(cluster: ClusterAccess, subject: evidence.Subject) -> SavedEvidence:
    return await evidence.save_if_possible(cluster.runtime, subject, cluster.clock.now())


def _is_cut_short(picture: ClusterStatus, since: float) -> bool:
    """True if `up` should stop waiting, because a member is down for any reason or has crashed after `since`."""
    members = picture.deployment.members
    seen = [picture.observation.answer(Probe.PROCESS, member.name, DeployedMember) for member in members]
    is_down = any(one is not None and not one.running and one.ended_at and not one.is_attached for one in seen)
    return is_down or _fell(picture, since)


def _fell(picture: ClusterStatus, since: float) -> bool:
    return any(has_fallen(picture, member, since) for member in picture.deployment.members)
