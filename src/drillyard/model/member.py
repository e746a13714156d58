"""One record for a member: what it is, where it listens, the state of its process, and how that ended last.

The runtime makes it; an observation takes it in as the answer about the member's process; the judge, reports and
evidence read it. Pure values.
"""

from __future__ import annotations

import signal as signals
from collections.abc import Mapping
from dataclasses import dataclass, field
from enum import StrEnum
from pathlib import Path

from drillyard.model.topology import Role

EMULATED, REAL = "emulated", "real"  # the kinds of servers


class Ability(StrEnum):
    """What can be done to a member besides starting, stopping and pausing it. Code asks for these, never for the name
    of a runtime. A value completes "the member cannot …"."""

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


class EndedBy(StrEnum):
    """The cause of the end of a member's run, as far as its runtime knows. The first five are commands of drillyard."""

    STOP = "stop"
    RESTART = "restart"
    KILL = "kill"
    DOWN = "down"
    OWNER_GONE = "owner gone"  # the program that the deployment belonged to
    DOCKER = "docker"  # a signal that somebody else sent through Docker
    KEEPER_LOST = "keeper lost"
    REMOVED = "removed"  # its container
    NOT_STARTED = "not started"  # it could not be
    UNSCHEDULABLE = "unschedulable"  # its pod fits no node
    UNBOUND = "unbound"  # its pod's claim has no volume
    NO_IMAGE = "no image"
    UNREACHED = "unreached"  # an attached member takes no connection; `Exit.error` says how that shows
    UNKNOWN = ""  # itself, or somebody whom the runtime does not see

    @classmethod
    def _missing_(cls, value: object) -> EndedBy:
        """For a journal of a later version, or a damaged one."""
        return cls.UNKNOWN


@dataclass(frozen=True, slots=True)
class Exit:
    """How one run of a member ended. Code and signal are both None when nobody was left to see it."""

    code: int | None
    signal: int | None
    asked: bool
    at: float  # seconds since the epoch
    note: str = ""  # for people: what else is known
    is_oom: bool = False  # the kernel ended it because it used more memory than it may
    by: EndedBy = EndedBy.UNKNOWN
    is_forced: bool = False  # it was asked to stop, did not within its grace, and was killed
    error: str = ""  # what the system or the daemon says of a run that did not come to be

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
        """In a few words, such as "SIGKILL" or "exit code 1"."""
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
    """The files of a member that is a process of this machine."""

    data_dir: Path
    log_path: Path
    out_path: Path  # what it wrote to stdout and stderr


@dataclass(frozen=True, slots=True)
class MemberContainer:
    """The container that a member is."""

    name: str
    id: str
    image: str
    health: str = ""  # by the image's or the file's health check: "starting", "healthy", "unhealthy"
    probe_output: str = ""  # what the latest health check said
    run: str = ""  # distinguishes this run of it from the next


@dataclass(frozen=True, slots=True)
class DeployedMember:
    name: str
    role: Role
    kind: str = EMULATED
    pid: int | None = None  # None unless it runs
    running: bool = True
    paused: bool = False
    exit: Exit | None = None  # the latest exit since the deployment started; stays when the member was started again
    starts: int = 1  # how many times it was started since the deployment started
    started_at: float | None = None
    addresses: Mapping[str, str] = field(default_factory=dict)  # "client", "peer", "status" -> host:port
    argv: tuple[str, ...] = ()
    files: MemberFiles | None = None
    container: MemberContainer | None = None
    restarts: int = 0  # how many of its starts were its restart policy's
    identity: str = ""  # of its process of this machine: distinguishes it from a later one with the same pid
    is_waiting: bool = False  # not started yet, on purpose: PD does not grant timestamps
    is_exit_ignored: bool = False  # a known race at the start: its latest exit counts no more
    abilities: frozenset[Ability] = frozenset()
    is_attached: bool = False  # somebody else manages it; without a container not even its log is known
    pending: str = ""  # why it does not run yet, though it counts as running: its runtime is starting it
    is_in_crash_loop: bool = False  # it is down, and its runtime delays the next start

    @property
    def address(self) -> str:
        """Where clients and the other members find it."""
        return self.addresses.get("client", "")

    @property
    def status_address(self) -> str:
        return self.addresses.get("status", "")

    @property
    def is_held_back(self) -> bool:
        """Whether it was not started yet."""
        return not self.running and self.exit is None

    @property
    def is_down(self) -> bool:
        return not self.running and self.exit is not None

    @property
    def ended_at(self) -> float:
        """Its latest end that counts, also when it runs again; 0 when there is none."""
        return self.exit.at if self.exit is not None and not self.is_exit_ignored else 0.0

    @property
    def began_at(self) -> float:
        """When its present or latest run began; 0 when that is not known."""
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
        assert self.files is not None, f"{self.name} is a container and has no files here"
        return self.files
