"""The error-budget score, from 0 to 1, which ranks the trials that pass."""

from __future__ import annotations

import math
from collections import Counter
from dataclasses import replace

from drillyard.drills.grading import mitigation
from drillyard.drills.grading.charges import Charges
from drillyard.drills.grading.history import TrialHistory
from drillyard.drills.grading.prices.bill import price_changes
from drillyard.model.drill_expectations import BUDGET_S, OPEN_INCIDENT_COST, OPEN_REQUEST_COST, REQUEST
from drillyard.model.state import keys
from drillyard.model.tape import AlertEvent, EndEvent, LoadEvent, ResolutionEvent


def score_of(charges: Charges) -> float:
    """Return the score of a trial that passed."""
    return round(BUDGET_S / (BUDGET_S + charges.excess_s), 4)


def compute_charges(history: TrialHistory) -> Charges:
    allowance_s = history.criteria.allowance_s or 0.0
    requests_s, goal_s = round(_charge_requests(history), 2), round(_charge_unmet_goal(history), 2)
    return Charges(requests_s, goal_s, allowance_s, tuple(price_changes(history)))


def _charge_requests(history: TrialHistory) -> float:
    limit_ms, finished_at = mitigation.slow_threshold_ms(history), _finished_at(history)
    # A job may go on failing until its owner acts, so it counts only while the operator is in charge.
    seconds = (
        _add_victims(second) if second.at <= finished_at else second
        for second in history.events_since_incident(LoadEvent)
    )
    bad = (second for second in seconds if mitigation.is_bad_second(history, second, limit_ms))
    return math.fsum(mitigation.bad_request_fraction(second, limit_ms) for second in bad)


def _finished_at(history: TrialHistory) -> float:
    if resolutions := history.events_since_incident(ResolutionEvent):
        return resolutions[0].at
    return next((end.exited_at for end in history.events(EndEvent) if end.exited_at is not None), math.inf)


def _add_victims(second: LoadEvent) -> LoadEvent:
    if (victims := second.victims) is None:
        return second
    return replace(
        second,
        operations=second.operations + victims.operations,
        failed=second.failed + victims.failed,
        slower_than=Counter(second.slower_than) + Counter(victims.slower_than),
    )


def _charge_unmet_goal(history: TrialHistory) -> float:
    goal = history.criteria.goal
    conditions = goal.state | ({keys.READY.key: "yes"} if goal.ready else {})
    times = [second.at for second in history.events_since_incident(LoadEvent)]
    is_request = any(alert.key == REQUEST for alert in history.events(AlertEvent))
    return history.states.count_unmet(conditions, times) * (OPEN_REQUEST_COST if is_request else OPEN_INCIDENT_COST)
