"""Data types that describe a cluster member: its role, addresses, process state and last exit.

Runtimes create these records. Health checks, reports and evidence bundles read them.
"""

from __future__ import annotations

import signal as signals
from collections.abc import Mapping
from dataclasses import dataclass, field
from enum import StrEnum
from pathlib import Path

from drillyard.model.topology import Role

EMULATED, REAL = "emulated", "real"  # values of `DeployedMember.kind`


class Ability(StrEnum):
    """An optional capability of a member, beyond being started, stopped and paused.

    Code checks for capabilities instead of checking the runtime's name. Each value completes the error message "the
    member cannot …".
    """

    STUTTER = "be stopped many times a second"
    LINK_RULES = "have its links cut or slowed"
    SPACE_LIMIT = "have its disk space limited"
    SYNC_DELAY = "have its disk slowed"
    REPLACE = "have its data moved aside"
    DATA_DIR = "have its data directory changed"
    CONFIG_FILE = "have its configuration file changed"
    HOST = "have files and processes added to its host"
    CLOCK = "have its clock shifted"
    PORT_RULES = "have one of its ports blocked"
    SLOW_START = "have its start slowed"


class EndedBy(StrEnum):
    """Why a member exited, as far as its runtime knows. The first five values are exits that Drillyard requested."""

    STOP = "stop"
    RESTART = "restart"
    KILL = "kill"
    DOWN = "down"
    OWNER_GONE = "owner gone"  # the process that owned the cluster exited
    DOCKER = "docker"  # another program sent a signal through Docker
    KEEPER_LOST = "keeper lost"
    REMOVED = "removed"  # the container was removed
    NOT_STARTED = "not started"  # the member failed to start
    UNSCHEDULABLE = "unschedulable"  # no node can run the pod
    UNBOUND = "unbound"  # the pod's PersistentVolumeClaim is unbound
    REJECTED = "rejected"  # a quota or an admission policy forbids the pod
    NO_IMAGE = "no image"
    UNREACHED = "unreached"  # an attached member accepts no connections; see `Exit.error`
    UNKNOWN = ""  # the member exited by itself or was killed externally

    @classmethod
    def _missing_(cls, value: object) -> EndedBy:
        """Map an unrecognised value to UNKNOWN. It may come from a newer release or from a corrupt journal file."""
        return cls.UNKNOWN


@dataclass(frozen=True, slots=True)
class Exit:
    """How a member exited. `code` and `signal` are both None if no supervisor was running to collect the status."""

    code: int | None
    signal: int | None
    asked: bool
    at: float  # seconds since the epoch
    note: str = ""  # additional human-readable detail
    is_oom: bool = False  # the kernel's OOM killer terminated the member
    by: EndedBy = EndedBy.UNKNOWN
    is_forced: bool = False  # the member was killed because it did not stop within the grace period
    error: str = ""  # the error from the OS or container daemon if the member failed to start

    @property
    def signal_name(self) -> str:
        if self.signal is None:
            return ""
        try:
            return signals.Signals(self.signal).name
        except ValueError:
            return f"signal {self.signal}"

    @property
    def text(self) -> str:
        """A short description, such as "SIGKILL" or "exit code 1"."""
        return self.signal_name or ("exit code unknown" if self.code is None else f"exit code {self.code}")

    def __str__(self) -> str:
        parts = (
            self.text,
            "requested" if self.asked else "unexpected",
            "out of memory" if self.is_oom else "",
            self.note,
        )
        return ", ".join(part for part in parts if part)


@dataclass(frozen=True, slots=True)
class MemberFiles:
    """The file paths of a member that runs as a local process."""

    data_dir: Path
    log_path: Path
    out_path: Path  # captured stdout and stderr


@dataclass(frozen=True, slots=True)
class MemberContainer:
    """The container in which a member runs."""

    name: str
    id: str
    image: str
    health: str = ""  # container health status: "starting", "healthy" or "unhealthy"
    probe_output: str = ""  # output of the container's latest health check
    run: str = ""  # changes each time the container starts


@dataclass(frozen=True, slots=True)
class DeployedMember:
    name: str
    role: Role
    kind: str = EMULATED
    pid: int | None = None  # None if the member is not running
    running: bool = True
    paused: bool = False
    exit: Exit | None = None  # the latest exit since the cluster started; kept after the member restarts
    starts: int = 1  # number of starts since the cluster started
    started_at: float | None = None
    addresses: Mapping[str, str] = field(default_factory=dict)  # "client", "peer", "status" -> host:port
    argv: tuple[str, ...] = ()
    files: MemberFiles | None = None
    container: MemberContainer | None = None
    restarts: int = 0  # number of automatic restarts by the restart policy
    identity: str = ""  # distinguishes the local process from a later process that reuses its PID
    is_waiting: bool = False  # the start is deferred until PD serves timestamps
    is_exit_ignored: bool = False  # the latest exit was caused by a known startup race and is not a failure
    abilities: frozenset[Ability] = frozenset()
    is_attached: bool = False  # managed externally
    pending: str = ""  # why the runtime is still starting the member; `running` is already True at this stage
    is_in_crash_loop: bool = False  # the member is down, and the runtime is backing off before restarting it
    unreachable: tuple[str, ...] = ()  # addresses that this machine cannot reach, although PD reports the member alive
    recovered_at: float = 0.0  # when an attached member was last seen to come back, or 0 if it never was
    deploy_path: str = ""  # the directory of an attached member's program, if PD reports it

    @property
    def address(self) -> str:
        """The address that clients and other members connect to."""
        return self.addresses.get("client", "")

    @property
    def status_address(self) -> str:
        return self.addresses.get("status", "")

    @property
    def serves_its_log(self) -> bool:
        """True if the only way to read the member's log is to ask the member."""
        return self.is_attached and self.container is None

    @property
    def is_held_back(self) -> bool:
        """True if the member has never been started."""
        return not self.running and self.exit is None

    @property
    def is_down(self) -> bool:
        return not self.running and self.exit is not None

    @property
    def ended_at(self) -> float:
        """The time of the member's latest exit, even if the member has since restarted.

        The value is 0 if the member has never exited or `is_exit_ignored` is set.
        """
        return self.exit.at if self.exit is not None and not self.is_exit_ignored else 0.0

    @property
    def began_at(self) -> float:
        """The time of the latest start, or 0 if unknown."""
        return self.started_at or 0.0

    @property
    def data_dir(self) -> Path:
        return self._files.data_dir

    @property
    def log_path(self) -> Path:
        return self._files.log_path

    @property
    def out_path(self) -> Path:
        return self._files.out_path

    @property
    def _files(self) -> MemberFiles:
        assert self.files is not None, f"{self.name} runs in a container and has no local files"
        return self.files
