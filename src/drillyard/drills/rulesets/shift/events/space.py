"""The incident in which files fill a store's disk."""

from __future__ import annotations

from drillyard.drills.rulesets.shift.clusters import CAPACITY
from drillyard.drills.rulesets.shift.events.parts import Claim, ShiftEvent, Slot, event_kind, phase
from drillyard.drills.rulesets.shift.rules import MIN_FREE_PERCENT
from drillyard.drills.spec.drill import PlannedFault
from drillyard.inputs.quantities import parse_bytes
from drillyard.model.drill_expectations import AllowedChanges, EventCriteria, TrueCause
from drillyard.model.state import keys

NOTICED_S = 80  # a store measures its disk once a minute, and then tells PD


def capacity_mb(slot: Slot) -> int:
    return parse_bytes(slot.cluster.settings[CAPACITY]) >> 20


@event_kind("old-logs")
def old_logs(slot: Slot) -> ShiftEvent:
    store, due_s = slot.store, slot.due_s + NOTICED_S
    goal = {keys.FREE_SPACE.of(store): f">= {MIN_FREE_PERCENT}"}
    criteria = EventCriteria(
        title=f"Old logs fill {store}'s disk",
        starts_s=slot.at,
        due_s=due_s,
        settles_s=slot.at + NOTICED_S,
        cause=TrueCause(("low-space",), (store,)),
        goal=goal,
        requirements=(slot.by_deadline(due_s + NOTICED_S, "The disk did not have enough free space", goal),),
        allowed=AllowedChanges(scope=(f"delete-logs {store}",)),
        allowance_s=slot.allowance_s(130, store_bad_s=10),
        explanation="Its host lists many rotated logs. Delete them, but none of the store's data files.",
    )
    fault = PlannedFault("old-logs", store, {"left_mb": capacity_mb(slot) * slot.chance.randint(8, 16) // 100})
    claims = *slot.claim_store(criteria.ends_s), Claim(f"{store}'s disk", 0)
    return ShiftEvent(criteria, claims, (phase(slot.at, fault),))
