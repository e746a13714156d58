"""The plan of a local cluster: its topology, assigned ports and executables, stored in plan.json.

The plan holds just enough to restart the cluster with the same ports and data. Flags, configuration files and the
keeper's launch list are regenerated from it on every start.
"""

from __future__ import annotations

import json
import os
import shutil
import sys
from collections.abc import Mapping
from dataclasses import asdict, dataclass, field, replace
from pathlib import Path
from typing import Any

from drillyard.errors import ExecutableUnusable, PlanUnreadable
from drillyard.model.member import EMULATED, REAL
from drillyard.model.topology import (
    LOOPBACK,
    Config,
    Member,
    Role,
    ServerPaths,
    Topology,
    render_config,
)
from drillyard.runtimes import data_dirs, store_settings
from drillyard.runtimes.containers import REAL_PD_GRACE_S
from drillyard.runtimes.local.sockets import relay_socket
from drillyard.runtimes.local.spawn import RELAY_MODULE, SECRET_FILE
from drillyard.runtimes.plan_files import decode_topology, encode_topology, read_plan, write_private
from drillyard.runtimes.registry import LOCAL
from drillyard.system import ports

FILE = LOCAL.plan_file
PLAN_FORMAT = 1
SECRET_BYTES = 32
GRACE_S = {Role.TIKV: 10.0, Role.PD: 20.0}  # real PD uses REAL_PD_GRACE_S instead
STOP_ORDER = {Role.TIKV: 0, Role.PD: 1}  # stores are stopped before PD


@dataclass(frozen=True, slots=True)
class Executable:
    """The server program for one role. An empty `argv` selects the emulator, run with the current interpreter."""

    kind: str = EMULATED
    argv: tuple[str, ...] = ()

    @classmethod
    def real(cls, binary: str | Path) -> Executable:
        """Locate a real server by path or on PATH. Raises ExecutableUnusable if it is missing or not executable."""
        found = shutil.which(str(binary))
        if found is None:
            why = "is not executable" if Path(binary).is_file() else "does not exist"
            raise ExecutableUnusable(f"{binary} {why}", "give the path to a pd-server or tikv-server executable")
        return cls(REAL, (str(Path(found).absolute()),))

    def command(self, role: Role) -> tuple[str, ...]:
        if self.argv:
            return self.argv
        return (sys.executable, "-P", "-m", f"drillyard.emulator.{role.value}.server")

    def check(self) -> None:
        if self.argv and not os.access(self.argv[0], os.X_OK):
            raise ExecutableUnusable(f"{self.argv[0]} cannot be run", "restore the file, or specify another executable")


@dataclass(frozen=True, slots=True)
class Executables:
    pd: Executable = Executable()
    tikv: Executable = Executable()
    has_relays: bool = False  # run each real server behind a relay, for network faults and slow disks
    hides_host: bool = False  # see `UpRequest.hides_host`

    def is_relayed(self, role: Role) -> bool:
        return self.has_relays and self.for_role(role).kind == REAL

    def for_role(self, role: Role) -> Executable:
        return self.pd if role is Role.PD else self.tikv


@dataclass(frozen=True, slots=True)
class Plan:
    name: str
    directory: Path
    asked: Topology  # as requested, before port assignment; used to recognise a repeated request
    topology: Topology  # with all ports assigned
    executables: Executables
    data_dirs: Mapping[str, str] = field(default_factory=dict)  # member -> directory name, if not the default

    @property
    def reserved_ports(self) -> dict[int, str]:
        return ports.assigned_ports(self.topology)

    def data_dir(self, member: str) -> Path:
        return self.directory / "data" / self.data_dirs.get(member, member)

    def with_data_dir(self, member: str, name: str) -> Plan:
        wanted = {**self.data_dirs, member: name}
        return replace(self, data_dirs={one: its for one, its in wanted.items() if its != one})

    def log_path(self, member: str) -> Path:
        return self.directory / "logs" / f"{member}.log"

    def out_path(self, member: str) -> Path:
        return self.directory / "logs" / f"{member}.out"

    def config_path(self, member: str) -> Path:
        return self.directory / "config" / f"{member}.toml"

    def is_real_store(self, member: Member) -> bool:
        return member.role is Role.TIKV and self.executables.tikv.kind == REAL

    def config_of(self, member: Member) -> Config:
        """Return the settings for the member's configuration file."""
        ours = store_settings.SMALL_MACHINE if self.is_real_store(member) else {}
        return {**ours, **self.topology.config_of(member)}

    def grace_s(self, member: Member) -> float:
        """Return the member's grace period between SIGTERM and SIGKILL, in seconds."""
        if member.role is Role.PD and self.executables.pd.kind == REAL:
            return REAL_PD_GRACE_S
        return GRACE_S[member.role] + store_settings.leader_transfer_timeout_s(member.config)

    def argv(self, member: Member) -> tuple[str, ...]:
        paths = (self.data_dir(member.name), self.config_path(member.name), self.log_path(member.name))
        files = ServerPaths(*(str(path) for path in paths))
        if self.executables.is_relayed(member.role):
            member = replace(member, listen=_backend_host(member.host))
        return (*self.executables.for_role(member.role).command(member.role), *self.topology.flags_of(member, files))

    def _relay_argv(self, member: Member) -> tuple[str, ...]:
        """Return the command prefix that runs the server behind a relay, or () if it has no relay."""
        if not self.executables.is_relayed(member.role):
            return ()
        control, numbers = relay_socket(self.directory, member.name), ",".join(map(str, member.ports.values()))
        program = (sys.executable, "-P", "-m", RELAY_MODULE)
        return (*program, str(control), member.host, _backend_host(member.host), numbers)

    def write_member_files(self) -> None:
        """Create the members' directories and control secret, and regenerate their configuration files."""
        for part in ("data", "logs", "config", "evidence"):
            (self.directory / part).mkdir(mode=0o700, parents=True, exist_ok=True)
        if not (self.directory / SECRET_FILE).exists():  # keep the secret that running members have already read
            write_private(self.directory / SECRET_FILE, os.urandom(SECRET_BYTES).hex())
        for member in self.topology.members:
            write_private(self.config_path(member.name), render_config(self.config_of(member)))

    def write_files(self, socket: Path, guard: str) -> None:
        """Write the members' files and the keeper's launch.json."""
        self.write_member_files()
        members = [
            {
                "name": member.name,
                "argv": (*self._relay_argv(member), *self.argv(member)),
                "out": str(self.out_path(member.name)),
                "rank": STOP_ORDER[member.role],
                "grace_s": self.grace_s(member),
            }
            for member in self.topology.members
        ]
        launch = {"socket": str(socket), "guard": guard, "members": members}
        write_private(self.directory / "launch.json", json.dumps(launch, indent=1))


def _backend_host(host: str) -> str:
    """Return the loopback address for a server whose relay listens on `host`.

    The address differs from `host`, so that the server and the relay can use the same ports. Only Linux has several
    IPv4 loopback addresses by default, so other systems use ::1.
    """
    others = ("127.0.0.2" if sys.platform == "linux" else "::1", LOOPBACK)
    return next(other for other in others if other != host)


def save(plan: Plan) -> None:
    plan.directory.mkdir(mode=0o700, parents=True, exist_ok=True)
    content = {
        "format": PLAN_FORMAT,
        "name": plan.name,
        "asked": encode_topology(plan.asked),
        "topology": encode_topology(plan.topology),
        "executables": asdict(plan.executables),
        **({"data_dirs": dict(plan.data_dirs)} if plan.data_dirs else {}),
    }
    write_private(plan.directory / FILE, json.dumps(content, indent=1) + "\n")


def load(directory: Path) -> Plan | None:
    """Load the plan, or return None if there is none. Raises PlanUnreadable if it is corrupt."""
    return read_plan(directory / FILE, PLAN_FORMAT, lambda content: _parse_plan(directory, content))


def longest_stop_s(directory: Path) -> float:
    """Return the sum of the store and PD grace periods, using defaults if the plan is corrupt or missing."""
    try:
        plan = load(directory)
    except PlanUnreadable:
        plan = None
    if plan is None:
        return GRACE_S[Role.TIKV] + REAL_PD_GRACE_S
    return sum(max(map(plan.grace_s, plan.topology.of_role(role)), default=0.0) for role in Role)


def _parse_plan(directory: Path, content: dict[str, Any]) -> Plan:
    asked, topology = decode_topology(content["asked"]), decode_topology(content["topology"])
    pd, tikv = (_parse_executable(content["executables"][role]) for role in ("pd", "tikv"))
    if not topology.is_settled:
        raise ValueError("a port is missing")
    has_relays, hides_host = (bool(content["executables"].get(key)) for key in ("has_relays", "hides_host"))
    executables = Executables(pd, tikv, has_relays, hides_host)
    names = content.get("data_dirs", {})
    if not all(data_dirs.is_data_dir_name(member, name) for member, name in names.items()):
        raise ValueError("a data directory name does not match its member")
    return Plan(directory.name, directory, asked, topology, executables, names)


def _parse_executable(content: dict[str, Any]) -> Executable:
    return Executable(str(content["kind"]), tuple(str(part) for part in content["argv"]))
