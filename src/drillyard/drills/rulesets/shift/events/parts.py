"""What the events of shifts and episodes are made of. Each kind is a function from a `Slot` to a `ShiftEvent`."""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass, replace
from functools import wraps
from random import Random
from typing import Any

from drillyard.drills.grading.states import ABSENT
from drillyard.drills.rulesets.shift.clusters import PD_MEMBERS, GeneratedCluster
from drillyard.drills.rulesets.shift.drill import FalseAlert, ShiftMessage
from drillyard.drills.rulesets.shift.jobs.plan import JobPlan
from drillyard.drills.rulesets.shift.rules import BAD_SCHEDULING, format_clock, must_be_declined, subjects_of
from drillyard.drills.spec.drill import Phase, PhaseTrigger, PlannedFault, ScriptStep
from drillyard.model.drill_expectations import OPEN_INCIDENT_COST, EventCriteria, Requirement, TrueCause
from drillyard.model.state import keys

HANDOVER_S = 60  # the first minute of a shift provides some history, and events that are handed over begin in it
CHECK_S, LAG_S = 40, 20  # a deadline is checked for this long, and PD's view may lag behind by this much
PREPARE_S = 10  # what an event relies on is set up this long before it starts
ONSET_S = 30  # an event shows in the recorded state within this time, unless it says otherwise
LEADER_LIMIT = keys.PD_CONFIG.of("schedule.leader-schedule-limit")
EVICTION = "evict-leader-scheduler"
# Resources that may be claimed in only one zone at a time, because a region needs two good replicas.
DOWN, IMPAIRED = "a store is down", "a store is slow or down, and cannot be repaired"
PD_SERVES = "PD answers promptly"  # shared by all events but those that disrupt PD
LEADER_TRANSFERS = "PD moves region leaders"
PD_LEADER = "the first PD leader still leads"
WRONG_PD_SETTING = TrueCause(("bad-config", BAD_SCHEDULING), PD_MEMBERS)  # all members share PD's settings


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
    complications: tuple[str, ...] = ()
    jobs: JobPlan | None = None


@dataclass(frozen=True, slots=True)
class Slot:
    """The time and store that a generator proposes for an event, and the facts of the trial."""

    at: int
    store: str
    cluster: GeneratedCluster
    end_s: int
    respond_s: int
    chance: Random
    complication_chance: float = 0.0
    # In an episode, faults do not heal, mitigations may stay, and a request has the same deadline as an incident.
    is_episode: bool = False
    used_complications: frozenset[str] = frozenset()

    @property
    def zone(self) -> str:
        return self.cluster.zones[self.store]

    @property
    def due_s(self) -> int:
        return self.at + self.respond_s

    def later(self, least_s: int, most_s: int) -> int:
        """Return a round time in this range after the event's start."""
        return self.at + self.chance.randrange(least_s, most_s + 1, 10)

    def draw_complication(self, *names: str) -> str:
        """Return one of these complications that no other event of the trial has, or "" for none."""
        unused = [name for name in names if name not in self.used_complications]
        return self.chance.choice(unused) if unused and self.chance.random() < self.complication_chance else ""

    def claim_store(self, until_s: float, store: str = "") -> tuple[Claim, ...]:
        """Claim a store, and keep events that move much data out of its zone."""
        store = store or self.store
        return Claim(store, self.at, until_s), Claim(self.cluster.zones[store], self.at, until_s, shared_by="stores")

    def by_deadline(self, due_s: float, failure: str, state: dict[str, str]) -> Requirement:
        when = "the end" if self.is_episode else format_clock(due_s)
        return Requirement(f"{failure} by {when}.", state, due_s, due_s + CHECK_S, LAG_S)

    def allowance_s(self, open_s: float, *, store_bad_s: float = 0.0, all_bad_s: float = 0.0) -> float:
        """Return the cost of an incident that stays open, spoils one store's requests, or all of them, for so long."""
        store_share = 1 - (1 - 1 / len(self.cluster.zones)) ** 2  # a transfer involves two accounts
        return round(open_s * OPEN_INCIDENT_COST + store_bad_s * store_share + all_bad_s, 1)


EventBuilder = Callable[[Slot], ShiftEvent]


def event_kind(name: str) -> Callable[[EventBuilder], EventBuilder]:
    """Give the events of a builder their name. Tapes and grades store it, so it must never change."""

    def decorate(build: EventBuilder) -> EventBuilder:
        @wraps(build)
        def build_named(slot: Slot) -> ShiftEvent:
            event = build(slot)
            return replace(
                event,
                criteria=replace(_complete_criteria(event, slot), name=name),
                claims=(*event.claims, *_claim_pd(event)),
                complications=tuple(filter(None, event.complications)),
            )

        return build_named

    return decorate


def _complete_criteria(event: ShiftEvent, slot: Slot) -> EventCriteria:
    """Add the subjects of the event. Its scope is what it lists and what it permits, unless it must be declined."""
    criteria, allowed = event.criteria, event.criteria.allowed
    stores = (claim.resource for claim in event.claims if claim.resource in slot.cluster.zones)
    members = tuple(dict.fromkeys((*stores, *subjects_of(criteria), *criteria.members)))
    requested = [name for message in event.messages if message.request for name in message.request["subjects"]]
    scope = () if must_be_declined(criteria) else (*allowed.changes, *allowed.may_stay, *allowed.scope)
    return replace(
        criteria,
        allowed=replace(allowed, scope=scope),
        members=members,
        request_subjects=tuple(dict.fromkeys((*requested, *members))) if requested else (),
        settles_s=max(criteria.settles_s, criteria.starts_s + ONSET_S) if slot.is_episode else 0.0,
    )


def _claim_pd(event: ShiftEvent) -> Iterator[Claim]:
    """Staging an event needs PD, and so does the work that is left before its deadline."""
    yield from (Claim(PD_SERVES, one.after_s - LAG_S, one.after_s + ONSET_S, "events") for one in event.phases)
    yield Claim(PD_SERVES, event.criteria.due_s - 60, event.criteria.due_s, "events")


def claim_file(store: str) -> Claim:
    """Claim a store's configuration file for editing, which keeps the spare from being a copy of that store."""
    return Claim(f"{store}'s file", 0, shared_by="edits")


def claim_zone_outage(slot: Slot, since_s: float, until_s: float) -> Iterable[Claim]:
    return (Claim(resource, since_s, until_s, slot.zone) for resource in (DOWN, IMPAIRED))


def phase(at: float, *parts: PlannedFault | ScriptStep) -> Phase:
    faults = tuple(part for part in parts if isinstance(part, PlannedFault))
    return Phase(PhaseTrigger.HEALTHY, at, faults, tuple(part for part in parts if isinstance(part, ScriptStep)))


def step(action: str, **arguments: Any) -> ScriptStep:
    return ScriptStep(action, arguments)


def end_eviction(store: str) -> ScriptStep:
    return step("pd-send", method="DELETE", path=f"/schedulers/{EVICTION}-<{store}>")


def memory_limit(store: str) -> PlannedFault:
    """Enforce the memory limit that every store has."""
    return PlannedFault("memory-limit", store, {"left_mb": 0, "latent": True})


def setting_keys(store: str, setting: str) -> tuple[str, str]:
    """Return the state keys of a setting: in the running store, and in its file."""
    return keys.MEMBER_CONFIG.of(store, setting), keys.CONFIG_FILE.of(store, setting)


def back_in_service(slot: Slot, healthy_at: float) -> Requirement:
    store = slot.store
    state = {keys.LEADER_EVICTION.of(store): ABSENT, keys.LEADERS.of(store): ">= 1"}
    failure = f"{store} was healthy from {format_clock(healthy_at)}, but was not leading regions again"
    # Another event may keep PD from moving leaders, and that event is graded for it.
    blocked = {keys.LEADER_EVICTION.of(store): ABSENT, LEADER_LIMIT: "0"}
    return replace(slot.by_deadline(healthy_at + slot.respond_s, failure, state), alternative=blocked)


def leads_nothing(store: str, failure: str, since_s: float, until_s: float, tolerance_s: float) -> Requirement:
    """A working eviction is enough, because an evicted store can still win elections when another store fails."""
    evicted = {keys.LEADER_EVICTION.of(store): "on", LEADER_LIMIT: ">= 1"}
    return Requirement(failure, {keys.LEADERS.of(store): "0"}, since_s, until_s, tolerance_s, evicted)
