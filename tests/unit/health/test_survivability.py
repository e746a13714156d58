"""Tests for failure tolerance, using example cases and a brute-force reference on small clusters."""

from __future__ import annotations

import itertools
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass, replace

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from drillyard.health.survivability import (
    MAX_LISTED,
    UNCHECKED_REGIONS,
    FailureTolerance,
    LostQuorums,
    Survivability,
    compute_survivability,
)
from drillyard.model.observation import (
    ExpectedCluster,
    Observation,
    ObservedCount,
    ObservedPdMember,
    ObservedPdMembers,
    ObservedPeer,
    ObservedRegion,
    ObservedRegions,
    ObservedStore,
    ObservedStores,
    PeerRole,
    Probe,
    ProbeFailure,
    Reading,
    SelfReportedHealth,
)
from drillyard.model.topology import Role
from tests.support.readiness_scenes import (
    NOW,
    PDS,
    healthy_observation,
    make_member,
    make_process,
    members_seen,
    stores_seen,
    with_failure,
    with_response,
    with_store_entry,
)

Change = Callable[[Observation], Observation]
VOTER, LEARNER = PeerRole.VOTER, PeerRole.LEARNER
INCOMING, DEMOTING = PeerRole.INCOMING_VOTER, PeerRole.DEMOTING_VOTER
FIRST_ONLY = "only the first region was checked"
NO_ANSWER = ProbeFailure("timed-out", "no answer within 500 ms")
NO_LEADER = ProbeFailure("no-leader", "no PD member reports a leader")


# --- example cases ---


def region(region_id: int, *stores: int, **changes: object) -> ObservedRegion:
    """Return a region with a voter on each store. Peer IDs are `region_id * 100 + store_id`."""
    peers = tuple(ObservedPeer(region_id * 100 + store_id, store_id, VOTER) for store_id in stores)
    return replace(ObservedRegion(region_id, peers, stores[0]), **changes)  # type: ignore[arg-type]


def with_regions(*regions: ObservedRegion, is_complete: bool = True) -> Change:
    answer = ObservedRegions(regions, is_complete)
    return lambda scene: scene.with_readings([Reading("pd0", Probe.REGIONS, NOW - 0.01, NOW, answer)])


def with_a_fourth_store(state: str) -> Change:
    fourth = ObservedStore(4, "10.0.0.4:20160", state, NOW - 0.5, 0, 1)
    return with_response(Probe.STORES, ObservedStores((*stores_seen().stores, fourth)))


def down(name: str) -> Change:
    return with_response(Probe.PROCESS, make_process(False, signal=9), name)


def paused(name: str) -> Change:
    return with_response(Probe.PROCESS, make_process(True, 100, NOW - 60, paused=True), name)


def with_failed_probe(probe: Probe, *members: str) -> Change:
    """Return a change that makes `probe` fail on the given members, or on all members if none are given."""

    def change(scene: Observation) -> Observation:
        for reading in scene.readings:
            if reading.probe is probe and (reading.member in members or not members):
                failure = NO_LEADER if probe in (Probe.STORES, Probe.REGIONS) else NO_ANSWER
                scene = with_failure(scene, reading, failure)
        return scene

    return change


def unhealthy_pds(*members: str) -> Change:
    def change(scene: Observation) -> Observation:
        for member in members:
            scene = with_response(Probe.PD_SELF, SelfReportedHealth(False, "HTTP 503"), member)(scene)
        return scene

    return change


def tolerance_after(*changes: Change) -> Survivability:
    scene = healthy_observation()
    for change in changes:
        scene = change(scene)
    return compute_survivability(scene)


ONE = with_regions(region(2, 1, 2, 3))
NOBODY = (
    with_failed_probe(Probe.PD_MEMBERS),
    with_failed_probe(Probe.PD_SELF),
    with_failed_probe(Probe.STORES),
    with_failed_probe(Probe.REGIONS),
)
ANY_ONE = "tolerates 1 PD failure and 1 TiKV failure"
ONLY_PD0 = replace(members_seen(), members=members_seen().members[:1])

CASES: dict[str, tuple[tuple[Change, ...], list[str]]] = {
    "healthy": ((ONE,), [ANY_ONE]),
    "a PD down": ((ONE, down("pd1")), ["tolerates no PD failure: pd1 is down", "tolerates 1 TiKV failure"]),
    "a PD paused": ((ONE, paused("pd1")), ["tolerates no PD failure: pd1 is paused", "tolerates 1 TiKV failure"]),
    "an isolated PD": (
        (ONE, unhealthy_pds("pd2")),
        ["tolerates no PD failure: pd2 is not healthy", "tolerates 1 TiKV failure"],
    ),
    "an election, or a lost quorum": (
        (ONE, unhealthy_pds(*PDS)),
        [
            "PD failure tolerance unknown: pd0 is not healthy; pd1 is not healthy; pd2 is not healthy",
            "tolerates 1 TiKV failure",
        ],
    ),
    "two PD down": (
        (
            down("pd0"),
            down("pd1"),
            unhealthy_pds("pd2"),
            ONE,
            with_failed_probe(Probe.STORES),
            with_failed_probe(Probe.REGIONS),
        ),
        [
            "PD has lost its quorum (pd0 and pd1 are down)",
            "TiKV failure tolerance unknown: pd0: no PD member reports a leader",
        ],
    ),
    "a PD that does not answer": (
        (ONE, with_failed_probe(Probe.PD_SELF, "pd2")),
        ["PD failure tolerance unknown: pd2: no answer within 500 ms", "tolerates 1 TiKV failure"],
    ),
    "one PD unresponsive and one down": (
        (ONE, down("pd1"), with_failed_probe(Probe.PD_SELF, "pd2")),
        [
            "tolerates no PD failure: pd1 is down",
            "other PD members may also be critical: pd2: no answer within 500 ms",
            "tolerates 1 TiKV failure",
        ],
    ),
    "nobody answers": (
        (ONE, *NOBODY),
        ["failure tolerance unknown: no PD member is responding (pd0: no answer within 500 ms)"],
    ),
    "nobody answers, and most of PD is down": (
        (ONE, *NOBODY, down("pd0"), down("pd2")),
        [
            "PD has lost its quorum (pd0 and pd2 are down)",
            "TiKV failure tolerance unknown: no PD member is responding",
        ],
    ),
    "a single PD": (
        (ONE, with_response(Probe.PD_MEMBERS, ONLY_PD0)),
        ["tolerates no PD failure: there is only 1 voter", "tolerates 1 TiKV failure"],
    ),
    "an unmanaged PD member": (
        (
            ONE,
            with_response(
                Probe.PD_MEMBERS, replace(members_seen(), members=(*ONLY_PD0.members, ObservedPdMember("x", ())))
            ),
        ),
        [
            "tolerates no PD failure: all 2 voters are needed",
            "other PD members may also be critical: x was not probed",
            "tolerates 1 TiKV failure",
        ],
    ),
    "a TiKV down": (
        (ONE, down("tikv1")),
        [
            "tolerates 1 PD failure",
            "tolerates no TiKV failure: tikv1 is down; without tikv0 or tikv2, region 2 would lose its quorum",
        ],
    ),
    "two TiKV down": (
        (ONE, down("tikv0"), paused("tikv1")),
        ["tolerates 1 PD failure", "region 2 has lost its quorum (tikv0 is down, tikv1 is paused)"],
    ),
    "a disconnected store": (
        (ONE, with_store_entry("tikv2", state="Disconnected")),
        [
            "tolerates 1 PD failure",
            "tolerates no TiKV failure: tikv2 is not Up; without tikv0 or tikv1, region 2 would lose its quorum",
        ],
    ),
    "an offline store still votes": ((ONE, with_store_entry("tikv2", state="Offline")), [ANY_ONE]),
    "an old heartbeat": (
        (ONE, with_store_entry("tikv2", last_heartbeat=NOW - 6)),
        [
            "tolerates 1 PD failure",
            "tolerates no TiKV failure: tikv2 has no recent heartbeat; "
            "without tikv0 or tikv1, region 2 would lose its quorum",
        ],
    ),
    "a heartbeat from the previous run": (
        (ONE, with_response(Probe.PROCESS, make_process(True, 7, NOW - 0.2), "tikv2")),
        [
            "tolerates 1 PD failure",
            "tolerates no TiKV failure: tikv2 has no recent heartbeat; "
            "without tikv0 or tikv1, region 2 would lose its quorum",
        ],
    ),
    "unknown process state": (
        (ONE, with_failed_probe(Probe.PROCESS, "tikv2")),
        ["tolerates 1 PD failure", "TiKV failure tolerance unknown: cannot tell whether tikv2 is running"],
    ),
    "a store that PD does not list any more": (
        (ONE, with_store_entry("tikv2", gone=True)),
        [
            "tolerates 1 PD failure",
            "tolerates no TiKV failure: store 3 is not in PD's list; "
            "without tikv0 or tikv1, region 2 would lose its quorum",
        ],
    ),
    "a replica that catches up": (
        (with_regions(region(2, 1, 2, 3, pending=(203,))),),
        [
            "tolerates 1 PD failure",
            "without tikv0 or tikv1, region 2 would lose its quorum (tikv2 is still catching up)",
            "tolerates the failure of 1 other TiKV",
        ],
    ),
    "a down replica": (
        (with_regions(region(2, 1, 2, 3), region(3, 1, 2, 3, down=(303,))),),
        [
            "tolerates 1 PD failure",
            "without tikv0 or tikv1, region 3 would lose its quorum (tikv2 has a down replica)",
            "tolerates the failure of 1 other TiKV",
        ],
    ),
    "one region whose quorum is gone, and one that only lags": (
        (with_regions(region(2, 1, 2, 3), region(3, 1, 2, 3, pending=(303,), down=(302,))), down("tikv0")),
        [
            "tolerates 1 PD failure",
            "region 3 has lost its quorum (tikv0 is down, tikv2 is still catching up, tikv1 has a down replica)",
            "without tikv1 or tikv2, region 2 would lose its quorum (tikv0 is down)",
        ],
    ),
    "too few up-to-date replicas": (
        (with_regions(region(2, 1, 2, 3, pending=(203,))), down("tikv0")),
        [
            "tolerates 1 PD failure",
            "region 2 has too few up-to-date replicas (tikv0 is down, tikv2 is still catching up)",
        ],
    ),
    "one replica": (
        (with_regions(region(2, 2)),),
        [
            "tolerates 1 PD failure",
            "without tikv1, region 2 would lose its quorum (there is only 1 voter)",
            "tolerates the failure of 1 other TiKV",
        ],
    ),
    "many regions": (
        (with_regions(*(region(n, 1, 2) for n in range(2, 12))),),
        [
            "tolerates 1 PD failure",
            "without tikv0 or tikv1, regions 2, 3, 4 and 7 more would lose their quorums (all 2 voters are needed)",
            "tolerates the failure of 1 other TiKV",
        ],
    ),
    "a region that PD's leader has not heard of": (
        (with_regions(region(2, 1, 2, 3), region(3, 1, 2, 3, leader_store=0)),),
        [
            "tolerates 1 PD failure",
            "TiKV failure tolerance unknown: the current PD leader has received no heartbeat from region 3",
        ],
    ),
    "no region": (
        (with_regions(),),
        ["tolerates 1 PD failure", "TiKV failure tolerance unknown: PD has no regions yet"],
    ),
    "more regions than were read": (
        (with_regions(region(2, 1, 2, 3), is_complete=False),),
        [ANY_ONE, FIRST_ONLY],
    ),
    "a store is down that has only regions that were not read": (
        (with_regions(region(2, 1, 2, 3), is_complete=False), with_a_fourth_store("Down")),
        ["tolerates 1 PD failure", f"other TiKV members may also be critical: {UNCHECKED_REGIONS}", FIRST_ONLY],
    ),
    "a region that was not read lacks a replica": (
        (with_regions(region(2, 1, 2, 3), is_complete=False), with_response(Probe.MISS_PEER, ObservedCount(1, (9,)))),
        ["tolerates 1 PD failure", f"TiKV failure tolerance unknown: {UNCHECKED_REGIONS}", FIRST_ONLY],
    ),
    "PD's counts of the regions that were not read are not known": (
        (with_regions(region(2, 1, 2, 3), is_complete=False), with_failed_probe(Probe.DOWN_PEER)),
        ["tolerates 1 PD failure", f"TiKV failure tolerance unknown: {UNCHECKED_REGIONS}", FIRST_ONLY],
    ),
    "regions not asked for": (
        (),
        ["tolerates 1 PD failure", "TiKV failure tolerance unknown: PD was not queried"],
    ),
}


@pytest.mark.parametrize(("changes", "text"), CASES.values(), ids=CASES.keys())
def test_tolerance_text(changes: tuple[Change, ...], text: list[str]) -> None:
    assert list(tolerance_after(*changes).text) == text


def test_tolerance_is_unknown_without_probe_results() -> None:
    seen = compute_survivability(replace(healthy_observation(), readings=()))
    assert seen.text == ("failure tolerance unknown: no PD member is responding (pd0 was not probed)",)


def test_tolerance_is_unknown_without_members() -> None:
    seen = compute_survivability(Observation(1, NOW, ExpectedCluster(()), ()))
    assert (seen.pd.may_fail, seen.tikv.may_fail) == (None, None)


def joint(*stores: tuple[int, PeerRole]) -> ObservedRegion:
    return ObservedRegion(2, tuple(ObservedPeer(200 + one, one, role) for one, role in stores), stores[0][0])


@pytest.mark.parametrize(
    ("peers", "may_fail", "critical"),
    [
        # Store 4 replaces store 3. The old voters are 1, 2, 3 and the new voters are 1, 2, 4.
        ([(1, VOTER), (2, VOTER), (3, DEMOTING), (4, INCOMING)], 1, []),
        # Stores 2 and 3 join together, so store 1 is the only old voter.
        ([(1, VOTER), (2, INCOMING), (3, INCOMING)], 0, ["tikv0"]),
        # Stores 2 and 3 leave together, so store 1 is the only new voter.
        ([(1, VOTER), (2, DEMOTING), (3, DEMOTING)], 0, ["tikv0"]),
        ([(1, VOTER), (2, VOTER), (3, LEARNER)], 0, ["tikv0", "tikv1"]),
    ],
)
def test_joint_configuration_needs_both_majorities(
    peers: list[tuple[int, PeerRole]], may_fail: int, critical: list[str]
) -> None:
    fourth = ObservedStore(4, "10.0.0.4:20160", "Up", NOW - 0.5, 0, 1)
    stores = next(r.answer for r in healthy_observation().readings if r.probe is Probe.STORES)
    assert isinstance(stores, ObservedStores)
    margin = tolerance_after(
        with_regions(joint(*peers)), with_response(Probe.STORES, ObservedStores((*stores.stores, fourth)))
    ).tikv
    assert margin.may_fail == may_fail
    assert [loss.member for loss in margin.critical] == critical


def test_regions_are_grouped_by_their_stores() -> None:
    """Grouping regions by their stores gives the same critical members as checking one region per group."""
    sets = list(itertools.combinations((1, 2, 3), 2))
    many = tolerance_after(with_regions(*(region(n, *sets[n % 3]) for n in range(1, 100_001)))).tikv
    few = tolerance_after(with_regions(*(region(n, *sets[n % 3]) for n in range(1, 4)))).tikv
    assert [loss.member for loss in many.critical] == [loss.member for loss in few.critical]
    assert sum(loss.breaks.count for loss in many.critical) == 200_000


# --- against brute force ---------------------------------------------------------------------------------------------


@dataclass(frozen=True)
class Peer:
    store: int
    role: PeerRole
    is_pending: bool
    is_down: bool


@dataclass(frozen=True)
class ClusterModel:
    """A model of a small cluster: which members are up, and each region's peers."""

    pd: tuple[bool | None, ...]  # whether each PD is up, or None if unknown
    stores: tuple[bool | None, ...]
    regions: tuple[tuple[Peer, ...], ...]
    unheard: frozenset[int] = frozenset()  # indexes of regions that have not reported to the PD leader

    def observation(self) -> Observation:
        names = [f"pd{n}" for n in range(len(self.pd))] + [f"tikv{n}" for n in range(len(self.stores))]
        there = tuple(make_member(n, Role.PD if n.startswith("pd") else Role.TIKV, f"{n}:1") for n in names)
        readings = []
        for name, is_there in zip(names, (*self.pd, *self.stores), strict=True):
            is_known = name.startswith("pd") or is_there is not None
            seen = make_process(is_there is not False, 1, NOW - 60)
            failure = None if is_known else NO_ANSWER
            readings.append(Reading(name, Probe.PROCESS, NOW, NOW, seen if is_known else None, failure))
        view = ObservedPdMembers(1, "pd0", tuple(ObservedPdMember(f"pd{n}", ()) for n in range(len(self.pd))))
        for at, is_there in enumerate(self.pd):
            answer = SelfReportedHealth(True) if is_there else None
            readings.append(Reading(f"pd{at}", Probe.PD_SELF, NOW, NOW, answer, None if is_there else NO_ANSWER))
            readings.append(Reading(f"pd{at}", Probe.PD_MEMBERS, NOW, NOW, view))
        stores = tuple(ObservedStore(n + 1, f"tikv{n}:1", "Up", NOW - 1, 0, 0) for n in range(len(self.stores)))
        readings.append(Reading("pd0", Probe.STORES, NOW, NOW, ObservedStores(stores)))
        readings.append(Reading("pd0", Probe.REGIONS, NOW, NOW, ObservedRegions(tuple(self._regions()))))
        return Observation(1, NOW, ExpectedCluster(there), tuple(readings))

    def _regions(self) -> Iterator[ObservedRegion]:
        for at, peers in enumerate(self.regions):
            ids = {peer: 100 * at + peer.store for peer in peers}
            yield ObservedRegion(
                at,
                tuple(ObservedPeer(ids[peer], peer.store + 1, peer.role) for peer in peers),
                0 if at in self.unheard else peers[0].store + 1,
                tuple(ids[peer] for peer in peers if peer.is_pending),
                tuple(ids[peer] for peer in peers if peer.is_down),
            )


def has_majority(voters: Iterable[int], counting: set[int]) -> bool:
    voters = set(voters)
    return 2 * len(voters & counting) > len(voters)


def broken(small: ClusterModel, failed: set[int]) -> set[int]:
    """Return the regions that have no quorum if the given stores fail."""
    there = {at for at, is_there in enumerate(small.stores) if is_there} - failed
    found = set()
    for at, peers in enumerate(small.regions):
        counting = {peer.store for peer in peers if peer.store in there and not peer.is_pending and not peer.is_down}
        old = [peer.store for peer in peers if peer.role in (VOTER, DEMOTING)]
        new = [peer.store for peer in peers if peer.role in (VOTER, INCOMING)]
        if not (has_majority(old, counting) and has_majority(new, counting)):
            found.add(at)
    return found


def broken_pd(small: ClusterModel, failed: set[int]) -> set[int]:
    there = {at for at, is_there in enumerate(small.pd) if is_there}
    return set() if has_majority(range(len(small.pd)), there - failed) else {0}


def brute_force(breaks: Callable[[set[int]], set[int]], there: list[int]) -> tuple[int, dict[int, set[int]]]:
    """Return how many arbitrary members may fail, and the quorums that each single failure would newly break."""
    before = breaks(set())
    may_fail = 0
    while not before and all(not breaks(set(some)) for some in itertools.combinations(there, may_fail + 1)):
        may_fail += 1
        assert may_fail <= len(there), "a quorum cannot survive the loss of all members"
    losses = {one: breaks({one}) - before for one in there}
    return may_fail, {one: lost for one, lost in losses.items() if lost}


def check(margin: FailureTolerance, breaks: Callable[[set[int]], set[int]], there: list[int], *, is_pd: bool) -> None:
    may_fail, losses = brute_force(breaks, there)
    assert margin.may_fail == may_fail
    stem = "pd" if is_pd else "tikv"
    assert {loss.member: summarise_quorums(loss.breaks) for loss in margin.critical} == {
        f"{stem}{one}": (len(lost), [] if is_pd else sorted(lost)[:MAX_LISTED]) for one, lost in losses.items()
    }
    assert margin.lost.count + margin.short.count == len(breaks(set()))
    assert margin.unknown == ()
    assert margin.others == tuple(f"{stem}{one}" for one in there if one not in losses)


def summarise_quorums(quorums: LostQuorums) -> tuple[int, list[int]]:
    return quorums.count, list(quorums.regions)


@st.composite
def cluster_models(draw: st.DrawFn, there: st.SearchStrategy[bool | None]) -> ClusterModel:
    pd = draw(st.lists(there, min_size=3, max_size=5))
    stores = draw(st.lists(there, min_size=3, max_size=6))
    regions = [draw(regions_on(len(stores))) for _ in range(draw(st.integers(1, 3)))]
    if draw(st.booleans()):
        regions.append(regions[0])  # a duplicate region, which may differ only in being unreported
    return ClusterModel(tuple(pd), tuple(stores), tuple(regions))


@st.composite
def regions_on(draw: st.DrawFn, stores: int) -> tuple[Peer, ...]:
    """Generate either a healthy region or a region with arbitrary peer roles and states."""
    size = min(stores, draw(st.sampled_from([1, 2, 3, 3, 3, 4, 5, 5])))
    on = draw(st.permutations(range(stores)))[:size]
    if draw(st.booleans()):
        return tuple(Peer(one, VOTER, False, False) for one in on)
    roles = [draw(st.sampled_from([VOTER] * 4 + [LEARNER, INCOMING, DEMOTING])) for _ in on]
    if not {VOTER, INCOMING} & set(roles) or not {VOTER, DEMOTING} & set(roles):
        roles[0] = VOTER  # the old and new configurations each need a voter
    flags = st.sampled_from([False] * 5 + [True])
    return tuple(Peer(one, role, draw(flags), draw(flags)) for one, role in zip(on, roles, strict=True))


@settings(max_examples=300)
@given(cluster_models(st.sampled_from([True] * 7 + [False])))
def test_agrees_with_brute_force(small: ClusterModel) -> None:
    seen = compute_survivability(small.observation())
    there = [at for at, is_there in enumerate(small.stores) if is_there]
    check(seen.tikv, lambda failed: broken(small, failed), there, is_pd=False)
    pds = [at for at, is_there in enumerate(small.pd) if is_there]
    check(seen.pd, lambda failed: broken_pd(small, failed), pds, is_pd=True)
    assert all(sentence for sentence in seen.text)


def completions(small: ClusterModel) -> Iterator[ClusterModel]:
    """Yield every fully known cluster that is consistent with `small`."""
    options = [[one] if one is not None else [True, False] for one in (*small.pd, *small.stores)]
    hidden = [(at, peer) for at in sorted(small.unheard) for peer in small.regions[at] if not peer.is_pending]
    for choice in itertools.product(*options):
        for laggards in itertools.product([False, True], repeat=len(hidden)):
            behind = {one for one, is_behind in zip(hidden, laggards, strict=True) if is_behind}
            regions = tuple(
                tuple(replace(peer, is_pending=peer.is_pending or (at, peer) in behind) for peer in peers)
                for at, peers in enumerate(small.regions)
            )
            yield ClusterModel(choice[: len(small.pd)], choice[len(small.pd) :], regions)


@settings(max_examples=200)
@given(
    cluster_models(st.sampled_from([True] * 7 + [False, None])).filter(
        lambda small: (*small.pd, *small.stores).count(None) <= 3
    ),
    st.sampled_from([None, 0, -1]),
)
def test_tolerance_is_unknown_only_if_missing_data_matters(small: ClusterModel, unheard: int | None) -> None:
    if unheard is not None:
        small = replace(small, unheard=frozenset({range(len(small.regions))[unheard]}))
    seen = compute_survivability(small.observation())
    found: dict[str, set[int]] = {"pd": set(), "tikv": set()}
    for possible in completions(small):
        for stem, breaks, members, margin in (
            ("pd", broken_pd, possible.pd, seen.pd),
            ("tikv", broken, possible.stores, seen.tikv),
        ):
            there = [at for at, is_there in enumerate(members) if is_there]
            found[stem].add(brute_force(lambda failed: breaks(possible, failed), there)[0])  # noqa: B023
            assert margin.lost.count + margin.short.count <= len(breaks(possible, set())), (
                "a reported loss must be certain"
            )
            for loss in margin.critical:
                assert breaks(possible, {int(loss.member.removeprefix(stem))}), "a critical member must be certain"
    for stem, margin in (("pd", seen.pd), ("tikv", seen.tikv)):
        assert margin.may_fail == (next(iter(found[stem])) if len(found[stem]) == 1 else None)
        assert margin.may_fail is not None or margin.unknown
