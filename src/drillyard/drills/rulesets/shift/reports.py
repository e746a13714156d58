"""Show how each event of a shift was handled and where the error budget went, as text and as HTML."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence

from drillyard.drills.grading import EventGrade, Grade, describe_crash
from drillyard.drills.reports.client_impact import describe_client_impact, describe_cost
from drillyard.drills.reports.person_score import describe_estimate
from drillyard.drills.reports.plots import Axis, plot_row
from drillyard.drills.reports.score_text import (
    FAILED_SCORE,
    ScoreArithmetic,
    ScoreTerm,
    format_score,
    overrun_terms,
    priced_term,
)
from drillyard.drills.reports.text_report import format_data_check
from drillyard.drills.reports.trial_view import TrialReportView, status_label
from drillyard.drills.rulesets.contract.reports import Reporter
from drillyard.drills.rulesets.shift import event_grades
from drillyard.drills.rulesets.shift.rules import format_clock
from drillyard.evidence.report.components import render_inline_code
from drillyard.html.markup import Html, el, table
from drillyard.model.drill_expectations import BUDGET_S, EventCriteria
from drillyard.model.plurals import format_count
from drillyard.model.tape import CrashEvent

UNATTRIBUTED = "Failed or slow requests while no event was open"
SKIPPED = "An earlier mistake spoilt this event, so it counts neither as handled nor as failed."


class ShiftReporter(Reporter):
    """A shift that is void or could not continue has a grade without events."""

    shows_load_changes = False

    def format_event_time(self, at: float) -> str:
        return format_clock(at)

    def describe_outcome(self, trial: TrialReportView) -> Iterator[str]:
        grade = trial.grade
        yield _describe_events(grade) if grade.events else "The trial broke off, so its events were not graded."
        yield describe_client_impact(trial.history)
        if grade.charges and (cost := describe_cost(grade.charges, "response to every event")):
            yield cost

    def verdict_lines(self, trial: TrialReportView) -> Iterable[str]:
        grade = trial.grade
        if not grade.events:
            return grade.reasons
        crashes = map(describe_crash, trial.history.events(CrashEvent))
        return *_event_lines(grade, trial.history.criteria.events), *crashes, format_data_check(grade)

    def explain_score(self, grade: Grade) -> ScoreArithmetic:
        if (charges := grade.charges) is None:
            return FAILED_SCORE
        handled, total = event_grades.count_events(grade.events, len(grade.harm))
        if handled and not grade.score:
            return ScoreArithmetic("Losing or corrupting data, or turning off the fault injection, makes the score 0.")
        shared_s = event_grades.shared_excess_s(grade.events, charges)
        divisor = format_count(max(1, sum(not event.is_harmless for event in grade.events)), "event")
        terms = (*overrun_terms(charges), ScoreTerm("per event", shared_s, f"the overrun divided among {divisor}", ""))
        excess = f"{shared_s:.2f}"
        if charges.priced:
            terms, excess = (*terms, priced_term(charges)), f"{excess} + {charges.priced_s:.2f}"
        formula = f"{handled}/{max(1, total)} * {BUDGET_S:g} / ({BUDGET_S:g} + {excess})"
        harm = ", counting each harm as a failed event" if grade.harm else ""
        return ScoreArithmetic(f"With {handled} of {total} handled{harm}, the score is {formula}.", terms)

    def headline(self, trial: TrialReportView, who: str) -> str:
        if not trial.grade.events:
            return f"{who} failed {trial.drill}: {trial.grade.reasons[0]}"
        return f"{who} finished {trial.drill} with a score of {format_score(trial.grade.score or 0.0)}"

    def estimate_person_score(self, trial: TrialReportView) -> str:
        if all(event.recurs for event in trial.history.criteria.events):
            return "A prompt person can expect the same score as a script, because time is free until the deadline."
        return describe_estimate(None)

    def render_explanation(self, trial: TrialReportView) -> tuple[str, Html]:
        if not trial.grade.events:
            reasons = (el("p", reason) for reason in trial.grade.reasons)
            return "Events", el("div", el("p", "The events were not graded."), *reasons)
        return "Events", _render_events(trial.grade, trial.history.criteria.events)

    def render_timeline_rows(self, trial: TrialReportView, axis: Axis) -> Iterator[Html]:
        for event, expected in zip(trial.grade.events, trial.history.criteria.events, strict=False):
            bar = axis.draw_bars(event.title, [(event.starts_s, expected.ends_s)], _tone(event))
            yield from plot_row(f"event: {event.name}", format_clock(event.starts_s), bar)

    def time_origin(self, trial: TrialReportView) -> str:
        return "the start"

    def format_relative_time(self, trial: TrialReportView, at: float) -> str:
        return format_clock(at)


def _describe_events(grade: Grade) -> str:
    handled, total = event_grades.count_events(grade.events, harms=0)
    harm = f" The operator also caused {format_count(len(grade.harm), 'harm')}, listed below." if grade.harm else ""
    verb = "was" if 1 in (handled, total) else "were"
    return f"{handled} of {format_count(total, 'event')} {verb} handled.{harm}"


def _tone(event: EventGrade) -> str:
    return "soft" if event.is_skipped else "bad" if event.reasons else "good"


def _result(event: EventGrade) -> str:
    if event.is_skipped:
        return "skipped"
    return "failed" if event.reasons else "harmless" if event.is_harmless else "handled"


def _unattributed_s(grade: Grade) -> float:
    total_s = grade.charges.requests_s if grade.charges else 0.0
    return max(0.0, total_s - sum(event.requests_s for event in grade.events))


def _event_lines(grade: Grade, criteria: Sequence[EventCriteria]) -> Iterator[str]:
    yield "start  result        cost  allowance  event"
    for event, expected in zip(grade.events, criteria, strict=True):
        costs = f"{event.requests_s + event.goal_s:6.1f} s   {event.allowance_s:6.1f} s"
        yield f"{format_clock(event.starts_s)}  {_result(event):8}  {costs}  {event.title}"
        if event.reasons:
            yield from (f"{'':9}{line}" for line in (*event.reasons, expected.explanation))
        elif event.is_skipped:
            yield f"{'':9}{SKIPPED}"
    yield f"{'':17}{_unattributed_s(grade):6.1f} s{'':13}{UNATTRIBUTED}"
    yield from (f"harm: {text}" for text in (grade.safety.reasons if grade.safety else ()))


def _render_events(grade: Grade, criteria: Sequence[EventCriteria]) -> Html:
    def amounts(*seconds: float) -> Iterator[Html]:
        return (el("td", f"{one:.1f} s", class_="num") for one in seconds)

    rows = []
    for event, expected in zip(grade.events, criteria, strict=True):
        reasons = (el("div", *render_inline_code(reason), class_="bad") for reason in event.reasons)
        cells = (
            el("td", format_clock(event.starts_s), class_="time"),
            el("td", status_label(_result(event), _tone(event))),
            el(
                "td",
                el("b", event.title),
                *reasons,
                el("div", *render_inline_code(SKIPPED if event.is_skipped else expected.explanation), class_="soft"),
                class_="say",
            ),
        )
        rows.append(el("tr", *cells, *amounts(event.requests_s, event.goal_s, event.allowance_s)))
    rest = el("td", UNATTRIBUTED, class_="say")
    rows.append(el("tr", el("td"), el("td"), rest, *amounts(_unattributed_s(grade), 0.0, 0.0)))
    harm = (el("p", f"Harm: {text}", class_="bad") for text in (grade.safety.reasons if grade.safety else ()))
    return el("div", table(("start", "result", "event", "requests", "time taken", "allowance"), rows, "stack"), *harm)


REPORTER = ShiftReporter()
