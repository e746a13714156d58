"""Format a trial for the terminal: one line per notable event, followed by the grade."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from drillyard.drills.grading import Grade, GradeResult, TrialTimes
from drillyard.drills.reports.priced_items import priced_item_lines
from drillyard.drills.reports.runbook_link import runbook_command
from drillyard.drills.reports.score_text import score_lines
from drillyard.drills.reports.trial_view import TrialReportView
from drillyard.drills.rulesets.contract.reports import reporter_for, reporter_of
from drillyard.model.drill_expectations import Resolution
from drillyard.model.plurals import format_count
from drillyard.model.tape import (
    BY_HEALING,
    BY_REPAIR,
    BY_TIME,
    CLOSED,
    LEFT_OUT,
    OPENED,
    POSTED,
    UNDONE,
    ActionEvent,
    AlertEvent,
    ConsentEvent,
    CrashEvent,
    DetectionEvent,
    DiagnosisEvent,
    FaultEvent,
    HintEvent,
    LoadEvent,
    ReadyEvent,
    ResolutionEvent,
    RestartCheckEvent,
    TapeEvent,
    TrialEvent,
)
from drillyard.model.transcript import ProgramEnd

RESOLUTION_LABELS = {
    Resolution.REPAIRED: "marked as resolved",
    Resolution.HANDED_OVER: "handed over",
    Resolution.NOTHING_WRONG: "marked as needing no action",
}
_FAULT_END_LABELS = {BY_HEALING: "removed by the operator", BY_TIME: "expired", BY_REPAIR: "repaired"}


class TapePrinter:
    """Formats tape events as they arrive. With `hides_truth`, fault events are omitted."""

    def __init__(self, *, hides_truth: bool = False) -> None:
        self._hides_truth = hides_truth
        self._is_failing = False
        self._reporter = reporter_for(None)  # until the tape's header has arrived
        self._incidents: dict[str, str] = {}  # alert key -> text when the alert fired

    def format_event(self, event: TapeEvent) -> str:
        """Return the event's line, or "" if the event is not shown."""
        text = self._describe_event(event)
        return f"{self._reporter.format_event_time(event.at)}  {text}" if text else ""

    def _describe_event(self, event: TapeEvent) -> str:
        match event:
            case TrialEvent():
                self._reporter = reporter_for(event.expected)
            case HintEvent():
                return f"hint: {event.text}"
            case ReadyEvent():
                return f"cluster ready, load running at {event.rate} operations/s"
            case FaultEvent() if not self._hides_truth:
                return _describe_fault(event)
            case LoadEvent() if self._reporter.shows_load_changes:
                return self._describe_load_change(event)
            case AlertEvent() if event.event == POSTED:
                return event.text
            case AlertEvent():
                text = event.text if event.event == OPENED else self._incidents.get(event.key, event.text)
                self._incidents[event.key] = text
                shows_incident = self._hides_truth and self._reporter.shows_open_incidents
                incident = f", incident {event.event}" if shows_incident else ""
                return f"alert {alert_status(event)}{incident}: {text} ({event.key})"
            case DetectionEvent():
                return f"detected by the operator: {event.text!r}"
            case DiagnosisEvent():
                return format_diagnosis(event)
            case ActionEvent() if event.changes:
                why = f" ({event.why})" if event.why else ""
                return f"action: {event.words}: {event.outcome}{why}"
            case ResolutionEvent():
                return f"{RESOLUTION_LABELS[event.closing]}: {event.note}".removesuffix(": ")
            case ConsentEvent():
                return f"consent for {event.name}: {'granted' if event.granted else 'not granted'}"
            case RestartCheckEvent():
                return f"restart check: {describe_restart_check(event)}"
            case CrashEvent():
                return f"the operator exited with an error: {event.error}"
        return ""

    def _describe_load_change(self, event: LoadEvent) -> str:
        was_failing, self._is_failing = self._is_failing, not event.is_served
        if self._is_failing == was_failing:
            return ""
        if not self._is_failing:
            return "operations are succeeding again"
        failed = event.failed
        return (
            f"{format_count(round(failed), 'operation')} failed in the last second"
            if failed
            else "no operations are completing"
        )


def alert_status(event: AlertEvent) -> str:
    """Return "fired" or "cleared" for an alert that the tape records as opened or closed."""
    return {OPENED: "fired", CLOSED: "cleared"}.get(event.event, event.event)


def format_cause(cause: str, subjects: Sequence[str]) -> str:
    return f"{cause} ({', '.join(subjects)})" if subjects else cause


def format_diagnosis(event: DiagnosisEvent) -> str:
    if not event.cause:
        return f"diagnosis withdrawn: {', '.join(event.members) or 'all causes'}"
    return f"diagnosis: {format_cause(event.cause, event.members)}"


def describe_restart_check(event: RestartCheckEvent) -> str:
    members = ", ".join(event.members)
    if event.problem:
        return f"failed for {members}: {event.problem}"
    return f"restarting {members} to test the files that the operator changed"


def _describe_fault(event: FaultEvent) -> str:
    name = "unrelated fault" if event.is_noise else "fault"
    if event.state == UNDONE:
        return (
            f"{name} {_FAULT_END_LABELS[event.by]}: {event.fault} {event.target}".rstrip()
            if event.by in _FAULT_END_LABELS
            else ""
        )
    if event.state == LEFT_OUT:
        return f"a later phase was skipped: {event.effect}"
    effect = f" ({event.effect})" if event.effect else ""
    return f"{name} {event.state}: {event.fault} {event.target}{effect}"


# ---- Grade ----


def grade_lines(tape: Sequence[TapeEvent], grade: Grade) -> Iterator[str]:
    """Yield a trial's result in paragraphs: what happened, the verdicts, the charges, and only then the arithmetic."""
    trial = TrialReportView(tape, grade)
    reporter, runbook = reporter_of(trial), runbook_command(trial.history)
    if grade.result is GradeResult.VOID:
        yield from (f"The trial is void (invalid), so it has no score: {reason}" for reason in grade.reasons)
    else:
        paragraphs = (
            [*reporter.describe_outcome(trial), *([f"To read the runbook page, run: {runbook}"] if runbook else [])],
            list(reporter.verdict_lines(trial)),
            list(priced_item_lines(grade, reporter.format_event_time)),
        )
        for lines in filter(None, paragraphs):
            yield from (*lines, "")
    if grade.score is not None:
        yield from score_lines(grade.score, reporter.explain_score(grade))
    milestones = format_milestones(grade.clocks)
    yield f"{grade.result.value} ({milestones})" if milestones else grade.result.value


def format_data_check(grade: Grade) -> str:
    if not (grade.acknowledged or grade.lost or grade.wrong):
        return "no writes were checked"
    writes = format_count(grade.acknowledged, "acknowledged write")
    wrong = f", {format_count(grade.wrong, 'incorrect read')}" if grade.wrong else ""
    return f"{writes}, {grade.lost or 'none'} lost{wrong}"


def format_usage(end: ProgramEnd) -> str:
    parts = (
        ("{:,} input tokens", end.input_tokens),
        ("{:,} output tokens", end.output_tokens),
        ("cost {:g}", end.cost),
    )
    known = ", ".join(template.format(value) for template, value in parts if value is not None)
    if end.is_usage_incomplete:
        return f"at least {known} (incomplete)" if known else "unknown"
    return known


def format_milestones(clocks: TrialTimes) -> str:
    """Format the time from the start of the incident to each milestone that was reached."""
    named = (
        ("alerted", clocks.raised),
        ("detected", clocks.operator_detected),
        ("diagnosed", clocks.diagnosed),
        ("restored", clocks.restored),
    )
    known = [(word, clocks.since_effect(at)) for word, at in named]
    return ", ".join(f"{word} after {after_s:.1f} s" for word, after_s in known if after_s is not None)
