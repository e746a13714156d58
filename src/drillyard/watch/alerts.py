"""Convert incidents and findings to Alertmanager's webhook format (version 4) and API format (version 2).

All messages about one of them have the same labels, start time and fingerprint, so receivers treat them as one alert.
"""

from __future__ import annotations

import hashlib
import json
from collections.abc import Mapping
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Any

from drillyard.health.incidents import SLOW_S, Incident, IncidentChange, IncidentEvent, Symptom
from drillyard.watch.finding_tracker import FindingEvent, FindingsUpdate, TrackedFinding

AlertEvent = IncidentEvent | FindingEvent

NOT_ENDED = "0001-01-01T00:00:00Z"
# Alert severities. A critical incident affects clients now, and a warning may affect them after one more failure.
CRITICAL, WARNING = "critical", "warning"


@dataclass(frozen=True, slots=True)
class AlertDetails:
    severity: str
    description: str
    command: str = "verify"  # the drillyard subcommand that the alert suggests


ALERT_DETAILS: Mapping[Symptom, AlertDetails] = {
    Symptom.PD_DOWN: AlertDetails(WARNING, "PD stays available as long as a majority of its members are up."),
    Symptom.STORE_DOWN: AlertDetails(WARNING, "A region stays available as long as a majority of its replicas are up."),
    Symptom.PD_UNAVAILABLE: AlertDetails(CRITICAL, "Transactions cannot start without timestamps from PD."),
    Symptom.UNDER_REPLICATED: AlertDetails(WARNING, "These regions may not survive another failure."),
    Symptom.WRITES_FAIL: AlertDetails(CRITICAL, "Client writes may be failing too."),
    Symptom.SLOW_REQUESTS: AlertDetails(WARNING, f"A small write takes longer than {SLOW_S} s.", "diagnose"),
    Symptom.LOW_SPACE: AlertDetails(WARNING, "A store rejects writes once its disk is full."),
    Symptom.BLIND: AlertDetails(WARNING, "Other incidents may go undetected until PD responds."),
}
_HELP = {"verify": "to see the cause and the fix", "diagnose": "to save logs, probe results and an HTML report"}


def alert_events(change: object) -> tuple[AlertEvent, ...]:
    """Return the events in a watcher's change that fire or resolve an alert."""
    if isinstance(change, FindingsUpdate):
        return change.events
    return (change,) if isinstance(change, IncidentEvent) else ()


def alert_source(event: AlertEvent) -> Incident | TrackedFinding:
    return event.incident if isinstance(event, IncidentEvent) else event.tracked


def finding_labels(tracked: TrackedFinding) -> dict[str, str]:
    """Return the labels that identify a finding in alerts and metrics."""
    labels = {"cause": tracked.finding.cause, "severity": tracked.finding.severity.value}
    return {**labels, "subject": tracked.subject} if tracked.subject else labels


def webhook_payload(event: AlertEvent, deployment: str) -> dict[str, Any]:
    is_over = event.change is IncidentChange.CLOSED
    status = "resolved" if is_over else "firing"
    labels, annotations = _labels(event, deployment), _annotations(event, deployment)
    identity = json.dumps(labels, sort_keys=True)
    alert = {
        "status": status,
        "labels": labels,
        "annotations": annotations,
        "startsAt": _format_time(alert_source(event).first),
        "endsAt": _format_time(alert_source(event).last) if is_over else NOT_ENDED,
        "generatorURL": "",
        "fingerprint": hashlib.sha256(identity.encode()).hexdigest()[:16],
    }
    return {
        "version": "4",
        "groupKey": identity,
        "truncatedAlerts": 0,
        "status": status,
        "receiver": "drillyard",
        "groupLabels": labels,
        "commonLabels": labels,
        "commonAnnotations": annotations,
        "externalURL": "",
        "alerts": [alert],
    }


def api_alert(event: AlertEvent, deployment: str, expires: float) -> dict[str, Any]:
    """Build an alert for Alertmanager's v2 API.

    If the incident is still open, the alert must be resent before the time `expires` to stay active.
    """
    return {
        "labels": _labels(event, deployment),
        "annotations": _annotations(event, deployment),
        "startsAt": _format_time(alert_source(event).first),
        "endsAt": _format_time(alert_source(event).last if event.change is IncidentChange.CLOSED else expires),
    }


def _labels(event: AlertEvent, deployment: str) -> dict[str, str]:
    if isinstance(event, FindingEvent):  # not named after its cause, because some causes share a symptom's name
        return {"alertname": "finding", "deployment": deployment, **finding_labels(event.tracked)}
    finding = event.incident.finding
    severity = ALERT_DETAILS[finding.symptom].severity
    labels = {"alertname": finding.symptom.value, "deployment": deployment, "severity": severity}
    return {**labels, "member": finding.member} if finding.member else labels


def _annotations(event: AlertEvent, deployment: str) -> dict[str, str]:
    if isinstance(event, FindingEvent):
        found = event.tracked.finding
        details = {"threshold": found.threshold, "evidence": found.evidence}
        return {"summary": found.measured, "description": found.data, "fix": found.fix, **details}
    finding = event.incident.finding
    meaning = ALERT_DETAILS[finding.symptom]
    return {
        "summary": finding.text,
        "description": meaning.description,
        "fix": f"run `drillyard {meaning.command} --name {deployment}` {_HELP[meaning.command]}",
    }


def _format_time(at: float) -> str:
    return datetime.fromtimestamp(at, UTC).isoformat(timespec="milliseconds").replace("+00:00", "Z")
