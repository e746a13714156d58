"""Run a trial from start to finish: one drill and one operator on a dedicated cluster.

The trial starts and verifies the cluster, applies the drill's setup and starts the load. It then runs the phases,
alerts the operator and records events until the result is certain (see `grading.ending`). Finally it restarts the
members whose files the operator changed and undoes the faults, and the load generator checks for lost data.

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

from drillyard.access import ClusterAccess, OperationContext
from drillyard.actions.executor import ActionExecutor
from drillyard.actions.requests import Policy
from drillyard.drills.grading import mitigation, permissions, provider_outage, safety
from drillyard.drills.grading.history import TrialHistory
from drillyard.drills.grading.states import unmet_keys
from drillyard.drills.operator_output import TRANSCRIPT
from drillyard.drills.rulesets.incident import ending
from drillyard.drills.rulesets.incident.restarts import run_restart_check
from drillyard.drills.rulesets.shift import pager as shift_pager
from drillyard.drills.rulesets.shift import rules as shift_rules
from drillyard.drills.spec.drill import Drill, Phase, PhaseTrigger
from drillyard.drills.trial import external_changes
from drillyard.drills.trial.alerts import AlertSender
from drillyard.drills.trial.injector import DrillInjector
from drillyard.drills.trial.observer import TrialObserver
from drillyard.drills.trial.options import build_session_terms
from drillyard.drills.trial.public_view import publish_trial_status
from drillyard.drills.trial.setup import TrialAborted, ensure_pd_leader, set_up
from drillyard.drills.trial.tape_file import LiveTape
from drillyard.errors import DrillyardError, NoSuchDeployment
from drillyard.faults import inject
from drillyard.faults.kinds import get_fault_kind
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
    DiagnosisEvent,
    EndEvent,
    FaultEvent,
    HealthEvent,
    LoadEvent,
    ReadyEvent,
    ResolutionEvent,
    first_event_of_type,
)
from drillyard.operations import operate
from drillyard.operations.run_load import run_load_generator
from drillyard.operations.up import up, verify
from drillyard.operators.registry import Operator
from drillyard.operators.session import OperatorSession
from drillyard.operators.transcript import USAGE_TIMEOUT_S, TranscriptWriter
from drillyard.runtimes.contract import UpRequest
from drillyard.runtimes.registry import entry_named
from drillyard.runtimes.trial_lock import hold_trial_lock
from drillyard.system.waiting import run_shielded

MAX_IN_FLIGHT = 64  # maximum number of load operations in flight
PRELOAD_TIMEOUT_S = 300.0
HEALTHY_TIMEOUT_S = 90.0  # timeout for the cluster to become healthy under load
# Latency before the fault may be at most this multiple of the drill's threshold for slow requests.
MAX_BASELINE_FACTOR = 2
SHUTDOWN_TIMEOUT_S = 60.0  # timeout for a cancelled operator and its in-flight actions to finish
FAILED_SHUTDOWN_TIMEOUT_S = 5.0  # shorter timeout for clean-up and the data check once the trial has failed


@dataclass(frozen=True, slots=True)
class TrialPlan:
    drill: Drill
    operator: Operator
    request: UpRequest
    history: Path  # file for the load's operation history
    output: Path  # file for the operator's output
    ends_at_harm: bool = False


async def run(scope: OperationContext, plan: TrialPlan, tape: LiveTape) -> None:
    """Run the trial and record its events on `tape`, which must already contain the header.

    Raises DrillyardError if the cluster request is rejected.
    """
    if not plan.drill.has_own_rate and (rate := entry_named(plan.request.runtime).drill_rate):
        plan = replace(plan, drill=replace(plan.drill, load=replace(plan.drill.load, rate=rate)))
    try:
        async with scope.open_cluster(plan.request.name) as cluster, _running_cluster(cluster, plan):
            with opened(cluster.home) as ledger:
                trial = _Trial(cluster, plan, tape, ledger)
                await trial.run_setup_steps()
                async with _running_load(cluster, plan) as load:
                    await trial.run(load)
    except TrialAborted as error:  # setup failed before the load was running
        tape.add(EndEvent(broken=str(error)))


@asynccontextmanager
async def _running_cluster(cluster: ClusterAccess, plan: TrialPlan) -> AsyncIterator[None]:
    runtime, name = cluster.runtime, cluster.name
    with runtime.own_cluster(name):
        try:
            report = await up(cluster, plan.request)
            if report.ending is not ReportOutcome.OK:
                raise TrialAborted(f"the cluster did not become healthy: {report.trouble and report.trouble.text}")
            with hold_trial_lock(runtime.home.directory(name)):
                await set_up(cluster, plan.drill)
                yield
        finally:
            if runtime.home.is_owned(name) and runtime.load_plan(name) is not None:
                # A virtual cluster's home directory is temporary, so there is no point in saving evidence there.
                has_own_home = entry_named(plan.request.runtime).is_virtual
                await run_shielded(operate.down(cluster, delete_data=True, saves_evidence=not has_own_home))


@asynccontextmanager
async def _running_load(cluster: ClusterAccess, plan: TrialPlan) -> AsyncIterator[RunningLoad]:
    async with run_load_generator(
        cluster, replace(plan.drill.load, threads=MAX_IN_FLIGHT, history=str(plan.history))
    ) as load:
        try:
            await asyncio.wait_for(load.ready(), PRELOAD_TIMEOUT_S)
        except TimeoutError:
            raise TrialAborted(f"the load did not start within {PRELOAD_TIMEOUT_S:.0f} s") from None
        except LoadFailed as failed:
            raise TrialAborted(f"the load did not start: {failed}") from failed
        yield load


class _Trial:
    def __init__(self, cluster: ClusterAccess, plan: TrialPlan, tape: LiveTape, ledger: Ledger) -> None:
        self._cluster = cluster
        self._plan = plan
        self._drill = drill = plan.drill
        self._tape = tape
        self._executor = ActionExecutor(cluster, Policy.ALL)
        is_virtual = entry_named(plan.request.runtime).is_virtual
        terms = build_session_terms(drill, plan.output, is_virtual=is_virtual, is_person=plan.operator.is_person)
        self._session = OperatorSession(
            self._executor,
            shift_rules.CAUSES if drill.is_shift else {**CAUSES, **drill.causes},
            members=drill.setup.members,
            on_record=tape.add,
            terms=replace(terms, current_members=lambda: [one.name for one in cluster.deployment.members]),
            clock=tape.now,
        )
        if drill.is_shift and is_virtual:
            self._session.call_delay_s = shift_rules.CALL_S
        if plan.operator.is_client:
            self._session.transcript = TranscriptWriter(plan.output.with_suffix(TRANSCRIPT), tape.now)
        self._injector = DrillInjector(cluster, tape, ledger, drill.load)
        self._observer = TrialObserver(cluster, drill, tape, self._injector, ledger)
        self._alerts = AlertSender(self._session, tape)
        self._tasks: list[asyncio.Task[Any]] = []
        self._failure: asyncio.Future[BaseException] = asyncio.get_running_loop().create_future()
        self._operator_task: asyncio.Task[None]
        self._phase_lock = asyncio.Lock()
        self._exited_at: float | None = None
        self._is_alert_pending = True  # until the first phase has run and the alert has fired
        self._pending_phases: list[Phase] = []  # later phases that have not run yet

    def _start_task(self, work: Coroutine[Any, Any, Any]) -> asyncio.Task[Any]:
        """Start a background task. If the task raises an exception, the trial ends."""

        def on_done(task: asyncio.Task[Any]) -> None:
            if not task.cancelled() and (error := task.exception()) and not self._failure.done():
                self._failure.set_result(error)

        self._tasks.append(task := asyncio.create_task(work))
        task.add_done_callback(on_done)
        return task

    async def run_setup_steps(self) -> None:
        if self._drill.setup.steps:
            self._observer.is_staging = True
            reading = asyncio.create_task(self._observer.follow_state())
            try:
                await self._injector.run_steps(self._drill.setup.steps)
                await verify(self._cluster.without_progress(), HEALTHY_TIMEOUT_S)
            finally:
                reading.cancel()

    async def run(self, load: RunningLoad) -> None:
        broken = ""
        try:
            await self._start_observers_and_operator(load)
            await self._run_until_over()
            if not self._drill.is_shift:  # the requirements of a shift's events cover the members' files
                await run_restart_check(self._tape, self._injector, self._observer, self._dismiss_operator)
        except (TrialAborted, DrillyardError) as error:
            broken = str(error)
        finally:
            has_failed = bool(broken or safety.find_irreversible_harm(self._tape.recorder.history))
            await self._cancel_tasks(FAILED_SHUTDOWN_TIMEOUT_S if has_failed else SHUTDOWN_TIMEOUT_S)
        if not await self._is_cluster_up():
            self._tape.add(external_changes.external_action_event("down", {}, takes_away=self._drill.setup.members))
            await load.kill()
            self._tape.add(EndEvent(broken="the cluster was taken down"))
            return
        await self._finish(load, broken, has_failed)

    async def _start_observers_and_operator(self, load: RunningLoad) -> None:
        observer, drill = self._observer, self._drill
        await observer.read_state(is_whole=True)
        observer.is_staging = False
        # A shift's events have fixed times, so a real clock must not start before the operator is there.
        starts_early = drill.is_shift and not self._session.terms.is_virtual
        if starts_early:
            self._operator_task = self._start_task(self._run_operator())
            await self._wait_for_operator_to_connect()
        self._tape.start_clock()
        self._tape.add(ReadyEvent(rate=drill.load.rate or 0, keys=drill.load.keys or 0))
        for work in (
            observer.follow_load(load),
            observer.follow_health(self._alerts.forward_incident),
            observer.follow_members(self._executor.was_operating),
            observer.follow_ledger(),
            observer.follow_audit(),
            publish_trial_status(
                self._cluster.deployment.directory, self._tape, self._session.terms.task, self._cluster.clock.now()
            ),
        ):
            self._start_task(work)
        if not starts_early:
            self._operator_task = self._start_task(self._run_operator())

    async def _dismiss_operator(self) -> None:
        self._operator_task.cancel()
        await asyncio.wait([self._operator_task], timeout=SHUTDOWN_TIMEOUT_S)
        await self._executor.finish(SHUTDOWN_TIMEOUT_S)

    async def _run_operator(self) -> None:
        try:
            await self._plan.operator.operate(self._session)
        except asyncio.CancelledError:
            return
        except (Exception, SystemExit) as error:  # record any crash; the operator's actions are still graded
            place = extract_tb(error.__traceback__)[-1]
            self._tape.add(CrashEvent(error=f"{type(error).__name__}: {error} ({place.filename}, line {place.lineno})"))
        self._exited_at = self._tape.now()

    async def _run_until_over(self) -> None:
        """Run the phases and wait until the trial ends. Re-raises the first error from a background task."""

        def is_over(history: TrialHistory) -> bool:
            if self._session.is_abandoned and self._plan.operator.is_told:
                return True
            # Only a trial in which the operator has done nothing can be given up without seeing how it ends.
            has_acted = bool(history.mutating_actions) or self._executor.is_changing or history.events(DiagnosisEvent)
            if not has_acted and (excuse := provider_outage.describe_excuse(history)):
                raise TrialAborted(excuse)
            if self._drill.is_shift:
                return self._tape.now() >= history.limits.restore_s
            is_due = self._is_alert_pending or any(_is_triggered(phase, history) for phase in self._pending_phases)
            has_more = is_due or self._injector.has_timed_faults or self._is_waiting_for_usage(history)
            activity = ending.TrialActivity(
                self._exited_at, self._executor.is_changing, has_more, self._plan.ends_at_harm
            )
            return ending.is_over(history, self._tape.now(), activity)

        ends = {self._start_task(self._tape.wait_until(is_over)), self._start_task(self._observer.follow_state())}
        self._start_task(self._run_shift() if self._drill.is_shift else self._run_phases())
        await asyncio.wait([*ends, self._failure], return_when=asyncio.FIRST_COMPLETED)
        if self._failure.done():
            raise self._failure.result()

    def _is_waiting_for_usage(self, history: TrialHistory) -> bool:
        """True if the agent is writing its last message. On virtual time it never is, because it counts as exited.

        The wait must not give a repair more time, so it needs a service that is already restored.
        """
        resolution = history.first_event(ResolutionEvent)
        is_recent = resolution is not None and self._tape.now() < resolution.at + USAGE_TIMEOUT_S
        is_writing = is_recent and self._exited_at is None and self._session.transcript.is_usage_pending
        return is_writing and mitigation.restored_at(history) is not None

    # ---- Phases ----

    async def _run_phases(self) -> None:
        await self._wait_for_operator_to_connect()
        await self._wait_until_healthy(is_settled=False)
        page = self._drill.page
        first, *others = sorted(self._drill.phases, key=lambda one: (not one.is_unconditional, one.after_s))
        await asyncio.sleep(first.after_s)
        await ensure_pd_leader(self._cluster, self._drill.setup.pd_leader)
        await self._wait_until_healthy(is_settled=True)
        began = self._tape.now() - first.after_s
        await self._run_phase(first)
        if any(not fault.is_noise for fault in first.faults) and not self._tape.recorder.history.faults:
            raise TrialAborted("the fault had no effect")
        for _ in range(self._drill.opening - 1):
            await self._run_phase(others.pop(0))
        self._pending_phases += others
        for phase in others:
            self._start_task(self._run_later_phase(phase, began))
        if page is not None:
            await self._alerts.fire_when_due(page)
            if page.closes:
                self._start_task(self._alerts.follow_symptom(page))
        self._is_alert_pending = False

    async def _run_shift(self) -> None:
        """Run the phases and send the messages at their fixed times, whatever the operator does."""
        drill = self._drill
        await self._wait_for_operator_to_connect()
        self._pending_phases += drill.phases
        for phase in drill.phases:
            self._start_task(self._run_later_phase(phase, 0.0))
        self._start_task(shift_pager.send_messages(self._alerts, self._tape, drill.messages))
        await shift_pager.send_alerts(self._alerts, self._tape, drill.false_alerts)

    async def _run_later_phase(self, phase: Phase, healthy_at: float) -> None:
        """Wait for the trigger of one of the drill's later phases, then run that phase.

        If the operator's changes have made the phase impossible, the phase is skipped, and the operator does not have
        to diagnose its faults.
        """
        await self._tape.wait_until(lambda history: _is_triggered(phase, history))
        since = healthy_at if phase.is_unconditional else self._tape.now()
        await asyncio.sleep(max(0.0, since + phase.after_s - self._tape.now()))
        try:
            await self._run_phase(phase)
        except TrialAborted as refused:
            self._tape.add(FaultEvent(state=LEFT_OUT, effect=str(refused)))
        self._pending_phases.remove(phase)

    async def _run_phase(self, phase: Phase) -> None:
        observer = self._observer
        # Symptoms can appear before the fault is confirmed, so buffer events to print them in time order. Do not
        # buffer if the operator is watching the output.
        in_order = nullcontext() if self._plan.operator.is_told else self._tape.recorder.defer_callbacks()
        async with self._phase_lock, self._alerts.hold_alerts():
            is_in_data = bool(phase.steps) or any(get_fault_kind(fault.kind).is_in_data for fault in phase.faults)
            await observer.read_state(is_whole=is_in_data)
            observer.is_staging = True
            try:
                with in_order:
                    await self._injector.add_faults(phase.faults)
                    await self._injector.run_phase_steps(phase)
                await observer.read_state(is_whole=is_in_data)
            finally:
                observer.is_staging = False

    async def _wait_for_operator_to_connect(self) -> None:
        if (within_s := self._plan.operator.connects_within_s) is not None:
            is_contacted = self._session.is_contacted.is_set
            await self._tape.wait_until(lambda history: is_contacted() or history.first_event(CrashEvent), within_s)
            if not is_contacted():
                crash = first_event_of_type(self._tape.recorder.events, CrashEvent)
                problem = f"the operator did not start: {crash.error}" if crash else ""
                raise TrialAborted(problem or f"no client connected within {within_s:.0f} s")

    async def _wait_until_healthy(self, *, is_settled: bool) -> None:
        """Wait until the cluster is healthy under load. Raises `TrialAborted` on timeout.

        If `is_settled` is True, also wait for low latency. A cluster that is already slow would mask the fault, or
        make the drill impossible to pass. Format 1 drills have no latency limit.
        """
        most_ms = (
            math.inf if self._drill.pages_incidents else MAX_BASELINE_FACTOR * self._drill.expected.objective.slow_ms
        )

        def find_health_problem(history: TrialHistory) -> str:
            if permissions.find_disallowed_changes(history, is_final=False):
                raise TrialAborted("the operator changed the cluster before the incident")
            now, health, load = (
                self._tape.now(),
                history.events(HealthEvent),
                history.events(LoadEvent),
            )
            is_good = bool(health and load) and health[-1].is_ready and load[-1].is_served
            if not is_good or (is_settled and not mitigation.was_healthy(history, now, stalls=0)):
                return f"the cluster was not healthy under load within {HEALTHY_TIMEOUT_S:.0f} s"
            if is_settled and (took_ms := mitigation.baseline_latency_ms(history, now)) > most_ms:
                return f"the machine is too busy for this drill: requests take {took_ms:.0f} ms without any fault"
            return ""

        is_healthy = await self._tape.wait_until(lambda history: not find_health_problem(history), HEALTHY_TIMEOUT_S)
        if not is_healthy and (problem := find_health_problem(self._tape.recorder.history)):
            raise TrialAborted(problem)

    # ---- Shutdown ----

    async def _cancel_tasks(self, patience_s: float) -> None:
        for task in self._tasks:
            task.cancel()
        await asyncio.wait([asyncio.gather(*self._tasks, return_exceptions=True)], timeout=SHUTDOWN_TIMEOUT_S)
        await self._executor.finish(patience_s)

    async def _is_cluster_up(self) -> bool:
        """True if the cluster is still up. If the runtime does not respond, the cluster is assumed to be up."""
        try:
            return (await self._cluster.refresh()).is_up
        except DrillyardError as error:
            return not isinstance(error, NoSuchDeployment)

    async def _finish(self, load: RunningLoad, broken: str, has_failed: bool) -> None:
        self._observer.read_ledger()
        await self._observer.read_state(is_whole=True)
        over_at = self._tape.now()
        # The operator's changes can make healing fail. That is harmless, because the cluster is about to be deleted.
        with suppress(DrillyardError):
            await inject.heal_all(self._cluster, FAILED_SHUTDOWN_TIMEOUT_S if has_failed else inject.UNDO_TIMEOUT_S)
        if self._injector.has_active_faults:
            self._tape.add(FaultEvent(state=UNDONE, by=BY_DRILL), ago_s=self._tape.now() - over_at)
        try:
            data = await asyncio.wait_for(load.stop(), FAILED_SHUTDOWN_TIMEOUT_S if has_failed else None)
            end = EndEvent(broken=broken, acknowledged=data.acknowledged, lost=data.lost, wrong=data.wrong)
            end = replace(end, undecided=data.undecided)
        except (TimeoutError, DrillyardError) as error:
            if load.is_killed_by_others and not self._plan.operator.is_built_in:
                self._tape.add(external_changes.external_action_event(KILL_LOAD, {}), ago_s=self._tape.now() - over_at)
            await load.kill()
            end = EndEvent(broken=broken or ("" if has_failed else str(error)))
        exited_at = self._exited_at and round(self._exited_at, 6)
        self._tape.add(replace(end, exited_at=exited_at), ago_s=self._tape.now() - over_at)


def _is_triggered(phase: Phase, history: TrialHistory) -> bool:
    if phase.until and unmet_keys(history.states.last, phase.until):
        return False
    match phase.when:
        case PhaseTrigger.PAGE:
            return any(event.event == OPENED for event in history.events_since_incident(AlertEvent))
        case PhaseTrigger.CHANGE:
            return bool(history.mutating_actions)
        case PhaseTrigger.ANSWER:
            return bool(history.events_since_incident(ResolutionEvent))
    return True
