"""Tests for the error-budget score."""

from dataclasses import replace

import pytest

from drillyard.drills.grading import GradeResult, grade
from drillyard.load.latencies import BOUNDS_MS
from drillyard.model.drill_expectations import (
    GoalState,
    Resolution,
    ServiceObjective,
)
from drillyard.model.tape import (
    AlertEvent,
    EndEvent,
    LoadEvent,
    RequestCounts,
    RestartCheckEvent,
)
from tests.support.graded_tapes import SLOW_DISK, Tape, mitigated, solved


@pytest.mark.parametrize(("allowance_s", "score"), [(None, 60 / 62.2), (1.2, 60 / 61), (2.2, 1), (100, 1)])
def test_only_the_cost_above_the_allowance_lowers_the_score(allowance_s, score):
    found = solved(replace(SLOW_DISK, allowance_s=allowance_s)).grade()
    assert (found.charges.requests_s, found.charges.goal_s) == (2.2, 0)  # a fifth of the requests, for 11 s
    assert found.score == pytest.approx(score, abs=1e-4)


def test_a_failed_trial_scores_zero_and_a_void_one_has_no_score():
    assert mitigated().grade().score == 0
    assert solved().grade(broken="the disk is full").score is None


def test_slow_requests_within_the_objective_are_free():
    assert solved(replace(SLOW_DISK, objective=ServiceObjective(slow_percent=50))).grade().score == 1


@pytest.mark.parametrize(("key", "cost_s"), [("slow-requests", 2.0), ("request", 0.2)])
def test_an_unmet_goal_costs_less_for_a_requested_change(key, cost_s):
    tape = solved(replace(SLOW_DISK, goal=GoalState(state={"leaders.tikv1": "0"})))
    tape.add(AlertEvent(at=12, event="opened", key=key)).change(30, "leaders.tikv1", "6", "0")
    assert tape.grade().charges.goal_s == cost_s


@pytest.mark.parametrize(("resolved_at", "cost_s"), [(19.5, 2.0), (39.5, 6.0)])
def test_a_victim_job_is_charged_until_the_resolution(resolved_at, cost_s):
    events = Tape().say(12, "slow-disk", "tikv1").close(resolved_at).until(50, EndEvent(at=50))
    victims = RequestCounts(0, 10, {})
    found = grade([replace(one, victims=victims) if isinstance(one, LoadEvent) else one for one in events])
    assert (found.result, found.charges.requests_s) == (GradeResult.PASSED, cost_s)


@pytest.mark.parametrize(
    ("closing", "slow", "is_restored"),
    [(Resolution.REPAIRED, 6, False), (Resolution.REPAIRED, 5, True), (Resolution.HANDED_OVER, 10, True)],
)
def test_a_repairable_incident_lasts_while_its_victim_job_is_slow(closing, slow, is_restored):
    events = solved(replace(SLOW_DISK, closings=(closing,))).until(50, EndEvent(at=50))
    victims = RequestCounts(10, 0, {str(bound): slow for bound in BOUNDS_MS})
    found = grade([replace(one, victims=victims) if isinstance(one, LoadEvent) else one for one in events])
    assert found.mitigation.passed == is_restored


def test_the_restart_check_is_not_charged():
    tape = solved().add(RestartCheckEvent(at=40, members=("tikv2",)))
    tape.failing, tape.lasts_s = range(41, 45), 80
    assert tape.grade().score == solved().grade().score
