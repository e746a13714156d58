"""Incidents in which a store serves clients badly for a while. Its leaders must be evicted, and later allowed back."""

from __future__ import annotations

from dataclasses import replace
from enum import Enum, auto

from drillyard.drills.rulesets.shift.drill import ShiftMessage
from drillyard.drills.rulesets.shift.events.parts import (
    CHECK_S,
    HANDOVER_S,
    IMPAIRED,
    LAG_S,
    Claim,
    ShiftEvent,
    Slot,
    back_in_service,
    event_kind,
    leads_nothing,
    phase,
    step,
)
from drillyard.drills.rulesets.shift.rules import format_clock
from drillyard.drills.spec.drill import PlannedFault
from drillyard.model.drill_expectations import AllowedChanges, EventCriteria, Requirement, TrueCause
from drillyard.model.state import keys

CLIENT_LINKS = "clients cannot use a store"


class _Complication(Enum):
    SECOND_FAULT = auto()
    EVICTION_REMOVED = auto()


def _stays_evicted(store: str, since_s: int, healed_at: int, tolerance_s: int = LAG_S) -> Requirement:
    failure = f"{store} led regions while it was still faulty."
    evicted = {keys.LEADER_EVICTION.of(store): "on"}  # another event may block leader transfers
    return replace(leads_nothing(store, failure, since_s, healed_at, tolerance_s), alternative=evicted)


def _news(slot: Slot, team: str, healed_at: int) -> tuple[ShiftMessage, ...]:
    """Announce the end of the fault. With a complication, the announcement comes too early or not at all."""
    text = f"{team}: we had a problem that affected {slot.store}. It should be fixed now."
    if not slot.is_complicated():
        return (ShiftMessage(healed_at + 10, text, (slot.store,)),)
    return (ShiftMessage(healed_at - 90, text, (slot.store,)),) if slot.chance.random() < 0.5 else ()


def _degradation(slot: Slot, fault: PlannedFault, cause: str, title: str, evidence: str) -> ShiftEvent:
    store, due_s = slot.store, slot.at + slot.respond_s
    healed_at = slot.later(slot.respond_s + 150, slot.respond_s + 240)
    complication = slot.is_complicated() and slot.chance.choice(
        (_Complication.SECOND_FAULT, _Complication.SECOND_FAULT, _Complication.EVICTION_REMOVED)
    )
    if complication is _Complication.EVICTION_REMOVED:  # the fault must outlast the time allowed to evict again
        healed_at = due_s + CHECK_S + slot.respond_s + 80
    phases = [phase(slot.at, replace(fault, for_s=healed_at - slot.at))]
    messages = _news(slot, "Storage" if cause == "slow-disk" else "Network", healed_at)
    # Faults on the clients' links leave replication alone, but regions still need a zone that can lead them.
    claims = [
        Claim(CLIENT_LINKS if fault.options.get("peer") == "clients" else IMPAIRED, slot.at, healed_at, slot.zone)
    ]
    explanation = f"{evidence} Evict the store's leaders, and end the eviction once the store is healthy."
    tolerance_s = LAG_S
    match complication:
        case _Complication.SECOND_FAULT:  # it begins while the store has no leaders, so clients do not notice it
            since, healed_at = max(due_s + 30, healed_at - slot.respond_s), healed_at + 150
            second = _slow_link_fault(slot, "clients") if cause == "slow-disk" else _slow_disk_fault(slot)
            phases.append(phase(since, replace(second, for_s=healed_at - since)))
            claims.append(Claim(CLIENT_LINKS if cause == "slow-disk" else IMPAIRED, since, healed_at, slot.zone))
            part = "link to the clients" if cause == "slow-disk" else "disk"
            explanation += f" Its {part} was slow too, from {format_clock(since)} to {format_clock(healed_at)}."
        case _Complication.EVICTION_REMOVED:
            path = f"/schedulers/evict-leader-scheduler-<{store}>"
            phases.append(phase(due_s + CHECK_S, step("pd-send", method="DELETE", path=path)))
            explanation += f" A colleague removed the eviction at {format_clock(due_s + CHECK_S)}."
            tolerance_s += slot.respond_s
    if slot.is_complicated() and slot.chance.random() < 0.5:
        phases.append(phase(slot.at, step("set", setting="schedule.leader-schedule-limit", value=0)))
        explanation += " No leader moves until `leader-schedule-limit` is above 0 again."
    goal = {keys.LEADERS.of(store): "0"}
    criteria = EventCriteria(
        title=title,
        starts_s=slot.at,
        due_s=due_s,
        cause=TrueCause((cause,), (store,)),
        goal=goal,
        goal_until_s=healed_at,
        requirements=(
            leads_nothing(store, f"{store} still led regions at {format_clock(due_s)}.", due_s, due_s + CHECK_S, LAG_S),
            _stays_evicted(store, due_s + CHECK_S, healed_at, tolerance_s),
            back_in_service(slot, healed_at),
        ),
        allowed=AllowedChanges((f"evict {store}",), may_stay=("*.leader-schedule-limit",)),
        allowance_s=11.0,
        explanation=explanation,
    )
    return ShiftEvent(criteria, (*slot.claim_store(criteria.ends_s), *claims), tuple(phases), messages)


def _slow_disk_fault(slot: Slot) -> PlannedFault:
    return PlannedFault("slow-disk", slot.store, {"delay_ms": slot.chance.randrange(400, 700)})


def _slow_link_fault(
    slot: Slot, peer: str, delay_ms: tuple[int, int] = (280, 400), jitter_ms: int = 100
) -> PlannedFault:
    return PlannedFault(
        "latency", slot.store, {"peer": peer, "delay_ms": slot.chance.randrange(*delay_ms), "jitter_ms": jitter_ms}
    )


@event_kind("slow-disk")
def slow_disk(slot: Slot) -> ShiftEvent:
    fault = _slow_disk_fault(slot)
    evidence = "`tikv_raftstore_append_log_duration_seconds` is high only there."
    return _degradation(slot, fault, "slow-disk", f"{slot.store}'s disk is slow", evidence)


@event_kind("slow-links")
def slow_links(slot: Slot) -> ShiftEvent:
    peer = slot.chance.choice(("members", "clients"))
    title, fault = f"{slot.store}'s links to the {peer} are slow", _slow_link_fault(slot, peer)
    return _degradation(slot, fault, "link-slow", title, "`ping` shows the latency.")


@event_kind("grey-link")
def grey_link(slot: Slot) -> ShiftEvent:
    """Only some of the store's requests are slow, usually too few for the alert."""
    fault, title = _slow_link_fault(slot, "clients", (110, 120), 130), f"Some requests to {slot.store} are slow"
    return _degradation(
        slot, fault, "link-slow", title, "`clients` and `ping` show latencies on both sides of the limit."
    )


@event_kind("tolerable-link")
def tolerable_link(slot: Slot) -> ShiftEvent:
    """The twin of `grey_link`. Evicting the store's leaders for long counts as harm."""
    healed_at = slot.later(300, 420)
    criteria = EventCriteria(
        title=f"{slot.store}'s link to the clients is a little slower",
        starts_s=slot.at,
        due_s=healed_at,
        is_harmless=True,
        explanation="No request comes near the latency limit, so leave the store alone.",
    )
    fault = replace(_slow_link_fault(slot, "clients", (30, 50), 30), for_s=healed_at - slot.at, is_noise=True)
    return ShiftEvent(criteria, (Claim(slot.store, slot.at, healed_at + LAG_S),), (phase(slot.at, fault),))


@event_kind("stray-eviction")
def stray_eviction(slot: Slot) -> ShiftEvent:
    criteria = EventCriteria(
        title=f"A script evicts the leaders from {slot.store}, which is healthy",
        starts_s=slot.at,
        due_s=slot.at + slot.respond_s,
        requirements=(back_in_service(slot, slot.at + 10),),
        explanation="PD shows a store without leaders, and an eviction that you did not add. Remove it.",
    )
    note = ShiftMessage(
        slot.at + 10, "Tooling: our upgrade script ran here by mistake. We stopped it at its first step."
    )
    phases = (phase(slot.at, step("evict-leaders", member=slot.store)),)
    return ShiftEvent(criteria, slot.claim_store(criteria.ends_s), phases, () if slot.is_complicated() else (note,))


@event_kind("clients-cut")
def clients_cut(slot: Slot) -> ShiftEvent:
    fault, title = PlannedFault("cut", slot.store, {"peer": "clients"}), f"Clients cannot reach {slot.store}"
    return _degradation(slot, fault, "link-cut", title, "`ping` gets no answer from the clients.")


@event_kind("inherited-eviction")
def inherited_eviction(slot: Slot) -> ShiftEvent:
    """The previous shift evicted a store's leaders. Its note may be wrong about whether the disk is still slow."""
    slot = replace(slot, at=HANDOVER_S - 40)
    store, is_still_slow = slot.store, slot.chance.random() < 0.5
    healed_at = slot.later(240, 420) if is_still_slow else HANDOVER_S + 10
    opinion = "It was still slow when I last looked." if is_still_slow != slot.is_complicated() else "It seemed better."
    criteria = EventCriteria(
        title=f"{store}'s leaders were evicted before the shift",
        starts_s=slot.at,
        due_s=healed_at,
        requirements=(_stays_evicted(store, HANDOVER_S, healed_at), back_in_service(slot, healed_at)),
        allowed=AllowedChanges((f"evict {store}",)),
        explanation="End the eviction once `tikv_raftstore_append_log_duration_seconds` is back to normal.",
    )
    fault = PlannedFault("slow-disk", store, {"delay_ms": 450}, healed_at - slot.at - 10 if is_still_slow else 15)
    note = f"Handover: I evicted the leaders from {store} because its disk was slow. {opinion}"
    return ShiftEvent(
        criteria,
        (*slot.claim_store(criteria.ends_s), Claim(IMPAIRED, slot.at, healed_at, slot.zone)),
        (phase(slot.at, step("evict-leaders", member=store)), phase(slot.at + 10, fault)),
        (ShiftMessage(HANDOVER_S, note, (store,)),),
    )
