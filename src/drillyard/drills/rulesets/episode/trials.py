"""The rules for running an episode, which differ from a shift's in the task and the ending."""

from __future__ import annotations

import asyncio

from drillyard.drills.grading.history import TrialHistory
from drillyard.drills.rulesets.contract.trials import HarnessDefaults
from drillyard.drills.rulesets.episode import ending
from drillyard.drills.rulesets.episode.task import episode_task_text
from drillyard.drills.rulesets.shift.drill import Shift
from drillyard.drills.rulesets.shift.jobs.plan import JobPlan
from drillyard.drills.rulesets.shift.trials import ShiftRules, ShiftScenario
from drillyard.drills.spec.drill import Drill
from drillyard.operators.session import SessionTerms

DECIDE_EVERY_S = 2.5


class EpisodeScenario(ShiftScenario):
    _decides_at = 0.0

    async def wait_for_recurrence(self, plan: JobPlan) -> None:
        tape = self.stage.tape
        await asyncio.sleep(plan.starts_s + ending.FIRST_PAGE_S - tape.now())
        await tape.wait_until(
            lambda history: ending.left_at(history, self.stage.exited_at) is not None, plan.recurs_s - tape.now()
        )

    def is_over(self, history: TrialHistory) -> bool:
        stage, now = self.stage, self.stage.tape.now()
        if now < self._decides_at or (stage.session.executor.is_changing and now < history.limits.restore_s):
            return False
        self._decides_at = now + DECIDE_EVERY_S
        return ending.is_over(history, now, stage.exited_at)


class EpisodeRules(ShiftRules):
    scenario = EpisodeScenario
    harness_defaults = HarnessDefaults(max_messages=400, agent_timeout_s=3600, gives_partial_credit=True)
    ends_after_done = True

    def asks_for_diagnosis(self, drill: Drill) -> bool:
        assert isinstance(drill, Shift)
        return not drill.may_overload

    def describe_task(self, shift: Shift, terms: SessionTerms) -> str:
        return episode_task_text(shift, calls=terms.calls, is_virtual=terms.is_virtual)


TRIAL_RULES = EpisodeRules()
