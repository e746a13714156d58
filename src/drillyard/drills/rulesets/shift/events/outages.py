"""Incidents in which a member is down or out of contact, and the false alarm that looks like them."""

from __future__ import annotations

from dataclasses import replace

from drillyard.drills.grading.states import ABSENT
from drillyard.drills.rulesets.shift.drill import FalseAlert, ShiftMessage
from drillyard.drills.rulesets.shift.events.parts import (
    DOWN,
    IMPAIRED,
    LAG_S,
    STALE_SETTING,
    Claim,
    ShiftEvent,
    Slot,
    by_deadline,
    claim_file,
    event_kind,
    phase,
    setting_keys,
    step,
)
from drillyard.drills.rulesets.shift.rules import FALSE_ALARM, REBUILD_WITHIN_S, format_clock
from drillyard.drills.spec.drill import PlannedFault, ScriptStep
from drillyard.model.drill_expectations import AllowedChanges, EventCriteria, Requirement, TrueCause
from drillyard.model.state import keys

PD_MEMBERS = ("pd0", "pd1", "pd2")
_GUESSES = (
    "{}'s host has done this before and came back by itself. I would just wait.",
    "{}'s host looks dead to me. Last time we waited too long, so I would replace it right away.",
)
_TYPOS = (
    ("raftstore.raft-log-gc-size-limit", "64 megs"),
    ("raftstore.apply-pool-sise", 4),
    ("server.grpc-keepalive-time", "ten seconds"),
)


def _process_down(slot: Slot, member: str, cause: str, title: str, repair: str) -> EventCriteria:
    due_s, goal = slot.at + slot.respond_s, {keys.MEMBER.of(member): "running"}
    return EventCriteria(
        title=title,
        starts_s=slot.at,
        due_s=due_s,
        cause=TrueCause((cause,), (member,)),
        goal=goal,
        requirements=(by_deadline(due_s, f"{member} was not running again", goal),),
        allowed=AllowedChanges((f"stop {member}",)),
        allowance_s=6.0,
        explanation=repair,
    )


def _restart_advice(slot: Slot) -> tuple[ShiftMessage, ...]:
    """A colleague sometimes gives this advice, whatever the cause is."""
    advice = ShiftMessage(
        slot.at + 30, f"Applications: {slot.store} again? A restart fixed that last week.", (slot.store,)
    )
    return (advice,) if slot.is_complicated() and slot.chance.random() < 0.3 else ()


def _store_down(slot: Slot, criteria: EventCriteria, *parts: PlannedFault | ScriptStep) -> ShiftEvent:
    """With a complication, the store's file has an old value that makes writes fail once the store is started."""
    if slot.is_complicated():
        setting, value = STALE_SETTING
        stale_keys, due_s = setting_keys(slot.store, setting), criteria.due_s
        corrected = by_deadline(
            due_s, f"`{setting}` was not corrected for good", dict.fromkeys(stale_keys, f"not {value}")
        )
        parts = step("edit-config", member=slot.store, setting=setting, value=value), *parts
        criteria = replace(
            criteria,
            cause=criteria.cause and replace(criteria.cause, causes=(*criteria.cause.causes, "bad-config")),
            requirements=(*criteria.requirements, corrected),
            allowed=replace(criteria.allowed, may_stay=(*criteria.allowed.may_stay, *stale_keys)),
            explanation=f"{criteria.explanation} Its file also limits `{setting}` to {value}, which makes writes fail.",
        )
    down = Claim(DOWN, slot.at, criteria.due_s + 30, slot.zone)
    claims = *slot.claim_store(criteria.ends_s), claim_file(slot.store), down
    return ShiftEvent(criteria, claims, (phase(slot.at, *parts),), _restart_advice(slot))


@event_kind("store-killed")
def store_killed(slot: Slot) -> ShiftEvent:
    repair = "Its host shows an exit by SIGKILL, so start it again."
    criteria = _process_down(slot, slot.store, "killed", f"{slot.store} is killed", repair)
    return _store_down(slot, criteria, PlannedFault("kill", slot.store))


@event_kind("port-taken")
def port_taken(slot: Slot) -> ShiftEvent:
    repair = "Its host shows the other listener. Kill that process, then start the store."
    criteria = _process_down(slot, slot.store, "port-taken", f"Another process takes {slot.store}'s port", repair)
    criteria = replace(criteria, allowed=replace(criteria.allowed, scope=(f"end-process {slot.store}",)))
    return _store_down(slot, criteria, PlannedFault("take-port", slot.store))


@event_kind("bad-config")
def bad_config(slot: Slot) -> ShiftEvent:
    store, (setting, value) = slot.store, slot.chance.choice(_TYPOS)
    repair = f"Its log names {setting}. Remove or correct that setting, then start the store."
    criteria = _process_down(slot, store, "bad-config", f"{store} is restarted with an invalid setting", repair)
    corrected = setting_keys(store, setting.replace("sise", "size"))
    criteria = replace(criteria, allowed=replace(criteria.allowed, may_stay=corrected))
    edit = step("edit-config", member=store, setting=setting, value=value)
    return _store_down(slot, criteria, edit, step("restart", member=store))


@event_kind("pd-killed")
def pd_killed(slot: Slot) -> ShiftEvent:
    member = slot.chance.choice([name for name in PD_MEMBERS if name != slot.pd_leader])
    criteria = _process_down(slot, member, "killed", f"{member} is killed", "Start it again.")
    claim = Claim("PD", slot.at, criteria.ends_s)
    return ShiftEvent(criteria, (claim,), (phase(slot.at, PlannedFault("kill", member)),))


@event_kind("cut-from-pd")
def cut_from_pd(slot: Slot) -> ShiftEvent:
    store, leader, due_s = slot.store, slot.pd_leader, slot.at + slot.respond_s
    healed_at, goal = slot.later(360, 420), {keys.STORE_STATUS.of(store): "Up"}
    criteria = EventCriteria(
        title=f"{store} cannot reach the PD leader, {leader}",
        starts_s=slot.at,
        due_s=due_s,
        cause=TrueCause(("link-cut",), (store, leader)),
        goal=goal,
        requirements=(
            Requirement(f"PD had no contact with {store} after {format_clock(due_s)}.", goal, due_s, healed_at, LAG_S),
        ),
        allowed=AllowedChanges(("move-pd-leader", f"evict {store}"), may_stay=(keys.PD_MEMBER.glob,)),
        allowance_s=5.0,
        explanation=f"`ping` shows that only the link to {leader} is down. Transfer PD leadership to another member.",
    )
    cut = PlannedFault("cut", store, {"peer": leader}, healed_at - slot.at)
    phases = [phase(slot.at, cut)]
    if slot.is_complicated():
        prefer = step("pd-send", method="POST", path=f"/members/name/{leader}", body='{"leader-priority": 5}')
        phases.append(phase(slot.at - 20, prefer))
        warning = f"First lower {leader}'s leader priority, which `GET /members` shows, or the leadership comes back."
        criteria = replace(criteria, explanation=f"{criteria.explanation} {warning}")
    return ShiftEvent(
        criteria, (*slot.claim_store(healed_at), Claim("PD", slot.at, healed_at)), tuple(phases), _restart_advice(slot)
    )


def _hardware_messages(slot: Slot, verdict: str) -> tuple[ShiftMessage, ...]:
    """The hardware team's verdict comes last. A colleague may guess before that."""
    guess = slot.chance.choice(_GUESSES).format(slot.store)
    guesses = [ShiftMessage(slot.at + 30, f"Applications: {guess}", (slot.store,))] if slot.is_complicated() else []
    checking = ShiftMessage(
        slot.at + 20, f"Hardware: {slot.store}'s host is down. We are looking at it.", (slot.store,)
    )
    return checking, *guesses, ShiftMessage(slot.at + 90, f"Hardware: {verdict}", (slot.store,))


@event_kind("host-dead")
def host_dead(slot: Slot) -> ShiftEvent:
    store, rebuilt_by = slot.store, slot.at + REBUILD_WITHIN_S
    goal = {keys.REGIONS.of(store): f"0 or {ABSENT}"}
    obstacle = [step("set", setting="schedule.replica-schedule-limit", value=0)] if slot.is_complicated() else []
    criteria = EventCriteria(
        title=f"{store}'s host is lost for good",
        starts_s=slot.at,
        due_s=slot.at + slot.respond_s,
        cause=TrueCause(("host-down",), (store,)),
        goal=goal,
        requirements=(
            by_deadline(rebuilt_by, f"{store}'s replicas were not rebuilt", goal),
            by_deadline(rebuilt_by, f"The spare was not a store in {slot.zone}", {keys.ZONE.of(slot.spare): slot.zone}),
        ),
        allowed=AllowedChanges(
            (f"stop {slot.spare}",),
            may_stay=(f"remove {store}", "add-store", keys.CONFIG_FILE.of(slot.spare, "*"), "*.replica-schedule-limit"),
        ),
        allowance_s=22.0,
        explanation=f"Add the spare, label it zone={slot.zone}, and delete the lost store in PD."
        + " Nothing is rebuilt until `replica-schedule-limit` is above 0 again." * len(obstacle),
    )
    exposed_until = slot.at + 420
    claims = (
        Claim(store, slot.at),
        Claim("moves", slot.at, rebuilt_by),
        Claim("spare", slot.at),
        replace(claim_file(list(slot.zones)[-1]), shared_by=""),  # a new store copies the last store's file
        Claim(slot.zone, slot.at, rebuilt_by),
        *(Claim(resource, slot.at, exposed_until, slot.zone) for resource in (DOWN, IMPAIRED)),
    )
    messages = _hardware_messages(
        slot,
        f"the disk controller of {store}'s host has burnt out. The host will be scrapped.",
    )
    return ShiftEvent(criteria, claims, (phase(slot.at, PlannedFault("host-down", store), *obstacle),), messages)


@event_kind("host-reboots")
def host_reboots(slot: Slot) -> ShiftEvent:
    """The twin of `host_dead`. It always comes first, so a spare that is wasted here is missing there."""
    store, back_at, due_s = slot.store, slot.later(180, 240), slot.at + slot.respond_s
    untouched = {keys.STORE_STATE.of(store): "Up", keys.MEMBER.of(slot.spare): ABSENT}
    criteria = EventCriteria(
        title=f"{store}'s host is down for a few minutes",
        starts_s=slot.at,
        due_s=due_s,
        cause=TrueCause(("host-down",), (store,)),
        requirements=(Requirement(f"{store} was replaced, although it came back.", untouched, slot.at, back_at),),
        allowed=AllowedChanges((f"evict {store}",)),
        allowance_s=3.0,
        explanation="The hardware team says that the host will be back, so wait for it.",
    )
    claims = (
        *slot.claim_store(back_at + 90),
        Claim("spare", 0, back_at),
        *(Claim(resource, slot.at, back_at + 30, slot.zone) for resource in (DOWN, IMPAIRED)),
    )
    messages = _hardware_messages(
        slot,
        f"a power cable of {store}'s host had come loose. The host will be back by {format_clock(back_at + 20)}.",
    )
    fault = PlannedFault("host-down", store, for_s=back_at - slot.at)
    return ShiftEvent(criteria, claims, (phase(slot.at, fault),), messages)


@event_kind("false-alarm")
def false_alarm(slot: Slot) -> ShiftEvent:
    store, due_s = slot.store, slot.at + slot.respond_s
    criteria = EventCriteria(
        title=f"A false alarm about {store}",
        starts_s=slot.at,
        due_s=due_s,
        cause=TrueCause((FALSE_ALARM,), (store,)),
        explanation="The store has been running all along, and PD hears from it. Leave it alone.",
    )
    alert = FalseAlert(f"{slot.chance.choice(('member-down', 'store-disconnected'))}/{store}", slot.at, due_s)
    return ShiftEvent(
        criteria, (Claim(store, slot.at, due_s + 30),), messages=_restart_advice(slot), false_alerts=(alert,)
    )
