"""A replay ignores text that was reworded between versions, but detects every other difference between two tapes."""

from dataclasses import replace
from pathlib import Path

import pytest

from drillyard.drills import catalogue
from drillyard.drills.grading import grade
from drillyard.drills.replay import Replay, _check_drill
from drillyard.drills.run import GradedTrial
from drillyard.errors import Misuse
from drillyard.model.drill_expectations import GoalState
from drillyard.model.tape import ActionEvent, AlertEvent, ConsentEvent, EndEvent, FaultEvent, TrialEvent
from tests.support.trial_tapes import tape

CALL = ActionEvent(at=11, name="notices", changes=False, outcome="done")


def compare(recorded, replayed, recorded_by="0.1.0"):
    tapes = [list(tape(recorded)), list(tape(replayed))]
    for events, version in zip(tapes, (recorded_by, "0.4.0"), strict=True):
        events[0] = replace(events[0], version=version)
    return Replay(*(GradedTrial(grade(events), Path(), events) for events in tapes))


def test_a_drill_may_be_reworded_but_must_keep_its_goal():
    drill = catalogue.load("store-lost", 1)
    reworded = replace(drill.expected, evidence="old text", repair="old text")
    header = TrialEvent(title="old text", truth=drill.truth, limits=drill.limits, expected=reworded)
    _check_drill(drill, header)
    with pytest.raises(Misuse, match="do not match drill store-lost"):
        _check_drill(drill, replace(header, expected=replace(reworded, goal=GoalState())))


@pytest.mark.parametrize(
    ("event", "field"),
    [
        (CALL, "why"),
        (AlertEvent(at=11, event="opened", key="slow"), "text"),
        (ConsentEvent(at=11, name="replace"), "answer"),
        (FaultEvent(at=11, state="left out"), "effect"),
        (EndEvent(at=30), "broken"),
    ],
)
def test_a_reworded_message_is_a_difference_only_within_one_version(event, field):
    events = replace(event, **{field: "old text"}), replace(event, **{field: "new text"})
    assert compare(*events, recorded_by="0.4.0").first_difference == events
    replay = compare(*events)
    assert (replay.is_confirmed, replay.first_difference) == (True, None)


@pytest.mark.parametrize("replayed", [EndEvent(at=30, broken="the disk is full"), EndEvent(at=30, lost=1)])
def test_a_different_outcome_is_not_confirmed(replayed):
    replay = compare(EndEvent(at=30), replayed)
    assert (replay.is_confirmed, replay.first_difference) == (False, (EndEvent(at=30), replayed))


@pytest.mark.parametrize(
    ("first", "second", "is_same"),
    [
        ('["old \\"text\\" here", 1]', '["new text", 1]', True),
        ('["old text", 1, "cut\\…', '["new text", 1, "cut off", 2…', True),
        ('["a longer text", 1…', '["a text", 12]', True),
        ('["old text", 1]', '["new text", 2]', False),
        ('["old text", 1, 3…', '["new text", 2…', False),
        ('{"state": "Up"}', '{"state": "Down"}', False),
        ('["requests_total 1"]', '["requests_total 2"]', False),
        ("", "[]", False),
    ],
)
def test_responses_are_compared_without_their_prose(first, second, is_same):
    calls = replace(CALL, answer=first), replace(CALL, answer=second)
    assert (compare(*calls).first_difference is None) == is_same
    assert (compare(*reversed(calls)).first_difference is None) == is_same
