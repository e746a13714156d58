"""The statistics of every command and report that summarises trials. docs/internals/campaigns.md explains the methods.

- Void trials are excluded, except *unavailable* ones, which the operator gave up because its model provider was
  unavailable. Nothing can verify that claim, so they count as failed with a score of 0. A comparison has a verdict
  only if it would hold whatever their reruns score.
- A milestone that a trial never reached counts as taking infinitely long. The median is therefore undefined if at
  least half of the trials never reached the milestone. Trials that are graded event by event have no milestones.
- Trials of the same drill are correlated, so the intervals of pass rates and scores treat them as one group.
- Medians use a distribution-free interval based on order statistics, which needs at least six trials.
"""

from __future__ import annotations

import math
from bisect import bisect_left
from collections import Counter, defaultdict
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import cache
from statistics import NormalDist, fmean, variance
from typing import NamedTuple, TypeVar

from drillyard.drills.grading import Grade, GradeResult, Score, TrialTimes
from drillyard.model.tape import TrialEvent

T = TypeVar("T")
Group = tuple[int, int]  # how many of a group's trials passed, and how many were counted

CONFIDENCE = 0.95
BETTER, WORSE, TOO_FEW = "better", "worse", "too few trials"
MIN_DRILLS = 6  # the sign-flip test needs this many non-zero differences to reach p < 0.05
MAX_FORECAST_TRIALS = 50_000  # per operator; a campaign of two operators cannot be larger
COMBINED_SUITE = "oncall-hard"
CHARGES = ("requests_s", "goal_s", "cost_s", "allowance_s", "excess_s", "priced_s")
_Z = NormalDist().inv_cdf((1 + CONFIDENCE) / 2)
_MAX_FREEDOM = 500  # from here on, Student's quantile hardly changes
OWN_DETECTION = "operator_detected"  # shown only if the operator reports detections; "detected" is the alert
CLOCKS: Mapping[str, Callable[[TrialTimes], float | None]] = {
    "symptom": lambda clocks: clocks.symptom,
    "detected": lambda clocks: clocks.raised,
    "diagnosed": lambda clocks: clocks.diagnosed,
    "restored": lambda clocks: clocks.restored,
    OWN_DETECTION: lambda clocks: clocks.operator_detected,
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


class GroupKey(NamedTuple):
    """Identifies a group of correlated trials: those of one drill.

    A combined drill is built from a different pair of drills for each seed, so it has one group per `seed`.
    """

    drill: str
    seed: int | None = None

    @classmethod
    def from_header(cls, header: TrialEvent, label: str = "") -> GroupKey:
        """Return a trial's group. Pass its label from `label_drills` if the trials can be of several drills."""
        is_combined = (
            header.is_combined or header.suite.partition(" ")[0] == COMBINED_SUITE
        )  # older tapes lack the field
        return cls(label or header.drill, header.seed if is_combined else None)


Values = Mapping[GroupKey, Sequence[float]]  # a value for each trial or pair of trials; no group is empty
# The lowest and the highest difference that each pair of trials can have once its unavailable trials are rerun.
Bounds = Mapping[GroupKey, Sequence[tuple[float, float]]]


def group_values(items: Iterable[tuple[GroupKey, T]]) -> dict[GroupKey, list[T]]:
    groups = defaultdict(list)
    for key, value in items:
        groups[key].append(value)
    return dict(groups)


def is_excluded(grade: Grade) -> bool:
    """True if the trial is void through no act of the operator, and therefore left out of all figures."""
    return grade.result is GradeResult.VOID and not grade.is_unavailable


def counted_score(grade: Grade) -> float | None:
    """Return the score with which a trial enters the figures."""
    return 0.0 if grade.is_unavailable else grade.score


def count_sub_score(scores: Iterable[Score | None], unavailable: int) -> Group:
    """Count the trials that passed a sub-score. Unavailable trials fail it, unless no trial was graded on it."""
    graded = [score for score in scores if score is not None]
    return (sum(score.passed for score in graded), len(graded) + unavailable) if graded else (0, 0)


@dataclass(frozen=True, slots=True)
class Campaign:
    """Summary of several trials. Both `counted` and `void` include the unavailable trials."""

    passed: int
    counted: int
    void: int
    times: Mapping[str, MilestoneTimes]  # by milestone
    groups: Mapping[GroupKey, Sequence[Grade]]  # the counted trials

    @property
    def shown_milestones(self) -> list[str]:
        """The milestones that apply to at least one counted trial."""
        return [name for name, one in self.times.items() if one.known or (one.never and name != OWN_DETECTION)]

    @property
    def unavailable(self) -> int:
        return sum(one.is_unavailable for group in self.groups.values() for one in group)

    @property
    def interval(self) -> tuple[float, float]:
        """The confidence interval of the pass rate."""
        return pass_rate_interval(
            sorted(
                (sum(one.result is GradeResult.PASSED for one in group), len(group)) for group in self.groups.values()
            )
        )

    @property
    def mean_score(self) -> float | None:
        """The mean of the drills' mean scores, or None if no trial counts or one of them has no score."""
        return Sample.of_trials(scores).mean if (scores := self._scores()) else None

    @property
    def score_interval(self) -> tuple[float, float] | None:
        """The confidence interval of the mean score. With only one drill, it applies only to that drill."""
        if not (scores := self._scores()):
            return None
        return (Sample.of_groups(scores) if len(scores) > 1 else Sample.of_trials(scores)).interval(0.0, 1.0)

    @property
    def mean_reward(self) -> float | None:
        """Like `mean_score`, for the reward. An unavailable trial counts as 0, like one in which nothing was done."""
        rewards = self._values(lambda grade: 0.0 if grade.is_unavailable else grade.reward)
        return Sample.of_trials(rewards).mean if rewards else None

    @property
    def mean_charges(self) -> dict[str, float] | None:
        """What a passing trial was charged on average, in seconds. A failed trial scores 0 whatever it cost."""
        found = [one.charges for group in self.groups.values() for one in group if one.score and one.charges]
        return {name: round(fmean(getattr(one, name) for one in found), 3) for name in CHARGES} if found else None

    def score_fields(self) -> dict[str, object]:
        """Return the score statistics under their names in JSON output."""
        return {name: getattr(self, name) for name in ("mean_score", "score_interval", "mean_charges", "mean_reward")}

    def _scores(self) -> Values:
        return self._values(counted_score)

    def _values(self, value_of: Callable[[Grade], float | None]) -> Values:
        values = [(key, value_of(one)) for key, group in self.groups.items() for one in group]
        known = [(key, value) for key, value in values if value is not None]
        return group_values(known) if len(known) == self.counted else {}


def campaign_of(grades: Iterable[Grade]) -> Campaign:
    """Summarise trials of a single drill."""
    return summarise_grades([(GroupKey(""), grade) for grade in grades])


def summarise_by_drill(trials: Sequence[tuple[GroupKey, Grade]]) -> dict[str, Campaign]:
    drills = dict.fromkeys(key.drill for key, _ in trials)
    return {drill: summarise_grades([(key, grade) for key, grade in trials if key.drill == drill]) for drill in drills}


def summarise_grades(trials: Sequence[tuple[GroupKey, Grade]]) -> Campaign:
    groups = group_values((key, grade) for key, grade in trials if not is_excluded(grade))
    counted = [grade for group in groups.values() for grade in group]
    passed = sum(one.result is GradeResult.PASSED for one in counted)
    untimed = {key.drill for key, grade in trials if not grade.has_milestones}
    timed = [grade.clocks for key, group in groups.items() if key.drill not in untimed for grade in group]
    times = {name: _collect_times([one.since_effect(get(one)) for one in timed]) for name, get in CLOCKS.items()}
    void = sum(grade.result is GradeResult.VOID for _, grade in trials)
    return Campaign(passed, len(counted), void, times, groups)


def _collect_times(found: Sequence[float | None]) -> MilestoneTimes:
    known = sorted(one for one in found if one is not None)
    return MilestoneTimes(tuple(known), len(found) - len(known))


def wilson(successes: float, count: float) -> tuple[float, float]:
    """Return the Wilson score interval for a success rate, or (0, 1) if `count` is 0."""
    if not count:
        return 0.0, 1.0
    rate, weight = successes / count, _Z * _Z / count
    middle = (rate + weight / 2) / (1 + weight)
    reach = _Z / (1 + weight) * math.sqrt(rate * (1 - rate) / count + weight / (4 * count))
    return max(0.0, middle - reach), min(1.0, middle + reach)


def _finite_or_none(value: float) -> float | None:
    return None if math.isinf(value) else value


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
    return max(least, counted / max(1, effect) * (_Z / t_quantile(level, drills - 1)) ** 2)


def clustered_variance(groups: Sequence[tuple[float, float]]) -> float:
    """Estimate the variance of the pass rate from the differences between groups. Needs at least two groups."""
    counted = sum(one for _, one in groups)
    rate = sum(one for one, _ in groups) / counted
    return len(groups) / (len(groups) - 1) * sum((passed - rate * size) ** 2 for passed, size in groups) / counted**2


@cache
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


@dataclass(frozen=True, slots=True)
class Sample:
    """Independent observations, weighted so that every drill counts equally. `size` is their effective number."""

    mean: float
    mean_square: float
    size: float

    @classmethod
    def of_trials(cls, values: Values) -> Sample:
        """Treat each trial as an observation, to draw conclusions about the drills that ran."""
        found = [(key.drill, value) for key, group in values.items() for value in group]
        counts = Counter(drill for drill, _ in found)
        weights = [1 / counts[drill] for drill, _ in found]
        mean, mean_square = (fmean([value**power for _, value in found], weights) for power in (1, 2))
        return cls(mean, mean_square, len(counts) ** 2 / math.fsum(weight**2 for weight in weights))

    @classmethod
    def of_groups(cls, values: Values) -> Sample:
        """Treat each group's mean as an observation, to draw conclusions about other drills like these."""
        return cls.of_trials({key: [fmean(group)] for key, group in values.items()})

    @classmethod
    def at_worst(cls, bounds: Bounds) -> Sample:
        """Return a sample whose interval from -1 to 1 starts no higher than that of any values within the bounds.

        The lowest values alone would not do, because a higher value can widen the interval by more than it raises
        the mean. So this combines the lowest mean with the largest spread around the middle of that interval.
        """
        lowest = cls.of_trials({key: [low for low, _ in group] for key, group in bounds.items()})
        middle = lowest.mean * lowest.size / (lowest.size + 2)
        farthest = cls.of_trials(
            {key: [max(ends, key=lambda end: abs(end - middle)) for ends in group] for key, group in bounds.items()}
        )
        return replace(lowest, mean_square=farthest.mean_square - 2 * middle * (farthest.mean - lowest.mean))

    def interval(self, lowest: float, highest: float) -> tuple[float, float]:
        """Return Student's confidence interval for the mean, after adding an observation at each end of the range.

        Scores are mostly near 1 with a few at 0. Without the added observations, a sample that happens to contain no
        failure would get a far too narrow interval.
        """
        if (freedom := min(round(self.size) - 1, _MAX_FREEDOM)) < 1:
            return lowest, highest
        middle = (self.size * self.mean + lowest + highest) / (self.size + 2)
        variance = (self.size * self.mean_square + lowest**2 + highest**2) / (self.size + 2) - middle**2
        reach = t_quantile((1 + CONFIDENCE) / 2, freedom) * math.sqrt(variance / (self.size + 1))
        return max(lowest, middle - reach), min(highest, middle + reach)


@dataclass(frozen=True, slots=True)
class ScoreComparison:
    """How one operator's mean score differs from another's, on trials with the same drills and seeds."""

    difference: float  # positive if the first operator is ahead
    # 95 % confidence interval of the difference on the drills that ran, widened for any result of unavailable trials
    interval: tuple[float, float]
    general_interval: tuple[float, float]  # the same for other drills like these
    verdict: str  # "better", "worse" or "too few trials", according to `interval`
    # About how many more trials per operator a verdict needs: 0 if there is one, None if more are unlikely to help.
    more_trials: int | None
    needs_drills: bool = False  # repeating these drills is unlikely to make `general_interval` exclude 0


def compare_scores(differences: Values, bounds: Bounds | None = None) -> ScoreComparison:
    """Compare two operators, given the score difference in each pair of trials, and its bounds if reruns are due."""
    bounds = bounds or {key: [(one, one) for one in group] for key, group in differences.items()}
    group_bounds = {
        key: [(fmean(low for low, _ in group), fmean(high for _, high in group))] for key, group in bounds.items()
    }
    interval = _widest_interval(bounds)
    verdict = _verdict_of(interval)
    is_final = all(low == high for group in bounds.values() for low, high in group)
    general_interval = _widest_interval(group_bounds)
    return ScoreComparison(
        difference=Sample.of_trials(differences).mean,
        interval=interval,
        general_interval=general_interval,
        verdict=verdict,
        more_trials=0 if verdict != TOO_FEW else _trials_to_score_verdict(differences) if is_final else None,
        needs_drills=is_final and _verdict_of(general_interval) == TOO_FEW and not _can_repeats_generalise(differences),
    )


def _widest_interval(bounds: Bounds) -> tuple[float, float]:
    """Return an interval that contains the confidence interval of any differences within the bounds."""
    mirrored = {key: [(-high, -low) for low, high in group] for key, group in bounds.items()}
    return Sample.at_worst(bounds).interval(-1.0, 1.0)[0], -Sample.at_worst(mirrored).interval(-1.0, 1.0)[0]


def _verdict_of(interval: tuple[float, float]) -> str:
    low, high = interval
    return BETTER if low > 0 else WORSE if high < 0 else TOO_FEW


def _can_repeats_generalise(differences: Values) -> bool:
    """True if enough trials of the same drills could show a score difference for other drills like these.

    Repeats remove the noise within each drill, but add no drills and leave the variation between them. Until a drill
    has been repeated, all of the variation may be noise.
    """
    if has_new_drill_per_seed(differences):
        return True
    means = Sample.of_groups(differences)
    noise = [variance(group) / len(group) for group in differences.values() if len(group) > 1]
    mean_square = max(means.mean**2, means.mean_square - fmean(noise or [math.inf]))
    return _verdict_of(replace(means, mean_square=mean_square).interval(-1.0, 1.0)) != TOO_FEW


def has_new_drill_per_seed(groups: Iterable[GroupKey]) -> bool:
    """True if all the drills are combined ones, so that every further trial is of a new incident."""
    return all(key.seed is not None for key in groups)


def _trials_to_score_verdict(differences: Values) -> int | None:
    sample = Sample.of_trials(differences)

    def has_verdict(more: int) -> bool:
        return _verdict_of(replace(sample, size=sample.size + more).interval(-1.0, 1.0)) != TOO_FEW

    return _trials_until(has_verdict, differences)


def pass_rate_p_value(differences: Mapping[GroupKey, Sequence[int]]) -> float:
    """Test whether two pass rates differ, given 1, 0 or -1 for each pair of trials that was won, tied or lost.

    Each group is one observation. With fewer than `MIN_DRILLS` groups, each pair is one instead.
    """
    groups = differences.values()
    return sign_flip_p_value(
        [one for group in groups for one in group] if len(groups) < MIN_DRILLS else [sum(group) for group in groups]
    )


def largest_p_value(bounds: Bounds) -> float:
    """Return the largest `pass_rate_p_value` of any outcomes within the bounds.

    A better outcome for the operator that is ahead never raises p, so it is enough to test that operator's worst case.
    """
    lowest = {key: [round(low) for low, _ in group] for key, group in bounds.items()}
    highest = {key: [round(high) for _, high in group] for key, group in bounds.items()}
    if sum(map(sum, lowest.values())) > 0:
        return pass_rate_p_value(lowest)
    return pass_rate_p_value(highest) if sum(map(sum, highest.values())) < 0 else 1.0


def trials_to_pass_rate_verdict(differences: Values) -> int | None:
    """Estimate how many more pairs make `pass_rate_p_value` significant, or return None if more are unlikely to help.

    This uses the test's normal approximation. More pairs average out the noise within each drill, but not the
    variation between drills.
    """
    groups, pairs = differences.values(), [one for group in differences.values() for one in group]
    if not sum(pairs):
        return None
    differing = [key for key, group in differences.items() if sum(group)]
    if len(differing) < MIN_DRILLS <= len(groups) and all(key.seed is None for key in differing):
        return None  # however often the same drills differ again, they remain too few observations
    lead, mean_square = abs(fmean(pairs)), fmean(one**2 for one in pairs)
    shared = 0.0  # the expected product of two pairs in the same observation
    if len(groups) >= MIN_DRILLS and any(key.seed is None for key in differences):
        products = sum(sum(group) ** 2 for group in groups) - sum(one**2 for one in pairs)
        terms = max(1, sum(len(group) * (len(group) - 1) for group in groups))
        # Subtract a standard error, so that noise within drills is not mistaken for variation between them.
        shared = max(lead**2, products / terms - (mean_square - products / terms) * math.sqrt(2 / terms))
        if round(len(groups) * lead**2 / shared) < MIN_DRILLS:  # the effective number of drills with a difference
            return None

    def is_significant(more: int) -> bool:
        count = len(pairs) + more
        return lead * count - 1 > _Z * math.sqrt(count * (mean_square + (count / len(groups) - 1) * shared))

    return _trials_until(is_significant, differences)


def _trials_until(is_enough: Callable[[int], bool], values: Values) -> int | None:
    """Return the smallest sufficient number of further trials, in whole rounds of one trial per drill."""
    drills = len({key.drill for key in values})
    choices = range(drills, MAX_FORECAST_TRIALS, drills)
    place = bisect_left(choices, True, key=is_enough)
    return choices[place] if place < len(choices) else None
