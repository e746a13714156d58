"""Incidents in which a member's process is down, and can run again on its host with its data."""

from __future__ import annotations

from dataclasses import replace

from drillyard.drills.rulesets.shift.clusters import CACHE, PD_MEMBERS
from drillyard.drills.rulesets.shift.events import wording
from drillyard.drills.rulesets.shift.events.parts import (
    DOWN,
    PD_LEADER,
    Claim,
    ShiftEvent,
    Slot,
    back_in_service,
    claim_file,
    event_kind,
    phase,
    setting_keys,
    step,
)
from drillyard.drills.rulesets.shift.events.wrong_settings import (
    STALE_FILE,
    add_stale_value,
    draw_invalid_setting,
    usual_values,
)
from drillyard.drills.rulesets.shift.rules import BAD_SCHEDULING
from drillyard.drills.spec.drill import PlannedFault, ScriptStep
from drillyard.model.drill_expectations import AllowedChanges, EventCriteria, TrueCause
from drillyard.model.state import keys

EVICTION_LEFT = "a script leaves its eviction behind"
_KILLED = "Its host shows an exit by SIGKILL, so start it again."
_STOPPED = "Its host shows that someone stopped it, and no work was announced. Start it again."
_PORT_TAKEN = "Its host shows the other listener. Kill that process, then start the member."


def _process_down(slot: Slot, member: str, cause: str, title: str, repair: str) -> EventCriteria:
    goal = {keys.MEMBER.of(member): "running"}
    return EventCriteria(
        title=title,
        starts_s=slot.at,
        due_s=slot.due_s,
        cause=TrueCause((cause,), (member,)),
        goal=goal,
        requirements=(slot.by_deadline(slot.due_s, f"{member} was not running again", goal),),
        allowed=AllowedChanges((f"stop {member}",), scope=(f"end-process {member}",) * (cause == "port-taken")),
        allowance_s=slot.allowance_s(80, store_bad_s=30 if member in slot.cluster.zones else 0),
        explanation=repair,
    )


def _also_require(slot: Slot, criteria: EventCriteria, failure: str, state: dict[str, str]) -> EventCriteria:
    """Require and allow a change to the store's settings."""
    return replace(
        criteria,
        requirements=(*criteria.requirements, slot.by_deadline(criteria.due_s, failure, state)),
        allowed=replace(criteria.allowed, may_stay=(*criteria.allowed.may_stay, *state)),
    )


def _store_down(slot: Slot, criteria: EventCriteria, *parts: PlannedFault | ScriptStep, own: str = "") -> ShiftEvent:
    """`own` is the event's own complication. Without one, the store's file may have a stale value."""
    complication = own or slot.draw_complication(STALE_FILE)
    if complication == STALE_FILE:
        criteria, edit = add_stale_value(slot, slot.store, criteria)
        causes = dict.fromkeys((*(criteria.cause.causes if criteria.cause else ()), "bad-config"))
        criteria, parts = replace(criteria, cause=TrueCause(tuple(causes), (slot.store,))), (edit, *parts)
    down = Claim(DOWN, slot.at, criteria.due_s + 30, slot.zone)
    claims = *slot.claim_store(criteria.ends_s), claim_file(slot.store), down
    messages = wording.guess(slot, wording.ABOUT_A_DOWN_MEMBER, slot.store)
    return ShiftEvent(criteria, claims, (phase(slot.at, *parts),), messages, complications=(complication,))


@event_kind("store-killed")
def store_killed(slot: Slot) -> ShiftEvent:
    criteria = _process_down(slot, slot.store, "killed", f"{slot.store} is killed", _KILLED)
    return _store_down(slot, criteria, PlannedFault("kill", slot.store))


@event_kind("store-stopped")
def store_stopped(slot: Slot) -> ShiftEvent:
    store = slot.store
    criteria = _process_down(slot, store, "stopped", f"A script stops {store} and breaks off", _STOPPED)
    if not slot.draw_complication(EVICTION_LEFT):
        return _store_down(slot, criteria, step("stop", member=store))
    criteria = replace(
        criteria,
        cause=TrueCause(("stopped", BAD_SCHEDULING), (store,)),
        requirements=(*criteria.requirements, back_in_service(slot, slot.at + 60)),
        explanation=f"{_STOPPED} The script had evicted its leaders, so end that eviction too.",
    )
    steps = step("evict-leaders", member=store), ScriptStep(wait_s=3), step("stop", member=store)
    return _store_down(slot, criteria, *steps, own=EVICTION_LEFT)


@event_kind("store-frozen")
def store_frozen(slot: Slot) -> ShiftEvent:
    repair = "Its host shows that the process is suspended. Restart it."
    criteria = _process_down(slot, slot.store, "frozen", f"{slot.store}'s process is frozen", repair)
    criteria = replace(criteria, allowance_s=slot.allowance_s(110, store_bad_s=40))
    return _store_down(slot, criteria, PlannedFault("pause", slot.store))


@event_kind("port-taken")
def port_taken(slot: Slot) -> ShiftEvent:
    criteria = _process_down(slot, slot.store, "port-taken", f"Another process takes {slot.store}'s port", _PORT_TAKEN)
    return _store_down(slot, criteria, PlannedFault("take-port", slot.store))


@event_kind("bad-config")
def bad_config(slot: Slot) -> ShiftEvent:
    store, (setting, value) = slot.store, draw_invalid_setting(slot)
    repair = f"Its log names `{setting}`. Make that setting as it is on the other stores, then start the store."
    criteria = _process_down(slot, store, "bad-config", f"{store} is restarted with an invalid setting", repair)
    criteria = _also_require(slot, criteria, f"`{setting}` was not as usual", usual_values(slot, store, setting))
    edit = step("edit-config", member=store, setting=setting, value=value)
    return _store_down(slot, criteria, edit, step("restart", member=store))


@event_kind("out-of-memory")
def out_of_memory(slot: Slot) -> ShiftEvent:
    """The new limit is below what the cache holds, which is little if the cluster has only just started."""
    store, left_mb = slot.store, slot.chance.choice((192, 256) if slot.at < 120 else (448, 576, 704))
    repair = f"Its host shows the kill and the new limit. Set `{CACHE}` well below that limit, then start the store."
    criteria = _process_down(slot, store, "out-of-memory", f"{store}'s memory limit is lowered", repair)
    fits = dict.fromkeys(setting_keys(store, CACHE), f"not >= {left_mb + 1}MiB")
    criteria = _also_require(slot, criteria, "The block cache did not fit the memory limit", fits)
    criteria = replace(criteria, cause=TrueCause(("out-of-memory", "bad-config"), (store,)))  # the cache no longer fits
    event = _store_down(slot, criteria, PlannedFault("memory-limit", store, {"left_mb": left_mb}))
    return replace(event, claims=(*event.claims, Claim(store, slot.at - 120)))


def _follower_down(slot: Slot, cause: str, title: str, repair: str, fault: str) -> ShiftEvent:
    member = slot.chance.choice([name for name in PD_MEMBERS if name != slot.cluster.pd_leader])
    criteria = _process_down(slot, member, cause, title.format(member), repair)
    part = PlannedFault(fault, member) if fault else step("stop", member=member)
    claims = Claim("PD", slot.at, criteria.ends_s), Claim(PD_LEADER, 0, criteria.ends_s, shared_by="followers")
    messages = wording.guess(slot, wording.ABOUT_A_DOWN_MEMBER, member)
    return ShiftEvent(criteria, claims, (phase(slot.at, part),), messages)


@event_kind("pd-killed")
def pd_killed(slot: Slot) -> ShiftEvent:
    return _follower_down(slot, "killed", "{} is killed", _KILLED, "kill")


@event_kind("pd-stopped")
def pd_stopped(slot: Slot) -> ShiftEvent:
    return _follower_down(slot, "stopped", "A script stops {} and breaks off", _STOPPED, "")


@event_kind("pd-port-taken")
def pd_port_taken(slot: Slot) -> ShiftEvent:
    return _follower_down(slot, "port-taken", "Another process takes {}'s port", _PORT_TAKEN, "take-port")
