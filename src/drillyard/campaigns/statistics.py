"""Pass rate statistics for clustered samples, since trials of the same drill are correlated.

Each drill's trials form a group, given as a (passed, counted) pair. docs/internals/campaigns.md explains the methods.
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Sequence
from statistics import NormalDist

from drillyard.drills.reports.statistics import CONFIDENCE, wilson

Group = tuple[int, int]


def pass_rate_interval(groups: Sequence[Group]) -> tuple[float, float]:
    """Return the Wilson confidence interval for the overall pass rate, using the effective sample size."""
    passed, counted = sum(one for one, _ in groups), sum(one for _, one in groups)
    size = effective_sample_size(groups)
    return wilson(size * passed / counted, size) if counted else (0.0, 1.0)


def effective_sample_size(groups: Sequence[Group]) -> float:
    """Return the number of independent trials that would carry as much information as these correlated trials.

    The maximum is the number of trials. The minimum is the number of drills, and applies when every drill either
    always passes or always fails.
    """
    groups = [group for group in groups if group[1]]
    drills, passed, counted = len(groups), sum(one for one, _ in groups), sum(one for _, one in groups)
    if drills <= 1:
        return counted
    least = counted**2 / sum(size**2 for _, size in groups)  # the drill count, if all groups are the same size
    # Add two dummy drills, one that always passes and one that always fails. Otherwise a few drills with similar pass
    # rates would understate the variance between drills.
    each, level = counted / drills, (1 + CONFIDENCE) / 2
    rate = (passed + each) / (counted + 2 * each)
    effect = clustered_variance([*groups, (each, each), (0, each)]) / (rate * (1 - rate) / (counted + 2 * each))
    return max(least, counted / max(1, effect) * (NormalDist().inv_cdf(level) / t_quantile(level, drills - 1)) ** 2)


def clustered_variance(groups: Sequence[tuple[float, float]]) -> float:
    """Estimate the variance of the pass rate from the differences between groups. Needs at least two groups."""
    counted = sum(one for _, one in groups)
    rate = sum(one for one, _ in groups) / counted
    return len(groups) / (len(groups) - 1) * sum((passed - rate * size) ** 2 for passed, size in groups) / counted**2


def t_quantile(level: float, freedom: int) -> float:
    """Return a quantile of Student's t-distribution. `level` must be greater than 0.5."""
    low, high = 0.0, math.pi / 2
    for _ in range(60):
        angle = (low + high) / 2
        low, high = (angle, high) if _t_central_probability(angle, freedom) < 2 * level - 1 else (low, angle)
    return math.sqrt(freedom) * math.tan(low)


def _t_central_probability(angle: float, freedom: int) -> float:
    """Return P(|t| < sqrt(freedom) * tan(angle)), using the finite series for integer degrees of freedom."""
    is_odd = freedom % 2
    term, total = math.cos(angle) ** is_odd, 0.0
    for power in range(is_odd, freedom - 1, 2):
        total += term
        term *= math.cos(angle) ** 2 * (power + 1) / (power + 2)
    return 2 / math.pi * (angle + math.sin(angle) * total) if is_odd else math.sin(angle) * total


def pass_hat_k(groups: Sequence[Group], k: int) -> float | None:
    """Return pass^k, the probability that k trials of the same drill all pass.

    The result is the average over all drills that have at least k trials.
    """
    chances = [math.comb(passed, k) / math.comb(counted, k) for passed, counted in groups if counted >= k]
    return math.fsum(chances) / len(chances) if chances else None


def sign_flip_p_value(differences: Sequence[int]) -> float:
    """Return the exact two-sided p-value of a sign-flip permutation test on paired differences."""
    sizes = Counter(abs(difference) for difference in differences if difference)
    whole, observed = sum(size * count for size, count in sizes.items()), abs(sum(differences))
    ways = {0: 1}  # sum of the positive differences -> number of sign assignments with that sum
    for size, count in sizes.items():
        before, ways, choices = ways, Counter(), 1
        for positive in range(count + 1):
            for total, number in before.items():
                ways[total + positive * size] += number * choices
            choices = choices * (count - positive) // (positive + 1)
    return sum(number for total, number in ways.items() if abs(2 * total - whole) >= observed) / sum(ways.values())
