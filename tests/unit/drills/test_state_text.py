"""Conditions on the cluster state are reported as sentences, never as raw state keys."""

import re

import pytest

from drillyard.drills import catalogue
from drillyard.drills.grading.state_text import (
    ACTIVE_FAULTS,
    as_sentence,
    describe_breach,
    describe_difference,
    describe_unmet,
)
from drillyard.drills.grading.states import ABSENT, StateDifference, satisfies
from drillyard.faults.kinds import KINDS
from drillyard.model.state.lookup import ENTRIES

FALLBACK = "the value of "


def violating_values(key, condition):
    typical = ("in effect", "ended by time", "ended by repair") if key.startswith("fault.") else ("0", "9999")
    forbidden = condition.removeprefix("not ").split(" or ") if condition.startswith("not ") else ()
    return [value for value in (*forbidden, *typical, ABSENT) if not satisfies(value, condition)]


@pytest.mark.parametrize("name", catalogue.names())
def test_every_goal_of_a_shipped_drill_is_described_as_a_sentence(name):
    drill = catalogue.load(name, 1)
    goals = (drill.expected.goal.state, drill.expected.goal.always, drill.hard.goal if drill.hard else {})
    for key, condition in (item for goal in goals for item in goal.items()):
        values = violating_values(key, condition)
        assert values
        for value in values:
            [mismatch] = describe_unmet({key: value}, {key: condition})
            for clause in (mismatch, describe_breach(5, key, value, condition)):
                assert re.fullmatch(r"(The |PD|pd\d|tikv\d).*\.", as_sentence(clause))
                assert [raw for raw in (key, ">=", "<=", "in effect", "{") if raw in clause] == []


@pytest.mark.parametrize("entry", ENTRIES, ids=lambda entry: entry.pattern)
def test_every_state_key_has_a_wording_that_includes_its_names(entry):
    [clause] = describe_unmet({}, {entry.pattern: "1"})
    assert not clause.startswith(FALLBACK)
    assert [name for name in entry.names_in(entry.pattern) if name not in clause] == []


def test_every_kind_of_fault_has_its_own_wording():
    assert ACTIVE_FAULTS.keys() == KINDS.keys(), "give each kind a clause in drills/grading/state_text.py"


@pytest.mark.parametrize(
    ("key", "value", "condition", "sentence"),
    [
        ("fault.pause.tikv0", "in effect", "not in effect", "tikv0 is still paused."),
        ("fault.steps.phase-1", "in effect", "not in effect", "The steps fault on phase-1 is still active."),
        (
            "fault.job.a.{b}",
            "ended by repair",
            "ended by time",
            "The job a.{b} was ended by the operator, but should have been left to end on its own.",
        ),
        ("check.miss-peer", "2", "not 2", "The number of regions with a missing replica is still 2."),
        ("check.down-peer", "2", "not 2", "The number of regions with down replicas is still 2."),
        ("check.empty-region", "2", "not 2", "The number of regions flagged by PD's empty-region check is still 2."),
        ("pd-leader", "pd0", "not pd0", "The PD leader is still pd0."),
        ("member.tikv1", "paused", "not running or paused", "tikv1 is paused, but should not be running or paused."),
        ("free.tikv0", ABSENT, ">= 25", "tikv0's free disk space is unknown, but should be at least 25 %."),
        ("config.a.b", "", "host", "The PD setting a.b is empty, but should be host."),
        ("store.tikv0.typo", ABSENT, "1", "The value of store.tikv0.typo is unset, but should be 1."),
    ],
)
def test_unmet_condition(key, value, condition, sentence):
    assert [as_sentence(clause) for clause in describe_unmet({key: value}, {key: condition})] == [sentence]


@pytest.mark.parametrize(
    ("condition", "ending"),
    [
        ("Up", "but must always be Up"),
        ("not Down or Offline", "but must never be Down or Offline"),
        ("not Down", "which this drill does not allow at any time"),
    ],
)
def test_breach_of_a_condition_that_must_always_hold(condition, ending):
    assert describe_breach(30, "status.tikv1", "Down", condition) == f"tikv1's status in PD was Down at 30 s, {ending}"


def test_changed_setting():
    changed = StateDifference("config-file.tikv0.log.level", ABSENT, "debug")
    assert describe_difference(changed) == "the setting log.level in tikv0's config file is debug (originally unset)"
