"""Tracks incidents across successive observations of a cluster.

An incident has a stable key, such as `store-down/tikv1`, and the times at which it was first and last seen.

- An exited or paused member opens an incident immediately. Symptoms that also occur briefly in healthy clusters, such
  as a lagging replica or a slow response, must persist first (see `PATIENCE_S`).
- An incident closes only on positive evidence, such as the member responding again. An observation that cannot query
  PD counts towards a separate `blind` incident instead. An observation that began before the incident was last seen
  cannot close it, because its data may be stale.

Keys describe symptoms. Finding the cause is left to the `causes` package or the person on call.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field, replace
from enum import StrEnum

from drillyard.health.replicas import failed_writes, full_in_effect, lagging
from drillyard.model.member import DeployedMember
from drillyard.model.observation import (
    REGION_CHECKS,
    CountSeen,
    DataPathSeen,
    Observation,
    Probe,
    SelfSeen,
    StoresSeen,
    TimestampsSeen,
)
from drillyard.model.topology import Role


class Symptom(StrEnum):
    PD_DOWN = "pd-down"
    STORE_DOWN = "store-down"
    PD_UNAVAILABLE = "pd-unavailable"  # PD is not issuing timestamps
    UNDER_REPLICATED = "under-replicated"
    WRITES_FAIL = "writes-fail"
    SLOW_REQUESTS = "slow-requests"
    LOW_SPACE = "low-space"
    BLIND = "blind"  # the store list cannot be fetched from PD


PATIENCE_S: Mapping[Symptom, float] = {
    Symptom.PD_UNAVAILABLE: 1.0,
    Symptom.WRITES_FAIL: 1.0,
    Symptom.SLOW_REQUESTS: 5.0,
    Symptom.UNDER_REPLICATED: 30.0,
    Symptom.LOW_SPACE: 10.0,
    Symptom.BLIND: 5.0,
}
SILENT_S = 5.0  # a running member counts as down after being unresponsive for this long
SLOW_S = 0.5  # latency above which a probe write counts as slow


class IncidentChange(StrEnum):
    OPENED = "opened"
    CLOSED = "closed"


@dataclass(frozen=True, slots=True)
class Finding:
    """A symptom seen in one observation. If `is_certain` is True, it opens an incident immediately."""

    symptom: Symptom
    text: str
    member: str = ""
    is_certain: bool = False

    @property
    def key(self) -> str:
        return f"{self.symptom}/{self.member}" if self.member else str(self.symptom)


@dataclass(frozen=True, slots=True)
class Incident:
    finding: Finding
    first: float
    last: float
    is_open: bool = False  # True once the finding has persisted for long enough

    @property
    def key(self) -> str:
        return self.finding.key


@dataclass(frozen=True, slots=True)
class IncidentEvent:
    at: float
    change: IncidentChange
    incident: Incident


@dataclass(frozen=True, slots=True)
class OpenIncidents:
    """The open incidents, plus the findings that have not yet persisted for long enough to open one."""

    incidents: Mapping[str, Incident] = field(default_factory=dict)

    @property
    def open(self) -> tuple[Incident, ...]:
        return tuple(incident for incident in self.incidents.values() if incident.is_open)

    def after(self, observation: Observation) -> tuple[OpenIncidents, tuple[IncidentEvent, ...]]:
        """Apply an observation, and return the new state and the resulting events.

        Opening events come before closing events, so that a consumer never sees a false all-clear between two
        incidents.
        """
        at = observation.at
        findings = {finding.key: finding for finding in findings_of(observation)}
        present = {"", *(member.name for member in observation.started.members)}
        cleared = {
            *cleared_by(observation),
            *(key for key, one in self.incidents.items() if one.finding.member not in present),
        }
        incidents: dict[str, Incident] = {}
        opened: list[IncidentEvent] = []
        closed: list[IncidentEvent] = []
        for key, known in self.incidents.items():
            if key in findings:
                incidents[key] = replace(known, finding=findings[key], last=at)
            elif key not in cleared or at <= known.last:
                incidents[key] = known
            elif known.is_open:
                closed.append(IncidentEvent(at, IncidentChange.CLOSED, replace(known, last=at)))
        for key, finding in findings.items():
            known = incidents.get(key) or Incident(finding, at, at)
            lasts = at - known.first >= _patience_s(finding)
            if lasts and not known.is_open:
                known = replace(known, is_open=True)
                opened.append(IncidentEvent(at, IncidentChange.OPENED, known))
            incidents[key] = known
        return OpenIncidents(incidents), (*opened, *closed)


def _patience_s(finding: Finding) -> float:
    return 0.0 if finding.is_certain else PATIENCE_S.get(finding.symptom, SILENT_S)


# ---- Findings in a single observation ----


def findings_of(observation: Observation) -> Iterable[Finding]:
    for member in observation.started.members:
        yield from _of_member(observation, member)
    yield from _of_pd(observation)
    yield from _of_stores(observation)
    yield from _of_regions(observation)
    yield from _of_writes(observation)


def cleared_by(observation: Observation) -> Iterable[str]:
    """Yield the incident keys that this observation was able to check. Those without a finding can be closed."""
    for member in observation.started.members:
        if observation.answer(_self_probe(member), member.name, SelfSeen) is not None:
            yield f"{_down(member)}/{member.name}"
    if observation.answer_once(Probe.TIMESTAMPS, TimestampsSeen) is not None:
        yield Symptom.PD_UNAVAILABLE
    if observation.answer_once(Probe.STORES, StoresSeen) is not None:
        yield Symptom.BLIND
        for member in observation.started.of_role(Role.TIKV):
            yield f"{Symptom.LOW_SPACE}/{member.name}"
    if all(observation.answer_once(probe, CountSeen) is not None for probe in REGION_CHECKS):
        yield Symptom.UNDER_REPLICATED
    if observation.answer_once(Probe.DATA_PATH, DataPathSeen) is not None:
        yield Symptom.WRITES_FAIL
        yield Symptom.SLOW_REQUESTS


def _down(member: DeployedMember) -> Symptom:
    return Symptom.PD_DOWN if member.role is Role.PD else Symptom.STORE_DOWN


def _self_probe(member: DeployedMember) -> Probe:
    return Probe.PD_SELF if member.role is Role.PD else Probe.STORE_SELF


def _of_member(observation: Observation, member: DeployedMember) -> Iterable[Finding]:
    process = observation.answer(Probe.PROCESS, member.name, DeployedMember)
    if process is not None and not process.is_waiting and (not process.running or process.paused):
        # Drill files use the same alert text, so that the wording does not reveal which drill is running.
        yield Finding(_down(member), f"{member.name} is not serving requests", member.name, is_certain=True)
        return
    asked = observation.reading(_self_probe(member), member.name)
    if asked is not None and asked.failure is not None:
        yield Finding(_down(member), f"{member.name} is not responding", member.name)


def _of_pd(observation: Observation) -> Iterable[Finding]:
    asked = observation.once(Probe.TIMESTAMPS)
    if asked is not None and asked.failure is not None:
        yield Finding(Symptom.PD_UNAVAILABLE, "PD is not issuing timestamps")


def _of_stores(observation: Observation) -> Iterable[Finding]:
    reading = observation.once(Probe.STORES)
    if reading is not None and reading.failure is not None:
        yield Finding(Symptom.BLIND, "cannot get the store list from PD")
        return
    seen = observation.answer_once(Probe.STORES, StoresSeen)
    names = {member.address: member.name for member in observation.started.of_role(Role.TIKV)}
    for store in seen.stores if seen is not None else ():
        name = names.get(store.address, store.address)
        if store.is_low_on_space:
            yield Finding(Symptom.LOW_SPACE, f"{name} is low on space", name)


def _of_regions(observation: Observation) -> Iterable[Finding]:
    counts = [observation.answer_once(probe, CountSeen) for probe in REGION_CHECKS]
    short = max((seen.count for seen in counts if seen is not None), default=0)
    if short:
        regions = "1 region is" if short == 1 else f"{short} regions are"
        yield Finding(Symptom.UNDER_REPLICATED, f"{regions} under-replicated")
    elif lagging(observation):
        yield Finding(Symptom.UNDER_REPLICATED, "replicas are behind their leaders")


def _of_writes(observation: Observation) -> Iterable[Finding]:
    writes = observation.each(Probe.DATA_PATH, Probe.LEADER_WRITE)
    request = "write" if observation.started.may_write else "read"
    if failed_writes(observation):
        yield Finding(Symptom.WRITES_FAIL, f"a probe {request} failed")
    elif full_in_effect(observation):
        yield Finding(Symptom.WRITES_FAIL, "a store is rejecting transactions")
    elif any(write.answered_at - write.asked_at > SLOW_S for write in writes):
        yield Finding(Symptom.SLOW_REQUESTS, f"probe {request}s are slow")
