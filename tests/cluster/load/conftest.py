"""The shared cluster, with `DRILLYARD_HOME` set so that the command line finds it."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from tests.support.client_cluster import ClientCluster


@pytest.fixture(scope="module")
def cluster(shared_cluster: ClientCluster) -> Iterator[ClientCluster]:
    with pytest.MonkeyPatch.context() as environment:
        environment.setenv("DRILLYARD_HOME", str(shared_cluster.home))
        yield shared_cluster
