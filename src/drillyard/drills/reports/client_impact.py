"""Say for how long clients were down, partly failing or slow, and what that cost."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator

from drillyard.drills.grading import Charges, PriceCategory, mitigation
from drillyard.drills.grading.history import TrialHistory
from drillyard.model.plurals import join_words
from drillyard.model.tape import LoadEvent

_DOWN, _FAILING, _SLOW = "were down", "had some requests fail", "had slow requests"


def describe_client_impact(history: TrialHistory) -> str:
    """Each second that missed the objective counts once, under the worst thing that happened in it."""
    history = history.before_restart_check
    if not (seconds := history.events_since_incident(LoadEvent)):
        return "The clients' requests were not recorded."
    limit_ms = mitigation.slow_threshold_ms(history)
    counts = Counter(_worst_symptom(one) for one in seconds if mitigation.is_bad_second(history, one, limit_ms))
    labels = {_DOWN: _DOWN, _FAILING: _FAILING, _SLOW: f"{_SLOW} (over {limit_ms:.0f} ms)"}
    parts = [f"{label} for {counts[symptom]} s" for symptom, label in labels.items() if counts[symptom]]
    clients = f"{join_words(parts)}." if parts else "had no failed requests, and latency met the objective."
    jobs_s = sum(mitigation.is_bad_second(history, one, limit_ms) for one in _victim_seconds(seconds))
    if jobs_s:
        return f"An affected job had failed or slow requests for {jobs_s} s. Other clients {clients}"
    return f"Clients {clients}"


def _worst_symptom(second: LoadEvent) -> str:
    return _DOWN if not second.operations else _FAILING if second.failed else _SLOW


def _victim_seconds(seconds: list[LoadEvent]) -> Iterator[LoadEvent]:
    """Yield the requests of the jobs that suffer from the incident, for each second in which they made any."""
    for second in seconds:
        if (job := second.victims) and (job.operations or job.failed):
            yield LoadEvent(at=second.at, operations=job.operations, failed=job.failed, slower_than=job.slower_than)


def describe_cost(charges: Charges, response: str) -> str:
    """Compare the cost with that of a prompt `response`, such as "repair"."""
    terms = {"failed or slow requests": charges.requests_s, "the time taken": charges.goal_s}
    causes = " and ".join(name for name, seconds in terms.items() if seconds).capitalize()
    has_outages = any(item.category is PriceCategory.OUTAGE for item in charges.priced)
    rest = ", apart from the operator's own outages" if has_outages else ""
    cost = f"{causes} cost {format_seconds(charges.cost_s)} of the error budget{rest}." if causes else ""
    prompt = f" A prompt {response} costs up to {format_seconds(charges.allowance_s)}."
    return cost + prompt if cost and charges.allowance_s else cost


def format_seconds(seconds: float) -> str:
    """Format an amount of the error budget without trailing zeros, such as "32 s" or "0.25 s"."""
    return f"{seconds:.2f}".rstrip("0").rstrip(".") + " s"
