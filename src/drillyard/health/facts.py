"""The facts in which a cause is searched: what was observed and judged, who ended, what logs say, how the wait went.

Rules: a record and plain questions to it; no opinions. A member that was not observed counts as running.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field

from drillyard.health.checks import CheckStatus, Readiness
from drillyard.health.exits import EndedMember
from drillyard.health.log_lines import logged_at, of_last_run
from drillyard.model.member import DeployedMember
from drillyard.model.observation import Observation, Probe, StoreSeen, StoresSeen, store_at
from drillyard.model.topology import Role

RECENT_S = 60.0  # older log lines are about something else


@dataclass(frozen=True, slots=True)
class WaitTiming:
    """How a wait went: all in seconds; a single check has waited for nothing."""

    waited_s: float = 0.0
    quiet_s: float = 0.0  # since anything in the picture last changed
    slept_s: float = 0.0  # the longest that this machine, or we on it, stood still
    woke_ago_s: float = 0.0  # since the end of that
    clock_set_s: float = 0.0  # how far this machine's clock was set meanwhile, forwards or (negative) backwards
    cpu_waits: Mapping[str, float] = field(default_factory=dict)  # the share of it that a member waited for a CPU


@dataclass(frozen=True, slots=True)
class Facts:
    """Everything that the catalogue uses. `words` are the last log lines of each member; `option` is what a command
    needs to mean this deployment, such as " --name other"."""

    observation: Observation
    readiness: Readiness
    ends: tuple[EndedMember, ...] = ()
    words: Mapping[str, tuple[str, ...]] = field(default_factory=dict)
    pace: WaitTiming = WaitTiming()
    option: str = ""
    certificates: Mapping[str, str] = field(default_factory=dict)  # what is wrong with a member's TLS files

    @property
    def pds(self) -> tuple[DeployedMember, ...]:
        return self.observation.started.of_role(Role.PD)

    @property
    def tikvs(self) -> tuple[DeployedMember, ...]:
        return self.observation.started.of_role(Role.TIKV)

    def process(self, name: str) -> DeployedMember:
        seen = self.observation.answer(Probe.PROCESS, name, DeployedMember)
        return seen if seen is not None else DeployedMember(name, Role.PD)

    def runs(self, name: str) -> bool:
        seen = self.process(name)
        return seen.running and not seen.paused

    def is_gone(self, name: str) -> bool:
        """Whether it ended or is paused; one that was not started yet is not gone."""
        return not self.runs(name) and not self.process(name).is_waiting

    @property
    def is_attached(self) -> bool:
        return any(member.is_attached for member in self.observation.started.members)

    @property
    def is_down(self) -> bool:
        """Whether nothing runs, so that `up` is the fix."""
        return not self.is_attached and not any(
            self.process(member.name).running for member in self.observation.started.members
        )

    @property
    def unasked(self) -> list[EndedMember]:
        """The ends that nobody asked for, the first first."""
        return sorted((end for end in self.ends if not end.end.asked), key=lambda end: end.end.at)

    def age_s(self, name: str) -> float:
        """How long the member has run."""
        return self.observation.at - self.process(name).began_at

    def failures(self, name: str, probes: Iterable[Probe]) -> list[str]:
        """Why these probes have no answer from the member; one without an entry was answered or not asked."""
        asked = (self.observation.reading(probe, name) for probe in probes)
        return [reading.failure.text for reading in asked if reading is not None and reading.failure is not None]

    def answers(self, name: str, probes: Iterable[Probe]) -> bool:
        asked = (self.observation.reading(probe, name) for probe in probes)
        return any(reading is not None and reading.answer is not None for reading in asked)

    def store(self, member: DeployedMember) -> StoreSeen | None:
        """PD's entry of the member, if PD was asked and has one."""
        seen = self.observation.answer_once(Probe.STORES, StoresSeen)
        return store_at(seen.stores, member.address) if seen else None

    def recent(self, name: str) -> tuple[str, ...]:
        """Log lines of the member's present run that have a time, the newest first, none older than a minute."""
        lines = reversed(of_last_run(self.words.get(name, ())))
        return tuple(line for line in lines if self.observation.at - logged_at(line, 0.0) <= RECENT_S)

    def named(self) -> tuple[str, ...]:
        """The members that keep a gate closed; who was not asked yet does not."""
        closed = (verdict for verdict in self.readiness.verdicts if verdict.status is not CheckStatus.HOLDS)
        lacks = (lack for verdict in closed for lack in verdict.lacks if lack.is_asked)
        return tuple(dict.fromkeys(name for lack in lacks for name in lack.members))
