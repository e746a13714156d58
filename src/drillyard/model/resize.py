"""Which members come and which go when a cluster changes its size. Values only; nothing here acts.

Rules: a new member has the settings of the last one of its role, and a name of its own. The last members go first. A PD
keeps the flag by which it found its cluster at its first start: its data belong to that cluster, whoever came or went
later.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass, replace
from itertools import count

from drillyard.model.topology import (
    FULL_REPLICAS,
    MOST_MEMBERS,
    Member,
    Purpose,
    Role,
    Topology,
    TopologyError,
    TopologyProblem,
)


@dataclass(frozen=True, slots=True)
class Size:
    """How many members of each role are wanted. None: as many as there are."""

    pd: int | None = None
    tikv: int | None = None

    def __post_init__(self) -> None:
        problems = [
            TopologyProblem(role.value, f"{wanted} {role.title} members", f"give a number from 1 to {MOST_MEMBERS}")
            for role in Role
            if (wanted := self.of(role)) is not None and not 1 <= wanted <= MOST_MEMBERS
        ]
        if self.pd is None and self.tikv is None:
            problems.append(TopologyProblem("size", "no size is given", "add `--tikv N` or `--pd N`"))
        if problems:
            raise TopologyError(problems)

    def of(self, role: Role) -> int | None:
        return self.pd if role is Role.PD else self.tikv

    @property
    def options(self) -> str:
        """As the command line has it."""
        return "".join(f" --{role.value} {self.of(role)}" for role in Role if self.of(role) is not None)


def grown(topology: Topology, role: Role, wanted: int) -> Topology:
    """The topology with as many members of the role as are wanted; never fewer than it has."""
    there = topology.of_role(role)
    if not there or wanted <= len(there):
        return topology
    names = {member.name for member in topology.members}
    free = (name for number in count(len(there)) if (name := f"{role.value}{number}") not in names)
    new = [replace(there[-1], name=next(free), ports={}, membership="") for _ in range(wanted - len(there))]
    return _with(topology, role, (*there, *new))


def without(topology: Topology, name: str) -> Topology:
    return replace(topology, members=tuple(member for member in topology.members if member.name != name))


def leaving(topology: Topology, role: Role, wanted: int | None) -> tuple[Member, ...]:
    """The members to remove, the last one first."""
    there = topology.of_role(role)
    return there[: wanted - 1 : -1] if wanted is not None else ()


def replicas_of(topology: Topology, stores: int, now: int) -> int:
    """How many replicas each region is to have with so many stores: as many as in a new cluster of that size. Another
    number than those that new clusters have was set by somebody, and is kept."""
    sized = grown(topology, Role.TIKV, stores)
    for member in leaving(sized, Role.TIKV, stores):
        sized = without(sized, member.name)
    usual = sized.config_of(sized.of_role(Role.PD)[0])["replication.max-replicas"]
    count = int(str(usual)) if str(usual).isdecimal() else sized.replicas
    return count if now in (1, FULL_REPLICAS) and count <= stores else now


def size_to_grow(before: Topology, asked: Topology) -> Size | None:
    """The size to which a deployment has to grow to have the members that are asked for; None when that is not all."""
    counts = {role: max(len(before.of_role(role)), len(asked.of_role(role))) for role in Role}
    target = before
    for role, wanted in counts.items():
        target = grown(target, role, wanted)
    return Size(counts[Role.PD], counts[Role.TIKV]) if target != before and has_same_members(target, asked) else None


def size_to_become(before: Topology, asked: Topology) -> Size | None:
    """The size at which a deployment has the members that are asked for; None when it has them, or never would."""
    target = before
    for role in Role:
        wanted = len(asked.of_role(role))
        if not wanted:
            return None
        target = grown(target, role, wanted)
        for member in leaving(target, role, wanted):
            target = without(target, member.name)
    if target == before or not has_same_members(target, asked):
        return None
    return Size(len(asked.of_role(Role.PD)), len(asked.of_role(Role.TIKV)))


def has_same_members(one: Topology, other: Topology) -> bool:
    """By their names and roles."""
    return {(m.name, m.role) for m in one.members} == {(m.name, m.role) for m in other.members}


def with_memberships(topology: Topology) -> Topology:
    """A settled topology whose PDs have the flag of their first start: those that have none yet, and settled ports,
    began together; call this before and after a PD is added."""
    first = topology.initial_cluster
    members = (replace(m, membership=m.membership or first) if m.role is Role.PD else m for m in topology.members)
    return replace(topology, members=tuple(members))


def joining(topology: Topology, before: Topology) -> Topology:
    """A settled topology in which the PDs that were not there before join those that were."""
    return with_kept_memberships(topology, with_memberships(before), _join(before.of_role(Role.PD)))


def rejoining(topology: Topology, name: str) -> Topology:
    """A settled topology in which one PD joins the others, as a new one."""
    return started_by(with_memberships(topology), name, _join(without(topology, name).of_role(Role.PD)))


def started_by(topology: Topology, name: str, flag: str) -> Topology:
    """With another membership for one PD."""
    return replace(
        topology, members=tuple(replace(m, membership=flag) if m.name == name else m for m in topology.members)
    )


def _join(pds: Iterable[Member]) -> str:
    return "--join=" + ",".join(pd.url(Purpose.CLIENT) for pd in pds)


def with_kept_memberships(topology: Topology, before: Topology, otherwise: str = "") -> Topology:
    """The memberships that PDs of the same names had before."""
    had = {member.name: member.membership for member in before.of_role(Role.PD)}
    members = (replace(m, membership=had.get(m.name, otherwise)) if m.role is Role.PD else m for m in topology.members)
    return replace(topology, members=tuple(members))


def _with(topology: Topology, role: Role, members: tuple[Member, ...]) -> Topology:
    """The same topology with other members of one role, in the place of the old ones."""
    first = next(i for i, member in enumerate(topology.members) if member.role is role)
    others = [member for member in topology.members if member.role is not role]
    return replace(topology, members=(*others[:first], *members, *others[first:]))
