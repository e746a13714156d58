"""The stored plan of an attached cluster: its PD addresses, granted permissions and last known members."""

from __future__ import annotations

import json
from collections.abc import Iterable
from functools import lru_cache
from pathlib import Path
from typing import Any

import msgspec
from msgspec import Struct

from drillyard.clients.calls import split_address
from drillyard.model.topology import TLS_KEYS, Member, Profile, Purpose, Role, Topology
from drillyard.runtimes.attached.addresses import is_valid_mapping
from drillyard.runtimes.plan_files import read_plan, write_private
from drillyard.runtimes.registry import ATTACHED

FORMAT = 1


class KnownMember(Struct, frozen=True):
    name: str
    role: Role
    kind: str
    addresses: dict[str, str]  # keyed by `Purpose` value


class Attachment(Struct, frozen=True):
    """Connection settings and permissions for an attached cluster. `pd` holds the addresses that the user gave."""

    pd: tuple[str, ...]
    cluster_id: int
    tls_paths: tuple[str, str, str] | None = None
    may_write: bool = False
    may_act: bool = False
    address_map: dict[str, str] = {}


class FirstFailure(Struct, frozen=True):
    """What PD reported about a store when connecting to it first failed. See `reachability`."""

    last_heartbeat: float = 0.0
    started_at: float = 0.0


class AttachedPlan(Struct, frozen=True):
    """Implementation of `contract.StoredPlan` for an attached cluster."""

    directory: Path
    attachment: Attachment
    members: tuple[KnownMember, ...]
    first_failures: dict[str, FirstFailure] = {}  # keyed by member name

    @property
    def name(self) -> str:
        return self.directory.name

    @property
    def reserved_ports(self) -> dict[int, str]:
        return {}

    @property
    def topology(self) -> Topology:
        return build_topology(self.members, self.attachment.tls_paths)


def build_topology(known: Iterable[KnownMember], tls_paths: tuple[str, str, str] | None = None) -> Topology:
    """Build a topology from the known members. Raises TopologyError if they are invalid.

    The cluster's actual timing settings are unknown, so the upstream defaults are assumed.
    """
    return _cached_topology(
        tuple((member.name, member.role, member.addresses[Purpose.CLIENT.value]) for member in known), tls_paths
    )


@lru_cache(maxsize=8)  # every PD request loads the plan, and validating hundreds of members is slow
def _cached_topology(known: tuple[tuple[str, Role, str], ...], tls_paths: tuple[str, str, str] | None) -> Topology:
    members = []
    for name, role, address in known:
        host, port = split_address(address)
        config = dict(zip(TLS_KEYS[role], tls_paths, strict=True)) if tls_paths else {}
        members.append(Member(name, role, host, {Purpose.CLIENT: port}, config=config))
    return Topology(tuple(members), Profile.UPSTREAM)


def load(directory: Path) -> AttachedPlan | None:
    """Load the plan, or return None if there is none. Raises PlanUnreadable if it is corrupt."""

    def parse(content: dict[str, Any]) -> AttachedPlan:
        try:
            attachment = msgspec.convert(content["attachment"], Attachment)
            members = msgspec.convert(content["members"], tuple[KnownMember, ...])
            failures = msgspec.convert(content.get("first_failures", {}), dict[str, FirstFailure])
        except msgspec.ValidationError as error:
            raise ValueError(error) from error
        if not all(is_valid_mapping(*pair) for pair in attachment.address_map.items()):
            raise ValueError("the address map is invalid")
        plan = AttachedPlan(directory, attachment, members, failures)
        _ = plan.topology  # validates the members
        return plan

    return read_plan(directory / ATTACHED.plan_file, FORMAT, parse)


def save(plan: AttachedPlan) -> None:
    content = {
        "format": FORMAT,
        "attachment": plan.attachment,
        "members": plan.members,
        "first_failures": plan.first_failures,
    }
    write_private(plan.directory / ATTACHED.plan_file, json.dumps(msgspec.to_builtins(content), indent=1) + "\n")
