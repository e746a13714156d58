"""Run the trials of a plan that have no result yet, several at a time."""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable, Sequence
from concurrent.futures import Future
from pathlib import Path

from msgspec import json

from drillyard import __version__
from drillyard.campaigns.executors import Pool
from drillyard.campaigns.folder import CampaignFolder, TrialAttempt
from drillyard.campaigns.process import TrialLost
from drillyard.campaigns.records import ATTEMPTS, RESULT, CampaignPlan, TrialJob, TrialKey, TrialResult
from drillyard.campaigns.trial import void_result
from drillyard.drills.grading import GradeResult
from drillyard.errors import Misuse, RuntimeRefusal
from drillyard.inputs.limits import quoted

MOST_LOST = 5  # attempts in a row without a tape: then the machine is at fault, and the trials keep their attempts


def is_over(attempts: Sequence[TrialAttempt]) -> bool:
    return len(attempts) >= ATTEMPTS or any(one.result.grade.result is not GradeResult.VOID for one in attempts)


def difference(one: TrialResult, other: TrialResult) -> str:
    """Why the two do not belong in one report; empty if they do."""
    if one.terms != other.terms:
        return "another runtime, grade or limit"
    if one.version != other.version:
        return "another version of drillyard"
    if one.key.drill == other.key.drill and (one.suite, one.drill_hash) != (other.suite, other.drill_hash):
        return f"another version of the drill {one.key.drill}"
    if one.key.operator == other.key.operator and one.operator_hash != other.operator_hash:
        return f"another command or program for the operator {quoted(one.key.operator)}"
    return ""


class CampaignRun:
    """Make it while `folder.running`. Raises Misuse if the folder has results that the plan would change."""

    def __init__(self, plan: CampaignPlan, keys: Sequence[TrialKey], folder: CampaignFolder, directory: Path) -> None:
        self._plan = plan
        self._folder = folder
        self._directory = directory
        self._operators = {one.label: one for one in plan.operators}
        self._drills = {one.name: one for one in plan.drills}
        self._attempts = folder.attempts()
        self._check_results()
        self.left = deque(key for key in keys if not is_over(self._attempts.get(key.id, ())))

    def _check_results(self) -> None:
        first_drill, first_operator = self._plan.drills[0].name, self._plan.operators[0].label
        kinds = {(one.result.key.operator, one.result.key.drill): one.result for one, *_ in self._attempts.values()}
        for (operator, drill), result in kinds.items():
            operator = operator if operator in self._operators else first_operator
            key = TrialKey(operator=operator, drill=drill if drill in self._drills else first_drill, round=0)
            if why := difference(result, void_result(self._job(key), "")):
                raise Misuse(
                    f"{self._folder.path} has results with {why}",
                    "give another --output, or a new `label` to a changed operator",
                )

    def _job(self, key: TrialKey) -> TrialJob:
        return TrialJob(
            version=__version__,
            terms=self._plan.terms,
            operator=self._operators[key.operator],
            drill=self._drills[key.drill],
            round=key.round,
            directory=str(self._directory),
        )

    async def run(self, pool: Pool, on_attempt: Callable[[TrialAttempt, bool], None]) -> None:
        """`on_attempt` is also told whether the trial is over. Raises RuntimeRefusal when no trial can run."""
        self._folder.write_plan(self._plan)
        loop, done = asyncio.get_running_loop(), asyncio.Queue[Future[dict[str, str]]]()
        running: dict[Future[dict[str, str]], TrialKey] = {}
        lost = 0
        try:
            while self.left or running:
                while self.left and len(running) < pool.jobs:
                    key = self.left.popleft()
                    running[future := pool.executor.submit(pool.attempt, self._job(key))] = key
                    future.add_done_callback(lambda one: loop.call_soon_threadsafe(done.put_nowait, one))
                future = await done.get()
                key = running.pop(future)
                attempts = self._attempts.setdefault(key.id, [])
                attempts.append(self._folder.add(key, attempts, self._files_of(future, key)))
                if not is_over(attempts):
                    self.left.append(key)
                on_attempt(attempts[-1], is_over(attempts))
                lost = 0 if attempts[-1].result.has_tape else lost + 1
                if lost == MOST_LOST:
                    problem = f"{lost} trials in a row could not run: {attempts[-1].result.grade.reasons[0]}"
                    raise RuntimeRefusal(problem, "remove the cause, and run the same command to resume")
        finally:
            for future in running:
                future.cancel()

    def _files_of(self, future: Future[dict[str, str]], key: TrialKey) -> dict[str, str]:
        try:
            return future.result()
        except TrialLost as error:
            return {RESULT: json.encode(void_result(self._job(key), str(error))).decode()}
