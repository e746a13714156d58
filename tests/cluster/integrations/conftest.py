"""Give each test a temporary user test suite, and remove its clusters afterwards."""

from __future__ import annotations

import asyncio
import signal
from collections.abc import Iterator
from pathlib import Path

import pytest
from users_suite import Suite

from drillyard.api import Yard

# Background shell jobs ignore SIGINT. Restore the handler so that pytest subprocesses do not inherit that setting.
signal.signal(signal.SIGINT, signal.default_int_handler)


@pytest.fixture
def suite(tmp_path: Path) -> Iterator[Suite]:
    made = Suite(tmp_path)
    yield made
    yard = Yard(made.home)
    for standing in asyncio.run(yard.list()).standings:
        asyncio.run(yard.cluster(standing.name).down(delete_data=True))
