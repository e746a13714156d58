"""Detectors that rely on missing or slow responses: cut links, lagging replicas, CPU starvation and slow starts."""

from __future__ import annotations

import re

from drillyard.health.causes.cause import Found
from drillyard.health.causes.quorums import ELECTION_S
from drillyard.health.facts import Facts
from drillyard.health.log_lines import STAMP, logged_at, of_last_run
from drillyard.health.replicas import (
    cut_links,
    failed_writes,
    lagging,
    late_by_pd,
    link_text,
)
from drillyard.model.observation import (
    PdHealthSeen,
    Probe,
    SelfSeen,
)
from drillyard.model.topology import Role

STARVED = 0.5  # a member is starved if it spends more than this fraction of its time waiting for a CPU
QUIET_S = 5.0  # a starting member is stuck if it is unresponsive and makes no progress for this long
STALL_S = 30.0  # the same limit for members that do respond; longer, because stores report only every 10 s
STARTING_S = 120.0  # a member counts as starting for at most this long
LOADS_REGION = '"create peer"'  # logged for each region that a store loads, so every occurrence is progress
MOST_LINKS = 5  # maximum number of links listed in a message


def link_cut(facts: Facts) -> Found | None:
    """Detect cut links. If all of them involve the same member, that member is reported as the affected one."""
    links = cut_links(facts.observation)
    ends_at = tuple(dict.fromkeys(name for link in links for name in link))
    shared = tuple(name for name in ends_at if all(name in link for link in links))
    pairs = {frozenset(link): link for link in sorted(links, key=lambda link: (link[0] in shared, link))}
    return Found(shared or ends_at, ", ".join(map(link_text, sorted(pairs.values())[:MOST_LINKS]))) if links else None


def replica_behind(facts: Facts) -> Found | None:
    lags = lagging(facts.observation).items()
    behind = {name: text for name, text in late_by_pd(facts.observation).items() if facts.age_s(name) >= ELECTION_S}
    behind |= {link[1]: text for link, text in lags if min(map(facts.age_s, link)) >= ELECTION_S}
    behind = {name: text for name, text in behind.items() if not _own_failures(facts, name)}
    return Found(tuple(behind), ", ".join(behind.values())) if behind else None


def starved(facts: Facts) -> Found | None:
    """Detect that the members holding up the health checks spend most of their time waiting for a CPU."""
    waits = facts.pace.cpu_waits
    shares = {name: waits[name] for name in _awaited(facts) if facts.runs(name) and waits.get(name, 0.0) > STARVED}
    return Found(tuple(shares), f"{max(shares.values()):.0%} of the time") if shares else None


def not_serving(facts: Facts) -> Found | None:
    """Detect a running member that fails requests even though it reports itself healthy or started long ago."""
    for write in failed_writes(facts.observation):
        if write.failure is None:
            continue
        at = write.failure.member
        own = facts.observation.answer(Probe.STORE_SELF, at, SelfSeen) if at else None
        if at and facts.runs(at) and own is not None and own.healthy:
            return Found((at,), write.failure.text)
    for name in facts.named():
        failed = _own_failures(facts, name)
        if failed and facts.runs(name) and (facts.age_s(name) > STARTING_S or _works_for_others(facts, name)):
            return Found((name,), failed[0])
    return None


def _works_for_others(facts: Facts, name: str) -> bool:
    """True if a member that failed a probe has since responded to the PD leader or sent it a heartbeat."""
    if facts.age_s(name) < ELECTION_S:
        return False
    store = next((facts.store(member) for member in facts.tikvs if member.name == name), None)
    if store is not None:
        return store.last_heartbeat > facts.observation.at
    return any(
        (name, True) in seen.healthy for seen in facts.observation.answers(Probe.PD_HEALTH, PdHealthSeen).values()
    )


def slow_start(facts: Facts) -> Found | None:
    """Detect recently started members that are not ready yet but are still making progress."""
    starting = _starting(facts)
    if not starting or min(_quiet_s(facts, name) for name in starting) >= STALL_S:
        return None
    return Found(tuple(starting), f"{max(0.0, min(facts.age_s(name) for name in starting)):.1f} s")


def hang(facts: Facts) -> Found | None:
    """Detect recently started members that are unresponsive and make no progress."""
    stuck = [n for n in _starting(facts) if _own_failures(facts, n) and _quiet_s(facts, n) >= QUIET_S]
    return Found(tuple(stuck), f"{min(_quiet_s(facts, name) for name in stuck):.0f} s") if stuck else None


def _awaited(facts: Facts) -> tuple[str, ...]:
    """Return the members that keep a health check from passing, narrowed to the unresponsive ones if there are any."""
    named = facts.named() or tuple(one.name for one in facts.observation.started.members)
    return tuple(name for name in named if _own_failures(facts, name)) or named


def _starting(facts: Facts) -> list[str]:
    """Return the recently started, running members that keep a health check from passing."""
    return [
        name
        for name in _awaited(facts)
        if facts.runs(name) and facts.process(name).began_at > 0 and facts.age_s(name) <= STARTING_S
    ]


def _quiet_s(facts: Facts, name: str) -> float:
    """Return the seconds since the member last made progress.

    Progress is a change in the cluster status during the wait, or a kind of log line that is new in this run.
    Repeated lines do not count, because a retry loop logs the same message over and over.
    """
    now = facts.observation.at
    newest, kinds = facts.process(name).began_at, set[str]()
    for line in of_last_run(facts.words.get(name, ())):
        kind = line if LOADS_REGION in line else re.sub(r"[\d.:/+-]+", "", STAMP.sub("", line))
        if kind not in kinds:
            kinds.add(kind)
            newest = max(newest, logged_at(line, newest))
    quiet_s = now - newest
    return min(quiet_s, facts.pace.quiet_s) if facts.pace.waited_s else quiet_s


def _own_failures(facts: Facts, name: str) -> list[str]:
    role = next((one.role for one in facts.observation.started.members if one.name == name), None)
    return facts.failures(name, (Probe.PD_MEMBERS, Probe.PD_SELF) if role is Role.PD else (Probe.STORE_SELF,))
