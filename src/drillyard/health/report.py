"""The results of a flow: the records that every face shows in the same words.

Rules: frozen records, made of what was observed and judged; nothing here asks, waits or prints. A face may lay them out
in its own way, but adds no sentence of its own about the cluster.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass, field, replace
from datetime import UTC, datetime
from enum import Enum, StrEnum
from pathlib import Path
from typing import Any, Protocol

from drillyard.health.causes.cause import Cause
from drillyard.health.checks import NOT_WRITTEN, CheckStatus, HealthCheck, Readiness, describe_if_inactive, exit_words
from drillyard.health.survivability import Survivability, survivability_of
from drillyard.model.deployment import Deployment, Network, TiFlashStore
from drillyard.model.deployment import name_option as name_option
from drillyard.model.member import DeployedMember, Exit
from drillyard.model.observation import (
    EMULATOR_MARK,
    Answer,
    CountSeen,
    DataPathSeen,
    LinksSeen,
    Observation,
    PdHealthSeen,
    PdMembersSeen,
    Probe,
    ProgressSeen,
    RegionsSeen,
    SelfSeen,
    SpaceSeen,
    StoresSeen,
    TimestampsSeen,
)
from drillyard.model.topology import Role

PAGE = "index.html"  # of an evidence bundle


class ReportOutcome(StrEnum):
    """How a flow ended. Faces map each to an exit code."""

    OK = "ok"
    NOT_READY = "not-ready"
    MEMBER_EXITED = "member-exited"
    COULD_NOT_START = "could-not-start"
    INTERRUPTED = "interrupted"
    NOT_CLEAN = "not-clean"
    WRITES_LOST = "writes-lost"


class EventKind(Enum):
    """The subject of an entry of the time line."""

    OTHER = "other"
    GATE_OPENED = "gate opened"
    GATE_CLOSED = "gate closed"
    MEMBER_STARTED = "member started"
    MEMBER_STOPPED = "member stopped"  # somebody asked for its end
    MEMBER_FELL = "member fell"  # nobody did


@dataclass(frozen=True, slots=True)
class TimelineEntry:
    """One line of the time line."""

    at: float
    text: str
    member: str = ""
    gate: str = ""
    what: EventKind = EventKind.OTHER


@dataclass(frozen=True, slots=True)
class ClusterStatus:
    """A deployment at one instant: its processes, what was read, and the verdicts over it."""

    deployment: Deployment
    observation: Observation
    readiness: Readiness
    elapsed_s: float


class ProgressListener(Protocol):
    """The receiver of a flow's progress: each observation, each entry of the time line, and what is known of a flow
    that was interrupted and so returns nothing."""

    def see(self, picture: ClusterStatus) -> None: ...

    def hear(self, entry: TimelineEntry) -> None: ...

    def cut_short(self, trouble: Problem) -> None: ...


class Silence:
    """Nobody listens."""

    def see(self, picture: ClusterStatus) -> None:
        pass

    def hear(self, entry: TimelineEntry) -> None:
        pass

    def cut_short(self, trouble: Problem) -> None:
        pass


@dataclass(frozen=True, slots=True)
class MemberRow:
    """One member as its runtime sees it. `kind` is emulated or real; `state` is running, paused, stopped (requested),
    exited (unexpected), not started, starting (a pod) or down (attached); `exit_…` describe its last end; `addresses`
    are host:port by purpose (client, peer, status)."""

    name: str
    role: str
    kind: str
    state: str
    pid: int | None
    exit_code: int | None
    exit_signal: str
    exit_asked: bool | None
    addresses: dict[str, str]
    log_path: Path | None  # None for a container, whose log Docker has
    version: str = ""
    container: str = ""
    restarts: int = 0  # by its restart policy
    exit_oom: bool = False

    @property
    def title(self) -> str:
        return Role(self.role).title

    @property
    def exit_text(self) -> str:
        if self.exit_asked is None:
            return ""
        how = self.exit_signal or ("exit code unknown" if self.exit_code is None else f"exit code {self.exit_code}")
        return f"{how}, {'requested' if self.exit_asked else 'unexpected'}{', out of memory' if self.exit_oom else ''}"


@dataclass(frozen=True, slots=True)
class HealthCheckRow:
    """The verdict of one gate: `status` is holds, violated or unknown; `members` are those that keep it closed;
    `open_after_s` is when it opened in this wait."""

    gate: str
    status: str
    lacks: tuple[str, ...] = ()
    members: tuple[str, ...] = ()
    found: str = ""
    open_after_s: float | None = None
    is_waiting: bool = False  # nothing was asked yet, because a gate before it is closed

    @property
    def text(self) -> str:
        """The finding, or the missing part."""
        return self.found or "; ".join(self.lacks)


@dataclass(frozen=True, slots=True)
class SavedEvidence:
    """The directory of a bundle, or why there is none."""

    text: str
    is_saved: bool = True


@dataclass(frozen=True, slots=True)
class Problem:
    """Why a flow did not end well, and what to do: everything a person needs to go on from here."""

    ending: ReportOutcome
    text: str
    gate: str = ""
    lacks: tuple[str, ...] = ()
    last_reading: str = ""
    culprit: str = ""
    log_path: str = ""
    log_lines: tuple[str, ...] = ()
    evidence: str = ""
    next_command: str = ""
    state: str = ""
    cause: Cause | None = None
    is_down: bool = False  # nothing runs: the text and the next command say all that a person needs
    is_saved: bool = False  # `evidence` is a directory and not the reason why there is none
    is_log_telling: bool = True  # the log lines may say more than the cause

    def with_evidence(self, saved: SavedEvidence) -> Problem:
        return replace(self, evidence=saved.text, is_saved=saved.is_saved)


@dataclass(frozen=True, slots=True)
class Report:
    """The result of checking a deployment, of waiting for it, or of the whole procedure."""

    deployment: str
    runtime: str
    ending: ReportOutcome
    is_ready: bool
    gates: tuple[HealthCheckRow, ...]
    members: tuple[MemberRow, ...]
    pd_endpoints: tuple[str, ...]
    network: Network | None = None  # None: the members listen on this machine itself
    pd_leader: str = ""
    cluster_id: int = 0
    proven: str = ""
    elapsed_s: float = 0.0
    timeline: tuple[TimelineEntry, ...] = ()
    trouble: Problem | None = None
    survivability: Survivability | None = None  # None: a wait that ended before all gates were open did not ask
    were_writes_tried: bool = True  # False: `is_ready` is proven for reads alone
    tiflash: tuple[TiFlashStore, ...] = ()

    @property
    def ready_words(self) -> str:
        """What `is_ready` means, as the rest of a sentence about the deployment."""
        return "is ready" if self.were_writes_tried else f"serves reads, {NOT_WRITTEN}"

    @property
    def may_be_removed(self) -> bool:
        """Whether the deployment's data may go: there was no trouble, or its evidence is saved."""
        return self.trouble is None or self.trouble.is_saved


@dataclass(frozen=True, slots=True)
class Diagnosis:
    """The result of one full observation, and the directory in which all of it is kept, or why there is none."""

    report: Report
    evidence: str
    is_saved: bool = True

    @property
    def page(self) -> Path | None:
        """Where to begin reading; None when nothing could be saved."""
        return Path(self.evidence) / PAGE if self.is_saved else None


@dataclass(frozen=True, slots=True)
class DownReport:
    """The result of `down`, and the proof that nothing is left."""

    deployment: str
    is_clean: bool
    stopped: tuple[str, ...] = ()
    killed: tuple[str, ...] = ()
    checked_pids: int = 0
    checked_ports: int = 0
    checked_containers: int = 0
    left: tuple[str, ...] = ()
    is_data_deleted: bool = False
    kept: tuple[str, ...] = ()
    evidence: str = ""
    is_detached: bool = False  # it was only forgotten, and runs on


@dataclass(frozen=True, slots=True)
class ResetReport:
    """The result of a warm reset; its `report` says whether the deployment is ready, and then it is empty too."""

    report: Report
    started: tuple[str, ...] = ()
    resumed: tuple[str, ...] = ()
    is_data_deleted: bool = False
    evidence: str = ""  # of an unexpected exit, saved before the reset

    @property
    def ending(self) -> ReportOutcome:
        return self.report.ending


@dataclass(frozen=True, slots=True)
class ProofReport:
    """The whole procedure: brought up, proven, taken down, nothing left."""

    report: Report
    down: DownReport | None
    checks: tuple[tuple[str, bool], ...] = field(default=())

    @property
    def ending(self) -> ReportOutcome:
        if self.report.ending is not ReportOutcome.OK:
            return self.report.ending
        return ReportOutcome.OK if self.down is not None and self.down.is_clean else ReportOutcome.NOT_CLEAN


def report_of(
    picture: ClusterStatus, timeline: Iterable[TimelineEntry], opened: dict[HealthCheck, float], ending: ReportOutcome
) -> Report:
    """The records for one picture. `opened` says how many seconds after the start each gate opened."""
    deployment, observation = picture.deployment, picture.observation
    members = member_rows(deployment, observation)
    return Report(
        deployment=deployment.name,
        runtime=deployment.runtime,
        ending=ending,
        is_ready=picture.readiness.is_ready,
        gates=gate_rows(picture.readiness, opened),
        members=members,
        pd_endpoints=deployment.pd_endpoints,
        network=deployment.network,
        pd_leader=leader_of(observation),
        cluster_id=cluster_id_of(observation),
        proven=proven_words(members) if picture.readiness.is_ready else "",
        elapsed_s=picture.elapsed_s,
        timeline=tuple(sorted(timeline, key=lambda entry: entry.at)),
        survivability=survivability_of(observation) if observation.once(Probe.REGIONS) is not None else None,
        were_writes_tried=observation.started.may_write,
        tiflash=deployment.tiflash,
    )


def gate_rows(readiness: Readiness, opened: dict[HealthCheck, float]) -> tuple[HealthCheckRow, ...]:
    rows = []
    for verdict in readiness.verdicts:
        lacks = tuple(lack.text for lack in verdict.lacks)
        after_s = opened.get(verdict.gate) if verdict.status is CheckStatus.HOLDS else None
        row = HealthCheckRow(verdict.gate.value, verdict.status.value, lacks, verdict.members, verdict.found, after_s)
        rows.append(replace(row, is_waiting=verdict.is_waiting))
    return tuple(rows)


def member_rows(deployment: Deployment, observation: Observation | None = None) -> tuple[MemberRow, ...]:
    versions = versions_of(observation) if observation is not None else {}
    return tuple(member_row(member, versions.get(member.name, ("", ""))) for member in deployment.members)


def member_row(member: DeployedMember, version: tuple[str, str] = ("", "")) -> MemberRow:
    reported_kind, reported_version = version
    end = None if member.running or member.is_attached else member.exit
    return MemberRow(
        name=member.name,
        role=member.role.value,
        kind=reported_kind or member.kind,
        state=state_of(member),
        pid=member.pid,
        exit_code=end.code if end else None,
        exit_signal=end.signal_name if end else "",
        exit_asked=end.asked if end else None,
        addresses=dict(member.addresses),
        log_path=member.files.log_path if member.files else None,
        version=reported_version,
        container=member.container.name if member.container else "",
        restarts=member.restarts,
        exit_oom=end.is_oom if end else False,
    )


def cause_record(cause: Cause) -> dict[str, Any]:
    """As JSON has it, in documents and in bundles."""
    members = list(cause.members)
    return {"name": cause.name, "text": cause.text, "data": cause.data, "mend": cause.fix, "members": members}


def started_entry(member: str, at: float, pid: int | None) -> TimelineEntry:
    return TimelineEntry(at, f"{member} started{pid_words(pid)}", member, what=EventKind.MEMBER_STARTED)


def ended_entry(member: str, end: Exit) -> TimelineEntry:
    what = EventKind.MEMBER_STOPPED if end.asked else EventKind.MEMBER_FELL
    return TimelineEntry(end.at, f"{member} ended: {end}", member, what=what)


def pid_words(pid: int | None) -> str:
    return f" (pid {pid})" if pid is not None else ""


def state_of(member: DeployedMember) -> str:
    if member.running:
        return "starting" if member.pending else "paused" if member.paused else "running"
    if member.is_attached:
        return "down"
    if member.exit is None:
        return "not started"
    return "stopped" if member.exit.asked else "exited"


def leader_of(observation: Observation) -> str:
    """The PD leader, when all PD members that answered name the same."""
    named = {view.leader for view in _views(observation) if view.leader}
    leader = named.pop() if len(named) == 1 else ""
    return "" if describe_if_inactive(observation, leader) else leader  # followers remember a dead leader for a while


def cluster_id_of(observation: Observation) -> int:
    ids = {view.cluster_id for view in _views(observation) if view.cluster_id}
    return ids.pop() if len(ids) == 1 else 0


def versions_of(observation: Observation) -> dict[str, tuple[str, str]]:
    """By member: its kind ("real" or "emulated") and its version, in the members' own words."""
    found: dict[str, tuple[str, str]] = {}
    for view in _views(observation):
        for pd in view.members:
            if pd.version:
                found[pd.name] = _kind_of(pd.git_hash), pd.version.removeprefix("v")
    stores = observation.answer_once(Probe.STORES, StoresSeen)
    by_address = {store.address: store for store in stores.stores} if stores else {}
    for member in observation.started.of_role(Role.TIKV):
        store = by_address.get(member.address)
        if store is not None:
            found[member.name] = _kind_of(store.git_hash), store.version.removeprefix("v")
    return found


def proven_words(rows: Iterable[MemberRow]) -> str:
    """The running servers, in one line: "emulated PD 8.1.0, emulated TiKV 8.1.0".

    A PD publishes its version some time after it serves; until then its siblings of the same kind speak for it.
    """
    versions: dict[tuple[str, str], set[str]] = {}
    for row in sorted(rows, key=lambda row: (row.role, row.kind)):
        versions.setdefault((row.kind, row.title), set()).add(row.version)
    by_kind = {kind_title: sorted(found - {""}) or [""] for kind_title, found in versions.items()}
    return ", ".join(f"{kind} {title} {one}".strip() for (kind, title), found in by_kind.items() for one in found)


def clock_text(at: float) -> str:
    """A time of day with milliseconds, in UTC as the members' logs have it."""
    return f"{datetime.fromtimestamp(at, UTC):%H:%M:%S}.{int(at % 1 * 1000):03d}"


def answer_words(answer: Answer | None) -> str:
    """An answer, in a few words."""
    if isinstance(answer, DeployedMember):
        return exit_words(answer) if not answer.running else "paused" if answer.paused else "runs"
    if isinstance(answer, PdMembersSeen):
        names = ", ".join(member.name for member in answer.members)
        return f"leader {answer.leader or 'unknown'}, members {names or 'unknown'}, cluster {answer.cluster_id}"
    if isinstance(answer, PdHealthSeen):
        return ", ".join(f"{name} {'healthy' if healthy else 'not healthy'}" for name, healthy in answer.healthy)
    if isinstance(answer, StoresSeen):
        return ", ".join(
            f"{store.address} {store.state} ({store.leader_count} of {store.region_count} regions led)"
            for store in answer.stores
        )
    if isinstance(answer, CountSeen):
        regions = ", ".join(str(region) for region in answer.regions)
        return f"{answer.count}" + (f" (regions {regions})" if regions else "")
    if isinstance(answer, RegionsSeen):
        return f"{len(answer.regions)} regions" + ("" if answer.is_complete else ", and more")
    if isinstance(answer, SelfSeen):
        return f"healthy {str(answer.healthy).lower()} {answer.text}".strip()
    if isinstance(answer, TimestampsSeen):
        return f"{answer.first}, then {answer.second}"
    return "" if answer is None else _replica_words(answer)


def _replica_words(answer: DataPathSeen | LinksSeen | ProgressSeen | SpaceSeen) -> str:
    if isinstance(answer, LinksSeen):
        wrong = [*(f"cut from {name}" for name in answer.cut), *(f"slow to {name}" for name in answer.slow)]
        return ", ".join(wrong) or "reaches the other members"
    if isinstance(answer, ProgressSeen):
        return f"behind in region {answer.region_id}: {', '.join(answer.behind) or 'no replica'}"
    if isinstance(answer, SpaceSeen):
        return answer.text
    if not answer.reason:
        return f"region {answer.region_id} served it"
    return f"{answer.step} in region {answer.region_id}: {answer.reason}"


def _kind_of(git_hash: str) -> str:
    return "emulated" if git_hash.startswith(EMULATOR_MARK) else "real"


def _views(observation: Observation) -> list[PdMembersSeen]:
    pds = observation.started.of_role(Role.PD)
    views = (observation.answer(Probe.PD_MEMBERS, member.name, PdMembersSeen) for member in pds)
    return [view for view in views if view is not None]
