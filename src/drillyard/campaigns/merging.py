"""Merges the results from one or more campaign folders, such as one per shard, into a summary."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path

from drillyard.campaigns.folder import CampaignFolder, TrialAttempt
from drillyard.campaigns.records import TrialKey, TrialResult
from drillyard.campaigns.running import difference, is_over
from drillyard.campaigns.summary import Summary, Trial, summary_of
from drillyard.drills.grading import GradeResult
from drillyard.errors import Misuse
from drillyard.inputs.limits import quoted


def summarise(paths: Sequence[Path], labels: Sequence[str] = (), shard: tuple[int, int] = (1, 1)) -> Summary:
    """Summarise the results in these folders for the operators in `labels`, or for all operators by default.

    A trial found in several folders counts once. Raises Misuse for incompatible results or an unknown label.
    """
    planned: dict[TrialKey, list[TrialAttempt]] = {}
    operators, drills, seen = dict[str, None](), dict[str, None](), dict[object, TrialResult]()
    left_out = 0
    for folder in map(CampaignFolder, dict.fromkeys(paths)):
        plan, attempts = folder.plan(), folder.attempts()
        left_out += len(attempts.keys() - {key.id for key in plan.keys(1, 1)})
        operators |= dict.fromkeys(one.label for one in plan.operators)
        drills |= dict.fromkeys(one.name for one in plan.drills)
        for key in plan.keys(*shard):
            if labels and key.operator not in labels:
                continue
            found = attempts.get(key.id, [])
            for attempt in found:
                _check(attempt, key, seen)
            left_out += bool(planned.setdefault(key, []) and found)
            if _rank(found) > _rank(planned[key]):
                planned[key] = found
    for label in labels:
        if label not in operators:
            raise Misuse(f"unknown operator {quoted(label)}", f"use one of: {', '.join(map(quoted, operators))}")
    trials = [_trial(found) for found in planned.values() if found]
    missing = [key for key, found in planned.items() if not found]
    return summary_of(trials, list(dict.fromkeys(labels) or operators), list(drills), missing, left_out)


def _check(attempt: TrialAttempt, key: TrialKey, seen: dict[object, TrialResult]) -> None:
    if attempt.result.key != key:
        raise Misuse(f"{attempt.path} contains the result of a different trial", "remove it and run the campaign again")
    for kind in (None, ("drill", key.drill), ("operator", key.operator)):
        if why := difference(attempt.result, seen.setdefault(kind, attempt.result)):
            fix = "report on these folders separately, and give each version of an operator its own `label`"
            raise Misuse(f"{attempt.path.parents[1]} contains results produced with {why}", fix)


def _rank(attempts: Sequence[TrialAttempt]) -> tuple[bool, bool, bool]:
    is_counted = any(one.result.grade.result is not GradeResult.VOID for one in attempts)
    return is_counted, is_over(attempts), bool(attempts)


def _trial(attempts: Sequence[TrialAttempt]) -> Trial:
    *earlier, last = attempts
    return Trial(last.result, str(last.path), tuple((one.result, str(one.path)) for one in earlier))
