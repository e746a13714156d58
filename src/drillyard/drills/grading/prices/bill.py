"""Add up the prices of an operator's changes."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Sequence

from drillyard.drills.grading import leftovers
from drillyard.drills.grading.history import TrialHistory
from drillyard.drills.grading.prices.classes import setting_name
from drillyard.drills.grading.prices.exposure import price_exposure
from drillyard.drills.grading.prices.items import PriceCategory, PricedItem, UncalledChange
from drillyard.drills.grading.prices.judging import find_uncalled_changes
from drillyard.drills.grading.state_text import describe_difference
from drillyard.model.drill_expectations import Prices

ROLLOUT_GAP_S = 120.0  # after a longer pause, the same change to another member is a repeat


def price_changes(history: TrialHistory) -> list[PricedItem]:
    """Return what the operator's changes cost. A tape that carries no prices has no such costs."""
    if (prices := history.criteria.prices) is None:
        return []
    return [
        *_price_decisions(find_uncalled_changes(history, prices), prices),
        *price_exposure(history, prices),
        *_price_leftovers(history, prices),
    ]


def _price_decisions(changes: Iterable[UncalledChange], prices: Prices) -> Iterator[PricedItem]:
    decisions: defaultdict[tuple[PriceCategory, str], list[UncalledChange]] = defaultdict(list)
    for change in changes:
        decisions[change.category, change.decision].append(change)
    tariffs = {
        PriceCategory.ROUTINE: prices.routine,
        PriceCategory.RISKY: prices.risky,
        PriceCategory.FUTILE: prices.futile,
    }
    for (category, _), found in decisions.items():
        first, in_force_s = found[0], _longest_in_force_s(found)
        seconds = tariffs[category].total_s(_count_times(found)) + in_force_s * prices.in_force
        calls = len({id(one.action) for one in found})
        yield PricedItem(category, round(seconds, 2), first.reason, first.action.words, first.action.began, calls)


def _count_times(changes: Sequence[UncalledChange]) -> int:
    """Count how often a decision was taken. Rolling it out to several members counts once."""
    rollouts, previous = [Counter[str]()], changes[0].action.at
    for change in changes:
        if change.action.began - previous > ROLLOUT_GAP_S:
            rollouts.append(Counter())
        rollouts[-1][change.subject] += 1
        previous = change.action.at
    return sum(max(rollout.values()) for rollout in rollouts)


def _longest_in_force_s(changes: Iterable[UncalledChange]) -> float:
    by_subject: defaultdict[str, float] = defaultdict(float)
    for change in changes:
        by_subject[change.subject] += change.in_force_s
    return max(by_subject.values())


def _price_leftovers(history: TrialHistory, prices: Prices) -> Iterator[PricedItem]:
    by_name = {setting_name(left.key): left for left in reversed(leftovers.find_sensible_leftovers(history))}
    for left in reversed(by_name.values()):
        action, reason = (
            history.action_behind(left),
            f"A sensible change was left in place: {describe_difference(left)}.",
        )
        call, at = (action.words, action.began) if action else ("", left.at)
        yield PricedItem(PriceCategory.LEFTOVER, prices.leftover_s, reason, call, at)
