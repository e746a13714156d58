"""The plan of a Compose cluster: its project name, topology and Compose variables, stored in compose.json.

The plan holds just enough to restart the cluster with the same ports, images and data. The Compose file is
regenerated from it on every start.

An adopted project was started outside Drillyard. Its topology is inferred from the containers' command lines, and its
Compose file is left alone. Drillyard can operate it and take it down, but cannot recreate it.
"""

from __future__ import annotations

import json
import os
import re
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import TYPE_CHECKING, Any

from drillyard.errors import Misuse, PlanDiffers, PortTaken, StartRefused
from drillyard.inputs.limits import BadInput
from drillyard.inputs.quantities import parse_bytes
from drillyard.model.topology import LOOPBACK, Member, Purpose, Role, Topology
from drillyard.runtimes.compose import compose_file
from drillyard.runtimes.containers import PORTS
from drillyard.runtimes.contract import ContainerImages
from drillyard.runtimes.plan_files import decode_topology, encode_topology, read_plan, write_private
from drillyard.runtimes.registry import COMPOSE
from drillyard.system import ports

if TYPE_CHECKING:
    from drillyard.runtimes.compose.docker import Container

FILE = COMPOSE.plan_file
COMPOSE_FILE = "docker-compose.yaml"
FORMAT = 1
_SERVER = re.compile(r"(?:^|[/.])(pd|tikv)[-.]server$")  # matches the official binaries and the emulator modules

PublishedPorts = Mapping[tuple[str, Purpose], int]


@dataclass(frozen=True, slots=True)
class ComposePlan:
    name: str
    directory: Path
    project: str
    asked: Topology  # the requested topology; its ports are host ports
    published: PublishedPorts = field(default_factory=dict)
    variables: Mapping[str, str] = field(default_factory=dict)  # Compose variables for images and limits
    adopted: bool = False
    services: Mapping[str, str] = field(default_factory=dict)  # member name -> service name, if they differ

    @property
    def topology(self) -> Topology:
        """The topology inside the container network, with all ports assigned."""
        return self.asked if self.adopted else compose_file.container_topology(self.asked)

    @property
    def file(self) -> Path:
        return self.directory / COMPOSE_FILE

    @property
    def reserved_ports(self) -> dict[int, str]:
        """A mapping from each published port to its member."""
        return {port: name for (name, _), port in self.published.items()}

    @property
    def environment(self) -> dict[str, str]:
        """Values for all Compose variables, so that the caller's environment cannot override the plan."""
        ports = {
            variable: str(port)
            for (name, purpose), port in self.published.items()
            if (variable := compose_file.port_variable(self.asked, name, purpose))
        }
        return {**compose_file.default_variables(self.asked), **self.variables, **ports}

    @property
    def store_memory(self) -> int:
        """A store's memory limit in bytes, or 0 if it has none."""
        try:
            return parse_bytes(self.environment[compose_file.TIKV_MEMORY])
        except BadInput:  # Compose decides whether the value is valid, and reports it if not
            return compose_file.DEFAULT_STORE_MEMORY

    def service_of(self, member: str) -> str:
        return self.services.get(member, member)

    @property
    def members_by_service(self) -> dict[str, str]:
        return {self.service_of(member.name): member.name for member in self.asked.members}

    def volume_of(self, member: str) -> str:
        return f"{self.project}_{member}-data"

    def image_of(self, role: Role) -> str:
        return self.environment[compose_file.IMAGE_VARIABLES[role]]

    def write_file(self) -> None:
        """Write the Compose file, and an `.env` file for users who run `docker compose` by hand."""
        members = tuple(
            replace(m, ports={purpose: port for (name, purpose), port in self.published.items() if name == m.name})
            for m in self.asked.members
        )
        write_private(
            self.file, compose_file.render(replace(self.asked, members=members), store_memory=self.store_memory)
        )
        lines = (f"{variable}={value}" for variable, value in sorted(self.environment.items()))
        write_private(self.directory / ".env", "\n".join(lines) + "\n")


def save(plan: ComposePlan) -> None:
    plan.directory.mkdir(mode=0o700, parents=True, exist_ok=True)
    content = {
        "format": FORMAT,
        "name": plan.name,
        "project": plan.project,
        "asked": encode_topology(plan.asked),
        "published": [[name, purpose.value, port] for (name, purpose), port in plan.published.items()],
        "variables": dict(plan.variables),
        "adopted": plan.adopted,
        "services": dict(plan.services),
    }
    write_private(plan.directory / FILE, json.dumps(content, indent=1) + "\n")


def load(directory: Path) -> ComposePlan | None:
    """Load the plan, or return None if there is none. Raises PlanUnreadable if it is corrupt."""
    return read_plan(directory / FILE, FORMAT, lambda content: _parse_plan(directory, content))


def _parse_plan(directory: Path, content: dict[str, Any]) -> ComposePlan:
    return ComposePlan(
        name=directory.name,
        directory=directory,
        project=str(content["project"]),
        asked=decode_topology(content["asked"]),
        published={(str(name), Purpose(purpose)): int(port) for name, purpose, port in content["published"]},
        variables={str(key): str(value) for key, value in content["variables"].items()},
        adopted=bool(content["adopted"]),
        services={str(key): str(value) for key, value in content["services"].items()},
    )


# ---- Building a plan from a request or from an existing project ----


def resolve_variables(before: ComposePlan | None, images: ContainerImages) -> dict[str, str]:
    """Return the Compose variables. Requested images override the environment, which overrides the stored plan."""
    remembered = dict(before.variables) if before else {}
    wanted = {name: value for name in compose_file.DEFAULTS if (value := os.environ.get(name))}
    asked = {compose_file.PD_IMAGE: images.pd, compose_file.TIKV_IMAGE: images.tikv}
    return remembered | wanted | {variable: image for variable, image in asked.items() if image is not None}


def with_env_ports(asked: Topology) -> Topology:
    """Apply port variables such as PD_PORT from the environment, as plain `docker compose` would."""
    members = {member.name: member for member in asked.members}
    for (role, purpose), name in compose_file.PORT_VARIABLES.items():
        variable = name if os.environ.get(name) else compose_file.PORT_ALIASES[name]
        text = os.environ.get(variable)
        first = next(iter(asked.of_role(role)), None)
        if not text or first is None:
            continue
        if not (text.isascii() and text.isdecimal()):
            raise Misuse(f"{variable}={text!r} is not a valid port", "give a number from 1 to 65535")
        members[first.name] = replace(members[first.name], ports={**members[first.name].ports, purpose: int(text)})
    return replace(asked, members=tuple(members.values()))


def choose_ports(asked: Topology, reserved: Mapping[int, str], kept: PublishedPorts) -> PublishedPorts:
    """Choose a host port for each published port.

    The order of preference is the requested port, the previously used port, and then any free port.
    """
    chosen: dict[tuple[str, Purpose], int] = {}
    used = set(reserved)
    for key, port in compose_file.published_ports(asked).items():
        if port is not None:
            if port in reserved:
                raise PortTaken(port, key[0], reserved[port], ports.RESERVED_PORT_FIX)
            chosen[key] = port
            used.add(port)
    for key, port in compose_file.published_ports(asked).items():
        if port is not None:
            continue
        before = kept.get(key)
        if before is not None and before not in used:
            chosen[key] = before
        else:
            wanted, step = ports.preferred_port_and_step(asked.member(key[0]).role, key[1])
            while wanted <= ports.MAX_PORT and (wanted in used or not ports.is_free(LOOPBACK, wanted)):
                wanted += step
            if wanted > ports.MAX_PORT:
                raise StartRefused(f"no free port is left for {key[0]}", "remove an unused cluster")
            chosen[key] = wanted
        used.add(chosen[key])
    return chosen


def infer_members(
    containers: Iterable[Container],
) -> tuple[tuple[Member, ...], dict[str, str], dict[tuple[str, Purpose], int]]:
    """Identify the PD and TiKV containers by their command lines. Return the members, services and published ports."""
    members: list[Member] = []
    services: dict[str, str] = {}
    published: dict[tuple[str, Purpose], int] = {}
    for container in sorted(containers, key=lambda one: one.service):
        flags = _parse_flags(container.command)
        role = _infer_role(container.command, flags)
        if role is None:
            continue
        name = flags.get("name", container.service) if role is Role.PD else container.service
        names = {
            Purpose.CLIENT: "advertise-client-urls" if role is Role.PD else "advertise-addr",
            Purpose.PEER: "advertise-peer-urls",
            Purpose.STATUS: "advertise-status-addr",
        }
        addresses = {
            purpose: _parse_address(flags.get(names[purpose], ""), container.service, port)
            for (of, purpose), port in PORTS.items()
            if of is role
        }
        host = addresses[Purpose.CLIENT][0]
        taken = {purpose: port for purpose, (_, port) in addresses.items()}
        members.append(Member(name, role, host, taken))
        if name != container.service:
            services[name] = container.service
        published |= {(name, p): container.published[port] for p, port in taken.items() if port in container.published}
    ordered = sorted(members, key=lambda member: list(Role).index(member.role))
    return tuple(ordered), services, published


def _infer_role(command: tuple[str, ...], flags: Mapping[str, str]) -> Role | None:
    """Infer a container's role from its executable name or, if a script starts the server, from its flags.

    TiCDC and some other programs take `--pd` and `--addr`, as TiKV does. They are told apart because they give PD's
    address as a URL. Subcommands of pd-server start PD microservices, which are not members either.
    """
    for at, word in enumerate(command):
        if found := _SERVER.search(word):
            has_subcommand = any(not word.startswith("-") for word in command[at + 1 : at + 2])
            return None if has_subcommand else Role(found[1])
    if flags.keys() & {"initial-cluster", "client-urls"}:
        return Role.PD
    pd = next((flags[name] for name in ("pd", "pd-endpoints", "pd-endpoint") if name in flags), "")
    return Role.TIKV if pd and "://" not in pd else None


def _parse_flags(command: Iterable[str]) -> dict[str, str]:
    """Parse `--flag=value` and `--flag value` arguments into a dict keyed by flag name."""
    found: dict[str, str] = {}
    rest = list(command)
    while rest:
        name, equals, value = rest.pop(0).partition("=")
        if not name.startswith("-"):
            continue
        if not equals and rest and not rest[0].startswith("-"):
            value = rest.pop(0)
        found[name.lstrip("-")] = value
    return found


def _parse_address(text: str, host: str, port: int) -> tuple[str, int]:
    """Return the host and port of an advertised URL or address, falling back to `host` and `port`."""
    last = text.split(",")[0].rpartition("//")[2].rstrip("/")
    name, colon, number = last.rpartition(":")
    return (name, int(number)) if colon and number.isdigit() else (host, port)


def project_name(name: str) -> str:
    return f"drillyard-{name}"


def check_project_ownership(project: str, file: Path, containers: Iterable[Container]) -> None:
    """Raise PlanDiffers if any container was created from a different Compose file.

    Such containers belong to the user or to another Drillyard home directory, and must not be touched.
    """
    for container in containers:
        if container.config_files and Path(container.config_files).resolve() != file.resolve():
            wrong = (
                f"project {project} was started from {container.config_files}, which is outside this Drillyard "
                "home directory"
            )
            raise PlanDiffers(
                wrong, "use another name (--name), or set DRILLYARD_HOME to the directory that owns the project"
            )


def describe_memory_limits(plan: ComposePlan) -> str:
    parts = []
    for role in Role:
        count = len(plan.topology.of_role(role))
        if count:
            parts.append(f"{count} {role.title} with {plan.environment[compose_file.MEMORY_VARIABLES[role]]} each")
    return f"memory limits: {', '.join(parts)}"
