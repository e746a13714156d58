"""Detectors for lost quorums and for PD leadership and membership problems."""

from __future__ import annotations

from collections.abc import Iterable

from drillyard.health.causes import processes
from drillyard.health.causes.cause import RuleMatch
from drillyard.health.checks import PD_PROBES
from drillyard.health.exits import describe_exit
from drillyard.health.facts import DiagnosisInput
from drillyard.health.survivability import compute_survivability
from drillyard.model.observation import (
    ObservedPdMembers,
    Probe,
    SelfReportedHealth,
)
from drillyard.model.topology import quorum

ELECTION_S = 10.0  # PD members may still be electing a leader for this long after they start


def detect_lost_pd_quorum(facts: DiagnosisInput) -> RuleMatch | None:
    """Detect that PD has lost its quorum.

    The quorum is lost if the running PD members do not form a majority. It also counts as lost if the responsive
    members do not form a majority and one of them reports itself unhealthy.
    """
    names = [pd.name for pd in facts.pds]
    if not names:
        return None
    away = [name for name in names if facts.is_gone(name)]
    if not _count_needed_for_quorum(names, away) and min(facts.uptime_s(name) for name in names) >= ELECTION_S:
        # This only applies after start-up, when unresponsive and unhealthy members are no longer expected.
        silent = [name for name in names if not facts.is_active(name) or not facts.has_responded(name, PD_PROBES)]
        if any(_self_reported_health(facts, name) is False for name in names if name not in silent):
            away = silent
    missing = _count_needed_for_quorum(names, away)
    return RuleMatch(tuple(away), _describe_members(facts, away), missing) if missing else None


def _count_needed_for_quorum(names: list[str], away: list[str]) -> int:
    """Return how many of the members in `away` must come back to restore a quorum."""
    return max(0, quorum(len(names)) - (len(names) - len(away)))


def detect_lost_region_quorum(facts: DiagnosisInput) -> RuleMatch | None:
    """Detect regions that have lost their quorum because stores have exited, or are paused or frozen.

    This uses each region's peers if the region list was requested. Otherwise it compares the number of unavailable
    stores with the replica count. A store that PD does not list holds no replicas, so it is ignored.
    """
    registered = facts.registered_tikvs
    away = [tikv.name for tikv in registered if facts.is_gone(tikv.name) or facts.is_frozen(tikv)]
    own = processes.detect_crashed(facts) or (processes.detect_killed(facts) if len(facts.tikvs) == 1 else None)
    if own is not None and set(away) <= set(own.members):
        return None  # leave this to the more informative cause `crashed` (or `killed`, in a single-store cluster)
    if facts.observation.cluster_reading(Probe.REGIONS) is not None:
        lost = compute_survivability(facts.observation).tikv.lost
        return RuleMatch(tuple(away), _describe_members(facts, away), 1) if away and lost.count else None
    if not facts.voter_counts and len(registered) > 3:
        return None
    count = min(max(facts.voter_counts, default=3), len(registered))
    stores = {member.name: facts.store(member) for member in registered}
    holding = [name for name in away if (store := stores[name]) is None or store.region_count]
    missing = len(holding) - (count - quorum(count))
    return RuleMatch(tuple(away), _describe_members(facts, away), missing) if count and missing > 0 else None


def detect_no_leader(facts: DiagnosisInput) -> RuleMatch | None:
    """Detect that PD has no leader, although most PD members respond and have had time to hold an election.

    PD counts as leaderless if no member reports itself as the leader. It also counts as leaderless if all members
    report themselves unhealthy, which is how etcd behaves without a leader.
    """
    answering = [pd.name for pd in facts.pds if facts.is_active(pd.name) and facts.has_responded(pd.name, PD_PROBES)]
    if not answering or len(answering) < quorum(len(facts.pds)):
        return None
    if min(facts.uptime_s(name) for name in answering) < ELECTION_S:
        return None
    is_led = _find_pd_leader(facts) and any(_self_reported_health(facts, name) is not False for name in answering)
    return None if is_led else RuleMatch(tuple(answering))


def detect_unreachable_leader(facts: DiagnosisInput) -> RuleMatch | None:
    """Detect that PD followers cannot reach the PD leader, although Drillyard can.

    Such a follower still serves local requests, but fails requests that must be forwarded to the leader. The leader's
    own health endpoint is ignored, because that endpoint queries every follower and so may fail too.
    """
    leader = _find_pd_leader(facts)
    if any(facts.is_active(pd.name) and facts.probe_errors(pd.name, (Probe.PD_SELF,)) for pd in facts.pds):
        return None  # PD's health endpoint queries all members, so one hung member makes it fail on every PD
    if not leader or not facts.has_responded(leader, (Probe.PD_MEMBERS,)):
        return None
    cut = [
        pd.name
        for pd in facts.pds
        if pd.name != leader
        and facts.is_active(pd.name)
        and _self_reported_health(facts, pd.name) is not None
        and facts.probe_errors(pd.name, (Probe.PD_HEALTH,))
    ]
    return RuleMatch(tuple(cut), leader) if cut else None


def _find_pd_leader(facts: DiagnosisInput) -> str:
    """Return the reported PD leader, or an empty string if there is none.

    Followers may still report a leader that has stepped down, so a member that denies being the leader is skipped.
    """
    views = {pd.name: facts.observation.answer(Probe.PD_MEMBERS, pd.name, ObservedPdMembers) for pd in facts.pds}
    named = dict.fromkeys(view.leader for view in views.values() if view is not None and view.leader)
    agreed = (name for name in named if (own := views.get(name)) is None or own.leader == name)
    return next(agreed, "")


def _self_reported_health(facts: DiagnosisInput, pd: str) -> bool | None:
    own = facts.observation.answer(Probe.PD_SELF, pd, SelfReportedHealth)
    return own.healthy if own is not None else None


def detect_removed_pd(facts: DiagnosisInput) -> RuleMatch | None:
    views = {pd.name: facts.observation.answer(Probe.PD_MEMBERS, pd.name, ObservedPdMembers) for pd in facts.pds}
    leader = views.get(_find_pd_leader(facts))
    if leader is None:
        return None
    listed = {member.name for member in leader.members}
    removed = tuple(
        name for name, own in views.items() if own is not None and facts.is_active(name) and name not in listed
    )
    return RuleMatch(removed) if removed else None


def _describe_members(facts: DiagnosisInput, names: Iterable[str]) -> str:
    return ", ".join(f"{name} {_describe_member_state(facts, name)}" for name in names)


def _describe_member_state(facts: DiagnosisInput, name: str) -> str:
    seen = facts.member_state(name)
    if seen.running:
        return "is paused" if seen.paused else "is not responding"
    return describe_exit(seen.exit) if seen.exit is not None else "is not running"
