"""Runs the trials of a campaign that have no result in its output folder yet, and stores every attempt."""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path

from msgspec import json

from drillyard import __version__
from drillyard.campaigns.executors import TrialPool
from drillyard.campaigns.folder import CampaignFolder, TrialAttempt
from drillyard.campaigns.process import ResultTooLarge, TrialLost
from drillyard.campaigns.records import FOLDER_SUITE, RESULT, CampaignPlan, TrialJob, TrialKey, TrialResult
from drillyard.campaigns.reports.text_report import escape_unprintable, format_crash
from drillyard.campaigns.runner import needs_retry, run_trials
from drillyard.campaigns.trial import void_result
from drillyard.drills.grading import GradeResult
from drillyard.errors import Misuse, RuntimeRefusal
from drillyard.inputs.limits import short_repr

# Abort after this many consecutive attempts produce no tape. The machine is then the likely cause, and continuing
# would use up every trial's retries.
MAX_CONSECUTIVE_LOST = 5
# Likewise for one operator's consecutive crashes and provider outages, which would waste the rest of the campaign.
MAX_CONSECUTIVE_ERRORS = 5


class CampaignStopped(RuntimeRefusal):
    """Too many attempts in a row went wrong. Their results are stored."""


def is_trial_finished(attempts: Sequence[TrialAttempt]) -> bool:
    results = [attempt.result for attempt in attempts]
    return not all(needs_retry(one.grade, len(results), is_deterministic=one.is_deterministic) for one in results)


def describe_incompatibility(one: TrialResult, other: TrialResult) -> str:
    """Describe why two results cannot be combined in one report, or return an empty string if they can."""
    if one.terms.server_version != other.terms.server_version:
        return "a different version of PD and TiKV"
    if one.terms != other.terms:
        return "a different runtime, grading mode or limit"
    if one.version != other.version:
        return "a different version of drillyard"
    if one.key.drill == other.key.drill and (one.suite, one.drill_hash) != (other.suite, other.drill_hash):
        if one.drill_hash == other.drill_hash and FOLDER_SUITE in (one.suite, other.suite):
            return f"different seeds for the drill {one.key.drill}, because only one campaign has its folder as `suite`"
        return f"a different version of the drill {one.key.drill}, or another drill with that name"
    if one.key.operator == other.key.operator and one.operator_hash != other.operator_hash:
        return f"a different command or program for the operator {short_repr(one.key.operator)}"
    return ""


class CampaignRun:
    """Runs or resumes a campaign. Create it only while the output folder is locked for the shard.

    With `rerun_void`, trials whose attempts were all void get a new set of attempts. Raises Misuse if the folder
    contains results that are incompatible with the plan.
    """

    def __init__(
        self,
        plan: CampaignPlan,
        keys: Sequence[TrialKey],
        folder: CampaignFolder,
        directory: Path,
        *,
        rerun_void: bool = False,
    ) -> None:
        self._plan = plan
        self._folder = folder
        self._directory = directory
        self._operators = {operator.label: operator for operator in plan.operators}
        self._drills = {drill.name: drill for drill in plan.drills}
        self._attempts = folder.read_attempts()
        self._check_results()
        self._disregarded = {
            id_: len(attempts)
            for id_, attempts in self._attempts.items()
            if rerun_void and attempts[-1].result.grade.result is GradeResult.VOID
        }
        self.left = [key for key in keys if not self._is_finished(key)]

    def _is_finished(self, key: TrialKey) -> bool:
        return is_trial_finished(self._attempts.get(key.id, [])[self._disregarded.get(key.id, 0) :])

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

    async def run(
        self, pool: TrialPool, on_attempt: Callable[[TrialAttempt, bool], None], max_errors: int | None = None
    ) -> None:
        """Run the remaining trials. Raises CampaignStopped if several attempts in a row go wrong.

        `on_attempt` is called with each attempt and a flag that is True if the trial will not be retried.
        `max_errors` replaces MAX_CONSECUTIVE_ERRORS, and 0 means no limit.
        """
        self._folder.write_plan(self._plan)
        lost, errors, unfinished = 0, Counter[str](), len(self.left)
        max_errors = MAX_CONSECUTIVE_ERRORS if max_errors is None else max_errors

        def record(key: TrialKey, outcome: tuple[dict[str, str], bool]) -> bool:
            nonlocal lost, unfinished
            files, is_too_large = outcome
            attempts = self._attempts.setdefault(key.id, [])
            attempts.append(self._folder.add_attempt(key, attempts, files))
            on_attempt(attempts[-1], is_finished := self._is_finished(key))
            unfinished -= is_finished
            lost = 0 if attempts[-1].result.has_tape or is_too_large else lost + 1
            if lost == MAX_CONSECUTIVE_LOST:
                problem = f"{lost} trials in a row could not run: {attempts[-1].result.grade.reasons[0]}"
                raise CampaignStopped(problem, "fix the problem, then run the same command to resume")
            errors[key.operator] = errors[key.operator] + 1 if _has_operator_error(attempts[-1].result) else 0
            if unfinished and 0 < max_errors <= errors[key.operator]:
                raise _stop_for_errors(attempts[-1], max_errors)
            return is_finished

        await run_trials(self.left, partial(self._attempt, pool), record, pool.jobs)

    async def _attempt(self, pool: TrialPool, key: TrialKey) -> tuple[dict[str, str], bool]:
        """Return the attempt's files, and whether they stand in for files that were too large."""
        job = self._build_job(key)
        try:
            return await asyncio.wrap_future(pool.executor.submit(pool.attempt, job)), False
        except TrialLost as error:
            return {RESULT: json.encode(void_result(job, str(error))).decode()}, isinstance(error, ResultTooLarge)


def _has_operator_error(result: TrialResult) -> bool:
    return bool(result.error) and result.grade.result is not GradeResult.PASSED


def _stop_for_errors(last: TrialAttempt, count: int) -> CampaignStopped:
    if last.result.grade.is_unavailable:
        what, fix = "its model provider is unavailable", "once it is back, run the same command with --rerun-void"
    else:
        what, fix = "it crashed", "fix the operator and give it a new `label`, or continue with --max-errors 0"
    first = f"the campaign stopped after {count} errors in a row from {last.result.key.operator}: {what}"
    lines = format_crash(f"{first}. Last error", last.result, str(last.path))
    return CampaignStopped("\n".join(map(escape_unprintable, lines)), fix)
