"""A deployment as its runtime reports it, and the other records of a runtime. Pure values.

Rules: a deployment says what can be done to its members (`abilities`), and is asked before anything is tried. Every end
of a member is an `Exit` that says whether it was asked for.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from enum import Enum, StrEnum
from pathlib import Path

from drillyard.errors import NoSuchMember
from drillyard.model.member import DeployedMember, Exit
from drillyard.model.topology import Role, Topology

DEFAULT_NAME = "default"
BELONGS_TO_TIDB = "the cluster belongs to TiDB"
TIDB_UNKNOWN = "PD's etcd did not answer, so the cluster may belong to TiDB"


def name_option(name: str) -> str:
    """The option by which a command means this deployment."""
    return "" if name == DEFAULT_NAME else f" --name {name}"


def removal_of(name: str) -> str:
    """The command that removes the deployment with its data."""
    return f"`drillyard down --delete-data{name_option(name)}`"


class Operation(StrEnum):
    """An operation of a runtime on one member."""

    START = "start"
    STOP = "stop"  # in good order: SIGTERM, and time to end
    RESTART = "restart"
    KILL = "kill"
    PAUSE = "pause"
    RESUME = "resume"


class TidbPresence(Enum):
    """Whether an attached cluster belongs to TiDB. The clusters that Drillyard starts are not checked."""

    ABSENT = "absent"
    PRESENT = "present"
    UNKNOWN = "unknown"  # PD's etcd did not answer


class RuntimeEventKind(Enum):
    STARTED = "started"
    STOPPING = "stopping"  # a stop, kill or restart was asked for; written down before it is carried out
    EXITED = "exited"
    PAUSED = "paused"
    RESUMED = "resumed"


@dataclass(frozen=True, slots=True)
class MemberEvent:
    deployment: str
    member: str
    kind: RuntimeEventKind
    at: float
    pid: int | None = None
    exit: Exit | None = None
    is_replay: bool = False  # reports the state at the moment the watch began, not something that happened since


@dataclass(frozen=True, slots=True)
class Network:
    """The network that members which are containers live in, as it is to this machine."""

    name: str
    hosts: Mapping[str, str] = field(default_factory=dict)  # a running member's name -> its address in the network
    published: Mapping[str, str] = field(default_factory=dict)  # host:port in the network -> host:port here
    project: str = ""  # the Compose project that it belongs to
    is_forwarded: bool = False  # `hosts` are of loopback, and answer while the runtime forwards them


@dataclass(frozen=True, slots=True)
class LogTail:
    """The last lines of one log, and where a person finds it: a path, or a command."""

    where: str
    lines: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class TiFlashStore:
    """A store with columnar copies of regions. They are learners, so it is in no quorum. Only PD is asked about it."""

    name: str
    address: str
    state: str  # in PD's words
    version: str = ""


@dataclass(frozen=True, slots=True)
class Deployment:
    name: str
    runtime: str
    abilities: frozenset[Operation]  # what can be done to its members
    directory: Path
    topology: Topology  # settled: every port is known
    members: tuple[DeployedMember, ...]
    keeper_pid: int | None  # None: no keeper, so nothing of it runs
    started_at: float | None
    is_stopping: bool = False  # a stop is on its way, whether or not its command still waits for it
    network: Network | None = None  # None: the members listen on this machine itself
    release: str | None = None  # of its keeper; empty when that does not say, None without a keeper
    is_adopted: bool = False  # another program started it
    can_start_members: bool = True  # False: only a start of the whole deployment starts a member
    may_write: bool = True  # the user allows writing keys; see also `may_probe_writes`
    may_act: bool = True  # change anything else
    is_foreign: bool = False  # another cluster answers at an address of its PD, so neither is allowed
    poll_s: float = 0.0  # the least time between two observations that are repeated
    tiflash: tuple[TiFlashStore, ...] = ()
    tidb: TidbPresence = TidbPresence.ABSENT

    @property
    def may_probe_writes(self) -> bool:
        """Write probes go to any region, so they would touch TiDB's tables with either API version."""
        return self.may_write and self.tidb is TidbPresence.ABSENT

    @property
    def why_no_write_probes(self) -> str:
        """Why writes are not probed although the user allows them. Empty otherwise."""
        if not self.may_write or self.may_probe_writes:
            return ""
        return BELONGS_TO_TIDB if self.tidb is TidbPresence.PRESENT else TIDB_UNKNOWN

    @property
    def is_attached(self) -> bool:
        return any(member.is_attached for member in self.members)

    @property
    def is_up(self) -> bool:
        """Whether any member runs and is to go on running. If not, a start starts every member."""
        return not self.is_stopping and any(member.running for member in self.members)

    @property
    def evidence_dir(self) -> Path:
        return self.directory / "evidence"

    @property
    def pd_endpoints(self) -> tuple[str, ...]:
        return self.topology.pd_endpoints

    def member(self, name: str) -> DeployedMember:
        for member in self.members:
            if member.name == name:
                return member
        raise NoSuchMember(self.name, name, tuple(m.name for m in self.members))

    def of_role(self, role: Role) -> tuple[DeployedMember, ...]:
        return tuple(member for member in self.members if member.role is role)


@dataclass(frozen=True, slots=True)
class StopReport:
    """The result of `stop`, and the proof that nothing is left: every `left_*` is empty when it is proven."""

    name: str
    stopped: tuple[str, ...]  # members that ran and now do not
    killed: tuple[str, ...]  # those of them that did not stop within their grace and were killed
    left_pids: tuple[int, ...] = ()
    left_ports: Mapping[int, str] = field(default_factory=dict)  # port -> who has it now
    left_paths: tuple[Path, ...] = ()  # sockets, and data whose removal was asked for
    left_objects: tuple[str, ...] = ()  # "container …", "network …", "volume …"
    data_deleted: bool = False
    kept: tuple[Path | str, ...] = ()  # what stays on purpose: data, logs, evidence; a volume by its name
    checked_pids: tuple[int, ...] = ()  # every process of the deployment that was checked
    checked_ports: tuple[int, ...] = ()
    checked_containers: tuple[str, ...] = ()

    @property
    def is_clean(self) -> bool:
        return not (self.left_pids or self.left_ports or self.left_paths or self.left_objects)
