"""Each member has one restart state, and an orderly restart opens no incident unless it takes too long."""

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
    RestartEvidence,
    RestartState,
    find_restart_states,
    find_restarts_behind_failure,
    find_states_during_survey,
    gather_restart_evidence,
)
from drillyard.model.member import EndedBy
from drillyard.model.observation import ObservedCount, Probe, ProbeFailure
from tests.support.readiness_scenes import (
    NOW,
    PDS,
    healthy_observation,
    make_process,
    stores_seen,
    with_failure,
    with_response,
)


def exited(name, by, **more):
    process = make_process(**{"running": False} | more, ended_at=NOW, by=by, is_attached=by is EndedBy.UNREACHED)
    return with_response(Probe.PROCESS, process, name)


def again(name, after_s):
    """An attached member goes down this long after its previous outage ended."""
    process = make_process(running=False, ended_at=NOW, by=EndedBy.UNREACHED, is_attached=True)
    return with_response(Probe.PROCESS, replace(process, recovered_at=NOW - after_s), name)


def attached(name, started_ago_s=3600):
    return with_response(Probe.PROCESS, make_process(started_at=NOW - started_ago_s, is_attached=True), name)


def evicted(*store_ids, leaders=(1, 0, 0)):
    stores = (replace(store, leader_count=count) for store, count in zip(stores_seen().stores, leaders, strict=True))
    return with_response(Probe.STORES, replace(stores_seen(), stores=tuple(stores), evicted=store_ids))


def failing(probe):
    return lambda seen: with_failure(seen, seen.readings_for(probe)[-1], ProbeFailure("status", "HTTP 500"))


def observe(*changes):
    seen = healthy_observation()
    for change in changes:
        seen = change(seen)
    return seen


def evidence_of(seen, **facts):
    return RestartEvidence(seen.at, gather_restart_evidence(seen), **facts)


def without_none(states):
    return {name: state for name, state in states.items() if state is not RestartState.NONE}


def states_of(*changes, **facts):
    return without_none(find_restart_states(evidence_of(observe(*changes), **facts)))


def behind_failure(*changes, **facts):
    seen = observe(*changes)
    return find_restarts_behind_failure(seen, evaluate_health(seen), evidence_of(seen, **facts))


EVICTED = evicted(2)
BACK = exited("tikv1", EndedBy.RESTART, running=True, started_at=NOW)
LATE = with_response(Probe.PENDING_PEER, ObservedCount(1, (2,), stores=(2,)))
ATTACHED_PDS = [attached(name) for name in PDS]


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
    seen, state, opened = observe(*changes), OpenIncidents(), {}
    for second in range(0, 200, 5):
        state, events = state.apply_observation(replace(seen, at=NOW + second))
        opened |= {event.incident.key: second for event in events}
    assert opened[key] == opens_after_s


@pytest.mark.parametrize(
    ("changes", "excused"),
    [
        ([EVICTED], {"tikv1": RestartState.REJOINING}),
        ([], {"tikv1": RestartState.JUST_STARTED}),
        ([EVICTED, with_response(Probe.MISS_PEER, ObservedCount(1))], {}),
    ],
)
def test_an_attached_store_may_catch_up_after_its_restart(changes, excused):
    assert behind_failure(attached("tikv1", started_ago_s=5), LATE, *changes) == excused


def test_a_recent_start_does_not_excuse_an_attached_store_that_pd_has_lost():
    first, second, third = stores_seen().stores
    lost = replace(stores_seen(), stores=(first, replace(second, state="Disconnected"), third))
    assert behind_failure(attached("tikv1", started_ago_s=5), with_response(Probe.STORES, lost)) == {}


@pytest.mark.parametrize(
    ("changes", "excused"),
    [
        ([], {"tikv1": RestartState.DOWN}),
        ([failing(Probe.DATA_PATH)], {}),
        ([exited("pd2", EndedBy.KILL)], {}),
    ],
    ids=["alone", "writes fail", "another member is down"],
)
def test_a_failure_is_put_down_to_a_restart_by_one_rule_on_any_cluster(changes, excused):
    assert behind_failure(exited("tikv1", EndedBy.RESTART), *changes) == excused
    assert behind_failure(exited("tikv1", EndedBy.UNREACHED), EVICTED, *changes) == excused


def test_a_rolling_restart_accounts_for_a_moment_without_service():
    changes = exited("pd1", EndedBy.RESTART), failing(Probe.TIMESTAMPS)
    assert behind_failure(*changes, is_rolling=True) == {"pd1": RestartState.DOWN}


@pytest.mark.parametrize(
    ("changes", "expected"),
    [
        ([], RestartState.HANDING_OVER),
        ([exited("tikv1", EndedBy.RESTART)], RestartState.DOWN),
        ([BACK], RestartState.REJOINING),
        ([exited("tikv1", EndedBy.KILL)], None),
        ([exited("tikv1", EndedBy.RESTART, running=True, started_at=NOW, paused=True)], None),
        ([exited("tikv1", EndedBy.RESTART), exited("tikv2", EndedBy.KILL)], None),
        ([exited("tikv1", EndedBy.RESTART), lambda seen: replace(seen, at=NOW + RESTART_S)], None),
    ],
    ids=["waiting", "down", "back", "killed", "paused afterwards", "second store down", "down for too long"],
)
def test_a_store_during_a_rolling_restart(changes, expected):
    assert states_of(*changes, is_rolling=True).get("tikv1") is expected


@pytest.mark.parametrize(
    ("changes", "expected"),
    [
        ([evicted(2, leaders=(9, 9, 9))], {"tikv1": RestartState.HANDING_OVER}),
        ([evicted(2, leaders=(9, 0, 9))], {}),
        ([evicted(2, 3, leaders=(9, 9, 9))], {}),
        ([evicted(2, 3, leaders=(9, 9, 0))], {"tikv1": RestartState.HANDING_OVER}),
        ([evicted(2, 3), attached("tikv1", 5)], {"tikv1": RestartState.REJOINING}),
        ([evicted(2), attached("tikv1", -5)], {"tikv1": RestartState.REJOINING}),
        ([evicted(2), attached("tikv1", -3600)], {}),
        ([evicted(2, leaders=(9, 9, 9)), exited("tikv1", EndedBy.UNREACHED)], {}),
    ],
    ids=[
        "draining",
        "drained long ago",
        "two draining",
        "draining beside an old eviction",
        "back beside an old eviction",
        "clock a little ahead",
        "clock far ahead",
        "down before it was drained",
    ],
)
def test_what_an_eviction_says_about_an_attached_store(changes, expected):
    assert states_of(attached("tikv1"), attached("tikv2"), *changes, can_move_leaders=True) == expected


def test_an_eviction_is_no_restart_if_leaders_cannot_move_or_the_store_cannot_be_spared():
    def without_a_store(seen):
        return replace(seen, started=replace(seen.started, members=seen.started.members[:-1]))

    draining = attached("tikv1"), evicted(2, leaders=(9, 9, 9))
    assert states_of(*draining) == {}
    assert states_of(*draining, without_a_store, can_move_leaders=True) == {}


def test_a_member_whose_process_is_unknown_is_not_restarting():
    assert "tikv2" not in states_of(failing(Probe.PROCESS), is_rolling=True)


@pytest.mark.parametrize(
    ("changes", "when_checked", "expected"),
    [
        ([BACK], None, {"tikv1": RestartState.JUST_STARTED}),
        ([BACK], {}, {}),
        ([BACK], {"tikv1": RestartState.DOWN}, {"tikv1": RestartState.DOWN}),
        ([attached("tikv1", 5), EVICTED], {"tikv1": RestartState.JUST_STARTED}, {"tikv1": RestartState.REJOINING}),
        ([exited("tikv1", EndedBy.KILL)], {"tikv1": RestartState.JUST_STARTED}, {}),
    ],
    ids=["checks passed", "another failure", "back since", "eviction seen only now", "killed since"],
)
def test_a_survey_combines_its_evidence_with_that_of_the_health_checks(changes, when_checked, expected):
    assert without_none(find_states_during_survey(evidence_of(observe(*changes)), when_checked)) == expected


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


@pytest.mark.parametrize(("ago_s", "expected"), [(10, {"pd1": RestartState.REJOINING}), (RESTART_S + 1, {})])
def test_an_attached_pd_member_has_time_to_rejoin_after_its_outage(ago_s, expected):
    back = replace(make_process(is_attached=True), started_at=None, recovered_at=NOW - ago_s)
    assert states_of(with_response(Probe.PROCESS, back, "pd1"), is_watching=True) == expected


def test_only_a_watcher_can_tell_that_an_attached_pd_member_is_restarting():
    down = exited("pd1", EndedBy.UNREACHED)
    assert states_of(down, is_watching=True) == {"pd1": RestartState.DOWN}
    assert states_of(down) == {}


@pytest.mark.parametrize(
    ("changes", "excused"),
    [
        ([], set(PDS)),
        ([again("pd1", 40)], {"pd0", "pd2"}),
        ([exited("pd1", EndedBy.UNREACHED), exited("pd2", EndedBy.UNREACHED)], set()),
    ],
    ids=["all running", "second outage", "two down"],
)
def test_a_transition_excuses_no_pd_member_whose_outage_is_an_incident(changes, excused):
    changes = *ATTACHED_PDS, failing(Probe.PD_HEALTH), *changes
    assert behind_failure(*changes, is_watching=True, is_pd_in_transition=True).keys() == excused


@pytest.mark.parametrize(
    ("probes", "for_s", "is_excused"),
    [
        ([Probe.PD_HEALTH], 5, True),
        ([Probe.PD_HEALTH], UNANNOUNCED_PD_RESTART_S, False),
        ([Probe.PD_HEALTH, Probe.TIMESTAMPS], 5, False),
        ([], 5, False),
    ],
)
def test_a_pd_member_that_fails_requests_is_excused_briefly_while_clients_are_served(probes, for_s, is_excused):
    seen = observe(*map(failing, probes))
    assert PdTransitionAllowance().excuses(seen, evaluate_health(seen), 0, for_s) == is_excused


def test_a_pd_member_that_keeps_failing_is_not_excused_until_it_has_been_stable():
    allowance, seen = PdTransitionAllowance(), observe(failing(Probe.PD_HEALTH))
    excused_at = [at for at in range(0, 1000, 20) if allowance.excuses(seen, evaluate_health(seen), at, 0)]
    assert excused_at == list(range(0, int(3 * RESTART_S), 20))
    assert allowance.excuses(seen, evaluate_health(seen), 1000 + REPEATED_OUTAGE_S, 0)
