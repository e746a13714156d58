"""Validate addresses, and translate those that members advertise into ones that this machine can reach."""

from __future__ import annotations

import re
from collections.abc import Mapping

from drillyard.model.deployment import Deployment
from drillyard.runtimes.contract import MemberRoute

ADDRESS = re.compile(r"([A-Za-z0-9_.-]{1,253}|\[[0-9A-Fa-f:.]{2,45}\]):([1-9][0-9]{0,4})")


class MappedRoute(MemberRoute):
    """Applies an address map. An entry for HOST:PORT takes precedence over an entry for the whole host."""

    def __init__(self, address_map: Mapping[str, str]) -> None:
        self._map = address_map

    def resolve_address(self, address: str) -> str:
        host, _, port = address.rpartition(":")
        return self._map.get(address) or f"{self._map.get(host, host)}:{port}"

    def refresh(self, deployment: Deployment) -> None:
        self._map = deployment.address_map


def is_address(text: str) -> bool:
    found = ADDRESS.fullmatch(text)
    return found is not None and int(found[2]) < 1 << 16


def is_valid_mapping(advertised: str, reachable: str) -> bool:
    """True if both sides are addresses, or both are hosts."""
    return any(is_address(f"{advertised}{port}") and is_address(f"{reachable}{port}") for port in ("", ":1"))
