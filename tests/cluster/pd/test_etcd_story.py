"""PD's members answer as the etcd in a real PD does: the same requests, the recorded answers."""

from __future__ import annotations

import asyncio
from pathlib import Path

import pytest

from tests.support import etcd_story
from tests.support.pd_processes import PdProcesses


@pytest.mark.parametrize("whom", ["the only member", "a member that does not lead"])
def test_requests_are_answered_as_by_a_real_etcd(tmp_path: Path, whom: str) -> None:
    servers = PdProcesses(tmp_path, 1 if whom == "the only member" else 3)
    (tmp_path / "pd.toml").write_text("")  # with PD's own timings, from which the shortest lease follows
    servers.start()
    try:
        servers.wait_until_whole()
        leader = servers.wait_for_leader()
        told = asyncio.run(etcd_story.tell(servers.client_ports[(leader + 1) % len(servers.names)]))
    finally:
        servers.close()
    assert not (wrong := etcd_story.unlike(told)), "\n".join(wrong)
