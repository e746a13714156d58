"""Merges the results from one or more campaign folders, such as one per shard, into a summary."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from dataclasses import replace
from pathlib import Path

from msgspec import structs

from drillyard.campaigns.campaign_run import describe_incompatibility, is_trial_finished
from drillyard.campaigns.folder import CampaignFolder, TrialAttempt
from drillyard.campaigns.records import TAPE, TrialKey, TrialResult
from drillyard.campaigns.summary import CampaignSummary, CampaignTrial, build_campaign_summary
from drillyard.drills.grading import GradeResult
from drillyard.drills.run import grade_tape
from drillyard.errors import Misuse
from drillyard.inputs.limits import short_repr


def summarise(paths: Sequence[Path], labels: Sequence[str] = (), shard: tuple[int, int] = (1, 1)) -> CampaignSummary:
    """Summarise the results in these folders for the operators in `labels`, or for all operators by default.

    A trial found in several folders counts once. Raises Misuse for incompatible results or an unknown label.
    """
    planned: dict[TrialKey, list[TrialAttempt]] = {}
    operators, drills, seen = dict[str, None](), dict[str, None](), dict[object, TrialResult]()
    left_out = 0
    for folder in map(CampaignFolder, dict.fromkeys(paths)):
        plan, attempts = folder.read_plan(), folder.read_attempts()
        left_out += len(attempts.keys() - {key.id for key in plan.trial_keys(1, 1)})
        operators |= dict.fromkeys(operator.label for operator in plan.operators)
        drills |= dict.fromkeys(drill.name for drill in plan.drills)
        for key in plan.trial_keys(*shard):
            if labels and key.operator not in labels:
                continue
            found = attempts.get(key.id, [])
            for attempt in found:
                _check_compatible(attempt, key, seen)
            left_out += bool(planned.setdefault(key, []) and found)
            if _completeness_rank(found) > _completeness_rank(planned[key]):
                planned[key] = found
    for label in labels:
        if label not in operators:
            raise Misuse(
                f"unknown operator {short_repr(label)}", f"use one of: {', '.join(map(short_repr, operators))}"
            )
    trials = [_trial_from_attempts(found) for found in planned.values() if found]
    missing = [key for key, found in planned.items() if not found]
    return build_campaign_summary(trials, list(dict.fromkeys(labels) or operators), list(drills), missing, left_out)


def _check_compatible(attempt: TrialAttempt, key: TrialKey, seen: dict[object, TrialResult]) -> None:
    if attempt.result.key != key:
        raise Misuse(f"{attempt.path} contains the result of a different trial", "remove it and run the campaign again")
    for kind in (None, ("drill", key.drill), ("operator", key.operator)):
        if why := describe_incompatibility(attempt.result, seen.setdefault(kind, attempt.result)):
            fix = "report on these folders separately, and give each version of an operator its own `label`"
            raise Misuse(f"{attempt.path.parents[1]} contains results produced with {why}", fix)


def _completeness_rank(attempts: Sequence[TrialAttempt]) -> tuple[bool, bool, bool]:
    is_counted = any(attempt.result.grade.result is not GradeResult.VOID for attempt in attempts)
    return is_counted, is_trial_finished(attempts), bool(attempts)


def _trial_from_attempts(attempts: Sequence[TrialAttempt]) -> CampaignTrial:
    *earlier, last = attempts
    return CampaignTrial(
        _with_score(last), str(last.path), tuple((attempt.result, str(attempt.path)) for attempt in earlier)
    )


def _with_score(attempt: TrialAttempt) -> TrialResult:
    """Return the attempt's result. A score or a reward that was not stored is taken from the tape, if possible."""
    grade = attempt.result.grade
    if None not in (grade.score, grade.reward) or grade.result is GradeResult.VOID:
        return attempt.result
    with suppress(Misuse):
        regraded = grade_tape(attempt.path / TAPE).grade
        grade = replace(grade, reward=regraded.reward)
        if grade.score is None:
            grade = replace(grade, score=regraded.score, charges=regraded.charges)
    if attempt.result.grade.score is None and grade.result is GradeResult.FAILED:
        grade = replace(grade, score=0.0)
    return structs.replace(attempt.result, grade=grade)
