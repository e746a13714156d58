"""Tests that PD data directories from earlier releases keep their data and accept new writes."""

from __future__ import annotations

import json
import tarfile
from pathlib import Path

import pytest
from record_pd_format import COLLECTED, FOREVER_S, PORTS

from drillyard.emulator.version import ON_DISK_FORMAT
from tests.support.pd_processes import PdProcesses
from tests.support.waiting import until

RECORDED = Path(__file__).with_name("recorded")


@pytest.mark.parametrize("former", range(2, ON_DISK_FORMAT))
def test_a_directory_of_a_former_format_is_opened(tmp_path: Path, former: int) -> None:
    with tarfile.open(RECORDED / f"format-{former}.tar.xz") as archive:
        archive.extractall(tmp_path, filter="data")
    servers = PdProcesses(tmp_path, 1)
    address = f"http://127.0.0.1:{PORTS[1]}"  # the recorded peer address determines the member's identity
    try:
        for start in (1, 2):
            servers.start(advertise_peer_urls=address, initial_cluster=f"pd0={address}")
            servers.wait_for_leader()
            points = servers.told(0, "/pd/api/v1/gc/safepoint")
            assert points["gc_safe_point"] == COLLECTED
            assert points["service_gc_safe_points"] == [
                {"service_id": "backup", "expired_at": FOREVER_S, "safe_point": 400},
                {"service_id": "gc_worker", "expired_at": FOREVER_S, "safe_point": 300},
            ]
            assert servers.told(0, "/pd/api/v1/stores")["count"] == 3
            assert servers.told(0, "/pd/api/v1/regions")["count"] == 1
            spaces = until(lambda: servers.ask(0, "/pd/api/v2/keyspaces"), "the keyspaces")["keyspaces"]
            assert [each["name"] for each in spaces] == ["DEFAULT", "new"][:start]
            if start == 1:
                assert servers.send(0, "POST", "/pd/api/v2/keyspaces", {"name": "new"})[0] == 200
            servers.kill(0)
    finally:
        servers.close()
    assert json.loads((tmp_path / "pd0" / "drillyard.json").read_text())["format"] == ON_DISK_FORMAT
