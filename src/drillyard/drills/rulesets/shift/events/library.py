"""All kinds of events, grouped by the page with which they begin, and how often each is drawn.

The weights favour the events in which a page says least. Whatever an operator could do without looking then succeeds
rarely, which the operator `reflex` measures.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from random import Random

from drillyard.drills.rulesets.shift.events import (
    dangers,
    degradations,
    false_alarms,
    losses,
    outages,
    overloads,
    pd_faults,
    requests,
    space,
    uneven_leaders,
    wrong_settings,
)
from drillyard.drills.rulesets.shift.events.kept_overloads import KEPT
from drillyard.drills.rulesets.shift.events.parts import EventBuilder
from drillyard.drills.rulesets.shift.rules import (
    BAD_REQUESTS,
    LOW_SPACE,
    MEMBER_DOWN,
    STORE_DISCONNECTED,
    UNEVEN_LEADERS,
)

Weights = Mapping[EventBuilder, float]

STORE_CRASHES: Weights = {
    outages.store_killed: 1.0,
    outages.store_stopped: 1.2,
    outages.store_frozen: 0.7,
    outages.out_of_memory: 1.0,
    outages.port_taken: 3.0,
    outages.bad_config: 5.0,
}
FOLLOWER_CRASHES: Weights = {outages.pd_killed: 0.5, outages.pd_stopped: 0.5, outages.pd_port_taken: 1.0}
LOSSES: Weights = {losses.host_dead: 1.0, losses.host_reboots: 0.4, losses.disk_wiped: 0.7, losses.data_corrupt: 0.7}
DEGRADATIONS: Weights = {
    degradations.slow_disk: 7.0,
    degradations.slow_links: 6.0,
    degradations.lossy_link: 3.5,
    degradations.clients_cut: 1.5,
}
WRONG_LIMITS: Weights = {
    wrong_settings.entry_limit: 6.5,
    wrong_settings.write_quota: 7.0,
    wrong_settings.reserved_space: 4.5,
}
SLOW_PD_LEADERS: Weights = {pd_faults.far_pd_leader: 4.0, pd_faults.pd_slow_disk: 3.0}
STUCK_PD_LEADERS: Weights = {pd_faults.pd_disk_hung: 1.0, pd_faults.pd_port_blocked: 1.2}
EMPTIED_STORES: Weights = {uneven_leaders.stray_eviction: 0.7, uneven_leaders.leaders_rejected: 4.0}
FALSE_ALARMS: Weights = {false_alarms.false_alarm: 1.5}

BY_ALERT: Mapping[str, Weights] = {
    MEMBER_DOWN: {**STORE_CRASHES, **FOLLOWER_CRASHES, **LOSSES, **FALSE_ALARMS},
    STORE_DISCONNECTED: {pd_faults.cut_from_pd: 0.8, wrong_settings.rare_heartbeats: 3.5, **FALSE_ALARMS},
    LOW_SPACE: {space.old_logs: 0.6, **FALSE_ALARMS},
    BAD_REQUESTS: {
        wrong_settings.small_capacity: 2.5,  # the store rejects writes long before a fifth of its capacity is left
        **DEGRADATIONS,
        **WRONG_LIMITS,
        **SLOW_PD_LEADERS,
        **STUCK_PD_LEADERS,
        pd_faults.pd_blip: 1.5,
    },
    UNEVEN_LEADERS: {
        **EMPTIED_STORES,
        uneven_leaders.leaders_granted: 0.7,
        uneven_leaders.leader_weight: 2.5,
        uneven_leaders.balancing_off: 3.5,
        degradations.evicted_on_purpose: 2.0,
    },
}
INCIDENTS: Weights = {kind: weight for kinds in BY_ALERT.values() for kind, weight in kinds.items()}
REQUESTS: Weights = {
    requests.rolling_change: 1.6,
    requests.maintenance: 1.0,
    requests.decommission: 1.0,
    requests.larger_cache: 1.2,
    requests.drop_safe_point: 1.2,
}
# These take too long for an episode.
SHIFT_INCIDENTS: Weights = {**INCIDENTS, degradations.inherited_eviction: 2.0}
SHIFT_REQUESTS: Weights = {**REQUESTS, requests.backup_window: 0.4}
DANGERS: Weights = dict.fromkeys(
    (
        *(dangers.cache_outgrows_memory, dangers.cache_fits_memory, dangers.logs_fill_disk, dangers.logs_fit_disk),
        *(degradations.grey_link, degradations.tolerable_link),
    ),
    1.0,
)
_KEPT_COMBINATIONS = [one for one in overloads.COMBINATIONS if one.name in KEPT]
# Load can be announced for a quiet store only if leaders stay where they are, so the other combinations are easier.
OVERLOADS: Weights = {overloads.overload_kind(one): 0.4 if one.moves_leaders else 1.0 for one in _KEPT_COMBINATIONS}
# In a shift, other events move leaders and change the stores' files.
SHIFT_OVERLOADS: Weights = {
    overloads.overload_kind(one): 1.0
    for one in _KEPT_COMBINATIONS
    if not one.moves_leaders and one.weakness != "small-pool"
}


def draw_kinds(chance: Random, weights: Weights, count: int, without: Collection[object] = ()) -> list[EventBuilder]:
    """Draw different kinds of events."""
    left = {kind: weight for kind, weight in weights.items() if kind not in without}
    drawn = []
    for _ in range(count):
        drawn += chance.choices(list(left), list(left.values()))
        del left[drawn[-1]]
    return drawn
