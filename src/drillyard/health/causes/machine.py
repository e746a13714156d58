"""Detectors for machine-wide problems: system sleep, clock jumps, and another cluster using this one's addresses."""

from __future__ import annotations

from drillyard.health.causes.cause import Found, join
from drillyard.health.checks import CLOCK_SKEW_S, DISCONNECTED_S
from drillyard.health.facts import Facts
from drillyard.model.observation import (
    PdMembersSeen,
    Probe,
    TimestampsSeen,
)

SLEPT_S = 3.0  # a stall this long counts as system sleep; even the slowest probe takes less
CLOCK_SET_S = 2.0  # minimum clock step to report; NTP adjusts the clock gradually and never steps this far
AWAKE_S = 30.0  # time that a cluster needs to recover after the machine wakes up


def slept(facts: Facts) -> Found | None:
    pace = facts.pace
    if _someone_is_away(facts) or pace.slept_s < SLEPT_S or pace.woke_ago_s > AWAKE_S:
        return None
    return Found(found=f"{pace.slept_s:.0f} s")


def _someone_is_away(facts: Facts) -> bool:
    """True if a member has exited or is paused, which neither system sleep nor a clock jump can explain."""
    return bool(facts.ends) or any(facts.is_gone(one.name) for one in facts.observation.started.members)


def clock_jumped(facts: Facts) -> Found | None:
    """Detect a clock jump or clock skew.

    Any of these counts: the local clock was changed, PD's timestamps disagree with the local clock, or PD lists a
    store as Up although its last heartbeat is in the future or old enough for it to be Disconnected.
    """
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
            text = f"PD lists {member.name} as Up, but its last heartbeat is {_away(ahead_s, 'ahead of', 'behind')}"
            return Found((listed.member,), f"{text} this machine's clock")
    return None


def foreign_cluster(facts: Facts) -> Found | None:
    """Detect a PD that belongs to a different cluster.

    Cluster IDs are compared if the expected ID is known. Otherwise a PD is foreign if it lists none of this cluster's
    PD members.
    """
    ours, names = facts.observation.started.cluster_id, {pd.name for pd in facts.pds}
    for name in (pd.name for pd in facts.pds):
        view = facts.observation.answer(Probe.PD_MEMBERS, name, PdMembersSeen)
        if view is None or not view.cluster_id:
            continue
        if ours is not None and view.cluster_id != ours:
            return Found((name,), f"{name} reports cluster ID {view.cluster_id} instead of {ours}")
        if ours is None and view.members and not names & {member.name for member in view.members}:
            return Found((name,), f"{name} lists {join(member.name for member in view.members)}")
    return None


def _away(seconds: float, forwards: str, backwards: str) -> str:
    return f"{abs(seconds):.0f} s {forwards if seconds > 0 else backwards}"
