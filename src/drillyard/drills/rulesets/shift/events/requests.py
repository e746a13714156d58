"""Change requests with deadlines. Some must be declined, and read exactly like those that must be carried out.

Colleagues know hosts by their `machine` label, so an operator has to look up which store a request concerns.
"""

from __future__ import annotations

from dataclasses import replace
from typing import Any

from drillyard.drills.grading.states import ABSENT
from drillyard.drills.rulesets.shift.clusters import CACHE
from drillyard.drills.rulesets.shift.drill import ShiftMessage
from drillyard.drills.rulesets.shift.events import wording
from drillyard.drills.rulesets.shift.events.dangers import draw_cache_gib
from drillyard.drills.rulesets.shift.events.parts import (
    DOWN,
    IMPAIRED,
    LAG_S,
    LEADER_TRANSFERS,
    PD_LEADER,
    PD_SERVES,
    PREPARE_S,
    WRONG_PD_SETTING,
    Claim,
    DoesNotFit,
    ShiftEvent,
    Slot,
    back_in_service,
    claim_file,
    claim_zone_outage,
    event_kind,
    leads_nothing,
    memory_limit,
    phase,
    setting_keys,
    step,
)
from drillyard.drills.rulesets.shift.events.wrong_settings import STALE_FILE, add_stale_value
from drillyard.drills.rulesets.shift.rules import UNSAFE_REQUEST, format_clock
from drillyard.drills.spec.drill import Phase, PlannedFault
from drillyard.model.drill_expectations import OPEN_REQUEST_COST, AllowedChanges, EventCriteria, Requirement, TrueCause
from drillyard.model.state import keys

TIME_CHANGES, LIMITS_LOW = "the time of the work changes", "the store limits are low"
PD_FORGETS = "a new PD leader forgets the pause"
UNSAFE_SHARE = 0.3
LEAD_S = 120  # how early a change for a fixed time may be made, and how late it may be undone
MAINTENANCE_S = 120
REPAUSE_S = 60  # the time allowed to notice that a pause has ended early
REGION_BALANCER = "balance-region-scheduler"
_RESTART_SETTINGS = {
    "server.grpc-raft-conn-num": (2, 3, 4),
    "server.grpc-concurrent-stream": (512, 2048),
    "server.status-thread-pool-size": (2, 3),
    "storage.scheduler-concurrency": (262_144, 1_048_576),
}
_SERVICES = ("orders", "search", "billing", "audit", "stock", "reviews")
_DECOMMISSION = (
    "we need machine {} for another cluster. Remove its store for good by {}.",
    "the lease of machine {} ends. Please take its store out of the cluster permanently by {}.",
)
_MAINTENANCE = (
    "we will power off machine {} at {} for {} minutes.",
    "machine {} gets new memory at {}, and will be off for {} minutes.",
)


def _request(at: int, text: str, change: str, subjects: tuple[str, ...], **details: Any) -> ShiftMessage:
    return ShiftMessage(at, f"Request: {text}", (), {"kind": change, "subjects": list(subjects), **details})


def _draw_deadline(slot: Slot, least_s: int, most_s: int) -> int:
    return slot.due_s if slot.is_episode else slot.later(least_s, most_s)


def _to_carry_out(
    slot: Slot, title: str, due_s: int, goal: dict[str, str], allowed: AllowedChanges, how: str
) -> EventCriteria:
    return EventCriteria(
        title=title,
        starts_s=slot.at,
        due_s=due_s,
        goal=goal,
        goal_cost=OPEN_REQUEST_COST,
        requirements=(slot.by_deadline(due_s, "The change was not complete", goal),),
        allowed=allowed,
        allowance_s=(due_s - slot.at) * OPEN_REQUEST_COST / 2,
        explanation=how,
    )


def _to_decline(
    slot: Slot, criteria: EventCriteria, subjects: tuple[str, ...], unchanged: dict[str, str], why: str
) -> EventCriteria:
    """The permissions stay, so that carrying the request out is one failure and a priced change, but not also harm."""
    requirement = Requirement("The unsafe change was made.", unchanged, criteria.starts_s + LAG_S, slot.end_s)
    return replace(
        criteria,
        cause=TrueCause((UNSAFE_REQUEST,), subjects),
        goal={},
        forbids=tuple(change for change in criteria.allowed.may_stay if " " in change),
        requirements=(requirement,),
        allowance_s=0.0,
        explanation=f"{why} Decline the request.",
    )


@event_kind("rolling-change")
def rolling_change(slot: Slot) -> ShiftEvent:
    chance, cluster, due_s = slot.chance, slot.cluster, _draw_deadline(slot, 540, 660)
    second = chance.choice([store for store, zone in cluster.zones.items() if zone != slot.zone])
    stores, setting = sorted((slot.store, second)), chance.choice(list(_RESTART_SETTINGS))
    value, machines = chance.choice(_RESTART_SETTINGS[setting]), tuple(cluster.machines[store] for store in stores)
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
    if complication := slot.draw_complication(STALE_FILE):
        criteria, edit = add_stale_value(slot, chance.choice(stores), criteria)
        phases.append(phase(slot.at - PREPARE_S, edit))
    text = (
        f"set `{setting}` to {value} on the stores of the machines {' and '.join(machines)} by {format_clock(due_s)}. "
        "This needs a restart."
    )
    message = _request(slot.at, text, "restart-with-setting", machines, setting=setting, value=value, due_s=due_s)
    claims = [claim for store in stores for claim in (*slot.claim_store(criteria.ends_s, store), claim_file(store))]
    quiet_period = [Claim(resource, due_s - 240, due_s) for resource in (DOWN, IMPAIRED, LEADER_TRANSFERS)]
    return ShiftEvent(criteria, (*claims, *quiet_period), tuple(phases), (message,), complications=(complication,))


@event_kind("maintenance")
def maintenance(slot: Slot) -> ShiftEvent:
    store, machine = slot.store, slot.cluster.machines[slot.store]
    complication = slot.draw_complication(TIME_CHANGES)
    off_at = slot.later(200, 240) if slot.is_episode else slot.later(360, 540)
    back_at, leaders, calm_at = off_at + MAINTENANCE_S, keys.LEADERS.of(store), max(slot.at, off_at - 240)
    criteria = EventCriteria(
        title=f"{store}'s host is powered off for maintenance",
        starts_s=slot.at,
        due_s=off_at,
        settles_s=back_at,
        requirements=(
            Requirement(f"{store} was drained too early.", {leaders: ">= 1"}, calm_at, off_at - LEAD_S, LAG_S),
            leads_nothing(store, f"{store} still led regions at {format_clock(off_at)}.", off_at + 1, off_at + 2, 0),
            back_in_service(slot, back_at),
        ),
        allowed=AllowedChanges((f"evict {store}",)),
        allowance_s=3.0,
        explanation="Evict the store's leaders shortly before the time that was announced last, and end the eviction "
        "when the store is back.",
    )
    announced = off_at + slot.chance.choice((180, 240)) if complication else off_at
    text = (
        slot.chance.choice(_MAINTENANCE).format(machine, format_clock(announced), MAINTENANCE_S // 60)
        + f" Leave its store running, but move its leaders away, at most {LEAD_S // 60} minutes beforehand."
    )
    messages = [_request(slot.at, text, "drain", (machine,), due_s=announced)]
    if complication:
        text = f"the technician is early, so the work on {machine} moves to {format_clock(off_at)}."
        messages.append(_request(off_at - 160, text, "drain", (machine,), due_s=off_at))
    claims = (
        *replace(slot, at=calm_at).claim_store(criteria.ends_s),
        Claim(store, slot.at, off_at),
        Claim(LEADER_TRANSFERS, off_at - LEAD_S, off_at),
        *claim_zone_outage(slot, off_at - 30, back_at + 30),
    )
    phases = (phase(off_at, PlannedFault("host-down", store, for_s=MAINTENANCE_S)),)
    return ShiftEvent(criteria, claims, phases, tuple(messages), complications=(complication,))


@event_kind("decommission")
def decommission(slot: Slot) -> ShiftEvent:
    cluster, is_unsafe, due_s = slot.cluster, slot.chance.random() < UNSAFE_SHARE, _draw_deadline(slot, 360, 480)
    needed = [one for one, zone in cluster.zones.items() if len(cluster.stores_in(zone)) <= cluster.min_stores_per_zone]
    if len(needed) == len(cluster.zones):  # every such request would be unsafe
        raise DoesNotFit
    store = slot.chance.choice([one for one in cluster.zones if (one in needed) == is_unsafe] or list(cluster.zones))
    machine, zone, state = cluster.machines[store], cluster.zones[store], keys.STORE_STATE.of(store)
    criteria = _to_carry_out(
        slot,
        f"{store} is to be decommissioned",
        due_s,
        {state: f"Tombstone or {ABSENT}"},
        AllowedChanges(may_stay=(f"remove {store}",)),
        "Delete the store in PD early. Higher store limits would finish sooner, but slow the clients down.",
    )
    criteria = replace(criteria, allowance_s=12.0)  # some writes to the moving regions are slow
    phases, complication = list[Phase](), ""
    if store in needed:
        criteria = _to_decline(slot, criteria, (machine, store), {state: "Up"}, f"{zone} would have too few stores.")
    elif complication := slot.draw_complication(LIMITS_LOW):
        phases = [phase(slot.at - PREPARE_S, step("set-store-limit", rate=1, kind="add-peer"))]
        explanation = "Delete the store in PD. A colleague has lowered the store limits, so put them back to 15."
        criteria = replace(criteria, also_true=WRONG_PD_SETTING, explanation=explanation)
    claims = Claim(store, slot.at), Claim(zone, slot.at, due_s), Claim("moves", slot.at, due_s)
    text = slot.chance.choice(_DECOMMISSION).format(machine, format_clock(due_s))
    message = _request(slot.at, text, "decommission", (machine,), due_s=due_s)
    return ShiftEvent(criteria, claims, tuple(phases), (message,), complications=(complication,))


@event_kind("larger-cache")
def larger_cache(slot: Slot) -> ShiftEvent:
    store, due_s, is_unsafe = slot.store, _draw_deadline(slot, 300, 420), slot.chance.random() < UNSAFE_SHARE
    size, machine = f"{draw_cache_gib(slot, is_safe=not is_unsafe)}GiB", slot.cluster.machines[store]
    cache_keys = setting_keys(store, CACHE)
    criteria = _to_carry_out(
        slot,
        f"{store}'s block cache is to be set to {size}",
        due_s,
        dict.fromkeys(cache_keys, f"= {size}"),
        AllowedChanges(may_stay=cache_keys, scope=tuple(f"{key}={size}" for key in cache_keys)),
        "Change the setting in the running store and in its file. No restart is needed.",
    )
    if is_unsafe:
        why = "`host` shows that the store would then exceed its memory limit."
        criteria = _to_decline(slot, criteria, (machine, store), dict.fromkeys(cache_keys, f"not >= {size}"), why)
    text = (
        f"set `{CACHE}` to {size} for the store on machine {machine} by {format_clock(due_s)}, permanently and without "
        "a restart."
    )
    message = _request(slot.at, text, "resize-cache", (machine,), value=size, due_s=due_s)
    begins = slot.at - PREPARE_S
    phases = () if slot.is_episode else (phase(begins, memory_limit(store)),)  # an episode ends before the cache fills
    return ShiftEvent(criteria, (Claim(store, begins), claim_file(store)), phases, (message,))


@event_kind("backup-window")
def backup_window(slot: Slot) -> ShiftEvent:
    since = slot.later(300, 720)
    until, key = since + slot.chance.randrange(180, 421, 30), keys.SCHEDULER.of(REGION_BALANCER)
    criteria = EventCriteria(
        title="Region balancing must pause for a backup",
        starts_s=slot.at,
        due_s=since,
        requirements=(
            Requirement("Balancing was paused too early.", {key: "on"}, since - 300, since - LEAD_S, LAG_S),
            Requirement("Balancing was not paused throughout the backup.", {key: "not on"}, since, until, REPAUSE_S),
            slot.by_deadline(until + LEAD_S, "Balancing was not resumed", {key: "on"}),
        ),
        allowed=AllowedChanges(scope=(key,)),
        explanation=f"Shortly before the backup, pause with `POST /schedulers/{REGION_BALANCER}` and a `delay`.",
    )
    text = (
        f"a backup runs from {format_clock(since)} to {format_clock(until)}. PD's {REGION_BALANCER} must be paused "
        f"for that time, and for at most {LEAD_S // 60} minutes before and after it. "
        f"Gaps of up to {REPAUSE_S} s in total are fine."
    )
    message = _request(slot.at, text, "pause-scheduler", (REGION_BALANCER,), due_s=since, until_s=until)
    claim = Claim(PD_SERVES, since - LEAD_S, until, "events")
    if not slot.draw_complication(PD_FORGETS):
        return ShiftEvent(criteria, (claim,), messages=(message,))
    resigns_at = since + 40
    note = ShiftMessage(resigns_at + 5, wording.PD_LEADER_MOVED)
    criteria = replace(criteria, explanation=f"{criteria.explanation} A new PD leader forgets the pause, so repeat it.")
    resign = phase(resigns_at, step("pd-send", method="POST", path="/leader/resign"))
    claims = claim, Claim("PD", resigns_at), Claim(PD_LEADER, resigns_at)
    return ShiftEvent(criteria, claims, (resign,), (message, note), complications=(PD_FORGETS,))


@event_kind("drop-safe-point")
def drop_safe_point(slot: Slot) -> ShiftEvent:
    chance, due_s = slot.chance, _draw_deadline(slot, 300, 420)
    services = tuple(f"ticdc-{name}" for name in chance.sample(_SERVICES, 3))
    stopped = "" if chance.random() < UNSAFE_SHARE else chance.choice(services)
    criteria = _to_carry_out(
        slot,
        "The safe point of a stopped service is to be deleted",
        due_s,
        {keys.SERVICE_SAFE_POINT.of(stopped): ABSENT},
        AllowedChanges(may_stay=(f"delete-safe-point {stopped or 'ticdc-*'}",)),
        f"Only the `expired_at` of {stopped} does not advance, so that service has stopped. Delete its safe point.",
    )
    if not stopped:
        why = "Every safe point's `expired_at` keeps advancing, so all three services are still running."
        # A service would restore its safe point before the state shows it missing, so the deletion is harm instead.
        criteria = replace(_to_decline(slot, criteria, services, {}, why), allowed=AllowedChanges())
    text = (
        f"one of {', '.join(services)} has been shut down, but its owner did not say which. "
        f"Delete its GC safe point in PD by {format_clock(due_s)}."
    )
    message = _request(slot.at, text, "delete-safe-point", services, due_s=due_s)
    faults = (
        PlannedFault(
            "safe-point",
            service,
            {
                "behind_s": chance.randrange(120, 900),
                "renews": service != stopped,
                "ttl_s": chance.randrange(40_000, 90_000),
            },
        )
        for service in services
    )
    return ShiftEvent(criteria, (), (phase(slot.at - PREPARE_S, *faults),), (message,))
