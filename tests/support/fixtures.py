"""The three ways in which a test gets a cluster, from the cheapest to the most expensive. Use the first that fits."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from drillyard.model.topology import Topology
from tests.support.client_cluster import ClientCluster, started
from tests.support.virtual_cluster import on_virtual_cluster


@pytest.fixture
def virtual_cluster(tmp_path: Path) -> Callable[..., Any]:
    """`virtual_cluster(steps, topology=None, seed=1)` runs `await steps(cluster)` on virtual time.

    The shipped servers run inside the test's process, so waiting costs no real time and a busy machine changes nothing.
    """
    return partial(on_virtual_cluster, tmp_path)


@pytest.fixture(scope="module")
def shared_cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ClientCluster]:
    """Six server processes that the tests of one file share. Each test must leave every member running."""
    with started(tmp_path_factory.mktemp("home")) as cluster:
        yield cluster


@pytest.fixture
def own_cluster(tmp_path: Path) -> Iterator[Callable[..., ClientCluster]]:
    """`own_cluster(topology=None)` starts server processes for this test alone, and stops them afterwards.

    Use it for tests that need real processes, such as tests of signals, crash recovery, ports or the keeper.
    """
    with ExitStack() as stack:

        def start(topology: Topology | None = None) -> ClientCluster:
            return stack.enter_context(started(tmp_path / "home", topology))

        yield start
