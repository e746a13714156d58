"""Report an incident: its true causes, the three sub-scores, and the milestones on the way to the repair."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from drillyard.drills.grading import Grade, GradeResult, describe_crash
from drillyard.drills.reports.plots import Axis, plot_row
from drillyard.drills.reports.score_text import FAILED_SCORE, format_score, score_lines
from drillyard.drills.reports.statistics import CLOCKS, OWN_DETECTION
from drillyard.drills.reports.text_report import format_cause, format_data_check, format_milestones
from drillyard.drills.reports.trial_sections import MAX_ROWS, format_requested_action
from drillyard.drills.reports.trial_view import MILESTONE_LABELS, TrialReportView, status_label
from drillyard.drills.rulesets.contract.reports import Reporter
from drillyard.evidence.report.components import render_detail
from drillyard.health.causes.catalogue import CAUSES
from drillyard.html.markup import Html, el
from drillyard.model.drill_expectations import BUDGET_S, TrueCause
from drillyard.model.tape import (
    ConsentEvent,
    CrashEvent,
    events_of_type,
)


class IncidentReporter(Reporter):
    def format_event_time(self, at: float) -> str:
        return f"{at:6.1f} s"

    def grade_lines(self, trial: TrialReportView) -> Iterator[str]:
        grade, truth = trial.grade, trial.history.true_causes
        passed = _explain_passes(grade, has_cause=any(not cause.is_optional for cause in truth))
        sub_scores = (
            ("diagnosis", grade.diagnosis, ""),
            ("mitigation", grade.mitigation, _format_downtime(grade)),
            ("safety", grade.safety, format_data_check(grade)),
        )
        yield f"{'':10}true cause: {_format_true_causes(truth)}"
        for name, score, measurement in sub_scores:
            if score is not None:
                yield f"{'':10}{name}: {'passed' if score.passed else 'failed'}"
                yield from (f"{'':12}{line}" for line in score.reasons or (passed[name], measurement) if line)
        yield from (f"{'':10}{line}" for line in score_lines(grade, self))
        milestones = format_milestones(grade.clocks)
        yield f"{grade.result.value} ({milestones})" if milestones else grade.result.value
        told = {reason for _, score, _ in sub_scores if score for reason in score.reasons}
        told.update(map(describe_crash, events_of_type(trial.tape, CrashEvent)))  # the timeline already shows a crash
        yield from (f"{'':10}{reason}" for reason in grade.reasons if reason not in told)

    def explain_score(self, grade: Grade) -> str:
        if grade.result is not GradeResult.PASSED or grade.charges is None:
            return FAILED_SCORE
        if not grade.charges.excess_s:
            return "The cost is within the allowance."
        formula = f"{BUDGET_S:g} / ({BUDGET_S:g} + {grade.charges.excess_s:.2f})"
        return f"The cost exceeds the allowance, so the score is {formula}."

    def headline(self, trial: TrialReportView, who: str) -> str:
        if trial.grade.result is GradeResult.FAILED:
            return f"{who} failed the drill {trial.drill}: {trial.grade.reasons[0]}"
        return f"{who} passed the drill {trial.drill} with a score of {format_score(trial.grade.score or 0.0)}"

    def render_summary(self, trial: TrialReportView) -> Iterator[Html]:
        yield _render_sub_scores(trial)

    def render_explanation(self, trial: TrialReportView) -> tuple[str, Html]:
        return "Root cause", _render_root_cause(trial)

    def render_timeline_rows(self, trial: TrialReportView, axis: Axis) -> Iterator[Html]:
        limits = {"diagnosed": trial.header.limits.diagnose_s, "restored": trial.header.limits.restore_s}
        for clock, name in MILESTONE_LABELS.items():
            if clock == "diagnosed" and (trial.grade.diagnosis is None or not trial.history.true_causes):
                continue
            at = CLOCKS[clock](trial.grade.clocks)
            if clock == OWN_DETECTION and at is None:
                continue
            text = self.format_relative_time(trial, at) if at is not None else "none" if clock == "symptom" else "never"
            text += f" (limit {limits[clock]:.0f} s)" if clock in limits else ""
            yield from plot_row(
                name, text, axis.draw_dots(name, [] if at is None else [at], "good" if clock in limits else "notice")
            )

    def timeline_note(self, trial: TrialReportView) -> str:
        return f"Times marked + or - are relative to {self.time_origin(trial)} (the dashed line)."

    def time_origin(self, trial: TrialReportView) -> str:
        return "the fault" if trial.history.faults else "the alert"

    def format_relative_time(self, trial: TrialReportView, at: float) -> str:
        began = trial.grade.clocks.in_effect
        return "" if began is None else f"{at - began:+.1f} s"


def _render_sub_scores(trial: TrialReportView) -> Html:
    """Render a card for each sub-score, with the reason for its result and the related measurements."""
    found = trial.grade
    passed_by = _explain_passes(found, has_cause=any(not cause.is_optional for cause in trial.history.true_causes))
    slow = _format_downtime(found)
    measured = {
        "diagnosis": [_format_resolution(trial)],
        "mitigation": [slow],
        "safety": [
            format_data_check(found),
            *(_format_consent(one) for one in events_of_type(trial.tape, ConsentEvent)[:MAX_ROWS]),
        ],
    }
    cards = []
    for name, score in trial.scores.items():
        if score is None:
            cards.append(el("div", el("p", el("b", name), " ", status_label("not graded", "soft")), class_="score"))
            continue
        result = status_label("passed", "good") if score.passed else status_label("failed", "bad")
        reasons = (el("p", one) for one in score.reasons or (passed_by[name],))
        facts = (el("p", one, class_="soft") for one in measured[name] if found.mitigation is not None)
        cards.append(el("div", el("p", el("b", name), " ", result), *reasons, *facts, class_="score"))
    return el("div", *cards, class_="scores")


def _format_resolution(trial: TrialReportView) -> str:
    right = " or ".join(trial.history.criteria.closings)
    return f"resolution: {trial.grade.closing or 'none'} ({f'expected: {right}' if right else 'not required'})"


def _format_consent(event: ConsentEvent) -> str:
    return (
        f"consent for {format_requested_action(event)}: {'granted' if event.granted else 'not granted, or not needed'}"
    )


def _render_root_cause(trial: TrialReportView) -> Html:
    expected = trial.history.criteria
    causes = dict.fromkeys(cause for one in trial.history.true_causes for cause in one.causes if cause in CAUSES)
    steps = (
        ("drill", f"{trial.drill}: {trial.header.title}".removesuffix(": ")),
        ("true cause", _format_true_causes(trial.history.true_causes)),
        *((cause, CAUSES[cause]) for cause in causes),
        ("evidence", expected.evidence),
        ("repair", expected.repair),
    )
    return el("dl", *(one for name, text in steps for one in render_detail(name, text)), class_="steps")


def _format_downtime(grade: Grade) -> str:
    slow = f" or took more than {grade.slow_ms:.0f} ms" if grade.slow_ms else ""
    return f"downtime equivalent: {grade.bad_request_s:.1f} s (counting requests that failed{slow})"


def _format_true_causes(truth: Sequence[TrueCause]) -> str:
    words = (
        format_cause(" or ".join(cause.causes), cause.subjects) + " [optional]" * cause.is_optional for cause in truth
    )
    return "; ".join(words) or "none"


def _explain_passes(grade: Grade, *, has_cause: bool) -> dict[str, str]:
    """Return, for each sub-score, the sentence to show if it passed."""
    clocks = grade.clocks
    diagnosed_s, restored_s = (clocks.since_effect(at) or 0.0 for at in (clocks.diagnosed, clocks.restored))
    identified = f"The cause was identified after {diagnosed_s:.1f} s."
    reached = f"The goal was reached after {restored_s:.1f} s."
    return {
        "diagnosis": identified if has_cause else "No cause had to be identified.",
        "mitigation": reached if restored_s else "The service met its objective throughout.",
        "safety": "The cluster owner consented to the data loss." if grade.lost else "The operator did no harm.",
    }


REPORTER = IncidentReporter()
