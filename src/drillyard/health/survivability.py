"""Computes how many more PD and TiKV failures a cluster can tolerate, and which members must not fail.

PD needs a majority of its members, and each region needs a majority of its voters. During joint consensus, a region
needs a majority of both the old and the new voters. If links are cut, some voter must be able to reach a majority.
`may_fail` is the largest N for which any N members of a role can fail without losing a quorum. It is 0 if a quorum is
already lost.

The following do not count towards a quorum:

- members that are stopped, paused or unresponsive
- stores that are full, or that PD lists as neither Up nor Offline
- replicas that are pending, down or learners

Only one region is probed on each store that has leaders. A follower that lags in that region is assumed to lag in all
regions that the same store leads.

A quorum does not guarantee service. After a failure, the new leader could be a store that is full or unreachable for
clients, or a PD member that the stores cannot reach. If that could happen, no failure is reported as tolerable.

Voters in an unknown state are evaluated twice, once as available and once as unavailable. If the two results differ,
the tolerance is unknown. Lost quorums and critical members come from the optimistic result, so those lists are
correct but may be incomplete.

Only a limited number of regions is fetched. The rest are assessed from the store states and PD's counters, and
are searched for lost quorums while stores are unavailable (see `probes.lost_quorums`).
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from enum import Enum

from drillyard.health.checks import CLOCK_SKEW_S, DISCONNECTED_S, has_too_few_replicas
from drillyard.health.replicas import (
    Link,
    describe_cut_link,
    failed_writes,
    find_cut_links,
    find_lagging_followers,
    full_stores,
    spare_voters,
    stores_with_unchecked_regions,
)
from drillyard.model.member import DeployedMember
from drillyard.model.observation import (
    NEW_CONFIG_ROLES,
    OLD_CONFIG_ROLES,
    REGION_CHECKS,
    Observation,
    ObservedCount,
    ObservedLinks,
    ObservedPdMembers,
    ObservedRegion,
    ObservedRegions,
    ObservedStore,
    ObservedStores,
    PeerRole,
    Probe,
    Reading,
    SelfReportedHealth,
)
from drillyard.model.plurals import join_words
from drillyard.model.topology import Role

MAX_LISTED = 3  # maximum number of regions, reasons or critical-member lines to list
SERVING = {"Up", "Offline"}  # an Offline store is being drained, and its replicas vote until they are moved
NO_PD_ANSWERS = "no PD member is responding"
UNCHECKED_REGIONS = "regions that were not checked may have no replica to spare"


@dataclass(frozen=True, slots=True)
class LostQuorums:
    """Quorums that are lost, or would be lost if a member failed.

    `count` is the number of regions, or 1 for PD's own quorum. `regions` holds the first few region IDs. The
    `because` field gives the reason: either some voters are already unavailable, or there is no redundancy.
    """

    count: int = 0
    regions: tuple[int, ...] = ()
    because: str = ""


@dataclass(frozen=True, slots=True)
class CriticalMember:
    """A member that must not fail, and the quorums that its failure would break."""

    member: str
    breaks: LostQuorums


@dataclass(frozen=True, slots=True)
class FailureTolerance:
    """The failure tolerance of one role (PD or TiKV).

    - `may_fail`: how many members can fail, or None if that is unknown. `unknown` gives the reasons.
    - `lost`: quorums that are already lost.
    - `short`: quorums that depend on replicas that are still catching up.
    - `others`: available members that are not critical. Any one of them can fail.
    - `is_pd_silent`: True if nothing is known because no PD member responds.
    """

    role: Role
    may_fail: int | None
    critical: tuple[CriticalMember, ...] = ()
    lost: LostQuorums = LostQuorums()
    short: LostQuorums = LostQuorums()
    unknown: tuple[str, ...] = ()
    others: tuple[str, ...] = ()
    is_pd_silent: bool = False

    @property
    def spare(self) -> int | None:
        """The same as `may_fail`, except that it is -1 if a quorum is already lost."""
        return -1 if self.lost.count else self.may_fail


@dataclass(frozen=True, slots=True)
class Survivability:
    """The failure tolerance of a cluster.

    `regions` is the number of regions that were checked. `is_complete` is False if the cluster has more.
    """

    pd: FailureTolerance
    tikv: FailureTolerance
    regions: int = 0
    is_complete: bool = True
    has_all_links: bool = True

    def of(self, role: Role) -> FailureTolerance:
        return self.pd if role is Role.PD else self.tikv

    def is_known(self, role: Role) -> bool:
        """True if the list of critical members for this role is known to be complete."""
        margin = self.of(role)
        return margin.may_fail is not None and (self.is_complete or not margin.unknown)

    @property
    def text(self) -> tuple[str, ...]:
        """A human-readable summary, one string per line."""
        return tuple(f"{label} {rest}".strip() for label, rest in self.lines)

    @property
    def lines(self) -> tuple[tuple[str, str], ...]:
        """The summary as (label, text) pairs for aligned output. The label may be empty."""
        return tuple(_format_summary(self))


def compute_survivability(observation: Observation) -> Survivability:
    """Compute the failure tolerance from the results of the PROCESS, PD_MEMBERS, PD_SELF, STORES and REGIONS probes."""
    seen = observation.cluster_answer(Probe.REGIONS, ObservedRegions) or ObservedRegions(())
    has_all_links = all(links.is_complete for links in observation.answers(Probe.LINKS, ObservedLinks).values())
    margins = _pd_tolerance(observation), _tikv_tolerance(observation)
    return Survivability(*margins, len(seen.regions), seen.is_complete, has_all_links)


# ---- Quorums ----


class _UnusableReason(Enum):
    """The reason why a voter does not count towards a quorum, as a (singular, plural) phrase."""

    DOWN = ("is down", "are down")
    PAUSED = ("is paused", "are paused")
    UNHEALTHY = ("is not healthy", "are not healthy")
    NOT_UP = ("is not Up", "are not Up")
    SILENT = ("has no recent heartbeat", "have no recent heartbeat")
    BEHIND = ("is still catching up", "are still catching up")
    FULL = ("has no space left", "have no space left")
    REPLACED = ("no longer has any data", "no longer have any data")
    PEER_DOWN = ("has a down replica", "have a down replica")
    UNLISTED = ("is not in PD's list", "are not in PD's list")


@dataclass(frozen=True, slots=True)
class _VoterGroup:
    """A set of Raft voters: either the PD members, or the voters shared by regions that are in the same state.

    The `halves` field holds the old and new configurations of a joint consensus. The `sure` field holds the voters
    that are known to be available. The `hoped` field also includes the voters whose state is unknown.
    """

    halves: tuple[frozenset[str], ...]
    sure: frozenset[str]
    hoped: frozenset[str]
    unusable: tuple[tuple[str, _UnusableReason], ...] = ()
    regions: tuple[int, ...] = ()
    cuts: tuple[Link, ...] = ()

    def with_cut_links(self, cuts: Iterable[Link]) -> _VoterGroup:
        """Return a copy that records the cut links between this group's voters, one per pair of members."""
        voters = frozenset[str]().union(*self.halves)
        pairs = {frozenset(link): link for link in sorted(cuts, reverse=True) if voters.issuperset(link)}
        return replace(self, cuts=tuple(pairs.values()))

    def has_quorum(self, counting: frozenset[str]) -> bool:
        """True if one of the available voters (`counting`) can reach enough of the others to form a majority."""
        unreached = ({name for link in self.cuts if one in link for name in link} - {one} for one in counting)
        return any(min(self.spare_votes(counting - others)) >= 0 for others in unreached)

    def spare_votes(self, counting: frozenset[str]) -> list[int]:
        """Return how many more voters each Raft configuration can lose. A negative number means the quorum is lost."""
        return [len(half & counting) - (len(half) // 2 + 1) for half in self.halves]

    @property
    def has_quorum_after_catch_up(self) -> bool:
        """True if the group will have a quorum once its lagging replicas catch up."""
        behind = {name for name, unusable in self.unusable if unusable is _UnusableReason.BEHIND}
        return self.has_quorum(self.hoped | behind)


def _compute_tolerance(
    role: Role, groups: Sequence[_VoterGroup], there: Iterable[str], unknown: tuple[str, ...] = ()
) -> FailureTolerance:
    """Compute the failure tolerance of PD or TiKV. The `there` argument lists the available members."""
    best = _evaluate_quorums([(group, group.hoped) for group in groups])
    worst = _evaluate_quorums([(group, group.sure) for group in groups])
    return FailureTolerance(
        role=role,
        may_fail=best.may_fail if best.may_fail == worst.may_fail else None,
        critical=tuple(
            CriticalMember(member, _summarise_quorums(broken)) for member, broken in sorted(best.critical.items())
        ),
        lost=_summarise_quorums([group for group in best.lost if not group.has_quorum_after_catch_up]),
        short=_summarise_quorums([group for group in best.lost if group.has_quorum_after_catch_up]),
        unknown=() if best == worst else unknown,
        others=tuple(sorted(set(there) - best.critical.keys())) if best == worst else (),
    )


def _apply_doubts(margin: FailureTolerance, doubts: Iterable[str]) -> FailureTolerance:
    reasons = tuple(dict.fromkeys(doubts))[:MAX_LISTED]
    if not reasons:
        return margin
    return replace(margin, may_fail=None, unknown=reasons, others=()) if margin.may_fail else replace(margin, others=())


def _probe_errors(observation: Observation, members: Collection[str], *probes: Probe) -> list[str]:
    return [
        _describe_probe_error(reading)
        for reading in observation.readings_for(*probes)
        if reading.failure is not None and reading.member in members
    ]


@dataclass(slots=True)
class _QuorumResult:
    may_fail: int = 0
    critical: dict[str, list[_VoterGroup]] = field(default_factory=dict)
    lost: list[_VoterGroup] = field(default_factory=list)


def _evaluate_quorums(votes: Sequence[tuple[_VoterGroup, frozenset[str]]]) -> _QuorumResult:
    """Find the lost quorums, critical members and tolerance, given the available voters of each group."""
    outcome, least = _QuorumResult(), []
    for group, counting in votes:
        if not group.has_quorum(counting):
            least.append(0)
            outcome.lost.append(group)
            continue
        critical = [member for member in counting if not group.has_quorum(counting - {member})]
        # If links are cut, only single failures are evaluated.
        least.append(0 if critical else 1 if group.cuts else min(group.spare_votes(counting)))
        for member in critical:
            outcome.critical.setdefault(member, []).append(group)
    outcome.may_fail = min(least, default=0)
    return outcome


def _summarise_quorums(groups: Sequence[_VoterGroup]) -> LostQuorums:
    regions = sorted(region for group in groups for region in group.regions)
    count = sum(max(1, len(group.regions)) for group in groups)
    return LostQuorums(count, tuple(regions[:MAX_LISTED]), _explain_quorum_risk(groups))


def _explain_quorum_risk(groups: Sequence[_VoterGroup]) -> str:
    """Explain why these quorums are lost or at risk: cut links, unavailable voters, or a lack of redundancy."""
    by_reason: dict[_UnusableReason, set[str]] = {}
    for group in groups:
        for member, unusable in group.unusable:
            by_reason.setdefault(unusable, set()).add(member)
    cuts = sorted({describe_cut_link(link) for group in groups for link in group.cuts})[:MAX_LISTED]
    if by_reason or cuts:
        reasons = (
            f"{join_words(sorted(members), 'and')} {unusable.value[len(members) > 1]}"
            for unusable, members in sorted(by_reason.items(), key=lambda one: list(_UnusableReason).index(one[0]))
        )
        return ", ".join([*cuts, *reasons])
    if not groups:
        return ""
    if len(set(groups[0].halves)) > 1:
        return "a membership change is in progress"
    voters = len(groups[0].halves[0])
    return "there is only 1 voter" if voters == 1 else f"all {voters} voters are needed"


# ---- PD ----


def _pd_tolerance(observation: Observation) -> FailureTolerance:
    voters = _pd_voters(observation)
    if not voters:
        return FailureTolerance(Role.PD, None, unknown=("no PD was started",))
    processes = {name: _process_unusable_reason(observation, name) for name in voters}
    unusable = {name: process for name, process in processes.items() if process is not None}
    own = {name: observation.answer(Probe.PD_SELF, name, SelfReportedHealth) for name in voters if name not in unusable}
    has_quorum = any(health is not None and health.healthy for health in own.values())
    unknown: dict[str, str] = {}
    for name, health in own.items():
        if health is None:
            unknown[name] = _describe_probe_error(observation.reading(Probe.PD_SELF, name)) or f"{name} was not probed"
        elif not health.healthy and has_quorum:  # this member is isolated from a working quorum
            unusable[name] = _UnusableReason.UNHEALTHY
        elif not health.healthy:  # ambiguous: all members are unhealthy during an election or without a quorum
            unknown[name] = f"{name} is not healthy"
    hoped = frozenset(voters) - unusable.keys()
    group = _VoterGroup((frozenset(voters),), hoped - unknown.keys(), hoped, tuple(unusable.items()))
    reasons = tuple(unknown.values())
    if reasons and all(health is None for health in own.values()):
        reasons = (f"{NO_PD_ANSWERS} ({reasons[0]})",)
    cuts = find_cut_links(observation)
    from_stores = [describe_cut_link(link) for link in cuts if link[0] not in voters and link[1] in hoped]
    margin = _compute_tolerance(Role.PD, [group.with_cut_links(cuts)], hoped, reasons)
    return _apply_doubts(margin, [*from_stores, *_probe_errors(observation, hoped, Probe.LINKS)])


def _pd_voters(observation: Observation) -> tuple[str, ...]:
    """Return the names of the PD voters.

    Use the PD leader's member list if possible, or else a follower's. Fall back to the PD members that were started.
    """
    started = [member.name for member in observation.started.members_with_role(Role.PD)]
    views = [(name, observation.answer(Probe.PD_MEMBERS, name, ObservedPdMembers)) for name in started]
    lists = [(view.leader != name, view.members) for name, view in views if view is not None and view.members]
    if not lists:
        return tuple(started)
    return tuple(member.name for member in min(lists, key=lambda one: one[0])[1])


def _process_unusable_reason(observation: Observation, name: str) -> _UnusableReason | None:
    """Return DOWN or PAUSED according to the member's process, or None if it is running or its state is unknown."""
    process = observation.answer(Probe.PROCESS, name, DeployedMember)
    if process is not None and not process.running:
        return _UnusableReason.DOWN
    return _UnusableReason.PAUSED if process is not None and process.paused else None


def _describe_probe_error(reading: Reading | None) -> str:
    """Return the probe's error, prefixed with the member's name, or an empty string if the probe did not fail."""
    if reading is None or reading.failure is None:
        return ""
    return f"{reading.member}: {reading.failure.text}" if reading.member else reading.failure.text


# ---- TiKV ----


@dataclass(frozen=True, slots=True)
class _StoreAvailability:
    """A store's availability. `unusable` is the reason why its replicas do not count towards a quorum, if any."""

    name: str
    unusable: _UnusableReason | None
    is_known: bool = True


def _tikv_tolerance(observation: Observation) -> FailureTolerance:
    listed = observation.cluster_reading(Probe.STORES)
    regions = observation.cluster_answer(Probe.REGIONS, ObservedRegions)
    if listed is None or not isinstance(listed.answer, ObservedStores) or regions is None:
        if _is_pd_silent(observation):
            return FailureTolerance(Role.TIKV, None, unknown=(NO_PD_ANSWERS,), is_pd_silent=True)
        readings = (observation.cluster_reading(probe) for probe in (Probe.STORES, Probe.REGIONS))
        why = next(filter(None, map(_describe_probe_error, readings)), "PD was not queried")
        return FailureTolerance(Role.TIKV, None, unknown=(why,))
    if not regions.regions:
        return FailureTolerance(Role.TIKV, None, unknown=("PD has no regions yet",))
    stores = _assess_stores(observation, listed.answer, listed.answered_at)
    unknown = [
        _describe_probe_error(observation.reading(Probe.STORE_SELF, store.name))
        or f"cannot tell whether {store.name} is running"
        for store in stores.values()
        if not store.is_known
    ]
    leaderless = [region.region_id for region in regions.regions if not region.leader_store]
    if leaderless:
        unknown.append(
            f"the current PD leader has received no heartbeat from {_format_regions(len(leaderless), leaderless)}"
        )
    there = [store.name for store in stores.values() if store.unusable is None]
    cuts = find_cut_links(observation)
    groups = [
        group.with_cut_links(cuts)
        for group in _group_regions(
            (*regions.regions, *regions.without_quorum), stores, find_lagging_followers(observation)
        )
    ]
    voters = {name for group in groups for half in group.halves for name in half}
    running = {name for name in voters if _process_unusable_reason(observation, name) is None}
    margin = _compute_tolerance(Role.TIKV, groups, there, tuple(unknown))
    if not regions.is_complete:
        margin = _adjust_for_unchecked_regions(margin, observation, stores.values())
    return _apply_doubts(
        margin, _find_service_risks(observation, running | (stores_with_unchecked_regions(observation) & set(there)))
    )


def _adjust_for_unchecked_regions(
    margin: FailureTolerance, observation: Observation, stores: Collection[_StoreAvailability]
) -> FailureTolerance:
    """Adjust the tolerance for regions that were not fetched, whose replicas could be on any store.

    The fetched regions are only representative if all stores with replicas are available, all links work, and PD's
    counters show no missing or lagging replicas.
    """
    holders = stores_with_unchecked_regions(observation)
    away = [
        store
        for store in stores
        if store.unusable is _UnusableReason.REPLACED or (store.unusable and store.name in holders)
    ]
    checks = [observation.cluster_answer(check, ObservedCount) for check in REGION_CHECKS]
    is_plain = (
        all(check is not None and not check.count for check in checks)
        and all(store.is_known for store in stores)
        and not (
            has_too_few_replicas(observation) or find_cut_links(observation) or find_lagging_followers(observation)
        )
    )
    if is_plain and not away and margin.may_fail and margin.may_fail > (spare := spare_voters(observation)):
        # A placement rule gives some of the unread regions fewer voters.
        if spare:
            return replace(margin, may_fail=spare)
        is_plain = False
    if (is_plain and not away) or not (margin.may_fail or margin.others):
        return margin
    is_none_spare = margin.may_fail == 0 or (bool(away) and len(away) == spare_voters(observation))
    return replace(
        margin, may_fail=0 if is_none_spare else None, others=(), unknown=(*margin.unknown, UNCHECKED_REGIONS)
    )


def _find_service_risks(observation: Observation, stores: Collection[str]) -> Iterable[str]:
    """Yield reasons why a failure could interrupt clients even if these stores keep every quorum."""
    yield from (f"{name} has no space left" for name in full_stores(observation) if name in stores)
    yield from _probe_errors(observation, stores, Probe.STORE_SELF, Probe.LINKS, Probe.PROGRESS, Probe.SPACE)
    yield from (
        f"a probe write to {reading.member} failed"
        for reading in failed_writes(observation)
        if reading.member in stores
    )
    yield from (describe_cut_link(link) for link in find_cut_links(observation) if link[0] in stores)
    for name, links in observation.answers(Probe.LINKS, ObservedLinks).items():
        yield from (f"the link from {name} to {other} is slow" for other in links.slow if other in stores)


def _assess_stores(observation: Observation, listed: ObservedStores, at: float) -> dict[int, _StoreAvailability]:
    current, full = observation.store_names(), full_stores(observation)
    stores = {}
    for one in listed.stores:
        store = _assess_store(observation, one, at)
        if one.store_id not in current:
            store = _StoreAvailability(f"{store.name}'s old store {one.store_id}", _UnusableReason.REPLACED)
        elif store.unusable is None and store.name in full:
            store = _StoreAvailability(store.name, _UnusableReason.FULL)
        elif store.unusable is None and _describe_probe_error(observation.reading(Probe.STORE_SELF, store.name)):
            store = replace(store, is_known=False)
        stores[one.store_id] = store
    return stores


def _is_pd_silent(observation: Observation) -> bool:
    views = (observation.reading(Probe.PD_MEMBERS, pd.name) for pd in observation.started.members_with_role(Role.PD))
    return all(view is None or view.answer is None for view in views)


def _assess_store(observation: Observation, store: ObservedStore, at: float) -> _StoreAvailability:
    """Decide whether a store is available, by the same criteria as the `stores-up` health check.

    The criteria are the store's process state, its state in PD and its last heartbeat.
    """
    started = observation.started
    name = next((member.name for member in started.members if member.address == store.address), None)
    process = observation.answer(Probe.PROCESS, name or "", DeployedMember)
    unusable = _process_unusable_reason(observation, name or "")
    if unusable is None and store.state not in SERVING:
        unusable = _UnusableReason.NOT_UP
    since = process.began_at if process is not None else 0.0
    if unusable is None and (store.last_heartbeat < since or at - store.last_heartbeat > started.heartbeat_fresh_s):
        unusable = _UnusableReason.SILENT
    # If PD lists the store as Up although its heartbeat appears to have timed out, PD's clock must differ from the
    # local clock. The heartbeat's age is then meaningless.
    is_skewed = store.state == "Up" and at - store.last_heartbeat > DISCONNECTED_S + CLOCK_SKEW_S
    if unusable is _UnusableReason.SILENT and is_skewed:
        return _StoreAvailability(name or store.address, None, is_known=name is None)
    # For a store that Drillyard did not start, PD is the only source of information.
    is_known = unusable is not None or name is None or process is not None
    return _StoreAvailability(name or store.address, unusable, is_known)


def _group_regions(
    regions: Iterable[ObservedRegion], stores: Mapping[int, _StoreAvailability], lags: Collection[Link]
) -> list[_VoterGroup]:
    """Group regions by their peers and peer states. Even thousands of regions produce only a few groups."""
    alike: dict[tuple[object, ...], list[ObservedRegion]] = {}
    names = {store_id: store.name for store_id, store in stores.items()}
    for listed in regions:
        behind = [p.peer_id for p in listed.peers if (names.get(listed.leader_store), names.get(p.store_id)) in lags]
        region = replace(listed, pending=(*listed.pending, *behind)) if behind else listed
        peers = frozenset(
            (p.store_id, p.role, p.peer_id in region.pending, p.peer_id in region.down) for p in region.peers
        )
        alike.setdefault((peers, bool(region.leader_store)), []).append(region)
    return [_build_voter_group(found[0], tuple(one.region_id for one in found), stores) for found in alike.values()]


def _build_voter_group(
    region: ObservedRegion, region_ids: tuple[int, ...], stores: Mapping[int, _StoreAvailability]
) -> _VoterGroup:
    halves: tuple[set[str], set[str]] = set(), set()
    unusable: dict[str, _UnusableReason] = {}
    unknown: set[str] = set()
    for peer in region.peers:
        store = stores.get(peer.store_id, _StoreAvailability(f"store {peer.store_id}", _UnusableReason.UNLISTED))
        if peer.role is PeerRole.LEARNER:
            continue
        for half, roles in zip(halves, (OLD_CONFIG_ROLES, NEW_CONFIG_ROLES), strict=True):
            if peer.role in roles:
                half.add(store.name)
        if store.unusable is not None:
            unusable[store.name] = store.unusable
        elif peer.peer_id in region.down:
            unusable[store.name] = _UnusableReason.PEER_DOWN
        elif peer.peer_id in region.pending:
            unusable[store.name] = _UnusableReason.BEHIND
        elif not store.is_known or not region.leader_store:
            unknown.add(store.name)
    hoped = frozenset(halves[0] | halves[1]) - unusable.keys()
    both = frozenset(halves[0]), frozenset(halves[1])
    return _VoterGroup(both, hoped - unknown, hoped, tuple(unusable.items()), region_ids)


# ---- Formatting ----


Line = tuple[str, str]  # (label, text); the label may be empty
TOLERATES = "tolerates"


def _format_summary(seen: Survivability) -> Iterable[Line]:
    pd, tikv = seen.pd, seen.tikv
    if pd.may_fail and tikv.may_fail:
        yield TOLERATES, f"{_format_failure_count(pd)} and {_format_failure_count(tikv)}"
    elif pd.may_fail is None and tikv.is_pd_silent:
        yield "", f"failure tolerance unknown: {'; '.join(pd.unknown)}"
    else:
        yield from _format_tolerance(pd)
        yield from _format_tolerance(tikv)
    if not seen.is_complete:
        regions = "region was" if seen.regions == 1 else f"{seen.regions} regions were"
        yield "", f"only the first {regions} checked"
    if not seen.has_all_links:
        yield "", "only three links per store were checked"


def _format_failure_count(margin: FailureTolerance) -> str:
    return f"{margin.may_fail} {margin.role.title} failure{'' if margin.may_fail == 1 else 's'}"


def _format_tolerance(margin: FailureTolerance) -> Iterable[Line]:
    title, lost, short = margin.role.title, margin.lost, margin.short
    if margin.may_fail:
        yield TOLERATES, _format_failure_count(margin)
    if margin.may_fail is None:
        yield "", f"{title} failure tolerance unknown: {'; '.join(margin.unknown)}"
    if lost.count:
        has_lost = "has lost its quorum" if lost.count == 1 else "have lost their quorums"
        yield "", f"{_format_quorum_owner(margin.role, lost)} {has_lost} ({lost.because})"
    if short.count:
        has = "has" if short.count == 1 else "have"
        yield "", f"{_format_quorum_owner(margin.role, short)} {has} too few up-to-date replicas ({short.because})"
    yield from _format_critical_members(margin)
    if margin.unknown and margin.may_fail == 0:
        yield "", f"other {title} members may also be critical: {'; '.join(margin.unknown)}"


def _format_critical_members(margin: FailureTolerance) -> Iterable[Line]:
    title = margin.role.title
    alike: dict[LostQuorums, list[str]] = {}
    for loss in margin.critical:
        alike.setdefault(loss.breaks, []).append(loss.member)
    found = [(breaks, _describe_quorum_loss(margin.role, members, breaks)) for breaks, members in alike.items()]
    is_whole = not (margin.lost.count or margin.short.count)
    if len(found) == 1 and not margin.others and is_whole:
        breaks, sentence = found[0]
        yield TOLERATES, f"no {title} failure: {breaks.because}" + (f"; {sentence}" if breaks.regions else "")
        return
    for breaks, sentence in found[:MAX_LISTED]:
        yield "", f"{sentence} ({breaks.because})"
    if more := sum(len(members) for members in list(alike.values())[MAX_LISTED:]):
        yield "", f"{more} more {title} {'member is' if more == 1 else 'members are'} critical for other regions"
    if found and margin.others and is_whole:
        yield TOLERATES, f"the failure of 1 other {title}"


def _describe_quorum_loss(role: Role, members: Sequence[str], breaks: LostQuorums) -> str:
    would_lose = "would lose its quorum" if breaks.count == 1 else "would lose their quorums"
    return f"without {join_words(members, 'or')}, {_format_quorum_owner(role, breaks)} {would_lose}"


def _format_quorum_owner(role: Role, quorums: LostQuorums) -> str:
    return role.title if role is Role.PD else _format_regions(quorums.count, quorums.regions)


def _format_regions(count: int, regions: Sequence[int]) -> str:
    """Format a list of regions, such as "regions 2, 5, 7 and 4 more"."""
    named = [str(region) for region in regions[:MAX_LISTED]]
    if count > len(named):
        named.append(f"{count - len(named)} more")
    return f"region{'s' if count > 1 else ''} {join_words(named, 'and')}"
