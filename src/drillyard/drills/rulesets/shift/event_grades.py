"""Grade each event of a shift, and work out where the error budget went."""

from __future__ import annotations

import math
from collections.abc import Collection, Iterable, Iterator, Sequence

from drillyard.actions import effects
from drillyard.drills.grading import mitigation
from drillyard.drills.grading.changes import is_change_allowed
from drillyard.drills.grading.charges import Charges
from drillyard.drills.grading.history import TrialHistory
from drillyard.drills.grading.results import EventGrade
from drillyard.drills.grading.states import unmet_keys
from drillyard.drills.rulesets.shift import diagnoses
from drillyard.drills.rulesets.shift.rules import ANSWER_GRACE_S
from drillyard.model.drill_expectations import BUDGET_S, EventCriteria, GradingMode, Requirement
from drillyard.model.state import keys
from drillyard.model.tape import IN_EFFECT, LEFT_OUT, REFUSED, FaultEvent, LoadEvent

TIMEOUT_S = 6  # a request fails only when it times out
ONSET_S = 30.0  # an event without a goal is blamed for the bad requests of this period


def grade_events(history: TrialHistory, own_outages: Collection[float] = ()) -> tuple[EventGrade, ...]:
    """`own_outages` has the bad seconds that are blamed on the operator, and so on no event."""
    events = history.criteria.events
    skipped = [_was_skipped(history, event) for event in events]
    open_seconds = [set() if skip else _open_seconds(history, one) for one, skip in zip(events, skipped, strict=True)]
    shares = _share_requests(history, open_seconds, own_outages)
    return tuple(
        EventGrade(
            event.name,
            event.title,
            event.starts_s,
            is_skipped or _needs_nothing(history, event),
            () if is_skipped else tuple(diagnoses.find_errors(history, event)),
            () if is_skipped else _outcome_errors(history, event),
            round(requests_s, 2),
            round(len(seconds) * event.goal_cost, 2),
            event.allowance_s,
            is_skipped,
        )
        for event, is_skipped, seconds, requests_s in zip(events, skipped, open_seconds, shares, strict=True)
    )


def _outcome_errors(history: TrialHistory, event: EventCriteria) -> tuple[str, ...]:
    unmet = tuple(one.failure for one in find_unmet_requirements(history, event))
    attempts = (one for one in history.effects if one.action.began >= event.starts_s and one.action.outcome != REFUSED)
    is_carried_out = any(is_change_allowed(one.text, event.forbids) for one in attempts if one.verb != effects.EVICT)
    return unmet or ("The unsafe change was made, or attempted.",) * is_carried_out


def _was_skipped(history: TrialHistory, event: EventCriteria) -> bool:
    """True if the event failed only because of an earlier mistake, which has been charged already."""
    is_undiagnosed = any(diagnoses.find_errors(history, event))
    if history.criteria.prices is None or not (is_undiagnosed or _outcome_errors(history, event)):
        return False
    unrepaired = _find_unrepaired_keys(history, event)
    if _was_left_out(history, event) or not unrepaired.isdisjoint(map(keys.MEMBER.of, event.members)):
        return True
    needed = [one.state for one in find_unmet_requirements(history, event)]
    return not is_undiagnosed and bool(needed) and not any(map(unrepaired.isdisjoint, needed))


def _find_unrepaired_keys(history: TrialHistory, event: EventCriteria) -> set[str]:
    """Return the state keys that earlier events failed on, and that were still wrong when this event began."""
    state = history.states.at(event.starts_s)
    return {
        key
        for earlier in history.criteria.events
        for one in earlier.requirements
        if one.until_s == earlier.ends_s <= event.starts_s and _is_broken(history, one)
        for key in unmet_keys(state, one.state)
    }


def _was_left_out(history: TrialHistory, event: EventCriteria) -> bool:
    """True if the event's fault could not be injected, such as into a store that was still down."""
    near = [one for one in history.events(FaultEvent) if 0 <= one.at - event.starts_s <= ONSET_S]
    has_begun = any(one.state == IN_EFFECT and one.target in event.members for one in near)
    is_down = any(history.states.at(event.starts_s).get(keys.MEMBER.of(one)) != "running" for one in event.members)
    return is_down and not has_begun and any(one.state == LEFT_OUT for one in near)


def _needs_nothing(history: TrialHistory, event: EventCriteria) -> bool:
    needs_only_diagnosis = event.cause is not None and not event.goal
    return event.is_harmless or (needs_only_diagnosis and history.criteria.grading is not GradingMode.FULL)


def count_events(events: Sequence[EventGrade], harms: int) -> tuple[int, int]:
    """Return how many events were handled correctly, and out of how many. Each harm is one more failed event."""
    handled = sum(not event.reasons and not event.is_harmless for event in events)
    return handled, handled + sum(bool(event.reasons) for event in events) + harms


def shared_excess_s(events: Sequence[EventGrade], charges: Charges) -> float:
    """Return the service cost above the allowance, per event. Harm does not add to the divisor, or it could pay."""
    return charges.overrun_s / max(1, sum(not event.is_harmless for event in events))


def shift_score(events: Sequence[EventGrade], harms: int, charges: Charges) -> float:
    """What the operator itself caused is charged in full, however many events the shift has."""
    handled, total = count_events(events, harms)
    excess_s = shared_excess_s(events, charges) + charges.priced_s
    return round(handled / max(1, total) * BUDGET_S / (BUDGET_S + excess_s), 4)


def find_unmet_requirements(history: TrialHistory, event: EventCriteria) -> Iterator[Requirement]:
    """A requirement that reaches beyond the end of the tape is unmet, so that giving up early never pays."""
    for one in event.requirements:
        is_cut_off = one.until_s > history.tape[-1].at + 1 and not event.is_harmless
        if is_cut_off or _is_broken(history, one):
            yield one


def is_beyond_repair(history: TrialHistory, event: EventCriteria) -> bool:
    """True if the event can no longer be handled, whatever the diagnosis of its cause."""
    is_declined = event.cause is None and any(diagnoses.find_errors(history, event))
    return is_declined or any(_is_broken(history, one) for one in event.requirements)


def has_failed_by(history: TrialHistory, at: float) -> bool:
    """True if an event had already been mishandled at time `at`."""
    earlier = history.until(at)
    return any(
        any(_is_broken(earlier, one) for one in event.requirements)
        or (event.due_s + ANSWER_GRACE_S < at and any(diagnoses.find_errors(earlier, event)))
        for event in history.criteria.events
    )


def _is_broken(history: TrialHistory, requirement: Requirement) -> bool:
    times: Iterable[float] = _whole_seconds(history, requirement.since_s, requirement.until_s)
    if requirement.alternative:
        times = history.states.unmet_times(requirement.alternative, times)
    return history.states.count_unmet(requirement.state, times) > requirement.tolerance_s


def _whole_seconds(history: TrialHistory, since_s: float, until_s: float) -> range:
    return range(math.ceil(since_s), math.ceil(min(until_s, history.tape[-1].at)))


def _open_seconds(history: TrialHistory, event: EventCriteria) -> set[float]:
    """Return the seconds in which the event's goal was not met."""
    times = _whole_seconds(history, event.starts_s, event.goal_until_s or event.ends_s)
    return set(history.states.unmet_times(event.goal, times))


def _share_requests(
    history: TrialHistory, open_seconds: Sequence[set[float]], own_outages: Collection[float]
) -> list[float]:
    """Divide each bad second among the incidents that were open or, if there were none, the open requests."""
    events, limit_ms = history.criteria.events, mitigation.slow_threshold_ms(history)
    shares = [0.0] * len(events)
    for second in history.events_since_incident(LoadEvent):
        if second.at in own_outages or not mitigation.is_bad_second(history, second, limit_ms):
            continue
        recently = range(int(second.at) - TIMEOUT_S, int(second.at) + 1)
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
