"""An orderly restart opens no incident, unless it takes too long."""

from dataclasses import replace

import pytest

from drillyard.health.checks import evaluate_health
from drillyard.health.incidents import OpenIncidents
from drillyard.health.restarts import (
    PD_LEADER_HANDOVER_S,
    REPEATED_OUTAGE_S,
    RESTART_S,
    UNANNOUNCED_PD_RESTART_S,
    PdTransitionAllowance,
    find_pds_in_transition,
    find_restarting_members,
    find_restarts_behind_failure,
)
from drillyard.model.member import EndedBy
from drillyard.model.observation import ObservedCount, Probe, ProbeFailure
from tests.support.readiness_scenes import NOW, healthy_observation, make_process, stores_seen, with_response


def exited(name, by, **more):
    process = make_process(**{"running": False} | more, ended_at=NOW, by=by, is_attached=by is EndedBy.UNREACHED)
    return with_response(Probe.PROCESS, process, name)


def again(name, after_s):
    """An attached member goes down this long after its previous outage ended."""
    process = make_process(running=False, ended_at=NOW, by=EndedBy.UNREACHED, is_attached=True)
    return with_response(Probe.PROCESS, replace(process, recovered_at=NOW - after_s), name)


EVICTED = with_response(Probe.STORES, replace(stores_seen(), evicted=(2,)))
BACK = exited("tikv1", EndedBy.RESTART, running=True, started_at=NOW)
LATE = with_response(Probe.PENDING_PEER, ObservedCount(1, (2,), stores=(2,)))


@pytest.mark.parametrize(
    ("changes", "key", "opens_after_s"),
    [
        ([exited("tikv1", EndedBy.RESTART)], "store-down/tikv1", RESTART_S),
        ([exited("tikv1", EndedBy.STOP)], "store-down/tikv1", 0),
        ([exited("tikv1", EndedBy.RESTART), exited("tikv2", EndedBy.RESTART)], "store-down/tikv1", 0),
        ([exited("tikv1", EndedBy.RESTART, running=True, started_at=NOW, paused=True)], "store-down/tikv1", 0),
        ([exited("tikv1", EndedBy.UNREACHED), EVICTED], "store-down/tikv1", RESTART_S),
        ([again("tikv1", REPEATED_OUTAGE_S - 1), EVICTED], "store-down/tikv1", 0),
        ([again("tikv1", REPEATED_OUTAGE_S + 1), EVICTED], "store-down/tikv1", RESTART_S),
        ([again("pd1", 40)], "pd-down/pd1", 0),
        ([exited("tikv1", EndedBy.UNREACHED)], "store-down/tikv1", 0),
        ([exited("pd1", EndedBy.UNREACHED)], "pd-down/pd1", UNANNOUNCED_PD_RESTART_S),
        ([exited("pd1", EndedBy.UNREACHED), exited("pd2", EndedBy.UNREACHED)], "pd-down/pd1", 0),
        ([BACK, LATE], "under-replicated", RESTART_S),
        ([LATE], "under-replicated", 30),
        ([BACK, LATE, with_response(Probe.MISS_PEER, ObservedCount(1))], "under-replicated", 30),
    ],
)
def test_when_the_incident_opens(changes, key, opens_after_s):
    seen, state, opened = healthy_observation(), OpenIncidents(), {}
    for change in changes:
        seen = change(seen)
    for second in range(0, 200, 5):
        state, events = state.apply_observation(replace(seen, at=NOW + second))
        opened |= {event.incident.key: second for event in events}
    assert opened[key] == opens_after_s


@pytest.mark.parametrize(
    ("changes", "excused"),
    [([EVICTED], ("tikv1",)), ([], ()), ([EVICTED, with_response(Probe.MISS_PEER, ObservedCount(1))], ())],
)
def test_an_attached_store_that_is_still_evicted_may_catch_up_after_its_restart(changes, excused):
    seen = healthy_observation()
    for change in (exited("tikv1", EndedBy.UNREACHED, running=True, started_at=NOW - 5), LATE, *changes):
        seen = change(seen)
    assert find_restarts_behind_failure(seen, evaluate_health(seen), is_watching=True) == excused


@pytest.mark.parametrize(("restarted", "opens_after_s"), [("pd1", PD_LEADER_HANDOVER_S), ("tikv1", 1)])
def test_timestamps_may_pause_briefly_while_pd_members_are_being_restarted(restarted, opens_after_s):
    back = exited(restarted, EndedBy.RESTART, running=True, started_at=NOW)
    seen = back(healthy_observation())
    failed = replace(seen.cluster_reading(Probe.TIMESTAMPS), answer=None, failure=ProbeFailure("status", "no leader"))
    seen = replace(seen, readings=(*(one for one in seen.readings if one.probe is not Probe.TIMESTAMPS), failed))
    state, opened = OpenIncidents(), {}
    for second in range(10):
        state, events = state.apply_observation(replace(seen, at=NOW + second))
        opened |= {event.incident.key: second for event in events}
    assert opened == {"pd-unavailable": opens_after_s}


@pytest.mark.parametrize(("ago_s", "expected"), [(10, {"pd1"}), (RESTART_S + 1, set())])
def test_an_attached_pd_member_has_time_to_rejoin_after_its_outage(ago_s, expected):
    back = replace(make_process(is_attached=True), started_at=None, recovered_at=NOW - ago_s)
    seen = with_response(Probe.PROCESS, back, "pd1")(healthy_observation())
    assert find_restarting_members(replace(seen, at=NOW)) == expected


@pytest.mark.parametrize(
    ("failing", "for_s", "is_excused"),
    [
        ([Probe.PD_HEALTH], 5, True),
        ([Probe.PD_HEALTH], UNANNOUNCED_PD_RESTART_S, False),
        ([Probe.PD_HEALTH, Probe.TIMESTAMPS], 5, False),
        ([], 5, False),
    ],
)
def test_a_pd_member_that_fails_requests_is_excused_briefly_while_clients_are_served(failing, for_s, is_excused):
    healthy = healthy_observation()
    broken = [healthy.readings_for(probe)[-1] for probe in failing]
    failure = {"answer": None, "failure": ProbeFailure("status", "HTTP 500")}
    seen = replace(
        healthy, readings=tuple(replace(one, **failure) if one in broken else one for one in healthy.readings)
    )
    assert bool(find_pds_in_transition(seen, evaluate_health(seen), for_s)) == is_excused


def test_a_pd_member_that_keeps_failing_is_not_excused_until_it_has_been_stable():
    allowance = PdTransitionAllowance()
    excused_at = [at for at in range(0, 1000, 20) if allowance.excuses(at, 3)]
    assert excused_at == list(range(0, int(3 * RESTART_S), 20))
    assert allowance.excuses(1000 + REPEATED_OUTAGE_S, 3)
