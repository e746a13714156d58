"""A topology as a Compose file: the text that `docker compose` takes, and the variables that shape it from outside.

Rules: the text for the default topology is `subjects/tikv/docker-compose.yaml`, to the letter; it works with plain
`docker compose` and with a runtime alike, so nothing in it is a runtime's alone. Images, published ports and memory are
variables with defaults. A container is found by its name and listens on all of its own addresses; what is published is
published on loopback. Pure text: no Docker, no file.
"""

from __future__ import annotations

import json
import math
import re
import shlex
from collections.abc import Mapping, Sequence
from dataclasses import replace

from drillyard.errors import Misuse
from drillyard.inputs.quantities import byte_count
from drillyard.model.topology import LOOPBACK, Config, Files, Member, Profile, Purpose, Role, Topology, render_config
from drillyard.runtimes import store_settings
from drillyard.runtimes.containers import GRACE_S, IMAGES, MEMORY, PORTS, settings_of

PD_IMAGE, TIKV_IMAGE = "PD_IMAGE", "TIKV_IMAGE"
PD_MEMORY, TIKV_MEMORY = "PD_MEMORY", "TIKV_MEMORY"
TIKV_OPEN_FILES = "TIKV_OPEN_FILES"
DEFAULTS: Mapping[str, str] = {  # the variables that are not ports, each with what holds when it is not set
    PD_IMAGE: IMAGES[Role.PD],
    TIKV_IMAGE: IMAGES[Role.TIKV],
    PD_MEMORY: MEMORY[Role.PD],
    TIKV_MEMORY: MEMORY[Role.TIKV],
    TIKV_OPEN_FILES: "4096",  # Linux's default hard limit; a container cannot have more than its daemon
}
IMAGE_OF = {Role.PD: PD_IMAGE, Role.TIKV: TIKV_IMAGE}
MEMORY_OF = {Role.PD: PD_MEMORY, Role.TIKV: TIKV_MEMORY}
PORT_VARIABLES: Mapping[tuple[Role, Purpose], str] = {  # of the first member of each role, which alone is published
    (Role.PD, Purpose.CLIENT): "PD_PORT",
    (Role.TIKV, Purpose.CLIENT): "TIKV_PORT",
    (Role.TIKV, Purpose.STATUS): "TIKV_STATUS_PORT",
}
CONFIG_PATH = "/etc/drillyard/config.toml"
WAS_UP = "/dev/shm/store-was-up"  # noqa: S108 - in the container, and empty at each of its starts
HEALTH_PATHS = {Role.PD: "/pd/api/v1/health", Role.TIKV: "/status"}
HEALTH_PURPOSE = {Role.PD: Purpose.CLIENT, Role.TIKV: Purpose.STATUS}
CACHE_SHARE = 0.45  # of its memory limit a real TiKV gives to its block cache

_PLAIN_KEY = re.compile(r"[a-z][a-z0-9_-]*[0-9]")  # never a word that YAML reads as something else

_HEADER = """\
# A TiKV cluster of {pd} PD and {tikv} TiKV. Printed by `drillyard render compose`; a test holds the two together.
# It needs Docker Compose 2.23.1 or newer, and no other file.
#
#   docker compose -f subjects/tikv/docker-compose.yaml up -d --wait
#   curl http://localhost:2379/pd/api/v1/health
#   curl -s http://localhost:2379/pd/api/v1/stores | grep -c '"state_name": "Up"'      # prints {tikv}
#   docker compose -f subjects/tikv/docker-compose.yaml down          # add --volumes to delete the data too
#
# Images. The default is a release that is built for ARM64 and AMD64. Another one: PD_IMAGE and TIKV_IMAGE. The older
# ARM64 images pingcap/pd-arm64:v6.0.0 and pingcap/tikv-arm64:v6.0.0 (they end there and have no `latest`):
#
#   docker compose -f subjects/tikv/docker-compose.yaml --env-file subjects/tikv/arm64.env up -d
#
# Ports. Only the first PD and the first TiKV are published, on loopback. A second project beside the first one:
#
#   export PD_PORT=12379 TIKV_PORT=30160 TIKV_STATUS_PORT=30180
#   docker compose -p second -f subjects/tikv/docker-compose.yaml up -d
#
# Memory. PD_MEMORY and TIKV_MEMORY are limits, {total} in all. A TiKV gives 45 % of its limit to its block cache.
#
# Settings are at the end of the file. Without them a TiKV demands 123,880 open files, fills 1 % of the disk with a
# placeholder, and (8.5.5) waits 20 s at `down` for another store to take its leaders.
#
# Open files. TIKV_OPEN_FILES is the limit of a TiKV. It must be at least 1000 + 2 x rocksdb.max-open-files +
# raftdb.max-open-files, and at most the hard limit of the Docker daemon.
#
# Health checks run every 2 s, because no TiKV is started before all PD have passed one. (`start_interval` would be
# better, but older daemons refuse it.) They take curl or wget, whichever the image has, and ask 127.0.0.1 too:
# BusyBox's wget tries one address only, which may be ::1. A PD passes when it knows a leader. A TiKV passes when it
# answers and PD has listed it as Up since its start, which takes 10 s. `drillyard verify` checks the whole cluster.
"""


def in_containers(asked: Topology) -> Topology:
    """The same members as containers. Raises Misuse for what a container cannot have."""
    members = []
    for member in asked.members:
        if member.host != LOOPBACK:
            fix = "leave the host out: a container is found by its name"
            raise Misuse(f"{member.name}: host {member.host!r} cannot be had in containers", fix)
        if member.tls_paths:
            fix = "leave security.* out, or use local members"
            raise Misuse(f"{member.name}: TLS cannot be had in containers", fix)
        if Purpose.PEER in member.ports:
            fix = "leave it out: PD members find each other inside the network"
            raise Misuse(f"{member.name}: a peer port is not published", fix)
        ports = {purpose: port for (role, purpose), port in PORTS.items() if role is member.role}
        members.append(replace(member, host=member.name, ports=ports, listen="0.0.0.0"))  # noqa: S104 - its own
    return replace(asked, members=tuple(members))


def default_topology(pd: int = 3, tikv: int = 3, profile: Profile = Profile.UPSTREAM) -> Topology:
    """The usual topology, with the real servers' own timings: they are what one takes containers for."""
    return Topology.of(pd, tikv, profile)


def published(asked: Topology) -> dict[tuple[str, Purpose], int | None]:
    """The published ports of a member, and their addresses if requested: of the first PD and TiKV everything that
    clients use, of the others what was asked."""
    found: dict[tuple[str, Purpose], int | None] = {}
    for role, purpose in PORT_VARIABLES:
        for at, member in enumerate(asked.of_role(role)):
            if at == 0 or purpose in member.ports:
                found[member.name, purpose] = member.ports.get(purpose)
    return found


def variable_of(topology: Topology, name: str, purpose: Purpose) -> str:
    """The variable that moves a published port; empty for one that is written into the file."""
    member = topology.member(name)
    is_first = topology.of_role(member.role)[0].name == name
    return PORT_VARIABLES[member.role, purpose] if is_first else ""


def open_files_needed(topology: Topology) -> int:
    """What the store with the highest demand needs."""
    stores = topology.of_role(Role.TIKV)
    return max((store_settings.open_files_needed(settings_of(topology, store)) for store in stores), default=0)


def defaults_of(topology: Topology) -> dict[str, str]:
    """`DEFAULTS`, with more open files where the stores' settings need them."""
    return {**DEFAULTS, TIKV_OPEN_FILES: str(max(int(DEFAULTS[TIKV_OPEN_FILES]), open_files_needed(topology)))}


def render(asked: Topology) -> str:
    """The file for a topology as it was asked for: hosts left out, asked-for ports are those of this machine."""
    topology = in_containers(asked)
    ports = published(asked)
    count = {role: len(topology.of_role(role)) for role in Role}
    limits = {role: byte_count(DEFAULTS[MEMORY_OF[role]]) for role in Role}
    total = sum(limits[role] * count[role] for role in Role) / (1 << 30)
    parts = [_HEADER.format(pd=count[Role.PD], tikv=count[Role.TIKV], total=f"{total:g} GiB"), "services:"]
    parts += ["\n".join(_service(topology, member, ports)) for member in topology.members]
    parts.append("volumes:\n" + "\n".join(f"  {_key(f'{member.name}-data')}:" for member in topology.members))
    configs = [(member, settings_of(topology, member)) for member in topology.members]
    if any(config for _, config in configs):
        parts.append("configs:\n" + "\n".join(_config(member, config) for member, config in configs if config))
    return "\n".join([parts[0], parts[1], "\n\n".join(parts[2:])]) + "\n"


def _service(topology: Topology, member: Member, ports: Mapping[tuple[str, Purpose], int | None]) -> list[str]:
    role = member.role
    config = settings_of(topology, member)
    flags = topology.flags_of(member, Files("/data", CONFIG_PATH if config else ""))
    lines = [
        f"  {_key(member.name)}:",
        f"    image: {_variable(topology, IMAGE_OF[role])}",
        "    command: >",
        *(f"      {_literal(shlex.quote(flag))}" for flag in flags),
    ]
    if role is Role.TIKV:
        waits = ", ".join(f"{_key(pd.name)}: {{condition: service_healthy}}" for pd in topology.of_role(Role.PD))
        lines.append(f"    depends_on: {{{waits}}}")
    mapped = [
        f"      - {json.dumps(f'{LOOPBACK}:{_host_port(topology, name, purpose, port)}:{member.ports[purpose]}')}"
        for (name, purpose), port in ports.items()
        if name == member.name
    ]
    if mapped:
        lines += ["    ports:", *mapped]
    lines += ["    volumes:", f"      - {_mount(member.name)}"]
    if config:
        lines += ["    configs:", f"      - source: {_key(f'{member.name}-config')}", f"        target: {CONFIG_PATH}"]
    lines += [
        "    healthcheck:",
        *_health_test(topology, member),
        "      interval: 2s",
        f"      timeout: {3 if role is Role.PD else 15}s",  # the name of a PD that is down can take 10 s to fail
        "      retries: 10",
        "      start_period: 30s",
        f"    mem_limit: {_variable(topology, MEMORY_OF[role])}",
        *(["    ulimits:", f"      nofile: {_variable(topology, TIKV_OPEN_FILES)}"] if role is Role.TIKV else []),
        f"    stop_grace_period: {GRACE_S[role] + math.ceil(store_settings.leader_wait_s(config))}s",
        "    restart: on-failure",
    ]
    return lines


def _health_test(topology: Topology, member: Member) -> list[str]:
    if member.role is Role.PD:
        return [f"      test: {json.dumps(['CMD-SHELL', health_check(Role.PD)])}"]
    script = _literal(store_health_check(member.address(Purpose.CLIENT), topology.pd_endpoints))
    return ["      test:", "        - CMD-SHELL", "        - |", *(f"          {line}" for line in script.splitlines())]


def store_health_check(address: str, pds: Sequence[str]) -> str:
    """A shell script that passes when the store answers and PD has listed it as Up. PD shows an uptime only after a
    heartbeat of this run. After that PD is not asked again, so a failure of PD makes no store unhealthy."""
    return f"""\
{health_check(Role.TIKV)} || exit 1
[ -e {WAS_UP} ] && exit 0
if command -v curl >/dev/null; then get='curl -fsS -m 1'; else get='wget -q -T 1 -O -'; fi
for pd in {" ".join(pds)}; do
  stores=$($get http://$pd/pd/api/v1/stores) && break
done
echo "$stores" | grep -E '"(address|state_name|uptime)":' | tr -d ' ",' | tr '\\n' ' ' |
  grep -qF 'address:{address} state_name:Up uptime:' || {{ echo 'PD does not list this store as Up'; exit 1; }}
touch {WAS_UP} || true
"""


def health_check(role: Role) -> str:
    """One shell line that fails on any HTTP error, with curl or with any wget. Docker puts the proxy of its user into
    containers, and no proxy knows their localhost."""
    port, path = PORTS[role, HEALTH_PURPOSE[role]], HEALTH_PATHS[role]
    url, numeric = f"http://localhost:{port}{path}", f"http://127.0.0.1:{port}{path}"
    wget = "wget -q -T 1 -O /dev/null"  # two of them fit into the timeout, or Docker would leave one behind
    curl = f"curl -fsS -m 2 -o /dev/null {url}"
    no_proxy = "unset http_proxy all_proxy ALL_PROXY"
    return f"{no_proxy}; if command -v curl >/dev/null; then {curl}; else {wget} {url} || {wget} {numeric}; fi"


def _config(member: Member, config: Config) -> str:
    text = render_config(config)
    lines = [f"  {_key(f'{member.name}-config')}:", "    content: |"]
    return "\n".join(lines + [f"      {_literal(line)}".rstrip() for line in text.splitlines()])


def _host_port(topology: Topology, name: str, purpose: Purpose, asked: int | None) -> str:
    variable = variable_of(topology, name, purpose)
    default = asked or PORTS[topology.member(name).role, purpose]
    return f"${{{variable}:-{default}}}" if variable else str(default)


def _variable(topology: Topology, name: str) -> str:
    return f"${{{name}:-{defaults_of(topology)[name]}}}"


def _key(name: str) -> str:
    plain = name.removesuffix("-data").removesuffix("-config")
    return name if _PLAIN_KEY.fullmatch(plain) else json.dumps(name)


def _mount(name: str) -> str:
    mount = f"{name}-data:/data"
    return mount if _PLAIN_KEY.fullmatch(name) else json.dumps(mount)


def _literal(text: str) -> str:
    """Text in which Compose sees no variable."""
    return text.replace("$", "$$")
