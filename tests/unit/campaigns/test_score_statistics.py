"""Seeded simulations of the score intervals, the verdicts, and the estimates of how many trials a verdict needs."""

import itertools
import math
from statistics import median_low

import numpy as np
import pytest

from drillyard.drills.reports.statistics import (
    BETTER,
    TOO_FEW,
    GroupKey,
    Sample,
    compare_scores,
    largest_p_value,
    pass_rate_p_value,
    trials_to_pass_rate_verdict,
)

RUNS = 600
MAX_ERRORS = 0.05 * RUNS + 2 * math.sqrt(0.05 * 0.95 * RUNS)  # 5 %, plus the simulation's own noise
SIZES = [(1, 5), (2, 10), (5, 1), (8, 5), (50, 1), (50, 3)]  # drills, and trials per drill
# An operator is two beta distributions: of its pass rates on drills, and of its scores in passing trials.
RARELY_FAILS, STEADY = ((19, 1), (99, 1)), ((1e6, 1e-3), (940.5, 59.5))  # with the same mean score
ALL_OR_NOTHING, ERRATIC, RARELY_PASSES = ((0.3, 0.2), (5, 0.5)), ((6, 4), (0.5, 0.5)), ((0.2, 3), (2, 1))


def beta_mean(shape):
    return shape[0] / sum(shape)


def mean_score(operator):
    return math.prod(map(beta_mean, operator))


def play(chance, rates, passing_scores, trials):
    shape = len(rates), trials
    return (chance.random(shape) < rates[:, None]) * chance.beta(*passing_scores, shape)


def by_drill(rows):
    return {GroupKey(str(number)): row for number, row in enumerate(np.asarray(rows).tolist())}


def misses(interval, value):
    return not interval[0] <= value <= interval[1]


@pytest.mark.parametrize(("drills", "trials"), SIZES[1:])
@pytest.mark.parametrize("operator", [RARELY_FAILS, ALL_OR_NOTHING, ERRATIC, RARELY_PASSES])
def test_the_score_interval_covers_the_true_mean(operator, drills, trials):
    chance, errors = np.random.default_rng(1), 0
    for _ in range(RUNS):
        sample = Sample.of_groups(by_drill(play(chance, chance.beta(*operator[0], drills), operator[1], trials)))
        assert not misses(sample.interval(0, 1), sample.mean)
        errors += misses(sample.interval(0, 1), mean_score(operator))
    assert errors <= MAX_ERRORS


@pytest.mark.parametrize(("drills", "trials"), SIZES)
@pytest.mark.parametrize(
    ("one", "other"),
    [(RARELY_FAILS, STEADY), (ALL_OR_NOTHING, ALL_OR_NOTHING), (STEADY, RARELY_PASSES), (ERRATIC, STEADY)],
)
def test_the_paired_intervals_cover_the_true_differences(one, other, drills, trials):
    chance, errors, general_errors = np.random.default_rng(2), 0, 0
    for _ in range(RUNS):
        own, others = chance.beta(*one[0], drills), chance.beta(*other[0], drills)
        found = compare_scores(by_drill(play(chance, own, one[1], trials) - play(chance, others, other[1], trials)))
        errors += misses(found.interval, own.mean() * beta_mean(one[1]) - others.mean() * beta_mean(other[1]))
        general_errors += misses(found.general_interval, mean_score(one) - mean_score(other))
    assert max(errors, general_errors) <= MAX_ERRORS


@pytest.mark.parametrize(("drills", "trials"), SIZES)
@pytest.mark.parametrize("operators", [(RARELY_FAILS, STEADY), (ERRATIC, ERRATIC)])
def test_equal_operators_rarely_get_a_verdict(operators, drills, trials):
    chance, errors = np.random.default_rng(3), 0
    for _ in range(RUNS):
        one, other = (play(chance, np.full(drills, beta_mean(rate)), scores, trials) for rate, scores in operators)
        errors += compare_scores(by_drill(one - other)).verdict != TOO_FEW
    assert errors <= MAX_ERRORS


@pytest.mark.parametrize(("drills", "trials", "lead"), [(2, 8, 0.25), (10, 3, 0.2), (50, 1, 0.12), (50, 3, 0.08)])
@pytest.mark.parametrize("measure", ["score", "pass rate"])
def test_the_estimated_trials_give_about_an_even_chance_of_a_verdict(measure, drills, trials, lead):
    chance, rates = np.random.default_rng(4), np.linspace(0.4, 0.7, drills)

    def compare(trials):
        one, other = (play(chance, own, (9, 1), trials) for own in (rates + lead, rates))
        if measure == "score":
            found = compare_scores(by_drill(one - other))
            return found.verdict == BETTER, found.more_trials
        outcomes = by_drill((one > 0).astype(int) - (other > 0))
        return (True, 0) if pass_rate_p_value(outcomes) < 0.05 else (False, trials_to_pass_rate_verdict(outcomes))

    estimates = [compare(trials)[1] for _ in range(300)]
    more = median_low(math.inf if one is None else one for one in estimates)
    assert 0 < more < math.inf
    power = np.mean([compare(trials + more // drills)[0] for _ in range(300)])
    assert 0.35 <= power <= 0.8


def test_a_steady_lead_gets_its_verdict_after_exactly_the_estimated_trials():
    rounds = compare_scores(by_drill([[0.1]] * 8)).more_trials // 8
    assert [compare_scores(by_drill([[0.1] * n] * 8)).verdict for n in (rounds, rounds + 1)] == [TOO_FEW, BETTER]


@pytest.mark.parametrize("outcomes", [[1] * 5 + [0] * 45, [1] * 9 + [-1] * 5, [1, -1], [0] * 8])
def test_more_trials_cannot_help_if_they_only_repeat_an_inconclusive_result(outcomes):
    assert trials_to_pass_rate_verdict(by_drill([[one] * 3 for one in outcomes])) is None
    assert pass_rate_p_value(by_drill([[one] * 100 for one in outcomes])) > 0.05


@pytest.mark.parametrize(
    ("rows", "needs_drills"),
    [
        ([[0.3] * 50] * 3, True),  # too few drills
        ([[1.0] * 4] * 13 + [[-1.0] * 4] * 7, True),  # the drills disagree
        ([[1.0, 1.0]] * 9 + [[1.0, -1.0]] * 8 + [[-1.0, -1.0]] * 3, False),  # the same lead, with noise within drills
        ([[1.0]] * 13 + [[-1.0]] * 7, False),  # it may be noise
        ([[0.3] * 4] * 20, False),  # settled
    ],
)
def test_scores_need_more_drills_only_if_repeats_cannot_generalise(rows, needs_drills):
    assert compare_scores(by_drill(rows)).needs_drills == needs_drills


def with_reruns(differences, open_pairs, results):
    changed = differences.copy()
    changed.flat[open_pairs] += results
    return changed


@pytest.mark.parametrize("seed", range(20))
@pytest.mark.parametrize("shape", [(2, 8), (8, 2)])
def test_intervals_and_p_allow_for_every_result_of_reruns(seed, shape):
    chance = np.random.default_rng(seed)
    open_pairs = chance.choice(16, 3, replace=False)

    def bounds_of(lowest):
        return by_drill(np.stack([lowest, with_reruns(lowest, open_pairs, 1)], axis=-1))

    scores = chance.normal(chance.uniform(-0.5, 0.5), 0.05, shape)
    scores.flat[open_pairs] = -chance.random(3)
    found = compare_scores(by_drill(scores), bounds_of(scores))
    for results in itertools.product((0, 0.5, 1), repeat=3):
        rerun = compare_scores(by_drill(with_reruns(scores, open_pairs, results)))
        for wide, one in ((found.interval, rerun.interval), (found.general_interval, rerun.general_interval)):
            assert wide[0] - 1e-12 <= one[0] <= one[1] <= wide[1] + 1e-12

    outcomes = chance.choice([-1, 0, 1], shape, p=[0.1, 0.1, 0.8]) * (-1) ** seed
    outcomes.flat[open_pairs] = chance.choice([-1, 0], 3)
    possible = (with_reruns(outcomes, open_pairs, results) for results in itertools.product((0, 1), repeat=3))
    assert largest_p_value(bounds_of(outcomes)) == max(pass_rate_p_value(by_drill(one)) for one in possible)


def test_every_drill_has_the_same_weight():
    scores = {GroupKey("a"): [0.0], GroupKey("b"): [1.0] * 9} | {GroupKey("combined", seed): [0.2] for seed in range(5)}
    assert (Sample.of_trials(scores).mean, Sample.of_groups(scores).mean) == pytest.approx((0.4, 0.4))
