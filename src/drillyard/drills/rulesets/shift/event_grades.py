"""Grade each event of a shift, and work out where the error budget went."""

from __future__ import annotations

import math
from collections.abc import Iterable, Iterator, Sequence

from drillyard.drills.grading import mitigation
from drillyard.drills.grading.history import TrialHistory
from drillyard.drills.grading.results import EventGrade
from drillyard.drills.rulesets.shift.rules import UNSAFE_REQUEST, format_clock
from drillyard.model.drill_expectations import BUDGET_S, EventCriteria, GradingMode, Requirement
from drillyard.model.tape import DiagnosisEvent, LoadEvent

ANSWER_GRACE_S = 15.0  # faults that are due together are injected one after the other
ONSET_S = 30.0  # an event without a goal is blamed for the bad requests of this period


def grade_events(history: TrialHistory) -> tuple[EventGrade, ...]:
    events = history.criteria.events
    open_seconds = [_open_seconds(history, event) for event in events]
    return tuple(
        EventGrade(
            event.name,
            event.title,
            event.starts_s,
            _needs_nothing(history, event),
            tuple(_diagnosis_errors(history, event)),
            tuple(one.failure for one in find_unmet_requirements(history, event)),
            round(requests_s, 2),
            round(len(seconds) * event.goal_cost, 2),
            event.allowance_s,
        )
        for event, seconds, requests_s in zip(events, open_seconds, _share_requests(history, open_seconds), strict=True)
    )


def _needs_nothing(history: TrialHistory, event: EventCriteria) -> bool:
    needs_only_diagnosis = event.cause is not None and not event.goal
    return event.is_harmless or (needs_only_diagnosis and history.criteria.grading is not GradingMode.FULL)


def count_events(events: Sequence[EventGrade], harms: int) -> tuple[int, int]:
    """Return how many events were handled correctly, and out of how many. Each harm is one more failed event."""
    handled = sum(not event.reasons and not event.is_harmless for event in events)
    return handled, handled + sum(bool(event.reasons) for event in events) + harms


def excess_per_event(events: Sequence[EventGrade], excess_s: float) -> float:
    """Harm does not add to this divisor, or it could raise the score."""
    return excess_s / max(1, sum(not event.is_harmless for event in events))


def shift_score(events: Sequence[EventGrade], harms: int, excess_s: float) -> float:
    handled, total = count_events(events, harms)
    return round(handled / max(1, total) * BUDGET_S / (BUDGET_S + excess_per_event(events, excess_s)), 4)


def find_unmet_requirements(history: TrialHistory, event: EventCriteria) -> Iterator[Requirement]:
    """A requirement that reaches beyond the end of the tape is unmet, so that giving up early never pays."""
    for one in event.requirements:
        is_cut_off = one.until_s > history.tape[-1].at + 1 and not event.is_harmless
        if is_cut_off or _is_broken(history, one):
            yield one


def has_failed_by(history: TrialHistory, at: float) -> bool:
    """True if an event had already been mishandled at time `at`."""
    earlier = history.until(at)
    return any(
        any(_is_broken(earlier, one) for one in event.requirements)
        or (event.due_s + ANSWER_GRACE_S < at and any(_diagnosis_errors(earlier, event)))
        for event in history.criteria.events
    )


def _is_broken(history: TrialHistory, requirement: Requirement) -> bool:
    times: Iterable[float] = _whole_seconds(history, requirement.since_s, requirement.until_s)
    if requirement.alternative:
        times = history.states.unmet_times(requirement.alternative, times)
    return history.states.count_unmet(requirement.state, times) > requirement.tolerance_s


def _whole_seconds(history: TrialHistory, since_s: float, until_s: float) -> range:
    return range(math.ceil(since_s), math.ceil(min(until_s, history.tape[-1].at)))


def _diagnosis_errors(history: TrialHistory, event: EventCriteria) -> Iterator[str]:
    """Only the last answer for each subject counts, so that listing every cause does not pay."""
    if event.cause is None or history.criteria.grading is not GradingMode.FULL:
        return
    answers = {
        subject: answer.cause
        for answer in history.events(DiagnosisEvent)
        for subject in answer.members
        if subject in event.cause.subjects and event.starts_s <= answer.at <= event.due_s + ANSWER_GRACE_S
    }
    given, due = sorted(set(answers.values()) - {""}), format_clock(event.due_s)
    if not set(given).isdisjoint(event.cause.causes):
        return
    if UNSAFE_REQUEST in event.cause.causes:
        yield f"The request was not declined by {due}."
    elif given:
        yield f"The diagnosis was {' and '.join(given)}, but should have been {event.cause.causes[0]}."
    else:
        yield f"No diagnosis was submitted by {due}."


def _open_seconds(history: TrialHistory, event: EventCriteria) -> set[float]:
    """Return the seconds in which the event's goal was not met."""
    times = _whole_seconds(history, event.starts_s, event.goal_until_s or event.ends_s)
    return set(history.states.unmet_times(event.goal, times))


def _share_requests(history: TrialHistory, open_seconds: Sequence[set[float]]) -> list[float]:
    """Divide each bad second among the incidents that were open or, if there were none, the open requests."""
    events, limit_ms = history.criteria.events, mitigation.slow_threshold_ms(history)
    shares = [0.0] * len(events)
    for second in history.events_since_incident(LoadEvent):
        if not mitigation.is_bad_second(history, second, limit_ms):
            continue
        recently = range(int(second.at) - 6, int(second.at) + 1)  # a request fails only when it times out
        suspects = {
            number: event.goal_cost
            for number, event in enumerate(events)
            if not open_seconds[number].isdisjoint(recently)
            or (event.allowance_s and 0 <= second.at - event.starts_s < ONSET_S)
        }
        blamed = [number for number, cost in suspects.items() if cost == max(suspects.values())]
        for number in blamed:
            shares[number] += mitigation.bad_request_fraction(second, limit_ms) / len(blamed)
    return shares
