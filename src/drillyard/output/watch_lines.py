"""Formats the output of `drillyard watch`: one line of text or JSON for each change."""

from __future__ import annotations

import json
import time
from collections.abc import Iterator

from drillyard.health.checks import WRITES_NOT_TESTED
from drillyard.health.finding_report import as_concerns, describe_finding_count, finding_record
from drillyard.health.incidents import IncidentChange, IncidentEvent
from drillyard.health.report import cause_record
from drillyard.output.console import format_finding, with_program_name
from drillyard.watch.finding_tracker import FindingEvent, FindingsUpdate
from drillyard.watch.watcher import Health


class WatchFormatter:
    """Turns a watcher's changes into lines. The cluster's overall state is repeated only when it changes."""

    def __init__(self, as_json: bool) -> None:
        self._as_json = as_json
        self._health: Health | None = None
        self._finding_count: int | None = None  # None until the first survey
        self._state = ""

    def lines(self, change: IncidentEvent | Health | FindingsUpdate) -> Iterator[str]:
        if isinstance(change, IncidentEvent):
            yield _format_incident(change, self._as_json)
        elif isinstance(change, FindingsUpdate):
            self._finding_count = len(change.findings)
            yield from _findings_as_json(change) if self._as_json else _findings_as_text(change)
        else:
            before, self._health = self._health, change
            if self._as_json and (before is None or before.is_ready != change.is_ready):
                yield _health_as_json(change)
        if not self._as_json and self._health is not None:
            state = _describe_state(self._health, self._finding_count)
            if state != self._state:
                self._state = state
                yield f"{_format_time(change.at)}  {state}"


def _describe_state(health: Health, finding_count: int | None) -> str:
    if not health.is_ready:
        return "not healthy"
    if health.were_writes_tried and finding_count == 0:
        return "healthy"
    checks = "all health checks pass" if health.were_writes_tried else f"serves reads, {WRITES_NOT_TESTED}"
    return f"{checks}, but {describe_finding_count(finding_count)}" if finding_count else checks


def _health_as_json(health: Health) -> str:
    fields = {"pd_may_fail": health.pd_may_fail, "tikv_may_fail": health.tikv_may_fail}
    fields |= {} if health.were_writes_tried else {"were_writes_tried": False}
    return json.dumps({"at": health.at, "event": "health", "is_ready": health.is_ready, **fields})


def _format_incident(event: IncidentEvent, as_json: bool) -> str:
    incident = event.incident
    finding = incident.finding
    if as_json:
        symptom = dict.fromkeys(("symptom", "cause"), finding.symptom.value)  # `cause` is the old field name
        fields = {**symptom, "member": finding.member, "text": finding.text}
        times = {"first": incident.first, "last": incident.last}
        return json.dumps({"at": event.at, "event": event.change.value, "key": incident.key, **fields, **times})
    what = finding.text if event.change == "opened" else f"after {incident.last - incident.first:.0f} s"
    return f"{_format_time(event.at)}  incident {event.change.value}: {incident.key}  {what}"


def _events(update: FindingsUpdate) -> list[FindingEvent]:
    """Return the events to print. A finding that has only changed its severity has not cleared."""
    still_open = {tracked.name for tracked in update.open}
    return [one for one in update.events if one.change is IncidentChange.OPENED or one.tracked.name not in still_open]


def _findings_as_text(update: FindingsUpdate) -> Iterator[str]:
    at, events = _format_time(update.at), _events(update)
    for finding in dict.fromkeys(one.tracked.finding for one in events if one.change is IncidentChange.OPENED):
        yield f"{at}  {format_finding(finding)}; fix: {with_program_name(finding.fix)}"
    if cleared := dict.fromkeys(one.tracked.name for one in events if one.change is IncidentChange.CLOSED):
        yield f"{at}  finding cleared: {', '.join(cleared)}"


def _findings_as_json(update: FindingsUpdate) -> Iterator[str]:
    events = _events(update)
    for event in events:
        kind = "finding" if event.change is IncidentChange.OPENED else "finding-cleared"
        fields = {"key": event.tracked.name, "finding": finding_record(event.tracked.finding)}
        yield json.dumps({"at": update.at, "event": kind, **fields})
    opened = [event.tracked.finding for event in events if event.change is IncidentChange.OPENED]
    for concern in dict.fromkeys(as_concerns(opened, update.problem)):
        key = "/".join((concern.name, *concern.members[:1]))
        yield json.dumps({"at": update.at, "event": "concern", "key": key, "concern": cause_record(concern)})


def _format_time(at: float) -> str:
    return time.strftime("%H:%M:%S", time.localtime(at))
