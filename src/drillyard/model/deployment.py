"""The data types that runtimes return: deployments, member events, log tails and stop reports.

Callers check `Deployment.abilities` before attempting an operation on a member. Every member exit is recorded as an
`Exit`, which distinguishes requested stops from crashes.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from enum import Enum, StrEnum
from pathlib import Path

from drillyard import compat
from drillyard.errors import NoSuchMember
from drillyard.model.member import DeployedMember, Exit
from drillyard.model.topology import Role, Topology

DEFAULT_NAME = "default"
BELONGS_TO_TIDB = "the cluster belongs to TiDB"
TIDB_UNKNOWN = "PD's etcd did not answer, so the cluster may belong to TiDB"
HAS_TXN_DATA = "the cluster holds transactional data"
TXN_DATA_UNKNOWN = "not every region could be read, so the cluster may hold transactional data"


def format_name_option(name: str) -> str:
    """Return " --name NAME" for use in a suggested command, or "" for the default cluster."""
    return "" if name == DEFAULT_NAME else f" --name {name}"


def removal_command(name: str) -> str:
    """Return the command that stops the cluster and deletes its data, in backticks."""
    return f"`drillyard down --delete-data{format_name_option(name)}`"


class Operation(StrEnum):
    """A lifecycle operation that a runtime performs on one member."""

    START = "start"
    STOP = "stop"  # graceful: SIGTERM, followed by a grace period
    RESTART = "restart"
    KILL = "kill"
    PAUSE = "pause"
    RESUME = "resume"


class TidbPresence(Enum):
    """Whether TiDB stores its data in an attached cluster. This is not checked for clusters that Drillyard starts."""

    ABSENT = "absent"
    PRESENT = "present"
    UNKNOWN = "unknown"  # PD's etcd did not respond


class RuntimeEventKind(Enum):
    STARTED = "started"
    STOPPING = "stopping"  # a stop, kill or restart was requested; recorded before it takes effect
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
    is_replay: bool = False  # True if the event reports the member's state when watching began, not a new change


@dataclass(frozen=True, slots=True)
class ContainerNetwork:
    """A cluster's container network, as seen from this machine."""

    name: str
    hosts: Mapping[str, str] = field(default_factory=dict)  # running member's name -> container address
    published: Mapping[str, str] = field(default_factory=dict)  # container host:port -> local host:port
    project: str = ""  # the Compose project that owns the network
    is_forwarded: bool = False  # True if `hosts` are loopback addresses that work only during port forwarding


@dataclass(frozen=True, slots=True)
class LogTail:
    """The last lines of a log. `where` is the path or command that gives the full log."""

    where: str
    lines: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class TiFlashStore:
    """A TiFlash store, as reported by PD. TiFlash replicas are Raft learners, so they never count towards a quorum."""

    name: str
    address: str
    state: str  # the store state that PD reports
    version: str = ""

    @property
    def store_id(self) -> int:
        return int(self.name.rpartition("-")[2])


@dataclass(frozen=True, slots=True)
class Deployment:
    name: str
    runtime: str
    abilities: frozenset[Operation]  # the member operations that the runtime supports
    directory: Path
    topology: Topology  # with all ports assigned
    members: tuple[DeployedMember, ...]
    keeper_pid: int | None  # PID of the cluster's supervisor process, or None if it is not running
    started_at: float | None
    is_stopping: bool = False  # a shutdown is in progress, even if the command that requested it has exited
    network: ContainerNetwork | None = None  # None if the members run directly on this machine
    release: str | None = None  # the keeper's Drillyard release; empty if unknown, None if there is no keeper
    is_adopted: bool = False  # the cluster was started by another tool
    can_start_members: bool = True  # False if members can only be started together, by starting the whole cluster
    may_write: bool = True  # the user allows writing keys; see also `may_probe_writes`
    may_act: bool = True  # the user allows changes other than writing keys
    is_foreign: bool = False  # a different cluster responds at a PD address, so all changes are forbidden
    poll_s: float = 0.0  # minimum interval between observations
    tiflash: tuple[TiFlashStore, ...] = ()
    tidb: TidbPresence = TidbPresence.ABSENT
    # Whether the cluster holds transactional data on API version 1, or None if unknown. This is checked only for an
    # attached cluster without TiDB, and only if writes are allowed.
    has_txn_data: bool | None = False
    address_map: Mapping[str, str] = field(default_factory=dict)  # advertised address or host -> reachable one

    @property
    def is_transactional(self) -> bool:
        return self.tidb is TidbPresence.PRESENT or bool(self.has_txn_data)

    @property
    def may_probe_writes(self) -> bool:
        """True if raw write probes are allowed. They write to any region, so transactional data rules them out."""
        return self.may_write and self.tidb is TidbPresence.ABSENT and self.has_txn_data is False

    @property
    def why_no_write_probes(self) -> str:
        """The reason why nothing is written despite the user's permission to write, otherwise empty."""
        if not self.may_write or self.may_probe_writes or self.is_transactional:
            return ""
        return TXN_DATA_UNKNOWN if self.tidb is TidbPresence.ABSENT else TIDB_UNKNOWN

    @property
    def is_attached(self) -> bool:
        return any(member.is_attached for member in self.members)

    @property
    def is_up(self) -> bool:
        """True if at least one member is running and no shutdown is in progress."""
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

    def members_with_role(self, role: Role) -> tuple[DeployedMember, ...]:
        return tuple(member for member in self.members if member.role is role)


@dataclass(frozen=True, slots=True)
class StopReport:
    """The result of stopping a cluster. After a clean shutdown, all `left_*` fields are empty."""

    name: str
    stopped: tuple[str, ...]  # members that were running before the shutdown
    killed: tuple[str, ...]  # members that had to be killed after the grace period
    left_pids: tuple[int, ...] = ()
    left_ports: Mapping[int, str] = field(default_factory=dict)  # port -> the process that is still using it
    left_paths: tuple[Path, ...] = ()  # sockets and data that should have been deleted
    left_objects: tuple[str, ...] = ()  # "container …", "network …", "volume …"
    data_deleted: bool = False
    kept: tuple[Path | str, ...] = ()  # paths and volume names of the data, logs and evidence that were kept
    checked_pids: tuple[int, ...] = ()  # the processes that were checked after the shutdown
    checked_ports: tuple[int, ...] = ()
    checked_containers: tuple[str, ...] = ()

    @property
    def is_clean(self) -> bool:
        return not (self.left_pids or self.left_ports or self.left_paths or self.left_objects)


compat.add_old_names(globals())
