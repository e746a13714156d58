"""Run a trial from start to finish: one drill and one operator on a dedicated cluster.

The trial starts and verifies the cluster, applies the drill's setup and starts the load. It then runs the phases,
alerts the operator and records events until the result is certain (see `grading.ending`). Finally it undoes the
faults, and the load generator checks for lost data.

This process owns the cluster, so if the trial is killed, the next command removes the cluster. Damage that the
operator does to the cluster is graded and never raises an exception here.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import AsyncIterator, Coroutine
from contextlib import asynccontextmanager, nullcontext, suppress
from dataclasses import dataclass, replace
from pathlib import Path
from traceback import extract_tb
from typing import Any

from drillyard.access import ClusterAccess, Scope
from drillyard.actions.executor import ActionExecutor
from drillyard.actions.requests import Policy
from drillyard.drills.grading import ending, mitigation, safety
from drillyard.drills.grading.history import TrialHistory
from drillyard.drills.grading.states import unmet
from drillyard.drills.spec.drill import Drill, Phase, Trigger
from drillyard.drills.trial import external_changes
from drillyard.drills.trial.alerts import Pager
from drillyard.drills.trial.injector import Staging
from drillyard.drills.trial.observer import Following
from drillyard.drills.trial.options import terms_of
from drillyard.drills.trial.public_view import publish
from drillyard.drills.trial.setup import TrialBroken, lead_pd, set_up
from drillyard.drills.trial.tape_file import LiveTape
from drillyard.errors import DrillyardError, NoSuchDeployment
from drillyard.faults import inject
from drillyard.faults.kinds import kind_of
from drillyard.faults.ledger import Ledger, opened
from drillyard.health.causes.catalogue import CAUSES
from drillyard.health.report import ReportOutcome
from drillyard.load.control import LoadFailed, RunningLoad
from drillyard.model.tape import (
    BY_DRILL,
    KILL_LOAD,
    LEFT_OUT,
    OPENED,
    UNDONE,
    AlertEvent,
    CrashEvent,
    EndEvent,
    FaultEvent,
    HealthEvent,
    LoadEvent,
    ReadyEvent,
    ResolutionEvent,
    all_of,
    first_of,
)
from drillyard.operations import operate
from drillyard.operations.loading import loading
from drillyard.operations.up import up, verify
from drillyard.operators.registry import Operator
from drillyard.operators.session import OperatorSession
from drillyard.runtimes.contract import UpRequest
from drillyard.runtimes.registry import entry_named
from drillyard.runtimes.trials import in_trial
from drillyard.system.waiting import to_its_end

MOST_LATE = 64  # maximum number of load operations in flight
FILLING_S = 300.0
HEALTHY_S = 90.0  # timeout for the cluster to become healthy under load
BUSY = 2  # maximum baseline latency, as a multiple of the objective's slow threshold
ENDING_S = 60.0  # timeout for a cancelled operator and its in-flight actions to finish
FAILED_S = 5.0  # shorter timeout for clean-up and the data check once the trial has failed


@dataclass(frozen=True, slots=True)
class TrialPlan:
    drill: Drill
    operator: Operator
    request: UpRequest
    history: Path  # file for the load's operation history
    output: Path  # file for the operator's output
    ends_at_harm: bool = False


async def run(scope: Scope, plan: TrialPlan, tape: LiveTape) -> None:
    """Run the trial and record all events after the header.

    Raises DrillyardError if the cluster request is rejected.
    """
    if not plan.drill.has_own_rate and (rate := entry_named(plan.request.runtime).drill_rate):
        plan = replace(plan, drill=replace(plan.drill, load=replace(plan.drill.load, rate=rate)))
    try:
        async with scope.access(plan.request.name) as cluster, _cluster(cluster, plan):
            with opened(cluster.home) as ledger:
                trial = _Trial(cluster, plan, tape, ledger)
                await trial.take_earlier_steps()
                async with _load(cluster, plan) as load:
                    await trial.run(load)
    except TrialBroken as error:  # setup failed before the load was running
        tape.add(EndEvent(broken=str(error)))


@asynccontextmanager
async def _cluster(cluster: ClusterAccess, plan: TrialPlan) -> AsyncIterator[None]:
    runtime, name = cluster.runtime, cluster.name
    with runtime.own(name):
        try:
            report = await up(cluster, plan.request)
            if report.ending is not ReportOutcome.OK:
                raise TrialBroken(f"the cluster did not become healthy: {report.trouble and report.trouble.text}")
            with in_trial(runtime.home.directory(name)):
                await set_up(cluster, plan.drill)
                yield
        finally:
            if runtime.home.is_owned(name) and runtime.remembered(name) is not None:
                # temporary, so evidence would be deleted
                has_own_home = entry_named(plan.request.runtime).is_virtual
                await to_its_end(operate.down(cluster, delete_data=True, saves_evidence=not has_own_home))


@asynccontextmanager
async def _load(cluster: ClusterAccess, plan: TrialPlan) -> AsyncIterator[RunningLoad]:
    async with loading(cluster, replace(plan.drill.load, threads=MOST_LATE, history=str(plan.history))) as load:
        try:
            await asyncio.wait_for(load.ready(), FILLING_S)
        except TimeoutError:
            raise TrialBroken(f"the load did not start within {FILLING_S:.0f} s") from None
        except LoadFailed as failed:
            raise TrialBroken(f"the load did not start: {failed}") from failed
        yield load


class _Trial:
    def __init__(self, cluster: ClusterAccess, plan: TrialPlan, tape: LiveTape, ledger: Ledger) -> None:
        self._cluster = cluster
        self._plan = plan
        self._drill = drill = plan.drill
        self._tape = tape
        self._executor = ActionExecutor(cluster, Policy.ALL)
        terms = terms_of(drill, plan.output, is_virtual=entry_named(plan.request.runtime).is_virtual)
        self._session = OperatorSession(
            self._executor, CAUSES, members=drill.setup.members, on_record=tape.add, terms=terms
        )
        self._staging = Staging(cluster, tape, ledger, drill.load)
        self._following = Following(cluster, drill, tape, self._staging, ledger)
        self._pager = Pager(self._session, tape)
        self._tasks: list[asyncio.Task[Any]] = []
        self._failure: asyncio.Future[BaseException] = asyncio.get_running_loop().create_future()
        self._adding = asyncio.Lock()
        self._exited_at: float | None = None
        self._is_paging = True  # until the first phase has run and the alert has fired
        self._unplayed: list[Phase] = []  # later phases that have not run yet

    def _start(self, work: Coroutine[Any, Any, Any]) -> asyncio.Task[Any]:
        """Start a background task. If the task raises an exception, the trial ends."""

        def on_done(task: asyncio.Task[Any]) -> None:
            if not task.cancelled() and (error := task.exception()) and not self._failure.done():
                self._failure.set_result(error)

        self._tasks.append(task := asyncio.create_task(work))
        task.add_done_callback(on_done)
        return task

    async def take_earlier_steps(self) -> None:
        if self._drill.setup.steps:
            self._following.is_staging = True
            reading = asyncio.create_task(self._following.follow_state())
            try:
                await self._staging.take(self._drill.setup.steps)
                await verify(self._cluster.quiet(), HEALTHY_S)
            finally:
                reading.cancel()

    async def run(self, load: RunningLoad) -> None:
        broken = ""
        try:
            await self._begin(load)
            await self._until_over()
        except (TrialBroken, DrillyardError) as error:
            broken = str(error)
        finally:
            has_failed = bool(broken or safety.certain_harm(TrialHistory(self._tape.recorder.events)))
            await self._end_tasks(FAILED_S if has_failed else ENDING_S)
        if not await self._is_there():
            self._tape.add(external_changes.outside_action("down", {}, takes_away=self._drill.setup.members))
            await load.kill()
            self._tape.add(EndEvent(broken="the cluster was taken down"))
            return
        await self._end(load, broken, has_failed)

    async def _begin(self, load: RunningLoad) -> None:
        following, drill = self._following, self._drill
        await following.read_state(is_whole=True)
        following.is_staging = False
        self._tape.begin()
        self._tape.add(ReadyEvent(rate=drill.load.rate or 0, keys=drill.load.keys or 0))
        for work in (
            following.follow_load(load),
            following.follow_health(self._pager.report),
            following.follow_members(self._executor.was_operating),
            following.follow_ledger(),
            following.follow_audit(),
            publish(
                self._cluster.deployment.directory, self._tape, self._session.terms.task, self._cluster.clock.now()
            ),
            self._operate(),
        ):
            self._start(work)

    async def _operate(self) -> None:
        try:
            await self._plan.operator.operate(self._session)
        except asyncio.CancelledError:
            return
        except (Exception, SystemExit) as error:  # record any crash; the operator's actions are still graded
            place = extract_tb(error.__traceback__)[-1]
            self._tape.add(CrashEvent(error=f"{type(error).__name__}: {error} ({place.filename}, line {place.lineno})"))
        self._exited_at = self._tape.now()

    async def _until_over(self) -> None:
        """Run the phases and wait until the trial ends. Re-raises the first error from a background task."""

        def is_over(course: TrialHistory) -> bool:
            is_due = self._is_paging or any(_is_triggered(phase, course) for phase in self._unplayed)
            has_more = is_due or self._staging.has_timed_faults
            activity = ending.Activity(self._exited_at, self._executor.is_changing, has_more, self._plan.ends_at_harm)
            return ending.is_over(course, self._tape.now(), activity)

        ends = {self._start(self._tape.until(is_over)), self._start(self._following.follow_state())}
        self._start(self._phases())
        await asyncio.wait([*ends, self._failure], return_when=asyncio.FIRST_COMPLETED)
        if self._failure.done():
            raise self._failure.result()

    # ---- Phases ----

    async def _phases(self) -> None:
        await self._wait_for_the_client()
        await self._wait_until_healthy(is_settled=False)
        page = self._drill.page
        first, *others = sorted(self._drill.phases, key=lambda one: (not one.is_plain, one.after_s))
        await asyncio.sleep(first.after_s)
        await lead_pd(self._cluster, self._drill.setup.pd_leader)
        await self._wait_until_healthy(is_settled=True)
        began = self._tape.now() - first.after_s
        await self._play(first)
        if any(not fault.is_noise for fault in first.faults) and not TrialHistory(self._tape.recorder.events).faults:
            raise TrialBroken("the fault had no effect")
        for _ in range(self._drill.opening - 1):
            await self._play(others.pop(0))
        self._unplayed += others
        for phase in others:
            self._start(self._later(phase, began))
        if page is not None:
            await self._pager.open(page)
            if page.closes:
                self._start(self._pager.close_when_served(page))
        self._is_paging = False

    async def _later(self, phase: Phase, healthy_at: float) -> None:
        """Run a later phase once it is triggered.

        If the operator's changes have made the phase impossible, it is skipped and its cause need not be diagnosed.
        """
        await self._tape.until(lambda course: _is_triggered(phase, course))
        since = healthy_at if phase.is_plain else self._tape.now()
        await asyncio.sleep(max(0.0, since + phase.after_s - self._tape.now()))
        try:
            await self._play(phase)
        except TrialBroken as refused:
            self._tape.add(FaultEvent(state=LEFT_OUT, effect=str(refused)))
        self._unplayed.remove(phase)

    async def _play(self, phase: Phase) -> None:
        following = self._following
        # Symptoms can appear before the fault is confirmed, so buffer events to print them in time order. Do not
        # buffer if the operator is watching the output.
        in_order = nullcontext() if self._plan.operator.is_told else self._tape.recorder.hold()
        async with self._adding, self._pager.holding():
            is_in_data = bool(phase.steps) or any(kind_of(fault.kind).is_in_data for fault in phase.faults)
            await following.read_state(is_whole=is_in_data)
            following.is_staging = True
            try:
                with in_order:
                    await self._staging.add_faults(phase.faults)
                    await self._staging.take_steps_of(phase)
                await following.read_state(is_whole=is_in_data)
            finally:
                following.is_staging = False

    async def _wait_for_the_client(self) -> None:
        if (within_s := self._plan.operator.connects_within_s) is not None:
            is_contacted = self._session.is_contacted.is_set
            await self._tape.until(lambda course: is_contacted() or first_of(course.tape, CrashEvent), within_s)
            if not is_contacted():
                crash = first_of(self._tape.recorder.events, CrashEvent)
                problem = f"the operator did not start: {crash.error}" if crash else ""
                raise TrialBroken(problem or f"no client connected within {within_s:.0f} s")

    async def _wait_until_healthy(self, *, is_settled: bool) -> None:
        """Wait until the cluster is healthy under load. Raises `TrialBroken` on timeout.

        With `is_settled`, latency must also be low, since a slow cluster would mask the fault or fail every operator.
        Format 1 drills have no latency limit.
        """
        most_ms = math.inf if self._drill.pages_incidents else BUSY * self._drill.expected.objective.slow_ms

        def problem_in(course: TrialHistory) -> str:
            if safety.needless_changes(course):
                raise TrialBroken("the operator changed the cluster before the incident")
            now, health, load = self._tape.now(), all_of(course.tape, HealthEvent), all_of(course.tape, LoadEvent)
            is_good = bool(health and load) and health[-1].is_ready and load[-1].is_served
            if not is_good or (is_settled and not mitigation.was_healthy(course, now, stalls=0)):
                return f"the cluster was not healthy under load within {HEALTHY_S:.0f} s"
            if is_settled and (took_ms := mitigation.healthy_ms(course, now)) > most_ms:
                return f"the machine is too busy for this drill: requests take {took_ms:.0f} ms without any fault"
            return ""

        is_healthy = await self._tape.until(lambda course: not problem_in(course), HEALTHY_S)
        if not is_healthy and (problem := problem_in(TrialHistory(self._tape.recorder.events))):
            raise TrialBroken(problem)

    # ---- Shutdown ----

    async def _end_tasks(self, patience_s: float) -> None:
        for task in self._tasks:
            task.cancel()
        await asyncio.wait([asyncio.gather(*self._tasks, return_exceptions=True)], timeout=ENDING_S)
        await self._executor.finish(patience_s)

    async def _is_there(self) -> bool:
        """True if the cluster is still up. If the runtime does not respond, the cluster is assumed to be up."""
        try:
            return (await self._cluster.refresh()).is_up
        except DrillyardError as error:
            return not isinstance(error, NoSuchDeployment)

    async def _end(self, load: RunningLoad, broken: str, has_failed: bool) -> None:
        self._following.read_ledger()
        await self._following.read_state(is_whole=True)
        over_at = self._tape.now()
        with suppress(DrillyardError):  # the operator's changes can prevent this; the cluster is deleted anyway
            await inject.heal_all(self._cluster, FAILED_S if has_failed else inject.UNDO_S)
        if self._staging.has_open_faults:
            self._tape.add(FaultEvent(state=UNDONE, by=BY_DRILL), ago_s=self._tape.now() - over_at)
        try:
            data = await asyncio.wait_for(load.stop(), FAILED_S if has_failed else None)
            end = EndEvent(broken=broken, acknowledged=data.acknowledged, lost=data.lost, wrong=data.wrong)
            end = replace(end, undecided=data.undecided)
        except (TimeoutError, DrillyardError) as error:
            if load.is_killed_by_others and not self._plan.operator.is_built_in:
                self._tape.add(external_changes.outside_action(KILL_LOAD, {}), ago_s=self._tape.now() - over_at)
            await load.kill()
            end = EndEvent(broken=broken or ("" if has_failed else str(error)))
        exited_at = self._exited_at and round(self._exited_at, 6)
        self._tape.add(replace(end, exited_at=exited_at), ago_s=self._tape.now() - over_at)


def _is_triggered(phase: Phase, course: TrialHistory) -> bool:
    if phase.until and unmet(course.states.last, phase.until):
        return False
    match phase.when:
        case Trigger.PAGE:
            return any(one.event == OPENED for one in course.since(AlertEvent))
        case Trigger.CHANGE:
            return bool(course.changes)
        case Trigger.ANSWER:
            return bool(course.since(ResolutionEvent))
    return True
