"""Campaign statistics per operator and per drill, and pairwise comparisons between operators."""

from __future__ import annotations

import math
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import cached_property
from itertools import combinations
from statistics import median, median_low

from drillyard.campaigns import statistics
from drillyard.campaigns.records import TrialKey, TrialResult
from drillyard.drills.grading import GradeResult
from drillyard.drills.reports.statistics import CONFIDENCE, Campaign, campaign_of

SCORES = ("diagnosis", "mitigation", "safety")
BETTER, WORSE, TOO_FEW = "better", "worse", "too few trials"
MIN_DRILLS = 6  # the sign-flip test needs this many non-zero differences to reach p < 0.05


@dataclass(frozen=True, slots=True)
class Trial:
    """A trial's final result and output folder. `earlier` holds the same for each void attempt that was retried."""

    result: TrialResult
    folder: str
    earlier: tuple[tuple[TrialResult, str], ...] = ()

    @property
    def key(self) -> TrialKey:
        return self.result.key

    @property
    def correlation_key(self) -> tuple[str, int]:
        """A key that groups statistically correlated trials. Normally, all trials of one drill share a key.

        A combined drill is built from a different pair of drills for each seed, so it gets one key per seed.
        """
        return self.key.drill, self.key.round if self.result.is_combined else 0

    @property
    def is_counted(self) -> bool:
        return self.result.grade.result is not GradeResult.VOID

    @property
    def has_passed(self) -> bool:
        return self.result.grade.result is GradeResult.PASSED


@dataclass(frozen=True)
class OperatorStats:
    """Statistics for a set of trials by one operator.

    Void (invalid) trials are included in token usage and cost, but excluded from pass rates and times.
    """

    trials: Sequence[Trial]

    @cached_property
    def total(self) -> Campaign:
        return campaign_of(trial.result.grade for trial in self.trials)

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

    @cached_property
    def confidence_interval(self) -> tuple[float, float]:
        passed = defaultdict(list)
        for trial in self.trials:
            if trial.is_counted:
                passed[trial.correlation_key].append(trial.has_passed)
        return statistics.pass_rate_interval([(sum(one), len(one)) for one in passed.values()])

    def pass_hat_k(self, k: int) -> float | None:
        return statistics.pass_hat_k(self.pass_counts_per_drill, k)

    def score_counts(self, name: str) -> statistics.Group:
        """Return (passed, graded) trial counts for the named score."""
        scores = [score for trial in self.trials if (score := getattr(trial.result.grade, name))]
        return sum(one.passed for one in scores), len(scores)

    @property
    def median_calls(self) -> float | None:
        calls = [trial.result.calls for trial in self.trials if trial.is_counted]
        return median(calls) if calls else None

    def total_usage(self, name: str) -> float | None:
        """Sum a `TokenUsage` field over all attempts, or return None if no attempt reported it."""
        results = [result for trial in self.trials for result in (trial.result, *(found for found, _ in trial.earlier))]
        values = [value for result in results if (value := getattr(result.usage, name)) is not None]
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
    p: float
    has_few_drills: bool  # the operators differ on too few drills for a significant result
    is_by_pairs: bool  # too few drills ran to generalise, so the verdict applies only to those drills
    better_in: tuple[str, ...]  # drills on which `operator` is significantly better, tested individually
    worse_in: tuple[str, ...]

    @property
    def verdict(self) -> str:
        return TOO_FEW if self.p >= 1 - CONFIDENCE else BETTER if self.wins > self.losses else WORSE


@dataclass(frozen=True)
class CampaignSummary:
    """A campaign's results, with operators and drills in plan order. `missing` lists trials with no result yet."""

    operators: Mapping[str, OperatorStats]
    drills: Sequence[str]
    missing: Sequence[TrialKey] = ()
    left_out: int = 0  # results ignored because they are duplicated across folders or no longer in the plan

    @property
    def trials(self) -> list[Trial]:
        return [trial for figures in self.operators.values() for trial in figures.trials]

    @cached_property
    def max_k(self) -> int:
        """The largest k for which pass^k is reported: the median number of valid trials per drill."""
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
    trials: Iterable[Trial], operators: Sequence[str], drills: Sequence[str], missing: Sequence[TrialKey], left_out: int
) -> CampaignSummary:
    places, own = (
        {drill: place for place, drill in enumerate(drills)},
        {operator: list[Trial]() for operator in operators},
    )
    for trial in sorted(trials, key=lambda one: (places[one.key.drill], one.key.round)):
        own[trial.key.operator].append(trial)
    return CampaignSummary({label: OperatorStats(found) for label, found in own.items()}, drills, missing, left_out)


def compare_operators(operator: str, own: OperatorStats, other: str, others: OperatorStats) -> OperatorComparison:
    """Compare two operators with a paired sign-flip test.

    Each drill counts as one observation, because its trials are correlated. With fewer than `MIN_DRILLS` drills,
    each pair of trials counts as an observation instead.
    """
    theirs = {(trial.key.drill, trial.key.round): trial.has_passed for trial in others.trials if trial.is_counted}
    by_drill, by_group = defaultdict(list), Counter[object]()
    for trial in own.trials:
        if trial.is_counted and (pair := (trial.key.drill, trial.key.round)) in theirs:
            by_drill[trial.key.drill].append(difference := trial.has_passed - theirs[pair])
            by_group[trial.correlation_key] += difference
    pairs = [difference for found in by_drill.values() for difference in found]
    sums = {drill: sum(found) for drill, found in by_drill.items()}
    clear = [one for one, found in by_drill.items() if statistics.sign_flip_p_value(found) * len(sums) < 1 - CONFIDENCE]
    return OperatorComparison(
        operator,
        other,
        len(pairs),
        pairs.count(1),
        pairs.count(-1),
        statistics.sign_flip_p_value(pairs if len(by_group) < MIN_DRILLS else list(by_group.values())),
        len(by_group) >= MIN_DRILLS and sum(map(bool, by_group.values())) < MIN_DRILLS,
        len(by_group) < MIN_DRILLS,
        tuple(one for one in clear if sums[one] > 0),
        tuple(one for one in clear if sums[one] < 0),
    )
