"""Tests for the dashboard state: the headline, client impact, suggested actions, regions and timeline."""

from __future__ import annotations

import json
from dataclasses import replace

import pytest
from web_scenes import DOWN, GAP, NOW, TIKVS, TROUBLE, killed, picture

from drillyard.drills.trial.public_view import PublicAlert, PublicTrialStatus
from drillyard.faults.ledger import FaultEntry, FaultState, Intent
from drillyard.health.impact import ClientImpact, LoadSecond
from drillyard.health.incidents import Finding, Incident, Symptom
from drillyard.web.state import DashboardData, DiagnosedIncident, RecordedOperatorAction, build_state


def test_state_before_first_observation() -> None:
    assert build_state(DashboardData("x")) == {"deployment": "x", "program": "drillyard", "at": None}


def test_a_healthy_cluster() -> None:
    state = build_state(DashboardData("x", picture=picture()))
    assert state["head"] == {"tone": "good", "title": "The cluster is healthy", "last": None}
    assert {gate["status"] for gate in state["gates"]} == {"holds"}
    assert [one["name"] for one in state["members"] if one["is_leader"]] == ["pd0"]
    assert [(one["leads"], one["holds"]) for one in state["members"] if one["role"] == "tikv"] == [
        (1, 1),
        (0, 1),
        (0, 1),
    ]
    json.dumps(state)


def test_killed_store_is_shown_with_impact_and_fix() -> None:
    head = build_state(killed())["head"]
    assert head["title"] == "tikv1 was terminated by an external signal (SIGKILL)"
    assert head["cost"] == "Clients could not write to some keys for 1.3 s."
    assert (head["tone"], head["members"], head["fix"]) == ("warn", ["tikv1"], "`drillyard start tikv1`")
    assert head["meaning"] == ["A region stays available as long as a majority of its replicas are up."]
    assert head["since"] == NOW - 3


def test_the_main_button_fits_the_members_state_and_a_trial_has_none() -> None:
    def offers(known: DashboardData) -> list[tuple[str, bool]]:
        return [(one["action"], one["is_main"]) for one in build_state(known)["head"]["offers"]]

    assert offers(killed(may_act=True)) == [("start", True)]
    assert offers(killed(may_act=True, picture=picture(tikv1={"paused": True}))) == [
        ("resume", True),
        ("restart", False),
    ]
    assert offers(killed(may_act=True, picture=picture())) == [("restart", False)]
    assert offers(killed()) == offers(killed(may_act=True, trial=PublicTrialStatus())) == []


def test_ongoing_outage_has_bad_tone() -> None:
    head = build_state(killed(gaps=(replace(GAP, ends=None, length_s=3.1),)))["head"]
    assert head["tone"] == "bad"
    assert head["cost"] == "Clients have been unable to write to some keys for 3.1 s."


def test_down_cluster_suggests_up() -> None:
    down = replace(TROUBLE, text="x is down", is_down=True, next_command="./yard up")
    head = build_state(killed(trouble=down))["head"]
    assert (head["title"], head["fix"]) == ("x is down", "`./yard up`")


def test_last_resolved_incident_is_shown() -> None:
    over = replace(DOWN, incident=replace(DOWN.incident, is_open=False))
    last = build_state(killed(picture=picture(), trouble=None, episodes=(over,)))["head"]["last"]
    assert (last["text"], last["at"], last["end"]) == (DOWN.text, NOW - 3, NOW)
    assert last["cost"] == "Clients could not write to some keys for 1.3 s."


def test_overlapping_incidents_are_merged() -> None:
    def over(symptom: Symptom, first: float, last: float) -> DiagnosedIncident:
        return DiagnosedIncident(Incident(Finding(symptom, symptom.value), NOW - first, NOW - last))

    root = replace(DOWN, incident=replace(DOWN.incident, first=NOW - 30, last=NOW - 20, is_open=False))
    episodes = (
        over(Symptom.BLIND, 90, 80),
        over(Symptom.SLOW_REQUESTS, 31, 25),
        root,
        over(Symptom.WRITES_FAIL, 24, 10),
    )
    last = build_state(DashboardData("x", picture=picture(), episodes=episodes))["head"]["last"]
    assert (last["text"], last["at"], last["end"]) == (DOWN.text, NOW - 31, NOW - 10)


def test_a_brief_first_symptom_does_not_get_the_whole_duration() -> None:
    episodes = (
        DiagnosedIncident(Incident(Finding(Symptom.BLIND, "no store list"), NOW - 298, NOW)),
        DiagnosedIncident(Incident(Finding(Symptom.PD_DOWN, "pd0 is not responding"), NOW - 300, NOW - 294)),
    )
    last = build_state(DashboardData("x", picture=picture(), episodes=episodes))["head"]["last"]
    assert (last["text"], last["end"] - last["at"]) == ("no store list", 300)
    durations = [(one["text"], one["end"] - one["at"]) for one in last["symptoms"]]
    assert durations == [("pd0 is not responding", 6), ("no store list", 298)]


def test_member_actions_depend_on_state_and_role() -> None:
    def offers(known: DashboardData) -> dict[str, list[str]]:
        return {one["name"]: one["can"] for one in build_state(known)["members"]}

    assert offers(killed())["tikv1"] == [], "a read-only dashboard offers no actions"
    found = offers(killed(may_act=True))
    assert "start" in found["tikv1"]
    assert "restart" not in found["tikv1"]
    assert "restart" in found["tikv0"]
    assert "start" not in found["tikv0"]
    assert "evict-leaders" not in found["pd0"]


def test_region_rows_use_store_indexes() -> None:
    regions = build_state(DashboardData("x", picture=picture(count=3)))["regions"]
    assert regions["stores"] == list(TIKVS)
    assert regions["rows"] == [[2, 0, [0, 1, 2], []], [3, 1, [0, 1, 2], [2]], [4, 2, [0, 1, 2], []]]


def test_timeline_merges_all_event_kinds() -> None:
    wanted = Intent("x", "kill", "tikv1", {}, None, (), {})
    fault = FaultEntry(1, wanted, FaultState.IN_EFFECT, NOW - 4, "process 7 ended", "", "", NOW - 4)
    act = RecordedOperatorAction(NOW - 1, "start", {"member": "tikv1"}, "it is away", "done", "")
    events = build_state(killed(faults=(fault,), acts=(act,)))["events"]
    assert [event["lane"] for event in events] == ["fault", "outage", "incident", "action"]
    assert [event.get("end", "no length") for event in events] == [None, GAP.ends, None, "no length"]
    assert events[3]["text"] == "start tikv1: done. Reason: it is away"


def test_impact_includes_load_failures() -> None:
    load = tuple(
        LoadSecond(NOW - ago, 100, 2 if ago == 2 else 0, 1.0, 1250.0 if ago == 1 else 9.0) for ago in (9, 2, 1)
    )
    state = build_state(killed(load=load))
    assert state["load"][0] == [NOW - 9, 100, 0, 1.0, 9.0]
    assert state["head"]["cost"].endswith("2 operations in the workload failed; the slowest took 1.2 s.")


def load_with_failures(seconds_ago: int, failed: int = 12) -> tuple[LoadSecond, ...]:
    return tuple(LoadSecond(NOW - ago, 100, failed if ago == seconds_ago else 0) for ago in range(60, 0, -1))


def test_failures_just_before_detection_count_towards_the_incident() -> None:
    state = build_state(killed(load=load_with_failures(4)))
    [incident] = [event for event in state["events"] if event["lane"] == "incident"]
    assert state["head"]["cost"] == incident["cost"] == ClientImpact(GAP.length_s, failed=12).text


def test_timeouts_just_after_resolution_count_towards_the_incident() -> None:
    resolved = replace(DOWN, incident=replace(DOWN.incident, first=NOW - 30, last=NOW - 20, is_open=False))
    head = build_state(DashboardData("x", picture=picture(), episodes=(resolved,), load=load_with_failures(17)))["head"]
    assert head["last"]["cost"] == ClientImpact(failed=12).text


def test_unrelated_failures_are_reported_separately() -> None:
    head = build_state(killed(load=load_with_failures(40)))["head"]
    assert head["cost"] == f"{ClientImpact(GAP.length_s).text} 12 requests failed outside this incident."


@pytest.mark.parametrize("trial", [None, PublicTrialStatus()])
def test_the_headline_warns_while_requests_fail(trial: PublicTrialStatus | None) -> None:
    head = build_state(DashboardData("x", picture=picture(), trial=trial, load=load_with_failures(2, failed=1)))["head"]
    assert (head["tone"], head["title"]) == ("warn", "All health checks pass, but 1 request failed in the last 10 s")


def test_the_headline_turns_green_after_requests_stop_failing() -> None:
    assert build_state(DashboardData("x", picture=picture(), load=load_with_failures(11)))["head"]["tone"] == "good"


def test_the_headline_warns_during_a_write_outage() -> None:
    assert build_state(DashboardData("x", picture=picture(), gaps=(replace(GAP, ends=None),)))["head"]["tone"] == "warn"


@pytest.mark.parametrize(("is_active", "tone"), [(True, "warn"), (False, "wait")])
def test_the_headline_is_never_green_during_a_trial(is_active: bool, tone: str) -> None:
    trial = PublicTrialStatus(tickets=(PublicAlert(NOW, "requests are slow", is_active),))
    assert build_state(DashboardData("x", picture=picture(), trial=trial))["head"]["tone"] == tone
