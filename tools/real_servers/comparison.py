"""Compute how well the recorded trials on real servers agree with those on virtual time."""

from __future__ import annotations

import statistics
from collections.abc import Collection, Mapping, Sequence
from itertools import combinations

from tools.real_servers.plan import AGREEMENT
from tools.real_servers.records import Play, Record

CLEAR_DIFFERENCE = 0.02

Pair = tuple[Record, Record]  # the same trial on virtual time and on real servers


def pair_up(virtual: Sequence[Record], real: Sequence[Record], plays: Collection[Play]) -> list[Pair]:
    """Return the trials of these plays that have a result on both sides."""
    by_trial = {(record.drill, record.play): record for record in virtual if record.play in plays}
    pairs = [(by_trial[one.drill, one.play], one) for one in real if (one.drill, one.play) in by_trial]
    return [pair for pair in pairs if not any(record.is_void for record in pair)]


def judge_agreement(virtual: Sequence[Record], real: Sequence[Record]) -> dict[str, bool]:
    """For each completely recorded drill, tell whether its solution passed and its trap failed on both sides."""
    outcomes: dict[str, list[bool]] = {}
    for pair in pair_up(virtual, real, AGREEMENT):
        outcomes.setdefault(pair[0].drill, []).append(all(record.is_as_expected for record in pair))
    return {drill: all(own) for drill, own in outcomes.items() if len(own) == len(AGREEMENT)}


def rank_correlation(pairs: Sequence[tuple[float, float]]) -> float | None:
    """Return Spearman's coefficient, or None if either side has fewer than two different values."""
    try:
        return statistics.correlation(_rank([left for left, _ in pairs]), _rank([right for _, right in pairs]))
    except statistics.StatisticsError:
        return None


def count_same_order(scores: Mapping[tuple[str, Play], tuple[float, float]]) -> tuple[int, int]:
    """Compare every two operators whose scores on one drill clearly differ on virtual time.

    Return how many of these comparisons have the same winner on real servers, and how many there are.
    """
    gaps = [
        (scores[first][0] - scores[second][0], scores[first][1] - scores[second][1])
        for first, second in combinations(scores, 2)
        if first[0] == second[0]
    ]
    agrees = [virtual * real > 0 for virtual, real in gaps if abs(virtual) >= CLEAR_DIFFERENCE]
    return sum(agrees), len(agrees)


def _rank(values: Sequence[float]) -> list[float]:
    """Equal values share the mean of their ranks."""
    ordered = sorted(values)
    return [ordered.index(value) + (ordered.count(value) + 1) / 2 for value in values]
