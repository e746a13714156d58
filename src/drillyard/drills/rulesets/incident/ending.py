"""Decide when a running trial ends: as soon as its result is certain, or at the time limit."""

from __future__ import annotations

import math
from dataclasses import dataclass

from drillyard.drills.grading import diagnosis, leftovers, mitigation, safety
from drillyard.drills.grading.history import TrialHistory
from drillyard.drills.grading.states import unmet_keys
from drillyard.drills.rulesets.contract.grading import grader_of
from drillyard.model.drill_expectations import GradingMode
from drillyard.model.state import keys
from drillyard.model.tape import (
    BY_TIME,
    DONE,
    SEEN,
    AlertEvent,
    DiagnosisEvent,
    FaultEvent,
    HealthEvent,
    ResolutionEvent,
)

# In drills that need no submitted resolution, an operator counts as finished after being idle for this long.
IDLE_TIMEOUT_S = 120.0
RECENT_OBSERVATIONS = 5  # at least one of this many recent health observations must be healthy
FLAPPING_GRACE_FACTOR = 4  # extra time for a flapping service, as a multiple of `limits.stays_s`


@dataclass(frozen=True, slots=True)
class TrialActivity:
    """Facts about a running trial that are not recorded on its tape."""

    exited_at: float | None = None  # when the operator exited
    is_acting: bool = False  # an operator action is in flight
    has_more: bool = False  # a drill phase is due to run, or a timed fault has yet to expire
    ends_at_harm: bool = False  # stop at the first safety violation


def is_over(history: TrialHistory, now: float, activity: TrialActivity) -> bool:
    limits = history.limits
    if activity.ends_at_harm and safety.find_irreversible_harm(history):
        return True
    if history.incident_started_at is None:
        return False
    if now >= history.incident_started_at + limits.restore_s + limits.stays_s:
        return True
    if activity.is_acting or activity.has_more:
        return False
    resolution = history.first_event(ResolutionEvent)
    finished = min(
        (at for at in (resolution.at if resolution else None, activity.exited_at) if at is not None), default=None
    )
    quiet_s = now - _last_change_time(history)
    if finished is None and not _is_operator_idle(history, now, quiet_s):
        return False
    restored = mitigation.restored_at(history)
    has_held = restored is not None and min(now - restored, quiet_s) > limits.stays_s
    if finished is None:
        return has_held and not any(leftovers.find_leftovers(history))
    if has_held:
        return True
    settles_s = history.criteria.objective.settles_s
    patience_s = safety.SETTLING_S if activity.exited_at is not None and _is_certain_to_fail(history) else settles_s
    patience_s += (
        FLAPPING_GRACE_FACTOR * limits.stays_s
        if restored is not None or _is_mostly_healthy(history, now, quiet_s)
        else 0.0
    )
    if grader_of(history).has_alert_cleared(history, math.inf):
        quiet_s = min(quiet_s, now - finished)  # the symptom is gone, so the cluster may be on its way to the goal
    return quiet_s > patience_s and now - finished > safety.SETTLING_S


def _is_operator_idle(history: TrialHistory, now: float, quiet_s: float) -> bool:
    """True if the operator has given the answers that the drill needs, and has done nothing for a long time."""
    if quiet_s <= IDLE_TIMEOUT_S:
        return False
    if history.criteria.grading is not GradingMode.FULL:
        return True
    # Include wrong diagnoses, so that the trial's end time gives the operator no hint.
    answered_at = max((event.at for event in history.events(DiagnosisEvent)), default=now)
    return not history.criteria.closings and now - answered_at > IDLE_TIMEOUT_S


def _last_change_time(history: TrialHistory) -> float:
    """Return when the operator or the drill last changed the cluster. The first alert counts as a change."""
    made = [change.at for change in history.mutating_actions if change.outcome in (DONE, SEEN)]
    ended = [event.at for event in history.events(FaultEvent) if event.by == BY_TIME]
    paged = [event.at for event in history.events_since_incident(AlertEvent)[:1]]
    return max(*made, *ended, *paged, *(fault.at for fault in history.faults), history.incident_started_at or 0.0, 0.0)


def _is_mostly_healthy(history: TrialHistory, now: float, quiet_s: float) -> bool:
    """True if the service has been mostly healthy since the cluster was last changed.

    If so, a failure that is happening now may be transient.
    """
    bad = {int(at) for at, _ in mitigation.bad_seconds(history) if at > now - quiet_s}
    is_ready = not history.criteria.goal.ready or any(
        event.is_ready for event in history.events_since_incident(HealthEvent)[-RECENT_OBSERVATIONS:]
    )
    return 2 * len(bad) < quiet_s and is_ready and not unmet_keys(history.states.last, history.criteria.goal.state)


def _is_certain_to_fail(history: TrialHistory) -> bool:
    """True if the trial can no longer pass now that the operator has exited.

    There are two such cases:
    - A fault is still active, although the drill's goal requires it to have ended.
    - The operator changed nothing, and its diagnosis is wrong.
    """
    if any(keys.FAULT.matches(key) for key in unmet_keys(history.states.last, history.criteria.goal.state)):
        return True
    return (
        not history.mutating_actions
        and history.criteria.grading is GradingMode.FULL
        and bool(diagnosis.failure_reasons(history))
    )
