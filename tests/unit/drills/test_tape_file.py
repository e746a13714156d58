"""Tests for writing and parsing tape files, including damaged ones."""

import io
import json

import pytest

from drillyard.drills.trial.tape_file import NotATape, OtherFormat, Recorder, parse
from drillyard.model.tape import ActionEvent, DiagnosisEvent, ResolutionEvent, TapeEvent, TapeEventKind, TrialEvent
from tests.support.trial_tapes import tape

LINES = [event.line() for event in tape()]
FIRST, CLAIM = LINES[0], '{"at": 1, "kind": "claim"}'


def changed(line, **fields):
    return json.dumps(json.loads(line) | fields)


def test_events_are_read_as_they_were_written():
    assert parse(LINES) == tape()


def test_unknown_kinds_and_fields_and_truncated_last_line_are_ignored():
    lines = [FIRST, '{"at": 2, "kind": "of a later version"}', changed(CLAIM, more=1), '{"at": 3, "ki']
    assert [type(event) for event in parse(lines)] == [TrialEvent, ResolutionEvent]


def test_header_stays_first_and_gets_defaults():
    trial, _ = parse([FIRST, changed(CLAIM, at=-1)])
    assert (trial.separation, trial["truth"]) == ("", {"causes": ["killed"], "members": ["tikv1"]})


@pytest.mark.parametrize(
    ("lines", "why"),
    [
        ([], "it is empty"),
        ([CLAIM], "line 1 is not a trial header"),
        ([FIRST, "x", CLAIM], "line 2 is not JSON"),
        ([FIRST, "[]", CLAIM], "line 2 is not a tape event"),
        ([FIRST, '{"kind": "claim"}', CLAIM], "line 2 is not a tape event"),
        ([*LINES, *LINES], "begins a second trial"),
        ([changed(FIRST, truth={"causes": [1], "members": []})], r"truth.causes\[0\] must be a string"),
        ([changed(FIRST, limits={})], "limits.diagnose_s is missing"),
        ([FIRST, '{"at": Infinity, "kind": "claim"}'], "at is not a finite number"),
        ([FIRST, '{"at": 1, "kind": "end", "lost": "many"}'], "lost must be a whole number"),
        ([FIRST, "[" * 100_000, CLAIM], "nested deeper"),
    ],
)
def test_damaged_tape_error_gives_location(lines, why):
    with pytest.raises(NotATape, match=why):
        parse(lines)


@pytest.mark.parametrize("later", [5, "3", [1]])
def test_a_later_format_is_refused(later):
    with pytest.raises(OtherFormat, match="reads up to 4"):
        parse([changed(FIRST, format=later)])


def test_half_a_surrogate_pair_is_stored():
    out = io.TextIOWrapper(io.BytesIO(), encoding="utf-8")
    recorder = Recorder(out)
    recorder.add(1.23456, ActionEvent(name="start", changes=True, reason="cut \ud83d"))
    out.seek(0)
    assert parse([FIRST, out.read()])[1:] == recorder.events
    assert (recorder.events[0].at, recorder.events[0].reason) == (1.235, "cut \ufffd")


def test_legacy_constructor_returns_typed_event():
    event = TapeEvent(1.0, TapeEventKind.DIAGNOSIS, {"cause": "killed", "members": ["tikv1"]})
    assert event == DiagnosisEvent(at=1.0, cause="killed", members=("tikv1",))
    assert (event.kind, event["members"], event.get("other", 3)) == (TapeEventKind.DIAGNOSIS, ["tikv1"], 3)
