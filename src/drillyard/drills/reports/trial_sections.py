"""HTML report sections for one trial: what happened, verdicts, charges, score, timeline and operator activity."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence

from drillyard.drills.grading import GradeResult, harm_of
from drillyard.drills.grading.diagnosis import accepted_causes, is_correct_answer
from drillyard.drills.reports.priced_items import render_priced_items
from drillyard.drills.reports.real_commands import VIEW_COMMANDS, real_command
from drillyard.drills.reports.runbook_link import runbook_command
from drillyard.drills.reports.score_text import format_score
from drillyard.drills.reports.text_report import (
    RESOLUTION_LABELS,
    alert_status,
    describe_restart_check,
    format_diagnosis,
)
from drillyard.drills.reports.timeline import render_timeline
from drillyard.drills.reports.transcript import render_crash, render_transcript
from drillyard.drills.reports.trial_view import TrialReportView, status_label
from drillyard.drills.rulesets.contract.reports import reporter_of
from drillyard.evidence.report.components import render_detail, render_inline_code
from drillyard.html.markdown import render_markdown
from drillyard.html.markup import Html, code, el, link, table
from drillyard.model.plurals import format_count
from drillyard.model.tape import (
    LEFT_OUT,
    OPENED,
    UNDONE,
    ActionEvent,
    AlertEvent,
    ConsentEvent,
    CrashEvent,
    DetectionEvent,
    DiagnosisEvent,
    FaultEvent,
    HintEvent,
    ReadyEvent,
    ResolutionEvent,
    RestartCheckEvent,
    TapeEvent,
    events_of_type,
    first_event_of_type,
)

MAX_ROWS = 500  # maximum rows per table
RUNBOOK_ID = "runbook"
STYLE = """
.head{color:var(--ink)}
td pre.block{margin:0;padding:.15rem .5rem}
.scores{display:grid;grid-template-columns:repeat(auto-fit,minmax(min(100%,17rem),1fr));gap:.6rem;margin:.75rem 0}
.score{padding:.4rem .75rem;border:1px solid var(--line);border-radius:6px;background:var(--ground)}
"""
_HEADER_CLASSES = {GradeResult.PASSED: "head good", GradeResult.FAILED: "head", GradeResult.VOID: "head warn"}


def render_sections(trial: TrialReportView, title: str, heading: str) -> Iterator[Html]:
    """Yield the report's sections. `title` and `heading` are HTML tag names, such as "h1" and "h2"."""
    reporter = reporter_of(trial)
    yield _render_header(trial, title)
    is_void, crash = trial.grade.result is GradeResult.VOID, first_event_of_type(trial.tape, CrashEvent)
    if not is_void:
        yield el("section", el(heading, "What happened"), *_render_outcome(trial))
    if crash:
        yield el("section", el(heading, "The operator exited with an error"), render_crash(trial, crash))
    if not is_void:
        yield from reporter.render_summary(trial)
    for name, inner in (
        ("Charges for what the operator did", render_priced_items(trial.grade, reporter.format_event_time)),
        reporter.render_explanation(trial),
        (f"Score: {format_score(trial.grade.score or 0.0)}", Html() if is_void else _render_arithmetic(trial)),
        ("Timeline", render_timeline(trial)),
        ("Operator actions", _render_actions(trial)),
        ("The same on a real cluster", _render_real_commands(trial) if trial.is_by_person else Html()),
        ("Alerts", _render_alerts(trial)),
        ("Transcript", render_transcript(trial)),
        ("Trial details", _render_details(trial)),
        ("Runbook", _render_runbook_page(trial)),
    ):
        if inner:
            yield el("section", el(heading, name), inner)


# ---- Result ----


def _render_header(trial: TrialReportView, title: str) -> Html:
    found = trial.grade
    shown = {reason for score in trial.scores.values() if score for reason in score.reasons}
    others = [one for reason in found.reasons[1:] if reason not in shown for one in render_detail("also", reason)]
    if hints := events_of_type(trial.tape, HintEvent):
        others += render_detail("help", f"{format_count(len(hints), 'hint')} used, which does not change the score")
    kind, more = el("div", found.result.value, class_="kind"), el("dl", *others, class_="steps") if others else ""
    return el("header", kind, el(title, _headline_text(trial)), more, class_=_HEADER_CLASSES[found.result])


def _headline_text(trial: TrialReportView) -> str:
    found, who = trial.grade, "You" if trial.is_by_person else trial.operator
    if found.result is GradeResult.VOID:
        return f"The {trial.drill} trial is void (invalid): {found.reasons[0]}"
    return reporter_of(trial).headline(trial, who)


def _render_outcome(trial: TrialReportView) -> Iterator[Html]:
    yield from (el("p", *render_inline_code(text)) for text in reporter_of(trial).describe_outcome(trial))
    if trial.is_by_person:
        estimate = reporter_of(trial).estimate_person_score(trial)
        yield el("p", f"You are graded by the same rules as an agent. {estimate}")
    command = runbook_command(trial.history)
    if trial.runbook_page:
        page = link(f"#{RUNBOOK_ID}", "runbook page")
        yield el("p", "The ", page, " shows how to handle this. To read it in a terminal, run ", code(command), ".")
    elif command:
        yield el("p", "To read the runbook page, run ", code(command), ".")


def _render_runbook_page(trial: TrialReportView) -> Html:
    """The report is a single file, so the page's links become text."""
    if not trial.runbook_page:
        return Html()
    return el("div", render_markdown(trial.runbook_page, lambda target: "", top_level=3), id=RUNBOOK_ID)


def _render_arithmetic(trial: TrialReportView) -> Html:
    arithmetic = reporter_of(trial).explain_score(trial.grade)
    rows = [
        el(
            "tr",
            el("td", f"{term.sign} {term.name}".strip()),
            el("td", term.amount, class_="num"),
            el("td", term.meaning, class_="say soft"),
        )
        for term in arithmetic.terms
    ]
    return el(
        "div", table(("item", "amount", "meaning"), rows, "stack") if rows else "", el("p", arithmetic.conclusion)
    )


def format_requested_action(event: ConsentEvent) -> str:
    return " ".join((event.name, *map(str, event.arguments.values())))


# ---- Operator activity ----


def _render_actions(trial: TrialReportView) -> Html:
    """Render the operator's submissions and changes, with any harm that they caused. Read-only calls are omitted."""
    harm = harm_of(trial.tape) if trial.grade.result is not GradeResult.VOID else []
    rows = []
    for event, what, came, reason in _action_entries(trial):
        done = " ".join(one.text for one in harm if one.done_by is event)
        cells = (*_time_cells(trial, event), el("td", what), el("td", came), _text_cell(reason))
        rows.append(el("tr", *cells, _text_cell(done), class_="bad" if done else ""))
    others = " ".join(one.text for one in harm if one.done_by is None)
    heads = ("time", f"since {reporter_of(trial).time_origin(trial)}", "action", "result", "reason given", "harm")
    return el(
        "div",
        _render_capped_table(heads, rows, "The operator changed nothing and submitted nothing."),
        el("p", f"Other harm: {others}") if others else "",
    )


def _action_entries(trial: TrialReportView) -> Iterator[tuple[TapeEvent, str, str, str]]:
    """Yield (event, description, result, reason given) for each row, skipping consecutive identical diagnoses."""
    truth, last = accepted_causes(trial.history), ""
    for event in trial.tape:
        match event:
            case ResolutionEvent():
                yield event, RESOLUTION_LABELS[event.closing], "", event.note
            case ConsentEvent():
                yield event, f"asked for consent: {format_requested_action(event)}", event.answer, event.reason
            case HintEvent():
                yield event, "used a hint", "", event.text
            case DetectionEvent():
                began = trial.grade.clocks.in_effect
                is_early = began is None or event.at < began
                yield event, "reported a detection", "before the incident" if is_early else "", event.text
            case CrashEvent():
                yield event, "exited with an error", event.error, ""
            case DiagnosisEvent() if format_diagnosis(event) != last:
                last = format_diagnosis(event)
                is_right = all(is_correct_answer(event.cause, one, truth) for one in event.members or ("",))
                yield event, last, ("correct" if is_right else "incorrect") if event.cause else "", ""
            case ActionEvent(changes=True):
                yield event, event.words, _format_outcome(event), event.reason


def _render_real_commands(trial: TrialReportView) -> Html:
    changes = (action for action in trial.history.mutating_actions if action.is_done)
    commands = [(one.words, command) for one in changes if (command := real_command(one.name, one.arguments))]

    def rows(pairs: Iterable[tuple[str, str]]) -> list[Html]:
        return [el("tr", el("td", what), el("td", el("pre", how, class_="block"), class_="say")) for what, how in pairs]

    variables = (
        "`$PD` is a PD member's URL, and `$CLUSTER` is the cluster's name in TiUP. Variables such as `$TIKV0_ID` and "
        "`$TIKV0_ADDR` describe a member; `drillyard drill runbook` explains them."
    )
    return el(
        "div",
        _render_capped_table(("what you did", "command"), rows(commands), "You changed nothing."),
        el("p", *render_inline_code(variables), class_="soft"),
        el(
            "details",
            el("summary", "Commands that show what the dashboard's views show"),
            table(("view", "command"), rows(VIEW_COMMANDS.items()), "stack"),
        ),
    )


def _text_cell(text: str) -> Html:
    """Render a free-text table cell, which has no minimum width if it is empty."""
    return el("td", text, class_="say" if text else "")


def _format_outcome(action: ActionEvent) -> str:
    return f"{action.outcome}: {action.why}" if action.why else action.outcome


def _render_alerts(trial: TrialReportView) -> Html:
    rows = []
    for event in events_of_type(trial.tape, AlertEvent):
        state = el("td", status_label(alert_status(event), "bad" if event.event == OPENED else "good"))
        rows.append(
            el("tr", *_time_cells(trial, event), state, el("td", event.text, class_="say"), el("td", event.key))
        )
    heads = ("time", f"since {reporter_of(trial).time_origin(trial)}", "status", "message", "key")
    return _render_capped_table(heads, rows, "The operator received no alerts.")


def _time_cells(trial: TrialReportView, event: TapeEvent) -> tuple[Html, Html]:
    relative = reporter_of(trial).format_relative_time(trial, event.at)
    return el("td", f"{event.at:.1f} s", class_="time"), el("td", relative, class_="num soft")


def _render_capped_table(heads: Sequence[str], rows: Sequence[Html], none: str) -> Html:
    if not rows:
        return el("p", none)
    return el("div", table(heads, rows[:MAX_ROWS], "stack"), _render_omission_note(len(rows)))


def _render_omission_note(total: int) -> Html:
    if total <= MAX_ROWS:
        return Html()
    return el("p", f"Showing the first {MAX_ROWS} of {total} entries. The tape has all of them.", class_="soft")


# ---- Trial details ----


def _render_details(trial: TrialReportView) -> Html:
    first, pairs = trial.header, []
    for event in events_of_type(trial.tape, FaultEvent):
        if event.state == LEFT_OUT:
            pairs.append(("later phase", f"skipped at {event.at:.1f} s: {event.effect}"))
        elif event.state != UNDONE:
            what = f"{event.fault} {event.target} at {event.at:.1f} s: {event.effect or 'no effect'}"
            pairs.append(("unrelated fault" if event.is_noise else "fault", what))
    checks = events_of_type(trial.tape, RestartCheckEvent)
    pairs += [("restart check", f"at {check.at:.1f} s: {describe_restart_check(check)}") for check in checks]
    if ready := first_event_of_type(trial.tape, ReadyEvent):
        pairs.append(("load", f"{ready.rate} operations/s on {ready.keys} keys"))
    pairs += [
        ("operator", trial.operator),
        ("output", trial.output.path),
        ("sandbox", "off" if first.separation.startswith("none") else first.separation),
        ("seed", "" if first.seed is None else str(first.seed)),
    ]
    return el("dl", *(one for name, text in pairs for one in render_detail(name, text)), class_="steps")
