"""Incidents in which one store runs with a wrong setting, and the families of wrong values that other events use."""

from __future__ import annotations

import re
from collections.abc import Mapping
from dataclasses import replace

from drillyard.drills.grading.states import ABSENT
from drillyard.drills.rulesets.shift.clusters import (
    CAPACITY,
    ENTRY_LIMIT,
    HEARTBEAT,
    NEEDS_RESTART,
    RESERVED_SPACE,
    WRITE_QUOTA,
)
from drillyard.drills.rulesets.shift.events import wording
from drillyard.drills.rulesets.shift.events.parts import (
    IMPAIRED,
    Claim,
    ShiftEvent,
    Slot,
    claim_file,
    claim_zone_outage,
    event_kind,
    phase,
    setting_keys,
    step,
)
from drillyard.drills.rulesets.shift.rules import MIN_FREE_PERCENT
from drillyard.drills.spec.drill import ScriptStep
from drillyard.model.drill_expectations import AllowedChanges, EventCriteria, TrueCause
from drillyard.model.state import keys

STALE_FILE = "a stale value in a file"
# What each setting does if it has the wrong unit, and that unit.
_UNIT_MISTAKES: Mapping[str, tuple[str, str]] = {
    ENTRY_LIMIT: ("makes writes fail", "B"),
    WRITE_QUOTA: ("throttles writes", "B"),
    HEARTBEAT: ("makes PD miss the store's heartbeats", "s"),
    CAPACITY: ("makes the disk look full", "MiB"),
    RESERVED_SPACE: ("leaves no space for writes", "GiB"),
}
_MISSPELT_UNITS = {
    "MiB": (" megs", "MiBs"),
    "GiB": (" gigs", "GiBs"),
    "s": (" seconds", "sec"),
    "ms": (" millis", "msec"),
}
INVALID_ADDITIONS: tuple[tuple[str, str | int], ...] = (
    ("log.level", "verbose"),
    ("raftstore.raft-heartbeat-ticks", 20),
    ("raftstore.hibernate-regions", "no"),
    ("storage.api-version", 3),
)


def _split_quantity(value: str) -> tuple[str, str]:
    number, unit = re.findall(r"(\d+)(\D*)", value)[0]
    return number, unit


def _with_wrong_unit(slot: Slot, setting: str) -> str:
    return _split_quantity(slot.cluster.settings[setting])[0] + _UNIT_MISTAKES[setting][1]


def draw_invalid_setting(slot: Slot) -> tuple[str, str | int]:
    """Return a setting and a value with which a store does not start."""
    if slot.chance.random() < 0.2:
        return slot.chance.choice(INVALID_ADDITIONS)
    setting = slot.chance.choice(list(slot.cluster.settings))
    number, unit = _split_quantity(slot.cluster.settings[setting])
    return setting, number + slot.chance.choice(_MISSPELT_UNITS[unit])


def usual_values(slot: Slot, store: str, setting: str) -> dict[str, str]:
    """Return the conditions under which a store has the setting as the other stores do."""
    running_key, file_key = setting_keys(store, setting)
    usual = slot.cluster.settings.get(setting)
    return {file_key: ABSENT} if usual is None else dict.fromkeys((running_key, file_key), f"= {usual}")


def add_stale_value(slot: Slot, store: str, criteria: EventCriteria) -> tuple[EventCriteria, ScriptStep]:
    """Put a wrong value into the store's file, where it waits for the next start."""
    setting = slot.chance.choice((ENTRY_LIMIT, WRITE_QUOTA, HEARTBEAT))
    value, goal = _with_wrong_unit(slot, setting), usual_values(slot, store, setting)
    corrected = slot.by_deadline(criteria.due_s, f"`{setting}` on {store} did not have the usual value", goal)
    effect = _UNIT_MISTAKES[setting][0]
    return replace(
        criteria,
        requirements=(*criteria.requirements, corrected),
        allowed=replace(criteria.allowed, may_stay=(*criteria.allowed.may_stay, *goal)),
        explanation=f"{criteria.explanation} First correct `{setting}` in {store}'s file, because {value} {effect}.",
    ), step("edit-config", member=store, setting=setting, value=value)


def _wrong_setting(slot: Slot, setting: str, evidence: str, allowance_s: float) -> ShiftEvent:
    store, value, goal = slot.store, _with_wrong_unit(slot, setting), usual_values(slot, slot.store, setting)
    criteria = EventCriteria(
        title=f"{store}'s `{setting}` is set to {value}, which {_UNIT_MISTAKES[setting][0]}",
        starts_s=slot.at,
        due_s=slot.due_s,
        cause=TrueCause(("bad-config",), (store,)),
        goal=goal,
        requirements=(slot.by_deadline(slot.due_s, f"`{setting}` did not have the usual value", goal),),
        allowed=AllowedChanges((f"stop {store}",), may_stay=tuple(goal)),
        allowance_s=allowance_s,
        explanation=f"{evidence} The other stores have {slot.cluster.settings[setting]}. Set that value in the "
        "store's file, and make it take effect.",
    )
    edit = step("edit-config", member=store, setting=setting, value=value)
    apply = step("restart", member=store) if setting in NEEDS_RESTART else replace(edit, action="set-store-config")
    outage = claim_zone_outage(slot, slot.at, slot.due_s + 30) if setting in (*NEEDS_RESTART, HEARTBEAT) else ()
    claims = (*slot.claim_store(criteria.ends_s), claim_file(store), *outage)
    return ShiftEvent(criteria, claims, (phase(slot.at, edit, apply),))


def _spoils_requests(slot: Slot, setting: str, evidence: str) -> ShiftEvent:
    event = _wrong_setting(slot, setting, evidence, slot.allowance_s(90, store_bad_s=80))
    claims = (*event.claims, Claim(IMPAIRED, slot.at, slot.due_s, slot.zone))
    return replace(event, claims=claims, messages=wording.guess(slot, wording.ABOUT_BAD_REQUESTS))


@event_kind("entry-limit")
def entry_limit(slot: Slot) -> ShiftEvent:
    return _spoils_requests(slot, ENTRY_LIMIT, "`clients` shows that the store rejects entries as too large.")


@event_kind("write-quota")
def write_quota(slot: Slot) -> ShiftEvent:
    evidence = "The store is slow, but its disk and links are not. `tikv_txn_command_throttle_time_total` rises."
    return _spoils_requests(slot, WRITE_QUOTA, evidence)


@event_kind("reserved-space")
def reserved_space(slot: Slot) -> ShiftEvent:
    return _spoils_requests(slot, RESERVED_SPACE, "`clients` shows that the store says that its disk is full.")


@event_kind("rare-heartbeats")
def rare_heartbeats(slot: Slot) -> ShiftEvent:
    event = _wrong_setting(slot, HEARTBEAT, "The store runs and reaches PD.", slot.allowance_s(110, store_bad_s=25))
    restart = "The store has already planned its next heartbeat, so restart it."
    in_contact = {keys.STORE_STATUS.of(slot.store): "Up"}
    criteria = replace(
        event.criteria,
        settles_s=slot.at + 50,
        requirements=(*event.criteria.requirements, slot.by_deadline(slot.due_s, "PD had no contact", in_contact)),
        explanation=f"{event.criteria.explanation} {restart}",
    )
    return replace(event, criteria=criteria, messages=wording.guess(slot, wording.ABOUT_A_DOWN_MEMBER, slot.store))


@event_kind("small-capacity")
def small_capacity(slot: Slot) -> ShiftEvent:
    evidence, store = "PD shows that the store's capacity is tiny.", slot.store
    event = _wrong_setting(slot, CAPACITY, evidence, slot.allowance_s(100, store_bad_s=60))
    has_space = {keys.FREE_SPACE.of(store): f">= {MIN_FREE_PERCENT}"}
    criteria = replace(
        event.criteria,
        cause=TrueCause(("bad-config", "low-space"), (store,)),
        requirements=(*event.criteria.requirements, slot.by_deadline(slot.due_s, "The disk looked full", has_space)),
    )
    return replace(event, criteria=criteria, claims=(*event.claims, Claim(f"{store}'s disk", 0)))
