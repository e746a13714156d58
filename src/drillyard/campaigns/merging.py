"""The summary of one folder or several, such as those of shards."""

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
    """Of the operators with these labels, or of all. A trial that several folders have counts once. Raises Misuse."""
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
            raise Misuse(f"there is no operator {quoted(label)}", f"there are: {', '.join(map(quoted, operators))}")
    trials = [_trial(found) for found in planned.values() if found]
    missing = [key for key, found in planned.items() if not found]
    return summary_of(trials, list(dict.fromkeys(labels) or operators), list(drills), missing, left_out)


def _check(attempt: TrialAttempt, key: TrialKey, seen: dict[object, TrialResult]) -> None:
    if attempt.result.key != key:
        raise Misuse(f"{attempt.path} has the result of another trial", "remove it, and run the campaign again")
    for kind in (None, ("drill", key.drill), ("operator", key.operator)):
        if why := difference(attempt.result, seen.setdefault(kind, attempt.result)):
            fix = "report such folders one by one, and give each version of an operator its own `label`"
            raise Misuse(f"{attempt.path.parents[1]} has results with {why}", fix)


def _rank(attempts: Sequence[TrialAttempt]) -> tuple[bool, bool, bool]:
    is_counted = any(one.result.grade.result is not GradeResult.VOID for one in attempts)
    return is_counted, is_over(attempts), bool(attempts)


def _trial(attempts: Sequence[TrialAttempt]) -> Trial:
    *earlier, last = attempts
    return Trial(last.result, str(last.path), tuple((one.result, str(one.path)) for one in earlier))
