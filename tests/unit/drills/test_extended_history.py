"""Test that a trial history that grows event by event equals one built from the whole tape."""

import io
import lzma

import pytest

from drillyard.drills.grading.history import TrialHistory
from drillyard.drills.trial.tape_file import Recorder, parse
from drillyard.model.tape import HealthEvent, LoadEvent, StateEvent, TapeEvent
from tests.support.trial_tapes import tape
from tools.record_tapes import stored_tapes, tape_path

ONE_TAPE_PER_DRILL = list({name.partition("/")[0]: name for name in sorted(stored_tapes(), reverse=True)}.values())
CHECKPOINTS = 8


def facts(history):
    """Return copies of the facts that a history caches."""
    states = history.states
    return {
        "events": [list(history.events(kind)) for kind in (TapeEvent, HealthEvent, LoadEvent, StateEvent)],
        "faults": list(history.faults),
        "incident": history.incident_started_at,
        "causes": list(history.true_causes),
        "actions": list(history.mutating_actions),
        "states": (dict(states.first), dict(states.last), states.at(history.tape[-1].at)),
        "changes": list(states.setting_changes()),
        "goal": states.satisfied_since(history.criteria.goal.state),
    }


@pytest.mark.parametrize("name", ONE_TAPE_PER_DRILL)
def test_an_extended_history_equals_a_new_one(name):
    events = parse(lzma.decompress(tape_path(name).read_bytes()).decode().split("\n"), name)
    history, checked = TrialHistory(events[:1]), []
    for length, event in enumerate(events[1:], 2):
        history = history.extended(event)
        if (len(events) - length) % (len(events) // CHECKPOINTS + 1) == 0:
            expected = facts(TrialHistory(events[:length]))
            assert facts(history) == expected, f"after {length} events"
            checked.append((history, expected))
    for earlier, expected in checked:
        assert facts(earlier) == expected, "extending a history changed it"


def test_the_recorder_sorts_a_late_event_into_its_history():
    recorder = Recorder(io.StringIO())
    recorder.add(0.0, tape()[0])
    for at, leader, latest in ((5.0, "pd0", "pd0"), (3.0, "pd1", "pd0"), (5.0, "pd2", "pd2"), (6.0, "pd1", "pd1")):
        recorder.add(at, StateEvent(now={"pd-leader": leader}))
        assert recorder.history.states.last == {"pd-leader": latest}
        assert facts(recorder.history) == facts(TrialHistory(recorder.events))
