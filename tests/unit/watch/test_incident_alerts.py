"""Tests for formatting incidents as Alertmanager webhook payloads."""

from __future__ import annotations

import pytest

from drillyard.health.incidents import Finding, Incident, IncidentChange, IncidentEvent, Symptom
from drillyard.watch.alerts import ALERT_DETAILS, webhook_payload

FOUND = Finding(Symptom.STORE_DOWN, "tikv1 does not serve", "tikv1")
OPENED = IncidentEvent(1000.5, IncidentChange.OPENED, Incident(FOUND, 1000.5, 1000.5, is_open=True))
CLOSED = IncidentEvent(1060.0, IncidentChange.CLOSED, Incident(FOUND, 1000.5, 1060.0, is_open=True))


def test_an_opened_incident_is_a_firing_alert() -> None:
    told = webhook_payload(OPENED, "default")
    (alert,) = told["alerts"]
    assert (told["version"], told["status"], alert["status"]) == ("4", "firing", "firing")
    assert alert["labels"] == {
        "alertname": "store-down",
        "member": "tikv1",
        "deployment": "default",
        "severity": "warning",
    }
    assert alert["annotations"]["summary"] == "tikv1 does not serve"
    assert "`drillyard verify --name default`" in alert["annotations"]["fix"]
    assert (alert["startsAt"], alert["endsAt"]) == ("1970-01-01T00:16:40.500Z", "0001-01-01T00:00:00Z")


def test_a_closed_incident_resolves_the_same_alert() -> None:
    (firing,), (resolved,) = webhook_payload(OPENED, "default")["alerts"], webhook_payload(CLOSED, "default")["alerts"]
    assert (resolved["status"], resolved["endsAt"]) == ("resolved", "1970-01-01T00:17:40.000Z")
    for same in ("fingerprint", "labels", "startsAt"):
        assert resolved[same] == firing[same]
    (other,) = webhook_payload(OPENED, "other")["alerts"]
    assert other["fingerprint"] != firing["fingerprint"]


@pytest.mark.parametrize("symptom", Symptom)
def test_every_symptom_has_a_description(symptom: Symptom) -> None:
    assert ALERT_DETAILS[symptom].description


def test_cluster_wide_incident_has_no_member_label() -> None:
    whole = Incident(Finding(Symptom.WRITES_FAIL, "a write failed"), 1.0, 1.0, is_open=True)
    assert (
        "member"
        not in webhook_payload(IncidentEvent(1.0, IncidentChange.OPENED, whole), "default")["alerts"][0]["labels"]
    )
