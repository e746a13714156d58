"""Tests for health checks on containers: delayed starts, automatic restarts and low disk space."""

from __future__ import annotations

from dataclasses import replace

import pytest

from drillyard.health.checks import CheckStatus, HealthCheck, Readiness, evaluate_health
from drillyard.model.member import DeployedMember
from drillyard.model.observation import Observation, ObservedStore, ObservedStores, Probe
from tests.support.readiness_scenes import (
    NOW,
    TIKVS,
    healthy_observation,
    make_process,
    store_address,
    stores_seen,
    with_response,
)

SINCE = NOW - 60
GIB = 1 << 30


def evaluate_during_wait(*changes: tuple[str, DeployedMember], since: float | None = SINCE) -> Readiness:
    """Evaluate a healthy cluster with the given process states, during a wait that began at `since`."""
    scene = healthy_observation()
    for member, seen in changes:
        scene = with_response(Probe.PROCESS, seen, member)(scene)
    return evaluate_health(replace(scene, started=replace(scene.started, since=since)))


def running(**changes: object) -> DeployedMember:
    return make_process(True, 200, NOW - 30, **changes)


# --- delayed starts ---

HELD = make_process(False, is_waiting=True)


def test_delayed_members_are_unknown_rather_than_failed() -> None:
    verdict = evaluate_during_wait(*((name, HELD) for name in TIKVS)).of(HealthCheck.PROCESSES)
    assert verdict.status is CheckStatus.UNKNOWN
    assert verdict.members == TIKVS
    assert [lack.text for lack in verdict.lacks] == [
        f"{name} will start as soon as PD issues timestamps" for name in TIKVS
    ]
    assert not any(lack.is_broken for lack in verdict.lacks)
    assert all(lack.reading is not None for lack in verdict.lacks)


def test_delayed_stores_do_not_affect_pd_checks() -> None:
    readiness = evaluate_during_wait(*((name, HELD) for name in TIKVS))
    assert not readiness.is_ready
    assert readiness.of(HealthCheck.PD_QUORUM).status is CheckStatus.HOLDS
    assert readiness.of(HealthCheck.TIMESTAMPS).status is CheckStatus.HOLDS


def test_exit_is_listed_before_delayed_members() -> None:
    verdict = evaluate_during_wait(("tikv0", HELD), ("pd2", make_process(False, code=1, ended_at=NOW))).of(
        HealthCheck.PROCESSES
    )
    assert verdict.status is CheckStatus.VIOLATED
    assert verdict.members == ("pd2", "tikv0")
    assert verdict.text == "pd2 is not running: it exited with code 1; tikv0 will start as soon as PD issues timestamps"


# --- exits followed by a restart ---


@pytest.mark.parametrize(
    ("seen", "words"),
    [
        (running(code=1, ended_at=SINCE), "tikv1 exited with code 1, and is running again"),
        (running(code=1, ended_at=NOW - 1, restarts=1), "tikv1 exited with code 1, and is running again"),
        (
            running(signal=9, ended_at=NOW),
            "tikv1 was terminated by an external signal (SIGKILL), and is running again",
        ),
    ],
    ids=["at once", "by its restart policy", "a signal"],
)
def test_unexpected_exit_during_wait_fails_despite_restart(seen: DeployedMember, words: str) -> None:
    verdict = evaluate_during_wait(("tikv1", seen)).of(HealthCheck.PROCESSES)
    assert verdict.status is CheckStatus.VIOLATED
    assert (verdict.text, verdict.members) == (words, ("tikv1",))
    assert verdict.lacks[0].reading is not None


@pytest.mark.parametrize(
    ("seen", "since"),
    [
        (running(code=1, ended_at=SINCE - 0.001), SINCE),
        (running(code=0, asked=True, ended_at=NOW), SINCE),
        (running(code=1, ended_at=NOW), None),
        (running(), SINCE),
        (running(code=1, ended_at=0.0), SINCE),
    ],
    ids=["before the wait", "requested", "no wait in progress", "never", "ignored"],
)
def test_old_requested_or_ignored_exit_passes_after_restart(seen: DeployedMember, since: float | None) -> None:
    assert evaluate_during_wait(("tikv1", seen), since=since).is_ready


def test_pause_takes_precedence_over_earlier_exit() -> None:
    seen = running(paused=True, code=1, ended_at=NOW)
    assert evaluate_during_wait(("pd0", seen)).of(HealthCheck.PROCESSES).text == "pd0 is paused"


@pytest.mark.parametrize(
    ("restarts", "words"),
    [
        ({}, "6 of 6 members running"),
        ({"pd1": 1}, "6 of 6 members running; pd1 was restarted once by its restart policy"),
        ({"pd1": 11}, "6 of 6 members running; pd1 was restarted 11 times by its restart policy"),
        (
            {"pd1": 1, "tikv2": 2},
            "6 of 6 members running; pd1 was restarted once by its restart policy; "
            "tikv2 was restarted 2 times by its restart policy",
        ),
    ],
    ids=["none", "once", "often", "two members"],
)
def test_summary_includes_restart_counts(restarts: dict[str, int], words: str) -> None:
    changes = [(name, running(restarts=count, ended_at=SINCE - 9, code=1)) for name, count in restarts.items()]
    readiness = evaluate_during_wait(*changes)
    assert readiness.is_ready
    assert readiness.of(HealthCheck.PROCESSES).found == words


# --- low on space ----------------------------------------------------------------------------------------------------


def with_stores(**changes: object) -> Observation:
    """Return a healthy observation with `changes` applied to the last store."""
    *others, last = stores_seen().stores
    assert last.address == store_address("tikv2")
    changed = replace(last, **changes)  # type: ignore[arg-type]
    return with_response(Probe.STORES, ObservedStores((*others, changed)))(healthy_observation())


def test_low_space_is_reported_when_replicas_are_missing() -> None:
    verdict = evaluate_health(with_stores(region_count=0, capacity=10 * GIB, available=GIB)).of(HealthCheck.REPLICATED)
    assert verdict.status is CheckStatus.VIOLATED
    assert [lack.text for lack in verdict.lacks] == [
        "1 region with 2 of 3 replicas",
        "tikv2 is low on space (10% left): PD needs 20% free to place replicas on it",
    ]
    assert verdict.members == ("tikv2",)
    assert all(lack.reading is not None and lack.reading.probe is Probe.STORES for lack in verdict.lacks)


def test_low_space_passes_when_fully_replicated() -> None:
    readiness = evaluate_health(with_stores(capacity=10 * GIB, available=GIB))
    assert readiness.is_ready
    assert "space" not in readiness.of(HealthCheck.REPLICATED).found


def test_unmanaged_low_space_store_is_identified_by_address() -> None:
    scene = with_stores(region_count=0)
    stranger = ObservedStore(9, "10.0.0.9:20160", "Up", NOW, 0, 0, capacity=10 * GIB, available=0)
    seen = scene.cluster_answer(Probe.STORES, ObservedStores)
    assert seen is not None
    changed = with_response(Probe.STORES, ObservedStores((*seen.stores, stranger)))(scene)
    assert "10.0.0.9:20160 is low on space (0% left)" in evaluate_health(changed).of(HealthCheck.REPLICATED).text


@pytest.mark.parametrize(
    ("capacity", "available", "regions", "is_low"),
    [
        (10 * GIB, 2 * GIB - 1, 0, True),
        (10 * GIB, 2 * GIB, 0, False),
        (100 * GIB, 9 * GIB, 99, False),
        (100 * GIB, 8 * GIB + 1, 0, False),
        (100 * GIB, 8 * GIB, 99, True),
        (100 * GIB, 9 * GIB, 100, True),
        (100 * GIB, 20 * GIB, 100, False),
        (0, 0, 500, False),
    ],
    ids=[
        "below a fifth",
        "a fifth",
        "few regions, more than 8 GiB",
        "few regions, just more than 8 GiB",
        "few regions, 8 GiB",
        "many regions, more than 8 GiB",
        "many regions, a fifth",
        "not known",
    ],
)
def test_low_space_threshold_matches_pd(capacity: int, available: int, regions: int, is_low: bool) -> None:
    seen = ObservedStore(1, "a:1", "Up", NOW, 0, regions, capacity=capacity, available=available)
    assert seen.is_low_on_space is is_low
