"""Tell a member that this machine cannot reach from a member that is down.

Both fail a connection test, and PD lists a dead store as Up for another 20 s. A store is therefore called unreachable
only once the same process has sent PD a heartbeat after the first failed connection. A PD member needs no such wait,
because the PD leader checks its health on request.

The route is suspected only for new members, behind a tunnel, and where it has not worked yet. If a direct connection
that used to work fails, clients are probably affected too.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass, field

from drillyard.clients import calls
from drillyard.model.member import DeployedMember
from drillyard.model.observation import SILENT_STATES
from drillyard.model.topology import Role
from drillyard.runtimes.attached import queries
from drillyard.runtimes.attached.addresses import MappedRoute
from drillyard.runtimes.attached.discovery import MemberListing, build_member, down_reason
from drillyard.runtimes.attached.plans import AttachedPlan, FirstFailure
from drillyard.system import environment


@dataclass(slots=True)
class Reachability:
    unreachable: set[str] = field(default_factory=set)  # members that are alive, but cannot be reached
    undecided: set[str] = field(default_factory=set)  # stores whose next heartbeat will decide
    first_failures: dict[str, FirstFailure] = field(default_factory=dict)


async def check_members(
    plan: AttachedPlan, pd: str, listed: MemberListing, before: Iterable[DeployedMember], *, is_attaching: bool
) -> tuple[tuple[DeployedMember, ...], Reachability]:
    """Connect to each member and return its state. `pd` is the address at which PD responded, or empty."""
    dial = MappedRoute(plan.attachment.address_map).resolve_address
    pds = [member.addresses["client"] for member in listed.members if member.role is Role.PD]
    doubts_all = is_attaching or plan.attachment.address_map or pd not in pds
    trusted = set() if doubts_all else {member.name for member in plan.members} - plan.first_failures.keys()
    doubted = {
        member.name: [address for purpose, address in member.addresses.items() if purpose != "peer"]
        for member in listed.members
        if pd and member.name not in trusted
    }
    failures = await queries.check_connections(
        [address for one in listed.members for address in doubted.get(one.name, [one.addresses["client"]])], dial
    )
    failing = {name: tuple(filter(failures.get, own)) for name, own in doubted.items() if failures.keys() & own}
    needs_health = any(
        (failure := failures.get(member.addresses["client"]))
        and (failure.kind != calls.REFUSED or member.name in failing)
        for member in listed.members
        if member.role is Role.PD
    )
    health = await queries.fetch_pd_health(pd, dial) if pd and needs_health else {}
    is_tunnelled = pd not in pds and all(address in failures for address in pds)
    reach = judge_reachability(listed, failing, health, plan.first_failures, is_tunnelled=is_tunnelled)
    previous = {member.name: member for member in before}
    members = []
    for member in listed.members:
        name, failure = member.name, failures.get(member.addresses["client"])
        unreachable = failing[name] if name in reach.unreachable else ()
        why = "" if unreachable else down_reason(failure, listed.stores.get(name), health.get(name))
        started_at, path = listed.started_at.get(name), listed.deploy_paths.get(name, "")
        members.append(build_member(member, started_at, why, environment.now(), unreachable, previous.get(name), path))
    return tuple(members), reach


def judge_reachability(
    listed: MemberListing,
    failing: Collection[str],
    pd_health: Mapping[str, bool],
    before: Mapping[str, FirstFailure],
    *,
    is_tunnelled: bool,
) -> Reachability:
    """Judge the `failing` members.

    `is_tunnelled` means that PD responds, but at none of its advertised addresses. This shows that the route is at
    fault, so PD's word for a member is enough.
    """
    found = Reachability()
    for member in listed.members:
        if (name := member.name) not in failing:
            continue
        if member.role is Role.PD:
            found.first_failures[name] = FirstFailure()
            if pd_health.get(name, is_tunnelled):
                found.unreachable.add(name)
            continue
        store, started_at = listed.stores[name], listed.started_at[name]
        first = before.get(name)
        if first is None or first.started_at != started_at:
            first = FirstFailure(store.last_heartbeat, started_at)
        found.first_failures[name] = first
        if store.state not in SILENT_STATES:
            is_alive = is_tunnelled or store.last_heartbeat > first.last_heartbeat
            (found.unreachable if is_alive else found.undecided).add(name)
    return found
