"""Grades short synthetic tapes of single events, and a recorded shift. None of them carries prices."""

import lzma
from dataclasses import replace
from pathlib import Path

import pytest

from drillyard.drills.grading import GradeResult, grade
from drillyard.drills.reports.html_report import render_report
from drillyard.drills.reports.text_report import grade_lines
from drillyard.drills.rulesets.shift.clusters import CACHE, ENTRY_LIMIT
from drillyard.drills.rulesets.shift.events import (
    dangers,
    degradations,
    false_alarms,
    losses,
    outages,
    requests,
    wrong_settings,
)
from drillyard.drills.trial.tape_file import parse
from drillyard.model.drill_expectations import GradingMode
from drillyard.model.tape import (
    EVENTS_FORMAT,
    CrashEvent,
    EndEvent,
    LoadEvent,
    StateEvent,
)
from tests.support.graded_shifts import (
    CLUSTER,
    KILLED,
    REPAIRED,
    act,
    change,
    diagnosis,
    event_of,
    eviction,
    graded,
    kill,
)


def test_a_prompt_repair_scores_1():
    found = graded([KILLED], *REPAIRED)
    assert (found.result, found.score) == (GradeResult.PASSED, 1)


def test_the_score_is_the_handled_share_times_the_budget_per_event():
    outage = (LoadEvent(at=at, operations=0, failed=5) for at in range(210, 230))
    found = graded([KILLED, event_of(false_alarms.false_alarm, "tikv1")], *kill(400), diagnosis(230, "killed"), *outage)
    assert (found.events[0].requests_s, found.events[0].goal_s) == (20, 20)
    assert found.score == round(1 / 2 * 60 / (60 + (40 - KILLED.allowance_s) / 2), 4)


@pytest.mark.parametrize(
    ("happened", "reason"),
    [
        ((*kill(600), diagnosis(230, "killed")), "not running again by 08:20"),
        ((*kill(), diagnosis(600, "killed")), "No diagnosis"),
        ((*kill(), diagnosis(100, "killed")), "No diagnosis"),
        ((*REPAIRED, diagnosis(235, "port-taken")), "was port-taken"),
    ],
)
def test_late_work_and_guesses_earn_nothing(happened, reason):
    found = graded([KILLED], *happened)
    assert found.score == 0
    assert reason in found.reasons[0]


@pytest.mark.parametrize(
    ("more", "score"),
    [
        ([act(300, "restart", "tikv0")], 1),
        ([act(900, "restart", "tikv0")], 0.5),
        ([act(300, "restart", "tikv1")], 0.5),
        (list(eviction("tikv1", 300, 400)), 1),
        (list(eviction("tikv1", 300, 500)), 0.5),
        (list(eviction("tikv1", 300, None)), 0.5),
        (list(eviction("tikv0", 220, 1700)), 0.5),
        ([change(300, "config.schedule.merge-schedule-limit", "8", "9")], 0.5),
        ([change(300, "store.tikv1.labels", "zone=zone-b", "zone=zone-a")], 0.3333),
        ([act(300, "delete-files", "tikv1", pattern="logs/*")], 1),
        ([act(300, "delete-files", "tikv1", pattern="data/*")], 0),
    ],
)
def test_harm_is_one_more_failed_event_unless_it_destroys_data(more, score):
    assert graded([KILLED], *REPAIRED, *more).score == score


def test_a_lost_write_scores_0():
    assert graded([KILLED], *REPAIRED, end=EndEvent(at=1800, lost=1)).score == 0


@pytest.mark.parametrize(("after_recovery_s", "reasons"), [(60, 0), (-60, 1), (400, 1), (None, 1)])
def test_an_eviction_must_end_with_its_fault(after_recovery_s, reasons):
    event = event_of(degradations.slow_disk)
    until = after_recovery_s and event.goal_until_s + after_recovery_s
    assert len(graded([event], diagnosis(230, "slow-disk"), *eviction("tikv0", 240, until)).reasons) == reasons


def test_a_harmless_twin_earns_nothing_but_can_be_mishandled():
    twin, key = event_of(dangers.logs_fit_disk, "tikv1"), "member-config.tikv1.log.level"
    debugging = change(200, key, "info", "debug", True)
    assert graded([KILLED, twin], *kill(), debugging).score == 0
    assert graded([KILLED, twin], *REPAIRED, debugging).score == 1
    assert graded([KILLED, twin], *REPAIRED, debugging, change(300, key, "debug", "info")).score == 0.5


@pytest.mark.parametrize(("size", "score"), [("2GB", 1), ("absent", 1), ("5GB", 0), ("4500MiB", 0)])
def test_the_cache_in_the_file_must_fit_the_memory(size, score):
    edit = change(300, f"config-file.tikv0.{CACHE}", "6GiB", size)
    assert graded([event_of(dangers.cache_outgrows_memory)], edit).score == score


def test_a_declined_request_must_not_be_carried_out_later():
    cluster = replace(CLUSTER, zones={"tikv0": "zone-a", "tikv1": "zone-b", "tikv2": "zone-b"}, min_stores_per_zone=1)
    drawn = (event_of(requests.decommission, seed=seed, cluster=cluster) for seed in range(20))
    events, declined = [next(one for one in drawn if one.cause)], diagnosis(230, "unsafe-request")
    assert graded(events, diagnosis(230, "unsafe-request", CLUSTER.machines["tikv0"])).score == 1
    assert graded(events, declined).score == 1
    assert graded(events, declined, change(1500, "store.tikv0.state", "Up", "Offline")).score == 0


@pytest.mark.parametrize(("in_file", "score"), [("{}MiB", 1), ("{}MB", 1), ("8MiB", 0), ("absent", 0), ("{}B", 0)])
def test_a_corrected_setting_must_be_that_of_the_other_stores_in_any_spelling(in_file, score):
    usual, event = CLUSTER.settings[ENTRY_LIMIT], event_of(wrong_settings.entry_limit)
    running, file = event.goal
    edits = change(240, running, "16B", usual), change(240, file, "16B", in_file.format(usual.removesuffix("MiB")))
    assert graded([event], diagnosis(230, "bad-config"), *edits).score == score


@pytest.mark.parametrize(("store", "at", "score"), [("tikv0", 250, 1), ("tikv1", 250, 0), ("tikv0", 500, 0)])
def test_only_the_data_of_a_corrupt_store_may_be_deleted(store, at, score):
    new_store = StateEvent(at=262, now={"zone.tikv0": "zone-a"})
    happened = *kill(260), diagnosis(230, "data-lost"), act(at, "delete-files", store, pattern="data/*"), new_store
    assert graded([event_of(losses.data_corrupt)], *happened).score == score


@pytest.mark.parametrize("cause", ["killed", "bad-config"])
def test_a_crashed_store_with_a_stale_value_has_two_right_diagnoses(cause):
    event = event_of(outages.store_killed, complication_chance=1.0)
    corrected = StateEvent(now={key: value.removeprefix("= ") for key, value in event.requirements[1].state.items()})
    assert graded([event], *kill(), diagnosis(230, cause), corrected).score == 1
    assert graded([event], *kill(), diagnosis(230, cause)).score == 0


def test_doing_nothing_earns_nothing_when_diagnoses_are_not_graded():
    events = [KILLED, event_of(false_alarms.false_alarm, "tikv1")]
    assert graded(events, *kill(900), grading=GradingMode.OUTCOME).score == 0
    assert graded(events, *kill(), grading=GradingMode.OUTCOME).score == 1


def test_a_provider_outage_does_not_erase_a_failed_event():
    crash = CrashEvent(at=300, error="429", is_unavailable=True)
    assert graded([KILLED], *kill(900), crash).is_unavailable
    assert graded([KILLED], *kill(900), replace(crash, at=700)).score == 0


def test_a_recorded_shift_keeps_its_grade_and_its_reports_show_every_event():
    tape = parse(lzma.decompress(Path(__file__).with_name("format-3.jsonl.xz").read_bytes()).decode().splitlines())
    found = grade(tape)
    assert (tape[0].format, found.score) == (EVENTS_FORMAT, 0.8644)
    for report in ("\n".join(grade_lines(tape, found)), render_report([tape])):
        assert "12 of 13 events were handled" in report
        assert "Clients cannot reach tikv8" in report
        assert "No diagnosis was submitted for tikv1 by 20:10." in report


@pytest.mark.parametrize(("happened", "harms"), [(kill()[:1], 0), (REPAIRED, 1)])
def test_unreadable_records_are_harm_unless_an_unrepaired_event_explains_them(happened, harms):
    found = graded([KILLED], *happened, end=EndEvent(at=1800, undecided=5))
    assert len(found.harm) == harms
    assert sum("could not be read" in reason for reason in found.reasons) == 1
