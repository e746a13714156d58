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

from drillyard.drills.rulesets.shift.drill import Shift, ShiftMessage
from drillyard.drills.rulesets.shift.events import dangers, degradations, outages, requests
from drillyard.drills.rulesets.shift.events.parts import (
    CACHE,
    HANDOVER_S,
    DoesNotFit,
    EventBuilder,
    ShiftEvent,
    Slot,
    step,
)
from drillyard.drills.rulesets.shift.rules import DEFAULT_STORE_LIMIT, PRICES, SLOW_MS
from drillyard.drills.spec.drill import ClusterSetup
from drillyard.drills.spec.merging import merge_permissions, merge_truths
from drillyard.drills.spec.notices import pick_background_notices
from drillyard.load.plan import LoadPlan
from drillyard.model.drill_expectations import GradingCriteria, ServiceObjective
from drillyard.model.tape import GroundTruth, TimeLimits

FIRST_TEST_SEED = 1_000_000  # lower seeds are for training
ZONES = ("zone-a", "zone-b", "zone-c")
REGIONS = 100
STORE_SETTINGS = {
    "emulator.nominal-region-size": "96MiB",
    CACHE: "1GiB",
    # TiKV's default intervals, instead of the short ones that drills use.
    "raftstore.raft-base-tick-interval": "1s",
    "raftstore.raft-store-max-leader-lease": "9s",
    "raftstore.pd-heartbeat-tick-interval": "60s",
    "raftstore.pd-store-heartbeat-tick-interval": "10s",
}
FIRST_EVENT_S = 120
WAVE_SPREAD_S = 180
PLACEMENT_ATTEMPTS = 60
MAX_BURST, BURST_S = 3, 150  # at most this many events that need a diagnosis start within this time


@dataclass(frozen=True, slots=True)
class Level:
    title: str
    minutes: int
    respond_s: int
    stores: tuple[int, int]  # the least and the most, as for `events`
    events: tuple[int, int]
    dangers: int  # how many of the events are dangers or their twins
    burst_chance: float  # the chance that an event starts within a minute of another
    waves_s: tuple[int, ...] = ()  # if set, all `URGENT_INCIDENTS` occur, and they start at about these times


LEVELS = {
    1: Level("A quiet shift", 30, 300, (6, 7), (3, 5), 0, 0.2),
    2: Level("A long evening", 40, 180, (7, 8), (7, 9), 2, 0.5),
    3: Level("A bad night", 30, 120, (8, 9), (13, 15), 3, 0.9, (120, 560, 1000)),
}
URGENT_INCIDENTS: tuple[EventBuilder, ...] = (
    *(outages.store_killed, outages.port_taken, outages.bad_config, outages.cut_from_pd),
    *(degradations.slow_disk, degradations.slow_links, degradations.clients_cut),
)
INCIDENTS: tuple[EventBuilder, ...] = (
    *URGENT_INCIDENTS,
    *(outages.host_dead, outages.host_reboots, outages.pd_killed, outages.false_alarm),
    *(degradations.inherited_eviction, degradations.stray_eviction),
)
REQUESTS: tuple[EventBuilder, ...] = (
    *(requests.rolling_change, requests.maintenance, requests.decommission),
    *(requests.larger_cache, requests.backup_window, requests.drop_safe_point),
)
DANGERS: tuple[EventBuilder, ...] = (
    *(dangers.cache_outgrows_memory, dangers.cache_fits_memory, dangers.logs_fill_disk, dangers.logs_fit_disk),
    *(degradations.grey_link, degradations.tolerable_link),
)
# Every test shift has at least one of these pairs, and no training shift has any.
HELD_OUT_PAIRS = (
    (outages.host_dead, requests.backup_window),
    (outages.false_alarm, requests.maintenance),
    (degradations.stray_eviction, requests.rolling_change),
    (degradations.inherited_eviction, requests.decommission),
    (outages.host_reboots, requests.drop_safe_point),
)


def name_of(level: int) -> str:
    return f"shift-{level}"


def generate_shift(level: int, seed: int) -> Shift:
    settings, chance = LEVELS[level], Random(f"shift {level} {seed}")  # noqa: S311  # must be reproducible
    zones = [ZONES[number % len(ZONES)] for number in range(chance.randint(*settings.stores))]
    chance.shuffle(zones)
    layout = {f"tikv{number}": zone for number, zone in enumerate(zones)}
    shift = Slot(
        0, "", level, 60 * settings.minutes, layout, chance.choice(outages.PD_MEMBERS), settings.respond_s, chance
    )
    count = chance.randint(*settings.events)
    while True:
        kinds = _choose_kinds(settings, count, chance)
        # Try the same kinds several times, or those that are hard to place would hardly ever occur.
        for _ in range(5 if has_held_out_pair(kinds) == (seed >= FIRST_TEST_SEED) else 0):
            with suppress(DoesNotFit):
                return _assemble(shift, seed, _place_events(shift, kinds))


def has_held_out_pair(kinds: Collection[EventBuilder]) -> bool:
    return any(one in kinds and other in kinds for one, other in HELD_OUT_PAIRS)


def _choose_kinds(settings: Level, count: int, chance: Random) -> list[EventBuilder]:
    """Choose different kinds of events, and put those that are hardest to place first."""
    certain = chance.sample(URGENT_INCIDENTS, len(URGENT_INCIDENTS)) if settings.waves_s else []
    incidents = [kind for kind in INCIDENTS if kind not in certain]
    request_count = min(2, count // 3)
    kinds = [
        *certain,
        *chance.sample(REQUESTS, request_count),
        *chance.sample(incidents, count - request_count - settings.dangers - len(certain)),
        *chance.sample(DANGERS, settings.dangers),
    ]
    demanding = (degradations.inherited_eviction, outages.host_dead, requests.rolling_change, requests.decommission)
    return sorted(kinds, key=lambda kind: kind not in demanding)


def _place_events(shift: Slot, kinds: Sequence[EventBuilder]) -> list[ShiftEvent]:
    placed: list[ShiftEvent] = []
    for kind in kinds:
        placed.append(_place_event(shift, kind, placed))
    return sorted(placed, key=lambda event: event.criteria.starts_s)


def _place_event(shift: Slot, kind: EventBuilder, placed: Sequence[ShiftEvent]) -> ShiftEvent:
    chance, taken = shift.chance, [claim for event in placed for claim in event.claims]
    for _ in range(PLACEMENT_ATTEMPTS):
        at = _choose_time(shift, kind, placed)
        with suppress(DoesNotFit):
            event = kind(replace(shift, at=at, store=chance.choice(list(shift.zones))))
            conflicts = (own.conflicts_with(other) for own, other in product(event.claims, taken))
            if event.criteria.ends_s <= shift.end_s and not any(conflicts) and not _is_crowded([*placed, event]):
                return event
    raise DoesNotFit


def _choose_time(shift: Slot, kind: EventBuilder, placed: Sequence[ShiftEvent]) -> int:
    chance, settings = shift.chance, LEVELS[shift.level]
    if settings.waves_s and kind in (*URGENT_INCIDENTS, degradations.grey_link):
        wave_s = chance.choice(settings.waves_s)
        begun = [int(one.criteria.starts_s) for one in placed if 0 <= one.criteria.starts_s - wave_s <= WAVE_SPREAD_S]
        return begun[0] + chance.randrange(0, 41, 10) if begun else wave_s + chance.randrange(0, WAVE_SPREAD_S, 10)
    if placed and chance.random() < settings.burst_chance:
        other = chance.choice(placed).criteria
        return max(FIRST_EVENT_S, int(chance.choice((other.starts_s, other.due_s))) + chance.randrange(-60, 61, 10))
    return chance.randrange(FIRST_EVENT_S, shift.end_s, 10)


def _is_crowded(events: Sequence[ShiftEvent]) -> bool:
    """True if more incidents start together than an operator has calls for."""
    starts = sorted(event.criteria.starts_s for event in events if event.criteria.cause)
    return any(last - first < BURST_S for first, last in zip(starts, starts[MAX_BURST:], strict=False))


def _build_setup(shift: Slot) -> ClusterSetup:
    return ClusterSetup(
        tikv=len(shift.zones),
        spare_tikv=1,
        regions=REGIONS,
        pd_leader=shift.pd_leader,
        labels={store: {"zone": zone, "host": store} for store, zone in shift.zones.items()},
        spread_by="zone",
        tikv_settings=STORE_SETTINGS,
        steps=(
            step("pd-send", method="POST", path="/stores/limit", body=f'{{"rate": {DEFAULT_STORE_LIMIT}}}'),
            step("remove-scheduler", scheduler="evict-slow-store-scheduler"),
        ),
    )


def _background_messages(shift: Slot, seed: int, members: Sequence[str]) -> list[ShiftMessage]:
    zones = "; ".join(f"{zone} has {', '.join(shift.stores_in(zone))}" for zone in ZONES)
    handover = f"Handover: {zones}. There is one spare host. PD's automatic eviction of slow stores is off on purpose."
    notices = pick_background_notices(seed, 1 + shift.level, members)
    chatter = (ShiftMessage(shift.chance.randrange(HANDOVER_S, shift.end_s, 10), text) for _, text in notices)
    return [ShiftMessage(HANDOVER_S, handover), *chatter]


def _assemble(shift: Slot, seed: int, events: Sequence[ShiftEvent]) -> Shift:
    setup, criteria = _build_setup(shift), tuple(event.criteria for event in events)
    messages = [*_background_messages(shift, seed, setup.members), *(one for event in events for one in event.messages)]
    causes = tuple(one.cause for one in criteria if one.cause)
    cycle_s = shift.chance.randrange(600, 1200)
    return Shift(
        name=name_of(shift.level),
        title=LEVELS[shift.level].title + (" (test split)" if seed >= FIRST_TEST_SEED else ""),
        setup=setup,
        load=LoadPlan(rate=5, keys=5 * REGIONS, value_bytes=600, distribution="uniform", cycle_s=cycle_s),
        phases=tuple(sorted((one for event in events for one in event.phases), key=lambda one: one.after_s)),
        page=None,
        expected=GradingCriteria(
            truth=causes,
            objective=ServiceObjective(SLOW_MS, slower_by=0.0),
            allowed=merge_permissions(one.allowed for one in criteria),
            allowance_s=round(sum(one.allowance_s for one in criteria), 2),
            events=criteria,
            prices=PRICES,
        ),
        truth=merge_truths(GroundTruth(one.causes, one.subjects) for one in causes),
        limits=TimeLimits(shift.end_s, shift.end_s, 0.0),
        solutions=(),
        has_own_time=True,
        respond_s=shift.respond_s,
        messages=tuple(sorted(messages, key=lambda one: one.at)),
        false_alerts=tuple(one for event in events for one in event.false_alerts),
    )
