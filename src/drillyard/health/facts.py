"""The input to diagnosis: the observation, health check results, exits, logs and timing.

This module only provides accessors and draws no conclusions. A member that was not observed counts as running.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field

from drillyard.health.checks import CheckStatus, Readiness
from drillyard.health.exits import ExitedMember
from drillyard.health.log_lines import last_run_lines, parse_log_time
from drillyard.health.replicas import required_voter_counts
from drillyard.model.member import DeployedMember
from drillyard.model.observation import (
    SILENT_STATES,
    TIMED_OUT,
    Observation,
    ObservedCount,
    ObservedStore,
    ObservedStores,
    Probe,
    store_at,
)
from drillyard.model.topology import Role

RECENT_S = 60.0  # log lines older than this are considered unrelated to the current problem


@dataclass(frozen=True, slots=True)
class WaitTiming:
    """Timing data collected while waiting for a cluster to become healthy. `waited_s` is 0 for a one-off check."""

    waited_s: float = 0.0
    quiet_s: float = 0.0  # time since the cluster status last changed
    slept_s: float = 0.0  # longest suspension of this machine or process
    woke_ago_s: float = 0.0  # time since the longest suspension ended
    clock_set_s: float = 0.0  # how far the system clock jumped; negative means backwards
    cpu_waits: Mapping[str, float] = field(default_factory=dict)  # member -> fraction of time waiting for a CPU


@dataclass(frozen=True, slots=True)
class DiagnosisInput:
    """All the data that the diagnosis rules read.

    The `words` field maps each member to its log tail. The `option` field is appended to suggested commands to select
    this cluster, for example " --name other".
    """

    observation: Observation
    readiness: Readiness
    ends: tuple[ExitedMember, ...] = ()
    words: Mapping[str, tuple[str, ...]] = field(default_factory=dict)
    pace: WaitTiming = WaitTiming()
    option: str = ""
    certificates: Mapping[str, str] = field(default_factory=dict)  # member -> problem with its TLS files

    @property
    def pds(self) -> tuple[DeployedMember, ...]:
        return self.observation.started.members_with_role(Role.PD)

    @property
    def tikvs(self) -> tuple[DeployedMember, ...]:
        return self.observation.started.members_with_role(Role.TIKV)

    @property
    def registered_tikvs(self) -> tuple[DeployedMember, ...]:
        """The stores that PD lists, or all stores if its list is missing."""
        if self.observation.cluster_answer(Probe.STORES, ObservedStores) is None:
            return self.tikvs
        return tuple(member for member in self.tikvs if self.store(member) is not None)

    @property
    def voter_counts(self) -> tuple[int, ...]:
        """The voter counts that the placement rules require, or max-replicas if the rules could not be read."""
        replicas = self.observation.cluster_answer(Probe.MAX_REPLICAS, ObservedCount)
        return required_voter_counts(self.observation) or (() if replicas is None else (replicas.count,))

    def member_state(self, name: str) -> DeployedMember:
        seen = self.observation.answer(Probe.PROCESS, name, DeployedMember)
        return seen if seen is not None else DeployedMember(name, Role.PD)

    def is_active(self, name: str) -> bool:
        seen = self.member_state(name)
        return seen.running and not seen.paused

    def is_gone(self, name: str) -> bool:
        """True if the member has exited or is paused. False if it is still waiting to be started."""
        return not self.is_active(name) and not self.member_state(name).is_waiting

    def is_frozen(self, member: DeployedMember) -> bool:
        """True if an attached store neither responds to this machine nor sends heartbeats to PD.

        The kernel still accepts connections for a frozen process, so the store counts as running.
        """
        store, status = self.store(member), self.observation.reading(Probe.STORE_SELF, member.name)
        is_silent = store is not None and store.state in SILENT_STATES
        has_timed_out = status is not None and status.failure is not None and status.failure.kind == TIMED_OUT
        return member.is_attached and self.is_active(member.name) and is_silent and has_timed_out

    @property
    def is_attached(self) -> bool:
        return any(member.is_attached for member in self.observation.started.members)

    @property
    def is_down(self) -> bool:
        """True if no member is running and `drillyard up` can start the cluster."""
        return not self.is_attached and not any(
            self.member_state(member.name).running for member in self.observation.started.members
        )

    @property
    def unexpected_exits(self) -> list[ExitedMember]:
        """The members that exited unexpectedly, earliest first."""
        return sorted((end for end in self.ends if not end.last_exit.asked), key=lambda end: end.last_exit.at)

    def uptime_s(self, name: str) -> float:
        """Return the member's uptime in seconds."""
        return self.observation.at - self.member_state(name).began_at

    def probe_errors(self, name: str, probes: Iterable[Probe]) -> list[str]:
        """Return the error message of each of `probes` that failed on the member."""
        asked = (self.observation.reading(probe, name) for probe in probes)
        return [reading.failure.text for reading in asked if reading is not None and reading.failure is not None]

    def has_responded(self, name: str, probes: Iterable[Probe]) -> bool:
        asked = (self.observation.reading(probe, name) for probe in probes)
        return any(reading is not None and reading.answer is not None for reading in asked)

    def store(self, member: DeployedMember) -> ObservedStore | None:
        """Return the member's entry in PD's store list, or None if the list or the entry is missing."""
        seen = self.observation.cluster_answer(Probe.STORES, ObservedStores)
        return store_at(seen.stores, member.address) if seen else None

    def recent_log_lines(self, name: str) -> tuple[str, ...]:
        """Return the lines that the member's current process logged in the last minute, newest first."""
        if self.member_state(name).pending:  # any log is from the pod that is being replaced
            return ()
        lines = reversed(last_run_lines(self.words.get(name, ())))
        return tuple(line for line in lines if self.observation.at - parse_log_time(line, 0.0) <= RECENT_S)

    def failing_members(self) -> tuple[str, ...]:
        """Return the members that keep a health check from passing, except those that have not been probed yet."""
        closed = (verdict for verdict in self.readiness.verdicts if verdict.status is not CheckStatus.HOLDS)
        unmet = (unmet for verdict in closed for unmet in verdict.lacks if unmet.is_asked)
        return tuple(dict.fromkeys(name for unmet in unmet for name in unmet.members))
