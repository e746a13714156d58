"""An incident as an alert: in a message of Alertmanager's webhook, version 4, and in a request to Alertmanager. Pure.

Rules: an incident that opens and closes is one alert: all messages have the same labels, start and fingerprint.
"""

from __future__ import annotations

import hashlib
import json
from collections.abc import Mapping
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Any

from drillyard.health.incidents import SLOW_S, IncidentChange, IncidentEvent, Symptom

NOT_ENDED = "0001-01-01T00:00:00Z"
CRITICAL, WARNING = "critical", "warning"  # clients are affected, or the next failure may affect them


@dataclass(frozen=True, slots=True)
class Meaning:
    severity: str
    description: str
    command: str = "verify"  # what to run


MEANINGS: Mapping[Symptom, Meaning] = {
    Symptom.PD_DOWN: Meaning(WARNING, "PD works as long as most of its members do."),
    Symptom.STORE_DOWN: Meaning(WARNING, "A region works as long as most of its replicas do."),
    Symptom.PD_UNAVAILABLE: Meaning(CRITICAL, "Without timestamps no transaction can begin."),
    Symptom.UNDER_REPLICATED: Meaning(WARNING, "These regions may not survive another failure."),
    Symptom.WRITES_FAIL: Meaning(CRITICAL, "Writes of clients may fail, too."),
    Symptom.SLOW_REQUESTS: Meaning(WARNING, f"A small write takes longer than {SLOW_S} s.", "diagnose"),
    Symptom.LOW_SPACE: Meaning(WARNING, "A full store takes no more writes."),
    Symptom.BLIND: Meaning(WARNING, "Other incidents may not be seen until PD answers."),
}
_HELP = {"verify": "it names the cause and its fix", "diagnose": "it saves logs and readings, with a page to read"}


def message(event: IncidentEvent, deployment: str) -> dict[str, Any]:
    is_over = event.change is IncidentChange.CLOSED
    status = "resolved" if is_over else "firing"
    labels, annotations = _labels(event, deployment), _annotations(event, deployment)
    identity = json.dumps(labels, sort_keys=True)
    alert = {
        "status": status,
        "labels": labels,
        "annotations": annotations,
        "startsAt": _time(event.incident.first),
        "endsAt": _time(event.incident.last) if is_over else NOT_ENDED,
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


def posted(event: IncidentEvent, deployment: str, expires: float) -> dict[str, Any]:
    """For Alertmanager's own interface, version 2; an open one ends at `expires` unless it is sent again."""
    return {
        "labels": _labels(event, deployment),
        "annotations": _annotations(event, deployment),
        "startsAt": _time(event.incident.first),
        "endsAt": _time(event.incident.last if event.change is IncidentChange.CLOSED else expires),
    }


def _labels(event: IncidentEvent, deployment: str) -> dict[str, str]:
    finding = event.incident.finding
    severity = MEANINGS[finding.symptom].severity
    labels = {"alertname": finding.symptom.value, "deployment": deployment, "severity": severity}
    return {**labels, "member": finding.member} if finding.member else labels


def _annotations(event: IncidentEvent, deployment: str) -> dict[str, str]:
    finding = event.incident.finding
    meaning = MEANINGS[finding.symptom]
    return {
        "summary": finding.text,
        "description": meaning.description,
        "fix": f"run `drillyard {meaning.command} --name {deployment}`: {_HELP[meaning.command]}",
    }


def _time(at: float) -> str:
    return datetime.fromtimestamp(at, UTC).isoformat(timespec="milliseconds").replace("+00:00", "Z")
