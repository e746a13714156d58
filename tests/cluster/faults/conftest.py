"""Fixtures for injecting faults into a cluster that is shared by the tests in a module."""

from __future__ import annotations

import asyncio
import json
import urllib.request
from typing import Any

import pytest

from drillyard.access import OperationContext
from drillyard.faults import inject
from drillyard.faults.fault import Fault, InjectedFault
from drillyard.runtimes.local.controls import secret_headers
from tests.support.client_cluster import ClientCluster


class Faults:
    """Injects and heals faults synchronously, and observes their effects through the members' HTTP endpoints."""

    def __init__(self, cluster: ClientCluster) -> None:
        assert cluster.home is not None
        self.home = cluster.home
        self.yard = OperationContext.for_home(self.home)
        self.at = cluster
        self.name = cluster.cluster.name
        self.directory = self.yard.runtime.home.directory(self.name)

    def add(
        self, kind: str, target: str, for_s: float | None = None, force: bool = False, **options: Any
    ) -> InjectedFault:
        wanted = Fault(kind, target, options, for_s)
        return asyncio.run(inject.add(self.yard.open_cluster(self.name), wanted, force=force))

    def heal(self, fault: InjectedFault) -> InjectedFault:
        return asyncio.run(inject.heal(self.yard.open_cluster(self.name), fault.id))

    def heal_all(self) -> tuple[InjectedFault, ...]:
        return asyncio.run(inject.heal_all(self.yard.open_cluster(self.name)))

    def active(self) -> tuple[InjectedFault, ...]:
        return asyncio.run(inject.list_active_faults(self.yard, self.name))

    def address(self, member: str) -> str:
        row = next(row for row in self.at.cluster.status().members if row.name == member)
        return row.addresses.get("status") or row.addresses["client"]

    def state(self, member: str) -> str:
        return next(row.state for row in self.at.cluster.status().members if row.name == member)

    def get(self, member: str, path: str, timeout_s: float = 20.0) -> Any:
        headers = secret_headers(self.directory) if path.startswith("/drillyard/") else {}
        request = urllib.request.Request(f"http://{self.address(member)}{path}", headers=headers)
        with urllib.request.urlopen(request, timeout=timeout_s) as answer:
            body = answer.read()
        return json.loads(body) if body else None


@pytest.fixture(scope="module")
def faults(shared_cluster: ClientCluster) -> Faults:
    return Faults(shared_cluster)
