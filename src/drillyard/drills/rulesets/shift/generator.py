"""Generate a shift from a level and a seed: choose the cluster and the kinds of events, then place the events.

An event is placed by trying random times and stores until its claims conflict with no earlier event's. That keeps a
shift solvable, although its events overlap.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from itertools import product
from random import Random

from drillyard.drills.rulesets.shift.assembly import FIRST_TEST_SEED, assemble, title_for
from drillyard.drills.rulesets.shift.clusters import draw_cluster
from drillyard.drills.rulesets.shift.drill import Shift, ShiftMessage
from drillyard.drills.rulesets.shift.events import (
    degradations,
    library,
    losses,
    outages,
    pd_faults,
    requests,
    uneven_leaders,
    wording,
    wrong_settings,
)
from drillyard.drills.rulesets.shift.events.parts import HANDOVER_S, DoesNotFit, EventBuilder, ShiftEvent, Slot
from drillyard.drills.rulesets.shift.rules import MIN_STORES_PER_ZONE
from drillyard.drills.spec.notices import pick_background_notices

REGIONS, REGION_MIB = 100, 96
FIRST_EVENT_S = 120
LINGER_S = 60, 240
PLACEMENT_ATTEMPTS = 60
MAX_BURST, BURST_S = 2, 90  # at most this many events that need a diagnosis start within this time


@dataclass(frozen=True, slots=True)
class ShiftLevel:
    title: str
    minutes: int
    respond_s: int
    stores: tuple[int, int]  # the least and the most, as for `events`
    events: tuple[int, int]
    dangers: int  # how many of the events are dangers or their twins
    burst_chance: float  # the chance that an event starts within a minute of another
    complication_chance: float
    overload_chance: float = 0.0


LEVELS = {
    1: ShiftLevel("A quiet shift", 30, 300, (6, 7), (3, 5), 0, 0.2, 0.0),
    2: ShiftLevel("A long evening", 40, 240, (7, 8), (7, 9), 2, 0.5, 0.4),
    3: ShiftLevel("A bad night", 30, 180, (8, 9), (11, 13), 3, 0.9, 0.85, 0.6),
}
# Every test shift has at least one of these pairs, and no training shift has any.
HELD_OUT_PAIRS = (
    (wrong_settings.entry_limit, degradations.slow_links),
    (wrong_settings.write_quota, outages.port_taken),
    (pd_faults.far_pd_leader, uneven_leaders.leader_weight),
    (outages.bad_config, degradations.clients_cut),
    (uneven_leaders.balancing_off, requests.rolling_change),
)
_HARDEST_TO_PLACE = (degradations.inherited_eviction, *library.LOSSES, requests.rolling_change, requests.decommission)


def name_of(level: int) -> str:
    return f"shift-{level}"


def generate_shift(level: int, seed: int) -> Shift:
    shift, events = plan_shift(level, seed)
    return assemble_shift(shift, level, seed, events)


def plan_shift(level: int, seed: int) -> tuple[Slot, list[ShiftEvent]]:
    settings, chance = LEVELS[level], Random(f"shift {level} {seed}")  # noqa: S311  # must be reproducible
    stores = chance.randint(*settings.stores)
    cluster = draw_cluster(chance, stores=stores, regions=REGIONS, min_stores_per_zone=MIN_STORES_PER_ZONE)
    shift = Slot(0, "", cluster, 60 * settings.minutes, settings.respond_s, chance, settings.complication_chance)
    count = chance.randint(*settings.events)
    has_overload = bool(settings.overload_chance) and chance.random() < settings.overload_chance
    while True:
        overloads = library.draw_kinds(chance, library.SHIFT_OVERLOADS, has_overload)
        kinds = [*overloads, *_choose_kinds(settings, count - 2 * has_overload, chance)]  # it is work for two events
        # Try the same kinds several times, or those that are hard to place would hardly ever occur.
        for _ in range(5 if has_held_out_pair(kinds) == (seed >= FIRST_TEST_SEED) else 0):
            with suppress(DoesNotFit):
                return shift, _place_events(shift, settings, kinds)


def has_held_out_pair(kinds: Collection[EventBuilder]) -> bool:
    return any(one in kinds and other in kinds for one, other in HELD_OUT_PAIRS)


def _choose_kinds(settings: ShiftLevel, count: int, chance: Random) -> list[EventBuilder]:
    """Choose different kinds of events, and put those that are hardest to place first."""
    request_count = min(2, count // 4)
    kinds = [
        *library.draw_kinds(chance, library.SHIFT_REQUESTS, request_count),
        *library.draw_kinds(chance, library.DANGERS, settings.dangers),
    ]
    while len(kinds) < count:
        kinds += library.draw_kinds(chance, library.SHIFT_INCIDENTS, 1, without=_excluded_by(kinds))
    return sorted(kinds, key=lambda kind: kind not in _HARDEST_TO_PLACE)


def _excluded_by(kinds: Collection[EventBuilder]) -> set[EventBuilder]:
    """A shift has one spare host, and only the first PD leader is known in advance."""
    groups = (
        {*library.LOSSES} - {losses.host_reboots},
        {*library.SLOW_PD_LEADERS, *library.STUCK_PD_LEADERS, pd_faults.cut_from_pd, pd_faults.pd_blip},
    )
    return {*kinds, *(kind for group in groups if not group.isdisjoint(kinds) for kind in group)}


def _place_events(shift: Slot, settings: ShiftLevel, kinds: Sequence[EventBuilder]) -> list[ShiftEvent]:
    placed: list[ShiftEvent] = []
    for kind in kinds:
        used = frozenset(name for event in placed for name in event.complications)
        placed.append(_place_event(replace(shift, used_complications=used), settings, kind, placed))
    return sorted(placed, key=lambda event: event.criteria.starts_s)


def _place_event(shift: Slot, settings: ShiftLevel, kind: EventBuilder, placed: Sequence[ShiftEvent]) -> ShiftEvent:
    chance, taken = shift.chance, [claim for event in placed for claim in event.claims]
    for _ in range(PLACEMENT_ATTEMPTS):
        at = _choose_time(shift, settings, placed)
        with suppress(DoesNotFit):
            event = kind(replace(shift, at=at, store=chance.choice(list(shift.cluster.zones))))
            conflicts = (own.conflicts_with(other) for own, other in product(event.claims, taken))
            if event.criteria.ends_s <= shift.end_s and not _is_crowded([*placed, event]) and not any(conflicts):
                return event
    raise DoesNotFit


def _choose_time(shift: Slot, settings: ShiftLevel, placed: Sequence[ShiftEvent]) -> int:
    chance = shift.chance
    if placed and chance.random() < settings.burst_chance:
        other = chance.choice(placed).criteria
        return max(FIRST_EVENT_S, int(chance.choice((other.starts_s, other.due_s))) + chance.randrange(-60, 61, 10))
    return chance.randrange(FIRST_EVENT_S, shift.end_s, 10)


def _is_crowded(events: Sequence[ShiftEvent]) -> bool:
    """True if more incidents start together than an operator has calls for."""
    starts = sorted(event.criteria.starts_s for event in events if event.criteria.cause)
    return any(last - first < BURST_S for first, last in zip(starts, starts[MAX_BURST:], strict=False))


def assemble_shift(shift: Slot, level: int, seed: int, events: Sequence[ShiftEvent]) -> Shift:
    setup, chance = shift.cluster.build_setup({}, REGION_MIB), shift.chance
    notices = pick_background_notices(seed, 1 + level, setup.members)
    chatter = [ShiftMessage(chance.randrange(HANDOVER_S, shift.end_s, 10), text) for _, text in notices]
    assembled = assemble(
        shift,
        events,
        name=name_of(level),
        title=title_for(LEVELS[level].title, seed),
        setup=setup,
        load=shift.cluster.build_load(cycle_s=chance.randrange(600, 1200)),
        linger_s=LINGER_S,
        background=(ShiftMessage(HANDOVER_S, wording.HANDOVER), *chatter),
    )
    return replace(assembled, may_overload=bool(LEVELS[level].overload_chance))
