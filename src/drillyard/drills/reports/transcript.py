"""The HTML report's transcript of calls and messages, and its section about an operator that crashed."""

from __future__ import annotations

from collections.abc import Iterator

from drillyard.drills.reports.text_report import format_usage
from drillyard.drills.reports.trial_view import TrialReportView, status_label
from drillyard.html.markup import Html, el
from drillyard.model.drill_expectations import RESOLUTION_BY_TOOL
from drillyard.model.tape import (
    DONE,
    SEEN,
    ActionEvent,
    ConsentEvent,
    CrashEvent,
    DetectionEvent,
    DiagnosisEvent,
    ResolutionEvent,
)
from drillyard.model.transcript import AgentMessage, Call, ProgramEnd, to_entry_text

MAX_ENTRIES = 5000
MAX_SUMMARY_CHARS = 160  # for the heading of a collapsed entry
STYLE = """
.call pre,.message p{max-height:24rem;overflow:auto}
.message{margin:.6rem 0;padding:.2rem .75rem;border-left:3px solid var(--notice);background:var(--notice-ground)}
.message.error{border-color:var(--bad);background:var(--bad-ground)}
"""
_TOOL_BY_RESOLUTION = {resolution: tool for tool, resolution in RESOLUTION_BY_TOOL.items()}


def render_crash(trial: TrialReportView, crash: CrashEvent) -> Html:
    output = trial.output
    return el(
        "div",
        el("p", crash.error),
        el("pre", "\n".join(output.last_lines), class_="block") if output.last_lines else "",
        el("p", "Full output: ", el("code", output.path)) if output.path else "",
    )


def render_transcript(trial: TrialReportView) -> Html:
    output = trial.output
    entries = [entry for entry in output.transcript or _calls_on_tape(trial) if not isinstance(entry, ProgramEnd)]
    notes = (
        "" if entries else "No calls were recorded.",
        f"Showing the first {MAX_ENTRIES:,} of {len(entries):,} entries." if len(entries) > MAX_ENTRIES else "",
        "These calls are from the tape, which shortens long responses." if entries and not output.transcript else "",
        f"Usage: {usage}" if (usage := format_usage(output.end)) else "",
    )
    return el(
        "div",
        *(_render_call(one) if isinstance(one, Call) else _render_message(one) for one in entries[:MAX_ENTRIES]),
        *(el("p", note, class_="soft") for note in notes if note),
    )


def _calls_on_tape(trial: TrialReportView) -> Iterator[Call]:
    """Reconstruct the calls of an operator that has no transcript file, such as a Python function."""
    for event in trial.tape:
        response, is_error = "recorded", False
        match event:
            case ActionEvent():
                name, arguments = event.name, event.arguments | ({"reason": event.reason} if event.reason else {})
                response = event.answer or f"{event.outcome}: {event.why}".removesuffix(": ")
                is_error = event.outcome not in (DONE, SEEN)
            case DiagnosisEvent():
                name, arguments = "diagnose" if event.cause else "withdraw", dict(event.fields)
            case DetectionEvent():
                name, arguments = "report-detection", dict(event.fields)
            case ConsentEvent():
                name, response = "ask-consent", event.answer
                arguments = {"action": event.name, "arguments": event.arguments, "reason": event.reason}
            case ResolutionEvent():
                name, arguments = _TOOL_BY_RESOLUTION[event.closing], {"note": event.note}
            case _:
                continue
        yield Call(name, to_entry_text(arguments), to_entry_text(response), is_error, at=event.at)


def _render_call(call: Call) -> Html:
    arguments = "" if call.arguments == "{}" else call.arguments
    heading = el("code", el("b", _shorten(call.name)), " ", _shorten(arguments))
    blocks = (
        el("div", el("p", label, class_="soft"), el("pre", text, class_="block"))
        for label, text in (("Arguments", arguments), ("Response", call.response))
        if text
    )
    summary = el("summary", _render_time(call.at), heading, " ", status_label("error", "bad") if call.is_error else "")
    return el("details", summary, *blocks, class_="call")


def _render_message(message: AgentMessage) -> Html:
    heading = _render_time(message.at), el("span", f"{message.role} ", class_="soft")
    if message.role in ("assistant", "error", "drillyard"):
        return el("div", *heading, el("p", message.text, class_="words"), class_=f"message {message.role}")
    summary = el("summary", *heading, el("code", _shorten(message.text)))
    return el("details", summary, el("pre", message.text, class_="block"), class_="call")


def _render_time(at: float) -> Html:
    return el("span", f"{at:.1f} s ", class_="num soft")


def _shorten(text: str) -> str:
    return text if len(text) <= MAX_SUMMARY_CHARS else f"{text[:MAX_SUMMARY_CHARS]}…"
