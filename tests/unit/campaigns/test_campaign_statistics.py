"""Tests for the campaign statistics, checked against SciPy and against simulated campaigns."""

import itertools
import random

import numpy as np
import pytest
from scipy import stats

from drillyard.drills.reports.statistics import (
    MilestoneTimes,
    clustered_variance,
    pass_hat_k,
    pass_rate_interval,
    sign_flip_p_value,
    t_quantile,
    wilson,
)


@pytest.mark.parametrize(("passed", "counted"), [(0, 1), (0, 8), (3, 8), (47, 50), (50, 50), (712, 1000)])
def test_wilsons_interval(passed, counted):
    expected = stats.binomtest(passed, counted).proportion_ci(method="wilson")
    assert wilson(passed, counted) == pytest.approx(tuple(expected), abs=1e-12)
    assert pass_rate_interval([(passed, counted)]) == pytest.approx(tuple(expected), abs=1e-12)
    single = [(int(number < passed), 1) for number in range(counted)]
    assert pass_rate_interval(single) == pytest.approx(tuple(expected), abs=1e-12)


@pytest.mark.parametrize("freedom", [1, 2, 3, 4, 7, 49, 199])
def test_students_quantile(freedom):
    assert t_quantile(0.975, freedom) == pytest.approx(stats.t.ppf(0.975, freedom))


def test_clustered_variance_matches_standard_error_of_drill_rates():
    passed = [5, 0, 3, 5, 4, 1]
    assert clustered_variance([(one, 5) for one in passed]) == pytest.approx(
        stats.sem([one / 5 for one in passed]) ** 2
    )


def test_repeating_deterministic_drills_does_not_narrow_interval():
    assert pass_rate_interval([(20, 20)] * 6 + [(0, 20)] * 2) == pytest.approx(wilson(6, 8))
    assert pass_rate_interval([(20, 20)] * 8) == pytest.approx(wilson(8, 8))


@pytest.mark.parametrize(("drills", "trials"), [(2, 100), (8, 100), (20, 10), (50, 3)])
def test_one_failure_does_not_raise_lower_bound(drills, trials):
    passing = [(trials, trials)] * (drills - 1)
    assert pass_rate_interval([*passing, (trials - 1, trials)])[0] < pass_rate_interval([*passing, (trials, trials)])[0]


def test_more_trials_of_drills_that_are_alike_narrow_the_interval():
    (low, high), (few_low, few_high) = pass_rate_interval([(10, 20)] * 50), wilson(25, 50)
    assert high - low < (few_high - few_low) / 2


@pytest.mark.parametrize(("drills", "trials", "a", "b"), [(8, 10, 0.4, 0.2), (50, 5, 2, 0.3), (20, 20, 5, 5)])
def test_clustered_interval_has_better_coverage_than_wilson(drills, trials, a, b):
    chance, rate = np.random.default_rng(1), a / (a + b)
    found = chance.binomial(trials, chance.beta(a, b, (1000, drills))).tolist()
    ours = [pass_rate_interval([(passed, trials) for passed in one]) for one in found]
    plain = [wilson(sum(one), drills * trials) for one in found]
    assert sum(low <= rate <= high for low, high in ours) >= 930
    assert sum(low <= rate <= high for low, high in plain) < 900


@pytest.mark.parametrize("k", [1, 2, 3, 5])
def test_pass_hat_k(k):
    groups = [(5, 5), (3, 5), (0, 5), (6, 7)]
    expected = np.mean([stats.hypergeom.pmf(k, counted, passed, k) for passed, counted in groups])
    assert pass_hat_k(groups, k) == pytest.approx(expected)
    assert pass_hat_k(groups, 8) is None


@pytest.mark.parametrize("seed", range(10))
def test_the_paired_test(seed):
    chance = random.Random(seed)
    differences = [chance.randint(-2, 4) for _ in range(chance.randint(2, 10))]
    expected = stats.permutation_test((differences,), np.sum, permutation_type="samples", n_resamples=np.inf)
    assert sign_flip_p_value(differences) == pytest.approx(expected.pvalue)


@pytest.mark.parametrize(("wins", "losses"), list(itertools.product((1, 6, 400), (0, 3, 350))))
def test_with_single_trials_it_is_mcnemars_exact_test(wins, losses):
    expected = stats.binomtest(wins, wins + losses).pvalue
    assert sign_flip_p_value([1] * wins + [-1] * losses + [0] * 9) == pytest.approx(expected)


@pytest.mark.parametrize("count", [7, 21, 101, 20_001])
def test_the_median_and_its_interval(count):
    times = sorted(np.random.default_rng(count).exponential(30, count).tolist())
    assert MilestoneTimes(tuple(times)).interval == pytest.approx(
        tuple(stats.quantile_test(times).confidence_interval())
    )
    known = times[: count * 3 // 4]
    survival = stats.ecdf(stats.CensoredData(known, right=[1e9] * (count - len(known)))).sf
    expected = survival.quantiles[survival.probabilities <= 0.5][0]
    assert MilestoneTimes(tuple(known), count - len(known)).median == pytest.approx(expected)
