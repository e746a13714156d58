"""Tests for the failure tolerance that `status` and `verify` report for the stub cluster."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable
from pathlib import Path

import pytest
from stub_cluster import PDS, TIKVS, RecordingListener, StubCluster, StubState

from drillyard import access
from drillyard.health.report import ClusterStatus, Report, ReportOutcome
from drillyard.model.deployment import ContainerNetwork
from drillyard.model.member import Exit
from drillyard.model.observation import Probe
from drillyard.operations import status
from drillyard.operations.status import DeploymentStatus
from drillyard.operations.up import verify

Change = Callable[[StubCluster], object]
TOLERATES_ONE_EACH = ("tolerates 1 PD failure and 1 TiKV failure",)
REGIONS = "/pd/api/v1/regions/key"


@pytest.fixture(autouse=True)
def _long_timeouts(monkeypatch: pytest.MonkeyPatch) -> None:
    """Raise the probe timeout so that only hung members time out, even on a busy machine."""
    monkeypatch.setattr(access, "QUICK_S", 20.0)


def run_status(directory: Path, change: Change = lambda stub: None) -> DeploymentStatus:
    async def run() -> DeploymentStatus:
        async with StubCluster(directory) as stub:
            change(stub)
            return await status.status(stub.access())

    return asyncio.run(run())


def tolerance_text(told: DeploymentStatus | Report) -> tuple[str, ...]:
    assert told.survivability is not None
    return told.survivability.text


def override_response(path: str, status: int, text: bytes) -> Change:
    return lambda stub: stub.world.bodies.__setitem__(f"/pd/api/v1/{path}", (status, text))


def kill_member(member: str) -> Change:
    return lambda stub: stub.runtime.end(member, Exit(None, 9, False, time.time()))


CASES: list[tuple[str, Change, tuple[str, ...]]] = [
    ("healthy", lambda stub: None, TOLERATES_ONE_EACH),
    (
        "a TiKV down",
        kill_member("tikv1"),
        (
            "tolerates 1 PD failure",
            "tolerates no TiKV failure: tikv1 is down; without tikv0 or tikv2, region 2 would lose its quorum",
        ),
    ),
    ("a PD down", kill_member("pd1"), ("tolerates no PD failure: pd1 is down", "tolerates 1 TiKV failure")),
    (
        "a replica that catches up",
        lambda stub: stub.world.pending.add(3),
        (
            "tolerates 1 PD failure",
            "without tikv0 or tikv1, region 2 would lose its quorum (tikv2 is still catching up)",
            "tolerates the failure of 1 other TiKV",
        ),
    ),
    (
        "more regions than are read",
        lambda stub: setattr(stub.world, "regions", 3000),
        (*TOLERATES_ONE_EACH, "only the first 1024 regions were checked"),
    ),
    (
        "a malformed response",
        override_response(
            "regions/key", 200, b'{"regions": [{"id": 2, "peers": [{"role_name": "King", "id": 1, "store_id": 1}]}]}'
        ),
        (
            "tolerates 1 PD failure",
            "TiKV failure tolerance unknown: pd0: invalid peer in the response: 'King' is not a valid PeerRole",
        ),
    ),
    (
        "no leader",
        lambda stub: stub.world.leader.update(dict.fromkeys(PDS, "")),
        ("tolerates 1 PD failure", "TiKV failure tolerance unknown: no PD member reports a leader"),
    ),
]


@pytest.mark.parametrize(("change", "text"), [case[1:] for case in CASES], ids=[case[0] for case in CASES])
def test_status_and_verify_say_the_same(tmp_path: Path, change: Change, text: tuple[str, ...]) -> None:
    async def run() -> tuple[DeploymentStatus, Report]:
        async with StubCluster(tmp_path) as stub:
            change(stub)
            return await status.status(stub.access()), await verify(stub.access())

    standing, report = asyncio.run(run())
    assert tolerance_text(standing) == text
    assert tolerance_text(report) == text


def test_status_lists_members_when_all_pds_hang(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.undo()
    standing = run_status(tmp_path, lambda stub: stub.world.hanging.update(PDS))
    assert [row.state for row in standing.members] == ["running"] * 6
    assert len(tolerance_text(standing)) == 1
    assert tolerance_text(standing)[0].startswith("failure tolerance unknown: no PD member is responding (pd0: ")


def test_tikv_tolerance_is_known_when_one_pd_hangs(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(access, "QUICK_S", 4.0)
    first, second = tolerance_text(run_status(tmp_path, lambda stub: stub.world.hanging.add("pd2")))
    assert first.startswith("PD failure tolerance unknown: pd2: ")
    assert second == "tolerates 1 TiKV failure"


def test_status_starts_no_relay_for_unreachable_containers(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    async def never(dials: object) -> bool:
        return False

    monkeypatch.setattr("drillyard.runtimes.compose.runtime.is_reachable", never)
    (text,) = tolerance_text(
        run_status(tmp_path, lambda stub: setattr(stub.runtime, "network", ContainerNetwork("net")))
    )
    reason = "reachable from this machine only through a relay"
    assert text.startswith(f"failure tolerance unknown: no PD member is responding (pd0: {reason}")


def test_tolerance_is_queried_only_by_status_of_a_running_cluster(tmp_path: Path) -> None:
    async def run() -> StubState:
        async with StubCluster(tmp_path) as stub:
            cluster = stub.access()
            assert (await status.runtime_status(cluster)).survivability is None
            assert (await status.connection(cluster)).standing.survivability is None
            for name in (*PDS, *TIKVS):
                kill_member(name)(stub)
            assert (await status.status(cluster)).survivability is None
            return stub.world

    assert asyncio.run(run()).asked == []


def test_regions_are_queried_only_after_checks_pass(tmp_path: Path) -> None:
    class Healer(RecordingListener):
        def __init__(self, world: StubState) -> None:
            super().__init__()
            self._world = world

        def see(self, picture: ClusterStatus) -> None:
            super().see(picture)
            assert (picture.observation.cluster_reading(Probe.REGIONS) is not None) == picture.readiness.is_ready
            if len(self.pictures) == 3:
                self._world.checks.clear()

    async def run() -> tuple[Report, StubState]:
        async with StubCluster(tmp_path) as stub:
            stub.world.checks = {"miss-peer": 1}
            return await verify(stub.access(Healer(stub.world)), wait_s=60), stub.world

    report, world = asyncio.run(run())
    assert report.ending is ReportOutcome.OK
    assert tolerance_text(report) == TOLERATES_ONE_EACH
    assert world.asked.count(REGIONS) == 1


def test_timed_out_wait_does_not_query_regions(tmp_path: Path) -> None:
    async def run() -> tuple[Report, StubState]:
        async with StubCluster(tmp_path) as stub:
            stub.world.checks = {"miss-peer": 1}
            return await verify(stub.access(), wait_s=0.1), stub.world

    report, world = asyncio.run(run())
    assert report.ending is ReportOutcome.NOT_READY
    assert report.survivability is None
    assert REGIONS not in world.asked


@pytest.mark.parametrize("regions", [30, 3000])
def test_verify_writes_once_at_each_leader_and_status_never(tmp_path: Path, regions: int) -> None:
    async def run() -> None:
        async with StubCluster(tmp_path) as stub:
            world, last = stub.world, regions + 1
            world.regions, world.led_by = regions, {5: 1, 6: 1, last - 1: 2}
            await status.status(stub.access())
            assert (world.puts, world.deletes) == (0, [])
            assert (await verify(stub.access())).is_ready
            probe_key = ("tikv0", last)
            assert sorted(world.deletes) == [("tikv0", 2), probe_key, ("tikv1", 5), ("tikv2", last - 1)]

    asyncio.run(run())


def test_status_detects_lagging_replicas(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(access, "QUICK_S", 2.5)
    text = tolerance_text(run_status(tmp_path, lambda stub: stub.world.behind.add(3)))
    assert "without tikv0 or tikv1, region 2 would lose its quorum (tikv2 is still catching up)" in text
