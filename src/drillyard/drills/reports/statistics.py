"""Pass rates and median times for an operator's trials, with confidence intervals.

- Void trials are counted separately and excluded from all statistics.
- A milestone that a trial never reached counts as taking infinitely long. The median is therefore undefined if at
  least half of the trials never reached the milestone.
- Rates use the Wilson score interval. Medians use a distribution-free interval based on order statistics, which needs
  at least six trials.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from statistics import NormalDist

from drillyard.drills.grading import Grade, GradeResult, TrialTimes

CONFIDENCE = 0.95
CLOCKS: Mapping[str, Callable[[TrialTimes], float | None]] = {
    "symptom": lambda clocks: clocks.symptom,
    "detected": lambda clocks: clocks.raised,
    "diagnosed": lambda clocks: clocks.diagnosed,
    "restored": lambda clocks: clocks.restored,
}


@dataclass(frozen=True, slots=True)
class MilestoneTimes:
    """How long trials took to reach a milestone, such as a correct diagnosis.

    `known` holds the sorted times, in seconds since the fault. `never` counts the trials that did not reach the
    milestone.
    """

    known: tuple[float, ...]
    never: int = 0

    @property
    def median(self) -> float | None:
        """The median time, or None if at least half of the trials never reached the milestone."""
        count = len(self.known) + self.never
        middle = [self._time_at_rank(place) for place in ((count - 1) // 2, count // 2)] if count else [math.inf]
        return _finite_or_none(sum(middle) / len(middle))

    @property
    def interval(self) -> tuple[float, float | None] | None:
        """The median's confidence interval as (low, high), or None if there are too few trials.

        `high` is None if the interval has no upper bound.
        """
        count = len(self.known) + self.never
        # `log_chance` is the log probability that exactly `left_out + 1` samples lie below the median.
        left_out, below, log_chance = -1, 0.0, -count * math.log(2)
        while (below := below + math.exp(log_chance)) <= (1 - CONFIDENCE) / 2:
            left_out += 1
            log_chance += math.log((count - left_out) / (left_out + 1))
        if left_out < 0 or self._time_at_rank(left_out) == math.inf:
            return None
        return self._time_at_rank(left_out), _finite_or_none(self._time_at_rank(count - 1 - left_out))

    def _time_at_rank(self, place: int) -> float:
        return self.known[place] if place < len(self.known) else math.inf


@dataclass(frozen=True, slots=True)
class Campaign:
    """Summary of several trials. `counted` excludes void trials, and `times` is keyed by milestone."""

    passed: int
    counted: int
    void: int
    times: Mapping[str, MilestoneTimes]

    @property
    def interval(self) -> tuple[float, float]:
        """The confidence interval of the pass rate."""
        return wilson(self.passed, self.counted)


def campaign_of(grades: Iterable[Grade]) -> Campaign:
    everything = list(grades)
    counted = [one for one in everything if one.result is not GradeResult.VOID]
    passed = sum(one.result is GradeResult.PASSED for one in counted)
    times = {
        name: _collect_times([one.clocks.since_effect(get(one.clocks)) for one in counted])
        for name, get in CLOCKS.items()
    }
    return Campaign(passed, len(counted), len(everything) - len(counted), times)


def _collect_times(found: Sequence[float | None]) -> MilestoneTimes:
    known = sorted(one for one in found if one is not None)
    return MilestoneTimes(tuple(known), len(found) - len(known))


def wilson(successes: float, count: float) -> tuple[float, float]:
    """Return the Wilson score interval for a success rate, or (0, 1) if `count` is 0."""
    if not count:
        return 0.0, 1.0
    z = NormalDist().inv_cdf((1 + CONFIDENCE) / 2)
    rate, weight = successes / count, z * z / count
    middle = (rate + weight / 2) / (1 + weight)
    reach = z / (1 + weight) * math.sqrt(rate * (1 - rate) / count + weight / (4 * count))
    return max(0.0, middle - reach), min(1.0, middle + reach)


def _finite_or_none(value: float) -> float | None:
    return None if math.isinf(value) else value
