"""Find the true consequences of an incident. Naming one is not a wrong diagnosis, but never replaces the cause."""

from __future__ import annotations

from collections.abc import Iterator

from drillyard.drills.grading.history import TrialHistory
from drillyard.model.drill_expectations import TrueCause
from drillyard.model.state import keys
from drillyard.model.tape import (
    AlertEvent,
    HealthEvent,
    StateEvent,
)

_IMPLIED = {  # cause -> what follows from it for the same subjects
    "data-lost": ("duplicate-store-address",),
    "wrong-data-dir": ("duplicate-store-address",),
    "out-of-memory": ("killed",),
    "data-corrupted": ("crashed",),
    "host-down": ("killed",),
    "store-tombstone": ("stopped",),
    "paused": ("not-serving",),
    "slow-start": ("not-serving",),
    "pd-quota-full": ("pd-no-leader",),
    "pd-quorum-lost": ("pd-no-leader",),
    "leader-weight": ("balance-off",),
    "leaders-evicted": ("balance-off",),
}
_CAUSE_BY_STATUS = {"Disconnected": "store-disconnected", "Down": "store-down", "Offline": "store-offline"}


def find_consequences(history: TrialHistory) -> list[TrueCause]:
    found = (*_implied_by_causes(history), *_observed(history))
    return [TrueCause((cause,), may_name=subjects, is_optional=True) for cause, subjects in dict.fromkeys(found)]


def _implied_by_causes(history: TrialHistory) -> Iterator[tuple[str, tuple[str, ...]]]:
    for true in history.true_causes:
        for cause in true.causes[:1]:
            yield from ((implied, (*true.subjects, *true.may_name)) for implied in _IMPLIED.get(cause, ()))


def _observed(history: TrialHistory) -> Iterator[tuple[str, tuple[str, ...]]]:
    faulty = [subject for true in history.true_causes for subject in true.subjects]
    pds, stores = (tuple(name for name in faulty if name.startswith(role)) for role in ("pd", "tikv"))
    for health in history.events_since_incident(HealthEvent):
        if health.tikv_may_fail == -1 and len(stores) > 1:
            yield "region-quorum-lost", stores
        if health.pd_may_fail == -1:
            yield "pd-no-leader", pds
            yield from [("pd-quorum-lost", pds)] * (len(pds) > 1)
    for event in history.events_since_incident(StateEvent):
        for store in stores:
            if cause := _CAUSE_BY_STATUS.get(event.now.get(keys.STORE_STATUS.of(store), "")):
                yield cause, (store,)
        for member in (*pds, *stores):
            if event.now.get(keys.MEMBER.of(member)) == "exited":
                yield "not-serving", (member,)
    for alert in history.events(AlertEvent):  # repeating the alert's own words is not wrong
        if "store-down/" in alert.key:
            yield from (("not-serving", alert.members), ("store-down", alert.members))
