"""The alert about a store that is healthy."""

from __future__ import annotations

from drillyard.drills.rulesets.shift.drill import FalseAlert
from drillyard.drills.rulesets.shift.events import wording
from drillyard.drills.rulesets.shift.events.parts import Claim, ShiftEvent, Slot, event_kind
from drillyard.drills.rulesets.shift.rules import FALSE_ALARM, LOW_SPACE, MEMBER_DOWN, STORE_DISCONNECTED
from drillyard.model.drill_expectations import EventCriteria, TrueCause

# How long each alert's symptom takes to show if it is true.
DELAYS_S = {MEMBER_DOWN: (0, 6), STORE_DISCONNECTED: (10, 35), LOW_SPACE: (5, 60)}


@event_kind("false-alarm")
def false_alarm(slot: Slot) -> ShiftEvent:
    store, rule = slot.store, slot.chance.choice(list(DELAYS_S))
    since_s = slot.at + slot.chance.randint(*DELAYS_S[rule])
    due_s = since_s + slot.respond_s
    criteria = EventCriteria(
        title=f"A false alarm about {store}",
        starts_s=since_s,
        due_s=due_s,
        cause=TrueCause((FALSE_ALARM,), (store,)),
        explanation="The store has been running all along, has space, and PD hears from it. Leave it alone.",
    )
    return ShiftEvent(
        criteria,
        (Claim(store, slot.at, due_s + 30),),
        messages=() if rule == LOW_SPACE else wording.guess(slot, wording.ABOUT_A_DOWN_MEMBER, store),
        false_alerts=(FalseAlert(f"{rule}/{store}", since_s, due_s),),
    )
