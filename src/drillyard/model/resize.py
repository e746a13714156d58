"""Compute the topology changes for resizing a cluster.

A new member copies the settings of the last member with the same role. The newest members are removed first. Each PD
keeps its "membership flag", the --initial-cluster or --join flag from its first start. A PD's data belongs to the
cluster that the flag describes, regardless of later membership changes.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass, replace
from itertools import count

from drillyard.model.topology import (
    DEFAULT_REPLICAS,
    MAX_MEMBERS,
    Member,
    Purpose,
    Role,
    Topology,
    TopologyError,
    TopologyProblem,
)


@dataclass(frozen=True, slots=True)
class ClusterSize:
    """The target number of members for each role. None leaves that role unchanged."""

    pd: int | None = None
    tikv: int | None = None

    def __post_init__(self) -> None:
        problems = [
            TopologyProblem(
                role.value, f"cannot have {wanted} {role.title} members", f"give a number from 1 to {MAX_MEMBERS}"
            )
            for role in Role
            if (wanted := self.count_for(role)) is not None and not 1 <= wanted <= MAX_MEMBERS
        ]
        if self.pd is None and self.tikv is None:
            problems.append(TopologyProblem("size", "no size was given", "add `--tikv N` or `--pd N`"))
        if problems:
            raise TopologyError(problems)

    def count_for(self, role: Role) -> int | None:
        return self.pd if role is Role.PD else self.tikv

    @property
    def as_cli_options(self) -> str:
        """This size as command-line options, such as " --pd 3 --tikv 5"."""
        return "".join(f" --{role.value} {self.count_for(role)}" for role in Role if self.count_for(role) is not None)


def add_members(topology: Topology, role: Role, wanted: int) -> Topology:
    """Return the topology with members added until the role reaches the count `wanted`. No member is removed."""
    there = topology.of_role(role)
    if not there or wanted <= len(there):
        return topology
    names = {member.name for member in topology.members}
    free = (name for number in count(len(there)) if (name := f"{role.value}{number}") not in names)
    new = [replace(there[-1], name=next(free), ports={}, membership="") for _ in range(wanted - len(there))]
    return _replace_role_members(topology, role, (*there, *new))


def remove_member(topology: Topology, name: str) -> Topology:
    return replace(topology, members=tuple(member for member in topology.members if member.name != name))


def members_to_remove(topology: Topology, role: Role, wanted: int | None) -> tuple[Member, ...]:
    """Return the members to remove so that the role shrinks to the count `wanted`, starting with the last member."""
    there = topology.of_role(role)
    return there[: wanted - 1 : -1] if wanted is not None else ()


def replicas_after_resize(topology: Topology, stores: int, now: int) -> int:
    """Return the replica count to use after resizing the cluster to the given number of stores.

    This is normally the default for a new cluster of that size. However, if the current replica count (`now`) is not
    a default value, the user must have chosen it, and it is returned unchanged.
    """
    sized = add_members(topology, Role.TIKV, stores)
    for member in members_to_remove(sized, Role.TIKV, stores):
        sized = remove_member(sized, member.name)
    usual = sized.config_of(sized.of_role(Role.PD)[0])["replication.max-replicas"]
    count = int(str(usual)) if str(usual).isdecimal() else sized.replicas
    return count if now in (1, DEFAULT_REPLICAS) and count <= stores else now


def scale_out_target(before: Topology, asked: Topology) -> ClusterSize | None:
    """Return the cluster size that turns the topology `before` into the topology `asked`.

    Return None unless adding members is all that is needed.
    """
    counts = {role: max(len(before.of_role(role)), len(asked.of_role(role))) for role in Role}
    target = before
    for role, wanted in counts.items():
        target = add_members(target, role, wanted)
    return (
        ClusterSize(counts[Role.PD], counts[Role.TIKV])
        if target != before and has_same_members(target, asked)
        else None
    )


def resize_target(before: Topology, asked: Topology) -> ClusterSize | None:
    """Return the cluster size that turns the topology `before` into the topology `asked`.

    Return None if no resize is needed, or if the topologies differ in a way that resizing cannot change.
    """
    target = before
    for role in Role:
        wanted = len(asked.of_role(role))
        if not wanted:
            return None
        target = add_members(target, role, wanted)
        for member in members_to_remove(target, role, wanted):
            target = remove_member(target, member.name)
    if target == before or not has_same_members(target, asked):
        return None
    return ClusterSize(len(asked.of_role(Role.PD)), len(asked.of_role(Role.TIKV)))


def has_same_members(one: Topology, other: Topology) -> bool:
    """True if both topologies have the same member names and roles."""
    return {(m.name, m.role) for m in one.members} == {(m.name, m.role) for m in other.members}


def with_memberships(topology: Topology) -> Topology:
    """Store the current --initial-cluster flag in the `membership` field of each PD where that field is empty.

    All ports must be assigned. Call this before and after adding a PD.
    """
    first = topology.initial_cluster
    members = (replace(m, membership=m.membership or first) if m.role is Role.PD else m for m in topology.members)
    return replace(topology, members=tuple(members))


def with_join_flags(topology: Topology, before: Topology) -> Topology:
    """Return the topology with a --join flag on each PD added since the topology `before`.

    All ports must be assigned.
    """
    return with_kept_memberships(topology, with_memberships(before), _join_flag(before.of_role(Role.PD)))


def with_rejoin_flag(topology: Topology, name: str) -> Topology:
    """Return the topology with the named PD set to join the others as a new member. All ports must be assigned."""
    return with_membership_flag(
        with_memberships(topology), name, _join_flag(remove_member(topology, name).of_role(Role.PD))
    )


def with_membership_flag(topology: Topology, name: str, flag: str) -> Topology:
    """Return the topology with the named PD's --initial-cluster or --join flag replaced by `flag`."""
    return replace(
        topology, members=tuple(replace(m, membership=flag) if m.name == name else m for m in topology.members)
    )


def _join_flag(pds: Iterable[Member]) -> str:
    return "--join=" + ",".join(pd.url(Purpose.CLIENT) for pd in pds)


def with_kept_memberships(topology: Topology, before: Topology, otherwise: str = "") -> Topology:
    """Copy each PD's --initial-cluster or --join flag from the PD of the same name in the topology `before`.

    A new PD gets the flag passed as `otherwise`.
    """
    had = {member.name: member.membership for member in before.of_role(Role.PD)}
    members = (replace(m, membership=had.get(m.name, otherwise)) if m.role is Role.PD else m for m in topology.members)
    return replace(topology, members=tuple(members))


def _replace_role_members(topology: Topology, role: Role, members: tuple[Member, ...]) -> Topology:
    """Return the topology with all members of one role replaced, at the same position in the member list."""
    first = next(i for i, member in enumerate(topology.members) if member.role is role)
    others = [member for member in topology.members if member.role is not role]
    return replace(topology, members=(*others[:first], *members, *others[first:]))
