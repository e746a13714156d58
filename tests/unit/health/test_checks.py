"""Table-driven tests for the six health checks, covering failures and missing probe results."""

from __future__ import annotations

import itertools
from collections.abc import Callable
from dataclasses import replace

import pytest

from drillyard.health.checks import PROBES_BY_CHECK, CheckStatus, HealthCheck, evaluate_health
from drillyard.model.observation import (
    ExpectedCluster,
    Observation,
    ObservedCount,
    ObservedDataPath,
    ObservedPdHealth,
    ObservedPdMember,
    ObservedTimestamps,
    Probe,
    ProbeFailure,
    Reading,
    SelfReportedHealth,
)
from tests.support.readiness_scenes import (
    CLUSTER,
    NOW,
    PDS,
    healthy_observation,
    make_process,
    members_seen,
    pd_address,
    with_failure,
    with_reading,
    with_response,
    with_store_entry,
    without_reading,
)

Change = Callable[[Observation], Observation]

CHECKS_BY_PROBE = {
    Probe.PROCESS: {HealthCheck.PROCESSES},
    Probe.PD_MEMBERS: {HealthCheck.PD_QUORUM},
    Probe.PD_SELF: {HealthCheck.PD_QUORUM},
    Probe.PD_HEALTH: {HealthCheck.PD_QUORUM},
    Probe.TIMESTAMPS: {HealthCheck.TIMESTAMPS},
    Probe.STORES: {HealthCheck.STORES_UP, HealthCheck.REPLICATED},
    Probe.STORE_SELF: {HealthCheck.STORES_UP},
    Probe.REGION_COUNT: {HealthCheck.REPLICATED},
    Probe.MAX_REPLICAS: {HealthCheck.REPLICATED},
    Probe.MISS_PEER: {HealthCheck.REPLICATED},
    Probe.DOWN_PEER: {HealthCheck.REPLICATED},
    Probe.PENDING_PEER: {HealthCheck.REPLICATED},
    Probe.LEARNER_PEER: {HealthCheck.REPLICATED},
    Probe.DATA_PATH: {HealthCheck.DATA_PATH},
}


def dependent_checks(probe: Probe, member: str) -> set[HealthCheck]:
    """Return the checks that depend on this probe result.

    The stores-up check also uses a store's process, to tell whether its heartbeat is from the current run.
    """
    extra = {HealthCheck.STORES_UP} if probe is Probe.PROCESS and member.startswith("tikv") else set()
    return CHECKS_BY_PROBE[probe] | extra


def test_healthy_cluster_passes_all_checks() -> None:
    readiness = evaluate_health(healthy_observation())
    assert [v.status for v in readiness.verdicts] == [CheckStatus.HOLDS] * 6
    assert [v.gate for v in readiness.verdicts] == list(HealthCheck)
    assert readiness.is_ready
    assert readiness.first_closed is None
    assert [v.found for v in readiness.verdicts] == [
        "6 of 6 members running",
        "3 of 3 PD members healthy, leader pd0",
        "PD issues increasing timestamps",
        "3 of 3 stores Up",
        "every region has 3 voters and a leader",
        "a key was written, read back and deleted",
    ]


def test_every_probe_is_used_by_a_check() -> None:
    late = dict.fromkeys(
        (Probe.REGIONS, Probe.LINKS, Probe.SPACE, Probe.PROGRESS, Probe.PLACEMENT), HealthCheck.REPLICATED
    )
    late[Probe.LEADER_WRITE] = HealthCheck.DATA_PATH  # these probes run only on the members that they apply to
    for probe, gate in late.items():
        assert (
            evaluate_health(with_reading("tikv1", probe, ProbeFailure("timed-out", "late"))(healthy_observation()))
            .of(gate)
            .status
            is CheckStatus.UNKNOWN
        )
    assert CHECKS_BY_PROBE.keys() | late.keys() == set(Probe)
    assert {reading.probe for reading in healthy_observation().readings} == set(CHECKS_BY_PROBE)


@pytest.mark.parametrize("at", range(len(healthy_observation().readings)), ids=lambda i: f"reading{i}")
@pytest.mark.parametrize("how", ["not asked", "not answered"])
def test_missing_probe_result_makes_check_unknown(at: int, how: str) -> None:
    scene = healthy_observation()
    gone = scene.readings[at]
    failure = ProbeFailure("timed-out", "no answer within 500 ms")
    changed = without_reading(scene, gone) if how == "not asked" else with_failure(scene, gone, failure)
    readiness = evaluate_health(changed)
    unknown = dependent_checks(gone.probe, gone.member)
    if gone.probe is Probe.STORE_SELF and how == "not answered":
        unknown.add(HealthCheck.REPLICATED)  # PD's counts may be stale for an unresponsive store
    for verdict in readiness.verdicts:
        expected = CheckStatus.UNKNOWN if verdict.gate in unknown else CheckStatus.HOLDS
        assert verdict.status is expected, (gone, verdict)
        assert bool(verdict.found) == (expected is CheckStatus.HOLDS)
    assert not readiness.is_ready
    assert readiness.first_closed is not None
    words = readiness.first_closed.text
    assert ("probed yet" if how == "not asked" else "no answer within 500 ms") in words or "no result" in words
    if gone.probe in (Probe.PROCESS, Probe.PD_MEMBERS, Probe.PD_SELF, Probe.PD_HEALTH, Probe.STORE_SELF):
        assert readiness.first_closed.members == (gone.member,)


def test_all_checks_are_unknown_without_probe_results() -> None:
    nothing = replace(healthy_observation(), readings=())
    assert [v.status for v in evaluate_health(nothing).verdicts] == [CheckStatus.UNKNOWN] * 6


def test_empty_cluster_is_not_ready() -> None:
    nothing = Observation(1, NOW, ExpectedCluster(()), healthy_observation().readings)
    readiness = evaluate_health(nothing)
    assert not readiness.is_ready
    assert readiness.of(HealthCheck.PROCESSES).status is CheckStatus.VIOLATED
    assert readiness.of(HealthCheck.PD_QUORUM).status is CheckStatus.VIOLATED
    assert readiness.of(HealthCheck.STORES_UP).status is CheckStatus.VIOLATED


def test_failure_takes_precedence_over_unknown() -> None:
    scene = with_response(Probe.PROCESS, make_process(False, code=1), "tikv1")(healthy_observation())
    unknown = with_failure(scene, scene.readings[0], ProbeFailure("timed-out", "no answer"))
    verdict = evaluate_health(unknown).of(HealthCheck.PROCESSES)
    assert verdict.status is CheckStatus.VIOLATED
    assert verdict.members == ("tikv1", "pd0"), "failed members are listed before unknown members"
    assert verdict.text.startswith("tikv1 is not running: it exited with code 1; pd0 did not respond")


def health(**marks: bool) -> ObservedPdHealth:
    return ObservedPdHealth(tuple({**dict.fromkeys(PDS, True), **marks}.items()))


THREE = members_seen()
FOREIGN_NAME = replace(THREE, members=(*THREE.members, ObservedPdMember("stranger", ("http://127.0.0.1:9",))))
MOVED = replace(THREE, members=(ObservedPdMember("pd0", ("http://10.0.0.9:2379",)), *THREE.members[1:]))

VIOLATIONS: list[tuple[str, HealthCheck, tuple[Change, ...], str, tuple[str, ...]]] = [
    (
        "exit code",
        HealthCheck.PROCESSES,
        (with_response(Probe.PROCESS, make_process(False, code=3), "tikv2"),),
        "tikv2 is not running: it exited with code 3",
        ("tikv2",),
    ),
    (
        "signal",
        HealthCheck.PROCESSES,
        (with_response(Probe.PROCESS, make_process(False, signal=9), "pd1"),),
        "pd1 is not running: it was terminated by an external signal (SIGKILL)",
        ("pd1",),
    ),
    (
        "requested stop",
        HealthCheck.PROCESSES,
        (with_response(Probe.PROCESS, make_process(False, code=0, asked=True), "pd1"),),
        "pd1 is not running: it exited with code 0",
        ("pd1",),
    ),
    (
        "paused",
        HealthCheck.PROCESSES,
        (with_response(Probe.PROCESS, make_process(True, 7, NOW - 9, paused=True), "tikv0"),),
        "tikv0 is paused",
        ("tikv0",),
    ),
    (
        "no cluster id",
        HealthCheck.PD_QUORUM,
        (with_response(Probe.PD_MEMBERS, replace(THREE, cluster_id=0), "pd2"),),
        "pd2 has no cluster ID yet",
        ("pd2",),
    ),
    (
        "foreign cluster",
        HealthCheck.PD_QUORUM,
        (with_response(Probe.PD_MEMBERS, replace(THREE, cluster_id=42)),),
        f"pd0 reports cluster ID 42 instead of {CLUSTER}: this is a foreign cluster",
        PDS,
    ),
    (
        "two clusters",
        HealthCheck.PD_QUORUM,
        (
            lambda o: replace(o, started=replace(o.started, cluster_id=None)),
            with_response(Probe.PD_MEMBERS, replace(THREE, cluster_id=42), "pd1"),
        ),
        f"the PD members disagree about the cluster ID: pd0 reports {CLUSTER}, pd1 reports 42, pd2 reports {CLUSTER}",
        PDS,
    ),
    (
        "foreign member name",
        HealthCheck.PD_QUORUM,
        (with_response(Probe.PD_MEMBERS, FOREIGN_NAME, "pd1"),),
        "pd1 lists stranger, which Drillyard did not start",
        ("pd1",),
    ),
    (
        "member missing",
        HealthCheck.PD_QUORUM,
        (with_response(Probe.PD_MEMBERS, replace(THREE, members=THREE.members[:2]), "pd0"),),
        "pd0 does not list pd2",
        ("pd0", "pd2"),
    ),
    (
        "same name elsewhere",
        HealthCheck.PD_QUORUM,
        (with_response(Probe.PD_MEMBERS, MOVED, "pd1"),),
        f"pd1 lists pd0 at http://10.0.0.9:2379, but it was started at {pd_address('pd0')}",
        ("pd0",),
    ),
    (
        "no leader",
        HealthCheck.PD_QUORUM,
        (with_response(Probe.PD_MEMBERS, replace(THREE, leader=""), "pd2"),),
        "pd2 reports no PD leader",
        ("pd2",),
    ),
    (
        "two leaders",
        HealthCheck.PD_QUORUM,
        (with_response(Probe.PD_MEMBERS, replace(THREE, leader="pd1"), "pd2"),),
        "the PD members disagree about the leader: pd0 reports pd0, pd1 reports pd0, pd2 reports pd1",
        PDS,
    ),
    (
        "foreign leader",
        HealthCheck.PD_QUORUM,
        (with_response(Probe.PD_MEMBERS, replace(THREE, leader="stranger")),),
        "pd0 reports that the PD leader is stranger, which Drillyard did not start",
        PDS,
    ),
    (
        "PD reports itself unhealthy",
        HealthCheck.PD_QUORUM,
        (with_response(Probe.PD_SELF, SelfReportedHealth(False, "no quorum"), "pd1"),),
        "pd1 reports itself unhealthy: no quorum",
        ("pd1",),
    ),
    (
        "unhealthy in the health list",
        HealthCheck.PD_QUORUM,
        (with_response(Probe.PD_HEALTH, health(pd2=False), "pd0"),),
        "pd2 is marked unhealthy in the health list from pd0",
        ("pd2",),
    ),
    (
        "missing from the health list",
        HealthCheck.PD_QUORUM,
        (with_response(Probe.PD_HEALTH, ObservedPdHealth((("pd0", True), ("pd1", True))), "pd0"),),
        "pd2 is missing in the health list from pd0",
        ("pd2",),
    ),
    (
        "empty body",
        HealthCheck.PD_QUORUM,
        (with_response(Probe.PD_HEALTH, ObservedPdHealth(()), "pd0"),),
        "pd0 is missing in the health list from pd0",
        PDS,
    ),
    (
        "equal timestamps",
        HealthCheck.TIMESTAMPS,
        (with_response(Probe.TIMESTAMPS, ObservedTimestamps((500, 2), (500, 2))),),
        "timestamps do not increase: (500, 2) was followed by (500, 2)",
        (),
    ),
    (
        "decreasing timestamps",
        HealthCheck.TIMESTAMPS,
        (with_response(Probe.TIMESTAMPS, ObservedTimestamps((500, 2), (499, 900))),),
        "timestamps do not increase",
        (),
    ),
    (
        "not registered",
        HealthCheck.STORES_UP,
        (with_store_entry("tikv1", gone=True),),
        "tikv1 is not registered with PD under 127.0.0.1:20161",
        ("tikv1",),
    ),
    (
        "disconnected",
        HealthCheck.STORES_UP,
        (with_store_entry("tikv1", state="Disconnected", last_heartbeat=NOW - 23),),
        "tikv1 is Disconnected, not Up (last heartbeat was 23.0 s ago)",
        ("tikv1",),
    ),
    (
        "no heartbeat yet",
        HealthCheck.STORES_UP,
        (with_store_entry("tikv1", state="Down", last_heartbeat=0.0),),
        "tikv1 is Down, not Up (no heartbeat yet)",
        ("tikv1",),
    ),
    (
        "heartbeat from the previous run",
        HealthCheck.STORES_UP,
        (
            with_store_entry("tikv2", last_heartbeat=NOW - 2),
            with_response(Probe.PROCESS, make_process(True, 100, NOW - 1), "tikv2"),
        ),
        "tikv2 is Up in PD's list, but has sent no heartbeat since it was started",
        ("tikv2",),
    ),
    (
        "stale heartbeat",
        HealthCheck.STORES_UP,
        (with_store_entry("tikv2", last_heartbeat=NOW - 7),),
        "tikv2 is Up in PD's list, but its last heartbeat was 7.0 s ago",
        ("tikv2",),
    ),
    (
        "store reports itself unhealthy",
        HealthCheck.STORES_UP,
        (with_response(Probe.STORE_SELF, SelfReportedHealth(False, "HTTP 503"), "tikv0"),),
        "tikv0 reports itself unhealthy: HTTP 503",
        ("tikv0",),
    ),
    (
        "no region",
        HealthCheck.REPLICATED,
        (with_response(Probe.REGION_COUNT, ObservedCount(0)),),
        "PD has no regions yet",
        (),
    ),
    (
        "leaderless region",
        HealthCheck.REPLICATED,
        (with_store_entry("tikv0", leader_count=0),),
        "1 of 1 region without a leader",
        (),
    ),
    (
        "replicas do not add up",
        HealthCheck.REPLICATED,
        (with_store_entry("tikv2", region_count=0),),
        "1 region with 2 of 3 replicas",
        (),
    ),
    (
        "too few replicas",
        HealthCheck.REPLICATED,
        (with_response(Probe.MISS_PEER, ObservedCount(1, (2,))),),
        "1 region (ID 2) with too few replicas",
        (),
    ),
    (
        "down",
        HealthCheck.REPLICATED,
        (with_response(Probe.DOWN_PEER, ObservedCount(2)),),
        "2 regions with a down replica",
        (),
    ),
    (
        "pending",
        HealthCheck.REPLICATED,
        (with_response(Probe.PENDING_PEER, ObservedCount(1)),),
        "1 region with a replica that is still catching up",
        (),
    ),
    (
        "learner",
        HealthCheck.REPLICATED,
        (with_response(Probe.LEARNER_PEER, ObservedCount(1)),),
        "1 region with a replica that is not a voter yet",
        (),
    ),
    (
        "write rejected",
        HealthCheck.DATA_PATH,
        (with_response(Probe.DATA_PATH, ObservedDataPath(2, "tikv1", "put", "not leader")),),
        "could not put a key in region 2 on tikv1: not leader",
        ("tikv1",),
    ),
]


@pytest.mark.parametrize(
    ("gate", "changes", "words", "members"), [v[1:] for v in VIOLATIONS], ids=[v[0] for v in VIOLATIONS]
)
def test_bad_response_fails_check_and_identifies_member(
    gate: HealthCheck, changes: tuple[Change, ...], words: str, members: tuple[str, ...]
) -> None:
    scene = healthy_observation()
    for change in changes:
        scene = change(scene)
    readiness = evaluate_health(scene)
    verdict = readiness.of(gate)
    assert verdict.status is CheckStatus.VIOLATED
    assert words in verdict.text
    assert set(members) <= set(verdict.members)
    assert not readiness.is_ready
    assert readiness.first_closed is verdict, "all earlier checks must pass"
    assert all(lack.reading is not None and lack.reading.probe in PROBES_BY_CHECK[gate] for lack in verdict.lacks)


@pytest.mark.parametrize("case", VIOLATIONS, ids=[v[0] for v in VIOLATIONS])
def test_missing_probe_result_never_makes_failed_check_pass(
    case: tuple[str, HealthCheck, tuple[Change, ...], str, object],
) -> None:
    """Dropping one probe result may turn a failed check into an unknown one, but never makes it pass."""
    scene = healthy_observation()
    for change in case[2]:
        scene = change(scene)
    for gone in scene.readings:
        assert evaluate_health(without_reading(scene, gone)).of(case[1]).status is not CheckStatus.HOLDS


def test_member_restarted_after_requested_stop_is_healthy() -> None:
    seen = make_process(True, 200, NOW - 30, code=0, asked=True)
    assert evaluate_health(with_response(Probe.PROCESS, seen, "tikv1")(healthy_observation())).is_ready


def test_the_cluster_id_is_learned_when_none_is_known_yet() -> None:
    scene = healthy_observation()
    assert evaluate_health(replace(scene, started=replace(scene.started, cluster_id=None))).is_ready


def test_pd_may_list_more_stores_than_were_started() -> None:
    """Users may add their own stores. Only the stores that Drillyard started are required."""
    scene = healthy_observation()
    fewer = replace(scene.started, members=scene.started.members[:5])
    assert evaluate_health(replace(scene, started=fewer)).is_ready


@pytest.mark.parametrize(
    "pair", list(itertools.combinations(range(len(healthy_observation().readings)), 2))[::7], ids=str
)
def test_two_missing_probe_results_make_checks_unknown(pair: tuple[int, int]) -> None:
    scene = healthy_observation()
    gone = [scene.readings[i] for i in pair]
    for reading in gone:
        scene = without_reading(scene, reading)
    fed = set().union(*(dependent_checks(reading.probe, reading.member) for reading in gone))
    for verdict in evaluate_health(scene).verdicts:
        assert (verdict.status is CheckStatus.UNKNOWN) == (verdict.gate in fed)


def test_reading_needs_either_typed_answer_or_failure() -> None:
    failure = ProbeFailure("timed-out", "no answer")
    with pytest.raises(TypeError, match="ObservedCount is not a valid answer type for the process probe"):
        Reading("pd0", Probe.PROCESS, NOW, NOW, ObservedCount(1))
    with pytest.raises(ValueError, match="an answer or a failure"):
        Reading("pd0", Probe.PROCESS, NOW, NOW)
    with pytest.raises(ValueError, match="but not both"):
        Reading("pd0", Probe.MISS_PEER, NOW, NOW, ObservedCount(1), failure)


def test_stopped_store_is_reported_once_and_not_as_catching_up() -> None:
    scene = with_response(Probe.PROCESS, make_process(False, code=1), "tikv1")(healthy_observation())
    scene = with_failure(scene, scene.reading(Probe.STORE_SELF, "tikv1"), ProbeFailure("timed-out", "no answer"))
    assert (
        evaluate_health(scene).of(HealthCheck.STORES_UP).text
        == "tikv1 is not running, although PD still lists it as Up"
    )
    for store_id, name in scene.store_names().items():
        pending = with_response(Probe.PENDING_PEER, ObservedCount(1, (2,), (store_id,)))(scene)
        verdict = evaluate_health(pending).of(HealthCheck.REPLICATED)
        assert verdict.status is CheckStatus.VIOLATED
        assert ("still catching up" in verdict.text) == (name != "tikv1")
