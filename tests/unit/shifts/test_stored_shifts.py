"""Regrade recorded shifts of every level, and episodes. No cluster runs; tools/shifts/tapes.py records them."""

import lzma
from dataclasses import replace
from functools import cache

import pytest

from drillyard.drills import catalogue
from drillyard.drills.grading import GradeResult, grade
from drillyard.drills.reports.html_report import render_report
from drillyard.drills.reports.statistics import GroupKey
from drillyard.drills.reports.text_report import grade_lines
from drillyard.drills.reports.text_summary import summary_table_lines
from drillyard.drills.trial.tape_file import parse
from drillyard.model.tape import POSTED, AlertEvent, EndEvent, events_of_type
from tools.shifts.tapes import CURRENT, SAMPLES, SUFFIX, TAPES, read_grades, summarise


@cache
def tape_of(name):
    return parse(lzma.decompress((TAPES / f"{name}{SUFFIX}").read_bytes()).decode().split("\n"), name)


@pytest.mark.parametrize("name", SAMPLES)
def test_a_stored_shift_gets_its_recorded_grade(name):
    assert summarise(grade(tape_of(name))) == read_grades()[name]


@pytest.mark.parametrize("name", CURRENT)
def test_the_same_seed_still_gives_the_recorded_trial(name):
    header = tape_of(name)[0]
    shift = catalogue.load(header.drill, header.seed)
    assert replace(header, expected=shift.expected, limits=shift.limits).fields == header.fields
    posted = [one.text for one in events_of_type(tape_of(name), AlertEvent) if one.event == POSTED]
    assert posted == [message.text for message in shift.messages if message.at < tape_of(name)[-1].at]


def test_every_level_has_a_tape_with_a_failed_event_and_a_harm():
    grades = {name: grade(tape_of(name)) for name in SAMPLES}
    telling = (name for name, one in grades.items() if one.harm and any(event.reasons for event in one.events))
    assert {tape_of(name)[0].drill for name in telling} >= set(catalogue.names("shifts"))


@pytest.mark.parametrize(
    ("name", "result"), [("level-1-blind", GradeResult.VOID), ("level-1-deletes-data", GradeResult.FAILED)]
)
def test_a_shift_that_broke_off_is_reported_with_the_reason(name, result):
    tape = [replace(one, broken="the load stopped") if isinstance(one, EndEvent) else one for one in tape_of(name)]
    found = grade(tape)
    assert (found.result, found.events) == (result, ())
    for report in ("\n".join(grade_lines(tape, found)), render_report([tape])):
        assert "the load stopped" in report


def test_a_summary_has_no_milestones_for_trials_that_are_graded_by_event():
    tape = tape_of("episode-3-expert")
    heading, *rest = summary_table_lines([(GroupKey("episode-3"), grade(tape))])
    assert heading.split()[-2:] == ["score", "void"]
    assert not any("median" in line for line in rest)
    assert ">never<" not in render_report([tape, tape])
