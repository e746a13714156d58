"""What may still fail, asked of a stub cluster: by `status` in one bounded look, by `verify` behind the gates."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable
from pathlib import Path

import pytest
from stub_cluster import PDS, TIKVS, Heard, StubCluster, World

from drillyard import access
from drillyard.health.report import ClusterStatus, Report, ReportOutcome
from drillyard.model.deployment import Network
from drillyard.model.member import Exit
from drillyard.model.observation import Probe
from drillyard.operations import status
from drillyard.operations.status import DeploymentStatus
from drillyard.operations.up import verify

Change = Callable[[StubCluster], object]
ANY_ONE = ("tolerates 1 PD failure and 1 TiKV failure",)
REGIONS = "/pd/api/v1/regions/key"


@pytest.fixture(autouse=True)
def _patience(monkeypatch: pytest.MonkeyPatch) -> None:
    """Enough for a busy machine: who does not hang has answered by then."""
    monkeypatch.setattr(access, "QUICK_S", 20.0)


def stand(directory: Path, change: Change = lambda stub: None) -> DeploymentStatus:
    async def run() -> DeploymentStatus:
        async with StubCluster(directory) as stub:
            change(stub)
            return await status.status(stub.access())

    return asyncio.run(run())


def text_of(told: DeploymentStatus | Report) -> tuple[str, ...]:
    assert told.survivability is not None
    return told.survivability.text


def body(path: str, status: int, text: bytes) -> Change:
    return lambda stub: stub.world.bodies.__setitem__(f"/pd/api/v1/{path}", (status, text))


def end(member: str) -> Change:
    return lambda stub: stub.runtime.end(member, Exit(None, 9, False, time.time()))


CASES: list[tuple[str, Change, tuple[str, ...]]] = [
    ("healthy", lambda stub: None, ANY_ONE),
    (
        "a TiKV down",
        end("tikv1"),
        (
            "tolerates 1 PD failure",
            "tolerates no TiKV failure: tikv1 is down; without tikv0 or tikv2, region 2 would lose its quorum",
        ),
    ),
    ("a PD down", end("pd1"), ("tolerates no PD failure: pd1 is down", "tolerates 1 TiKV failure")),
    (
        "a replica that catches up",
        lambda stub: stub.world.pending.add(3),
        (
            "tolerates 1 PD failure",
            "without tikv0 or tikv1, region 2 would lose its quorum (tikv2 still catches up)",
            "tolerates the failure of 1 other TiKV",
        ),
    ),
    (
        "more regions than are read",
        lambda stub: setattr(stub.world, "regions", 3000),
        (*ANY_ONE, "only the first 1024 regions were checked"),
    ),
    (
        "an answer that makes no sense",
        body("regions/key", 200, b'{"regions": [{"id": 2, "peers": [{"role_name": "King", "id": 1, "store_id": 1}]}]}'),
        (
            "tolerates 1 PD failure",
            "unknown for TiKV: pd0: the answer holds a peer with 'King' is not a valid PeerRole",
        ),
    ),
    (
        "no leader",
        lambda stub: stub.world.leader.update(dict.fromkeys(PDS, "")),
        ("tolerates 1 PD failure", "unknown for TiKV: no PD member names a leader to ask"),
    ),
]


@pytest.mark.parametrize(("change", "text"), [case[1:] for case in CASES], ids=[case[0] for case in CASES])
def test_status_and_verify_say_the_same(tmp_path: Path, change: Change, text: tuple[str, ...]) -> None:
    async def run() -> tuple[DeploymentStatus, Report]:
        async with StubCluster(tmp_path) as stub:
            change(stub)
            return await status.status(stub.access()), await verify(stub.access())

    standing, report = asyncio.run(run())
    assert text_of(standing) == text
    assert text_of(report) == text


def test_status_tells_the_members_whoever_hangs(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.undo()
    standing = stand(tmp_path, lambda stub: stub.world.hanging.update(PDS))
    assert [row.state for row in standing.members] == ["running"] * 6
    assert len(text_of(standing)) == 1
    assert text_of(standing)[0].startswith("unknown: no PD answers (pd0: ")


def test_one_pd_that_hangs_hides_nothing_of_the_others(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(access, "QUICK_S", 4.0)
    first, second = text_of(stand(tmp_path, lambda stub: stub.world.hanging.add("pd2")))
    assert first.startswith("unknown for PD: pd2: ")
    assert second == "tolerates 1 TiKV failure"


def test_containers_out_of_reach_are_not_asked_and_no_relay_is_started(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def never(dials: object) -> bool:
        return False

    monkeypatch.setattr("drillyard.runtimes.compose.runtime.is_reachable", never)
    (text,) = text_of(stand(tmp_path, lambda stub: setattr(stub.runtime, "network", Network("net"))))
    assert text.startswith("unknown: no PD answers (pd0: not reached from here without a relay")


def test_only_status_asks_and_only_of_what_is_up(tmp_path: Path) -> None:
    async def run() -> World:
        async with StubCluster(tmp_path) as stub:
            cluster = stub.access()
            assert (await status.runtime_status(cluster)).survivability is None
            assert (await status.connection(cluster)).standing.survivability is None
            for name in (*PDS, *TIKVS):
                end(name)(stub)
            assert (await status.status(cluster)).survivability is None
            return stub.world

    assert asyncio.run(run()).asked == []


def test_while_gates_are_closed_no_region_is_asked_for(tmp_path: Path) -> None:
    class Healer(Heard):
        def __init__(self, world: World) -> None:
            super().__init__()
            self._world = world

        def see(self, picture: ClusterStatus) -> None:
            super().see(picture)
            assert (picture.observation.cluster_reading(Probe.REGIONS) is not None) == picture.readiness.is_ready
            if len(self.pictures) == 3:
                self._world.checks.clear()

    async def run() -> tuple[Report, World]:
        async with StubCluster(tmp_path) as stub:
            stub.world.checks = {"miss-peer": 1}
            return await verify(stub.access(Healer(stub.world)), wait_s=60), stub.world

    report, world = asyncio.run(run())
    assert report.ending is ReportOutcome.OK
    assert text_of(report) == ANY_ONE
    assert world.asked.count(REGIONS) == 1


def test_a_wait_that_ends_before_the_gates_are_open_has_not_asked(tmp_path: Path) -> None:
    async def run() -> tuple[Report, World]:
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


def test_status_asks_the_leader_how_far_its_replicas_are(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(access, "QUICK_S", 2.5)
    text = text_of(stand(tmp_path, lambda stub: stub.world.behind.add(3)))
    assert "without tikv0 or tikv1, region 2 would lose its quorum (tikv2 still catches up)" in text
