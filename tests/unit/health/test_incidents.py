"""Tests for opening and closing incidents based on observations."""

from __future__ import annotations

import pytest

from drillyard.health.incidents import UNRESPONSIVE_S, IncidentChange, OpenIncidents
from drillyard.model.member import DeployedMember
from drillyard.model.observation import (
    REGION_CHECKS,
    Answer,
    ExpectedCluster,
    Observation,
    ObservedCount,
    ObservedDataPath,
    ObservedStore,
    ObservedStores,
    ObservedTimestamps,
    Probe,
    ProbeFailure,
    Reading,
    SelfReportedHealth,
)
from drillyard.model.topology import Role
from tests.support.readiness_scenes import make_member, make_process

STARTED = ExpectedCluster((make_member("pd0", Role.PD, "a:1"), make_member("tikv0", Role.TIKV, "b:1")))
SILENT = ProbeFailure("timed-out", "no answer")
STORE = ObservedStore(1, "b:1", "Up", 1.0, 1, 1, capacity=100 << 30, available=90 << 30)
HEALTHY: dict[tuple[Probe, str], Answer | ProbeFailure | None] = {
    (Probe.PROCESS, "pd0"): make_process(running=True),
    (Probe.PROCESS, "tikv0"): make_process(running=True),
    (Probe.PD_SELF, "pd0"): SelfReportedHealth(healthy=True),
    (Probe.STORE_SELF, "tikv0"): SelfReportedHealth(healthy=True),
    (Probe.TIMESTAMPS, "pd0"): ObservedTimestamps((1, 0), (1, 1)),
    (Probe.STORES, "pd0"): ObservedStores((STORE,)),
    **{(check, "pd0"): ObservedCount(0) for check in REGION_CHECKS},
    (Probe.DATA_PATH, ""): ObservedDataPath(1, "b:1"),
}


class Watch:
    def __init__(self) -> None:
        self.open_incidents = OpenIncidents()
        self.events: list[tuple[float, str, str]] = []

    def see(self, at: float, slow_s: float = 0.0, **changes: Answer | ProbeFailure | None) -> Watch:
        """Apply a healthy observation with the given probe results overridden. None omits a probe."""
        readings = []
        for (probe, member), usual in HEALTHY.items():
            found = changes.get(probe.name, changes.get(f"{probe.name}_{member}", usual))
            answer, failure = (None, found) if isinstance(found, ProbeFailure) else (found, None)
            if found is not None:
                readings.append(Reading(member, probe, at - slow_s, at, answer, failure))
        self.open_incidents, events = self.open_incidents.apply_observation(
            Observation(1, at, STARTED, tuple(readings))
        )
        self.events += [(event.at, event.change.value, event.incident.key) for event in events]
        return self


GONE = make_process(running=False, signal=9)


def test_healthy_cluster_has_no_incidents() -> None:
    watch = Watch()
    for second in range(100):
        watch.see(second)
    assert watch.events == []


@pytest.mark.parametrize("member", [GONE, make_process(running=True, paused=True)])
def test_exited_or_paused_member_opens_incident(member: DeployedMember) -> None:
    watch = Watch().see(1).see(2, PROCESS_tikv0=member, STORE_SELF=None).see(3, PROCESS_tikv0=member, STORE_SELF=None)
    assert watch.events == [(2, "opened", "store-down/tikv0")]
    watch.see(4, STORE_SELF=SILENT)  # the store has restarted but is not responding yet
    assert [incident.first for incident in watch.open_incidents.open] == [2]
    watch.see(3.5)  # an older observation that arrives late
    assert [incident.first for incident in watch.open_incidents.open] == [2]
    watch.see(5)
    assert watch.events[1:] == [(5, "closed", "store-down/tikv0")]
    assert watch.open_incidents.open == ()


def test_unresponsive_member_opens_incident_only_after_delay() -> None:
    watch = Watch().see(1, PD_SELF=SILENT).see(2).see(3, PD_SELF=SILENT)
    assert watch.events == []
    watch.see(3 + UNRESPONSIVE_S, PD_SELF=SILENT)
    assert watch.events == [(3 + UNRESPONSIVE_S, "opened", "pd-down/pd0")]


def test_missing_data_does_not_close_incident() -> None:
    short = {check.name: ObservedCount(2) for check in REGION_CHECKS}
    watch = Watch().see(0, **short).see(30, **short)
    assert watch.events == [(30, "opened", "under-replicated")]
    blind = {"STORES": SILENT, **{check.name: SILENT for check in REGION_CHECKS}}
    for second in range(31, 40):
        watch.see(second, **blind)
    assert watch.events[1:] == [(36, "opened", "blind")]
    watch.see(40, **short)
    assert watch.events[2:] == [(40, "closed", "blind")]
    watch.see(41)
    assert watch.events[3:] == [(41, "closed", "under-replicated")]


def test_failing_and_slow_writes_open_incidents() -> None:
    failed = ObservedDataPath(1, "b:1", "write", "no leader")
    watch = Watch().see(1, DATA_PATH=failed).see(2, DATA_PATH=failed)
    assert watch.events == [(2, "opened", "writes-fail")]
    for second in range(3, 9):
        watch.see(second, slow_s=0.8)
    assert watch.events[1:] == [(3, "closed", "writes-fail"), (8, "opened", "slow-requests")]


def test_low_space_and_pd_without_timestamps() -> None:
    full = ObservedStores((ObservedStore(1, "b:1", "Up", 1.0, 1, 200, capacity=100 << 30, available=1 << 30),))
    watch = Watch().see(1, STORES=full, TIMESTAMPS=SILENT).see(11, STORES=full, TIMESTAMPS=SILENT)
    assert {key for _, change, key in watch.events if change == IncidentChange.OPENED} == {
        "low-space/tikv0",
        "pd-unavailable",
    }


def test_open_events_precede_close_events() -> None:
    watch = Watch().see(1, PROCESS_tikv0=GONE, STORE_SELF=None, DATA_PATH=SILENT).see(3, DATA_PATH=SILENT)
    assert watch.events[1:] == [(3, "opened", "writes-fail"), (3, "closed", "store-down/tikv0")]
