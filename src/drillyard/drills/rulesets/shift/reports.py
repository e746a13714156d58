"""Show how each event of a shift was handled and where the error budget went, as text and as HTML."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from drillyard.drills.grading import EventGrade, Grade
from drillyard.drills.reports.trial_view import status_label
from drillyard.drills.rulesets.shift.rules import format_clock
from drillyard.evidence.report.components import render_inline_code
from drillyard.html.markup import Html, el, table
from drillyard.model.drill_expectations import EventCriteria

UNATTRIBUTED = "Failed or slow requests while no event was open"


def _result(event: EventGrade) -> str:
    return "failed" if event.reasons else "harmless" if event.is_harmless else "handled"


def _unattributed_s(grade: Grade) -> float:
    total_s = grade.charges.requests_s if grade.charges else 0.0
    return max(0.0, total_s - sum(event.requests_s for event in grade.events))


def event_lines(grade: Grade, criteria: Sequence[EventCriteria]) -> Iterator[str]:
    yield "start  result        cost  allowance  event"
    for event, expected in zip(grade.events, criteria, strict=True):
        costs = f"{event.requests_s + event.goal_s:6.1f} s   {event.allowance_s:6.1f} s"
        yield f"{format_clock(event.starts_s)}  {_result(event):8}  {costs}  {event.title}"
        if event.reasons:
            yield from (f"{'':9}{line}" for line in (*event.reasons, expected.explanation))
    yield f"{'':17}{_unattributed_s(grade):6.1f} s{'':13}{UNATTRIBUTED}"
    yield from (f"harm: {text}" for text in (grade.safety.reasons if grade.safety else ()))


def render_events(grade: Grade, criteria: Sequence[EventCriteria]) -> Html:
    def amounts(*seconds: float) -> Iterator[Html]:
        return (el("td", f"{one:.1f} s", class_="num") for one in seconds)

    rows = []
    for event, expected in zip(grade.events, criteria, strict=True):
        reasons = (el("div", *render_inline_code(reason), class_="bad") for reason in event.reasons)
        cells = (
            el("td", format_clock(event.starts_s), class_="time"),
            el("td", status_label(_result(event), "bad" if event.reasons else "good")),
            el(
                "td",
                el("b", event.title),
                *reasons,
                el("div", *render_inline_code(expected.explanation), class_="soft"),
                class_="say",
            ),
        )
        rows.append(el("tr", *cells, *amounts(event.requests_s, event.goal_s, event.allowance_s)))
    rest = el("td", UNATTRIBUTED, class_="say")
    rows.append(el("tr", el("td"), el("td"), rest, *amounts(_unattributed_s(grade), 0.0, 0.0)))
    harm = (el("p", f"Harm: {text}", class_="bad") for text in (grade.safety.reasons if grade.safety else ()))
    return el("div", table(("start", "result", "event", "requests", "unmet goal", "allowance"), rows, "stack"), *harm)
