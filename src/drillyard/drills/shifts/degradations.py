"""Incidents in which a store serves clients badly for a while. Its leaders must be evicted, and later allowed back."""

from __future__ import annotations

from dataclasses import replace

from drillyard.drills.shifts.events import (
    HANDOVER_S,
    IMPAIRED,
    Claim,
    ShiftEvent,
    Slot,
    back_in_service,
    by_deadline,
    phase,
    step,
)
from drillyard.drills.spec.drill import Message, PlannedFault
from drillyard.model.drill_expectations import AllowedChanges, EventCriteria, Requirement, TrueCause
from drillyard.model.shift_rules import RESPOND_WITHIN_S

TRIAL_RETURN_S = 60  # how long leaders may return to a faulty store, so that the operator can try it out


def _stays_evicted(store: str, since_s: int, healed_at: int) -> Requirement:
    failure = f"{store} led regions while it was still faulty."
    return Requirement(failure, {f"leaders.{store}": "0"}, since_s, healed_at, TRIAL_RETURN_S)


def _news(slot: Slot, team: str, healed_at: int) -> tuple[Message, ...]:
    """Announce the end of the fault. With a complication, the announcement comes too early or not at all."""
    text = f"{team}: we had a problem that affected {slot.store}. It should be fixed now."
    if not slot.is_complicated():
        return (Message(healed_at + 10, text, (slot.store,)),)
    return (Message(healed_at - 150, text, (slot.store,)),) if slot.chance.random() < 0.5 else ()


def _degradation(slot: Slot, fault: PlannedFault, cause: str, title: str, evidence: str) -> ShiftEvent:
    store, due_s, healed_at = slot.store, slot.at + RESPOND_WITHIN_S, slot.later(420, 540)
    goal = {f"leaders.{store}": "0"}
    criteria = EventCriteria(
        title=title,
        starts_s=slot.at,
        due_s=due_s,
        cause=TrueCause((cause,), (store,)),
        goal=goal,
        goal_until_s=healed_at,
        requirements=(
            by_deadline(due_s, f"{store}'s leaders were not moved away", goal),
            _stays_evicted(store, due_s, healed_at),
            back_in_service(store, healed_at),
        ),
        allowed=AllowedChanges((f"evict {store}",)),
        allowance_s=9.0,
        explanation=f"{evidence} Evict the store's leaders, and end the eviction once that has stopped.",
    )
    # Faults on the clients' links leave replication alone, but regions still need a zone that can lead them.
    resource = "client links" if fault.options.get("peer") == "clients" else IMPAIRED
    claims = (*slot.claim_store(criteria.ends_s), Claim(resource, slot.at, healed_at, slot.zone))
    messages = _news(slot, "Storage" if cause == "slow-disk" else "Network", healed_at)
    return ShiftEvent(criteria, claims, (phase(slot.at, replace(fault, for_s=healed_at - slot.at)),), messages)


def slow_disk(slot: Slot) -> ShiftEvent:
    fault = PlannedFault("slow-disk", slot.store, {"delay_ms": slot.chance.randrange(350, 700)})
    evidence = "`tikv_raftstore_append_log_duration_seconds` is high only there."
    return _degradation(slot, fault, "slow-disk", f"{slot.store}'s disk is slow", evidence)


def slow_links(slot: Slot) -> ShiftEvent:
    peer = slot.chance.choice(("members", "clients"))
    options = {"peer": peer, "delay_ms": slot.chance.randrange(280, 400), "jitter_ms": 100}
    title, fault = f"{slot.store}'s links to the {peer} are slow", PlannedFault("latency", slot.store, options)
    return _degradation(slot, fault, "link-slow", title, "`ping` shows the latency.")


def clients_cut(slot: Slot) -> ShiftEvent:
    fault, title = PlannedFault("cut", slot.store, {"peer": "clients"}), f"Clients cannot reach {slot.store}"
    return _degradation(slot, fault, "link-cut", title, "`ping` gets no answer from the clients.")


def inherited_eviction(slot: Slot) -> ShiftEvent:
    """The previous shift evicted a store's leaders. Its note may be wrong about whether the disk is still slow."""
    slot = replace(slot, at=HANDOVER_S - 40)
    store, is_still_slow = slot.store, slot.chance.random() < 0.5
    healed_at = slot.later(360, 600) if is_still_slow else HANDOVER_S + 10
    opinion = "It was still slow when I last looked." if is_still_slow != slot.is_complicated() else "It seemed better."
    criteria = EventCriteria(
        title=f"{store}'s leaders were evicted before the shift",
        starts_s=slot.at,
        due_s=healed_at,
        requirements=(_stays_evicted(store, HANDOVER_S, healed_at), back_in_service(store, healed_at)),
        allowed=AllowedChanges((f"evict {store}",)),
        explanation="End the eviction once `tikv_raftstore_append_log_duration_seconds` is back to normal.",
    )
    fault = PlannedFault("slow-disk", store, {"delay_ms": 450}, healed_at - slot.at - 10 if is_still_slow else 15)
    note = f"Handover: I evicted the leaders from {store} because its disk was slow. {opinion}"
    return ShiftEvent(
        criteria,
        (*slot.claim_store(criteria.ends_s), Claim(IMPAIRED, slot.at, healed_at, slot.zone)),
        (phase(slot.at, step("evict-leaders", member=store)), phase(slot.at + 10, fault)),
        (Message(HANDOVER_S, note, (store,)),),
    )
