"""No health check passes on PD data that the state of the members contradicts."""

from dataclasses import replace

import pytest

from drillyard.health.checks import CheckStatus, HealthCheck, evaluate_health
from drillyard.health.report import agreed_pd_leader
from drillyard.model.observation import Probe, ProbeFailure, SelfReportedHealth
from tests.support.readiness_scenes import (
    NOW,
    healthy_observation,
    make_process,
    members_seen,
    with_failure,
    with_response,
    with_store_entry,
)

DEAD, PAUSED = make_process(False, signal=9), make_process(True, 7, NOW - 60, paused=True)
dead_or_paused = pytest.mark.parametrize("state", [DEAD, PAUSED], ids=["dead", "paused"])


def with_processes(state, *names):
    """Return an observation in which these members are in `state`, but PD has not noticed yet."""
    observation = healthy_observation()
    for name in names:
        observation = with_response(Probe.PROCESS, state, name)(observation)
    return observation


@dead_or_paused
@pytest.mark.parametrize("names", [("tikv0",), ("tikv1",), ("tikv1", "tikv2")], ids=["leader", "follower", "majority"])
@pytest.mark.parametrize("check", [HealthCheck.STORES_UP, HealthCheck.REPLICATED])
def test_check_fails_while_pd_lists_an_inactive_store_as_up(check, names, state):
    readiness = evaluate_health(with_processes(state, *names))
    assert (readiness.of(check).status, readiness.of(check).members) == (CheckStatus.VIOLATED, names)
    assert readiness.first_closed.gate is HealthCheck.PROCESSES


DOUBTS = {
    "unresponsive": lambda seen: with_failure(
        seen, seen.reading(Probe.STORE_SELF, "tikv1"), ProbeFailure("timed-out", "late")
    ),
    "unhealthy": with_response(Probe.STORE_SELF, SelfReportedHealth(False), "tikv1"),
    "disconnected": with_store_entry("tikv1", state="Disconnected"),
    "stale heartbeat": with_store_entry("tikv1", last_heartbeat=NOW - 7),
    "no heartbeat since restart": with_response(Probe.PROCESS, make_process(True, 7, NOW - 0.1), "tikv1"),
}


@pytest.mark.parametrize("change", DOUBTS.values(), ids=DOUBTS)
def test_replicated_is_unknown_if_a_running_store_may_be_unavailable(change):
    readiness = evaluate_health(change(healthy_observation()))
    assert readiness.of(HealthCheck.REPLICATED).status is CheckStatus.UNKNOWN
    assert readiness.first_closed.gate is HealthCheck.STORES_UP


def test_replicated_passes_if_the_dead_store_has_no_replicas():
    observation = with_store_entry("tikv1", region_count=0)(
        with_store_entry("tikv2", region_count=2)(with_processes(DEAD, "tikv1"))
    )
    assert evaluate_health(observation).of(HealthCheck.REPLICATED).status is CheckStatus.HOLDS


@dead_or_paused
def test_inactive_pd_is_not_reported_as_leader(state):
    observation = with_processes(state, "pd0")
    assert evaluate_health(observation).of(HealthCheck.PD_QUORUM).status is CheckStatus.VIOLATED
    assert agreed_pd_leader(observation) == ""
    assert agreed_pd_leader(with_processes(state, "pd1")) == "pd0"


@dead_or_paused
def test_timestamps_check_is_unknown_once_the_leader_has_lost_its_quorum(state):
    assert evaluate_health(with_processes(state, "pd1")).of(HealthCheck.TIMESTAMPS).status is CheckStatus.HOLDS
    assert evaluate_health(with_processes(state, "pd1", "pd2")).of(HealthCheck.TIMESTAMPS).status is CheckStatus.UNKNOWN


def test_removed_pd_members_do_not_count_towards_the_quorum():
    alone = replace(members_seen(), members=members_seen().members[:1])
    observation = with_response(Probe.PD_MEMBERS, alone)(with_processes(DEAD, "pd1", "pd2"))
    assert evaluate_health(observation).of(HealthCheck.TIMESTAMPS).status is CheckStatus.HOLDS
