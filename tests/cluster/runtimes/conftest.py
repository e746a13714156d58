"""Fixtures for a local runtime with a temporary home directory and non-default ports."""

from __future__ import annotations

import asyncio
import os
from collections.abc import Iterator
from pathlib import Path

import pytest

from drillyard.model.topology import PREFERRED_PORTS
from drillyard.runtimes.local.runtime import LocalRuntime


@pytest.fixture(autouse=True)
def _own_ports(monkeypatch: pytest.MonkeyPatch) -> None:
    """Give each test process its own port range, away from the default PD and TiKV ports."""
    base = 21000 + os.getpid() % 97 * 100
    starts = {key: (base + at * 20, 1) for at, key in enumerate(PREFERRED_PORTS)}
    monkeypatch.setattr("drillyard.system.ports.PREFERRED_PORTS", starts)
    monkeypatch.delenv("DRILLYARD_PORT_OFFSET", raising=False)  # an offset could leave no ports in range


@pytest.fixture
def runtime(tmp_path: Path) -> Iterator[LocalRuntime]:
    """A local runtime whose clusters are stopped after the test."""
    made = LocalRuntime(tmp_path / "home")
    yield made
    for name in made.cluster_names():
        asyncio.run(made.stop(name))
