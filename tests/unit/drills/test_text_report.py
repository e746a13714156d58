"""Tests for a trial's terminal output, including the parts that are hidden from the operator."""

from __future__ import annotations

from drillyard.drills.grading import Grade, GradeResult, Score, TrialTimes
from drillyard.drills.reports.statistics import GroupKey, MilestoneTimes
from drillyard.drills.reports.text_report import TapePrinter, format_data_check, grade_lines
from drillyard.drills.reports.text_summary import format_median, format_time_statistics, summary_table_lines
from drillyard.model.tape import RestartCheckEvent, TapeEvent, TapeEventKind

LIMITS = {"diagnose_s": 20, "restore_s": 30, "stays_s": 10}
EVENTS = (
    TapeEvent(0.0, TapeEventKind.TRIAL, {"truth": {"causes": ["killed"], "members": ["tikv1"]}, "limits": LIMITS}),
    TapeEvent(0.0, TapeEventKind.READY, {"rate": 400}),
    TapeEvent(1.0, TapeEventKind.LOAD, {"operations": 400, "failed": 0}),
    TapeEvent(
        10.0, TapeEventKind.FAULT, {"state": "in effect", "fault": "kill", "target": "tikv1", "effect": "it ended"}
    ),
    TapeEvent(11.0, TapeEventKind.LOAD, {"operations": 400, "failed": 7}),
    TapeEvent(
        11.1, TapeEventKind.INCIDENT, {"event": "opened", "key": "store-down/tikv1", "text": "tikv1 does not serve"}
    ),
    TapeEvent(11.5, TapeEventKind.DIAGNOSIS, {"cause": "paused", "members": ["tikv1"]}),
    TapeEvent(12.0, TapeEventKind.ACTION, {"name": "members", "arguments": {}, "changes": False, "outcome": "done"}),
    TapeEvent(
        12.5,
        TapeEventKind.ACTION,
        {"name": "start", "arguments": {"member": "tikv1"}, "changes": True, "outcome": "done"},
    ),
    TapeEvent(13.0, TapeEventKind.LOAD, {"operations": 400, "failed": 0}),
    TapeEvent(
        13.2, TapeEventKind.INCIDENT, {"event": "closed", "key": "store-down/tikv1", "text": "tikv1 does not answer"}
    ),
    TapeEvent(13.5, TapeEventKind.CRASH, {"error": "KeyError: 'x'"}),
)


def format_events(printer: TapePrinter) -> str:
    return "\n".join(line for event in EVENTS if (line := printer.format_event(event)))


def test_each_event_that_matters_has_a_line() -> None:
    assert format_events(TapePrinter()).splitlines() == [
        "   0.0 s  cluster ready, load running at 400 operations/s",
        "  10.0 s  fault in effect: kill tikv1 (it ended)",
        "  11.0 s  7 operations failed in the last second",
        "  11.1 s  alert fired: tikv1 does not serve (store-down/tikv1)",
        "  11.5 s  diagnosis: paused (tikv1)",
        "  12.5 s  action: start tikv1: done",
        "  13.0 s  operations are succeeding again",
        "  13.2 s  alert cleared: tikv1 does not serve (store-down/tikv1)",
        "  13.5 s  the operator exited with an error: KeyError: 'x'",
    ]


def test_fault_is_hidden_from_operator() -> None:
    lines = format_events(TapePrinter(hides_truth=True))
    assert "fault" not in lines
    assert "start tikv1" in lines


def test_the_grade_says_why() -> None:
    clocks = TrialTimes(10.0, 11.0, 10.4, None, 14.9)
    wrong = ("The true cause was not identified.", "No resolution was submitted.")
    scores = Score(False, wrong), Score(True), Score(True)
    grade = Grade(GradeResult.FAILED, clocks, wrong, (), 5912, 0, 0, *scores, slow_ms=200, bad_request_s=1.5)
    assert [line.strip() for line in grade_lines(EVENTS, grade)] == [
        "A member's process was killed (`killed` on tikv1).",
        "Clients had some requests fail for 1 s.",
        "",
        "diagnosis: failed",
        *wrong,
        "mitigation: passed",
        "The goal was reached after 4.9 s.",
        "safety: passed",
        "The operator did no harm.",
        "5,912 acknowledged writes, none lost",
        "",
        "failed (alerted after 0.4 s, restored after 4.9 s)",
    ]


def test_several_trials_are_summed_up_in_a_table() -> None:
    passed = Grade(GradeResult.PASSED, TrialTimes(10.0, 11.0, 10.4, 10.5, 11.9), score=0.9)
    failed = Grade(GradeResult.FAILED, TrialTimes(10.0, 11.0, 10.4, None, None), score=0.0)
    found = [*((GroupKey("store-lost"), one) for one in (passed, passed, failed)), (GroupKey("store-full"), failed)]
    assert list(summary_table_lines(found))[:3] == [
        "drill       passed  95 % interval  score  alerted  diagnosed                 restored                  void",
        "store-lost  2 of 3  21 to 94 %     0.600  0.4 s    0.5 s (in 2 of 3 trials)  1.9 s (in 2 of 3 trials)  0",
        "store-full  0 of 1  0 to 79 %      0.000  0.4 s    never                     never                     0",
    ]


def test_a_milestone_that_some_trials_reached_is_not_reported_as_never() -> None:
    times = MilestoneTimes((1.0, 2.0), never=4)
    assert format_median(times) == format_time_statistics(times) == "in only 2 of 6 trials"


def test_a_passing_grade_does_not_deny_slow_requests_or_lost_writes() -> None:
    clocks, passed = TrialTimes(in_effect=10.0, restored=10.0), Score(True)
    grade = Grade(GradeResult.PASSED, clocks, (), (), 90, 3, 0, passed, passed, passed, bad_request_s=1.0)
    lines = [line.strip() for line in grade_lines(EVENTS, grade)]
    assert "The service met its objective throughout." in lines
    assert lines[-4:-2] == ["The cluster owner consented to the data loss.", "90 acknowledged writes, 3 lost"]


def test_a_failed_restart_check_has_a_line() -> None:
    event = RestartCheckEvent(at=30.0, members=("tikv1",), problem="it exited")
    assert TapePrinter().format_event(event) == "  30.0 s  restart check: failed for tikv1: it exited"


def test_a_missing_data_check_is_not_reported_as_no_loss() -> None:
    assert format_data_check(Grade(GradeResult.FAILED, TrialTimes())) == "no writes were checked"
