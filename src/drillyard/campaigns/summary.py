"""The figures of a campaign: for each operator, each of its drills, and each pair of operators. Pure."""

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
LEAST_DRILLS = 6  # that have to differ for p < 0.05


@dataclass(frozen=True, slots=True)
class Trial:
    """The last attempt, its folder, and the void attempts before it with theirs."""

    result: TrialResult
    folder: str
    earlier: tuple[tuple[TrialResult, str], ...] = ()

    @property
    def key(self) -> TrialKey:
        return self.result.key

    @property
    def group(self) -> tuple[str, int]:
        """The same for related trials. Each seed of a combination has other drills."""
        return self.key.drill, self.key.round if self.result.is_combined else 0

    @property
    def is_counted(self) -> bool:
        return self.result.grade.result is not GradeResult.VOID

    @property
    def has_passed(self) -> bool:
        return self.result.grade.result is GradeResult.PASSED


@dataclass(frozen=True)
class Figures:
    """Of some trials of one operator. Void ones are only counted, but their tokens are paid."""

    trials: Sequence[Trial]

    @cached_property
    def total(self) -> Campaign:
        return campaign_of(one.result.grade for one in self.trials)

    @cached_property
    def by_drill(self) -> dict[str, Figures]:
        found = defaultdict(list)
        for one in self.trials:
            found[one.key.drill].append(one)
        return {drill: Figures(trials) for drill, trials in found.items()}

    @cached_property
    def groups(self) -> list[statistics.Group]:
        return [(one.total.passed, one.total.counted) for one in self.by_drill.values() if one.total.counted]

    @property
    def rate(self) -> float | None:
        return self.total.passed / self.total.counted if self.total.counted else None

    @cached_property
    def interval(self) -> tuple[float, float]:
        passed = defaultdict(list)
        for one in self.trials:
            if one.is_counted:
                passed[one.group].append(one.has_passed)
        return statistics.interval([(sum(one), len(one)) for one in passed.values()])

    def pass_power(self, k: int) -> float | None:
        return statistics.pass_power(self.groups, k)

    def score(self, name: str) -> statistics.Group:
        """Of the trials in which it was graded."""
        scores = [score for one in self.trials if (score := getattr(one.result.grade, name))]
        return sum(one.passed for one in scores), len(scores)

    @property
    def calls(self) -> float | None:
        calls = [one.result.calls for one in self.trials if one.is_counted]
        return median(calls) if calls else None

    def used(self, name: str) -> float | None:
        """The sum of a field of `Usage` over the attempts that report it."""
        results = [result for one in self.trials for result in (one.result, *(found for found, _ in one.earlier))]
        values = [value for one in results if (value := getattr(one.usage, name)) is not None]
        if not values:
            return None
        return math.fsum(values) if name == "cost" else int(sum(values))


@dataclass(frozen=True, slots=True)
class Comparison:
    """Of `operator` with `other`, on the `pairs` of their trials that have the same drill and seed."""

    operator: str
    other: str
    pairs: int
    wins: int  # only `operator` passed
    losses: int
    p: float
    has_few_drills: bool  # that differ, so that the test cannot decide
    is_by_pairs: bool  # the verdict holds only for these drills
    better_in: tuple[str, ...]  # drills that differ by themselves
    worse_in: tuple[str, ...]

    @property
    def verdict(self) -> str:
        return TOO_FEW if self.p >= 1 - CONFIDENCE else BETTER if self.wins > self.losses else WORSE


@dataclass(frozen=True)
class Summary:
    """Operators and drills are in the order of the plan. `missing` trials are planned and have no result."""

    operators: Mapping[str, Figures]
    drills: Sequence[str]
    missing: Sequence[TrialKey] = ()
    left_out: int = 0  # trials with a result that an earlier folder has, too, or that their plan no longer has

    @property
    def trials(self) -> list[Trial]:
        return [one for figures in self.operators.values() for one in figures.trials]

    @cached_property
    def most_k(self) -> int:
        """So many trials do most drills have."""
        return median_low([size for one in self.operators.values() for _, size in one.groups] or [1])

    @cached_property
    def comparisons(self) -> list[Comparison]:
        return [compare(*one, *other) for one, other in combinations(self.operators.items(), 2)]

    @property
    def voids(self) -> Iterator[tuple[TrialResult, bool]]:
        """Each void attempt, and whether its trial was repeated."""
        for trial in self.trials:
            yield from ((result, True) for result, _ in trial.earlier)
            if not trial.is_counted:
                yield trial.result, False


def summary_of(
    trials: Iterable[Trial], operators: Sequence[str], drills: Sequence[str], missing: Sequence[TrialKey], left_out: int
) -> Summary:
    places, own = {drill: place for place, drill in enumerate(drills)}, {one: list[Trial]() for one in operators}
    for trial in sorted(trials, key=lambda one: (places[one.key.drill], one.key.round)):
        own[trial.key.operator].append(trial)
    return Summary({label: Figures(found) for label, found in own.items()}, drills, missing, left_out)


def compare(operator: str, own: Figures, other: str, others: Figures) -> Comparison:
    """Related trials count as one observation. With too few drills for that, each pair does."""
    theirs = {(one.key.drill, one.key.round): one.has_passed for one in others.trials if one.is_counted}
    by_drill, by_group = defaultdict(list), Counter[object]()
    for one in own.trials:
        if one.is_counted and (pair := (one.key.drill, one.key.round)) in theirs:
            by_drill[one.key.drill].append(difference := one.has_passed - theirs[pair])
            by_group[one.group] += difference
    pairs = [difference for found in by_drill.values() for difference in found]
    sums = {drill: sum(found) for drill, found in by_drill.items()}
    clear = [one for one, found in by_drill.items() if statistics.sign_flip_p(found) * len(sums) < 1 - CONFIDENCE]
    return Comparison(
        operator,
        other,
        len(pairs),
        pairs.count(1),
        pairs.count(-1),
        statistics.sign_flip_p(pairs if len(by_group) < LEAST_DRILLS else list(by_group.values())),
        len(by_group) >= LEAST_DRILLS and sum(map(bool, by_group.values())) < LEAST_DRILLS,
        len(by_group) < LEAST_DRILLS,
        tuple(one for one in clear if sums[one] > 0),
        tuple(one for one in clear if sums[one] < 0),
    )
