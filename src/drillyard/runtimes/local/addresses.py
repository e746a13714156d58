"""Reject address changes that conflict with a cluster's existing data."""

from __future__ import annotations

from drillyard.errors import PlanDiffers
from drillyard.model.deployment import removal_command
from drillyard.model.member import EMULATED
from drillyard.model.topology import Member, Purpose, Role, Topology
from drillyard.runtimes.local.plans import Plan


def check_urls(before: Plan, asked: Topology) -> None:
    """Raise PlanDiffers if a member's new address conflicts with the addresses stored in the cluster's data."""
    _check_pds(before, asked)
    _check_stores(before, asked)


def _members_with_data(plan: Plan, role: Role) -> dict[str, Member]:
    return {member.name: member for member in plan.topology.of_role(role) if any(plan.data_dir(member.name).glob("*"))}


def _check_stores(before: Plan, asked: Topology) -> None:
    """Raise PlanDiffers if a store would take over another store's address.

    PD would refuse to register the store, and the failure would look as if the store had lost its data.
    """
    owners = {
        (member.host, member.ports[Purpose.CLIENT]): name
        for name, member in _members_with_data(before, Role.TIKV).items()
    }
    for new in asked.of_role(Role.TIKV):
        port = new.ports.get(Purpose.CLIENT, 0)
        if (owner := owners.get((new.host, port), new.name)) != new.name:
            raise PlanDiffers(
                f"{new.name} cannot listen on port {port}: that address is registered in PD for {owner}",
                f"give {new.name} a port that no other store has used",
            )


def _check_pds(before: Plan, asked: Topology) -> None:
    """Reject changes to a PD's peer URL, which the other PDs have stored."""
    pds = _members_with_data(before, Role.PD)
    may_move = len(pds) == 1 and before.executables.pd.kind != EMULATED  # a single PD has no peers
    for old, new in ((pds[pd.name], pd) for pd in asked.of_role(Role.PD) if pd.name in pds):
        port = old.ports[Purpose.PEER]
        if bool(old.tls_paths) != bool(new.tls_paths):
            change = f"TLS cannot be switched {'on' if new.tls_paths else 'off'}"
        elif (new.host, new.ports.get(Purpose.PEER, port)) != (old.host, port) and not may_move:
            change = "the peer address of a PD cannot be changed"
        else:
            continue
        raise PlanDiffers(
            f"{change} for cluster {before.name!r}: its data records {old.name} at {old.url(Purpose.PEER)}",
            f"use another name, or remove the cluster and its data first ({removal_command(before.name)})",
        )
