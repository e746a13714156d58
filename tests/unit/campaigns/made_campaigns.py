"""Helpers that run the real campaign code with a fake function in place of each trial."""

import asyncio
from concurrent.futures import ThreadPoolExecutor

from msgspec import json, structs

from drillyard.campaigns.campaign_run import CampaignRun
from drillyard.campaigns.executors import TrialPool
from drillyard.campaigns.folder import CampaignFolder
from drillyard.campaigns.records import (
    PAGE,
    RESULT,
    TAPE,
    CampaignPlan,
    CampaignSettings,
    PlannedDrill,
    PlannedOperator,
)
from drillyard.campaigns.trial import void_result
from drillyard.drills.grading import Grade, GradeResult, Score, TrialTimes
from drillyard.drills.grading.charges import Charges


def plan_of(operators=("new", "old"), drills=3, trials=2, **more):
    return CampaignPlan(
        terms=CampaignSettings(runtime="virtual"),
        operators=tuple(PlannedOperator(label=label, run="none") for label in operators),
        drills=tuple(PlannedDrill(name=f"d{number}", suite="basics 1", hash=f"h{number}") for number in range(drills)),
        trials=trials,
        seed=more.get("seed", 1),
    )


def files_of(job, has_passed, reason="it was not restored", diagnosed=13, excess_s=0, charges=None, **fields):
    """Return the output files of a fake trial. The trial is void if `has_passed` is None."""
    if has_passed is None:
        result = structs.replace(void_result(job, "no symptom"), has_tape=True, **fields)
        return {RESULT: json.encode(result).decode(), TAPE: "a tape\n", PAGE: "a page\n"}
    grade = Grade(
        GradeResult.PASSED if has_passed else GradeResult.FAILED,
        TrialTimes(
            in_effect=10, symptom=11, raised=12, diagnosed=diagnosed, restored=14 + job.round if has_passed else None
        ),
        () if has_passed else (reason,),
        diagnosis=Score(True),
        mitigation=Score(has_passed),
        safety=Score(True),
        score=has_passed * 60 / (60 + excess_s),
        charges=charges or Charges(excess_s + 2.0, 1.0, 3.0),
    )
    result = structs.replace(void_result(job, ""), grade=grade, has_tape=True, isolation="none", calls=4, **fields)
    return {RESULT: json.encode(result).decode(), TAPE: "a tape\n", PAGE: "a page\n"}


def new_passes(job):
    return files_of(job, job.operator.label == "new")


def run(
    path,
    plan,
    attempt=new_passes,
    shard=(1, 1),
    on_attempt=lambda attempt, is_over: None,
    jobs=2,
    max_errors=None,
    rerun_void=False,
):
    folder = CampaignFolder(path)
    with ThreadPoolExecutor(jobs) as executor, folder.lock_shard(*shard):
        trials = CampaignRun(plan, list(plan.trial_keys(*shard)), folder, path, rerun_void=rerun_void)
        asyncio.run(trials.run(TrialPool(executor, attempt, jobs), on_attempt, max_errors))
    return path
