"""Render a watcher's results in the Prometheus text format.

A health check with an unknown status has no sample. Whenever the data path check does not pass, the time until the
next observation counts as downtime.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, field, replace

from drillyard.health.checks import CheckStatus, HealthCheck
from drillyard.health.incidents import Finding, IncidentChange, IncidentEvent
from drillyard.watch.alerts import finding_labels
from drillyard.watch.finding_tracker import TrackedFinding

CONTENT_TYPE = "text/plain; version=0.0.4; charset=utf-8"
Sample = tuple[Mapping[str, str], float]


@dataclass(frozen=True, slots=True)
class WatchMetrics:
    deployment: str
    observed_at: float | None = None
    gates: Mapping[HealthCheck, CheckStatus] = field(default_factory=dict)
    down_s: float = 0.0
    incidents: Mapping[str, Finding] = field(default_factory=dict)
    findings: tuple[TrackedFinding, ...] = ()

    def after_observation(self, at: float, gates: Mapping[HealthCheck, CheckStatus]) -> WatchMetrics:
        down_s = self.down_s
        if self.observed_at is not None and self.gates.get(HealthCheck.DATA_PATH) is not CheckStatus.HOLDS:
            down_s += max(0.0, at - self.observed_at)  # the counter must not decrease if the clock is set back
        return replace(self, observed_at=at, gates=gates, down_s=down_s)

    def after_event(self, event: IncidentEvent) -> WatchMetrics:
        incidents = {key: finding for key, finding in self.incidents.items() if key != event.incident.key}
        if event.change is IncidentChange.OPENED:
            incidents[event.incident.key] = event.incident.finding
        return replace(self, incidents=incidents)

    def render(self, faults: Iterable[tuple[str, str]] = ()) -> str:
        """Render all metrics. `faults` lists the active faults as (kind, target) pairs."""
        checks = [({"gate": check}, self.gates.get(check)) for check in HealthCheck]
        known = [(labels, float(status is CheckStatus.HOLDS)) for labels, status in checks if status in _KNOWN]
        found = [({"cause": incident.symptom, "member": incident.member}, 1.0) for incident in self.incidents.values()]
        active = [({"kind": kind, "member": target}, 1.0) for kind, target in sorted(set(faults))]
        findings = {tracked.key: (finding_labels(tracked), 1.0) for tracked in self.findings}
        lines = [
            *self._render_family(
                "gate_open", "gauge", "1 if the health check passed, 0 if it failed; absent if unknown.", known
            ),
            *self._render_family("incident_open", "gauge", "1 for each open incident.", found),
            *self._render_family("finding_open", "gauge", "1 for each subject of each finding.", findings.values()),
            *self._render_family("fault_active", "gauge", "1 for each active injected fault.", active),
            *self._render_family(
                "data_path_down_seconds_total",
                "counter",
                "Seconds during which the data-path check did not pass.",
                [({}, self.down_s)],
            ),
        ]
        return "\n".join(lines) + "\n"

    def _render_family(self, name: str, kind: str, about: str, samples: Iterable[Sample]) -> Iterator[str]:
        yield f"# HELP drillyard_{name} {about}"
        yield f"# TYPE drillyard_{name} {kind}"
        for labels, value in samples:
            pairs = {"deployment": self.deployment, **labels}
            inside = ",".join(f'{label}="{_escape_label(text)}"' for label, text in pairs.items())
            yield f"drillyard_{name}{{{inside}}} {value:.15g}"


_KNOWN = (CheckStatus.HOLDS, CheckStatus.VIOLATED)


def _escape_label(text: str) -> str:
    return text.replace("\\", "\\\\").replace("\n", "\\n").replace('"', '\\"')
