"""No health check passes on PD data that the state of the members contradicts."""

from dataclasses import replace

import pytest

from drillyard.health.checks import CheckStatus, HealthCheck, judge
from drillyard.health.report import leader_of
from drillyard.model.observation import Failure, Probe, SelfSeen
from tests.support.readiness_scenes import NOW, failing, healthy, members_seen, process, saying, store

DEAD, PAUSED = process(False, signal=9), process(True, 7, NOW - 60, paused=True)
dead_or_paused = pytest.mark.parametrize("state", [DEAD, PAUSED], ids=["dead", "paused"])


def with_processes(state, *names):
    """Return an observation in which these members are in `state`, but PD has not noticed yet."""
    observation = healthy()
    for name in names:
        observation = saying(Probe.PROCESS, state, name)(observation)
    return observation


@dead_or_paused
@pytest.mark.parametrize("names", [("tikv0",), ("tikv1",), ("tikv1", "tikv2")], ids=["leader", "follower", "majority"])
@pytest.mark.parametrize("check", [HealthCheck.STORES_UP, HealthCheck.REPLICATED])
def test_check_fails_while_pd_lists_an_inactive_store_as_up(check, names, state):
    readiness = judge(with_processes(state, *names))
    assert (readiness.of(check).status, readiness.of(check).members) == (CheckStatus.VIOLATED, names)
    assert readiness.first_closed.gate is HealthCheck.PROCESSES


DOUBTS = {
    "unresponsive": lambda seen: failing(seen, seen.reading(Probe.STORE_SELF, "tikv1"), Failure("timed-out", "late")),
    "unhealthy": saying(Probe.STORE_SELF, SelfSeen(False), "tikv1"),
    "disconnected": store("tikv1", state="Disconnected"),
    "stale heartbeat": store("tikv1", last_heartbeat=NOW - 7),
    "no heartbeat since restart": saying(Probe.PROCESS, process(True, 7, NOW - 0.1), "tikv1"),
}


@pytest.mark.parametrize("change", DOUBTS.values(), ids=DOUBTS)
def test_replicated_is_unknown_if_a_running_store_may_be_unavailable(change):
    readiness = judge(change(healthy()))
    assert readiness.of(HealthCheck.REPLICATED).status is CheckStatus.UNKNOWN
    assert readiness.first_closed.gate is HealthCheck.STORES_UP


def test_replicated_passes_if_the_dead_store_has_no_replicas():
    observation = store("tikv1", region_count=0)(store("tikv2", region_count=2)(with_processes(DEAD, "tikv1")))
    assert judge(observation).of(HealthCheck.REPLICATED).status is CheckStatus.HOLDS


@dead_or_paused
def test_inactive_pd_is_not_reported_as_leader(state):
    observation = with_processes(state, "pd0")
    assert judge(observation).of(HealthCheck.PD_QUORUM).status is CheckStatus.VIOLATED
    assert leader_of(observation) == ""
    assert leader_of(with_processes(state, "pd1")) == "pd0"


@dead_or_paused
def test_timestamps_check_is_unknown_once_the_leader_has_lost_its_quorum(state):
    assert judge(with_processes(state, "pd1")).of(HealthCheck.TIMESTAMPS).status is CheckStatus.HOLDS
    assert judge(with_processes(state, "pd1", "pd2")).of(HealthCheck.TIMESTAMPS).status is CheckStatus.UNKNOWN


def test_removed_pd_members_do_not_count_towards_the_quorum():
    alone = replace(members_seen(), members=members_seen().members[:1])
    observation = saying(Probe.PD_MEMBERS, alone)(with_processes(DEAD, "pd1", "pd2"))
    assert judge(observation).of(HealthCheck.TIMESTAMPS).status is CheckStatus.HOLDS
