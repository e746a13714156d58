"""Immutable result records for cluster operations, shared by the CLI, the Python API and the dashboard.

An interface chooses its own layout but takes all statements about the cluster from these records, so the wording is
the same everywhere.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field, replace
from datetime import UTC, datetime
from enum import Enum, StrEnum
from pathlib import Path
from typing import Any, Protocol

from drillyard.health.causes.cause import Cause
from drillyard.health.checks import (
    WRITES_NOT_TESTED,
    CheckStatus,
    HealthCheck,
    Readiness,
    describe_if_inactive,
    describe_not_running,
)
from drillyard.health.findings.finding import ClusterFinding
from drillyard.health.restarts import RestartState
from drillyard.health.survivability import Survivability, compute_survivability
from drillyard.model.deployment import ContainerNetwork, Deployment, TiFlashStore
from drillyard.model.deployment import format_name_option as format_name_option
from drillyard.model.member import DeployedMember, Exit
from drillyard.model.observation import (
    EMULATOR_MARK,
    Answer,
    Observation,
    ObservedCount,
    ObservedDataPath,
    ObservedDiskSpace,
    ObservedLinks,
    ObservedPdHealth,
    ObservedPdMembers,
    ObservedPlacement,
    ObservedProgress,
    ObservedRegions,
    ObservedStores,
    ObservedTimestamps,
    Probe,
    SelfReportedHealth,
)
from drillyard.model.plurals import format_count
from drillyard.model.topology import Role

REPORT_FILE = "index.html"  # file name of the HTML report in an evidence bundle


class ReportOutcome(StrEnum):
    """The outcome of an operation. Each value maps to an exit code."""

    OK = "ok"
    NOT_READY = "not-ready"
    MEMBER_EXITED = "member-exited"
    COULD_NOT_START = "could-not-start"
    INTERRUPTED = "interrupted"
    NOT_CLEAN = "not-clean"
    WRITES_LOST = "writes-lost"


class EventKind(Enum):
    """The kind of event that a timeline entry records."""

    OTHER = "other"
    GATE_OPENED = "gate opened"
    GATE_CLOSED = "gate closed"
    MEMBER_STARTED = "member started"
    MEMBER_STOPPED = "member stopped"  # a requested exit
    MEMBER_FELL = "member fell"  # an unexpected exit


@dataclass(frozen=True, slots=True)
class TimelineEntry:
    """One event in an operation's timeline."""

    at: float
    text: str
    member: str = ""
    gate: str = ""
    what: EventKind = EventKind.OTHER


@dataclass(frozen=True, slots=True)
class ClusterStatus:
    """A snapshot of a cluster: its processes, probe results and health check results."""

    deployment: Deployment
    observation: Observation
    readiness: Readiness
    elapsed_s: float


class ProgressListener(Protocol):
    """Receives progress updates from a running operation.

    The operation calls `see()` with each cluster status and `hear()` with each timeline entry. If the operation is
    interrupted, it calls `cut_short()` with its partial result.
    """

    def see(self, picture: ClusterStatus) -> None: ...

    def hear(self, entry: TimelineEntry) -> None: ...

    def cut_short(self, trouble: Problem) -> None: ...


class NullListener:
    """A progress listener that ignores all updates."""

    def see(self, picture: ClusterStatus) -> None:
        pass

    def hear(self, entry: TimelineEntry) -> None:
        pass

    def cut_short(self, trouble: Problem) -> None:
        pass


@dataclass(frozen=True, slots=True)
class MemberRow:
    """A member's status, as reported by its runtime.

    `kind` is "emulated" or "real". `state` is "running", "paused", "stopped" (on request), "exited" (unexpectedly),
    "not started", "starting" (pods only) or "down" (attached clusters only). The `exit_*` fields describe the last
    exit. `addresses` maps "client", "peer" and "status" to host:port.
    """

    name: str
    role: str
    kind: str
    state: str
    pid: int | None
    exit_code: int | None
    exit_signal: str
    exit_asked: bool | None
    addresses: dict[str, str]
    log_path: Path | None  # None for containers, because Docker stores their logs
    version: str = ""
    container: str = ""
    restarts: int = 0  # automatic restarts by the restart policy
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
    """The result of one health check in a report.

    `status` is "holds" (passed), "violated" (failed) or "unknown". `members` are the members that keep the check from
    passing. `open_after_s` is how many seconds Drillyard waited before the check first passed.
    """

    gate: str
    status: str
    lacks: tuple[str, ...] = ()
    members: tuple[str, ...] = ()
    found: str = ""
    open_after_s: float | None = None
    is_waiting: bool = False  # not probed yet, because an earlier check has not passed

    @property
    def text(self) -> str:
        """The summary if the check passed, otherwise its unmet conditions."""
        return self.found or "; ".join(self.lacks)


@dataclass(frozen=True, slots=True)
class SavedEvidence:
    """The result of saving an evidence bundle. `text` is the bundle's directory, or the reason why saving failed."""

    text: str
    is_saved: bool = True


@dataclass(frozen=True, slots=True)
class Problem:
    """Explains why an operation failed and what to do next."""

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
    is_down: bool = False  # no member is running, so only `text` and `next_command` need to be shown
    is_saved: bool = False  # if True, `evidence` is a directory; otherwise it explains why nothing was saved
    is_log_telling: bool = True  # True if `log_lines` may say more than the diagnosed cause does
    other_causes: tuple[Cause, ...] = ()  # of the exits that `cause` does not explain
    restarting: tuple[str, ...] = ()  # members whose orderly restart may account for the failure
    voter_counts: tuple[int, ...] = ()  # the numbers of voters that PD's placement rules require; empty if unknown
    checked_at: float = 0.0  # when this round of health checks started, in Unix time; 0 if no checks ran
    restart_states: Mapping[str, RestartState] = field(default_factory=dict, hash=False)  # each restart's progress

    def with_evidence(self, saved: SavedEvidence) -> Problem:
        return replace(self, evidence=saved.text, is_saved=saved.is_saved)


@dataclass(frozen=True, slots=True)
class Report:
    """The result of starting, checking or waiting for a cluster."""

    deployment: str
    runtime: str
    ending: ReportOutcome
    is_ready: bool
    gates: tuple[HealthCheckRow, ...]
    members: tuple[MemberRow, ...]
    pd_endpoints: tuple[str, ...]
    network: ContainerNetwork | None = None  # None if the members listen directly on this machine
    pd_leader: str = ""
    cluster_id: int = 0
    proven: str = ""
    elapsed_s: float = 0.0
    timeline: tuple[TimelineEntry, ...] = ()
    trouble: Problem | None = None
    survivability: Survivability | None = None  # None if the checks ended before the regions were fetched
    were_writes_tried: bool = True  # if False, `is_ready` only covers reads
    tiflash: tuple[TiFlashStore, ...] = ()
    was_already_up: bool = False  # `up` found the cluster running, and started nothing

    @property
    def ready_words(self) -> str:
        """The phrase that describes a ready cluster in messages, such as "is healthy"."""
        return "is healthy" if self.were_writes_tried else f"serves reads, {WRITES_NOT_TESTED}"

    @property
    def may_be_removed(self) -> bool:
        """True if the cluster's data can be deleted, because there was no problem or the evidence has been saved."""
        return self.trouble is None or self.trouble.is_saved


@dataclass(frozen=True, slots=True)
class Diagnosis:
    """A full health report. `evidence` is the evidence bundle's directory, or the reason why none was saved."""

    report: Report
    evidence: str
    is_saved: bool = True
    findings: tuple[ClusterFinding, ...] = ()

    @property
    def page(self) -> Path | None:
        """The path of the bundle's HTML report, or None if the bundle was not saved."""
        return Path(self.evidence) / REPORT_FILE if self.is_saved else None


@dataclass(frozen=True, slots=True)
class DownReport:
    """The result of `down`, including the check for leftover processes, ports and containers."""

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
    is_detached: bool = False  # the cluster was only detached and is still running


@dataclass(frozen=True, slots=True)
class ResetReport:
    """The result of resetting a running cluster. If `report` shows a healthy cluster, all keys have been deleted."""

    report: Report
    started: tuple[str, ...] = ()
    resumed: tuple[str, ...] = ()
    is_data_deleted: bool = False
    evidence: str = ""  # evidence bundle saved before the reset, if a member had exited unexpectedly

    @property
    def ending(self) -> ReportOutcome:
        return self.report.ending


@dataclass(frozen=True, slots=True)
class ProofReport:
    """The result of starting a cluster, verifying its health, stopping it and checking for leftovers."""

    report: Report
    down: DownReport | None
    checks: tuple[tuple[str, bool], ...] = field(default=())

    @property
    def ending(self) -> ReportOutcome:
        if self.report.ending is not ReportOutcome.OK:
            return self.report.ending
        return ReportOutcome.OK if self.down is not None and self.down.is_clean else ReportOutcome.NOT_CLEAN


def build_report(
    picture: ClusterStatus, timeline: Iterable[TimelineEntry], opened: dict[HealthCheck, float], ending: ReportOutcome
) -> Report:
    """Build a report from a cluster status. `opened` maps each health check to the seconds it took to pass."""
    deployment, observation = picture.deployment, picture.observation
    members = member_rows(deployment, observation)
    return Report(
        deployment=deployment.name,
        runtime=deployment.runtime,
        ending=ending,
        is_ready=picture.readiness.is_ready,
        gates=health_check_rows(picture.readiness, opened),
        members=members,
        pd_endpoints=deployment.pd_endpoints,
        network=deployment.network,
        pd_leader=agreed_pd_leader(observation),
        cluster_id=agreed_cluster_id(observation),
        proven=format_server_versions(members) if picture.readiness.is_ready else "",
        elapsed_s=picture.elapsed_s,
        timeline=tuple(sorted(timeline, key=lambda entry: entry.at)),
        survivability=compute_survivability(observation)
        if observation.cluster_reading(Probe.REGIONS) is not None
        else None,
        were_writes_tried=observation.started.may_write,
        tiflash=deployment.tiflash,
    )


def health_check_rows(readiness: Readiness, opened: dict[HealthCheck, float]) -> tuple[HealthCheckRow, ...]:
    rows = []
    for verdict in readiness.verdicts:
        unmet = tuple(unmet.text for unmet in verdict.lacks)
        after_s = opened.get(verdict.gate) if verdict.status is CheckStatus.HOLDS else None
        row = HealthCheckRow(verdict.gate.value, verdict.status.value, unmet, verdict.members, verdict.found, after_s)
        rows.append(replace(row, is_waiting=verdict.is_waiting))
    return tuple(rows)


def member_rows(deployment: Deployment, observation: Observation | None = None) -> tuple[MemberRow, ...]:
    versions = member_versions(observation) if observation is not None else {}
    return tuple(member_row(member, versions.get(member.name, ("", ""))) for member in deployment.members)


def member_row(member: DeployedMember, version: tuple[str, str] = ("", "")) -> MemberRow:
    reported_kind, reported_version = version
    end = None if member.running or member.is_attached else member.exit
    return MemberRow(
        name=member.name,
        role=member.role.value,
        kind=reported_kind or member.kind,
        state=member_state_name(member),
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
    """Return the JSON representation of a cause, as used in `--json` output and evidence bundles."""
    members = list(cause.members)
    return {"name": cause.name, "text": cause.text, "data": cause.data, "mend": cause.fix, "members": members}


def started_entry(member: str, at: float, pid: int | None) -> TimelineEntry:
    return TimelineEntry(at, f"{member} started{format_pid_suffix(pid)}", member, what=EventKind.MEMBER_STARTED)


def timeline_entry_for_exit(member: str, end: Exit) -> TimelineEntry:
    what = EventKind.MEMBER_STOPPED if end.asked else EventKind.MEMBER_FELL
    return TimelineEntry(end.at, f"{member} exited: {end}", member, what=what)


def format_pid_suffix(pid: int | None) -> str:
    return f" (pid {pid})" if pid is not None else ""


def member_state_name(member: DeployedMember) -> str:
    if member.running:
        return "starting" if member.pending else "paused" if member.paused else "running"
    if member.is_attached:
        return "down"
    if member.exit is None:
        return "not started"
    return "stopped" if member.exit.asked else "exited"


def agreed_pd_leader(observation: Observation) -> str:
    """Return the PD leader's name, or an empty string if the members disagree or the leader is stopped or paused."""
    named = {view.leader for view in _pd_member_lists(observation) if view.leader}
    leader = named.pop() if len(named) == 1 else ""
    return "" if describe_if_inactive(observation, leader) else leader  # followers remember a dead leader for a while


def agreed_cluster_id(observation: Observation) -> int:
    ids = {view.cluster_id for view in _pd_member_lists(observation) if view.cluster_id}
    return ids.pop() if len(ids) == 1 else 0


def member_versions(observation: Observation) -> dict[str, tuple[str, str]]:
    """Return each member's self-reported kind ("real" or "emulated") and version."""
    found: dict[str, tuple[str, str]] = {}
    for view in _pd_member_lists(observation):
        for pd in view.members:
            if pd.version:
                found[pd.name] = _kind_from_git_hash(pd.git_hash), pd.version.removeprefix("v")
    stores = observation.cluster_answer(Probe.STORES, ObservedStores)
    by_address = {store.address: store for store in stores.stores} if stores else {}
    for member in observation.started.members_with_role(Role.TIKV):
        store = by_address.get(member.address)
        if store is not None:
            found[member.name] = _kind_from_git_hash(store.git_hash), store.version.removeprefix("v")
    return found


def format_server_versions(rows: Iterable[MemberRow]) -> str:
    """Summarise the server versions on one line, such as "emulated PD 8.1.0, emulated TiKV 8.1.0".

    A PD member publishes its version some time after it starts serving. Until then, its version is assumed to match
    that of the other PD members of the same kind (real or emulated).
    """
    versions: dict[tuple[str, str], set[str]] = {}
    for row in sorted(rows, key=lambda row: (row.role, row.kind)):
        versions.setdefault((row.kind, row.title), set()).add(row.version)
    by_kind = {kind_title: sorted(found - {""}) or [""] for kind_title, found in versions.items()}
    return ", ".join(f"{kind} {title} {one}".strip() for (kind, title), found in by_kind.items() for one in found)


def format_time_of_day(at: float) -> str:
    """Format a time as HH:MM:SS.mmm in UTC, to match the members' logs."""
    return f"{datetime.fromtimestamp(at, UTC):%H:%M:%S}.{int(at % 1 * 1000):03d}"


def describe_probe_response(answer: Answer | None) -> str:
    """Return a short description of a probe response."""
    if isinstance(answer, DeployedMember):
        return describe_not_running(answer) if not answer.running else "paused" if answer.paused else "running"
    if isinstance(answer, ObservedPdMembers):
        names = ", ".join(member.name for member in answer.members)
        return f"leader {answer.leader or 'unknown'}, members {names or 'unknown'}, cluster {answer.cluster_id}"
    if isinstance(answer, ObservedPdHealth):
        return ", ".join(f"{name} {'healthy' if healthy else 'not healthy'}" for name, healthy in answer.healthy)
    if isinstance(answer, ObservedStores):
        return ", ".join(
            f"{store.address} {store.state} (regions: {store.region_count}, leaders: {store.leader_count})"
            for store in answer.stores
        )
    if isinstance(answer, ObservedCount):
        regions = ", ".join(str(region) for region in answer.regions)
        return f"{answer.count}" + (f" (region{'' if len(answer.regions) == 1 else 's'} {regions})" if regions else "")
    if isinstance(answer, ObservedRegions):
        return format_count(len(answer.regions), "region") + ("" if answer.is_complete else " (list truncated)")
    if isinstance(answer, SelfReportedHealth):
        return f"{'healthy' if answer.healthy else 'unhealthy:' if answer.text else 'unhealthy'} {answer.text}".strip()
    if isinstance(answer, ObservedTimestamps):
        return f"{answer.first}, then {answer.second}"
    return "" if answer is None else _describe_replica_response(answer)


def _describe_replica_response(
    answer: ObservedDataPath | ObservedLinks | ObservedProgress | ObservedDiskSpace | ObservedPlacement,
) -> str:
    if isinstance(answer, ObservedLinks):
        wrong = [*(f"cannot reach {name}" for name in answer.cut), *(f"slow link to {name}" for name in answer.slow)]
        return ", ".join(wrong) or "can reach the other members"
    if isinstance(answer, ObservedProgress):
        return f"lagging replicas in region {answer.region_id}: {', '.join(answer.behind) or 'none'}"
    if isinstance(answer, ObservedDiskSpace | ObservedPlacement):
        return answer.text
    if not answer.reason:
        return f"succeeded in region {answer.region_id}"
    return f"{answer.step} in region {answer.region_id}: {answer.reason}"


def _kind_from_git_hash(git_hash: str) -> str:
    return "emulated" if git_hash.startswith(EMULATOR_MARK) else "real"


def _pd_member_lists(observation: Observation) -> list[ObservedPdMembers]:
    pds = observation.started.members_with_role(Role.PD)
    views = (observation.answer(Probe.PD_MEMBERS, member.name, ObservedPdMembers) for member in pds)
    return [view for view in views if view is not None]
