"""Mitigation score: check client requests against the service objective, and the cluster against the goal state.

Each second of the trial is rated good or bad. A second is bad if any request failed during it. To tolerate brief
stalls of the host, high latency counts only if most neighbouring seconds are also slow, and failed health checks
count only if they fail twice in a row.

The service counts as restored once the last bad second is over and the cluster is in the goal state. The service must
then stay restored for the time that the drill specifies.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterator, Sequence
from itertools import islice
from statistics import median

from drillyard.drills.grading.history import TrialHistory
from drillyard.drills.grading.state_text import as_sentence, describe_breach, describe_unmet
from drillyard.load.latencies import BOUNDS_MS
from drillyard.model.drill_expectations import Resolution
from drillyard.model.tape import E, HealthEvent, LoadEvent, events_of_type

SMOOTHING_RADIUS_S = 2  # a second is compared with this many seconds before and after it
BASELINE_WINDOW_S = 10.0  # baseline latency is measured over this period before the fault
SETTLED_S = 5.0  # the cluster must be healthy for this long before the fault


def baseline_latency_ms(history: TrialHistory, at: float) -> float:
    """Return the baseline latency: the median of the per-second p95 values shortly before `at`."""
    seconds = [event for event in history.events(LoadEvent) if at - BASELINE_WINDOW_S < event.at < at]
    return median([second.p95_ms for second in seconds if second.p95_ms] or [0.0])


def slow_threshold_ms(history: TrialHistory) -> float:
    """Return the latency above which a request counts as slow.

    The threshold depends on the trial's baseline latency and is rounded up to a histogram bucket boundary. If the
    threshold lies beyond the last bucket, the cluster was already overloaded before the fault, and the result is
    infinity.
    """
    objective = history.criteria.objective
    wanted = max(
        objective.slow_ms, objective.slower_by * baseline_latency_ms(history, history.incident_started_at or 0.0)
    )
    return next((float(bound) for bound in BOUNDS_MS if bound >= wanted), math.inf)


def bad_request_fraction(second: LoadEvent, limit_ms: float) -> float:
    """Return the fraction of this second's requests that failed or were slow, or 1 if none succeeded."""
    if not second.operations:
        return 1.0
    if second.slower_than is not None:
        slow = float(second.slower_than.get(f"{limit_ms:.0f}", 0))
    else:  # format 1 tapes have only percentiles, which give a lower bound
        shares = ((0.5, second.p50_ms), (0.051, second.p95_ms), (0.01, second.p99_ms))
        slow = second.operations * next((share for share, ms in shares if ms and ms > limit_ms), 0.0)
    return (slow + second.failed) / (second.operations + second.failed)


def is_bad_second(history: TrialHistory, second: LoadEvent, limit_ms: float) -> bool:
    return bool(second.failed) or 100 * bad_request_fraction(second, limit_ms) > history.criteria.objective.slow_percent


def downtime_equivalent_s(history: TrialHistory) -> float:
    limit_ms = slow_threshold_ms(history)
    return sum(bad_request_fraction(second, limit_ms) for second in history.events_since_incident(LoadEvent))


def _is_sustained(events: Sequence[E], index: int, is_bad: Callable[[E], bool], radius: int) -> bool:
    """True if the event at `index` is bad, and so are most of the events within `radius` of it."""
    if not is_bad(events[index]):
        return False
    near = events[max(0, index - radius) : index + radius + 1]
    return 2 * sum(map(is_bad, near)) > len(near)


def _has_slow_victims(second: LoadEvent, limit_ms: float) -> bool:
    """True if most requests of the victim jobs were slow. Their failures are ignored, since a job can cause its own."""
    victims = second.victims
    return victims is not None and 2 * victims.slower_than.get(f"{limit_ms:.0f}", 0) > victims.operations


def _bad_load_newest_first(history: TrialHistory) -> Iterator[tuple[float, str]]:
    limit_ms, load = slow_threshold_ms(history), history.events_since_incident(LoadEvent)
    is_repairable = Resolution.REPAIRED in history.criteria.closings

    def is_bad(second: LoadEvent) -> bool:
        return is_bad_second(history, second, limit_ms) or (is_repairable and _has_slow_victims(second, limit_ms))

    for index in reversed(range(len(load))):
        if load[index].failed or _is_sustained(load, index, is_bad, SMOOTHING_RADIUS_S):
            yield load[index].at, _describe_bad_second(load[index], limit_ms)


def _bad_health_newest_first(history: TrialHistory) -> Iterator[tuple[float, str]]:
    health = history.events_since_incident(HealthEvent) if history.criteria.goal.ready else []
    for index in reversed(range(len(health))):
        if _is_sustained(health, index, lambda event: not event.is_ready, 1):  # observations can be seconds apart
            yield health[index].at, "health checks were failing"


def bad_seconds(history: TrialHistory) -> list[tuple[float, str]]:
    """Return (time, description) for each second of degraded service since the incident began, in time order."""
    return sorted((*_bad_load_newest_first(history), *_bad_health_newest_first(history)))


def bad_client_seconds(history: TrialHistory) -> list[float]:
    """Return the times of the seconds in which requests missed the objective, in time order."""
    return sorted(at for at, _ in _bad_load_newest_first(history))


def _describe_bad_second(second: LoadEvent, limit_ms: float) -> str:
    if second.failed:
        return "requests were failing"
    return f"requests were taking more than {limit_ms:.0f} ms" if second.operations else "no requests were completing"


def was_healthy(history: TrialHistory, at: float, stalls: int = SMOOTHING_RADIUS_S + 1) -> bool:
    """True if the cluster was healthy during the `SETTLED_S` seconds before time `at`.

    Any failed request makes the result False. Up to `stalls` brief stalls are tolerated, where a stall is a second
    without completed requests or an observation with failing health checks.
    """
    before = [event for event in history.tape if at - SETTLED_S < event.at < at]
    load, health = events_of_type(before, LoadEvent), events_of_type(before, HealthEvent)
    found = sum(not second.operations for second in load) + sum(not event.is_ready for event in health)
    return found <= stalls and not any(second.failed for second in load)


def restored_at(history: TrialHistory) -> float | None:
    """Return the time at which the service was restored for good, or None if it was not."""
    reached = history.states.satisfied_since(history.criteria.goal.state)
    if history.incident_started_at is None or reached is None:
        return None
    latest = (*islice(_bad_load_newest_first(history), 1), *islice(_bad_health_newest_first(history), 1))
    last_bad = max((at for at, _ in latest), default=None)
    kinds = (LoadEvent, HealthEvent) if history.criteria.goal.ready else (LoadEvent,)
    after = [
        [event.at for event in history.events_since_incident(kind) if last_bad is None or event.at > last_bad]
        for kind in kinds
    ]
    if not all(after):
        return None
    return max(reached, history.incident_started_at if last_bad is None else min(times[0] for times in after))


def failure_reasons(history: TrialHistory, end: float) -> list[str]:
    """Return the reasons why the mitigation score fails."""
    at, limits, most = restored_at(history), history.limits, history.criteria.objective.most_failed
    found = []
    if at is None:
        found.append(explain_not_restored(history))
    elif (took_s := at - (history.incident_started_at or 0.0)) > limits.restore_s:
        found.append(f"Restoring the service took {took_s:.1f} s, but the limit is {limits.restore_s:g} s.")
    elif end - at < limits.stays_s:
        # Round down, so that a duration just short of the requirement is not printed as equal to it.
        held_s = math.floor(10 * (end - at)) / 10
        found.append(f"The service stayed restored for only {held_s:g} s of the required {limits.stays_s:g} s.")
    always = history.criteria.goal.always
    if breach := history.states.first_breach(always, history.incident_started_at or 0.0):
        found.append(as_sentence(describe_breach(*breach, always[breach[1]])))
    failed = sum(second.failed for second in history.events_since_incident(LoadEvent))
    if most is not None and failed > most:
        allowed = f"at most {most}" if most else "no failures"
        found.append(f"{failed:.0f} request{'s' * (failed != 1)} failed, but this drill allows {allowed}.")
    return found


def explain_not_restored(history: TrialHistory) -> str:
    if missed := describe_unmet(history.states.last, history.criteria.goal.state):
        return " ".join(map(as_sentence, missed))
    symptom = next((why for _, why in reversed(bad_seconds(history))), "the load generator reported no results")
    return f"The service was not restored: {symptom}."
