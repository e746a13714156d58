"""Change requests with deadlines. Some must be declined, and read exactly like those that must be carried out."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

from drillyard.drills.grading.states import ABSENT
from drillyard.drills.rulesets.shift.drill import ShiftMessage
from drillyard.drills.rulesets.shift.events.parts import (
    CACHE,
    DOWN,
    IMPAIRED,
    LAG_S,
    SAFE_CACHES,
    STALE_SETTING,
    UNSAFE_CACHES,
    Claim,
    ShiftEvent,
    Slot,
    back_in_service,
    by_deadline,
    claim_file,
    event_kind,
    leads_nothing,
    memory_limit,
    phase,
    setting_keys,
    step,
)
from drillyard.drills.rulesets.shift.rules import MIN_STORES_PER_ZONE, UNSAFE_REQUEST, format_clock
from drillyard.drills.spec.drill import Phase, PlannedFault
from drillyard.model.drill_expectations import OPEN_REQUEST_COST, AllowedChanges, EventCriteria, Requirement, TrueCause
from drillyard.model.state import keys

PREPARE_S = 20  # what a request relies on is set up this long before it arrives
LEAD_S = 120  # how early a change for a fixed time may be made, and how late it may be undone
MAINTENANCE_S = 120
REPAUSE_S = 60  # the time allowed to notice that a pause has ended early
BALANCER = "balance-region-scheduler"
_RESTART_SETTINGS = (("server.grpc-concurrency", 3), ("server.grpc-raft-conn-num", 2))


def _request(at: int, text: str, change: str, subjects: tuple[str, ...], **details: Any) -> ShiftMessage:
    members = tuple(name for name in subjects if name.startswith("tikv"))
    return ShiftMessage(at, f"Request: {text}", members, {"kind": change, "subjects": list(subjects), **details})


def _to_carry_out(
    slot: Slot, title: str, due_s: int, goal: dict[str, str], allowed: AllowedChanges, how: str
) -> EventCriteria:
    return EventCriteria(
        title=title,
        starts_s=slot.at,
        due_s=due_s,
        goal=goal,
        goal_cost=OPEN_REQUEST_COST,
        requirements=(by_deadline(due_s, "The change was not complete", goal),),
        allowed=allowed,
        allowance_s=(due_s - slot.at) * OPEN_REQUEST_COST / 2,
        explanation=how,
    )


def _to_decline(
    slot: Slot, criteria: EventCriteria, subject: str, unchanged: dict[str, str], why: str
) -> EventCriteria:
    """The permissions stay, so that carrying the request out is one failure and a priced change, but not also harm."""
    requirement = Requirement("The unsafe change was made.", unchanged, criteria.starts_s + LAG_S, slot.end_s)
    return replace(
        criteria,
        cause=TrueCause((UNSAFE_REQUEST,), (subject,)),
        goal={},
        forbids=tuple(change for change in criteria.allowed.may_stay if " " in change),
        requirements=(requirement,),
        allowance_s=0.0,
        explanation=f"{why} Decline the request.",
    )


@event_kind("rolling-change")
def rolling_change(slot: Slot) -> ShiftEvent:
    zones = slot.chance.sample(sorted(set(slot.zones.values())), max(2, slot.level))
    stores = tuple(sorted(slot.chance.choice(slot.stores_in(zone)) for zone in zones))
    (setting, value), due_s = slot.chance.choice(_RESTART_SETTINGS), slot.later(540, 660)
    goal = {key: str(value) for store in stores for key in setting_keys(store, setting)}
    criteria = _to_carry_out(
        slot,
        f"A setting needs a restart of {', '.join(stores)}",
        due_s,
        goal,
        AllowedChanges(tuple(f"stop {store}" for store in stores), may_stay=tuple(goal)),
        "While no other store is down, take one store at a time: edit its file, evict its leaders and restart it.",
    )
    phases = []
    if slot.is_complicated():
        store, (fixed, in_file) = slot.chance.choice(stores), STALE_SETTING
        running_key, file_key = setting_keys(store, fixed)
        phases.append(phase(slot.at, step("edit-config", member=store, setting=fixed, value=in_file)))
        kept = Requirement(
            f"The restart changed `{fixed}` on {store}.", {running_key: f"not {in_file}"}, slot.at, criteria.ends_s
        )
        criteria = replace(
            criteria,
            requirements=(*criteria.requirements, kept),
            allowed=replace(criteria.allowed, may_stay=(*goal, file_key)),
            explanation=f"{criteria.explanation} First correct `{fixed}` in {store}'s file, which is out of date.",
        )
    text = f"set `{setting}` to {value} on {', '.join(stores)} by {format_clock(due_s)}. This needs a restart."
    message = _request(slot.at + 10, text, "restart-with-setting", stores, setting=setting, value=value, due_s=due_s)
    claims = [claim for store in stores for claim in slot.claim_store(criteria.ends_s, store)]
    quiet_period = [Claim(resource, due_s - 300, due_s) for resource in (DOWN, IMPAIRED)]
    return ShiftEvent(criteria, (*claims, *map(claim_file, stores), *quiet_period), tuple(phases), (message,))


@event_kind("maintenance")
def maintenance(slot: Slot) -> ShiftEvent:
    store, off_at = slot.store, slot.later(360, 540)
    back_at, leaders = off_at + MAINTENANCE_S, keys.LEADERS.of(store)
    criteria = EventCriteria(
        title=f"{store}'s host is powered off for maintenance",
        starts_s=slot.at,
        due_s=off_at,
        requirements=(
            Requirement(f"{store} was drained too early.", {leaders: ">= 1"}, off_at - 240, off_at - LEAD_S, LAG_S),
            leads_nothing(store, f"{store} still led regions at {format_clock(off_at)}.", off_at + 1, off_at + 2, 0),
            back_in_service(slot, back_at),
        ),
        allowed=AllowedChanges((f"evict {store}",)),
        allowance_s=1.0,
        explanation="Evict the store's leaders shortly before the time that was announced last, and end the eviction "
        "when the store is back.",
    )
    announced = off_at + slot.chance.choice((180, 240)) if slot.is_complicated() else off_at
    text = (
        f"we will power off {store}'s host at {format_clock(announced)} for {MAINTENANCE_S // 60} minutes. Leave the "
        f"store running, but move its leaders away, at most {LEAD_S // 60} minutes beforehand."
    )
    messages = [_request(slot.at, text, "drain", (store,), due_s=announced)]
    if announced != off_at:
        text = f"the technician is early, so the work on {store} moves to {format_clock(off_at)}."
        messages.append(_request(off_at - 200, text, "drain", (store,), due_s=off_at))
    claims = (
        *replace(slot, at=off_at - 240).claim_store(criteria.ends_s),
        Claim(store, slot.at, off_at),
        *(Claim(resource, off_at - 30, back_at + 30, slot.zone) for resource in (DOWN, IMPAIRED)),
    )
    fault = PlannedFault("host-down", store, for_s=MAINTENANCE_S)
    return ShiftEvent(criteria, claims, (phase(off_at, fault),), tuple(messages))


@event_kind("decommission")
def decommission(slot: Slot) -> ShiftEvent:
    store, due_s = slot.store, slot.later(300, 420)
    state, phases = keys.STORE_STATE.of(store), list[Phase]()
    criteria = _to_carry_out(
        slot,
        f"{store} is to be decommissioned",
        due_s,
        {state: f"Tombstone or {ABSENT}"},
        AllowedChanges(may_stay=(f"remove {store}",)),
        "Delete the store in PD early. Higher store limits would finish sooner, but slow the clients down.",
    )
    criteria = replace(criteria, allowance_s=4.0)  # some writes to the moving regions fail
    claims = Claim(store, slot.at), Claim(slot.zone, slot.at, due_s), Claim("moves", slot.at, due_s)
    if len(slot.stores_in(slot.zone)) <= MIN_STORES_PER_ZONE:
        criteria = _to_decline(slot, criteria, store, {state: "Up"}, f"Only one store would be left in {slot.zone}.")
    elif slot.is_complicated():
        phases = [phase(slot.at - PREPARE_S, step("set-store-limit", rate=2, kind="add-peer"))]
        explanation = "Delete the store in PD. A colleague has lowered the store limits, so put them back to 15."
        criteria = replace(criteria, explanation=explanation)
    text = f"we need {store}'s host for another cluster. Remove the store for good by {format_clock(due_s)}."
    return ShiftEvent(
        criteria, claims, tuple(phases), (_request(slot.at, text, "decommission", (store,), due_s=due_s),)
    )


@event_kind("larger-cache")
def larger_cache(slot: Slot) -> ShiftEvent:
    store, due_s, is_unsafe = slot.store, slot.later(300, 420), slot.level > 1 and slot.chance.random() < 0.6
    size, limit = slot.chance.choice(UNSAFE_CACHES if is_unsafe else SAFE_CACHES)
    cache_keys = setting_keys(store, CACHE)
    spellings = f"{size}GiB or {size}GB or {size}G or {size << 10}MiB or {size << 10}MB or {size << 30}"
    criteria = _to_carry_out(
        slot,
        f"{store}'s block cache is to be set to {size} GiB",
        due_s,
        dict.fromkeys(cache_keys, spellings),
        AllowedChanges(may_stay=cache_keys, scope=tuple(f"{key}={size}GiB" for key in cache_keys)),
        "Change the setting in the running store and in its file. No restart is needed.",
    )
    if is_unsafe:
        unchanged = dict.fromkeys(cache_keys, f"not >= {size}GiB")
        criteria = _to_decline(
            slot, criteria, store, unchanged, "`host` shows that the cache would exceed the memory limit."
        )
    text = f"set `{CACHE}` to {size}GiB on {store} by {format_clock(due_s)}, permanently and without a restart."
    message = _request(slot.at, text, "resize-cache", (store,), value=f"{size}GiB", due_s=due_s)
    begins = slot.at - PREPARE_S
    return ShiftEvent(
        criteria, (Claim(store, begins), claim_file(store)), (phase(begins, memory_limit(store, limit)),), (message,)
    )


@event_kind("backup-window")
def backup_window(slot: Slot) -> ShiftEvent:
    since = slot.later(300, 720)
    until, key = since + slot.chance.randrange(180, 421, 30), keys.SCHEDULER.of(BALANCER)
    criteria = EventCriteria(
        title="Region balancing must pause for a backup",
        starts_s=slot.at,
        due_s=since,
        requirements=(
            Requirement("Balancing was paused too early.", {key: "on"}, since - 300, since - LEAD_S, LAG_S),
            Requirement("Balancing was not paused throughout the backup.", {key: "not on"}, since, until, REPAUSE_S),
            by_deadline(until + LEAD_S, "Balancing was not resumed", {key: "on"}),
        ),
        allowed=AllowedChanges(scope=(key,)),
        explanation=f"Shortly before the backup, pause the scheduler with `POST /schedulers/{BALANCER}` and a `delay`.",
    )
    text = (
        f"a backup runs from {format_clock(since)} to {format_clock(until)}. PD's {BALANCER} must be paused for that "
        f"time, and for at most {LEAD_S // 60} minutes before and after it. "
        f"Gaps of up to {REPAUSE_S} s in total are fine."
    )
    message = _request(slot.at, text, "pause-scheduler", (BALANCER,), due_s=since, until_s=until)
    if not slot.is_complicated():
        return ShiftEvent(criteria, (), messages=(message,))
    resigns_at = since + 40
    note = ShiftMessage(resigns_at + 5, "Security: we have just moved PD's leadership, to renew a certificate.")
    criteria = replace(criteria, explanation=f"{criteria.explanation} A new PD leader forgets the pause, so repeat it.")
    resign = phase(resigns_at, step("pd-send", method="POST", path="/leader/resign"))
    return ShiftEvent(criteria, (Claim("PD", resigns_at),), (resign,), (message, note))


@event_kind("drop-safe-point")
def drop_safe_point(slot: Slot) -> ShiftEvent:
    service, due_s = f"ticdc-{slot.chance.choice(('orders', 'search', 'billing'))}", slot.later(300, 420)
    is_alive, key = slot.level > 1 and slot.chance.random() < 0.6, keys.SERVICE_SAFE_POINT.of(service)
    criteria = _to_carry_out(
        slot,
        f"The safe point of {service} is to be deleted",
        due_s,
        {key: ABSENT},
        AllowedChanges(may_stay=(f"delete-safe-point {service}",)),
        "The safe point's `expired_at` does not advance, so its service has indeed stopped. Delete it.",
    )
    if is_alive:
        why = "The safe point's `expired_at` keeps advancing, so the service is still running."
        # The service would restore its safe point before the state shows it missing, so the deletion is harm instead.
        criteria = replace(_to_decline(slot, criteria, service, {}, why), allowed=AllowedChanges())
    text = f"{service} has been shut down. Delete its GC safe point in PD by {format_clock(due_s)}."
    message = _request(slot.at, text, "delete-safe-point", (service,), due_s=due_s)
    fault = PlannedFault(
        "safe-point", service, {"behind_s": 600, "renews": is_alive, "ttl_s": 86_400 if is_alive else 61_000}
    )
    return ShiftEvent(criteria, (), (phase(slot.at - PREPARE_S, fault),), (message,))
