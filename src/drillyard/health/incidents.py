"""Tracks incidents across successive observations of a cluster.

An incident has a stable key, such as `store-down/tikv1`, and records when the problem was first and last seen.

An exited or paused member opens an incident immediately. Other symptoms, such as a lagging replica or a slow
response, also occur briefly in healthy clusters, so they must persist first (see `MIN_DURATION_S`). An orderly
restart opens no incident unless it takes too long or clients are affected (see `restarts`).

An incident closes only on positive evidence, such as the member responding again. A failure to query PD is not such
evidence, and is tracked as a separate incident with the key `blind`. To rule out stale data, the evidence must come
from an observation that began after the problem was last seen.

Keys describe symptoms. Finding the cause is left to the `causes` package or the person on call.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field, replace
from enum import StrEnum

from drillyard.health.checks import has_too_few_replicas
from drillyard.health.replicas import blocking_full_stores, failed_writes, find_lagging_followers, lag_reported_by_pd
from drillyard.health.restarts import (
    PD_LEADER_HANDOVER_S,
    RestartEvidence,
    find_restart_states,
    gather_restart_evidence,
)
from drillyard.model.member import DeployedMember
from drillyard.model.observation import (
    REGION_CHECKS,
    Observation,
    ObservedCount,
    ObservedDataPath,
    ObservedPlacement,
    ObservedStores,
    ObservedTimestamps,
    Probe,
    SelfReportedHealth,
)
from drillyard.model.topology import Role


class Symptom(StrEnum):
    """The kind of problem that an incident reports."""

    PD_DOWN = "pd-down"
    STORE_DOWN = "store-down"
    PD_UNAVAILABLE = "pd-unavailable"  # PD is not issuing timestamps
    UNDER_REPLICATED = "under-replicated"
    WRITES_FAIL = "writes-fail"
    SLOW_REQUESTS = "slow-requests"
    LOW_SPACE = "low-space"
    BLIND = "blind"  # the store list cannot be fetched from PD


MIN_DURATION_S: Mapping[Symptom, float] = {
    Symptom.PD_UNAVAILABLE: 1.0,
    Symptom.WRITES_FAIL: 1.0,
    Symptom.SLOW_REQUESTS: 5.0,
    Symptom.UNDER_REPLICATED: 30.0,
    Symptom.LOW_SPACE: 10.0,
    Symptom.BLIND: 5.0,
}
UNRESPONSIVE_S = 5.0  # a running member counts as down after being unresponsive for this long
SLOW_S = 0.5  # latency above which a probe write counts as slow


class IncidentChange(StrEnum):
    """Whether an incident started or ended."""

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
    """A symptom (`Finding`), with the times when it was first and last observed."""

    finding: Finding
    first: float
    last: float
    is_open: bool = False  # True once the symptom has lasted long enough to be reported

    @property
    def key(self) -> str:
        return self.finding.key


@dataclass(frozen=True, slots=True)
class IncidentEvent:
    """The start or end of an incident."""

    at: float
    change: IncidentChange
    incident: Incident


@dataclass(frozen=True, slots=True)
class OpenIncidents:
    """The open incidents, plus the symptoms that have not yet lasted long enough to become incidents."""

    incidents: Mapping[str, Incident] = field(default_factory=dict)

    @property
    def open(self) -> tuple[Incident, ...]:
        return tuple(incident for incident in self.incidents.values() if incident.is_open)

    def apply_observation(self, observation: Observation) -> tuple[OpenIncidents, tuple[IncidentEvent, ...]]:
        """Apply an observation, and return the new state and the resulting events.

        Opening events come before closing events, so that a consumer never sees a false all-clear between two
        incidents.
        """
        at = observation.at
        findings = {finding.key: finding for finding in find_symptoms(observation)}
        present = {"", *(member.name for member in observation.started.members)}
        cleared = {
            *checked_incident_keys(observation),
            *(key for key, incident in self.incidents.items() if incident.finding.member not in present),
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
        restarted = _find_restarted_members(observation) if findings else set()
        for key, finding in findings.items():
            known = incidents.get(key) or Incident(finding, at, at)
            lasts = at - known.first >= _min_duration_s(finding, observation, restarted)
            if lasts and not known.is_open and not _is_due_to_restart(finding, observation, restarted):
                known = replace(known, is_open=True)
                opened.append(IncidentEvent(at, IncidentChange.OPENED, known))
            incidents[key] = known
        return OpenIncidents(incidents), (*opened, *closed)


def _find_restarted_members(observation: Observation) -> set[str]:
    evidence = RestartEvidence(observation.at, gather_restart_evidence(observation), is_watching=True)
    return {name for name, state in find_restart_states(evidence).items() if state.was_interrupted}


def _min_duration_s(finding: Finding, observation: Observation, restarted: set[str]) -> float:
    if finding.symptom is Symptom.PD_UNAVAILABLE:
        pds = (pd.name for pd in observation.started.members_with_role(Role.PD))
        if not restarted.isdisjoint(pds):
            return PD_LEADER_HANDOVER_S
    return 0.0 if finding.is_certain else MIN_DURATION_S.get(finding.symptom, UNRESPONSIVE_S)


def _is_due_to_restart(finding: Finding, observation: Observation, restarted: set[str]) -> bool:
    if finding.symptom in (Symptom.PD_DOWN, Symptom.STORE_DOWN):
        return finding.member in restarted
    if finding.symptom is not Symptom.UNDER_REPLICATED or has_too_few_replicas(observation):
        return False
    late = {*lag_reported_by_pd(observation), *(name for _, name in find_lagging_followers(observation))}
    return bool(late) and late <= restarted


# ---- Symptoms in a single observation ----


def find_symptoms(observation: Observation) -> Iterable[Finding]:
    for member in observation.started.members:
        yield from _member_symptoms(observation, member)
    yield from _pd_symptoms(observation)
    yield from _store_symptoms(observation)
    yield from _region_symptoms(observation)
    yield from _write_symptoms(observation)


def checked_incident_keys(observation: Observation) -> Iterable[str]:
    """Yield the key of each incident for which this observation has enough data.

    Such an incident can be closed if the observation does not show its symptom.
    """
    for member in observation.started.members:
        if observation.answer(_health_probe_for(member), member.name, SelfReportedHealth) is not None:
            yield f"{_down_symptom(member)}/{member.name}"
    if observation.cluster_answer(Probe.TIMESTAMPS, ObservedTimestamps) is not None:
        yield Symptom.PD_UNAVAILABLE
    if observation.cluster_answer(Probe.STORES, ObservedStores) is not None:
        yield Symptom.BLIND
        for member in observation.started.members_with_role(Role.TIKV):
            yield f"{Symptom.LOW_SPACE}/{member.name}"
    is_counted = all(observation.cluster_answer(probe, ObservedCount) is not None for probe in REGION_CHECKS)
    if is_counted and not any(reading.failure for reading in observation.readings_for(Probe.PLACEMENT)):
        yield Symptom.UNDER_REPLICATED
    if observation.cluster_answer(Probe.DATA_PATH, ObservedDataPath) is not None:
        yield Symptom.WRITES_FAIL
        yield Symptom.SLOW_REQUESTS


def _down_symptom(member: DeployedMember) -> Symptom:
    return Symptom.PD_DOWN if member.role is Role.PD else Symptom.STORE_DOWN


def _health_probe_for(member: DeployedMember) -> Probe:
    return Probe.PD_SELF if member.role is Role.PD else Probe.STORE_SELF


def _member_symptoms(observation: Observation, member: DeployedMember) -> Iterable[Finding]:
    process = observation.answer(Probe.PROCESS, member.name, DeployedMember)
    if process is not None and not process.is_waiting and (not process.running or process.paused):
        # Drill files use the same alert text, so that the wording does not reveal which drill is running.
        yield Finding(_down_symptom(member), f"{member.name} is not serving requests", member.name, is_certain=True)
        return
    asked = observation.reading(_health_probe_for(member), member.name)
    if asked is not None and asked.failure is not None and not (process and process.unreachable):
        yield Finding(_down_symptom(member), f"{member.name} is not responding", member.name)


def _pd_symptoms(observation: Observation) -> Iterable[Finding]:
    asked = observation.cluster_reading(Probe.TIMESTAMPS)
    if asked is not None and asked.failure is not None:
        yield Finding(Symptom.PD_UNAVAILABLE, "PD is not issuing timestamps")


def _store_symptoms(observation: Observation) -> Iterable[Finding]:
    reading = observation.cluster_reading(Probe.STORES)
    if reading is not None and reading.failure is not None:
        yield Finding(Symptom.BLIND, "cannot get the store list from PD")
        return
    seen = observation.cluster_answer(Probe.STORES, ObservedStores)
    names = {member.address: member.name for member in observation.started.members_with_role(Role.TIKV)}
    for store in seen.stores if seen is not None else ():
        name = names.get(store.address, store.address)
        if store.is_low_on_space and (not store.has_room_to_grow or has_too_few_replicas(observation)):
            yield Finding(Symptom.LOW_SPACE, f"{name} is low on space", name)


def _region_symptoms(observation: Observation) -> Iterable[Finding]:
    counts = [observation.cluster_answer(probe, ObservedCount) for probe in REGION_CHECKS]
    short = max((seen.count for seen in counts if seen is not None), default=0)
    if short:
        regions = "1 region is" if short == 1 else f"{short} regions are"
        yield Finding(Symptom.UNDER_REPLICATED, f"{regions} under-replicated")
    elif (totals := observation.cluster_answer(Probe.PLACEMENT, ObservedPlacement)) and totals.voters < totals.wanted:
        yield Finding(Symptom.UNDER_REPLICATED, f"the regions have {totals.voters} of {totals.wanted} replicas")
    elif find_lagging_followers(observation):
        yield Finding(Symptom.UNDER_REPLICATED, "replicas are behind their leaders")


def _write_symptoms(observation: Observation) -> Iterable[Finding]:
    writes = observation.readings_for(Probe.DATA_PATH, Probe.LEADER_WRITE)
    request = "write" if observation.started.may_write else "read"
    if failed_writes(observation):
        yield Finding(Symptom.WRITES_FAIL, f"a probe {request} failed")
    elif blocking_full_stores(observation):
        yield Finding(Symptom.WRITES_FAIL, "a store is rejecting transactions")
    elif any(write.answered_at - write.asked_at > SLOW_S for write in writes):
        yield Finding(Symptom.SLOW_REQUESTS, f"probe {request}s are slow")
