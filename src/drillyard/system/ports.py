"""Allocate local ports for a topology, and find out which process is using a port.

A port is free if it can be bound and nothing accepts connections on it. A stopped cluster still owns its ports. Ports
are allocated below the ephemeral range, so that they are still free after a restart.

Clusters in other Drillyard home directories cannot see these allocations, and members take a moment to start
listening. Each allocated port is therefore reserved by binding the UDP port with the same number (members use only
TCP). The keeper, the cluster's supervisor process, inherits the reservation. An unrelated process can still take the
TCP port before the member binds it, in which case the start-up error identifies that process.
"""

from __future__ import annotations

import contextlib
import errno
import os
import re
import socket
from collections.abc import Iterable, Mapping
from pathlib import Path

from drillyard.errors import Misuse, PortTaken, StartRefused
from drillyard.model.topology import PREFERRED_PORTS, PURPOSES, Member, Purpose, Role, Topology

MAX_PORT = 32767
RESERVED_PORT_FIX = "use another port, or remove that cluster and its data"  # a stopped cluster keeps its ports
OFFSET_ENV_VAR = "DRILLYARD_PORT_OFFSET"
MAX_OFFSET = 10_000  # leaves over 2,000 ports above the highest preferred port


def preferred_port_and_step(role: Role, purpose: Purpose) -> tuple[int, int]:
    """Return the first port to try and the step between candidates.

    Users can set DRILLYARD_PORT_OFFSET to give each Drillyard home directory its own range, because a stopped
    cluster's ports are reserved only within its own home directory.
    """
    port, step = PREFERRED_PORTS[role, purpose]
    return port + offset(), step


def offset() -> int:
    given = os.environ.get(OFFSET_ENV_VAR) or "0"
    if not re.fullmatch(r"[0-9]{1,5}", given) or int(given) > MAX_OFFSET:
        raise Misuse(f"{OFFSET_ENV_VAR} is {given!r}", f"set it to a whole number from 0 to {MAX_OFFSET}")
    return int(given)


def is_free(host: str, port: int) -> bool:
    """True if a member could listen on the port now.

    Raises StartRefused if this user cannot bind the address at all.
    """
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    with socket.socket(family, socket.SOCK_STREAM) as probe:
        probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)  # ignore connections in TIME_WAIT
        try:
            probe.bind((host, port))
        except OSError as error:
            if error.errno == errno.EADDRINUSE:
                return False
            fix = "use a local address and a port of 1024 or higher"
            raise StartRefused(f"cannot listen on {host}:{port} on this machine ({error.strerror})", fix) from error
    # on some systems, bind succeeds despite a wildcard listener
    with socket.socket(family, socket.SOCK_STREAM) as probe:
        probe.settimeout(0.2)
        return probe.connect_ex((host, port)) != 0


class PortReservation:
    """Stops other clusters on this machine from picking a TCP port, by binding the UDP port with the same number.

    A reservation lasts until it is released and every process that inherited `handles` has exited. A port that
    another program has bound in UDP cannot be reserved, but other clusters will skip it anyway.
    """

    def __init__(self) -> None:
        self._handles: dict[int, int] = {}

    @property
    def handles(self) -> tuple[int, ...]:
        return tuple(self._handles.values())

    def reserve(self, host: str, port: int) -> bool:
        """Try to reserve the port. Return True on success."""
        if port not in self._handles:
            family = socket.AF_INET6 if ":" in host else socket.AF_INET
            with contextlib.closing(socket.socket(family, socket.SOCK_DGRAM)) as held:
                try:
                    held.bind((host, port))
                except OSError:
                    return False
                self._handles[port] = held.detach()
        return True

    def release(self) -> None:
        while self._handles:
            os.close(self._handles.popitem()[1])

    def __del__(self) -> None:
        self.release()


def listen_error(port: int, error: OSError) -> StartRefused:
    """Return the error to raise when a Drillyard server cannot listen on a loopback port."""
    if error.errno == errno.EADDRINUSE:
        return StartRefused(f"port {port} is in use by {describe_owner(port)}", "use another port")
    fix = "use a port of 1024 or higher" if error.errno == errno.EACCES else "use another port"
    return StartRefused(f"cannot listen on port {port} on this machine ({os.strerror(error.errno or 0)})", fix)


def describe_owner(port: int) -> str:
    """Describe the process that is listening on the port, if it is visible to this user."""
    import psutil  # slow to import, and needed only for port conflicts

    for pid in _listener_pids(port):
        try:
            return f"pid {pid} ({psutil.Process(pid).name()})"
        except psutil.Error:
            return f"pid {pid}"
    return "an unknown owner (not visible to this user)"


def has_listener_from_directory(port: int, directory: Path) -> bool:
    """True if the command line of the process listening on `port` contains a path under `directory`.

    This identifies a cluster's own members, whose command lines contain such paths.
    """
    import psutil

    for pid in _listener_pids(port):
        with contextlib.suppress(psutil.Error):
            if any(f"{directory}/" in word for word in psutil.Process(pid).cmdline()):
                return True
    return False


def _listener_pids(port: int) -> Iterable[int]:
    import psutil

    try:
        found = psutil.net_connections("tcp")
    except psutil.AccessDenied:
        return _scan_processes_for_listeners(port)
    return {c.pid for c in found if c.status == psutil.CONN_LISTEN and c.laddr and c.laddr.port == port and c.pid}


def _scan_processes_for_listeners(port: int) -> Iterable[int]:
    """Find the port's listeners by inspecting each process, for systems where listing all sockets requires root."""
    import psutil

    for process in psutil.process_iter():
        try:
            if any(c.status == psutil.CONN_LISTEN and c.laddr.port == port for c in process.net_connections("tcp")):
                yield process.pid
        except psutil.Error:
            continue


def assigned_ports(topology: Topology) -> dict[int, str]:
    """Map each assigned port in the topology to its member's name."""
    return {port: member.name for member in topology.members for port in member.ports.values()}


def assign(
    topology: Topology, reserved: Mapping[int, str], kept: Mapping[tuple[str, Purpose], int], hold: PortReservation
) -> Topology:
    """Return the topology with all ports assigned.

    Explicitly requested ports take priority, followed by the cluster's previous ports (`kept`). The remaining ports
    are picked from those that are free, and are reserved in `hold`. `reserved` maps other clusters' ports to their
    owners.

    Raises PortTaken if a requested port is unavailable. Previous ports already belong to this cluster, so they are
    not checked until the cluster starts.
    """
    for member in topology.members:
        for purpose, port in member.ports.items():
            if port in reserved:
                raise PortTaken(port, member.name, reserved[port], RESERVED_PORT_FIX)
            if kept.get((member.name, purpose)) != port and not is_free(member.host, port):
                raise PortTaken(port, member.name, describe_owner(port))
    used = set(reserved) | set(assigned_ports(topology))
    chosen: dict[tuple[str, Purpose], int] = {}
    for key, port in kept.items():
        if port not in used:
            chosen[key] = port
            used.add(port)
    for role, purposes in PURPOSES.items():
        for purpose in purposes:
            port, step = preferred_port_and_step(role, purpose)
            for member in topology.of_role(role):
                if purpose in member.ports or (member.name, purpose) in chosen:
                    continue
                while port <= MAX_PORT and (
                    port in used or not is_free(member.host, port) or not hold.reserve(member.host, port)
                ):
                    port += step
                if port > MAX_PORT:
                    raise StartRefused(f"no free port is left for {member.name}", "remove a cluster")
                chosen[member.name, purpose] = port
                used.add(port)
    return topology.settle(chosen)


def check_free(members: Iterable[Member], reserved: Mapping[int, str]) -> None:
    """Raise PortTaken if any of the members' ports is in use."""
    for member in members:
        for port in member.ports.values():
            if not is_free(member.host, port):
                owner = describe_owner(port)
                ours = reserved.get(port)
                raise PortTaken(port, member.name, f"{owner}, {ours}" if ours else owner)
