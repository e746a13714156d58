"""Decide when an episode ends: as soon as its outcome is decided, or at the time limit.

A wrong diagnosis ends it just as a right one does, or the operator could try one after another.
"""

from __future__ import annotations

from collections.abc import Mapping

from drillyard.drills.grading import safety
from drillyard.drills.grading.history import TrialHistory
from drillyard.drills.grading.side_effects import pd_priority
from drillyard.drills.rulesets.episode.grading import move_deadlines
from drillyard.drills.rulesets.shift import diagnoses, event_grades
from drillyard.drills.rulesets.shift.clusters import PD_MEMBERS
from drillyard.drills.rulesets.shift.jobs.plan import RECURRENCE
from drillyard.drills.rulesets.shift.rules import ANSWER_GRACE_S
from drillyard.model.drill_expectations import EventCriteria, GradingMode
from drillyard.model.state import keys
from drillyard.model.tape import DiagnosisEvent, ResolutionEvent

UNATTENDED_S = 150.0  # how long the cluster may take to reach the goal after the operator has left
FIRST_PAGE_S = 30.0  # an operator that leaves without a change is graded at least this long after the last event began


def is_over(history: TrialHistory, now: float, exited_at: float | None) -> bool:
    events, hold_s = history.criteria.events, history.criteria.hold_s
    if now >= history.limits.restore_s or safety.find_irreversible_harm(history):
        return True
    if any(event.recurs for event in events):
        return any(fault.target == RECURRENCE and now >= fault.at + hold_s for fault in history.faults)
    changes = [action.at for action in history.mutating_actions if action.is_done]
    if now < max((*changes, *(event.starts_s + FIRST_PAGE_S - hold_s for event in events))) + hold_s:
        return False
    is_complete = all(_is_complete(history, event) for event in events)
    is_complete &= not any(_will_pd_leader_change(history.states.at(at)) for at in (now - hold_s, now))
    if (gone_at := left_at(history, exited_at)) is None:
        return is_complete and _has_answered(history, now) and _is_tidy(history)
    if is_complete or not (changes or history.events(DiagnosisEvent)):
        return True
    return now >= max(gone_at, *(event.settles_s for event in events)) + (UNATTENDED_S if changes else 1.0)


def left_at(history: TrialHistory, exited_at: float | None) -> float | None:
    """Return when the operator called `done` or exited."""
    return next((one.at for one in history.events(ResolutionEvent)), exited_at)


def _is_complete(history: TrialHistory, event: EventCriteria) -> bool:
    """True if the event's requirements would be met if the episode ended now, or if one is broken for good."""
    end_s = history.tape[-1].at
    if event_grades.is_beyond_repair(history, event):
        return True
    moved = move_deadlines(event, end_s, history.criteria.hold_s)
    return end_s >= event.settles_s and not any(event_grades.find_unmet_requirements(history, moved))


def _is_tidy(history: TrialHistory) -> bool:
    """True if tidying up could not improve the grade. A violation that names a past call cannot be undone."""
    lost = (event for event in history.criteria.events if event_grades.is_beyond_repair(history, event))
    failed = {
        key for event in lost for one in event_grades.find_unmet_requirements(history, event) for key in one.state
    }
    return all(one.done_by or one.key in failed for one in safety.find_unfinished_work(history))


def _will_pd_leader_change(state: Mapping[str, str]) -> bool:
    """True if a running member outranks PD's leader. PD checks that once a minute, so a shorter hold proves nothing."""
    running = (name for name in PD_MEMBERS if state.get(keys.MEMBER.of(name)) == "running")
    leading = pd_priority(state, state.get(keys.PD_LEADER.key, ""))
    return any(pd_priority(state, name) > leading for name in running)


def _has_answered(history: TrialHistory, now: float) -> bool:
    """True if there are as many answers as events that need one, or if no answer can help any more."""
    events = [event for event in history.criteria.events if event.cause]
    is_too_late = all(now > one.due_s + ANSWER_GRACE_S or event_grades.is_beyond_repair(history, one) for one in events)
    if is_too_late or history.criteria.grading is not GradingMode.FULL:
        return True
    return diagnoses.count_answers(history) >= len(events)
