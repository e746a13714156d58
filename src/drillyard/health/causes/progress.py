"""Detectors that rely on missing or slow responses: cut links, lagging replicas, CPU starvation and slow starts."""

from __future__ import annotations

import re
from collections.abc import Sequence

from drillyard.health.causes.cause import RuleMatch
from drillyard.health.causes.quorums import ELECTION_S
from drillyard.health.facts import DiagnosisInput
from drillyard.health.log_lines import STAMP, last_run_lines, parse_log_time
from drillyard.health.replicas import (
    describe_cut_link,
    failed_writes,
    find_cut_links,
    find_lagging_followers,
    lag_reported_by_pd,
)
from drillyard.model.observation import (
    ObservedPdHealth,
    Probe,
    SelfReportedHealth,
)
from drillyard.model.topology import Role

MAX_CPU_WAIT_FRACTION = 0.5  # a member is starved if it spends more than this fraction of its time waiting for a CPU
HANG_AFTER_S = 5.0  # a starting member is stuck if it is unresponsive and makes no progress for this long
# Like `HANG_AFTER_S`, but for members that do respond. It is longer because stores report to PD only every 10 s.
STALL_S = 30.0
STARTING_S = 120.0  # a member counts as starting for at most this long
LOADS_REGION = '"create peer"'  # logged for each region that a store loads, so every occurrence is progress
WELCOME = "Welcome to TiKV"  # the first line that a store logs
CONNECTED, READ_RAFT_LOGS = "connect to PD cluster", "Recovering raft logs takes"
READY = "ready to serve"  # logged by a store that has started, and by a new PD leader
MAX_LISTED_LINKS = 5  # maximum number of links listed in a message


def detect_cut_link(facts: DiagnosisInput) -> RuleMatch | None:
    """Detect cut network links. If one member is an endpoint of every cut link, report that member as affected."""
    links = [
        link for link in find_cut_links(facts.observation) if not any(_may_still_connect(facts, end) for end in link)
    ]
    ends_at = tuple(dict.fromkeys(name for link in links for name in link))
    shared = tuple(name for name in ends_at if all(name in link for link in links))
    pairs = {frozenset(link): link for link in sorted(links, key=lambda link: (link[0] in shared, link))}
    return (
        RuleMatch(shared or ends_at, ", ".join(map(describe_cut_link, sorted(pairs.values())[:MAX_LISTED_LINKS])))
        if links
        else None
    )


def _may_still_connect(facts: DiagnosisInput, name: str) -> bool:
    """True if a member has just started and has had too little CPU time to connect to the others."""
    return facts.pace.cpu_waits.get(name, 0.0) > MAX_CPU_WAIT_FRACTION and facts.uptime_s(name) < ELECTION_S


def detect_lagging_replica(facts: DiagnosisInput) -> RuleMatch | None:
    lags = find_lagging_followers(facts.observation).items()
    behind = {
        name: text for name, text in lag_reported_by_pd(facts.observation).items() if facts.uptime_s(name) >= ELECTION_S
    }
    behind |= {link[1]: text for link, text in lags if min(map(facts.uptime_s, link)) >= ELECTION_S}
    behind = {name: text for name, text in behind.items() if not _direct_probe_errors(facts, name)}
    return RuleMatch(tuple(behind), ", ".join(behind.values())) if behind else None


def detect_cpu_starvation(facts: DiagnosisInput) -> RuleMatch | None:
    """Detect CPU starvation in the members that keep the health checks from passing."""
    waits = facts.pace.cpu_waits
    shares = {
        name: waits[name]
        for name in _blocking_members(facts)
        if facts.is_active(name) and waits.get(name, 0.0) > MAX_CPU_WAIT_FRACTION
    }
    return RuleMatch(tuple(shares), f"{max(shares.values()):.0%} of the time") if shares else None


def detect_not_serving(facts: DiagnosisInput) -> RuleMatch | None:
    """Detect a running member that fails requests even though it reports itself healthy or started long ago."""
    for write in failed_writes(facts.observation):
        if write.failure is None:
            continue
        at = write.failure.member
        own = facts.observation.answer(Probe.STORE_SELF, at, SelfReportedHealth) if at else None
        if at and facts.is_active(at) and own is not None and own.healthy:
            return RuleMatch((at,), write.failure.text)
    for name in facts.failing_members():
        failed = _direct_probe_errors(facts, name)
        if (
            failed
            and facts.is_active(name)
            and (facts.uptime_s(name) > STARTING_S or _is_in_contact_with_pd(facts, name) or _has_served(facts, name))
        ):
            return RuleMatch((name,), failed[0])
    return None


def _has_served(facts: DiagnosisInput, name: str) -> bool:
    """True if a recently started member has completed its start-up, and its silence is not due to a busy machine."""
    if facts.uptime_s(name) < ELECTION_S or facts.pace.cpu_waits.get(name, 0.0) > MAX_CPU_WAIT_FRACTION:
        return False
    if facts.member_state(name).is_attached:
        return True  # PD learns of a start only once the member has registered
    return any(READY in line for line in last_run_lines(facts.words.get(name, ())))


def _is_in_contact_with_pd(facts: DiagnosisInput, name: str) -> bool:
    """True if a member that failed a probe has since responded to the PD leader or sent it a heartbeat."""
    if facts.uptime_s(name) < ELECTION_S:
        return False
    store = next((facts.store(member) for member in facts.tikvs if member.name == name), None)
    if store is not None:
        return store.last_heartbeat > facts.observation.at
    return any(
        (name, True) in seen.healthy for seen in facts.observation.answers(Probe.PD_HEALTH, ObservedPdHealth).values()
    )


def detect_slow_start(facts: DiagnosisInput) -> RuleMatch | None:
    """Detect recently started members that are not ready yet but are still making progress."""
    starting = _starting_members(facts)
    if not starting or min(_seconds_without_progress(facts, name) for name in starting) >= STALL_S:
        return None
    return RuleMatch(tuple(starting), f"{max(0.0, min(facts.uptime_s(name) for name in starting)):.1f} s")


def is_loading_regions(log: Sequence[str], now: float) -> bool:
    """True if a store has started but is not ready, and is reading its Raft logs or has recently loaded a region.

    A store connects to PD first, and then logs nothing until it has read all of its Raft logs.
    """
    began = max((index for index, line in enumerate(log) if WELCOME in line), default=len(log))
    run = "\n".join(log[began:])
    is_reading = CONNECTED in run and READ_RAFT_LOGS not in run and "[ERROR]" not in run.partition(CONNECTED)[2]
    is_loading = any(LOADS_REGION in line and now - parse_log_time(line, 0.0) < STALL_S for line in log[began:])
    return READY not in run and (is_reading or is_loading)


def detect_startup_hang(facts: DiagnosisInput) -> RuleMatch | None:
    """Detect recently started members that are unresponsive and make no progress."""
    stuck = [
        n
        for n in _starting_members(facts)
        if _direct_probe_errors(facts, n) and _seconds_without_progress(facts, n) >= HANG_AFTER_S
    ]
    return (
        RuleMatch(tuple(stuck), f"{min(_seconds_without_progress(facts, name) for name in stuck):.0f} s")
        if stuck
        else None
    )


def _blocking_members(facts: DiagnosisInput) -> tuple[str, ...]:
    """Return the members that keep a health check from passing. If some are unresponsive, return only those."""
    seen = facts.observation
    named = facts.failing_members() or tuple(lag_reported_by_pd(seen) or (one.name for one in seen.started.members))
    return tuple(name for name in named if _direct_probe_errors(facts, name)) or named


def _starting_members(facts: DiagnosisInput) -> list[str]:
    """Return the recently started, running members that keep a health check from passing."""
    return [
        name
        for name in _blocking_members(facts)
        if facts.is_active(name) and facts.member_state(name).began_at > 0 and facts.uptime_s(name) <= STARTING_S
    ]


def _seconds_without_progress(facts: DiagnosisInput, name: str) -> float:
    """Return the seconds since the member last made progress.

    Two things count as progress: the cluster status changes, or the member logs a kind of message for the first time
    since it started. Repeated messages do not count, because a stuck retry loop also produces them.
    """
    now = facts.observation.at
    if is_loading_regions(facts.words.get(name, ()), now):
        return 0.0
    newest, kinds = facts.member_state(name).began_at, set[str]()
    for line in last_run_lines(facts.words.get(name, ())):
        kind = line if LOADS_REGION in line else re.sub(r"[\d.:/+-]+", "", STAMP.sub("", line))
        if kind not in kinds:
            kinds.add(kind)
            newest = max(newest, parse_log_time(line, newest))
    quiet_s = now - newest
    return min(quiet_s, facts.pace.quiet_s) if facts.pace.waited_s else quiet_s


def _direct_probe_errors(facts: DiagnosisInput, name: str) -> list[str]:
    role = next((member.role for member in facts.observation.started.members if member.name == name), None)
    return facts.probe_errors(name, (Probe.PD_MEMBERS, Probe.PD_SELF) if role is Role.PD else (Probe.STORE_SELF,))
