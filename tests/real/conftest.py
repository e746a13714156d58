from __future__ import annotations

import os
import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest
from real_pd import RealPd


@pytest.fixture(scope="session")
def real_tikv() -> Path:
    """Return the tikv-server binary set in DRILLYARD_TIKV_BINARY, or skip the test if the variable is unset."""
    named = os.environ.get("DRILLYARD_TIKV_BINARY")
    if not named:
        pytest.skip("needs a real TiKV: set DRILLYARD_TIKV_BINARY to a tikv-server")
    found = shutil.which(named)
    assert found, f"DRILLYARD_TIKV_BINARY={named} cannot be run"
    return Path(found).absolute()


@pytest.fixture(scope="module")
def pd(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RealPd]:
    """Start three real PD 8.1 members. PD 6.6 is covered by the conformance and mixed-cluster tests."""
    with RealPd("81", tmp_path_factory.mktemp("pd")) as pd:
        yield pd
