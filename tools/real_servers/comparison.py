"""Compute how well the recorded trials on real servers agree with those on virtual time."""

from __future__ import annotations

import statistics
from collections.abc import Collection, Sequence

from tools.real_servers.plan import AGREEMENT
from tools.real_servers.records import Play, Record

Pair = tuple[Record, Record]  # the same trial on virtual time and on real servers


def pair_up(virtual: Sequence[Record], real: Sequence[Record], plays: Collection[Play]) -> list[Pair]:
    """Return the trials of these plays that were recorded on both sides."""
    by_trial = {(record.drill, record.play): record for record in virtual if record.play in plays}
    return [(by_trial[one.drill, one.play], one) for one in real if (one.drill, one.play) in by_trial]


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


def _rank(values: Sequence[float]) -> list[float]:
    """Equal values share the mean of their ranks."""
    ordered = sorted(values)
    return [ordered.index(value) + (ordered.count(value) + 1) / 2 for value in values]
