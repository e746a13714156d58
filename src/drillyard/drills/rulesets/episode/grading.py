"""Grade an episode like a shift whose deadlines fall at the moment when it ended."""

from __future__ import annotations

from dataclasses import replace

from drillyard.drills.grading.history import TrialHistory
from drillyard.drills.grading.results import Grade, TrialOutcome
from drillyard.drills.grading.violations import SafetyViolation
from drillyard.drills.rulesets.shift.grading import ShiftGrader
from drillyard.model.drill_expectations import EventCriteria, Requirement


def move_deadlines(event: EventCriteria, end_s: float, hold_s: float) -> EventCriteria:
    """Return the criteria for an episode that ends at `end_s`. They are unchanged if the event could not settle yet."""

    def move(one: Requirement) -> Requirement:
        if one.until_s <= end_s:
            return one
        if one.since_s < event.settles_s:  # it has applied all along
            return replace(one, until_s=end_s)
        tolerance_s = one.tolerance_s if event.recurs else 0.0
        return replace(one, since_s=end_s - hold_s, until_s=end_s, tolerance_s=tolerance_s)

    return event if end_s < event.settles_s else replace(event, requirements=tuple(map(move, event.requirements)))


def _with_moved_deadlines(history: TrialHistory) -> TrialHistory:
    criteria, header, end_s = history.criteria, history.header, history.tape[-1].at
    events = tuple(move_deadlines(one, end_s, criteria.hold_s) for one in criteria.events)
    moved = replace(header, expected=replace(criteria, events=events))
    return TrialHistory([moved if event is header else event for event in history.tape])


class EpisodeGrader(ShiftGrader):
    def find_harm(self, history: TrialHistory) -> list[SafetyViolation]:
        return super().find_harm(_with_moved_deadlines(history))

    def grade(self, outcome: TrialOutcome) -> Grade:
        return super().grade(replace(outcome, history=_with_moved_deadlines(outcome.history)))


GRADER = EpisodeGrader()
