"""Changes that a deployment cannot take: members of another release, and a switch of TLS once it has data."""

from __future__ import annotations

from drillyard import release
from drillyard.errors import OtherRelease, PlanDiffers
from drillyard.runtimes.contract import Deployment, name_option, removal_of
from drillyard.runtimes.plans import EMULATED, Plan
from drillyard.topology import Role, Topology


def check_release(deployment: Deployment) -> None:
    """Raises OtherRelease when its keeper is of another release than the one that is installed."""
    if deployment.release is not None and deployment.release != release.of_members():
        raise other_release(deployment.name)


def check_start(deployment: Deployment, *members: str) -> None:
    """Emulated members of different releases may not understand each other, or apply one command differently."""
    if any(one.name in members and one.kind == EMULATED for one in deployment.members):
        check_release(deployment)


def other_release(name: str) -> OtherRelease:
    option = name_option(name)
    return OtherRelease(
        f"another release of drillyard started deployment {name!r}, and releases cannot be mixed",
        f"run `drillyard down{option}`, then `drillyard up{option}`; the data is kept",
    )


def check_tls(before: Plan, asked: Topology) -> None:
    """Raises PlanDiffers when TLS would be switched on or off for a cluster that has data."""
    had, wanted = (any(member.tls_paths for member in one.members) for one in (before.topology, asked))
    if had != wanted and any(any(before.data_dir(pd.name).glob("*")) for pd in before.topology.of_role(Role.PD)):
        raise PlanDiffers(
            f"TLS cannot be switched {'on' if wanted else 'off'} for deployment {before.name!r}: "
            f"PD's data names its members by {'https' if had else 'http'} URLs",
            f"use another name, or take it down with its data first ({removal_of(before.name)})",
        )
