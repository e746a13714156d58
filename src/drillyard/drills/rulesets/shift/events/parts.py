"""What a shift's events are made of. Each kind of event is a function from a `Slot` to a `ShiftEvent`."""

from __future__ import annotations

import math
from collections.abc import Callable, Mapping
from dataclasses import dataclass, replace
from functools import wraps
from random import Random
from typing import Any

from drillyard.drills.grading.states import ABSENT
from drillyard.drills.rulesets.shift.drill import FalseAlert, ShiftMessage
from drillyard.drills.rulesets.shift.rules import format_clock, must_be_declined, subjects_of
from drillyard.drills.spec.drill import Phase, PhaseTrigger, PlannedFault, ScriptStep
from drillyard.model.drill_expectations import EventCriteria, Requirement
from drillyard.model.state import keys

HANDOVER_S = 60  # the first minute provides some history, and events that are handed over begin in it
CHECK_S, LAG_S = 40, 20  # a deadline is checked for this long, and PD's view may lag behind by this much
LEADER_LIMIT = keys.PD_CONFIG.of("schedule.leader-schedule-limit")
CACHE = "storage.block-cache.capacity"
# Pairs of a block cache capacity and a memory limit, in GiB. The capacity alone does not tell which are safe.
SAFE_CACHES, UNSAFE_CACHES = ((2, 4), (5, 7)), ((5, 4), (6, 4))
STALE_SETTING = ("raftstore.raft-entry-max-size", "512B")  # in a file but not in effect; the load's values are larger
# Resources that may be claimed in only one zone at a time, because a region needs two good replicas.
DOWN, IMPAIRED = "a store is down", "a store is slow or down, and cannot be repaired"


class DoesNotFit(Exception):
    """The event is impossible in this slot."""


@dataclass(frozen=True, slots=True)
class Claim:
    """A period in which an event needs a resource. Claims can overlap only if they have the same `shared_by`."""

    resource: str
    since_s: float
    until_s: float = math.inf
    shared_by: str = ""

    def conflicts_with(self, other: Claim) -> bool:
        is_shared = bool(self.shared_by) and self.shared_by == other.shared_by
        overlaps = self.since_s < other.until_s and other.since_s < self.until_s
        return self.resource == other.resource and overlaps and not is_shared


@dataclass(frozen=True, slots=True)
class ShiftEvent:
    criteria: EventCriteria
    claims: tuple[Claim, ...]
    phases: tuple[Phase, ...] = ()
    messages: tuple[ShiftMessage, ...] = ()
    false_alerts: tuple[FalseAlert, ...] = ()


@dataclass(frozen=True, slots=True)
class Slot:
    """The time and store that the generator proposes for an event, and the facts of the shift."""

    at: int
    store: str
    level: int
    end_s: int
    zones: Mapping[str, str]  # store -> zone
    pd_leader: str
    respond_s: int
    chance: Random

    @property
    def zone(self) -> str:
        return self.zones[self.store]

    @property
    def spare(self) -> str:
        return f"tikv{len(self.zones)}"

    def stores_in(self, zone: str) -> list[str]:
        return [store for store, own in self.zones.items() if own == zone]

    def later(self, least_s: int, most_s: int) -> int:
        """Return a round time in this range after the event's start."""
        return self.at + self.chance.randrange(least_s, most_s + 1, 10)

    def is_complicated(self) -> bool:
        """Decide whether to add a complication. Level 1 has none."""
        return self.chance.random() < (0.0, 0.4, 0.85)[self.level - 1]

    def claim_store(self, until_s: float, store: str = "") -> tuple[Claim, ...]:
        """Claim a store, and keep events that move much data out of its zone."""
        store = store or self.store
        return Claim(store, self.at, until_s), Claim(self.zones[store], self.at, until_s, shared_by="stores")


EventBuilder = Callable[[Slot], ShiftEvent]


def event_kind(name: str) -> Callable[[EventBuilder], EventBuilder]:
    """Give the events of a builder their name. Tapes and grades store it, so it must never change."""

    def decorate(build: EventBuilder) -> EventBuilder:
        @wraps(build)
        def build_named(slot: Slot) -> ShiftEvent:
            event = build(slot)
            return replace(event, criteria=replace(_complete_criteria(event, slot), name=name))

        return build_named

    return decorate


def _complete_criteria(event: ShiftEvent, slot: Slot) -> EventCriteria:
    """Add the subjects of the event. Its scope is what it lists and what it permits, unless it must be declined."""
    criteria, allowed = event.criteria, event.criteria.allowed
    members = (*(claim.resource for claim in event.claims if claim.resource in slot.zones), *subjects_of(criteria))
    requested = (name for message in event.messages if message.request for name in message.request["subjects"])
    scope = () if must_be_declined(criteria) else (*allowed.changes, *allowed.may_stay, *allowed.scope)
    return replace(
        criteria,
        allowed=replace(allowed, scope=scope),
        members=tuple(dict.fromkeys(members)),
        request_subjects=tuple(dict.fromkeys(requested)),
    )


def claim_file(store: str) -> Claim:
    """Claim a store's configuration file for editing, which keeps the spare from being a copy of that store."""
    return Claim(f"{store}'s file", 0, shared_by="edits")


def phase(at: float, *parts: PlannedFault | ScriptStep) -> Phase:
    faults = tuple(part for part in parts if isinstance(part, PlannedFault))
    return Phase(PhaseTrigger.HEALTHY, at, faults, tuple(part for part in parts if isinstance(part, ScriptStep)))


def step(action: str, **arguments: Any) -> ScriptStep:
    return ScriptStep(action, arguments)


def memory_limit(store: str, gib: int) -> PlannedFault:
    return PlannedFault("memory-limit", store, {"left_mb": gib << 10, "latent": True})


def setting_keys(store: str, setting: str) -> tuple[str, str]:
    """Return the state keys of a setting: in the running store, and in its file."""
    return keys.MEMBER_CONFIG.of(store, setting), keys.CONFIG_FILE.of(store, setting)


def by_deadline(due_s: float, failure: str, state: dict[str, str]) -> Requirement:
    return Requirement(f"{failure} by {format_clock(due_s)}.", state, due_s, due_s + CHECK_S, LAG_S)


def back_in_service(slot: Slot, healthy_at: float) -> Requirement:
    store = slot.store
    state = {keys.LEADER_EVICTION.of(store): ABSENT, keys.LEADERS.of(store): ">= 1"}
    failure = f"{store} was healthy from {format_clock(healthy_at)}, but was not leading regions again"
    # Another event may keep PD from moving leaders, and that event is graded for it.
    blocked = {keys.LEADER_EVICTION.of(store): ABSENT, LEADER_LIMIT: "0"}
    return replace(by_deadline(healthy_at + slot.respond_s, failure, state), alternative=blocked)


def leads_nothing(store: str, failure: str, since_s: float, until_s: float, tolerance_s: float) -> Requirement:
    """A working eviction is enough, because an evicted store can still win elections when another store fails."""
    evicted = {keys.LEADER_EVICTION.of(store): "on", LEADER_LIMIT: ">= 1"}
    return Requirement(failure, {keys.LEADERS.of(store): "0"}, since_s, until_s, tolerance_s, evicted)
