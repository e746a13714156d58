"""Tests for the Prometheus metrics that `watch` exports."""

from __future__ import annotations

from prometheus_client.parser import text_string_to_metric_families

from drillyard.health.checks import CheckStatus, HealthCheck
from drillyard.health.incidents import Finding, Incident, IncidentChange, IncidentEvent, Symptom
from drillyard.watch.metrics import WatchMetrics

WELL = dict.fromkeys(HealthCheck, CheckStatus.HOLDS)
DOWN = "drillyard_data_path_down_seconds_total"


def samples(seen: WatchMetrics, name: str) -> dict[tuple[str, ...], float]:
    """Return a metric's samples keyed by their label values, excluding the `deployment` label."""
    found = {}
    for family in text_string_to_metric_families(seen.render()):
        for sample in family.samples:
            labels = dict(sample.labels)
            assert labels.pop("deployment") == seen.deployment
            if sample.name == name:
                found[tuple(labels.values())] = sample.value
    return found


def test_health_check_metric_is_one_zero_or_absent() -> None:
    gates = WELL | {HealthCheck.STORES_UP: CheckStatus.VIOLATED, HealthCheck.DATA_PATH: CheckStatus.UNKNOWN}
    found = samples(WatchMetrics("default").after_observation(1.0, gates), "drillyard_gate_open")
    assert found == {("processes",): 1, ("pd-quorum",): 1, ("timestamps",): 1, ("stores-up",): 0, ("replicated",): 1}


def test_only_open_incidents_are_exported() -> None:
    def event(change: IncidentChange, finding: Finding) -> IncidentEvent:
        return IncidentEvent(1.0, change, Incident(finding, 1.0, 1.0, is_open=True))

    away = Finding(Symptom.STORE_DOWN, "away", 'a"\\\nb')
    failing = Finding(Symptom.WRITES_FAIL, "a write failed")
    seen = (
        WatchMetrics("default")
        .after_event(event(IncidentChange.OPENED, away))
        .after_event(event(IncidentChange.OPENED, failing))
    )
    assert samples(seen, "drillyard_incident_open") == {("store-down", 'a"\\\nb'): 1, ("writes-fail", ""): 1}
    seen = seen.after_event(event(IncidentChange.CLOSED, away))
    assert samples(seen, "drillyard_incident_open") == {("writes-fail", ""): 1}


def test_duplicate_faults_are_exported_once() -> None:
    text = WatchMetrics("default").render([("latency", "tikv1"), ("latency", "tikv1"), ("pause", "pd0")])
    assert [line for line in text.splitlines() if line.startswith("drillyard_fault_active")] == [
        'drillyard_fault_active{deployment="default",kind="latency",member="tikv1"} 1',
        'drillyard_fault_active{deployment="default",kind="pause",member="pd0"} 1',
    ]


def test_time_without_a_good_write_is_counted() -> None:
    seen = WatchMetrics("default")
    looks = (
        (10, CheckStatus.HOLDS),
        (11, CheckStatus.VIOLATED),
        (13, CheckStatus.UNKNOWN),
        (12, CheckStatus.VIOLATED),
        (16.5, CheckStatus.HOLDS),
    )
    for at, status in (*looks, (20, CheckStatus.HOLDS)):
        seen = seen.after_observation(at, WELL | {HealthCheck.DATA_PATH: status})
    assert samples(seen, DOWN) == {(): 6.5}
