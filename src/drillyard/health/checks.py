"""Evaluates the six health checks against one `Observation`.

A check passes (`holds`), fails (`violated`) or is `unknown`. It is unknown if one of its probes was skipped or got no
response. It fails if any response shows a problem, even if other responses are missing. A check that does not pass
lists its unmet conditions and the members involved. Every member is checked individually.

PD's view can be stale, so it is compared with the state of the members. A check fails if a stopped or paused process
contradicts that view, and is unknown if the view cannot be confirmed.

The `replicated` check uses PD's counters and region check endpoints, so its cost does not grow with the number of
regions. It has three conditions:

- Every region has a leader.
- The voters add up to the number that the placement rules require.
- No region has a missing, pending or down voter. Learners are ignored (see `probes.replication`).

PD learns about some problems late or never, so the last probes query the members directly (see `health.replicas`).
Their results can fail a check that passed on PD's data alone.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, replace
from enum import StrEnum

from drillyard.health.exits import describe_exit
from drillyard.health.replicas import (
    blocking_full_stores,
    describe_cut_link,
    find_cut_links,
    find_lagging_followers,
    lag_reported_by_pd,
    placement_totals,
    required_voter_counts,
)
from drillyard.model.member import DeployedMember, EndedBy
from drillyard.model.observation import (
    LOW_SPACE,
    REGION_CHECKS,
    SILENT_STATES,
    Observation,
    ObservedCount,
    ObservedDataPath,
    ObservedPdHealth,
    ObservedPdMembers,
    ObservedStore,
    ObservedStores,
    ObservedTimestamps,
    Probe,
    ProbeFailure,
    Reading,
    SelfReportedHealth,
    describe_failed_step,
    store_at,
)
from drillyard.model.topology import Role, quorum


class HealthCheck(StrEnum):
    """The six health checks, in the order in which they pass as a cluster starts."""

    PROCESSES = "processes"
    PD_QUORUM = "pd-quorum"
    TIMESTAMPS = "timestamps"
    STORES_UP = "stores-up"
    REPLICATED = "replicated"
    DATA_PATH = "data-path"


class CheckStatus(StrEnum):
    """The result of a health check: passed (HOLDS), failed (VIOLATED) or unknown."""

    HOLDS = "holds"
    VIOLATED = "violated"
    UNKNOWN = "unknown"


@dataclass(frozen=True, slots=True)
class UnmetCondition:
    """One reason why a health check did not pass.

    `is_broken` is True for a definite failure and False for an unknown result. `reading` is the supporting probe
    result, if any. `is_asked` is False if the probe has not run yet.
    """

    text: str
    members: tuple[str, ...] = ()
    is_broken: bool = True
    reading: Reading | None = None
    is_asked: bool = True


@dataclass(frozen=True, slots=True)
class Verdict:
    """The result of one health check.

    If the check passed, the `found` field holds a summary. Otherwise the `lacks` field lists the unmet conditions,
    with definite failures before unknown results.
    """

    gate: HealthCheck
    status: CheckStatus
    lacks: tuple[UnmetCondition, ...] = ()
    found: str = ""

    @property
    def text(self) -> str:
        """The unmet conditions on one line, or an empty string if the check passed."""
        return "; ".join(unmet.text for unmet in self.lacks)

    @property
    def members(self) -> tuple[str, ...]:
        """The members that keep the check from passing, without duplicates."""
        return tuple(dict.fromkeys(name for unmet in self.lacks for name in unmet.members))

    @property
    def is_waiting(self) -> bool:
        """True if the check's probes have not run yet because an earlier check has not passed."""
        return bool(self.lacks) and not any(unmet.is_asked for unmet in self.lacks)


@dataclass(frozen=True, slots=True)
class Readiness:
    """The results of all health checks for one observation."""

    verdicts: tuple[Verdict, ...]

    @property
    def is_ready(self) -> bool:
        return all(verdict.status is CheckStatus.HOLDS for verdict in self.verdicts)

    @property
    def first_closed(self) -> Verdict | None:
        return next((verdict for verdict in self.verdicts if verdict.status is not CheckStatus.HOLDS), None)

    def of(self, gate: HealthCheck) -> Verdict:
        return next(verdict for verdict in self.verdicts if verdict.gate is gate)


def evaluate_health(observation: Observation) -> Readiness:
    """Evaluate all six health checks."""
    return Readiness(tuple(evaluate_check(check, observation) for check in HealthCheck))


def evaluate_check(gate: HealthCheck, observation: Observation) -> Verdict:
    unmet = tuple(sorted(_RULES[gate](observation), key=lambda unmet: not unmet.is_broken))
    if not unmet:
        return Verdict(gate, CheckStatus.HOLDS, found=_SUMMARIES[gate](observation))
    status = CheckStatus.VIOLATED if any(unmet.is_broken for unmet in unmet) else CheckStatus.UNKNOWN
    return Verdict(gate, status, unmet)


WRITES_NOT_TESTED = "writes not tested"
DISCONNECTED_S = 20.0  # PD lists a store as Disconnected after this long without a heartbeat
CLOCK_SKEW_S = 5.0  # maximum tolerated difference between clocks
PD_PROBES = (Probe.PD_MEMBERS, Probe.PD_SELF, Probe.PD_HEALTH)
PROBES_BY_CHECK: dict[HealthCheck, tuple[Probe, ...]] = {
    HealthCheck.PROCESSES: (Probe.PROCESS,),
    HealthCheck.PD_QUORUM: PD_PROBES,
    HealthCheck.TIMESTAMPS: (Probe.TIMESTAMPS,),
    HealthCheck.STORES_UP: (Probe.STORES, Probe.STORE_SELF),
    HealthCheck.REPLICATED: (Probe.REGION_COUNT, Probe.STORES, Probe.MAX_REPLICAS, *REGION_CHECKS),
    HealthCheck.DATA_PATH: (Probe.DATA_PATH,),
}


# ---- Health checks ----


def _check_processes(observation: Observation) -> Iterable[UnmetCondition]:
    for member in observation.started.members:
        reading = observation.reading(Probe.PROCESS, member.name)
        seen = observation.answer(Probe.PROCESS, member.name, DeployedMember)
        yield from _missing_member_results(observation, member.name, (Probe.PROCESS,))
        if seen is None:
            continue
        since = observation.started.since
        if seen.is_waiting:
            text = f"{member.name} will start as soon as PD issues timestamps"
            yield UnmetCondition(text, (member.name,), is_broken=False, reading=reading)
        elif seen.pending:
            yield UnmetCondition(
                f"{member.name} is starting: {seen.pending}", (member.name,), is_broken=False, reading=reading
            )
        elif not seen.running:
            yield UnmetCondition(f"{member.name} {describe_not_running(seen)}", (member.name,), reading=reading)
        elif seen.paused:
            yield UnmetCondition(f"{member.name} is paused", (member.name,), reading=reading)
        elif seen.exit is not None and not seen.exit.asked and since is not None and seen.ended_at >= since:
            text = f"{member.name} {describe_exit(seen.exit)}, and is running again"
            yield UnmetCondition(text, (member.name,), reading=reading)
    if not observation.started.members:
        yield UnmetCondition("no member was started")


def _check_pd_quorum(observation: Observation) -> Iterable[UnmetCondition]:
    members = observation.started.members_with_role(Role.PD)
    views: dict[str, ObservedPdMembers] = {}
    for member in members:
        yield from _missing_member_results(observation, member.name, PD_PROBES)
        view = observation.answer(Probe.PD_MEMBERS, member.name, ObservedPdMembers)
        if view is not None:
            views[member.name] = view
            reading = observation.reading(Probe.PD_MEMBERS, member.name)
            yield from _attach_reading(reading, _pd_view_problems(observation, member, view))
    first = observation.reading(Probe.PD_MEMBERS, next(iter(views), ""))
    yield from _attach_reading(first, _pd_disagreements(views))
    for leader, reporter in {view.leader: name for name, view in views.items()}.items():
        if state := describe_if_inactive(observation, leader):
            text = f"{leader} {state}, although {reporter} still reports it as the PD leader"
            yield UnmetCondition(text, (leader,), reading=observation.reading(Probe.PD_MEMBERS, reporter))
    for member in members:
        yield from _own_health_problems(observation, member.name)
        yield from _health_list_problems(observation, member.name)
    if not members:
        yield UnmetCondition("no PD was started")


def _pd_view_problems(
    observation: Observation, member: DeployedMember, view: ObservedPdMembers
) -> Iterable[UnmetCondition]:
    """Compare one PD member's view of the cluster with the expected state, and yield each difference."""
    name, started = member.name, observation.started
    if view.cluster_id == 0:
        yield UnmetCondition(f"{name} has no cluster ID yet", (name,))
    elif started.cluster_id is not None and view.cluster_id != started.cluster_id:
        text = f"{name} reports cluster ID {view.cluster_id} instead of {started.cluster_id}: this is a foreign cluster"
        yield UnmetCondition(text, (name,))
    ours = {pd.name: pd for pd in started.members_with_role(Role.PD)}
    theirs = {pd.name for pd in view.members}
    if foreign := sorted(theirs - ours.keys()):
        is_ours = started.cluster_id is not None and view.cluster_id == started.cluster_id
        text = f"{name} lists {_join(foreign)}, which Drillyard did not start"
        yield UnmetCondition(text if is_ours else f"{text}: this is a foreign cluster", (name,))
    if missing := sorted(ours.keys() - theirs):
        yield UnmetCondition(f"{name} does not list {_join(missing)}", (name, *missing))
    for listed in view.members:
        if (
            listed.name in ours
            and listed.client_urls
            and not _matches_address(ours[listed.name].address, listed.client_urls)
        ):
            where = _join(listed.client_urls)
            yield UnmetCondition(
                f"{name} lists {listed.name} at {where}, but it was started at {ours[listed.name].address}",
                (listed.name,),
            )
    if not view.leader:
        yield UnmetCondition(f"{name} reports no PD leader", (name,))
    elif view.leader not in ours:
        yield UnmetCondition(
            f"{name} reports that the PD leader is {view.leader}, which Drillyard did not start", (name,)
        )


def _pd_disagreements(views: dict[str, ObservedPdMembers]) -> Iterable[UnmetCondition]:
    """Yield a problem if the PD members disagree about the cluster ID or the leader."""
    clusters = {name: view.cluster_id for name, view in views.items() if view.cluster_id}
    if len(set(clusters.values())) > 1:
        text = _join([f"{name} reports {cluster}" for name, cluster in clusters.items()])
        yield UnmetCondition(f"the PD members disagree about the cluster ID: {text}", tuple(clusters))
    leaders = {name: view.leader for name, view in views.items() if view.leader}
    if len(set(leaders.values())) > 1:
        text = _join([f"{name} reports {leader}" for name, leader in leaders.items()])
        yield UnmetCondition(f"the PD members disagree about the leader: {text}", tuple(leaders))


def _own_health_problems(observation: Observation, name: str) -> Iterable[UnmetCondition]:
    own = observation.answer(Probe.PD_SELF, name, SelfReportedHealth)
    if own is not None and not own.healthy:
        reading = observation.reading(Probe.PD_SELF, name)
        yield UnmetCondition(
            f"{name} reports itself unhealthy{_format_reason_suffix(own.text)}", (name,), reading=reading
        )


def _health_list_problems(observation: Observation, name: str) -> Iterable[UnmetCondition]:
    """Yield an `UnmetCondition` if any PD's health endpoint omits the named member or marks it unhealthy."""
    against: dict[str, list[str]] = {}
    for other in observation.started.members_with_role(Role.PD):
        seen = observation.answer(Probe.PD_HEALTH, other.name, ObservedPdHealth)
        healthy = dict(seen.healthy) if seen is not None else {name: True}
        if not healthy.get(name, False):
            how = "is marked unhealthy" if name in healthy else "is missing"
            against.setdefault(how, []).append(other.name)
    for how, reporters in against.items():
        reading = observation.reading(Probe.PD_HEALTH, reporters[0])
        yield UnmetCondition(f"{name} {how} in the health list from {_join(reporters)}", (name,), reading=reading)


def _check_timestamps(observation: Observation) -> Iterable[UnmetCondition]:
    reading = observation.cluster_reading(Probe.TIMESTAMPS)
    seen = observation.cluster_answer(Probe.TIMESTAMPS, ObservedTimestamps)
    yield from _missing_cluster_results(observation, (Probe.TIMESTAMPS,))
    if seen is not None and seen.second <= seen.first:
        text = f"timestamps do not increase: {seen.first} was followed by {seen.second}"
        yield UnmetCondition(text, reading=reading)
    if seen is not None and reading is not None and _has_lost_quorum(observation, reading.member):
        text = f"{reading.member} has lost its quorum and can only issue timestamps until its leader lease expires"
        yield UnmetCondition(text, is_broken=False, reading=reading)


def _has_lost_quorum(observation: Observation, pd: str) -> bool:
    """True if stopped or paused members leave PD without a majority, going by the member list from `pd`."""
    view = observation.answer(Probe.PD_MEMBERS, pd, ObservedPdMembers)
    if view is None or not view.members:
        return False
    active = [member for member in view.members if not describe_if_inactive(observation, member.name)]
    return len(active) < quorum(len(view.members))


def _check_stores_up(observation: Observation) -> Iterable[UnmetCondition]:
    members = observation.started.members_with_role(Role.TIKV)
    reading = observation.cluster_reading(Probe.STORES)
    seen = observation.cluster_answer(Probe.STORES, ObservedStores)
    yield from _missing_cluster_results(observation, (Probe.STORES,))
    for member in members:
        if reading is not None and seen is not None:
            yield from _attach_reading(reading, _store_problems(observation, member, (reading, seen)))
        if not (state := describe_if_inactive(observation, member.name)):
            yield from _missing_member_results(observation, member.name, (Probe.STORE_SELF,))
        elif seen is None:  # if PD's store list was available, this member has already been reported above
            probed = observation.reading(Probe.PROCESS, member.name)
            yield UnmetCondition(f"{member.name} {state}", (member.name,), is_broken=False, reading=probed)
        own = observation.answer(Probe.STORE_SELF, member.name, SelfReportedHealth)
        if own is not None and not own.healthy:
            text = f"{member.name} reports itself unhealthy{_format_reason_suffix(own.text)}"
            yield UnmetCondition(text, (member.name,), reading=observation.reading(Probe.STORE_SELF, member.name))
    for store in seen.tiflash if seen is not None else ():
        if store.state != "Up" and not store.is_leaving:
            yield UnmetCondition(f"{store.name} is {store.state}, not Up", (store.name,), reading=reading)
    if not members:
        yield UnmetCondition("no TiKV was started")


def _store_problems(
    observation: Observation, member: DeployedMember, listed: tuple[Reading, ObservedStores]
) -> Iterable[UnmetCondition]:
    """Yield the problems with a member's entry in PD's store list."""
    reading, seen = listed
    name = member.name
    store = store_at(seen.stores, member.address)
    if store is None:
        yield UnmetCondition(f"{name} is not registered with PD under {member.address}", (name,))
        return
    age_s = reading.answered_at - store.last_heartbeat
    if store.state != "Up" and store.store_id not in seen.draining:
        yield UnmetCondition(f"{name} is {store.state}, not Up ({_describe_heartbeat(store, age_s)})", (name,))
        return
    if state := describe_if_inactive(observation, name):
        yield UnmetCondition(f"{name} {state}, although PD still lists it as {store.state}", (name,))
        return
    process = observation.answer(Probe.PROCESS, name, DeployedMember)
    if process is None:
        yield UnmetCondition(
            f"cannot tell whether {name}'s heartbeat is fresh, because its start time is unknown", (name,), False
        )
    elif store.last_heartbeat < process.began_at:
        yield UnmetCondition(
            f"{name} is {store.state} in PD's list, but has sent no heartbeat since it was started", (name,)
        )
    if age_s < -CLOCK_SKEW_S:
        text = f"{name} is {store.state} in PD's list, but its last heartbeat is {-age_s:.0f} s ahead"
        yield UnmetCondition(f"{text} of this machine's clock and may be stale", (name,), False)
    if age_s > observation.started.heartbeat_fresh_s:
        yield UnmetCondition(
            f"{name} is {store.state} in PD's list, but its {_describe_heartbeat(store, age_s)}", (name,)
        )


def has_too_few_replicas(observation: Observation) -> bool:
    """True if PD's counters show that a region has fewer voters than configured."""
    missing = observation.cluster_answer(Probe.MISS_PEER, ObservedCount)
    totals = placement_totals(observation)
    return (totals is not None and totals.voters < totals.wanted) or (missing is not None and missing.count > 0)


def _check_replicated(observation: Observation) -> Iterable[UnmetCondition]:
    regions = observation.cluster_answer(Probe.REGION_COUNT, ObservedCount)
    stores = observation.cluster_answer(Probe.STORES, ObservedStores)
    optional = [reading.probe for reading in observation.readings_for(Probe.PLACEMENT)]
    yield from _missing_cluster_results(observation, (*PROBES_BY_CHECK[HealthCheck.REPLICATED], *optional))
    if regions is not None and regions.count == 0:
        yield UnmetCondition("PD has no regions yet", reading=observation.cluster_reading(Probe.REGION_COUNT))
    if regions is not None and stores is not None and (totals := placement_totals(observation)) is not None:
        reading, all_regions = observation.cluster_reading(Probe.STORES), _format_region_count(regions.count)
        if totals.leaderless:
            yield UnmetCondition(f"{totals.leaderless} of {all_regions} without a leader", reading=reading)
        if totals.voters < totals.wanted:
            yield UnmetCondition(f"{all_regions} with {totals.voters} of {totals.wanted} replicas", reading=reading)
            yield from _attach_reading(reading, _space_problems(observation, stores))
    is_counted = False
    for check in REGION_CHECKS:
        listed = observation.cluster_answer(check, ObservedCount)
        if listed is not None and listed.count:
            is_counted = True
            if check is Probe.PENDING_PEER and listed.stores and set(listed.stores) <= _inactive_store_ids(observation):
                continue  # these replicas are not catching up; `_stale_count_problems` reports their stores
            label = "ID" if len(listed.regions) == 1 else "IDs"
            which = f" ({label} {_join([str(region) for region in listed.regions])})" if listed.regions else ""
            text = f"{_format_region_count(listed.count)}{which} with {_REGION_CHECK_PHRASES[check]}"
            yield UnmetCondition(text, reading=observation.cluster_reading(check))
    if not is_counted:  # the region list is fetched after the counters, so it may show newer problems
        late = lag_reported_by_pd(observation).items()
        yield from (
            UnmetCondition(text, (name,), reading=observation.cluster_reading(Probe.REGIONS)) for name, text in late
        )
    yield from _replica_problems(observation)
    if regions is not None:
        yield from _stale_count_problems(observation)


def _inactive_store_ids(observation: Observation) -> set[int]:
    """Return the IDs of the stopped or paused stores that hold replicas."""
    seen = observation.cluster_answer(Probe.STORES, ObservedStores)
    if seen is None:
        return set()
    members = observation.started.members_with_role(Role.TIKV)
    stores = (store_at(seen.stores, one.address) for one in members if describe_if_inactive(observation, one.name))
    return {store.store_id for store in stores if store is not None and store.region_count}


def _stale_count_problems(observation: Observation) -> Iterable[UnmetCondition]:
    """Yield an `UnmetCondition` for each store that may be unavailable although PD still counts its replicas.

    PD relies on a region's leader to report a down replica. That report comes late, or never if the region has lost
    its quorum. Such a store also keeps an earlier health check from passing, so these conditions do not change the
    diagnosis.
    """
    reading, stores = (
        observation.cluster_reading(Probe.STORES),
        observation.cluster_answer(Probe.STORES, ObservedStores),
    )
    if reading is None or stores is None:
        return
    for member in observation.started.members_with_role(Role.TIKV):
        name, store = member.name, store_at(stores.stores, member.address)
        if store is None or not store.region_count:
            continue
        replicas = f"{_format_region_count(store.region_count)} with a replica on {name}"
        if state := describe_if_inactive(observation, name):
            yield UnmetCondition(f"{replicas}, which {state}", (name,), reading=reading)
        elif doubt := _describe_unreliable_store_data(observation, name, store, reading.answered_at):
            yield UnmetCondition(f"{replicas}, which {doubt}", (name,), is_broken=False, reading=reading)


def _describe_unreliable_store_data(observation: Observation, name: str, store: ObservedStore, now: float) -> str:
    """Return the reason to distrust PD's data about a running store, or an empty string if there is none."""
    status = observation.reading(Probe.STORE_SELF, name)
    if status is not None and not (isinstance(status.answer, SelfReportedHealth) and status.answer.healthy):
        return "is not responding" if status.failure is not None else "is unhealthy"
    process = observation.answer(Probe.PROCESS, name, DeployedMember)
    if process is not None and store.last_heartbeat < process.began_at:
        return "has not reported to PD since it started"
    if store.state in SILENT_STATES or now - store.last_heartbeat > observation.started.heartbeat_fresh_s:
        return "has not reported to PD recently"
    return ""


def _replica_problems(observation: Observation) -> Iterable[UnmetCondition]:
    """Yield the replication problems that PD's counters miss: replaced stores, cut links and lagging replicas."""
    stores, current = observation.cluster_answer(Probe.STORES, ObservedStores), observation.store_names()
    for store in stores.stores if stores is not None else ():
        if store.region_count and store.store_id not in current:
            name = observation.started.member_name_at(store.address)
            text = f"{_format_region_count(store.region_count)} with a replica on the store that {name} has replaced"
            yield UnmetCondition(text, (name,), reading=observation.cluster_reading(Probe.STORES))
    for link in find_cut_links(observation):
        yield UnmetCondition(describe_cut_link(link), link, reading=observation.reading(Probe.LINKS, link[0]))
    for (leader, name), text in find_lagging_followers(observation).items():
        yield UnmetCondition(text, (name,), reading=observation.reading(Probe.PROGRESS, leader))
    for reading in observation.readings_for(Probe.LINKS, Probe.PROGRESS, Probe.SPACE):
        yield from _missing_member_results(observation, reading.member, (reading.probe,))
    if stores is not None and observation.cluster_reading(Probe.REGIONS) is not None:
        yield from _missing_cluster_results(observation, (Probe.REGIONS,))


def _space_problems(observation: Observation, stores: ObservedStores) -> Iterable[UnmetCondition]:
    """Yield an `UnmetCondition` for each store that is low on space.

    PD places no replicas on such a store, so low space can explain why replicas are missing.
    """
    names = {member.address: member.name for member in observation.started.members_with_role(Role.TIKV)}
    for store in stores.stores:
        if store.is_low_on_space:
            name = names.get(store.address, store.address)
            left = f"{store.available / store.capacity:.0%}"
            yield UnmetCondition(
                f"{name} is low on space ({left} left): PD needs {LOW_SPACE:.0%} free to place replicas on it", (name,)
            )


def _check_data_path(observation: Observation) -> Iterable[UnmetCondition]:
    yield from _missing_cluster_results(observation, (Probe.DATA_PATH,))
    named = set[str]()  # stores already reported, so that each appears only once
    for reading in observation.readings_for(Probe.DATA_PATH, Probe.LEADER_WRITE):
        seen = reading.answer
        if reading.member and reading.member in named:
            continue
        if isinstance(seen, ObservedDataPath) and seen.reason:
            named.add(seen.store)
            where = f" on {seen.store}" if seen.store else ""
            text = f"{describe_failed_step(seen.step)} in region {seen.region_id}{where}: {seen.reason}"
            yield UnmetCondition(text, (seen.store,) if seen.store else (), reading=reading)
        elif reading.failure is not None:
            named.add(reading.failure.member)
            if reading.probe is Probe.LEADER_WRITE:
                text = f"a probe write to a region led by {reading.member} did not complete: {reading.failure.text}"
                yield UnmetCondition(text, (reading.member,), False, reading)
    for name, text in blocking_full_stores(observation).items():
        if name not in named:
            yield UnmetCondition(text, (name,), reading=observation.reading(Probe.SPACE, name))


_RULES: dict[HealthCheck, Callable[[Observation], Iterable[UnmetCondition]]] = {
    HealthCheck.PROCESSES: _check_processes,
    HealthCheck.PD_QUORUM: _check_pd_quorum,
    HealthCheck.TIMESTAMPS: _check_timestamps,
    HealthCheck.STORES_UP: _check_stores_up,
    HealthCheck.REPLICATED: _check_replicated,
    HealthCheck.DATA_PATH: _check_data_path,
}


def _data_path_summary(seen: Observation) -> str:
    if seen.started.may_write:
        return "a key was written, read back and deleted"
    reason = seen.started.why_not_written
    return f"a key was read; {WRITES_NOT_TESTED}" + (f": {reason}" if reason else "")


def _stores_summary(seen: Observation) -> str:
    stores = _format_full_count(seen.started.members_with_role(Role.TIKV), "store")
    leaving = len((seen.cluster_answer(Probe.STORES, ObservedStores) or ObservedStores(())).draining)
    return f"{stores} serving, {leaving} being removed" if leaving else f"{stores} Up"


_SUMMARIES: dict[HealthCheck, Callable[[Observation], str]] = {
    HealthCheck.PROCESSES: lambda seen: (
        f"{_format_full_count(seen.started.members, 'member')} running{_format_restarts(seen)}"
    ),
    HealthCheck.PD_QUORUM: lambda seen: (
        f"{_format_full_count(seen.started.members_with_role(Role.PD), 'PD member')} healthy, leader "
        f"{_pd_leader_name(seen)}"
    ),
    HealthCheck.TIMESTAMPS: lambda seen: "PD issues increasing timestamps",
    HealthCheck.STORES_UP: _stores_summary,
    HealthCheck.REPLICATED: lambda seen: f"every region has {_format_voter_count(seen)} and a leader",
    HealthCheck.DATA_PATH: _data_path_summary,
}

_REGION_CHECK_PHRASES = {
    Probe.MISS_PEER: "too few replicas",
    Probe.DOWN_PEER: "a down replica",
    Probe.PENDING_PEER: "a replica that is still catching up",
    Probe.LEARNER_PEER: "a replica that is not a voter yet",
}


# ---- Message helpers ----


def describe_if_inactive(observation: Observation, name: str) -> str:
    """Return "is not running" or "is paused" if the runtime reports that for the member, otherwise an empty string.

    A member that is waiting for its turn to start does not count as inactive.
    """
    process = observation.answer(Probe.PROCESS, name, DeployedMember)
    if process is None or process.is_waiting or process.pending:
        return ""
    if not process.running:
        return "is not running"
    return "is paused" if process.paused else ""


def describe_not_running(seen: DeployedMember) -> str:
    """Describe why a member is not running, as a phrase such as "is not running: it exited with code 1"."""
    if seen.exit is not None and seen.exit.by is EndedBy.UNREACHED:
        return describe_exit(seen.exit)
    return f"is not running: it {describe_exit(seen.exit)}" if seen.exit is not None else "is not running"


def _missing_member_results(observation: Observation, member: str, probes: Iterable[Probe]) -> Iterable[UnmetCondition]:
    """Yield an `UnmetCondition` for the member's probes that were skipped or failed.

    These conditions make the check's result unknown. Probes that failed in the same way share one condition.
    """
    for failure, failed in _group_by_failure([(probe, observation.reading(probe, member)) for probe in probes]):
        if failure is None:
            yield UnmetCondition(
                f"{member} has not been probed yet ({_join(failed)})", (member,), is_broken=False, is_asked=False
            )
        else:
            text = f"{member} did not respond ({_join(failed)}): {failure.text}"
            yield UnmetCondition(text, (member,), False, observation.reading(failed[0], member))


def _missing_cluster_results(observation: Observation, probes: Iterable[Probe]) -> Iterable[UnmetCondition]:
    """Yield an `UnmetCondition` for the cluster-wide probes that were skipped or failed.

    These conditions make the check's result unknown. Probes that failed in the same way share one condition.
    """
    for failure, failed in _group_by_failure([(probe, observation.cluster_reading(probe)) for probe in probes]):
        if failure is None:
            yield UnmetCondition(f"not probed yet ({_join(failed)})", is_broken=False, is_asked=False)
            continue
        reading = observation.cluster_reading(failed[0])
        members = (reading.member,) if reading is not None and reading.member else ()
        text = failure.text if failed == [Probe.DATA_PATH] else f"no result ({_join(failed)}): {failure.text}"
        yield UnmetCondition(text, members, False, reading)


def _attach_reading(reading: Reading | None, lacks: Iterable[UnmetCondition]) -> Iterable[UnmetCondition]:
    """Attach the probe result `reading` to each `UnmetCondition` as supporting evidence."""
    return (replace(unmet, reading=reading) for unmet in lacks)


def _group_by_failure(
    asked: Iterable[tuple[Probe, Reading | None]],
) -> Iterable[tuple[ProbeFailure | None, list[Probe]]]:
    """Group the failed probes by their `ProbeFailure`. Skipped probes are grouped under None."""
    found: dict[ProbeFailure | None, list[Probe]] = {}
    for probe, reading in asked:
        if reading is None or reading.failure is not None:
            found.setdefault(reading.failure if reading is not None else None, []).append(probe)
    return found.items()


def _format_full_count(members: Sequence[object], noun: str) -> str:
    return f"{len(members)} of {len(members)} {noun}{'' if len(members) == 1 else 's'}"


def _format_restarts(observation: Observation) -> str:
    """Return a message suffix that lists the automatically restarted members."""
    text = []
    for member in observation.started.members:
        seen = observation.answer(Probe.PROCESS, member.name, DeployedMember)
        if seen is not None and seen.restarts:
            text.append(
                f"{member.name} was restarted {seen.restarts} times by its restart policy".replace(" 1 times", " once")
            )
    return "".join(f"; {one}" for one in text)


def _pd_leader_name(observation: Observation) -> str:
    """Return the PD leader's name. Only call this once the PD members are known to agree."""
    views = (
        observation.answer(Probe.PD_MEMBERS, pd.name, ObservedPdMembers)
        for pd in observation.started.members_with_role(Role.PD)
    )
    return next((view.leader for view in views if view is not None), "")


def _format_voter_count(observation: Observation) -> str:
    counts = required_voter_counts(observation)
    return "1 voter" if counts == (1,) else f"{' or '.join(map(str, counts))} voters"


def _describe_heartbeat(store: ObservedStore, age_s: float) -> str:
    return f"last heartbeat was {age_s:.1f} s ago" if store.last_heartbeat > 0 else "no heartbeat yet"


def _matches_address(address: str, urls: Iterable[str]) -> bool:
    return any(url.rstrip("/").removeprefix("http://").removeprefix("https://") == address for url in urls)


def _format_reason_suffix(text: str) -> str:
    return f": {text}" if text else ""


def _format_region_count(count: int) -> str:
    return "1 region" if count == 1 else f"{count} regions"


def _join(words: Iterable[str]) -> str:
    return ", ".join(words)
