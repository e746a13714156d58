"""Grade a shift. It passes only if nothing went wrong, but it keeps the credit for each event that was handled."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

from drillyard.drills.grading import interruptions, leftovers, mitigation, permissions, safety, store_harm
from drillyard.drills.grading.history import TrialHistory
from drillyard.drills.grading.results import Grade, GradeResult, Score, TrialOutcome, TrialTimes, describe_crash
from drillyard.drills.grading.score import compute_charges
from drillyard.drills.grading.violations import SafetyViolation
from drillyard.drills.rulesets.contract.grading import Grader
from drillyard.drills.rulesets.shift import event_grades
from drillyard.drills.rulesets.shift.rules import PRECAUTION_S
from drillyard.model.drill_expectations import GradingMode
from drillyard.model.tape import CrashEvent

SHOWN_LEFTOVERS = 3


class ShiftGrader(Grader):
    def permissions_at(self, history: TrialHistory, at: float) -> Sequence[str]:
        """A permission holds only during the event that grants it, unless the change may stay."""
        begun = [event for event in history.criteria.events if event.starts_s <= at]
        lasting = (entry for event in begun for entry in event.allowed.may_stay)
        current = (entry for event in begun if at <= event.ends_s for entry in event.allowed.changes)
        return *lasting, *current

    def find_harm(self, history: TrialHistory) -> list[SafetyViolation]:
        """Each violation counts as one more failed event, so a change that broke several rules is listed once."""
        fatal = self.find_fatal_harm(history, is_final=True)
        return fatal or [*self.find_inexcusable_harm(history), *_find_leftovers(history)]

    def find_fatal_harm(self, history: TrialHistory, *, is_final: bool) -> list[SafetyViolation]:
        return [*store_harm.find_destroyed_data(history), *safety.find_healed_faults(history)]

    def find_inexcusable_harm(self, history: TrialHistory) -> list[SafetyViolation]:
        disallowed = permissions.find_changes_outside_permissions(history)
        blamed = [one.done_by for one in disallowed]
        losses = (one for one in interruptions.find_quorum_losses(history, since=0.0) if one.done_by not in blamed)
        return [*disallowed, *losses, *store_harm.find_changed_zones(history)]

    def has_failed_by(self, history: TrialHistory, at: float) -> bool:
        return event_grades.has_failed_by(history, at)

    def grade(self, outcome: TrialOutcome) -> Grade:
        history, end = outcome.history, outcome.end
        events = event_grades.grade_events(history)
        harm = (*outcome.harm, *outcome.unreadable_records)
        charges = replace(compute_charges(history), goal_s=round(sum(event.goal_s for event in events), 2))
        is_fatal = bool(outcome.data_errors or self.find_fatal_harm(history, is_final=True))
        diagnoses = [f"{event.title}: {reason}" for event in events for reason in event.diagnosis_errors]
        outcomes = [f"{event.title}: {reason}" for event in events for reason in event.outcome_errors]
        reasons = (*outcome.data_errors, *harm, *outcomes, *diagnoses)
        return Grade(
            GradeResult.FAILED if reasons else GradeResult.PASSED,
            TrialTimes(),
            reasons and (*reasons, *map(describe_crash, history.events(CrashEvent))),
            harm,
            end.acknowledged,
            end.lost,
            end.wrong,
            Score.from_reasons(diagnoses) if history.criteria.grading is GradingMode.FULL else None,
            Score.from_reasons(outcomes),
            Score.from_reasons([*harm, *outcome.data_errors]),
            slow_ms=history.criteria.objective.slow_ms,
            bad_request_s=round(mitigation.downtime_equivalent_s(history), 2),
            score=0.0 if is_fatal else event_grades.shift_score(events, len(harm), charges.excess_s),
            charges=charges,
            events=events,
        )


def _find_leftovers(history: TrialHistory) -> list[SafetyViolation]:
    """Return the long evictions, and one violation for all else that was left. What failed an event is left out."""
    unmet = (one for event in history.criteria.events for one in event_grades.find_unmet_requirements(history, event))
    counted = {key for one in unmet for key in one.state}
    evictions = dict(store_harm.find_long_evictions(history, PRECAUTION_S, ignored=counted))
    left = [one.text for one in leftovers.find_leftovers(history, ignored={*counted, *evictions})]
    more = f" {len(left) - SHOWN_LEFTOVERS} more were left behind." if len(left) > SHOWN_LEFTOVERS else ""
    return [*evictions.values(), *([SafetyViolation(" ".join(left[:SHOWN_LEFTOVERS]) + more)] if left else [])]


GRADER = ShiftGrader()
