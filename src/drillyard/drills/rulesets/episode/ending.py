"""Decide when an episode ends: as soon as its outcome is decided, or at the time limit.

Whether a diagnosis is right never affects the ending, or the operator could try one after another.
"""

from __future__ import annotations

from drillyard.drills.grading import safety
from drillyard.drills.grading.history import TrialHistory
from drillyard.drills.rulesets.episode.grading import move_deadlines
from drillyard.drills.rulesets.shift import event_grades
from drillyard.drills.rulesets.shift.rules import ANSWER_GRACE_S
from drillyard.model.drill_expectations import EventCriteria, GradingMode
from drillyard.model.tape import DiagnosisEvent, ResolutionEvent

UNATTENDED_S = 150.0  # how long the cluster may take to reach the goal after the operator has left
FIRST_PAGE_S = 30.0  # an operator that leaves without a change is graded at least this long after the last event began


def is_over(history: TrialHistory, now: float, exited_at: float | None) -> bool:
    events, hold_s = history.criteria.events, history.criteria.hold_s
    if now >= history.limits.restore_s or safety.find_irreversible_harm(history):
        return True
    changes = [action.at for action in history.mutating_actions if action.is_done]
    if now < max((*changes, *(event.starts_s + FIRST_PAGE_S - hold_s for event in events))) + hold_s:
        return False
    is_complete = all(_is_complete(history, event) for event in events)
    left_at = next((one.at for one in history.events(ResolutionEvent)), exited_at)
    if left_at is None:
        return is_complete and _has_answered(history, now) and not safety.find_unfinished_work(history)
    if is_complete or not (changes or history.events(DiagnosisEvent)):
        return True
    return now >= max(left_at, *(event.settles_s for event in events)) + (UNATTENDED_S if changes else 1.0)


def _is_complete(history: TrialHistory, event: EventCriteria) -> bool:
    """True if the event's requirements would be met if the episode ended now, or if one is broken for good."""
    end_s = history.tape[-1].at
    if event_grades.is_beyond_repair(history, event):
        return True
    moved = move_deadlines(event, end_s, history.criteria.hold_s)
    return end_s >= event.settles_s and not any(event_grades.find_unmet_requirements(history, moved))


def _has_answered(history: TrialHistory, now: float) -> bool:
    """True if there are as many answers as events that need one, or if it is too late for any."""
    subjects = {subject for answer in history.events(DiagnosisEvent) for subject in answer.members}
    deadlines = [event.due_s + ANSWER_GRACE_S for event in history.criteria.events if event.cause]
    return history.criteria.grading is not GradingMode.FULL or len(subjects) >= len(deadlines) or now > max(deadlines)
