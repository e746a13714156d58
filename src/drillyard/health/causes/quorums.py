"""Signs of a lost quorum, and of trouble among the PD members."""

from __future__ import annotations

from collections.abc import Iterable

from drillyard.health.causes import processes
from drillyard.health.causes.cause import Found
from drillyard.health.checks import PD_PROBES
from drillyard.health.exits import how_ended
from drillyard.health.facts import Facts
from drillyard.health.survivability import survivability_of
from drillyard.model.observation import (
    CountSeen,
    PdMembersSeen,
    Probe,
    SelfSeen,
)
from drillyard.model.topology import quorum

ELECTION_S = 10.0  # PD members that have run for less may still be electing


def pd_quorum_lost(facts: Facts) -> Found | None:
    """Too few PD run; or too few answer at all while one that does says that it cannot serve."""
    names = [pd.name for pd in facts.pds]
    if not names:
        return None
    away = [name for name in names if facts.is_gone(name)]
    if not _missing_count(names, away) and min(facts.age_s(name) for name in names) >= ELECTION_S:
        # Who was started just now may be silent, and whoever is alone then says so.
        silent = [name for name in names if not facts.runs(name) or not facts.answers(name, PD_PROBES)]
        if any(_own_health(facts, name) is False for name in names if name not in silent):
            away = silent
    missing = _missing_count(names, away)
    return Found(tuple(away), _states(facts, away), missing) if missing else None


def _missing_count(names: list[str], away: list[str]) -> int:
    """How many of those that are away must come back for a quorum."""
    return max(0, quorum(len(names)) - (len(names) - len(away)))


def region_quorum_lost(facts: Facts) -> Found | None:
    """Regions without a quorum, because members with their replicas are gone: by the regions' own peers where PD was
    asked for them, otherwise by counting, where that is certain."""
    away = [one.name for one in facts.tikvs if facts.is_gone(one.name)]
    own = processes.crashed(facts) or (processes.killed(facts) if len(facts.tikvs) == 1 else None)
    if own is not None and set(away) <= set(own.members):
        return None  # their panics say more, and so does the end of the only store
    if facts.observation.once(Probe.REGIONS) is not None:
        lost = survivability_of(facts.observation).tikv.lost
        return Found(tuple(away), _states(facts, away), 1) if away and lost.count else None
    replicas = facts.observation.answer_once(Probe.MAX_REPLICAS, CountSeen)
    if replicas is None and len(facts.tikvs) > 3:
        return None
    count = min(replicas.count if replicas is not None else 3, len(facts.tikvs))
    stores = {member.name: facts.store(member) for member in facts.tikvs}
    holding = [name for name in away if (store := stores[name]) is None or store.region_count]
    missing = len(holding) - (count - quorum(count))
    return Found(tuple(away), _states(facts, away), missing) if count and missing > 0 else None


def no_leader(facts: Facts) -> Found | None:
    """A quorum of PD answers, long enough after its start; and none is leader by its own word too, or all say that
    they are not healthy, as etcd does without a leader."""
    answering = [pd.name for pd in facts.pds if facts.runs(pd.name) and facts.answers(pd.name, PD_PROBES)]
    if not answering or len(answering) < quorum(len(facts.pds)):
        return None
    if min(facts.age_s(name) for name in answering) < ELECTION_S:
        return None
    is_led = _leader(facts) and any(_own_health(facts, name) is not False for name in answering)
    return None if is_led else Found(tuple(answering))


def leader_unreachable(facts: Facts) -> Found | None:
    """The leader answers us; others run and answer for themselves, but not what they must ask the leader for. The
    leader's own health list may fail too: it asks every member, and they ask back."""
    leader = _leader(facts)
    if any(facts.runs(pd.name) and facts.failures(pd.name, (Probe.PD_SELF,)) for pd in facts.pds):
        return None  # a health list waits for each member: one that hangs fails the lists of all
    if not leader or not facts.answers(leader, (Probe.PD_MEMBERS,)):
        return None
    cut = [
        pd.name
        for pd in facts.pds
        if pd.name != leader
        and facts.runs(pd.name)
        and _own_health(facts, pd.name) is not None
        and facts.failures(pd.name, (Probe.PD_HEALTH,))
    ]
    return Found(tuple(cut), leader) if cut else None


def _leader(facts: Facts) -> str:
    """The PD leader that is named and does not itself say otherwise: followers remember one that has stepped down."""
    views = {pd.name: facts.observation.answer(Probe.PD_MEMBERS, pd.name, PdMembersSeen) for pd in facts.pds}
    named = dict.fromkeys(view.leader for view in views.values() if view is not None and view.leader)
    agreed = (name for name in named if (own := views.get(name)) is None or own.leader == name)
    return next(agreed, "")


def _own_health(facts: Facts, pd: str) -> bool | None:
    own = facts.observation.answer(Probe.PD_SELF, pd, SelfSeen)
    return own.healthy if own is not None else None


def removed_pd(facts: Facts) -> Found | None:
    views = {pd.name: facts.observation.answer(Probe.PD_MEMBERS, pd.name, PdMembersSeen) for pd in facts.pds}
    leader = views.get(_leader(facts))
    if leader is None:
        return None
    listed = {member.name for member in leader.members}
    removed = tuple(name for name, own in views.items() if own is not None and facts.runs(name) and name not in listed)
    return Found(removed) if removed else None


def _states(facts: Facts, names: Iterable[str]) -> str:
    return ", ".join(f"{name} {_state(facts, name)}" for name in names)


def _state(facts: Facts, name: str) -> str:
    seen = facts.process(name)
    if seen.running:
        return "is paused" if seen.paused else "does not answer"
    return how_ended(seen.exit) if seen.exit is not None else "is not running"
