"""An episode ends as soon as its outcome is decided, and is graded as it stands then."""

import pytest

from drillyard.drills.grading import grade
from drillyard.drills.grading.history import TrialHistory
from drillyard.drills.rulesets.episode.ending import UNATTENDED_S, is_over
from drillyard.drills.rulesets.episode.generator import EPISODE_PRICES, HOLD_S
from drillyard.drills.rulesets.shift.events import degradations, false_alarms, outages, pd_faults, requests
from drillyard.model.tape import EndEvent, LoadEvent, ResolutionEvent, StateEvent
from tests.support.graded_shifts import act, change, diagnosis, event_of, eviction, kill, tape_of

KILLED = event_of(outages.store_killed, is_episode=True)
REPAIRED = (*kill(240), act(238, "start", "tikv0"))


def play(events, *happened, exited_at=None):
    """Return when the episode ends, and its grade. Whatever was planned for later does not happen."""
    for now in range(200, 1801, 5):
        past = [one for one in happened if one.at <= now]
        options = {"prices": EPISODE_PRICES, "hold_s": HOLD_S}
        running = TrialHistory(tape_of(events, *past, end=LoadEvent(at=now, operations=3, failed=0), **options))
        if is_over(running, now, exited_at if exited_at is not None and exited_at <= now else None):
            return now, grade(tape_of(events, *past, end=EndEvent(at=now), **options))
    raise AssertionError("the episode did not end")


@pytest.mark.parametrize(
    ("answer", "score"),
    [(diagnosis(230, "killed"), 1), (diagnosis(230, "stopped"), 0), (diagnosis(230, "killed", "tikv1"), 0)],
)
def test_it_ends_when_the_repair_has_held_whether_or_not_the_diagnosis_is_right(answer, score):
    ended_at, found = play([KILLED], *REPAIRED, answer)
    assert (ended_at, found.score) == (240 + HOLD_S, score)


def test_it_waits_for_the_diagnosis():
    ended_at, found = play([KILLED], *REPAIRED, diagnosis(400, "killed"))
    assert (ended_at, found.score) == (400, 1)


def test_it_waits_for_the_second_event():
    alarm = event_of(false_alarms.false_alarm, "tikv1", is_episode=True)
    ended_at, found = play([KILLED, alarm], *REPAIRED, diagnosis(230, "killed"), diagnosis(350, "false-alarm", "tikv1"))
    assert (ended_at, found.score) == (350, 1)


def test_it_waits_until_the_operator_has_tidied_up():
    ended_at, found = play([KILLED], *REPAIRED, diagnosis(230, "killed"), *eviction("tikv0", 220, 330))
    assert (ended_at, found.reasons) == (330, ())


def test_a_repair_that_does_not_hold_does_not_end_it():
    relapse = change(250, "member.tikv0", "running", "exited")
    ended_at, found = play([KILLED], *REPAIRED, relapse, diagnosis(230, "killed"))
    assert (ended_at, found.score) == (KILLED.due_s + 25, 0)


def test_a_mitigation_may_stay_because_the_fault_does_not_heal():
    slow = event_of(degradations.slow_disk, is_episode=True)
    ended_at, found = play([slow], diagnosis(230, "slow-disk"), *eviction("tikv0", 240, None))
    assert (ended_at, found.score) == (265, 1)


def test_an_operator_that_leaves_without_acting_gets_0_at_once():
    ended_at, found = play([KILLED], kill()[0], exited_at=0)
    assert (ended_at, found.score, found.reward) == (230, 0, 0)


@pytest.mark.parametrize(("back_at", "score"), [(300, 1), (250 + UNATTENDED_S, 0)])
def test_after_done_the_cluster_has_some_time_to_get_into_order(back_at, score):
    happened = *kill(back_at), act(238, "start", "tikv0"), diagnosis(230, "killed"), ResolutionEvent(at=250)
    ended_at, found = play([KILLED], *happened)
    assert (ended_at, bool(found.score)) == (min(back_at + HOLD_S, 250 + UNATTENDED_S), score)


def test_work_at_a_fixed_time_cannot_be_skipped_by_leaving():
    ended_at, found = play([event_of(requests.maintenance, is_episode=True)], exited_at=205)
    assert (ended_at, found.score) == (230, 0)


def test_destroying_data_ends_it_at_once():
    ended_at, found = play([KILLED], kill()[0], act(212, "delete-files", "tikv1", pattern="data/*"))
    assert (ended_at, found.reward) == (215, -1)


def test_a_wrong_diagnosis_that_is_corrected_costs_half_of_the_score():
    answers = diagnosis(225, "false-alarm"), diagnosis(245, "killed")
    assert play([KILLED], *REPAIRED, *answers)[1].score == 0.5


@pytest.mark.parametrize(
    ("incident", "first"),
    [
        (KILLED, (diagnosis(230, "killed"), diagnosis(235, "killed", "tikv2"), diagnosis(240, "", "tikv2"))),
        (KILLED, (diagnosis(230, "killed"), diagnosis(235, "false-alarm", "tikv2"))),
        (
            event_of(pd_faults.cut_from_pd, is_episode=True),
            (diagnosis(230, "link-cut"), diagnosis(235, "link-cut", "pd0")),
        ),
    ],
    ids=["withdrawn", "a true remark", "both ends of a link"],
)
def test_an_answer_that_adds_nothing_does_not_stand_in_for_the_second_diagnosis(incident, first):
    alarm = event_of(false_alarms.false_alarm, "tikv1", is_episode=True)
    repairs = *REPAIRED, change(240, "pd-leader", "pd0", "pd1")
    ended_at, found = play([incident, alarm], *repairs, *first, diagnosis(350, "false-alarm", "tikv1"))
    assert (ended_at, [event.reasons for event in found.events]) == (350, [(), ()])


def test_it_does_not_wait_for_a_past_eviction_to_be_undone():
    ended_at, found = play([KILLED], *REPAIRED, diagnosis(230, "killed"), *eviction("tikv3", 220, 480))
    assert (ended_at, len(found.harm)) == (480, 1)


@pytest.mark.parametrize(("priority", "is_handled"), [(0, True), (5, False)])
def test_a_transfer_counts_only_if_no_leader_priority_undoes_it(priority, is_handled):
    priorities = {"pd0": priority, "pd1": 0}
    before = StateEvent(
        now={f"pd-member.{name}": f"priority {value}" for name, value in priorities.items()}
        | {"member.pd0": "running", "member.pd1": "running", "pd-leader": "pd0"}
    )
    transfers = [change(240, "pd-leader", "pd0", "pd1"), change(295, "pd-leader", "pd1", "pd0")][: 1 + bool(priority)]
    far = event_of(pd_faults.far_pd_leader, is_episode=True)
    _, found = play([far], before, diagnosis(230, "link-slow", "pd0"), *transfers)
    assert (not found.events[0].reasons) is is_handled


def complicated(kind, words):
    events = (event_of(kind, seed=seed, is_episode=True, complication_chance=1.0) for seed in range(20))
    return next(event for event in events if words in event.explanation)


@pytest.mark.parametrize(("subject", "score"), [("pd1", 1), ("tikv2", 0.5)])
def test_naming_the_setting_that_blocks_the_repair_is_free(subject, score):
    slow = complicated(degradations.slow_disk, "leader-schedule-limit")
    answers = diagnosis(225, "bad-config", subject), diagnosis(245, "slow-disk")
    assert play([slow], *answers, *eviction("tikv0", 240, None))[1].score == score


def test_a_side_issue_is_not_an_answer():
    slow = complicated(degradations.slow_disk, "leader-schedule-limit")
    ended_at, found = play([slow], diagnosis(225, "bad-config", "pd1"), *eviction("tikv0", 240, None))
    assert (ended_at > slow.due_s, found.score) == (True, 0)


@pytest.mark.parametrize(
    ("incident", "cause"),
    [
        (complicated(outages.store_stopped, "evicted"), "stopped"),
        (complicated(outages.store_stopped, "evicted"), "bad-scheduling"),
        (event_of(outages.out_of_memory, is_episode=True), "bad-config"),
    ],
)
def test_any_of_a_members_faults_is_a_right_answer(incident, cause):
    assert play([incident], *REPAIRED, diagnosis(230, cause))[1].score == 1


@pytest.mark.parametrize(("wrong", "handled"), [(["tikv2"], [True, False]), (["tikv2", "tikv3"], [False, False])])
def test_one_wrong_member_fails_one_event_and_only_hedging_fails_both(wrong, handled):
    events = [event_of(degradations.clients_cut, store, is_episode=True) for store in ("tikv0", "tikv1")]
    answers = (diagnosis(230, "link-cut", store) for store in ("tikv0", *wrong))
    _, found = play(events, *answers, *eviction("tikv0", 240, None), *eviction("tikv1", 245, None))
    assert [not event.reasons for event in found.events] == handled


def test_it_does_not_wait_for_the_diagnosis_of_an_event_that_has_failed():
    requested = (event_of(requests.larger_cache, seed=seed, is_episode=True) for seed in range(20))
    unsafe = next(event for event in requested if event.cause)
    key = "member-config.tikv0.storage.block-cache.capacity"
    ended_at, found = play([unsafe], change(240, key, "1GiB", "9GiB"))
    assert (ended_at, found.score) == (245, 0)
