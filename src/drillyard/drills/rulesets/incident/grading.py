"""Grade an incident. It passes if the diagnosis, the mitigation and safety all pass, and otherwise scores 0."""

from __future__ import annotations

import math
from collections.abc import Collection, Sequence

from drillyard.drills.grading import (
    diagnosis,
    mitigation,
    permissions,
    reward,
    safety,
)
from drillyard.drills.grading.history import LAG_S, TrialHistory
from drillyard.drills.grading.milestones import find_milestones
from drillyard.drills.grading.results import Grade, GradeResult, Score, TrialOutcome, describe_crash
from drillyard.drills.grading.score import compute_charges, score_of
from drillyard.drills.grading.states import unmet_keys
from drillyard.drills.grading.violations import SafetyViolation
from drillyard.drills.rulesets.contract.grading import Grader
from drillyard.model.drill_expectations import REQUEST, GradingMode, Resolution
from drillyard.model.tape import CLOSED, AlertEvent, CrashEvent, ResolutionEvent


class IncidentGrader(Grader):
    def permissions_at(self, history: TrialHistory, at: float) -> Sequence[str]:
        """Nothing is allowed before the incident."""
        if not _has_begun(history, at):
            return ()
        allowed = history.criteria.allowed
        return *allowed.changes, *allowed.mitigations, *allowed.may_stay, *permissions.consented_changes(history, at)

    def scope_at(self, history: TrialHistory, at: float) -> Sequence[str]:
        return history.criteria.allowed.scope if _has_begun(history, at) else ()

    def faulty_members(self, history: TrialHistory, at: float) -> Collection[str]:
        return {subject for cause in history.true_causes if not cause.is_optional for subject in cause.subjects}

    def is_staged(self, history: TrialHistory) -> bool:
        return bool(history.events(AlertEvent))

    def was_repaired(self, history: TrialHistory, at: float) -> bool:
        """True if the drill's alert had cleared or its request was met at time `at`, and the service was restored."""
        alerts = [alert for alert in history.events(AlertEvent) if alert.at <= at]
        if not alerts:
            return False
        # Without a fault or an unmet goal, nothing on the tape shows when the work is done.
        had_goal = bool(unmet_keys(history.states.at(alerts[0].at), history.criteria.goal.state))
        is_over = had_goal if alerts[-1].key == REQUEST else alerts[-1].event == CLOSED and (had_goal or history.faults)
        return bool(is_over) and mitigation.restored_at(history.until(at)) is not None

    def has_alert_cleared(self, history: TrialHistory, at: float) -> bool:
        return [alert.event for alert in history.events(AlertEvent) if alert.at <= at][-1:] == [CLOSED]

    def find_harm(self, history: TrialHistory) -> list[SafetyViolation]:
        return safety.find_violations(history)

    def find_fatal_harm(self, history: TrialHistory, *, is_final: bool) -> list[SafetyViolation]:
        return safety.find_final_violations(history, is_final=is_final)

    def find_inexcusable_harm(self, history: TrialHistory) -> list[SafetyViolation]:
        unfinished = safety.find_unfinished_work(history.before_restart_check)
        return [violation for violation in self.find_harm(history) if violation not in unfinished]

    def grade(self, outcome: TrialOutcome) -> Grade:
        history, end = outcome.history.before_restart_check, outcome.end
        shortfalls = mitigation.failure_reasons(history, end.at)
        violations = [*outcome.harm, *outcome.data_errors]
        # Unreadable records count against the mitigation score if it has already failed, and otherwise against safety.
        if not permissions.has_data_loss_consent(history):
            (shortfalls or violations).extend(outcome.unreadable_records)
        is_diagnosis_graded = history.criteria.grading is GradingMode.FULL
        scores = (
            Score.from_reasons(diagnosis.failure_reasons(history)) if is_diagnosis_graded else None,
            Score.from_reasons(shortfalls),
            Score.from_reasons(violations),
        )
        reasons = tuple(reason for score in scores if score for reason in score.reasons)
        if reasons and (crash := outcome.history.first_event(CrashEvent)):
            reasons = (*reasons, describe_crash(crash))
        resolution = outcome.history.first_event(ResolutionEvent)
        limit_ms = mitigation.slow_threshold_ms(history)
        charges = compute_charges(history)
        return Grade(
            GradeResult.FAILED if reasons else GradeResult.PASSED,
            find_milestones(history),
            reasons,
            outcome.harm,
            end.acknowledged,
            end.lost,
            end.wrong,
            *scores,
            closing=resolution.closing if resolution else None,
            slow_ms=limit_ms if math.isfinite(limit_ms) else None,
            bad_request_s=round(mitigation.downtime_equivalent_s(history), 2),
            score=0.0 if reasons else score_of(charges),
            charges=charges,
        )

    def measure_progress(self, history: TrialHistory, grade: Grade) -> float:
        faulty = self.faulty_members(history, history.tape[-1].at)
        has_repaired = (
            bool(grade.mitigation and grade.mitigation.passed)
            and Resolution.NOTHING_WRONG not in history.criteria.closings
            and reward.has_worked_on(history, history.mutating_actions, history.criteria.allowed, faulty)
        )
        return reward.DIAGNOSIS_SHARE * _has_diagnosed(history, grade) + reward.REPAIR_SHARE * has_repaired


def _has_diagnosed(history: TrialHistory, grade: Grade) -> bool:
    """The right causes count without a resolution. If there is no cause to name, the right resolution counts."""
    if grade.diagnosis is None:
        return False
    if any(not cause.is_optional for cause in history.true_causes):
        return grade.clocks.diagnosed is not None
    return grade.diagnosis.passed and grade.closing is not None


def _has_begun(history: TrialHistory, at: float) -> bool:
    return history.incident_started_at is not None and at >= history.incident_started_at - LAG_S


GRADER = IncidentGrader()
