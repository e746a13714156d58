"""Signs of trouble with the whole machine: a sleep, a clock that jumped, another cluster at our addresses."""

from __future__ import annotations

from drillyard.health.causes.cause import Found, join
from drillyard.health.checks import CLOCK_SKEW_S, DISCONNECTED_S
from drillyard.health.facts import Facts
from drillyard.model.observation import (
    PdMembersSeen,
    Probe,
    TimestampsSeen,
)

SLEPT_S = 3.0  # no observation is so late by chance: our own longest answer takes less
CLOCK_SET_S = 2.0  # NTP slews, and never steps so far
AWAKE_S = 30.0  # what a sleep disturbed is over by then


def slept(facts: Facts) -> Found | None:
    pace = facts.pace
    if _someone_is_away(facts) or pace.slept_s < SLEPT_S or pace.woke_ago_s > AWAKE_S:
        return None
    return Found(found=f"{pace.slept_s:.0f} s")


def _someone_is_away(facts: Facts) -> bool:
    """Neither a sleep nor a clock ends or pauses a member."""
    return bool(facts.ends) or any(facts.is_gone(one.name) for one in facts.observation.started.members)


def clock_jumped(facts: Facts) -> Found | None:
    """A clock was set here, PD's timestamps are not of this time, or PD calls Up a store whose heartbeat is, by our
    clock, older than what PD calls Disconnected, or still to come."""
    if _someone_is_away(facts):
        return None
    set_s = facts.pace.clock_set_s
    if abs(set_s) >= CLOCK_SET_S:
        return Found(found=f"this machine's clock was set {_away(set_s, 'forwards', 'back')}")
    reading = facts.observation.once(Probe.TIMESTAMPS)
    seen = facts.observation.answer_once(Probe.TIMESTAMPS, TimestampsSeen)
    if reading is not None and seen is not None:
        ahead_s = seen.second[0] / 1000 - reading.answered_at
        if abs(ahead_s) > CLOCK_SKEW_S:
            who = (reading.member,) if reading.member else ()
            return Found(who, f"PD's timestamps are {_away(ahead_s, 'ahead of', 'behind')} this machine's clock")
    listed = facts.observation.once(Probe.STORES)
    for member in facts.tikvs:
        store = facts.store(member)
        if listed is None or store is None or store.state != "Up" or not store.last_heartbeat:
            continue
        ahead_s = store.last_heartbeat - listed.answered_at
        if ahead_s > CLOCK_SKEW_S or ahead_s < -(DISCONNECTED_S + CLOCK_SKEW_S):
            text = f"PD calls {member.name} Up by a heartbeat that is {_away(ahead_s, 'ahead of', 'behind')}"
            return Found((listed.member,), f"{text} this machine's clock")
    return None


def foreign_cluster(facts: Facts) -> Found | None:
    """A PD answers for another cluster id; or, where ours is not known yet, lists none of the PD that we started."""
    ours, names = facts.observation.started.cluster_id, {pd.name for pd in facts.pds}
    for name in (pd.name for pd in facts.pds):
        view = facts.observation.answer(Probe.PD_MEMBERS, name, PdMembersSeen)
        if view is None or not view.cluster_id:
            continue
        if ours is not None and view.cluster_id != ours:
            return Found((name,), f"{name} answers for cluster {view.cluster_id}, ours is {ours}")
        if ours is None and view.members and not names & {member.name for member in view.members}:
            return Found((name,), f"{name} lists {join(member.name for member in view.members)}")
    return None


def _away(seconds: float, forwards: str, backwards: str) -> str:
    return f"{abs(seconds):.0f} s {forwards if seconds > 0 else backwards}"
