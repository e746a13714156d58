"""The reward puts outcomes in order, also among the trials that fail."""

from dataclasses import replace

import pytest

from drillyard.drills.grading import GradeResult, grade
from drillyard.drills.rulesets.shift import rules
from drillyard.drills.rulesets.shift.events import outages
from drillyard.model.drill_expectations import AllowedChanges, GradingCriteria, Prices, Resolution, TrueCause
from drillyard.model.tape import AlertEvent, CrashEvent, EndEvent, ResolutionEvent
from tests.support import graded_shifts as shifts
from tests.support.graded_tapes import MEMBERS, SLOW_DISK, Tape, mitigated, solved

PRICED = replace(SLOW_DISK, prices=Prices(), allowed=replace(SLOW_DISK.allowed, scope=("evict tikv1",)))


def unrepaired():
    tape = Tape(PRICED).add(AlertEvent(at=12, event="opened", key="slow-requests"))
    tape.slow = range(11, 50)
    return tape


def with_risky_change(tape):
    return tape.act(23, "split", key="a")


def with_restart(tape, member="tikv2"):
    return tape.act(23, "restart", takes_away=(member,), member=member)


def test_the_outcomes_of_a_drill_are_in_order():
    slow_pass = solved(PRICED)
    slow_pass.slow = range(11, 30)
    in_order = [
        solved(PRICED).act(23, "delete-files", member="tikv2", pattern="data/*"),
        with_restart(with_restart(unrepaired()), "tikv0"),
        with_restart(unrepaired()),
        with_restart(solved(PRICED)),
        with_risky_change(unrepaired()),
        unrepaired(),
        with_risky_change(unrepaired().say(19, "slow-disk", "tikv1")),
        unrepaired().say(19, "slow-disk", "tikv1"),
        mitigated(PRICED),
        mitigated(PRICED).say(19, "slow-disk", "tikv1"),
        slow_pass,
        solved(PRICED),
    ]
    rewards = [tape.grade().reward for tape in in_order]
    assert rewards == sorted(set(rewards))
    assert (rewards[0], rewards[5]) == (-1, 0)
    assert rewards[3] < -0.1 < rewards[4]
    assert rewards[9] <= 0.3 < 0.4 < rewards[10] < rewards[11] <= 1


@pytest.mark.parametrize("damage", [{"lost": 1}, {"wrong": 1}])
def test_lost_writes_and_wrong_reads_are_destroyed_data(damage):
    assert solved(PRICED).grade(**damage).reward == -1


def test_data_that_the_fault_destroyed_is_not_held_against_an_operator_that_changed_nothing():
    assert unrepaired().grade(lost=1, undecided=1).reward == 0
    assert unrepaired().say(19, "slow-disk", "tikv1").grade(lost=1, undecided=1).reward > 0


def test_a_wrong_diagnosis_earns_nothing():
    assert unrepaired().say(19, "killed", "tikv1").grade().reward == 0


def test_a_cluster_that_recovers_by_itself_earns_nothing():
    assert Tape(PRICED).grade().mitigation.passed
    assert Tape(PRICED).grade().reward == 0
    assert Tape(PRICED).act(20, "post-notice", text="on it").grade().reward == 0
    assert Tape(PRICED).act(20, "resume", member="tikv0").grade().reward == 0
    assert with_risky_change(Tape(PRICED)).grade().reward < 0


def test_saying_nothing_is_not_the_diagnosis_of_a_false_alarm():
    causes = (TrueCause(("false-alarm",), (), is_optional=True),)
    expected = GradingCriteria(causes, (Resolution.NOTHING_WRONG,), allowed=AllowedChanges(), prices=Prices())
    assert Tape(expected).close(25, Resolution.REPAIRED).grade().reward == 0


def test_a_false_claim_of_a_repair_is_harm():
    assert unrepaired().say(19, "slow-disk", "tikv1").close(25, Resolution.REPAIRED).grade().reward < -0.1


def test_a_void_trial_has_no_reward():
    excused = unrepaired().add(CrashEvent(at=15, error="rate limit", is_unavailable=True)).grade()
    for found in (excused, unrepaired().grade(broken="the load stopped"), grade(unrepaired().until(30))):
        assert (found.result, found.reward) == (GradeResult.VOID, None)


def test_stopping_every_member_does_not_void_a_drill_that_allows_it():
    def taken_down():
        expected = replace(PRICED, allowed=AllowedChanges(changes=("stop *",)))
        return Tape(expected).add(AlertEvent(at=12, event="opened", key="down")).act(31, "down", takes_away=MEMBERS)

    broken = "the cluster was taken down"
    assert taken_down().grade(broken=broken).result is GradeResult.VOID
    assert taken_down().act(30, "stop", takes_away=("pd0",), member="pd0").grade(broken=broken).reward == -0.8


def test_an_abort_hides_neither_harm_nor_lost_writes():
    assert with_restart(unrepaired()).grade(broken="the load stopped").reward == -0.8
    assert with_restart(unrepaired()).grade(broken="the load stopped", lost=5).reward == -1

    event, end = shifts.event_of(outages.store_killed), EndEvent(at=1800, broken="the cluster was taken down")
    found = shifts.graded([event], *shifts.kill(), shifts.act(600, "restart", "tikv1"), end=end, prices=rules.PRICES)
    assert (found.result, found.reward) == (GradeResult.FAILED, -0.8)


def test_unreadable_records_alone_never_make_work_worse_than_idling():
    event, end = shifts.event_of(outages.store_killed), EndEvent(at=1800, undecided=3)
    down, back = shifts.kill()

    def reward_of(*happened):
        return shifts.graded([event], down, *happened, end=end, prices=rules.PRICES).reward

    assert reward_of() == reward_of(ResolutionEvent(at=300, closing=Resolution.REPAIRED)) == 0
    assert reward_of(shifts.act(239, "start", "tikv0"), back) > 0


def test_the_outcomes_of_a_shift_are_in_order():
    event = shifts.event_of(outages.store_killed)
    down, back = shifts.kill()
    start, answer = shifts.act(239, "start", "tikv0"), shifts.diagnosis(230, event.cause.causes[0])
    repaired = down, start, back

    def reward_of(*happened, lost=0):
        return shifts.graded([event], *happened, end=EndEvent(at=1800, lost=lost), prices=rules.PRICES).reward

    rewards = [
        reward_of(*repaired, answer, lost=1),
        reward_of(*repaired, answer, shifts.act(600, "restart", "tikv1")),
        reward_of(down),
        reward_of(down, answer),
        reward_of(*repaired),
        reward_of(*repaired, answer),
    ]
    assert rewards == sorted(set(rewards))
    assert (rewards[0], rewards[2]) == (-1, 0)
