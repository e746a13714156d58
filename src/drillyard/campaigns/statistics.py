"""Rates of trials that come in groups: those of one drill are related. Pure.

A group is (passed, counted). docs/campaigns.md explains the methods.
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Sequence
from statistics import NormalDist

from drillyard.drills.reports.statistics import CONFIDENCE, wilson

Group = tuple[int, int]


def interval(groups: Sequence[Group]) -> tuple[float, float]:
    """Of the rate of all trials: Wilson's, for the effective number of trials."""
    passed, counted = sum(one for one, _ in groups), sum(one for _, one in groups)
    size = effective_trials(groups)
    return wilson(size * passed / counted, size) if counted else (0.0, 1.0)


def effective_trials(groups: Sequence[Group]) -> float:
    """Between the number of drills, if all trials of a drill agree, and that of the trials."""
    groups = [one for one in groups if one[1]]
    drills, passed, counted = len(groups), sum(one for one, _ in groups), sum(one for _, one in groups)
    if drills <= 1:
        return counted
    least = counted**2 / sum(size**2 for _, size in groups)  # the drills, if they have equally many trials
    # A drill that always passes and one that never does are added: a few that look alike do not show that all do.
    each, level = counted / drills, (1 + CONFIDENCE) / 2
    rate = (passed + each) / (counted + 2 * each)
    effect = variance_of([*groups, (each, each), (0, each)]) / (rate * (1 - rate) / (counted + 2 * each))
    return max(least, counted / max(1, effect) * (NormalDist().inv_cdf(level) / t_quantile(level, drills - 1)) ** 2)


def variance_of(groups: Sequence[tuple[float, float]]) -> float:
    """Of the rate, from the differences between two groups or more."""
    counted = sum(one for _, one in groups)
    rate = sum(one for one, _ in groups) / counted
    return len(groups) / (len(groups) - 1) * sum((passed - rate * size) ** 2 for passed, size in groups) / counted**2


def t_quantile(level: float, freedom: int) -> float:
    """Of Student's distribution, for a level above one half."""
    low, high = 0.0, math.pi / 2
    for _ in range(60):
        angle = (low + high) / 2
        low, high = (angle, high) if _t_within(angle, freedom) < 2 * level - 1 else (low, angle)
    return math.sqrt(freedom) * math.tan(low)


def _t_within(angle: float, freedom: int) -> float:
    """The chance that |t| is below √freedom · tan(angle): the finite series for whole degrees of freedom."""
    is_odd = freedom % 2
    term, total = math.cos(angle) ** is_odd, 0.0
    for power in range(is_odd, freedom - 1, 2):
        total += term
        term *= math.cos(angle) ** 2 * (power + 1) / (power + 2)
    return 2 / math.pi * (angle + math.sin(angle) * total) if is_odd else math.sin(angle) * total


def pass_power(groups: Sequence[Group], k: int) -> float | None:
    """pass^k: the chance that k trials of a drill all pass, as the mean of the drills that have so many."""
    chances = [math.comb(passed, k) / math.comb(counted, k) for passed, counted in groups if counted >= k]
    return math.fsum(chances) / len(chances) if chances else None


def sign_flip_p(differences: Sequence[int]) -> float:
    """The chance of a sum so far from 0 if each difference could as well have the other sign. Exact."""
    sizes = Counter(abs(one) for one in differences if one)
    whole, observed = sum(size * count for size, count in sizes.items()), abs(sum(differences))
    ways = {0: 1}  # by the sum of those that are positive
    for size, count in sizes.items():
        before, ways, choices = ways, Counter(), 1
        for positive in range(count + 1):
            for total, number in before.items():
                ways[total + positive * size] += number * choices
            choices = choices * (count - positive) // (positive + 1)
    return sum(number for total, number in ways.items() if abs(2 * total - whole) >= observed) / sum(ways.values())
