"""Members of different releases are never mixed in one deployment."""

from __future__ import annotations

from drillyard.errors import OtherRelease
from drillyard.model.deployment import Deployment, name_option
from drillyard.model.member import EMULATED
from drillyard.system import release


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
