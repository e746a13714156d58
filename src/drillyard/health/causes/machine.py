"""Detectors for machine-wide problems: system sleep, clock jumps, and addresses taken over by another cluster."""

from __future__ import annotations

from drillyard.health.causes.cause import RuleMatch, join_names
from drillyard.health.checks import CLOCK_SKEW_S, DISCONNECTED_S
from drillyard.health.facts import DiagnosisInput
from drillyard.model.observation import (
    ObservedPdMembers,
    ObservedTimestamps,
    Probe,
)

MIN_SLEEP_S = 3.0  # a stall this long counts as system sleep; even the slowest probe takes less
MIN_CLOCK_JUMP_S = 2.0  # minimum clock step to report; NTP adjusts the clock gradually and never steps this far
WAKE_RECOVERY_S = 30.0  # time that a cluster needs to recover after the machine wakes up


def detect_system_sleep(facts: DiagnosisInput) -> RuleMatch | None:
    pace = facts.pace
    if _has_inactive_member(facts) or pace.slept_s < MIN_SLEEP_S or pace.woke_ago_s > WAKE_RECOVERY_S:
        return None
    return RuleMatch(found=f"{pace.slept_s:.0f} s")


def _has_inactive_member(facts: DiagnosisInput) -> bool:
    """True if any member has exited or is paused. System sleep and clock jumps cannot cause either state."""
    return bool(facts.ends) or any(facts.is_gone(member.name) for member in facts.observation.started.members)


def detect_clock_jump(facts: DiagnosisInput) -> RuleMatch | None:
    """Detect a clock jump or clock skew from any of these signs.

    - The local clock was changed.
    - PD's timestamps disagree with the local clock.
    - PD lists a store as Up, but the store's last heartbeat is in the future.
    - PD lists a store as Up, but the last heartbeat is so old that the store should be Disconnected.
    """
    if _has_inactive_member(facts):
        return None
    set_s = facts.pace.clock_set_s
    if abs(set_s) >= MIN_CLOCK_JUMP_S:
        return RuleMatch(found=f"this machine's clock was set {_format_offset(set_s, 'forwards', 'back')}")
    reading = facts.observation.cluster_reading(Probe.TIMESTAMPS)
    seen = facts.observation.cluster_answer(Probe.TIMESTAMPS, ObservedTimestamps)
    if reading is not None and seen is not None:
        ahead_s = seen.second[0] / 1000 - reading.answered_at
        if abs(ahead_s) > CLOCK_SKEW_S:
            who = (reading.member,) if reading.member else ()
            return RuleMatch(
                who, f"PD's timestamps are {_format_offset(ahead_s, 'ahead of', 'behind')} this machine's clock"
            )
    listed = facts.observation.cluster_reading(Probe.STORES)
    for member in facts.tikvs:
        store = facts.store(member)
        if listed is None or store is None or store.state != "Up" or not store.last_heartbeat:
            continue
        ahead_s = store.last_heartbeat - listed.answered_at
        if ahead_s > CLOCK_SKEW_S or ahead_s < -(DISCONNECTED_S + CLOCK_SKEW_S):
            offset = _format_offset(ahead_s, "ahead of", "behind")
            text = f"PD lists {member.name} as Up, but its last heartbeat is {offset}"
            return RuleMatch((listed.member,), f"{text} this machine's clock")
    return None


def detect_foreign_cluster(facts: DiagnosisInput) -> RuleMatch | None:
    """Detect a PD that belongs to a different cluster.

    If the expected cluster ID is known, the PD must report that ID. Otherwise the PD's member list must include at
    least one of the expected PD members.
    """
    ours, names = facts.observation.started.cluster_id, {pd.name for pd in facts.pds}
    for name in (pd.name for pd in facts.pds):
        view = facts.observation.answer(Probe.PD_MEMBERS, name, ObservedPdMembers)
        if view is None or not view.cluster_id:
            continue
        if ours is not None and view.cluster_id != ours:
            return RuleMatch((name,), f"{name} reports cluster ID {view.cluster_id} instead of {ours}")
        if ours is None and view.members and not names & {member.name for member in view.members}:
            return RuleMatch((name,), f"{name} lists {join_names(member.name for member in view.members)}")
    return None


def _format_offset(seconds: float, forwards: str, backwards: str) -> str:
    return f"{abs(seconds):.0f} s {forwards if seconds > 0 else backwards}"
