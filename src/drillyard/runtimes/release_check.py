"""Prevent members from different Drillyard releases from running in the same cluster."""

from __future__ import annotations

from drillyard.errors import OtherRelease
from drillyard.model.deployment import Deployment, format_name_option
from drillyard.model.member import EMULATED
from drillyard.system import release


def check_release(deployment: Deployment) -> None:
    """Raise OtherRelease if the cluster's keeper was started by a different Drillyard release."""
    if deployment.release is not None and deployment.release != release.member_checksum():
        raise release_mismatch_error(deployment.name)


def check_release_before_start(deployment: Deployment, *members: str) -> None:
    """Raise OtherRelease if starting these members would mix emulators from different releases.

    Such members might use incompatible messages, or apply the same Raft command differently.
    """
    if any(member.name in members and member.kind == EMULATED for member in deployment.members):
        check_release(deployment)


def release_mismatch_error(name: str) -> OtherRelease:
    option = format_name_option(name)
    return OtherRelease(
        f"cluster {name!r} was started by another release of Drillyard, and releases cannot be mixed",
        f"run `drillyard down{option}`, then `drillyard up{option}`; the data is kept",
    )
