"""`scale` on real clusters: they grow and shrink under load, and keep what they acknowledged."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest

import drillyard
from drillyard import load
from drillyard.access import Scope
from drillyard.clients.pd_api import PdApi
from drillyard.errors import WrongState
from drillyard.faces.api import Wanted, Yard
from drillyard.judge.report import Entry, Silence
from drillyard.load import LoadPlan

PATIENCE_S = 110


@asynccontextmanager
async def loaded(cluster: drillyard.Cluster) -> AsyncIterator[None]:
    """A load for the block, which has to find every write that was acknowledged."""
    async with load.running(cluster.pd_endpoints, LoadPlan("a", rate=100, keys=200)) as running:
        await running.ready()
        yield
        end = await running.stop()
    await asyncio.to_thread(Path(end.history).unlink)
    assert end.is_good, end
    assert end.acknowledged > 100


async def names(cluster: drillyard.Cluster) -> list[str]:
    return [row.name for row in (await cluster.status()).members]


async def scaled(cluster: drillyard.Cluster, pd: int | None = None, tikv: int | None = None) -> drillyard.Report:
    report = await cluster.scale(pd=pd, tikv=tikv, timeout_s=PATIENCE_S)
    assert report.is_ready, report.trouble
    return report


def data_of(home: Path) -> list[str]:
    return sorted(path.name for path in home.glob("deployments/sized/data/*") if path.is_dir())


def test_a_cluster_grows_and_shrinks_under_load_and_keeps_its_data(tmp_path: Path) -> None:
    async def run() -> None:
        async with drillyard.cluster("sized", home=tmp_path, pd=1, tikv=1, timeout_s=PATIENCE_S) as cluster:
            async with loaded(cluster):
                report = await scaled(cluster, pd=3, tikv=3)
                assert await names(cluster) == ["pd0", "pd1", "pd2", "tikv0", "tikv1", "tikv2"]
                assert report.survivability is not None
                assert report.survivability.tikv.may_fail == report.survivability.pd.may_fail == 1, "three replicas"
                report = await scaled(cluster, pd=1, tikv=1)
                assert await names(cluster) == ["pd0", "tikv0"]
                assert data_of(tmp_path) == ["pd0", "tikv0"]
            await cluster.down()
            report = await Yard(tmp_path).up(Wanted(pd=1, tikv=2, timeout_s=PATIENCE_S), "sized")
            assert report.is_ready, report.trouble
            assert await names(cluster) == ["pd0", "tikv0", "tikv1"], "a cluster that is down grows with `up`"

    asyncio.run(run())


class StopAt(Silence):
    """Cancels what runs as soon as it has said something."""

    def __init__(self, words: str) -> None:
        self.words = words
        self.task: asyncio.Task[object] | None = None

    def hear(self, entry: Entry) -> None:
        if self.words in entry.text and self.task is not None:
            self.task.cancel()


def test_an_interrupted_change_is_finished_by_the_next_one(tmp_path: Path) -> None:
    async def interrupted(words: str, pd: int, tikv: int) -> None:
        listener = StopAt(words)
        work = Yard(tmp_path, listener).cluster("sized").scale(pd=pd, tikv=tikv, timeout_s=PATIENCE_S)
        listener.task = asyncio.create_task(work)
        with pytest.raises(asyncio.CancelledError):
            await listener.task

    async def run() -> None:
        async with drillyard.cluster("sized", home=tmp_path, pd=3, tikv=3, timeout_s=PATIENCE_S) as cluster:
            async with loaded(cluster):
                await interrupted("adding PD 4", 4, 5)
                await interrupted("adding 2 TiKV", 4, 5)
                await scaled(cluster, pd=4, tikv=5)
                assert len(await names(cluster)) == 9
                await interrupted("PD moves the regions", 3, 3)
                await interrupted("removing pd3", 3, 3)
                await scaled(cluster, pd=3, tikv=3)
                assert await names(cluster) == ["pd0", "pd1", "pd2", "tikv0", "tikv1", "tikv2"]
            await cluster.kill("tikv0")
            with pytest.raises(WrongState, match="not ready"):
                await cluster.scale(tikv=4)

    asyncio.run(run())


def test_more_replicas_than_stores_are_refused(tmp_path: Path) -> None:
    async def run() -> None:
        async with drillyard.cluster("sized", home=tmp_path, pd=1, tikv=4, timeout_s=PATIENCE_S) as cluster:
            async with cluster.door("all") as door:
                await door.call("set", {"setting": "replication.max-replicas", "value": 4}, "")
            with pytest.raises(WrongState, match="3 TiKV cannot hold 4 replicas"):
                await cluster.scale(tikv=3)
            assert len(await names(cluster)) == 5

    asyncio.run(run())


def test_a_store_that_pd_removes_while_it_is_taken_back_is_dropped(tmp_path, monkeypatch):
    keep_store, late = PdApi.keep_store, []

    async def too_late(pd, store_id):
        await pd.change_setting("schedule.replica-schedule-limit", 64)
        async with asyncio.timeout(PATIENCE_S):
            while not await pd.is_retired(store_id):  # noqa: ASYNC110
                await asyncio.sleep(0.2)
        late.append(store_id)
        await keep_store(pd, store_id)

    async def run():
        async with (
            drillyard.cluster("sized", home=tmp_path, pd=1, tikv=2, timeout_s=PATIENCE_S) as cluster,
            Scope.of(tmp_path).access("sized") as access,
        ):
            for kind in ("replica", "region"):
                await access.pd.change_setting(f"schedule.{kind}-schedule-limit", 0)
            store = max(await access.pd.stores(), key=lambda one: one.region_count)
            await access.pd.remove_store(store.store_id)
            monkeypatch.setattr(PdApi, "keep_store", too_late)
            await scaled(cluster, tikv=1)
            assert (late, len(await names(cluster))) == ([store.store_id], 2)

    asyncio.run(run())
