"""Addresses that do not fit the data of a deployment."""

from __future__ import annotations

from drillyard.errors import PlanDiffers
from drillyard.model.deployment import removal_of
from drillyard.model.member import EMULATED
from drillyard.model.topology import Member, Purpose, Role, Topology
from drillyard.runtimes.local.plans import Plan


def check_urls(before: Plan, asked: Topology) -> None:
    """Raises PlanDiffers when a member would get an address that does not fit what the cluster has stored."""
    _check_pds(before, asked)
    _check_stores(before, asked)


def _with_data(plan: Plan, role: Role) -> dict[str, Member]:
    return {one.name: one for one in plan.topology.of_role(role) if any(plan.data_dir(one.name).glob("*"))}


def _check_stores(before: Plan, asked: Topology) -> None:
    """PD refuses a store at the address of another one, and that would look like a store that has lost its data."""
    owners = {(one.host, one.ports[Purpose.CLIENT]): name for name, one in _with_data(before, Role.TIKV).items()}
    for new in asked.of_role(Role.TIKV):
        port = new.ports.get(Purpose.CLIENT, 0)
        if (owner := owners.get((new.host, port), new.name)) != new.name:
            raise PlanDiffers(
                f"{new.name} cannot listen on port {port}: PD knows {owner} at that address",
                f"give {new.name} a port that no other store has had",
            )


def _check_pds(before: Plan, asked: Topology) -> None:
    """The others know a PD by its peer URL."""
    pds = _with_data(before, Role.PD)
    may_move = len(pds) == 1 and before.executables.pd.kind != EMULATED  # nobody connects to a single one
    for old, new in ((pds[pd.name], pd) for pd in asked.of_role(Role.PD) if pd.name in pds):
        port = old.ports[Purpose.PEER]
        if bool(old.tls_paths) != bool(new.tls_paths):
            change = f"TLS cannot be switched {'on' if new.tls_paths else 'off'}"
        elif (new.host, new.ports.get(Purpose.PEER, port)) != (old.host, port) and not may_move:
            change = "the peer address of a PD cannot be changed"
        else:
            continue
        raise PlanDiffers(
            f"{change} for deployment {before.name!r}: its data names {old.name} as {old.url(Purpose.PEER)}",
            f"use another name, or take it down with its data first ({removal_of(before.name)})",
        )
