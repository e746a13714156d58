"""Tests for pass rates, median times and their confidence intervals."""

from __future__ import annotations

import math
from itertools import product

import pytest

from drillyard.drills.grading import Grade, GradeResult, TrialTimes
from drillyard.drills.reports.statistics import MilestoneTimes, campaign_of, wilson


@pytest.mark.parametrize(
    ("successes", "count", "low", "high"),
    [(9, 10, 0.5958, 0.9821), (0, 5, 0.0, 0.4345), (10, 10, 0.7225, 1.0), (0, 0, 0.0, 1.0)],
)
def test_the_interval_of_a_rate(successes: int, count: int, low: float, high: float) -> None:
    assert wilson(successes, count) == (pytest.approx(low, abs=1e-4), pytest.approx(high, abs=1e-4))


def test_median_interval_has_95_percent_coverage() -> None:
    """Each of ten samples is below the true median with probability 1/2, so the test enumerates all outcomes."""
    low, high = MilestoneTimes(tuple(map(float, range(10)))).interval or (0.0, None)
    assert (low, high) == (1.0, 8.0)
    held = sum(low < sum(coins) <= high for coins in product((0, 1), repeat=10))
    assert held / 2**10 >= 0.95


def test_unreached_milestones_count_as_slowest() -> None:
    assert MilestoneTimes((1.0, 2.0, 4.0), never=1).median == 3.0
    assert MilestoneTimes((1.0, 2.0), never=2).median is None
    assert MilestoneTimes((1.0, 2.0, 3.0, 4.0, 5.0), never=1).interval == (1.0, None)
    assert MilestoneTimes((1.0, 2.0, 3.0, 4.0, 5.0)).interval is None
    assert MilestoneTimes(()).median is None
    assert MilestoneTimes((), never=9).interval is None


def test_void_trials_are_excluded_from_statistics() -> None:
    def trial(result: GradeResult, restored: float | None) -> Grade:
        return Grade(result, TrialTimes(10.0, None, 10.5, 11.0, restored))

    passed, failed, void = GradeResult.PASSED, GradeResult.FAILED, GradeResult.VOID
    found = campaign_of([trial(passed, 12.0), trial(passed, 14.0), trial(failed, None), trial(void, 99.0)])
    assert (found.passed, found.counted, found.void) == (2, 3, 1)
    assert found.times["restored"] == MilestoneTimes((2.0, 4.0), never=1)
    assert found.times["symptom"].median is None
    assert math.isclose(found.times["detected"].median or 0.0, 0.5)
