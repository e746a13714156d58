"""Generate an episode from a level and a seed: a small cluster, and one event or two that interact."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from random import Random

from drillyard.drills.rulesets.shift.assembly import assemble, title_for
from drillyard.drills.rulesets.shift.clusters import draw_cluster
from drillyard.drills.rulesets.shift.drill import Shift
from drillyard.drills.rulesets.shift.events import library, pd_faults, requests
from drillyard.drills.rulesets.shift.events.library import Weights
from drillyard.drills.rulesets.shift.events.parts import LEADER_TRANSFERS, DoesNotFit, ShiftEvent, Slot
from drillyard.drills.rulesets.shift.rules import PRICES, REBUILD_WITHIN_S, TEST_S
from drillyard.model.drill_expectations import Tariff

REGIONS, REGION_MIB = 16, 24
STORES = (4, 5)  # the least and the most
RESPOND_S = REBUILD_WITHIN_S
OVERLOAD_LEVEL, OVERLOAD_STORES, OVERLOAD_RESPOND_S = 4, 3, 900
FIRST_EVENT_S = 15, 30  # the earliest and the latest start
END_S = 1040  # the latest deadline of any event; a limit of each episode's own would tell what its events are
HOLD_S = 20.0
WAITING_SHARE = 0.5  # how much an event's allowance grows if it may have to wait for another's repair
# An episode goes on while its work is incomplete, which must not make it pay to try one diagnosis after another.
EPISODE_PRICES = replace(PRICES, wrong_diagnosis=Tariff(60.0, 60.0, 600.0))
_PD_SETTINGS = {"schedule.tolerant-size-ratio": 1.0}  # by default, PD would not balance so few leaders


@dataclass(frozen=True, slots=True)
class EpisodeLevel:
    title: str
    pair_chance: float  # the chance of two events
    complication_chance: float


LEVELS = {
    1: EpisodeLevel("One plain event", 0.0, 0.0),
    2: EpisodeLevel("One complicated event, or two", 0.4, 0.7),
    3: EpisodeLevel("Two events that interact", 1.0, 0.7),
    OVERLOAD_LEVEL: EpisodeLevel("An overload that comes back", 0.0, 0.0),
}
SINGLE_EVENTS: Weights = {**library.INCIDENTS, **library.REQUESTS}
# The stores of the two events are in different zones, so many regions have a replica on both. Events are staged through
# PD, so one that disrupts PD comes second.
INTERACTIONS: Sequence[tuple[Weights, Weights]] = (
    # Regions lose their quorum, and each store needs its own repair.
    (library.STORE_CRASHES, library.STORE_CRASHES),
    # One alert has two causes, and outlasts the first repair.
    (library.DEGRADATIONS, library.WRONG_LIMITS),
    (library.DEGRADATIONS, library.SLOW_PD_LEADERS),
    (library.WRONG_LIMITS, library.SLOW_PD_LEADERS),
    # One store must lose its leaders, and another must get its own back.
    (library.DEGRADATIONS, library.EMPTIED_STORES),
    # Every quorum needs the slow store until the other is back.
    (library.DEGRADATIONS, library.STORE_CRASHES),
    # PD's leadership can move to only one member, and stopping the leader would break the quorum.
    (library.FOLLOWER_CRASHES, {**library.SLOW_PD_LEADERS, pd_faults.cut_from_pd: 2.0}),
    # Planned work takes a second store down, unless the first is repaired in time.
    ({requests.rolling_change: 2.0, requests.maintenance: 1.0}, library.STORE_CRASHES),
)


def name_of(level: int) -> str:
    return f"episode-{level}"


def generate_episode(level: int, seed: int) -> Shift:
    trial, events = plan_episode(level, seed)
    return assemble_episode(trial, level, seed, events)


def single_events_of(level: int) -> Weights:
    return library.OVERLOADS if level == OVERLOAD_LEVEL else SINGLE_EVENTS


def plan_episode(level: int, seed: int, kinds: Weights | None = None) -> tuple[Slot, list[ShiftEvent]]:
    """`kinds` replaces the level's single events."""
    settings, chance = LEVELS[level], Random(f"episode {level} {seed}")  # noqa: S311  # must be reproducible
    is_overload = level == OVERLOAD_LEVEL
    stores, respond_s = (OVERLOAD_STORES, OVERLOAD_RESPOND_S) if is_overload else (chance.randint(*STORES), RESPOND_S)
    cluster = draw_cluster(chance, stores=stores, regions=REGIONS, min_stores_per_zone=1)
    trial = Slot(0, "", cluster, END_S, respond_s, chance, settings.complication_chance, is_episode=True)
    is_pair = chance.random() < settings.pair_chance
    families = chance.choice(INTERACTIONS) if is_pair else (kinds or single_events_of(level),)
    while True:
        with suppress(DoesNotFit):
            return trial, _place_events(trial, families)


def _place_events(trial: Slot, families: Sequence[Weights]) -> list[ShiftEvent]:
    chance, zones = trial.chance, trial.cluster.zones
    events, kinds, stores = list[ShiftEvent](), list[object](), list(zones)
    first_s = chance.randint(*FIRST_EVENT_S)
    for number, family in enumerate(families):
        [kind] = library.draw_kinds(chance, family, 1, without=kinds)
        used, store = frozenset(name for one in events for name in one.complications), chance.choice(stores)
        events.append(kind(replace(trial, at=first_s + 5 * number, store=store, used_complications=used)))
        kinds.append(kind)
        taken = {zones.get(member) for member in events[-1].criteria.members}
        stores = [one for one in stores if zones[one] not in taken]
    if sum(any(claim.resource == LEADER_TRANSFERS for claim in event.claims) for event in events) > 1:
        raise DoesNotFit  # one event would keep the other from happening
    return events


def assemble_episode(trial: Slot, level: int, seed: int, events: Sequence[ShiftEvent]) -> Shift:
    factor = 1 + WAITING_SHARE * (len(events) - 1)
    episode = assemble(
        trial,
        [replace(one, criteria=replace(one.criteria, allowance_s=one.criteria.allowance_s * factor)) for one in events],
        name=name_of(level),
        title=title_for(LEVELS[level].title, seed),
        setup=trial.cluster.build_setup(_PD_SETTINGS, REGION_MIB),
        load=trial.cluster.build_load(),
        linger_s=(END_S, END_S),
    )
    # No handover marks the start, so a colleague's steps are recorded as faults.
    phases = tuple(replace(one, name="colleague") if one.steps else one for one in episode.phases)
    expected = replace(episode.expected, hold_s=TEST_S if episode.jobs else HOLD_S, prices=EPISODE_PRICES)
    return replace(episode, phases=phases, expected=expected, may_overload=level == OVERLOAD_LEVEL)
