from __future__ import annotations

import os
import re
import shutil
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from real_pd import RealPd
from xdist.scheduler import LoadScopeScheduling

IN_CONTAINERS = re.compile(r"test_(compose_\w+|\w+_links)\.py")
WITH_OWN_NAMES = re.compile(r"test_(compose_failures|compose_file_plain|\w+_links)\.py")


class ByParts(LoadScopeScheduling):
    """Three parts of about the same length. Tests with containers mostly wait, so they are two of them; those that may
    use the same names in Docker are in the same part."""

    def _split_scope(self, nodeid: str) -> str:
        if WITH_OWN_NAMES.search(nodeid):
            return "containers with names of their own"
        return "containers" if IN_CONTAINERS.search(nodeid) else "processes"


@pytest.hookimpl(optionalhook=True)
def pytest_xdist_make_scheduler(config: pytest.Config, log: Any) -> ByParts:
    return ByParts(config, log)


@pytest.fixture(scope="session")
def real_tikv() -> Path:
    """The tikv-server that DRILLYARD_TIKV_BINARY names. Without the variable the test is skipped."""
    named = os.environ.get("DRILLYARD_TIKV_BINARY")
    if not named:
        pytest.skip("needs a real TiKV: set DRILLYARD_TIKV_BINARY to a tikv-server")
    found = shutil.which(named)
    assert found, f"DRILLYARD_TIKV_BINARY={named} cannot be run"
    return Path(found).absolute()


@pytest.fixture(scope="module")
def pd(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RealPd]:
    """Three real PD members, freshly started and healthy. The era before has its part in conformance and in mixed
    deployments."""
    with RealPd("81", tmp_path_factory.mktemp("pd")) as pd:
        yield pd
