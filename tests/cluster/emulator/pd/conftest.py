"""Fixtures that provide emulated PD clusters, before bootstrap or with three stores."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.support.fake_stores import FakeStores
from tests.support.pd_processes import PdProcesses
from tests.support.waiting import until_async

V1 = "/pd/api/v1"


@contextmanager
def three_members(home: Path) -> Iterator[PdProcesses]:
    servers = PdProcesses(home)
    servers.start()
    try:
        servers.wait_until_whole()
        yield servers
    finally:
        servers.close()


@pytest.fixture
def servers(tmp_path: Path) -> Iterator[PdProcesses]:
    """Start three members for a single test, which is free to break them."""
    with three_members(tmp_path) as servers:
        yield servers


@pytest.fixture(scope="module")
def fresh(tmp_path_factory: pytest.TempPathFactory) -> Iterator[PdProcesses]:
    """Three members before anything was bootstrapped."""
    with three_members(tmp_path_factory.mktemp("fresh")) as servers:
        yield servers


@pytest.fixture(scope="module")
def whole(tmp_path_factory: pytest.TempPathFactory) -> Iterator[PdProcesses]:
    """Three members, three stores, one region with three voters."""

    async def fill(servers: PdProcesses) -> None:
        stores = FakeStores(servers.client_ports, [f"127.0.0.1:3{place}160" for place in range(3)])
        try:
            await stores.pd.find_leader()
            await stores.join()
            stores.start()
            await until_async(stores.has_three_voters, "three voters")
            await until_async(
                lambda: servers.told(0, f"{V1}/cluster/status")["is_initialized"], "the last heartbeat has arrived"
            )
            # A store that started in this second has no uptime yet.
            await until_async(lambda: "uptime" in servers.told(0, f"{V1}/store/3")["status"], "an uptime")
        finally:
            await stores.close()

    with three_members(tmp_path_factory.mktemp("whole")) as servers:
        asyncio.run(fill(servers))
        yield servers
