"""One cluster for the tests of a file; each test leaves it with every member running."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from tests.support.client_cluster import ClientCluster, started


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ClientCluster]:
    home = tmp_path_factory.mktemp("home")
    with started(home) as subject, pytest.MonkeyPatch.context() as environment:
        environment.setenv("DRILLYARD_HOME", str(home))  # for the command line
        yield subject
