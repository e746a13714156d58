"""A runtime under a temporary home, on ports that no default uses."""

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
    """Tests that run side by side start looking at different places, and never at the real servers' ports."""
    base = 21000 + os.getpid() % 97 * 100
    starts = {key: (base + at * 20, 1) for at, key in enumerate(PREFERRED_PORTS)}
    monkeypatch.setattr("drillyard.system.ports.PREFERRED_PORTS", starts)
    monkeypatch.delenv("DRILLYARD_PORT_OFFSET", raising=False)  # with it there may be no port left


@pytest.fixture
def runtime(tmp_path: Path) -> Iterator[LocalRuntime]:
    """The runtime; whatever it still runs at the end is taken down."""
    made = LocalRuntime(tmp_path / "home")
    yield made
    for name in made.names():
        asyncio.run(made.stop(name))
