from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest
from tikv_cluster import Cluster

from tests.support.fake_pd import FakePd
from tests.support.tikv_members import TikvProcess


class SteadyProcess(TikvProcess):
    """A store that keeps its leadership through machine stalls, for tests that do not retry requests."""

    config = """raft-election-timeout-ticks = 100
[pessimistic-txn]
wait-for-lock-timeout = "60s"
"""


@pytest.fixture(scope="session")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    """Start three shared stores. Tests must not stop or break them."""
    home = tmp_path_factory.mktemp("stores")
    with FakePd() as pd:
        members = [SteadyProcess(home / f"tikv{number}", pd.endpoints) for number in range(3)]
        try:
            for member in members:
                member.start()
            cluster = Cluster(pd, members)
            cluster.wait_replicated()
            yield cluster
        finally:
            for member in members:
                member.kill()


@pytest.fixture
def fragile(tmp_path: Path) -> Iterator[Cluster]:
    """Yield unstarted stores for a single test, under two fake PD members."""
    with FakePd(members=2) as pd:
        members = [TikvProcess(tmp_path / f"tikv{number}", pd.endpoints) for number in range(3)]
        try:
            yield Cluster(pd, members)
        finally:
            for member in members:
                member.kill()
