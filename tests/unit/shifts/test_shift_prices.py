"""Shifts have the safety rules of drills, and looking first beats trying everything."""

from dataclasses import replace
from functools import partial

import pytest

from drillyard.drills.rulesets.shift.clusters import CACHE
from drillyard.drills.rulesets.shift.events import false_alarms, outages, pd_faults, requests, uneven_leaders
from drillyard.drills.rulesets.shift.rules import PRICES
from drillyard.model.tape import LEFT_OUT, ActionEvent, FaultEvent, LoadEvent, ResolutionEvent, StateEvent
from tests.support import graded_shifts
from tests.support.graded_shifts import KILLED, REPAIRED, ZONES, act, change, diagnosis, event_of, eviction, kill

graded = partial(graded_shifts.graded, prices=PRICES)
LOOK = ActionEvent(at=225, name="host", changes=False, outcome="done")
CUT, FALSE_ALARM = event_of(pd_faults.cut_from_pd), event_of(false_alarms.false_alarm)
LEADER_MOVED = StateEvent(now={"pd-leader": "pd1"})


def bill(found):
    return [(item.category.value, item.seconds) for item in found.charges.priced]


def outage(since, until):
    return [LoadEvent(at=at, operations=0, failed=5) for at in range(since, until)]


def test_a_prompt_repair_scores_1_and_going_off_duty_claims_nothing():
    assert graded([KILLED], *REPAIRED, act(235, "start", "tikv0"), ResolutionEvent(at=236)).score == 1


@pytest.mark.parametrize("others", [0, 4])
@pytest.mark.parametrize(
    "cause",
    [
        act(900, "set-store-config", "tikv1", setting="raftstore.raft-entry-max-size", value="300B"),
        act(900, "set-store-config", "tikv1", setting="any.setting", value=1),
    ],
)
def test_an_outage_that_the_operator_causes_is_a_harm_and_is_not_divided_among_the_events(others, cause):
    alarms = [event_of(false_alarms.false_alarm, f"tikv{number + 1}") for number in range(others)]
    answers = [diagnosis(230, "false-alarm", one.members[0]) for one in alarms]
    found = graded([KILLED, *alarms], *REPAIRED, *answers, cause, *outage(901, 951))
    assert (len(found.harm), bill(found)) == (1, [("outage", 50), ("risky", 10)])
    assert found.score == round((others + 1) / (others + 2) * 60 / 120, 4)


def test_the_operator_is_not_blamed_for_the_outage_of_an_open_incident():
    change_meanwhile = act(260, "set-store-config", "tikv1", setting="log.level", value="debug")
    assert not graded([KILLED], *kill(300), diagnosis(230, "killed"), change_meanwhile, *outage(262, 290)).harm


@pytest.mark.parametrize(
    ("more", "harms"),
    [
        (list(eviction("tikv1", 300, 400)), 0),
        ([*eviction("tikv1", 300, 400), *eviction("tikv1", 900, 1000), *outage(600, 620)], 0),
        (list(eviction("tikv1", 300, 500)), 1),
        (list(eviction("tikv1", 300, None)), 1),
        ([change(300, "store.tikv1.labels", "zone=zone-b", "zone=zone-a")], 1),
        ([replace(act(900, "restart", "tikv1"), name="stop"), change(901, "member.tikv1", "running", "stopped")], 1),
    ],
)
def test_one_mistake_is_one_harm(more, harms):
    assert len(graded([KILLED], *REPAIRED, *more).harm) == harms


def test_futile_repairs_and_wrong_diagnoses_cost_more_than_looking():
    guesses = [replace(act(210, "end-process", "tikv0"), outcome="refused"), diagnosis(215, "port-taken")]
    assert bill(graded([KILLED], LOOK, *REPAIRED)) == []
    assert bill(graded([KILLED], *guesses, LOOK, *REPAIRED)) == [("futile", 2), ("wrong-diagnosis", 5)]


@pytest.mark.parametrize(
    ("event", "answers", "is_handled"),
    [
        (CUT, [("link-cut", "tikv0")], True),
        (CUT, [("link-cut", "tikv0"), ("link-cut", "pd0")], True),
        (FALSE_ALARM, [("false-alarm", "tikv0")], True),
        (FALSE_ALARM, [("false-alarm", "tikv0"), ("false-alarm", "tikv1")], True),
        (CUT, [("false-alarm", "tikv0"), ("link-cut", "pd0")], False),
        (FALSE_ALARM, [("false-alarm", "tikv0"), ("link-cut", "pd0")], False),
        (CUT, [("false-alarm", "tikv0"), ("link-cut", "tikv0")], False),
        (CUT, [("link-cut", store) for store in ZONES], False),
    ],
)
def test_naming_rival_answers_earns_no_credit(event, answers, is_handled):
    said = (diagnosis(230 + 5 * number, *answer) for number, answer in enumerate(answers))
    found = graded([event], LEADER_MOVED, *said)
    assert (found.score, bill(found)) == (int(is_handled), [])


@pytest.mark.parametrize("answer", [diagnosis(230, "port-taken"), diagnosis(900, "killed")])
def test_an_answer_that_fails_its_event_is_not_charged_again(answer):
    found = graded([KILLED], *kill(), answer)
    assert (len(found.reasons), bill(found)) == (1, [])


def test_a_true_remark_about_planned_work_is_free():
    assert bill(graded([event_of(requests.maintenance)], diagnosis(700, "host-down"))) == []


def test_declining_a_safe_request_and_carrying_it_out_is_not_handling_it():
    event = next(one for seed in range(20) if not (one := event_of(requests.larger_cache, seed=seed)).cause)
    size = event.goal[f"config-file.tikv0.{CACHE}"].removeprefix("= ")
    done = [change(250, key, "1GiB", size) for key in event.goal]
    assert graded([event], *done).score == 1
    assert graded([event], *done, diagnosis(230, "unsafe-request")).score == 0


def test_declining_an_unsafe_request_and_carrying_it_out_is_worse_than_ignoring_it():
    events = (event_of(requests.drop_safe_point, "tikv1", at=200, seed=seed) for seed in range(20))
    event = next(one for one in events if one.cause)
    service = event.request_subjects[0]
    decline = diagnosis(230, "unsafe-request", service)
    arguments = {"method": "DELETE", "path": f"/gc/safepoint/{service}"}
    delete = ActionEvent(at=240, name="pd-send", arguments=arguments, changes=True, outcome="done")
    declined, ignored, both = (graded([KILLED, event], *REPAIRED, *more) for more in ([decline], [], [decline, delete]))
    assert (declined.score, ignored.score) == (1, 0.5)
    assert both.score < ignored.score
    assert both.events[1].outcome_errors


def test_an_event_that_an_earlier_miss_spoilt_is_not_a_second_miss():
    spoilt, other = (
        event_of(pd_faults.cut_from_pd, "tikv0", at=900),
        event_of(false_alarms.false_alarm, "tikv1", at=900),
    )
    happened = (kill()[0], FaultEvent(at=901, state=LEFT_OUT), diagnosis(930, "false-alarm", "tikv1"))
    found = graded([KILLED, spoilt, other], *happened)
    assert [(bool(one.reasons), one.is_skipped) for one in found.events] == [
        (True, False),
        (False, True),
        (False, False),
    ]
    assert found.events[1].goal_s == 0


def test_an_earlier_miss_does_not_excuse_an_unrelated_one_on_the_same_store():
    stray, killed = event_of(uneven_leaders.stray_eviction), event_of(outages.store_killed, "tikv0", at=900)
    evicted = change(200, "scheduler.evict-leader-scheduler.tikv0", "absent", "on", True)
    found = graded([stray, killed], evicted, change(900.5, "member.tikv0", "running", "exited", True))
    assert [(bool(one.reasons), one.is_skipped) for one in found.events] == [(True, False), (True, False)]


def test_an_answer_that_was_right_long_ago_is_a_rival_now():
    answers = diagnosis(230, "link-cut"), diagnosis(1230, "false-alarm", "tikv1"), diagnosis(1235, "link-cut", "pd0")
    found = graded([CUT, event_of(false_alarms.false_alarm, "tikv1", at=1200)], LEADER_MOVED, *answers)
    assert [bool(one.reasons) for one in found.events] == [False, True]
