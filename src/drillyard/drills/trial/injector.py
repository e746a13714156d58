"""Inject a drill's faults, run its steps, and record them on the tape.

Faults are registered in the ledger, so they are undone even if this process is killed.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Iterator, Sequence
from dataclasses import replace
from string import digits

from drillyard.access import ClusterAccess
from drillyard.actions.executor import ActionExecutor
from drillyard.actions.requests import Outcome, Policy
from drillyard.drills.grading.state_text import describe_unmet
from drillyard.drills.spec.drill import STEPS, Phase, PlannedFault, ScriptStep
from drillyard.drills.trial.setup import TrialAborted, split_regions
from drillyard.drills.trial.tape_file import LiveTape
from drillyard.errors import DrillyardError
from drillyard.faults import inject
from drillyard.faults.fault import Fault
from drillyard.faults.kinds import get_fault_kind
from drillyard.faults.ledger import Ledger, UndoneBy
from drillyard.load.plan import LoadPlan
from drillyard.model.tape import BY_DRILL, BY_HEALING, BY_REPAIR, BY_TIME, IN_EFFECT, UNDONE, WITHOUT_EFFECT, FaultEvent

STEP_TIMEOUT_S = 300.0  # timeout for a step that waits for a cluster state
_UNDONE_BY_ON_TAPE = {UndoneBy.TIME: BY_TIME, UndoneBy.HANDLED: BY_REPAIR, UndoneBy.HEAL: BY_HEALING}


class DrillInjector:
    def __init__(self, cluster: ClusterAccess, tape: LiveTape, ledger: Ledger, load: LoadPlan) -> None:
        self._load = load
        self._ledger = ledger
        self._cluster = cluster
        self._tape = tape
        self._executor = ActionExecutor(cluster.backstage(), Policy.ALL)
        self._active_faults: dict[int, PlannedFault] = {}  # active faults by ledger ID
        self._injecting: dict[str, tuple[float, float]] = {}  # target member or role -> injection (start, end)

    @property
    def has_active_faults(self) -> bool:
        return bool(self._active_faults)

    @property
    def has_timed_faults(self) -> bool:
        return any(fault.for_s and not fault.is_noise for fault in self._active_faults.values())

    def was_starting_or_stopping(self, member: str, at: float) -> bool:
        """True if one of the drill's faults or steps was starting or stopping `member` at time `at`."""
        times = (self._injecting.get(target, (math.inf, math.inf)) for target in (member, member.rstrip(digits)))
        return any(began <= at <= ended for began, ended in times) or self._executor.was_operating(member, at)

    async def add_faults(self, faults: Sequence[PlannedFault]) -> None:
        """Inject the faults concurrently. Raises `TrialAborted` if an injection fails."""
        for error in await asyncio.gather(*map(self._inject_fault, faults), return_exceptions=True):
            if error is not None:
                raise error

    async def _inject_fault(self, fault: PlannedFault) -> None:
        clock = self._cluster.clock
        began = clock.now()
        self._injecting[fault.target] = began, math.inf
        try:
            added = await inject.add(
                self._cluster, Fault(fault.kind, fault.target, fault.options, fault.for_s), force=True
            )
        except DrillyardError as refused:
            raise TrialAborted(f"cannot inject {fault.kind} on {fault.target}: {refused}") from refused
        finally:
            self._injecting[fault.target] = began, clock.now()
        self._active_faults[added.id] = fault
        event = FaultEvent(
            state=IN_EFFECT if added.effect else WITHOUT_EFFECT,
            fault=fault.kind,
            target=fault.target,
            effect=added.effect,
            silences=get_fault_kind(fault.kind).unavailable(self._cluster, added.fault),
            is_noise=fault.is_noise,
        )
        self._tape.add(event, ago_s=clock.now() - (added.since or clock.now()))

    async def run_steps(self, steps: Sequence[ScriptStep]) -> None:
        """Run the steps in order. Raises `TrialAborted` if an action fails or a wait times out."""
        for step in steps:
            if step.action:
                answer = await self._executor.call(step.action, step.resolve_arguments(self._tape.state))
                if answer.outcome is not Outcome.DONE:
                    raise TrialAborted(f"the drill step `{step.action}` failed: {answer.why}")
            await asyncio.sleep(step.wait_s)
            if not await self._tape.wait_for_state(step.until, STEP_TIMEOUT_S):
                missing = "; ".join(describe_unmet(self._tape.state, step.until))
                raise TrialAborted(f"a drill step timed out after {STEP_TIMEOUT_S:.0f} s: {missing}")

    async def run_phase_steps(self, phase: Phase) -> None:
        """Run a phase's scripted steps. The steps are never undone.

        If the steps are the cause of the incident, they are recorded on the tape as a fault.
        """
        began = self._cluster.clock.now()
        await self.run_steps(phase.steps)
        if phase.regions:
            await split_regions(self._cluster, self._load, phase.regions)
        if not phase.name:
            return
        done = (" ".join((step.action, *map(str, step.arguments.values()))) for step in phase.steps if step.action)
        event = FaultEvent(state=IN_EFFECT, fault=STEPS, target=phase.name, effect="; ".join(done) or "none")
        self._tape.add(event, ago_s=self._cluster.clock.now() - began)

    def ended_faults(self) -> Iterator[FaultEvent]:
        """Yield an event for each fault that was undone since the last call."""
        entries = [
            entry for number in self._active_faults if (entry := self._ledger.fault(number)) and not entry.is_open
        ]
        for entry in entries:
            fault = self._active_faults.pop(entry.id)
            event = FaultEvent(state=UNDONE, fault=fault.kind, target=fault.target, is_noise=fault.is_noise)
            yield replace(event, by=_UNDONE_BY_ON_TAPE.get(UndoneBy(entry.by), BY_DRILL))
