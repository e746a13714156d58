"""Campaign statistics per operator and per drill, and pairwise comparisons between operators."""

from __future__ import annotations

import math
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import cached_property
from itertools import combinations
from statistics import median, median_low

from drillyard.campaigns.records import TAPE, TokenUsage, TrialKey, TrialResult
from drillyard.drills.grading import GradeResult
from drillyard.drills.reports import statistics
from drillyard.drills.reports.statistics import (
    BETTER,
    CONFIDENCE,
    MIN_DRILLS,
    TOO_FEW,
    WORSE,
    Campaign,
    GroupKey,
    ScoreComparison,
    group_values,
)

SCORES = ("diagnosis", "mitigation", "safety")


@dataclass(frozen=True, slots=True)
class CampaignTrial:
    """A trial's final result and output folder. `earlier` holds the same for each void attempt that was retried."""

    result: TrialResult
    folder: str
    earlier: tuple[tuple[TrialResult, str], ...] = ()

    @property
    def key(self) -> TrialKey:
        return self.result.key

    @property
    def tape(self) -> str | None:
        """The path of the trial's tape, for `read_tape`. None if the trial could not run."""
        return f"{self.folder}/{TAPE}" if self.result.has_tape else None

    @property
    def is_counted(self) -> bool:
        """True if the trial was graded. False for any void trial, even an unavailable one that counts as 0."""
        return self.result.grade.result is not GradeResult.VOID

    @property
    def has_passed(self) -> bool:
        return self.result.grade.result is GradeResult.PASSED


Pair = tuple[CampaignTrial, CampaignTrial]  # two operators' trials with the same drill and seed


@dataclass(frozen=True)
class OperatorStats:
    """Statistics for a set of trials by one operator.

    Void (invalid) trials are included in token usage and cost. They are excluded from pass rates, scores and times,
    except for the `unavailable` ones, which count as failed with a score of 0.
    """

    trials: Sequence[CampaignTrial]

    @cached_property
    def total(self) -> Campaign:
        return statistics.summarise_grades([(_group_of(trial), trial.result.grade) for trial in self.trials])

    @cached_property
    def by_drill(self) -> dict[str, OperatorStats]:
        found = defaultdict(list)
        for trial in self.trials:
            found[trial.key.drill].append(trial)
        return {drill: OperatorStats(trials) for drill, trials in found.items()}

    @cached_property
    def pass_counts_per_drill(self) -> list[statistics.Group]:
        return [(one.total.passed, one.total.counted) for one in self.by_drill.values() if one.total.counted]

    @property
    def pass_rate(self) -> float | None:
        return self.total.passed / self.total.counted if self.total.counted else None

    @property
    def unavailable(self) -> int:
        """The number of void trials whose last attempt met an outage of the operator's model provider."""
        return self.total.unavailable

    def is_below(self, rate: float) -> bool:
        """True if there is a pass rate and it is below `rate`."""
        return self.pass_rate is not None and self.pass_rate < rate

    @cached_property
    def confidence_interval(self) -> tuple[float, float]:
        """The 95 % confidence interval of the pass rate."""
        return self.total.interval

    @property
    def mean_score(self) -> float | None:
        """The mean of the drills' mean scores, or None if no trial counts or one of them has no score."""
        return self.total.mean_score

    @property
    def score_interval(self) -> tuple[float, float] | None:
        """The 95 % confidence interval of the mean score."""
        return self.total.score_interval

    @property
    def mean_reward(self) -> float | None:
        """The mean of the drills' mean rewards, or None if no trial counts or one of them has no reward."""
        return self.total.mean_reward

    def pass_hat_k(self, k: int) -> float | None:
        """Return the probability that `k` trials of a drill all pass, averaged over the drills."""
        return statistics.pass_hat_k(self.pass_counts_per_drill, k)

    def score_counts(self, name: str) -> statistics.Group:
        """Return (passed, counted) trial counts for the named sub-score."""
        return statistics.count_sub_score((getattr(one.result.grade, name) for one in self.trials), self.unavailable)

    @property
    def median_calls(self) -> float | None:
        calls = [trial.result.calls for trial in self.trials if trial.is_counted]
        return median(calls) if calls else None

    @property
    def is_usage_incomplete(self) -> bool:
        """True if `total_usage` is only a lower bound, because an attempt reported too little or nothing."""
        reported = {(one.input_tokens is None, one.output_tokens is None, one.cost is None) for one in self._usages}
        return len(reported) > 1 or any(usage.is_incomplete for usage in self._usages)

    @property
    def _usages(self) -> list[TokenUsage]:
        return [one.usage for trial in self.trials for one in (trial.result, *(found for found, _ in trial.earlier))]

    def total_usage(self, name: str) -> float | None:
        """Sum a `TokenUsage` field over all attempts, or return None if no attempt reported it."""
        values = [value for usage in self._usages if (value := getattr(usage, name)) is not None]
        if not values:
            return None
        return math.fsum(values) if name == "cost" else int(sum(values))


@dataclass(frozen=True, slots=True)
class OperatorComparison:
    """A paired comparison of `operator` and `other`. A pair is one trial by each, with the same drill and seed."""

    operator: str
    other: str
    pairs: int
    wins: int  # pairs in which only `operator` passed
    losses: int
    p: float  # p-value of the difference in pass rates; the largest that reruns of the `unavailable` trials can give
    has_few_drills: bool  # the operators differ on too few drills for a significant result
    is_by_pairs: bool  # too few drills ran to generalise, so the verdict applies only to those drills
    better_in: tuple[str, ...]  # drills on which `operator` is significantly better, tested individually
    worse_in: tuple[str, ...]
    # About how many more trials per operator `verdict` needs: 0 if there is one, None if more are unlikely to help.
    more_trials: int | None
    score: ScoreComparison | None  # None if there are no pairs or a score is missing
    unavailable: int = 0  # unavailable trials in the pairs; a verdict holds whatever their reruns score
    needs_drills: bool = False  # repeating these drills is unlikely to give a `verdict` that applies to other drills

    @property
    def verdict(self) -> str:
        """How the pass rate of `operator` compares: "better", "worse" or "too few trials"."""
        return TOO_FEW if self.p >= 1 - CONFIDENCE else BETTER if self.wins > self.losses else WORSE


@dataclass(frozen=True)
class CampaignSummary:
    """A campaign's results, with operators and drills in plan order. `missing` lists trials with no result yet."""

    operators: Mapping[str, OperatorStats]
    drills: Sequence[str]
    missing: Sequence[TrialKey] = ()
    left_out: int = 0  # results ignored because they are duplicated across folders or no longer in the plan

    @property
    def trials(self) -> list[CampaignTrial]:
        return [trial for figures in self.operators.values() for trial in figures.trials]

    @cached_property
    def max_k(self) -> int:
        """The largest k for which pass^k is reported: the median number of counted trials per drill."""
        return median_low(
            [size for operator in self.operators.values() for _, size in operator.pass_counts_per_drill] or [1]
        )

    @cached_property
    def comparisons(self) -> list[OperatorComparison]:
        return [compare_operators(*one, *other) for one, other in combinations(self.operators.items(), 2)]

    @property
    def void_attempts(self) -> Iterator[tuple[TrialResult, bool]]:
        """Yield each void attempt's result, and whether the trial was retried afterwards."""
        for trial in self.trials:
            yield from ((result, True) for result, _ in trial.earlier)
            if not trial.is_counted:
                yield trial.result, False


def build_campaign_summary(
    trials: Iterable[CampaignTrial],
    operators: Sequence[str],
    drills: Sequence[str],
    missing: Sequence[TrialKey],
    left_out: int,
) -> CampaignSummary:
    places, own = (
        {drill: place for place, drill in enumerate(drills)},
        {operator: list[CampaignTrial]() for operator in operators},
    )
    for trial in sorted(trials, key=lambda one: (places[one.key.drill], one.key.round)):
        own[trial.key.operator].append(trial)
    return CampaignSummary({label: OperatorStats(found) for label, found in own.items()}, drills, missing, left_out)


def compare_operators(operator: str, own: OperatorStats, other: str, others: OperatorStats) -> OperatorComparison:
    """Compare two operators' pass rates and mean scores on the trials that count for both."""
    pairs = _pair_trials(own, others)
    outcomes = [(_group_of(trial), trial.has_passed - twin.has_passed) for trial, twin in pairs]
    groups, bounds = group_values(outcomes), _rerun_bounds(pairs, outcomes)
    drills = group_values((GroupKey(key.drill), ends) for key, ends in bounds)
    clear = {
        key.drill: sum(low for low, _ in found)
        for key, found in drills.items()
        if statistics.largest_p_value({key: found}) * len(drills) < 1 - CONFIDENCE
    }
    p = statistics.largest_p_value(group_values(bounds))
    unavailable = sum(trial.result.grade.is_unavailable for pair in pairs for trial in pair)
    forecast = 0 if p < 1 - CONFIDENCE else statistics.trials_to_pass_rate_verdict(groups)
    is_limited_by_drills = len(groups) < MIN_DRILLS or forecast is None
    return OperatorComparison(
        operator,
        other,
        pairs=len(pairs),
        wins=sum(outcome > 0 for _, outcome in outcomes),
        losses=sum(outcome < 0 for _, outcome in outcomes),
        p=p,
        has_few_drills=sum(sum(group) != 0 for group in groups.values()) < MIN_DRILLS <= len(groups),
        is_by_pairs=len(groups) < MIN_DRILLS,
        better_in=tuple(drill for drill, lead in clear.items() if lead > 0),
        worse_in=tuple(drill for drill, lead in clear.items() if lead < 0),
        more_trials=None if unavailable and forecast else forecast,
        score=_compare_scores(pairs),
        unavailable=unavailable,
        needs_drills=is_limited_by_drills and not (unavailable or statistics.has_new_drill_per_seed(groups)),
    )


def _pair_trials(own: OperatorStats, others: OperatorStats) -> list[Pair]:
    theirs = {(trial.key.drill, trial.key.round): trial for trial in others.trials}
    pairs = [(trial, twin) for trial in own.trials if (twin := theirs.get((trial.key.drill, trial.key.round)))]
    return [pair for pair in pairs if not any(statistics.is_excluded(trial.result.grade) for trial in pair)]


def _rerun_bounds(
    pairs: Sequence[Pair], differences: Sequence[tuple[GroupKey, float]]
) -> list[tuple[GroupKey, tuple[float, float]]]:
    """Return the range of each pair's difference, given that a rerun can raise an unavailable trial from 0 to 1."""
    return [
        (key, (difference - twin.result.grade.is_unavailable, difference + trial.result.grade.is_unavailable))
        for (trial, twin), (key, difference) in zip(pairs, differences, strict=True)
    ]


def _compare_scores(pairs: Sequence[Pair]) -> ScoreComparison | None:
    differences = []
    for trial, twin in pairs:
        own, other = statistics.counted_score(trial.result.grade), statistics.counted_score(twin.result.grade)
        if own is None or other is None:
            return None
        differences.append((_group_of(trial), own - other))
    if not differences:
        return None
    return statistics.compare_scores(group_values(differences), group_values(_rerun_bounds(pairs, differences)))


def _group_of(trial: CampaignTrial) -> GroupKey:
    return GroupKey(trial.key.drill, trial.result.seed if trial.result.is_combined else None)
