"""The cause `addresses-unreachable`: members are alive, but this machine has no route to their addresses."""

from __future__ import annotations

from collections.abc import Iterable

from drillyard.health.causes.cause import NO_DATA_LOST, Cause, RuleMatch, join_names
from drillyard.health.facts import DiagnosisInput
from drillyard.model.member import DeployedMember

MAX_LISTED_ADDRESSES = 9

NAME = "addresses-unreachable"
MEANING = (
    "PD reports that members of an attached cluster are alive, but this machine cannot connect to the addresses that "
    "they advertise. This is usual behind a tunnel, or outside a Kubernetes or Docker network."
)
TEXT = "this machine cannot reach advertised addresses of members that PD reports as alive: {found}"
DATA = f"{NO_DATA_LOST}; these members cannot be checked from here, and clients on this machine cannot use them"
FIX = (
    "run Drillyard inside the cluster's network, or forward each address and attach again with "
    "--map-address ADVERTISED=REACHABLE; if the addresses should work from here, check firewalls and DNS"
)


def detect_unreachable_addresses(facts: DiagnosisInput) -> RuleMatch | None:
    return _match(facts.member_state(member.name) for member in facts.observation.started.members)


def diagnose_addresses(members: Iterable[DeployedMember]) -> Cause | None:
    """Apply the rule without running the health checks."""
    match = _match(members)
    return Cause(NAME, TEXT.format(found=match.found), DATA, FIX, match.members) if match else None


def _match(members: Iterable[DeployedMember]) -> RuleMatch | None:
    affected = [member for member in members if member.unreachable]
    listed = [f"{address} ({member.name})" for member in affected for address in member.unreachable]
    if len(listed) > MAX_LISTED_ADDRESSES:
        listed[MAX_LISTED_ADDRESSES:] = [f"{len(listed) - MAX_LISTED_ADDRESSES} more"]
    return RuleMatch(tuple(member.name for member in affected), join_names(listed)) if affected else None


RULE_FIELDS = (NAME, MEANING, detect_unreachable_addresses, TEXT, DATA, FIX)  # the arguments of its `StateRule`
