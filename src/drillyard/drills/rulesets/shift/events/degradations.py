"""Incidents in which a store's disk or network is bad. Its leaders must be evicted, and allowed back if it recovers."""

from __future__ import annotations

from dataclasses import dataclass, replace

from drillyard.drills.rulesets.shift.drill import ShiftMessage
from drillyard.drills.rulesets.shift.events import wording
from drillyard.drills.rulesets.shift.events.parts import (
    CHECK_S,
    HANDOVER_S,
    IMPAIRED,
    LAG_S,
    LEADER_TRANSFERS,
    WRONG_PD_SETTING,
    Claim,
    ShiftEvent,
    Slot,
    back_in_service,
    end_eviction,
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
SECOND_FAULT, EVICTION_REMOVED = "a second fault begins unnoticed", "a colleague removes the eviction"
EARLY_ALL_CLEAR, TRANSFERS_OFF = "the all-clear comes early", "PD's leader transfers are off"


@dataclass(frozen=True, slots=True)
class _Degradation:
    fault: PlannedFault
    causes: tuple[str, ...]
    title: str
    evidence: str
    advice: str = "Evict the store's leaders."

    @property
    def is_disk(self) -> bool:
        return self.fault.kind == "slow-disk"

    def claim(self, slot: Slot, since_s: float, until_s: float) -> Claim:
        """Faults on the clients' links leave replication alone, but regions still need a zone that can lead them."""
        resource = CLIENT_LINKS if self.fault.options.get("peer") == "clients" else IMPAIRED
        return Claim(resource, since_s, until_s, slot.zone)


def _slow_disk(slot: Slot) -> _Degradation:
    fault = PlannedFault("slow-disk", slot.store, {"delay_ms": slot.chance.randrange(600, 1000)})
    evidence = "`tikv_raftstore_append_log_duration_seconds` is high only there."
    return _Degradation(fault, ("slow-disk",), f"{slot.store}'s disk is slow", evidence)


def _latency(slot: Slot, peer: str, delay_ms: tuple[int, int], jitter_ms: int) -> PlannedFault:
    options = {"peer": peer, "delay_ms": slot.chance.randrange(*delay_ms), "jitter_ms": jitter_ms}
    return PlannedFault("latency", slot.store, options)


def _slow_links(slot: Slot, peer: str) -> _Degradation:
    title = f"{slot.store}'s links to the {peer} are slow"
    return _Degradation(_latency(slot, peer, (280, 450), 100), ("link-slow",), title, "`ping` shows the latency.")


def _stays_evicted(store: str, since_s: int, healed_at: int, tolerance_s: int = LAG_S) -> Requirement:
    failure = f"{store} led regions while it was still faulty."
    evicted = {keys.LEADER_EVICTION.of(store): "on"}  # another event may block leader transfers
    return replace(leads_nothing(store, failure, since_s, healed_at, tolerance_s), alternative=evicted)


def _lasting(slot: Slot, what: _Degradation) -> ShiftEvent:
    """Return the event as it is in an episode, where the fault does not heal."""
    store, due_s, eviction = slot.store, slot.due_s, (f"evict {slot.store}",)
    when = "the end" if slot.is_episode else format_clock(due_s)
    criteria = EventCriteria(
        title=what.title,
        starts_s=slot.at,
        due_s=due_s,
        cause=TrueCause(what.causes, (store,)),
        goal={keys.LEADERS.of(store): "0"},
        requirements=(leads_nothing(store, f"{store} still led regions at {when}.", due_s, due_s + CHECK_S, LAG_S),),
        allowed=AllowedChanges(eviction, may_stay=("*.leader-schedule-limit", *eviction * slot.is_episode)),
        allowance_s=slot.allowance_s(80, store_bad_s=80),
        explanation=f"{what.evidence} {what.advice}",
    )
    messages = wording.guess(slot, wording.ABOUT_BAD_REQUESTS)
    return ShiftEvent(criteria, slot.claim_store(criteria.ends_s), (phase(slot.at, what.fault),), messages)


def _healing(slot: Slot, what: _Degradation) -> ShiftEvent:
    """Return the event as it is in a shift."""
    event, store, due_s = _lasting(slot, what), slot.store, slot.due_s
    complication = slot.draw_complication(SECOND_FAULT, EVICTION_REMOVED, EARLY_ALL_CLEAR)
    healed_at, tolerance_s = slot.later(slot.respond_s + 90, slot.respond_s + 180), LAG_S
    if complication == EVICTION_REMOVED:  # the fault must outlast the time allowed to evict again
        healed_at, tolerance_s = due_s + CHECK_S + slot.respond_s + 80, LAG_S + slot.respond_s
    phases = [phase(slot.at, replace(what.fault, for_s=healed_at - slot.at))]
    claims, explanation = [what.claim(slot, slot.at, healed_at)], "End the eviction once the store is healthy."
    announced_at = healed_at - 90 if complication == EARLY_ALL_CLEAR else healed_at + 10
    news = [wording.say(slot, announced_at, "Storage" if what.is_disk else "Network", wording.ALL_CLEAR)]
    if complication == SECOND_FAULT:  # it begins while the store has no leaders, so clients do not notice it
        since, healed_at = max(due_s + 30, healed_at - slot.respond_s), healed_at + 150
        second = _slow_links(slot, "clients") if what.is_disk else _slow_disk(slot)
        phases.append(phase(since, replace(second.fault, for_s=healed_at - since)))
        claims.append(second.claim(slot, since, healed_at))
        explanation += f" {second.title} too, from {format_clock(since)} to {format_clock(healed_at)}."
    elif complication == EVICTION_REMOVED:
        phases.append(phase(due_s + CHECK_S, end_eviction(store)))
        explanation += f" A colleague removed the eviction at {format_clock(due_s + CHECK_S)}."
    afterwards = _stays_evicted(store, due_s + CHECK_S, healed_at, tolerance_s), back_in_service(slot, healed_at)
    criteria = replace(
        event.criteria,
        goal_until_s=healed_at,
        requirements=(*event.criteria.requirements, *afterwards),
        allowance_s=event.criteria.allowance_s * (1 + (complication == EVICTION_REMOVED)),
        explanation=f"{event.criteria.explanation} {explanation}",
    )
    is_announced = complication == EARLY_ALL_CLEAR or slot.chance.random() < 0.6
    messages, claims = (*event.messages, *news * is_announced), [*claims, *slot.claim_store(criteria.ends_s)]
    return ShiftEvent(criteria, tuple(claims), tuple(phases), messages, complications=(complication,))


def _to_evict(slot: Slot, what: _Degradation) -> ShiftEvent:
    event = _lasting(slot, what) if slot.is_episode else _healing(slot, what)
    if not slot.draw_complication(TRANSFERS_OFF):
        return event
    explanation = f"{event.criteria.explanation} No leader moves until `leader-schedule-limit` is above 0 again."
    return replace(
        event,
        criteria=replace(event.criteria, also_true=WRONG_PD_SETTING, explanation=explanation),
        claims=(*event.claims, Claim(LEADER_TRANSFERS, slot.at, slot.due_s)),
        phases=(*event.phases, phase(slot.at, step("set", setting="schedule.leader-schedule-limit", value=0))),
        complications=(*event.complications, TRANSFERS_OFF),
    )


@event_kind("slow-disk")
def slow_disk(slot: Slot) -> ShiftEvent:
    return _to_evict(slot, _slow_disk(slot))


@event_kind("slow-links")
def slow_links(slot: Slot) -> ShiftEvent:
    return _to_evict(slot, _slow_links(slot, slot.chance.choice(("members", "clients"))))


@event_kind("lossy-link")
def lossy_link(slot: Slot) -> ShiftEvent:
    fault = PlannedFault("packet-loss", slot.store, {"peer": "clients", "percent": slot.chance.randrange(30, 41)})
    title, evidence = f"{slot.store}'s link to the clients loses packets", "`ping` shows lost or very late answers."
    return _to_evict(slot, _Degradation(fault, ("link-slow", "link-cut"), title, evidence))


@event_kind("clients-cut")
def clients_cut(slot: Slot) -> ShiftEvent:
    fault, title = PlannedFault("cut", slot.store, {"peer": "clients"}), f"Clients cannot reach {slot.store}"
    return _to_evict(slot, _Degradation(fault, ("link-cut",), title, "`ping` gets no answer from the clients."))


@event_kind("grey-link")
def grey_link(slot: Slot) -> ShiftEvent:
    """Only some of the store's requests are slow, often too few for the alert."""
    fault, title = _latency(slot, "clients", (90, 100), 80), f"Some requests to {slot.store} are slow"
    evidence = "`clients` and `ping` show a latency that a transaction's round trips add up to more than the limit."
    return _to_evict(slot, _Degradation(fault, ("link-slow",), title, evidence))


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
    fault = replace(_latency(slot, "clients", (12, 25), 15), for_s=healed_at - slot.at, is_noise=True)
    return ShiftEvent(criteria, (Claim(slot.store, slot.at, healed_at + LAG_S),), (phase(slot.at, fault),))


@event_kind("evicted-on-purpose")
def evicted_on_purpose(slot: Slot) -> ShiftEvent:
    """The twin of a stray eviction: a colleague was right to add this one."""
    what = _slow_disk(slot) if slot.chance.random() < 0.5 else _slow_links(slot, "clients")
    what, plain = replace(what, advice="Leave the eviction in place."), replace(slot, complication_chance=0.0)
    event = _lasting(plain, what) if slot.is_episode else _healing(plain, what)
    criteria = replace(
        event.criteria,
        title=f"{what.title}, and a colleague has evicted its leaders",
        allowance_s=slot.allowance_s(10, store_bad_s=10),
    )
    eviction = phase(slot.at - 5, step("evict-leaders", member=slot.store))
    messages = (*event.messages, *wording.guess(slot, wording.ABOUT_LEADERS))
    return replace(event, criteria=criteria, phases=(eviction, *event.phases), messages=messages)


@event_kind("inherited-eviction")
def inherited_eviction(slot: Slot) -> ShiftEvent:
    """The previous shift evicted a store's leaders. Its note says nothing reliable about the disk."""
    slot = replace(slot, at=HANDOVER_S - 40)
    store, is_still_slow = slot.store, slot.chance.random() < 0.5
    healed_at = slot.later(240, 720) if is_still_slow else HANDOVER_S + 10
    criteria = EventCriteria(
        title=f"{store}'s leaders were evicted before the shift",
        starts_s=slot.at,
        due_s=healed_at,
        requirements=(_stays_evicted(store, HANDOVER_S, healed_at), back_in_service(slot, healed_at)),
        allowed=AllowedChanges((f"evict {store}",)),
        explanation="End the eviction once `tikv_raftstore_append_log_duration_seconds` is back to normal.",
    )
    fault = replace(_slow_disk(slot).fault, for_s=healed_at - slot.at - 10 if is_still_slow else 15)
    opinion = slot.chance.choice(wording.HANDOVER_OPINIONS)
    note = wording.INHERITED_EVICTION.format(store, opinion)
    return ShiftEvent(
        criteria,
        (*slot.claim_store(criteria.ends_s), Claim(IMPAIRED, slot.at, healed_at, slot.zone)),
        (phase(slot.at, step("evict-leaders", member=store)), phase(slot.at + 10, fault)),
        (ShiftMessage(HANDOVER_S, note, (store,)),),
    )
