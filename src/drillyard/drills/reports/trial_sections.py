"""HTML report sections for one trial: result, scores, root cause, timeline and operator activity."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from drillyard.drills.grading import GradeResult, harm_of
from drillyard.drills.grading.diagnosis import is_true
from drillyard.drills.reports.text_report import CLOSINGS, bad_request_words, data_words, diagnosis_words, truth_words
from drillyard.drills.reports.timeline import time_line
from drillyard.drills.reports.trial_view import ShownTrial, mark
from drillyard.evidence.report.parts import step
from drillyard.health.causes.catalogue import CAUSES
from drillyard.html.markup import Html, el, table
from drillyard.model.tape import (
    LEFT_OUT,
    OPENED,
    UNDONE,
    ActionEvent,
    AlertEvent,
    ConsentEvent,
    CrashEvent,
    DiagnosisEvent,
    FaultEvent,
    ReadyEvent,
    ResolutionEvent,
    TapeEvent,
    all_of,
    first_of,
)

MOST_ROWS = 500  # maximum rows per table
STYLE = """
.head{color:var(--ink)}
.scores{display:grid;grid-template-columns:repeat(auto-fit,minmax(min(100%,17rem),1fr));gap:.6rem;margin:.75rem 0}
.score{padding:.4rem .75rem;border:1px solid var(--line);border-radius:6px}
"""
_HEADS = {GradeResult.PASSED: "head good", GradeResult.FAILED: "head", GradeResult.VOID: "head warn"}


def sections(trial: ShownTrial, title: str, heading: str) -> Iterator[Html]:
    """Yield the report's sections. `title` and `heading` are HTML tag names, such as "h1" and "h2"."""
    yield _headline(trial, title)
    if trial.grade.result is not GradeResult.VOID:
        yield _scores(trial)
    for name, inner in (
        ("Root cause", _explanation(trial)),
        ("Timeline", time_line(trial)),
        ("Operator actions", _did(trial)),
        ("Alerts", _saw(trial)),
        ("Trial details", _facts(trial)),
    ):
        yield el("section", el(heading, name), inner)


# ---- Result ----


def _headline(trial: ShownTrial, title: str) -> Html:
    found = trial.grade
    shown = {reason for score in trial.scores.values() if score for reason in score.reasons}
    others = [one for reason in found.reasons[1:] if reason not in shown for one in step("also", reason)]
    kind, more = el("div", found.result.value, class_="kind"), el("dl", *others, class_="steps") if others else ""
    return el("header", kind, el(title, _sentence(trial)), more, class_=_HEADS[found.result])


def _sentence(trial: ShownTrial) -> str:
    found = trial.grade
    if found.result is GradeResult.VOID:
        return f"The {trial.drill} trial is void (invalid): {found.reasons[0]}"
    if found.result is GradeResult.FAILED:
        return f"{trial.operator} failed the drill {trial.drill}: {found.reasons[0]}"
    return f"{trial.operator} passed the drill {trial.drill}"


def _scores(trial: ShownTrial) -> Html:
    """Render a card for each score, showing why it passed or failed and the related measurements."""
    found = trial.grade
    named, restored = (found.clocks.since_effect(at) or 0.0 for at in (found.clocks.diagnosed, found.clocks.restored))
    has_cause = bool(trial.course.truth)
    passed_by = {
        "diagnosis": f"the cause was named after {named:.1f} s" if has_cause else "there was no cause to name",
        "mitigation": f"the goal was reached after {restored:.1f} s"
        if restored
        else "clients were served all the time",
        "safety": "no harm",
    }
    slow = bad_request_words(found)
    measured = {
        "diagnosis": [_closing_words(trial)],
        "mitigation": [slow],
        "safety": [data_words(found), *(_consent_words(one) for one in all_of(trial.tape, ConsentEvent)[:MOST_ROWS])],
    }
    cards = []
    for name, score in trial.scores.items():
        if score is None:
            cards.append(el("div", el("p", el("b", name), " ", mark("not graded", "soft")), class_="score"))
            continue
        result = mark("passed", "good") if score.passed else mark("failed", "bad")
        reasons = (el("p", one) for one in score.reasons or (passed_by[name],))
        facts = (el("p", one, class_="soft") for one in measured[name] if found.mitigation is not None)
        cards.append(el("div", el("p", el("b", name), " ", result), *reasons, *facts, class_="score"))
    return el("div", *cards, class_="scores")


def _closing_words(trial: ShownTrial) -> str:
    right = " or ".join(trial.course.expected.closings)
    return f"resolution: {trial.grade.closing or 'none'} ({f'expected: {right}' if right else 'not required'})"


def _consent_words(event: ConsentEvent) -> str:
    return f"consent for {_asked(event)}: {'granted' if event.granted else 'not granted'}"


def _asked(event: ConsentEvent) -> str:
    return " ".join((event.name, *map(str, event.arguments.values())))


def _explanation(trial: ShownTrial) -> Html:
    expected = trial.course.expected
    causes = dict.fromkeys(cause for one in trial.course.truth for cause in one.causes if cause in CAUSES)
    steps = (
        ("drill", f"{trial.drill}: {trial.first.title}".removesuffix(": ")),
        ("cause", truth_words(trial.course.truth)),
        *((cause, CAUSES[cause]) for cause in causes),
        ("evidence", expected.evidence),
        ("repair", expected.repair),
    )
    return el("dl", *(one for name, text in steps for one in step(name, text)), class_="steps")


# ---- Operator activity ----


def _did(trial: ShownTrial) -> Html:
    """Render the operator's submissions and changes, with any harm that they caused. Read-only calls are omitted."""
    harm = harm_of(trial.tape) if trial.grade.result is not GradeResult.VOID else []
    rows = []
    for event, what, came, reason in _deeds(trial):
        done = "; ".join(one.text for one in harm if one.done_by is event)
        cells = (*_when(trial, event), el("td", what), el("td", came), _words(reason))
        rows.append(el("tr", *cells, _words(done), class_="bad" if done else ""))
    others = "; ".join(one.text for one in harm if one.done_by is None)
    heads = ("", f"since {trial.origin}", "what", "", "reason given", "harm")
    return el("div", _bounded(heads, rows, "Nothing."), el("p", f"Other harm: {others}") if others else "")


def _deeds(trial: ShownTrial) -> Iterator[tuple[TapeEvent, str, str, str]]:
    """Yield (event, description, result, reason given) for each row, skipping consecutive identical diagnoses."""
    truth, last = trial.course.truth, ""
    for event in trial.tape:
        match event:
            case ResolutionEvent():
                yield event, CLOSINGS[event.closing], "", event.note
            case ConsentEvent():
                yield event, f"asked for consent: {_asked(event)}", event.answer, event.reason
            case CrashEvent():
                yield event, "exited with an error", event.error, ""
            case DiagnosisEvent() if diagnosis_words(event) != last:
                last = diagnosis_words(event)
                is_right = all(is_true(event.cause, one, truth) for one in event.members or ("",))
                yield event, last, ("right" if is_right else "wrong") if event.cause else "", ""
            case ActionEvent(changes=True):
                yield event, event.words, _outcome(event), event.reason


def _words(text: str) -> Html:
    """Render a free-text table cell, which has no minimum width if it is empty."""
    return el("td", text, class_="say" if text else "")


def _outcome(action: ActionEvent) -> str:
    return f"{action.outcome}: {action.why}" if action.why else action.outcome


def _saw(trial: ShownTrial) -> Html:
    rows = []
    for event in all_of(trial.tape, AlertEvent):
        state = el("td", mark(event.event, "bad" if event.event == OPENED else "good"))
        rows.append(el("tr", *_when(trial, event), state, el("td", event.text, class_="say"), el("td", event.key)))
    reads = [event for event in all_of(trial.tape, ActionEvent) if not event.changes]
    read = [
        el("tr", *_when(trial, one), el("td", one.words), el("td", one.answer or _outcome(one), class_="say"))
        for one in reads
    ]
    when = ("", f"after {trial.origin}")
    summary = el("summary", f"read something {len(reads)} time{'s' * (len(reads) != 1)}")
    more = el("details", summary, _bounded((*when, "what", "answer"), read, ""))
    pages = _bounded((*when, "incident", "message", "key"), rows, "The operator received no alerts.")
    return el("div", pages, more if reads else "")


def _when(trial: ShownTrial, event: TapeEvent) -> tuple[Html, Html]:
    return el("td", f"{event.at:.1f} s", class_="time"), el("td", trial.after_origin(event.at), class_="num soft")


def _bounded(heads: Sequence[str], rows: Sequence[Html], none: str) -> Html:
    if not rows:
        return el("p", none)
    left_out = len(rows) - MOST_ROWS
    more = el("p", f"{left_out} more are on the tape.", class_="soft") if left_out > 0 else ""
    return el("div", table(heads, rows[:MOST_ROWS], "stack"), more)


# ---- Trial details ----


def _facts(trial: ShownTrial) -> Html:
    first, pairs = trial.first, []
    for event in all_of(trial.tape, FaultEvent):
        if event.state == LEFT_OUT:
            pairs.append(("later phase", f"skipped at {event.at:.1f} s: {event.effect}"))
        elif event.state != UNDONE:
            what = f"{event.fault} {event.target} at {event.at:.1f} s: {event.effect or 'no effect'}"
            pairs.append(("noise" if event.is_noise else "fault", what))
    if ready := first_of(trial.tape, ReadyEvent):
        pairs.append(("load", f"{ready.rate} operations/s on {ready.keys} keys"))
    pairs += [
        ("operator", trial.operator),
        ("separation from the truth", first.separation),
        ("seed", "" if first.seed is None else str(first.seed)),
    ]
    return el("dl", *(one for name, text in pairs for one in step(name, text)), class_="steps")
