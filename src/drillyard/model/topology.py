"""Cluster topology: the members, their addresses, and the flags and configuration for their servers.

A topology may leave ports unassigned. The runtime then picks free ports and returns a "settled" topology, in which
every port is assigned. Server flags can be generated only from a settled topology. Validation reports all problems at
once, each with the invalid field and a suggested fix.
"""

from __future__ import annotations

import re
import zlib
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from enum import Enum

from drillyard.errors import DrillyardError

ConfigValue = str | int | float | bool | Sequence["ConfigValue"] | Mapping[str, "ConfigValue"]
Config = Mapping[str, ConfigValue]  # dotted key -> value, e.g. {"raftstore.raft-heartbeat-ticks": 2}

NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9_.-]{0,62}")
NAME_RULE = "use 1 to 63 letters, digits, '-', '_' or '.', beginning with a letter or digit"
LOOPBACK = "127.0.0.1"
DEFAULT_REPLICAS = 3  # PD's default max-replicas
MAX_MEMBERS = 50  # per role; a larger number on one machine is almost certainly a typo


class Role(Enum):
    PD = "pd"
    TIKV = "tikv"

    @property
    def title(self) -> str:
        """The display name: "PD" or "TiKV"."""
        return "PD" if self is Role.PD else "TiKV"


class Purpose(Enum):
    """What a member's address is used for. A TiKV's client address also carries traffic from other stores."""

    CLIENT = "client"
    PEER = "peer"
    STATUS = "status"


PURPOSES: Mapping[Role, tuple[Purpose, ...]] = {
    Role.PD: (Purpose.CLIENT, Purpose.PEER),
    Role.TIKV: (Purpose.CLIENT, Purpose.STATUS),
}
PREFERRED_PORTS: Mapping[tuple[Role, Purpose], tuple[int, int]] = {  # (first port, increment per member)
    (Role.PD, Purpose.CLIENT): (2379, 2),
    (Role.PD, Purpose.PEER): (2380, 2),
    (Role.TIKV, Purpose.CLIENT): (20160, 1),
    (Role.TIKV, Purpose.STATUS): (20180, 1),
}
RESERVED_FLAGS: Mapping[Role, frozenset[str]] = {  # flags that the topology controls, so users may not pass them
    Role.PD: frozenset(
        {
            "name",
            "data-dir",
            "client-urls",
            "advertise-client-urls",
            "peer-urls",
            "advertise-peer-urls",
            "initial-cluster",
            "config",
            "log-file",
            "L",
        }
    ),
    Role.TIKV: frozenset(
        {
            "addr",
            "A",
            "advertise-addr",
            "status-addr",
            "advertise-status-addr",
            "data-dir",
            "s",
            "pd",
            "pd-endpoints",
            "config",
            "C",
            "log-file",
            "f",
            "log-level",
            "L",
        }
    ),
}


TLS_KEYS: Mapping[Role, tuple[str, str, str]] = {  # config keys for the CA, certificate and private key
    Role.PD: ("security.cacert-path", "security.cert-path", "security.key-path"),
    Role.TIKV: ("security.ca-path", "security.cert-path", "security.key-path"),
}


class Profile(Enum):
    """A preset of server settings.

    `laptop` has short intervals and small Raft log files for local use; `upstream` has the servers' defaults.
    """

    LAPTOP = "laptop"
    UPSTREAM = "upstream"

    def config_of(self, role: Role) -> Config:
        return _PROFILES[self, role]


_PROFILES: Mapping[tuple[Profile, Role], Config] = {
    (Profile.LAPTOP, Role.PD): {"tick-interval": "100ms", "election-interval": "1s", "lease": 2},
    (Profile.UPSTREAM, Role.PD): {"tick-interval": "500ms", "election-interval": "3s", "lease": 3},
    (Profile.LAPTOP, Role.TIKV): {
        "raftstore.raft-base-tick-interval": "100ms",
        "raftstore.raft-heartbeat-ticks": 2,
        "raftstore.raft-election-timeout-ticks": 10,
        "raftstore.raft-store-max-leader-lease": "900ms",  # TiKV requires this to be below the election timeout
        "raftstore.pd-heartbeat-tick-interval": "1s",
        "raftstore.pd-store-heartbeat-tick-interval": "1s",
        "raft-engine.target-file-size": "8MB",  # with TiKV's default, an empty store counts 256 MiB as used
        "raft-engine.purge-threshold": "256MB",  # bounds the number of these small files
    },
    (Profile.UPSTREAM, Role.TIKV): {
        "raftstore.raft-base-tick-interval": "1s",
        "raftstore.raft-heartbeat-ticks": 2,
        "raftstore.raft-election-timeout-ticks": 10,
        "raftstore.raft-store-max-leader-lease": "9s",
        "raftstore.pd-heartbeat-tick-interval": "1m",
        "raftstore.pd-store-heartbeat-tick-interval": "10s",
    },
}


@dataclass(frozen=True, slots=True)
class TopologyProblem:
    """A validation error: the field, the problem and a suggested fix."""

    field: str
    wrong: str
    fix: str

    def __str__(self) -> str:
        return f"{self.field}: {self.wrong}; {self.fix}"

    @property
    def mend(self) -> str:
        """Alias for `fix`, kept for compatibility with 0.1.0."""
        return self.fix


class ProblemsError(DrillyardError, ValueError):
    """An error that reports several validation problems at once."""

    def __init__(self, problems: Sequence[TopologyProblem]) -> None:
        wrong = "; ".join(f"{problem.field}: {problem.wrong}" for problem in problems)
        super().__init__(wrong, "; ".join(dict.fromkeys(problem.fix for problem in problems)))
        self.problems = tuple(problems)

    def __str__(self) -> str:
        return "\n".join(str(problem) for problem in self.problems)


class TopologyError(ProblemsError):
    """The topology is invalid."""


@dataclass(frozen=True, slots=True)
class Member:
    """The specification of one PD or TiKV member. The runtime assigns any ports that are left out.

    `host` is the advertised host, and `listen` is the bind address if that differs. For example, a container
    advertises its name but listens on all interfaces.

    `membership` is the --initial-cluster or --join flag from a PD's first start. It stays empty until PDs are added
    or removed, meaning that all PDs bootstrapped together.
    """

    name: str
    role: Role
    host: str = LOOPBACK
    ports: Mapping[Purpose, int] = field(default_factory=dict)
    flags: tuple[str, ...] = ()
    config: Config = field(default_factory=dict)
    listen: str = ""
    membership: str = ""

    def address(self, purpose: Purpose) -> str:
        return _host_port(self.host, self.ports[purpose])

    def bind_address(self, purpose: Purpose) -> str:
        return _host_port(self.listen or self.host, self.ports[purpose])

    @property
    def tls_paths(self) -> tuple[str, str, str] | None:
        """The paths of the CA, certificate and private key, or None unless all three are configured."""
        authority, certificate, key = (str(self.config.get(name, "")) for name in TLS_KEYS[self.role])
        return (authority, certificate, key) if authority and certificate and key else None

    def url(self, purpose: Purpose, address: str = "") -> str:
        """Return a PD's HTTP or HTTPS URL for `purpose`. If given, `address` overrides the advertised address."""
        return f"{'https' if self.tls_paths else 'http'}://{address or self.address(purpose)}"

    @property
    def addresses(self) -> dict[str, str]:
        """The addresses whose ports are assigned, keyed by "client", "peer" or "status"."""
        return {p.value: self.address(p) for p in PURPOSES[self.role] if p in self.ports}


@dataclass(frozen=True, slots=True)
class Topology:
    members: tuple[Member, ...]
    profile: Profile = Profile.LAPTOP

    def __post_init__(self) -> None:
        problems = list(_find_problems(self))
        if problems:
            raise TopologyError(problems)

    @classmethod
    def of(cls, pd: int = 3, tikv: int = 3, profile: Profile = Profile.LAPTOP) -> Topology:
        """Build a standard topology with members pd0, pd1, … and tikv0, tikv1, …, leaving ports unassigned."""
        problems = [
            TopologyProblem(
                role.value, f"cannot have {count} {role.title} members", f"give a number from 1 to {MAX_MEMBERS}"
            )
            for role, count, least in ((Role.PD, pd, 1), (Role.TIKV, tikv, 0))
            if not least <= count <= MAX_MEMBERS
        ]
        if problems:
            raise TopologyError(problems)
        names = [(f"pd{i}", Role.PD) for i in range(pd)] + [(f"tikv{i}", Role.TIKV) for i in range(tikv)]
        return cls(tuple(Member(name, role) for name, role in names), profile)

    def of_role(self, role: Role) -> tuple[Member, ...]:
        return tuple(member for member in self.members if member.role is role)

    def member(self, name: str) -> Member:
        """Return the member called `name`, or raise KeyError."""
        for member in self.members:
            if member.name == name:
                return member
        raise KeyError(name)

    @property
    def is_settled(self) -> bool:
        return all(purpose in m.ports for m in self.members for purpose in PURPOSES[m.role])

    def settle(self, ports: Mapping[tuple[str, Purpose], int]) -> Topology:
        """Return a copy with unassigned ports filled in from `ports`. Explicitly requested ports are kept."""
        settled = []
        for member in self.members:
            planned = {p: ports[member.name, p] for p in PURPOSES[member.role] if (member.name, p) in ports}
            settled.append(replace(member, ports={**planned, **member.ports}))
        return replace(self, members=tuple(settled))

    def with_pd_ports(self, first: int, count: int | None = None) -> Topology:
        """Return a copy whose PD client ports are numbered from the port `first`.

        If `count` is given, only that many PDs are changed.
        """
        _, step = PREFERRED_PORTS[Role.PD, Purpose.CLIENT]
        ports = {pd.name: first + step * at for at, pd in enumerate(self.of_role(Role.PD)[:count])}
        members = tuple(
            replace(member, ports={**member.ports, Purpose.CLIENT: ports[member.name]})
            if member.name in ports
            else member
            for member in self.members
        )
        return replace(self, members=members)

    def with_config(self, name: str, config: Config) -> Topology:
        """Return a copy with one member's configuration overrides replaced by `config`."""
        return replace(self, members=tuple(replace(m, config=config) if m.name == name else m for m in self.members))

    @property
    def pd_quorum(self) -> int:
        return quorum(len(self.of_role(Role.PD)))

    @property
    def replicas(self) -> int:
        """The number of replicas per region: three, or one if there are fewer than three stores."""
        return DEFAULT_REPLICAS if len(self.of_role(Role.TIKV)) >= DEFAULT_REPLICAS else 1

    def config_of(self, member: Member) -> dict[str, ConfigValue]:
        """Return the member's configuration: the profile's settings with the member's overrides applied."""
        config: dict[str, ConfigValue] = dict(self.profile.config_of(member.role))
        if member.role is Role.PD:
            config["replication.max-replicas"] = self.replicas
        return {**config, **member.config}

    def overrides_of(self, member: Member) -> dict[str, ConfigValue]:
        """Return the member's settings that differ from the upstream defaults."""
        own = {**Profile.UPSTREAM.config_of(member.role), "replication.max-replicas": DEFAULT_REPLICAS}
        return {key: value for key, value in self.config_of(member).items() if own.get(key) != value}

    def flags_of(self, member: Member, files: ServerPaths) -> tuple[str, ...]:
        """Return the member's command-line flags. Real and emulated servers take the same flags."""
        if member.role is Role.PD:
            own: tuple[str, ...] = (
                f"--name={member.name}",
                f"--data-dir={files.data_dir}",
                f"--client-urls={member.url(Purpose.CLIENT, member.bind_address(Purpose.CLIENT))}",
                f"--advertise-client-urls={member.url(Purpose.CLIENT)}",
                f"--peer-urls={member.url(Purpose.PEER, member.bind_address(Purpose.PEER))}",
                f"--advertise-peer-urls={member.url(Purpose.PEER)}",
                member.membership or self.initial_cluster,
            )
        else:
            own = (
                f"--addr={member.bind_address(Purpose.CLIENT)}",
                f"--advertise-addr={member.address(Purpose.CLIENT)}",
                f"--status-addr={member.bind_address(Purpose.STATUS)}",
                f"--advertise-status-addr={member.address(Purpose.STATUS)}",
                f"--data-dir={files.data_dir}",
                f"--pd={','.join(self.pd_endpoints)}",
            )
        config = (f"--config={files.config}",) if files.config else ()
        log = (f"--log-file={files.log}",) if files.log else ()
        return (*own, *config, *log, *member.flags)

    @property
    def initial_cluster(self) -> str:
        """The --initial-cluster flag that bootstraps all PDs together."""
        members = (f"{m.name}={m.url(Purpose.PEER)}" for m in self.of_role(Role.PD))
        return f"--initial-cluster={','.join(members)}"

    @property
    def pd_endpoints(self) -> tuple[str, ...]:
        return tuple(m.address(Purpose.CLIENT) for m in self.of_role(Role.PD))


@dataclass(frozen=True, slots=True)
class ServerPaths:
    """A member's data, configuration and log paths. They are strings because they may be paths inside a container.

    If `config` is not set, the server uses its defaults. If `log` is not set, the server logs to stderr.
    """

    data_dir: str
    config: str = ""
    log: str = ""


def safe_name(name: str) -> str:
    """Convert a PD's self-reported name into a valid member name.

    Member names are used in file names, but tiup derives PD names from addresses, which can contain colons.
    """
    if not name or NAME.fullmatch(name):
        return name
    return f"pd-{re.sub(r'[^A-Za-z0-9_.-]', '-', name.removeprefix('pd-')):.50}-{zlib.crc32(ascii(name).encode()):08x}"


def quorum(voters: int) -> int:
    """Return the size of a majority of `voters`."""
    return voters // 2 + 1


def tolerated_failures(voters: int) -> int:
    """Return how many of `voters` can fail without loss of quorum."""
    return (voters - 1) // 2 if voters else 0


def render_config(config: Config) -> str:
    """Render dotted keys as TOML, with top-level keys first and then the tables in sorted order."""
    tables: dict[str, list[str]] = {}
    for key in sorted(config):
        table, _, last = key.rpartition(".")
        tables.setdefault(table, []).append(f"{_toml_key(last)} = {_toml_value(config[key])}")
    parts = [
        "\n".join(([f"[{'.'.join(map(_toml_key, table.split('.')))}]"] if table else []) + lines)
        for table, lines in sorted(tables.items())
    ]
    return "\n\n".join(parts) + "\n"


def flatten(nested: Mapping[str, object], before: str = "") -> dict[str, ConfigValue]:
    """Flatten nested tables into dotted keys. Raises TopologyError for unsupported value types, such as dates."""
    flat: dict[str, ConfigValue] = {}
    for key, value in nested.items():
        dotted = f"{before}{key}"
        if isinstance(value, Mapping):
            flat.update(flatten(value, f"{dotted}."))
        else:
            flat[dotted] = _validate_setting(dotted, value)
    return flat


def _validate_setting(name: str, value: object) -> ConfigValue:
    if isinstance(value, str | int | float):
        return value
    if isinstance(value, list):
        return [_validate_setting(name, item) for item in value]
    if isinstance(value, Mapping):  # a table inside a list, such as PD's [[schedule.schedulers]]
        return {key: _validate_setting(name, item) for key, item in value.items()}
    raise TopologyError(
        [TopologyProblem(name, f"{value!r} is not a valid setting value", "use a string, number or list")]
    )


def _toml_key(name: str) -> str:
    return name if re.fullmatch(r"[A-Za-z0-9_-]+", name) else _toml_value(name)


def _toml_value(value: ConfigValue) -> str:
    if isinstance(value, bool):
        return "true" if value else "false"
    if isinstance(value, int | float):
        return repr(value)
    if isinstance(value, str):
        escaped = value.replace("\\", "\\\\").replace('"', '\\"')
        return '"' + "".join(c if c >= " " and c != "\x7f" else f"\\u{ord(c):04x}" for c in escaped) + '"'
    if isinstance(value, Mapping):
        return "{" + ", ".join(f"{_toml_key(key)} = {_toml_value(item)}" for key, item in value.items()) + "}"
    return "[" + ", ".join(_toml_value(item) for item in value) + "]"


def _host_port(host: str, port: int) -> str:
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


def _find_problems(topology: Topology) -> Iterator[TopologyProblem]:
    if not topology.of_role(Role.PD):
        yield TopologyProblem("pd", "there is no PD member", "add at least one: every TiKV registers with PD")
    without_tls = [member.name for member in topology.members if not member.tls_paths]
    if 0 < len(without_tls) < len(topology.members):
        keys = " and ".join(f"{role.value}-config: {', '.join(TLS_KEYS[role])}" for role in Role)
        yield TopologyProblem(
            "security",
            f"TLS is configured for some members but not for {without_tls[0]}",
            f"set it for all members ({keys})",
        )
    names: set[str] = set()
    owners: dict[str, str] = {}
    seen = dict.fromkeys(Role, 0)
    for member in topology.members:
        place = f"{member.role.value}[{seen[member.role]}] ({member.name})"  # location in the topology file
        seen[member.role] += 1
        if not NAME.fullmatch(member.name):
            yield TopologyProblem(f"{place}.name", f"{member.name!r} is not a valid member name", NAME_RULE)
        if member.name in names:
            yield TopologyProblem(
                f"{place}.name", f"duplicate member name {member.name!r}", "give each member its own name"
            )
        names.add(member.name)
        if not member.host or any(c.isspace() or c in "/,=@\0" for c in member.host):
            yield TopologyProblem(
                f"{place}.host", f"{member.host!r} is not a valid host", "use a host name or an IP address"
            )
        if any(not path.startswith("/") for path in member.tls_paths or ()):
            yield TopologyProblem(f"{place}.config.security", "a TLS path is relative", "use absolute paths")
        yield from _port_problems(place, member, owners)
        yield from _flag_problems(place, member)


def _port_problems(place: str, member: Member, owners: dict[str, str]) -> Iterator[TopologyProblem]:
    for purpose, port in member.ports.items():
        where = f"{place}.{purpose.value}-port"
        if purpose not in PURPOSES[member.role]:
            known = " and ".join(f"{p.value}-port" for p in PURPOSES[member.role])
            yield TopologyProblem(where, f"a {member.role.title} has no such port", f"its ports are {known}")
        elif not 1 <= port <= 65535:
            yield TopologyProblem(
                where, f"port {port} is out of range", "use 1 to 65535, or omit it to get a free port"
            )
        elif (address := member.address(purpose)) in owners:
            fix = "use a different port, or omit it to get a free port"
            yield TopologyProblem(where, f"{address} is already {owners[address]}", fix)
        else:
            owners[address] = f"the {purpose.value} address of {member.name}"


def _flag_problems(place: str, member: Member) -> Iterator[TopologyProblem]:
    for flag in member.flags:
        name = flag.lstrip("-").partition("=")[0]
        if "\0" in flag:
            yield TopologyProblem(f"{place}.flags", f"{flag!r} contains a NUL character", "remove the character")
        if flag.startswith("-") and name in RESERVED_FLAGS[member.role]:
            yield TopologyProblem(
                f"{place}.flags", f"{flag} is set by the topology", "remove the flag, or set the topology field instead"
            )
