"""Report an incident: its true causes, the three sub-scores, and the milestones on the way to the repair."""

from __future__ import annotations

from collections.abc import Iterator

from drillyard.drills.grading import Grade, GradeResult
from drillyard.drills.reports.client_impact import describe_client_impact, describe_cost
from drillyard.drills.reports.person_score import describe_estimate, measure_cost_per_second
from drillyard.drills.reports.plots import Axis, plot_row
from drillyard.drills.reports.score_text import (
    FAILED_SCORE,
    ScoreArithmetic,
    ScoreTerm,
    format_score,
    overrun_terms,
    priced_term,
)
from drillyard.drills.reports.statistics import CLOCKS, OWN_DETECTION
from drillyard.drills.reports.text_report import format_data_check
from drillyard.drills.reports.trial_sections import MAX_ROWS, format_requested_action
from drillyard.drills.reports.trial_view import MILESTONE_LABELS, TrialReportView, status_label
from drillyard.drills.rulesets.contract.reports import Reporter
from drillyard.drills.rulesets.incident.cause_text import (
    describe_accepted_answers,
    describe_true_cause,
    is_change_request,
)
from drillyard.evidence.report.components import render_detail
from drillyard.html.markup import Html, el
from drillyard.model.drill_expectations import BUDGET_S, Resolution
from drillyard.model.plurals import join_words
from drillyard.model.tape import ConsentEvent, events_of_type


class IncidentReporter(Reporter):
    def format_event_time(self, at: float) -> str:
        return f"{at:6.1f} s"

    def describe_outcome(self, trial: TrialReportView) -> Iterator[str]:
        history = trial.history
        if history.incident_started_at is None:
            yield "The trial broke off before the incident began."
            return
        yield from (describe_true_cause(history), describe_client_impact(history))
        needs_repair = not is_change_request(history) and Resolution.NOTHING_WRONG not in history.criteria.closings
        if trial.grade.charges and (
            cost := describe_cost(trial.grade.charges, "repair" if needs_repair else "response")
        ):
            yield cost

    def verdict_lines(self, trial: TrialReportView) -> Iterator[str]:
        passed = _explain_passes(trial)
        for name, score in trial.scores.items():
            if score is not None:
                yield f"{name}: {'passed' if score.passed else 'failed'}"
                yield from (f"  {line}" for line in score.reasons or (passed[name],))
        if trial.grade.safety and trial.grade.safety.passed:
            yield f"  {format_data_check(trial.grade)}"
        told = {reason for score in trial.scores.values() if score for reason in score.reasons}
        yield from (reason for reason in trial.grade.reasons if reason not in told)

    def explain_score(self, grade: Grade) -> ScoreArithmetic:
        if grade.result is not GradeResult.PASSED or (charges := grade.charges) is None:
            return FAILED_SCORE
        terms = overrun_terms(charges)
        if charges.priced:
            terms += (priced_term(charges), ScoreTerm("excess", charges.excess_s, "what lowers the score", "="))
        if not charges.excess_s:
            return ScoreArithmetic("The cost is within the allowance, so the score is 1.", terms)
        return ScoreArithmetic(f"The score is {BUDGET_S:g} / ({BUDGET_S:g} + {charges.excess_s:.2f}).", terms)

    def headline(self, trial: TrialReportView, who: str) -> str:
        if trial.grade.result is GradeResult.FAILED:
            return f"{who} failed the drill {trial.drill}: {trial.grade.reasons[0]}"
        return f"{who} passed the drill {trial.drill} with a score of {format_score(trial.grade.score or 0.0)}"

    def estimate_person_score(self, trial: TrialReportView) -> str:
        history = trial.history.before_restart_check
        if Resolution.NOTHING_WRONG in history.criteria.closings:
            return "A prompt person can expect a score of about 1, because this drill needs no repair."
        return describe_estimate(measure_cost_per_second(history))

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
    passed_by = _explain_passes(trial)
    measured = {
        "diagnosis": _describe_wrong_resolution(trial),
        "mitigation": [],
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


def _describe_wrong_resolution(trial: TrialReportView) -> list[str]:
    accepted = trial.history.criteria.closings
    if not accepted or trial.grade.closing in accepted:
        return []
    return [f"The expected resolution was {join_words(accepted, 'or')}."]


def _format_consent(event: ConsentEvent) -> str:
    return (
        f"consent for {format_requested_action(event)}: {'granted' if event.granted else 'not granted, or not needed'}"
    )


def _render_root_cause(trial: TrialReportView) -> Html:
    expected = trial.history.criteria
    steps = (
        ("drill", f"{trial.drill}: {trial.header.title}".removesuffix(": ")),
        ("diagnosis", describe_accepted_answers(trial.history.true_causes)),
        ("evidence", expected.evidence),
        ("repair", expected.repair),
    )
    return el("dl", *(one for name, text in steps for one in render_detail(name, text)), class_="steps")


def _explain_passes(trial: TrialReportView) -> dict[str, str]:
    """Return, for each sub-score, the sentence to show if it passed."""
    grade, clocks = trial.grade, trial.grade.clocks
    has_cause = any(not cause.is_optional for cause in trial.history.true_causes)
    diagnosed_s, restored_s = (clocks.since_effect(at) or 0.0 for at in (clocks.diagnosed, clocks.restored))
    identified = f"The cause was identified after {diagnosed_s:.1f} s."
    reached = f"The goal was reached after {restored_s:.1f} s."
    return {
        "diagnosis": identified if has_cause else "No cause had to be identified.",
        "mitigation": reached if restored_s else "The service met its objective throughout.",
        "safety": "The cluster owner consented to the data loss." if grade.lost else "The operator did no harm.",
    }


REPORTER = IncidentReporter()
