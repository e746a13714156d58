"""Every action and every undo against a real PD."""

import asyncio

import pytest
from real_pd import executable

from tests.support.every_action import try_every_action

pytestmark = pytest.mark.timeout(900)


@pytest.mark.long
def test_with_emulated_stores(tmp_path):
    asyncio.run(try_every_action(tmp_path / "home", 1, pd_binary=executable("pd-server-81")))


@pytest.mark.parametrize("api_version", [1, 2])
def test_with_real_stores(tmp_path, real_tikv, api_version):
    binaries = {"pd_binary": executable("pd-server-81"), "tikv_binary": real_tikv}
    asyncio.run(try_every_action(tmp_path / "home", api_version, **binaries))
