"""Estimate what a prompt person can score, under rules whose allowances were measured with scripts."""

from __future__ import annotations

from drillyard.drills.grading import Charges
from drillyard.drills.grading.history import TrialHistory
from drillyard.drills.grading.score import compute_charges, score_of
from drillyard.model.drill_expectations import OPEN_INCIDENT_COST
from drillyard.model.tape import AlertEvent, ResolutionEvent

DELAYS_MIN = 1, 3  # how much longer than a script a prompt person is assumed to take
MIN_MEASURED_S = 4.0


def measure_cost_per_second(history: TrialHistory) -> float | None:
    """Return what each second cost before the operator responded, or None if that time was too short to tell.

    Only the second half counts, because the failover at an incident's start costs the same however fast one is.
    """
    if (alert := history.first_event(AlertEvent)) is None:
        return None
    responses = (
        *(action.began for action in history.mutating_actions if action.is_done),
        *(resolution.at for resolution in history.events(ResolutionEvent)),
    )
    responded_at = min(responses, default=history.tape[-1].at)
    if responded_at - alert.at < MIN_MEASURED_S:
        return None
    seconds = round((responded_at - alert.at) / 2)  # whole seconds, as the load is recorded
    before, after = (compute_charges(history.until(at)).cost_s for at in (responded_at - seconds, responded_at))
    return max(0.0, after - before) / seconds


def describe_estimate(cost_per_second: float | None) -> str:
    """Say what a prompt person can expect. Without a measured cost, only the time taken is counted."""
    assumption = f"This estimate assumes {DELAYS_MIN[0]} to {DELAYS_MIN[1]} minutes more than a script takes"
    if cost_per_second is None:
        scores = f"{format_score_range(OPEN_INCIDENT_COST)}, and less if clients are affected meanwhile"
        return f"A prompt person can expect a score of about {scores}. {assumption} for each incident."
    return (
        f"A prompt person can expect a score of about {format_score_range(cost_per_second)}. {assumption}. "
        f"Until you responded, each minute cost {60 * cost_per_second:.1f} s of the error budget."
    )


def format_score_range(cost_per_second: float) -> str:
    """Return the scores of a flawless response that is late by the assumed delays, such as "0.77 to 0.91"."""
    scores = (score_of(Charges(60 * minutes * cost_per_second, 0.0, 0.0)) for minutes in reversed(DELAYS_MIN))
    return " to ".join(dict.fromkeys(f"{score:.2f}" for score in scores))
