"""Signs that only missing or late answers give: cut links, late replicas, a busy machine, a slow start."""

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

STARVED = 0.5  # a member that waits for a CPU for more of the time gets less than half of what it needs
QUIET_S = 5.0  # a member that was started, does not answer, and shows nothing new for so long is stuck
STALL_S = 30.0  # and so long a cluster whose members all answer: a store reports every 10 s
STARTING_S = 120.0  # a member that has run for longer is not starting any more
LOADS_REGION = '"create peer"'  # each such line is progress
MOST_LINKS = 5  # in a sentence


def link_cut(facts: Facts) -> Found | None:
    """About the member that all cut links end at, if there is one."""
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
    """Members that are waited for want to run, and have no CPU for most of the time."""
    waits = facts.pace.cpu_waits
    shares = {name: waits[name] for name in _awaited(facts) if facts.runs(name) and waits.get(name, 0.0) > STARVED}
    return Found(tuple(shares), f"{max(shares.values()):.0%} of the time") if shares else None


def not_serving(facts: Facts) -> Found | None:
    """Alive, and by its own word well, or long past its start; but it does not do its work."""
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
    """Whether a member that did not answer us has answered PD's leader, or sent it a heartbeat, meanwhile."""
    if facts.age_s(name) < ELECTION_S:
        return False
    store = next((facts.store(member) for member in facts.tikvs if member.name == name), None)
    if store is not None:
        return store.last_heartbeat > facts.observation.at
    return any(
        (name, True) in seen.healthy for seen in facts.observation.answers(Probe.PD_HEALTH, PdHealthSeen).values()
    )


def slow_start(facts: Facts) -> Found | None:
    """Members that were started lately, and nothing says that they will not get there."""
    starting = _starting(facts)
    if not starting or min(_quiet_s(facts, name) for name in starting) >= STALL_S:
        return None
    return Found(tuple(starting), f"{max(0.0, min(facts.age_s(name) for name in starting)):.1f} s")


def hang(facts: Facts) -> Found | None:
    """Members that were started lately, answer nothing, and show nothing new."""
    stuck = [n for n in _starting(facts) if _own_failures(facts, n) and _quiet_s(facts, n) >= QUIET_S]
    return Found(tuple(stuck), f"{min(_quiet_s(facts, name) for name in stuck):.0f} s") if stuck else None


def _awaited(facts: Facts) -> tuple[str, ...]:
    """The members that keep a gate closed: those that do not answer, if there are any."""
    named = facts.named() or tuple(one.name for one in facts.observation.started.members)
    return tuple(name for name in named if _own_failures(facts, name)) or named


def _starting(facts: Facts) -> list[str]:
    """Those of them that run and were started lately."""
    return [
        name
        for name in _awaited(facts)
        if facts.runs(name) and facts.process(name).began_at > 0 and facts.age_s(name) <= STARTING_S
    ]


def _quiet_s(facts: Facts, name: str) -> float:
    """For how long the member has shown nothing new: no change in the picture while it was waited for, no log line of a
    kind that it had not written before in this run (a loop that tries again says the same again)."""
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
