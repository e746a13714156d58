"""The Python API's context managers wait for a healthy cluster, clean up, and save evidence on failure."""

from __future__ import annotations

import asyncio
from pathlib import Path

import pytest

import drillyard
from drillyard.api import ClusterOptions, NotReady, Yard
from drillyard.clients.tikv import RawClient
from drillyard.errors import Misuse, NoSuchMember
from drillyard.model.topology import TopologyError
from tests.support.shell import Shell


@pytest.fixture
def home(tmp_path: Path) -> Path:
    return tmp_path / "home"


@pytest.fixture
def topology(home: Path) -> Path:
    """A topology file for one PD and one TiKV store on free ports."""
    return Shell(home).topology(1, 1)


def deployments(home: Path) -> list[str]:
    return sorted(path.name for path in (home / "deployments").iterdir())


def test_context_manager_starts_and_removes_a_cluster(home: Path, topology: Path) -> None:
    async def run() -> None:
        async with drillyard.cluster(home=home, topology=topology) as c:
            assert c.report is not None
            assert c.report.is_ready
            client = RawClient(c.pd_endpoints)
            assert (await client.put(b"k", b"v")).is_ok
            assert (await client.get(b"k")).value == b"v"
            client.close()
            assert (await c.stop("tikv0")).state == "stopped"
            assert not (await c.verify()).is_ready
            assert (await c.start("tikv0")).state == "running"
            assert (await c.verify(wait_s=60)).is_ready
            assert [line.member for line in await c.logs("pd0", lines=1)][:1] == ["pd0"]
            with pytest.raises(NoSuchMember, match="no member 'tikv9'"):
                await c.kill("tikv9")

    asyncio.run(run())
    assert deployments(home) == [], "the cluster directory should be removed"


def test_cluster_sync_keeps_and_reuses_a_named_cluster(home: Path, topology: Path) -> None:
    with drillyard.cluster_sync("mine", keep=True, home=home, topology=topology) as c:
        assert c.report is not None
        assert c.report.is_ready
        running = {row.name: row.pid for row in c.status().members}
    with drillyard.cluster_sync("mine", home=home) as again:
        assert {row.name: row.pid for row in again.status().members} == running, "running members should not restart"
    yard = Yard(home)
    standing = asyncio.run(yard.cluster("mine").status())
    assert standing.is_up, "a cluster that was already running should stay up"
    assert asyncio.run(yard.cluster("mine").down(delete_data=True)).is_clean


def test_exception_saves_evidence_before_data_is_deleted(home: Path, topology: Path) -> None:
    names: list[str] = []

    def block() -> None:
        with drillyard.cluster_sync(home=home, topology=topology) as c:
            names.append(c.name)
            raise ZeroDivisionError

    with pytest.raises(ZeroDivisionError) as raised:
        block()
    note = next(note for note in raised.value.__notes__ if note.startswith("drillyard: evidence saved in "))
    bundle = Path(note.removeprefix("drillyard: evidence saved in "))
    assert "Welcome to TiKV" in (bundle / "logs" / "tikv0.log").read_text()
    assert "GET /pd/api/v1/health\nHTTP 200" in (bundle / "pd" / "pd0.txt").read_text()
    assert sorted(path.name for path in (home / "deployments" / names[0]).iterdir()) == ["evidence"]


def test_failed_start_raises_not_ready_with_a_report(home: Path, topology: Path, tmp_path: Path) -> None:
    broken = tmp_path / "tikv-server"
    broken.write_text("#!/bin/sh\nexit 7\n")
    broken.chmod(0o755)
    refused = drillyard.cluster_sync(home=home, topology=topology, tikv_binary=str(broken))
    with pytest.raises(NotReady, match="exited with code 7") as raised, refused:
        pass
    trouble = raised.value.report.trouble
    assert trouble is not None
    assert trouble.culprit == "tikv0"
    assert Path(trouble.evidence).is_dir()


def test_cancellation_removes_the_cluster(home: Path, topology: Path) -> None:
    async def run() -> None:
        entered = asyncio.Event()

        async def block() -> None:
            async with drillyard.cluster(home=home, topology=topology):
                entered.set()
                await asyncio.Event().wait()

        task = asyncio.create_task(block())
        await entered.wait()
        task.cancel()
        with pytest.raises(asyncio.CancelledError):
            await task

    asyncio.run(run())
    assert asyncio.run(Yard(home).list()).standings == ()


@pytest.mark.parametrize(
    ("wanted", "told"),
    [
        (ClusterOptions(tikv=0), "0 TiKV members"),
        (ClusterOptions(profile="fast"), "unknown profile 'fast'"),
        (ClusterOptions(timeout_s=-1), "must be greater than 0, got -1"),
        (ClusterOptions(pd=3, topology="x.toml"), "a topology cannot be combined with member counts"),
    ],
)
def test_bad_input_is_refused_before_anything_starts(home: Path, wanted: ClusterOptions, told: str) -> None:
    with pytest.raises(TopologyError, match=told):
        asyncio.run(Yard(home).up(wanted))
    assert not home.exists()


def test_invalid_cluster_name_is_rejected(home: Path) -> None:
    with pytest.raises(Misuse, match="is not a valid cluster name"), drillyard.cluster_sync("Not a name", home=home):
        pass


@pytest.mark.parametrize(
    ("wanted", "pd", "tikv"),
    [
        (ClusterOptions(version="v8.1.0"), "pingcap/pd:v8.1.0", "pingcap/tikv:v8.1.0"),
        (ClusterOptions(version="v8.1.0", tikv_image="mine:1"), "pingcap/pd:v8.1.0", "mine:1"),
        (ClusterOptions(pd_image="mine:1"), "mine:1", None),
    ],
)
def test_images_by_version_or_by_name(wanted: ClusterOptions, pd: str, tikv: str | None) -> None:
    images = wanted.request("a").images
    assert images is not None
    assert (images.pd, images.tikv) == (pd, tikv)


def test_compose_runtime_defaults_to_the_upstream_profile() -> None:
    local, containers = (ClusterOptions(pd=1, runtime=runtime).request("a").topology for runtime in (None, "compose"))
    assert local is not None
    assert containers is not None
    assert (local.profile.value, containers.profile.value) == ("laptop", "upstream")
