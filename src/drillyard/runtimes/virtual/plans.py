"""The plan of a virtual cluster: a local plan in which each member has its own host and the standard ports."""

from __future__ import annotations

from dataclasses import replace
from itertools import count
from pathlib import Path

from drillyard.errors import Misuse
from drillyard.model.topology import PREFERRED_PORTS, PURPOSES, Member, Role, Topology
from drillyard.runtimes.local.plans import Plan
from drillyard.runtimes.registry import VIRTUAL
from drillyard.runtimes.virtual.network import SUBNET

FIRST_HOST = {Role.PD: 10, Role.TIKV: 100}


def assign_addresses(topology: Topology, before: Topology | None = None) -> Topology:
    """Assign hosts and ports, keeping the hosts of members in `before`. Raises Misuse if TLS is requested."""
    if any(member.tls_paths for member in topology.members):
        raise Misuse("the virtual runtime does not support TLS", "use --runtime local")
    hosts = {member.name: member.host for member in (before.members if before else ())}
    for member in topology.members:
        free = (
            host for number in count(FIRST_HOST[member.role]) if (host := f"{SUBNET}{number}") not in hosts.values()
        )
        hosts.setdefault(member.name, next(free))
    return replace(topology, members=tuple(_place_on_host(hosts[member.name], member) for member in topology.members))


def _place_on_host(host: str, member: Member) -> Member:
    ports = {purpose: PREFERRED_PORTS[member.role, purpose][0] for purpose in PURPOSES[member.role]}
    return replace(member, host=host, listen="", ports=ports)


def save(plan: Plan) -> None:
    """Write the members' files, and an empty plan file that only identifies the runtime.

    The plan stays in memory, because it would show a trial's operator what a fault has changed.
    """
    plan.write_member_files()
    (plan.directory / VIRTUAL.plan_file).touch(mode=0o600)


def load(directory: Path) -> None:
    """Return no plan: only the simulation that runs the cluster has it."""
