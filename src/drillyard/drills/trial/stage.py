"""The moving parts of a running trial, with which a ruleset's scenario plays the drill."""

from __future__ import annotations

import asyncio
from collections.abc import Coroutine, Sequence
from contextlib import nullcontext
from dataclasses import dataclass
from pathlib import Path
from traceback import extract_tb
from typing import Any

from drillyard.access import ClusterAccess
from drillyard.actions.oversized import shorten
from drillyard.drills.grading.history import TrialHistory
from drillyard.drills.grading.states import unmet_keys
from drillyard.drills.spec.drill import Drill, Phase, PhaseTrigger
from drillyard.drills.trial.alerts import AlertSender
from drillyard.drills.trial.injector import DrillInjector
from drillyard.drills.trial.observer import TrialObserver
from drillyard.drills.trial.setup import TrialAborted
from drillyard.drills.trial.tape_file import LiveTape
from drillyard.faults.kinds import get_fault_kind
from drillyard.faults.ledger import Ledger
from drillyard.model.tape import LEFT_OUT, OPENED, AlertEvent, CrashEvent, FaultEvent, ResolutionEvent
from drillyard.operators.registry import Operator
from drillyard.operators.session import OperatorSession
from drillyard.runtimes.contract import UpRequest

SHUTDOWN_TIMEOUT_S = 60.0  # timeout for a cancelled operator and its in-flight actions to finish


@dataclass(frozen=True, slots=True)
class TrialPlan:
    drill: Drill
    operator: Operator
    request: UpRequest
    history: Path  # file for the load's operation history
    output: Path  # file for the operator's output
    ends_at_harm: bool = False


class TrialStage:
    def __init__(
        self, cluster: ClusterAccess, plan: TrialPlan, tape: LiveTape, ledger: Ledger, session: OperatorSession
    ) -> None:
        self.cluster = cluster
        self.plan = plan
        self.drill = plan.drill
        self.tape = tape
        self.session = session
        self.injector = DrillInjector(cluster, tape, ledger, plan.drill.load)
        self.observer = TrialObserver(cluster, plan.drill, tape, self.injector, ledger)
        self.alerts = AlertSender(session, tape)
        self.exited_at: float | None = None  # when the operator exited
        self.failure: asyncio.Future[BaseException] = asyncio.get_running_loop().create_future()
        self._tasks: list[asyncio.Task[Any]] = []
        self._operator_task: asyncio.Task[None]
        self._phase_lock = asyncio.Lock()
        self._pending_phases: list[Phase] = []

    # ---- Background tasks ----

    def start_task(self, work: Coroutine[Any, Any, Any]) -> asyncio.Task[Any]:
        """Start a background task. The first exception of any task is put into `failure`, which ends the trial."""

        def on_done(task: asyncio.Task[Any]) -> None:
            if not task.cancelled() and (error := task.exception()) and not self.failure.done():
                self.failure.set_result(error)

        self._tasks.append(task := asyncio.create_task(work))
        task.add_done_callback(on_done)
        return task

    async def cancel_tasks(self, patience_s: float) -> None:
        for task in self._tasks:
            task.cancel()
        await asyncio.wait([asyncio.gather(*self._tasks, return_exceptions=True)], timeout=SHUTDOWN_TIMEOUT_S)
        await self.session.executor.finish(patience_s)

    # ---- The operator ----

    def start_operator(self) -> None:
        self._operator_task = self.start_task(self._run_operator())

    async def _run_operator(self) -> None:
        try:
            await self.plan.operator.operate(self.session)
        except asyncio.CancelledError:
            return
        except (Exception, SystemExit) as error:  # record any crash; the operator's actions are still graded
            place = extract_tb(error.__traceback__)[-1]
            text = shorten(f"{type(error).__name__}: {error}")
            self.tape.add(CrashEvent(error=f"{text} ({place.filename}, line {place.lineno})"))
        self.exited_at = self.tape.now()

    async def wait_for_operator_to_connect(self) -> None:
        if (within_s := self.plan.operator.connects_within_s) is not None:
            is_contacted = self.session.is_contacted.is_set
            await self.tape.wait_until(lambda history: is_contacted() or history.first_event(CrashEvent), within_s)
            if not is_contacted():
                crash = self.tape.recorder.history.first_event(CrashEvent)
                problem = f"the operator did not start: {crash.error}" if crash else ""
                raise TrialAborted(problem or f"no client connected within {within_s:.0f} s")

    async def dismiss_operator(self) -> None:
        self._operator_task.cancel()
        await asyncio.wait([self._operator_task], timeout=SHUTDOWN_TIMEOUT_S)
        await self.session.executor.finish(SHUTDOWN_TIMEOUT_S)

    # ---- Phases ----

    async def run_phase(self, phase: Phase) -> None:
        """Run a phase now, whatever its trigger. Raises `TrialAborted` if it is impossible."""
        observer = self.observer
        # Symptoms can appear before the fault is confirmed, so buffer events to print them in time order. Do not
        # buffer if the operator is watching the output.
        in_order = nullcontext() if self.plan.operator.is_told else self.tape.recorder.defer_callbacks()
        async with self._phase_lock, self.alerts.hold_alerts():
            is_in_data = bool(phase.steps) or any(get_fault_kind(fault.kind).is_in_data for fault in phase.faults)
            await observer.read_state(is_whole=is_in_data)
            observer.is_staging = True
            try:
                with in_order:
                    await self.injector.add_faults(phase.faults)
                    await self.injector.run_phase_steps(phase)
                await observer.read_state(is_whole=is_in_data)
            finally:
                observer.is_staging = False

    def schedule_phases(self, phases: Sequence[Phase], healthy_at: float) -> None:
        """Run each phase once it is triggered. The delay of an unconditional phase counts from `healthy_at`.

        If the operator's changes have made a phase impossible, the phase is skipped, and the operator does not have
        to diagnose its faults.
        """
        self._pending_phases += phases
        for phase in phases:
            self.start_task(self._run_when_triggered(phase, healthy_at))

    def has_due_phase(self, history: TrialHistory) -> bool:
        """True if a scheduled phase has been triggered, but has not finished yet."""
        return any(_is_triggered(phase, history) for phase in self._pending_phases)

    async def _run_when_triggered(self, phase: Phase, healthy_at: float) -> None:
        await self.tape.wait_until(lambda history: _is_triggered(phase, history))
        since = healthy_at if phase.is_unconditional else self.tape.now()
        await asyncio.sleep(max(0.0, since + phase.after_s - self.tape.now()))
        try:
            await self.run_phase(phase)
        except TrialAborted as refused:
            self.tape.add(FaultEvent(state=LEFT_OUT, effect=str(refused)))
        self._pending_phases.remove(phase)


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
