"""When a running trial is over: as soon as its result is certain, and at its time limit in any case."""

from __future__ import annotations

from dataclasses import dataclass

from drillyard.drills.grading import diagnosis, mitigation, safety
from drillyard.drills.grading.history import TrialHistory
from drillyard.drills.grading.states import unmet
from drillyard.model.expected import Grading
from drillyard.model.tape import (
    BY_TIME,
    DONE,
    SEEN,
    AlertEvent,
    DiagnosisEvent,
    FaultEvent,
    HealthEvent,
    ResolutionEvent,
    all_of,
    first_of,
)

QUIET_S = 120.0  # an operator that needs no closing answer has finished when it has changed nothing for so long
AGO = 5  # observations: one of the last so many has to be ready
RELAPSES = 4  # a service that comes and goes gets so many times the time for which it has to stay


@dataclass(frozen=True, slots=True)
class Activity:
    """What the tape does not show of a running trial."""

    exited_at: float | None = None  # the operator
    is_acting: bool = False  # an action of the operator has begun and is not finished
    has_more: bool = False  # a phase is due, or a fault will end by itself
    ends_at_harm: bool = False  # nobody needs the other scores of a trial that has failed


def is_over(course: TrialHistory, now: float, activity: Activity) -> bool:
    limits = course.limits
    if activity.ends_at_harm and safety.certain_harm(course):
        return True
    if course.began is None:
        return False
    if now >= course.began + limits.restore_s + limits.stays_s:
        return True
    if activity.is_acting or activity.has_more:
        return False
    claim = first_of(course.tape, ResolutionEvent)
    finished = min((at for at in (claim.at if claim else None, activity.exited_at) if at is not None), default=None)
    quiet_s, restored = now - _last_change(course), mitigation.restored(course)
    has_held = restored is not None and min(now - restored, quiet_s) > limits.stays_s
    if finished is None:
        is_graded = course.expected.grading is Grading.FULL
        answers = [one.at for one in all_of(course.tape, DiagnosisEvent)]  # right or wrong: the end confirms none
        is_answered = not is_graded or (not course.expected.closings and now - max(answers, default=now) > QUIET_S)
        return has_held and is_answered and quiet_s > QUIET_S and not any(safety.left_behind(course))
    if has_held:
        return True
    settles_s = course.expected.objective.settles_s
    patience_s = safety.SETTLING_S if activity.exited_at is not None and _is_hopeless(course) else settles_s
    patience_s += RELAPSES * limits.stays_s if restored is not None or _is_mostly_good(course, now, quiet_s) else 0.0
    return quiet_s > patience_s and now - finished > safety.SETTLING_S


def _last_change(course: TrialHistory) -> float:
    """By the operator or the drill. The first page counts, too."""
    made = [one.at for one in course.changes if one.outcome in (DONE, SEEN)]
    ended = [one.at for one in all_of(course.tape, FaultEvent) if one.by == BY_TIME]
    paged = [one.at for one in course.since(AlertEvent)[:1]]
    return max(*made, *ended, *paged, *(one.at for one in course.faults), course.began or 0.0, 0.0)


def _is_mostly_good(course: TrialHistory, now: float, quiet_s: float) -> bool:
    """Since the last change. Then the bad second of the moment is a relapse."""
    bad = {int(at) for at, _ in mitigation.bad_seconds(course) if at > now - quiet_s}
    is_ready = not course.expected.goal.ready or any(one.is_ready for one in course.since(HealthEvent)[-AGO:])
    return 2 * len(bad) < quiet_s and is_ready and not unmet(course.states.last, course.expected.goal.state)


def _is_hopeless(course: TrialHistory) -> bool:
    """For an operator that has exited: a fault is left that only it could end, or it has failed without any change."""
    if any(key.startswith("fault.") for key in unmet(course.states.last, course.expected.goal.state)):
        return True
    return not course.changes and course.expected.grading is Grading.FULL and bool(diagnosis.mistakes(course))
