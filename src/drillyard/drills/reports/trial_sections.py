"""HTML report sections for one trial: result, scores, root cause, timeline and operator activity."""

from __future__ import annotations

import json
from collections.abc import Iterator, Sequence

from drillyard.drills.grading import GradeResult, harm_of
from drillyard.drills.grading.diagnosis import is_true
from drillyard.drills.reports.text_report import (
    CLOSINGS,
    alert_status,
    bad_request_words,
    data_words,
    diagnosis_words,
    explain_passes,
    truth_words,
)
from drillyard.drills.reports.timeline import time_line
from drillyard.drills.reports.trial_view import ShownTrial, mark
from drillyard.evidence.report.parts import step
from drillyard.health.causes.catalogue import CAUSES
from drillyard.html.markup import Html, el, table
from drillyard.model.tape import (
    DONE,
    LEFT_OUT,
    OPENED,
    SEEN,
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
MAX_SUMMARY_CHARS = 200  # for the heading of a collapsed call
MAX_BLOCK_CHARS = 4000  # for a call's arguments or response
STYLE = """
.call pre{max-height:20rem;overflow:auto}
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
        ("Calls and responses", _render_calls(trial)),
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
    passed_by = explain_passes(found, has_cause=any(not one.is_optional for one in trial.course.truth))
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
        ("true cause", truth_words(trial.course.truth)),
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
        done = " ".join(one.text for one in harm if one.done_by is event)
        cells = (*_when(trial, event), el("td", what), el("td", came), _words(reason))
        rows.append(el("tr", *cells, _words(done), class_="bad" if done else ""))
    others = " ".join(one.text for one in harm if one.done_by is None)
    heads = ("time", f"since {trial.origin}", "action", "result", "reason given", "harm")
    return el(
        "div",
        _bounded(heads, rows, "The operator changed nothing and submitted nothing."),
        el("p", f"Other harm: {others}") if others else "",
    )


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
                yield event, last, ("correct" if is_right else "incorrect") if event.cause else "", ""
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
        state = el("td", mark(alert_status(event), "bad" if event.event == OPENED else "good"))
        rows.append(el("tr", *_when(trial, event), state, el("td", event.text, class_="say"), el("td", event.key)))
    heads = ("time", f"since {trial.origin}", "status", "message", "key")
    return _bounded(heads, rows, "The operator received no alerts.")


def _render_calls(trial: ShownTrial) -> Html:
    """List the operator's calls, including read-only calls, each collapsed to one line."""
    calls = all_of(trial.tape, ActionEvent)
    if not calls:
        return el("p", "No calls to cluster tools were recorded.")
    return el("div", *map(_render_call, calls[:MOST_ROWS]), _render_omission_note(len(calls)))


def _render_call(call: ActionEvent) -> Html:
    summary = el(
        "summary",
        el("span", f"{call.at:.1f} s ", class_="num soft"),
        el("code", _truncate(call.words, MAX_SUMMARY_CHARS)),
        " ",
        mark(call.outcome, "soft" if call.outcome in (DONE, SEEN) else "bad"),
    )
    blocks = {
        "Arguments": json.dumps(call.arguments, ensure_ascii=False) if call.arguments else "",
        "Reason given": call.reason,
        "Result": _outcome(call) if call.why else "",
        "Response (truncated on the tape)" if call.answer.endswith("…") else "Response": call.answer,
    }
    parts = [
        el("div", el("p", label, class_="soft"), el("pre", _truncate(text, MAX_BLOCK_CHARS), class_="block"))
        for label, text in blocks.items()
        if text
    ]
    if not (call.answer or call.why):
        parts.append(el("p", "No response body was recorded.", class_="soft"))
    return el("details", summary, *parts, class_="call")


def _truncate(text: str, max_chars: int) -> str:
    return text if len(text) <= max_chars else f"{text[:max_chars]}…"


def _when(trial: ShownTrial, event: TapeEvent) -> tuple[Html, Html]:
    return el("td", f"{event.at:.1f} s", class_="time"), el("td", trial.after_origin(event.at), class_="num soft")


def _bounded(heads: Sequence[str], rows: Sequence[Html], none: str) -> Html:
    if not rows:
        return el("p", none)
    return el("div", table(heads, rows[:MOST_ROWS], "stack"), _render_omission_note(len(rows)))


def _render_omission_note(total: int) -> Html:
    if total <= MOST_ROWS:
        return Html()
    return el("p", f"Showing the first {MOST_ROWS} of {total} entries. The tape has all of them.", class_="soft")


# ---- Trial details ----


def _facts(trial: ShownTrial) -> Html:
    first, pairs = trial.first, []
    for event in all_of(trial.tape, FaultEvent):
        if event.state == LEFT_OUT:
            pairs.append(("later phase", f"skipped at {event.at:.1f} s: {event.effect}"))
        elif event.state != UNDONE:
            what = f"{event.fault} {event.target} at {event.at:.1f} s: {event.effect or 'no effect'}"
            pairs.append(("unrelated fault" if event.is_noise else "fault", what))
    if ready := first_of(trial.tape, ReadyEvent):
        pairs.append(("load", f"{ready.rate} operations/s on {ready.keys} keys"))
    pairs += [
        ("operator", trial.operator),
        ("sandbox", "off" if first.separation.startswith("none") else first.separation),
        ("seed", "" if first.seed is None else str(first.seed)),
    ]
    return el("dl", *(one for name, text in pairs for one in step(name, text)), class_="steps")
