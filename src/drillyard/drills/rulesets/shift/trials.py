"""The rules for running a shift, whose events come at fixed times whatever the operator does."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from dataclasses import replace
from typing import Any

from drillyard.drills.grading.history import TrialHistory
from drillyard.drills.rulesets.contract.trials import HarnessDefaults, Scenario, Solver, TrialRules
from drillyard.drills.rulesets.shift import pager, rules, tools
from drillyard.drills.rulesets.shift.drill import Shift
from drillyard.drills.rulesets.shift.jobs.plan import JobPlan
from drillyard.drills.rulesets.shift.jobs.runner import JobRunner
from drillyard.drills.rulesets.shift.operators import baselines, reflex
from drillyard.drills.rulesets.shift.operators.desk import Desk
from drillyard.drills.rulesets.shift.operators.expert import work_shift
from drillyard.drills.rulesets.shift.task import PERSON_INSTRUCTIONS, shift_task_text
from drillyard.drills.rulesets.shift.toolset import PLAIN_TOOLS
from drillyard.drills.spec.drill import Drill
from drillyard.drills.trial.tape_file import LiveTape
from drillyard.operators.session import BuiltInOperator, SessionTerms
from drillyard.operators.tools import SessionTools, TrialOver


def _at_desk(work: Callable[[Desk], Awaitable[None]]) -> BuiltInOperator:
    return lambda session, seed: work(Desk.in_process(session))


_BUILT_IN_OPERATORS: Mapping[str, BuiltInOperator] = {
    "rules": _at_desk(baselines.restart_whatever_alerts),
    "expert": _at_desk(work_shift),
    "random": lambda session, seed: baselines.act_at_random(Desk.in_process(session), seed),
    "reflex": _at_desk(reflex.respond_from_table),
    "blind": _at_desk(baselines.try_every_repair),
}


class ShiftScenario(Scenario):
    """It has no check of the repair, because the requirements of its events cover the members' files."""

    async def play(self) -> None:
        stage, shift = self.stage, self.stage.drill
        assert isinstance(shift, Shift)
        stage.schedule_phases(shift.phases, 0.0)
        stage.start_task(pager.send_messages(stage.alerts, stage.tape, shift.messages))
        if plan := shift.jobs:
            stage.start_task(JobRunner(stage, plan).run(stage.start_task(self.wait_for_recurrence(plan))))
        await pager.send_alerts(stage.alerts, stage.tape, shift)

    async def wait_for_recurrence(self, plan: JobPlan) -> None:
        await asyncio.sleep(plan.recurs_s - self.stage.tape.now())

    def is_over(self, history: TrialHistory) -> bool:
        return self.stage.tape.now() >= history.limits.restore_s


class ShiftRules(TrialRules):
    scenario = ShiftScenario
    toolset = PLAIN_TOOLS
    harness_defaults = HarnessDefaults(max_messages=1500, agent_timeout_s=4 * 3600, gives_partial_credit=True)
    state_interval_s = 2.5
    has_fixed_length = True
    call_delay_s = rules.CALL_S
    needs_emulated_stores = "its regions have a nominal size"

    def health_interval_s(self, *, is_virtual: bool) -> float:
        return 30.0  # no alert or goal depends on the health checks

    def causes(self, drill: Drill) -> Mapping[str, str]:
        return rules.CAUSES

    def describe_task(self, shift: Shift, terms: SessionTerms) -> str:
        return shift_task_text(shift, calls=terms.calls, is_virtual=terms.is_virtual)

    def complete_terms(self, drill: Drill, terms: SessionTerms, *, is_person: bool) -> SessionTerms:
        assert isinstance(drill, Shift)

        def refusal(name: str, arguments: Mapping[str, Any]) -> str:
            return tools.explain_refusal(name, is_person=is_person) or terms.refusal(name, arguments)

        return replace(
            terms,
            task=self.describe_task(drill, terms),
            has_jobs=True,
            refusal=refusal,
            is_shift=True,
            built_in_operators=_BUILT_IN_OPERATORS,
            person_instructions=PERSON_INSTRUCTIONS,
        )

    def create_solver(self, drill: Drill, tape: LiveTape) -> Solver:
        async def work_whole_shift(session_tools: SessionTools) -> None:
            """A shift has no scripted solution, so the expert works it and leaves no request for the client."""
            with suppress(TrialOver):
                await work_shift(Desk(session_tools))

        return work_whole_shift


TRIAL_RULES = ShiftRules()
