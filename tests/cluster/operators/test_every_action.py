"""Run every action on emulated members with API version 2. `tests/real` covers version 1 with a real PD."""

import asyncio

import pytest

from tests.support.every_action import try_every_action


@pytest.mark.timeout(600)
def test_every_action_and_undo_on_many_regions(tmp_path):
    asyncio.run(try_every_action(tmp_path / "home", api_version=2))
