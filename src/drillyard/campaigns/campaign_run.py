"""Runs the trials of a campaign that have no result in its output folder yet, and stores every attempt."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path

from msgspec import json

from drillyard import __version__
from drillyard.campaigns.executors import TrialPool
from drillyard.campaigns.folder import CampaignFolder, TrialAttempt
from drillyard.campaigns.process import TrialLost
from drillyard.campaigns.records import RESULT, CampaignPlan, TrialJob, TrialKey, TrialResult
from drillyard.campaigns.runner import needs_retry, run_trials
from drillyard.campaigns.trial import void_result
from drillyard.errors import Misuse, RuntimeRefusal
from drillyard.inputs.limits import short_repr

# Abort after this many consecutive attempts produce no tape. The machine is then the likely cause, and continuing
# would use up every trial's retries.
MAX_CONSECUTIVE_LOST = 5


def is_trial_finished(attempts: Sequence[TrialAttempt]) -> bool:
    results = [attempt.result for attempt in attempts]
    return not all(needs_retry(one.grade, len(results), is_deterministic=one.is_deterministic) for one in results)


def describe_incompatibility(one: TrialResult, other: TrialResult) -> str:
    """Describe why two results cannot be combined in one report, or return an empty string if they can."""
    if one.terms != other.terms:
        return "a different runtime, grading mode or limit"
    if one.version != other.version:
        return "a different version of drillyard"
    if one.key.drill == other.key.drill and (one.suite, one.drill_hash) != (other.suite, other.drill_hash):
        return f"a different version of the drill {one.key.drill}"
    if one.key.operator == other.key.operator and one.operator_hash != other.operator_hash:
        return f"a different command or program for the operator {short_repr(one.key.operator)}"
    return ""


class CampaignRun:
    """Runs or resumes a campaign. Create it only while the output folder is locked for the shard.

    Raises Misuse if the folder contains results that are incompatible with the plan.
    """

    def __init__(self, plan: CampaignPlan, keys: Sequence[TrialKey], folder: CampaignFolder, directory: Path) -> None:
        self._plan = plan
        self._folder = folder
        self._directory = directory
        self._operators = {operator.label: operator for operator in plan.operators}
        self._drills = {drill.name: drill for drill in plan.drills}
        self._attempts = folder.read_attempts()
        self._check_results()
        self.left = [key for key in keys if not is_trial_finished(self._attempts.get(key.id, ()))]

    def _check_results(self) -> None:
        first_drill, first_operator = self._plan.drills[0].name, self._plan.operators[0].label
        kinds = {
            (attempt.result.key.operator, attempt.result.key.drill): attempt.result
            for attempt, *_ in self._attempts.values()
        }
        for (operator, drill), result in kinds.items():
            operator = operator if operator in self._operators else first_operator
            key = TrialKey(operator=operator, drill=drill if drill in self._drills else first_drill, round=0)
            if why := describe_incompatibility(result, void_result(self._build_job(key), "")):
                raise Misuse(
                    f"{self._folder.path} contains results produced with {why}",
                    "use a different --output folder or, if an operator has changed, give it a new `label`",
                )

    def _build_job(self, key: TrialKey) -> TrialJob:
        return TrialJob(
            version=__version__,
            terms=self._plan.terms,
            operator=self._operators[key.operator],
            drill=self._drills[key.drill],
            round=key.round,
            directory=str(self._directory),
        )

    async def run(self, pool: TrialPool, on_attempt: Callable[[TrialAttempt, bool], None]) -> None:
        """Run the remaining trials. Raises RuntimeRefusal if several attempts in a row fail to run.

        `on_attempt` is called with each attempt and a flag that is True if the trial will not be retried.
        """
        self._folder.write_plan(self._plan)
        lost = 0

        def record(key: TrialKey, files: dict[str, str]) -> bool:
            nonlocal lost
            attempts = self._attempts.setdefault(key.id, [])
            attempts.append(self._folder.add_attempt(key, attempts, files))
            on_attempt(attempts[-1], is_finished := is_trial_finished(attempts))
            lost = 0 if attempts[-1].result.has_tape else lost + 1
            if lost == MAX_CONSECUTIVE_LOST:
                problem = f"{lost} trials in a row could not run: {attempts[-1].result.grade.reasons[0]}"
                raise RuntimeRefusal(problem, "fix the problem, then run the same command to resume")
            return is_finished

        await run_trials(self.left, partial(self._attempt, pool), record, pool.jobs)

    async def _attempt(self, pool: TrialPool, key: TrialKey) -> dict[str, str]:
        job = self._build_job(key)
        try:
            return await asyncio.wrap_future(pool.executor.submit(pool.attempt, job))
        except TrialLost as error:
            return {RESULT: json.encode(void_result(job, str(error))).decode()}
