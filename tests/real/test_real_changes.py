"""Tests PD membership changes, leader elections and store replacement with a real PD."""

from __future__ import annotations

import asyncio
import json
import urllib.request
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest
from real_pd import executable

from drillyard.api import Yard
from drillyard.clients.pd_api import EVICTION
from drillyard.operations import pd_joining
from tests.support.shell import Shell
from tests.support.waiting import until

pytestmark = pytest.mark.timeout(600)


class RealCluster:
    def __init__(self, home: Path, binaries: list[str]) -> None:
        self.shell = Shell(home)
        self._binaries = binaries
        self._pd = ""

    def up(self, pd: int, tikv: int) -> None:
        ran = self.shell("up", "--topology", str(self.shell.topology(pd, tikv)), "--timeout", "100", *self._binaries)
        assert ran.code == 0, ran
        self._pd = self.run("connect").split()[0].split(",")[0]

    def run(self, command: str) -> str:
        ran = self.shell(*command.split())
        assert ran.code == 0, ran
        return ran.out

    def pd(self, path: str) -> Any:
        def answer() -> tuple[Any] | None:
            with suppress(OSError), urllib.request.urlopen(f"http://{self._pd}/pd/api/v1{path}", timeout=20) as found:
                return (json.load(found),)
            return None

        return until(answer, f"PD answers {path}")[0]

    def pds(self) -> list[str]:
        return sorted(one["name"] for one in self.pd("/members")["members"])

    def elect(self) -> None:
        other = "pd1" if self.pd("/leader").get("name") == "pd0" else "pd0"
        self.run(f"act transfer-pd-leader member={other}")

    def evicted(self) -> list[int]:
        return [int(store) for store in self.pd(f"/scheduler-config/{EVICTION}/list")["store-id-ranges"]]


@pytest.fixture(params=["emulated stores", "real stores"])
def cluster(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[RealCluster]:
    binaries = ["--pd-binary", str(executable("pd-server-81"))]
    if request.param == "real stores":
        binaries += ["--tikv-binary", str(request.getfixturevalue("real_tikv"))]
    made = RealCluster(tmp_path / "home", binaries)
    yield made
    made.shell.clear()


@pytest.mark.long
def test_several_pds_join_one_is_replaced_and_they_leave(cluster: RealCluster, monkeypatch: pytest.MonkeyPatch) -> None:
    cluster.up(pd=1, tikv=1)
    cluster.run("put cart bolts")
    cluster.run("scale --pd 3")
    assert cluster.pds() == ["pd0", "pd1", "pd2"]

    monkeypatch.setattr(pd_joining, "RECENT_S", 0.0)  # without the wait, etcd refuses the first start
    report = asyncio.run(Yard(cluster.shell.home).cluster("default").scale(pd=4))
    assert report.is_ready, report.trouble

    cluster.run("replace pd1")
    assert cluster.pds() == ["pd0", "pd1", "pd2", "pd3"]
    cluster.run("scale --pd 1")
    assert cluster.pds() == ["pd0"]
    assert cluster.run("get cart") == "bolts\n"


def test_an_eviction_lasts_through_elections_and_is_healed_during_one(cluster: RealCluster) -> None:
    cluster.up(pd=3, tikv=3)
    leader = max(cluster.pd("/stores")["stores"], key=lambda one: one["status"]["leader_count"])["store"]
    members = json.loads(cluster.run("verify --wait --json"))["report"]["members"]
    member = next(one["name"] for one in members if one["addresses"]["client"] == leader["address"])
    cluster.elect()
    cluster.run(f"fault add evict-leaders {member}")
    cluster.elect()
    assert EVICTION in cluster.run("act schedulers")
    assert "in effect" in cluster.run("fault list --json")
    assert cluster.evicted() == [leader["id"]]
    cluster.elect()
    cluster.run("fault heal --all")
    left = cluster.run("act schedulers")
    assert "balance-leader-scheduler" in left
    assert EVICTION not in left


def test_actions_and_faults_mean_the_new_store_of_a_replaced_member(cluster: RealCluster) -> None:
    cluster.up(pd=1, tikv=3)
    for kind in ("replica", "region"):  # the old store stays listed
        cluster.run(f"act set setting=schedule.{kind}-schedule-limit value=0 --yes")

    def stores() -> set[int]:
        return {one["store"]["id"] for one in cluster.pd("/stores")["stores"]}

    old = stores()
    with cluster.shell.begin("replace", "tikv1") as replacing:
        try:
            (new,) = until(lambda: stores() - old, "PD lists a new store", timeout_s=120)
        finally:
            replacing.kill()
    for _ in range(4):  # PD lists the stores in a different order each time
        cluster.run("act evict-leaders member=tikv1")
        assert cluster.evicted() == [new]
        refused = cluster.shell("fault", "add", "evict-leaders", "tikv1")
        assert f"{EVICTION}-{new}" in refused.err
    assert stores() == {*old, new}
