"""A tape as lines for people: one for each event that matters, then the grade. Pure text."""

from __future__ import annotations

from collections.abc import Iterator

from drillyard.drills.grading import Clocks, Grade, GradeResult, is_right
from drillyard.model.tape import (
    OPENED,
    UNDONE,
    ActionEvent,
    ClaimEvent,
    CrashEvent,
    DiagnosisEvent,
    FaultEvent,
    LoadEvent,
    PageEvent,
    ReadyEvent,
    TapeEvent,
    TrialEvent,
    Truth,
)


class TapePrinter:
    """Prints the events as they come. With `hides_truth` it says nothing that the operator has to find out."""

    def __init__(self, *, hides_truth: bool = False) -> None:
        self._hides_truth = hides_truth
        self._truth = Truth((), ())
        self._is_failing = False
        self._incidents: dict[str, str] = {}  # the text with which each was opened

    def line(self, event: TapeEvent) -> str:
        """Empty for what is not worth a line."""
        text = self._text(event)
        return f"{event.at:6.1f} s  {text}" if text else ""

    def _text(self, event: TapeEvent) -> str:
        match event:
            case TrialEvent():
                self._truth = event.truth
            case ReadyEvent():
                return f"cluster ready, load {event.rate} operations/s"
            case FaultEvent() if not self._hides_truth:
                return _fault(event)
            case LoadEvent():
                return self._load(event)
            case PageEvent():
                text = event.text if event.event == OPENED else self._incidents.get(event.key, event.text)
                self._incidents[event.key] = text
                return f"incident {event.event}: {text} ({event.key})"
            case DiagnosisEvent():
                return f"diagnosis: {', '.join((event.cause, *event.members))}{self._verdict(event)}"
            case ActionEvent() if event.changes:
                why = f" ({event.why})" if event.why else ""
                return f"action: {event.words}: {event.outcome}{why}"
            case ClaimEvent():
                return "the operator says that it is over"
            case CrashEvent():
                return f"the operator ended with an error: {event.error}"
        return ""

    def _load(self, event: LoadEvent) -> str:
        was_failing, self._is_failing = self._is_failing, not event.is_served
        if self._is_failing == was_failing:
            return ""
        if not self._is_failing:
            return "operations succeed again"
        failed = event.failed
        return f"{failed} operation{'s' * (failed != 1)} failed in this second" if failed else "no operation succeeds"

    def _verdict(self, event: DiagnosisEvent) -> str:
        if self._hides_truth:
            return ""
        return " (right)" if is_right(event, self._truth) else " (wrong)"


def _fault(event: FaultEvent) -> str:
    if event.state == UNDONE:
        return "fault removed by the operator" if event.by == "operator" else ""
    effect = f" ({event.effect})" if event.effect else ""
    return f"fault {event.state}: {event.fault} {event.target}{effect}"


# ---- the grade ----


def grade_lines(grade: Grade, truth: Truth) -> Iterator[str]:
    if grade.result is not GradeResult.VOID:
        yield f"{'':10}service: {_service_words(grade.clocks)}"
        yield f"{'':10}harm: {'; '.join(grade.harm) or 'none'}"
        yield f"{'':10}data: {data_words(grade)}"
    yield f"{'':10}cause: {', '.join((' or '.join(truth.causes), *truth.members))}"
    yield f"{grade.result.value}  {clock_words(grade.clocks)}".rstrip()
    for reason in grade.reasons:
        yield f"{'':10}{reason}"


def _service_words(clocks: Clocks) -> str:
    if clocks.restored is None:
        return "not restored"
    return (
        "clients were served all the time"
        if clocks.restored == clocks.in_effect
        else f"restored at {clocks.restored:.1f} s"
    )


def data_words(grade: Grade) -> str:
    lost = f"{grade.lost} lost" if grade.lost else "none lost"
    wrong = f", {grade.wrong} wrong reads" if grade.wrong else ""
    return f"{grade.acknowledged:,} acknowledged writes, {lost}{wrong}"


def clock_words(clocks: Clocks) -> str:
    """How long after the fault's effect each thing happened."""
    named = (
        ("detected", clocks.raised),
        ("diagnosed", clocks.diagnosed),
        ("restored", clocks.restored),
    )
    known = [(word, clocks.since_effect(at)) for word, at in named]
    return ", ".join(f"{word} {after_s:.1f} s" for word, after_s in known if after_s is not None)
