"""`scale` when it is interrupted, refused or overtaken by PD. `operations/test_scale.py` resizes real processes."""

import asyncio
from dataclasses import replace
from functools import partial

import pytest

from drillyard import Cluster
from drillyard.clients.pd_api import PdApi
from drillyard.errors import WrongState
from drillyard.health.report import NullListener
from drillyard.model import resize
from drillyard.model.topology import Topology
from drillyard.operations.scale import scale
from tests.support.scaling import PATIENCE_S, loaded, names, scaled
from tests.support.waiting import until_async


class CancelAt(NullListener):
    """Cancels `task` as soon as a progress message contains `words`."""

    def __init__(self, words):
        self.words = words
        self.task = None

    def hear(self, entry):
        if self.words in entry.text and self.task is not None:
            self.task.cancel()


def test_an_interrupted_change_is_finished_by_the_next_one(virtual_cluster):
    async def steps(access):
        async def interrupted(words, pd, tikv):
            listener = CancelAt(words)
            observed = Cluster(replace(access.scope, listener=listener), access.name)
            listener.task = asyncio.create_task(observed.scale(pd=pd, tikv=tikv, timeout_s=PATIENCE_S))
            with pytest.raises(asyncio.CancelledError):
                await listener.task

        cluster = Cluster(access.scope, access.name)
        async with loaded(cluster):
            await interrupted("adding PD 4", 4, 5)
            await interrupted("scaling TiKV from 3 to 5", 4, 5)
            await scaled(cluster, pd=4, tikv=5)
            assert len(await names(cluster)) == 9
            await interrupted("PD is moving regions", 3, 3)
            await interrupted("removing pd3", 3, 3)
            await scaled(cluster, pd=3, tikv=3)
            assert await names(cluster) == ["pd0", "pd1", "pd2", "tikv0", "tikv1", "tikv2"]
        await cluster.kill("tikv0")
        with pytest.raises(WrongState, match="not healthy"):
            await cluster.scale(tikv=4)

    virtual_cluster(steps)


def test_more_replicas_than_stores_are_refused(virtual_cluster):
    async def steps(access):
        cluster = Cluster(access.scope, access.name)
        async with cluster.door("all") as door:
            await door.call("set", {"setting": "replication.max-replicas", "value": 4}, "")
        with pytest.raises(WrongState, match="3 TiKV cannot hold 4 replicas"):
            await cluster.scale(tikv=3)
        assert len(await names(cluster)) == 5

    virtual_cluster(steps, Topology.of(pd=1, tikv=4))


def test_a_store_that_pd_removes_while_it_is_taken_back_is_dropped(virtual_cluster, monkeypatch):
    keep_store, late = PdApi.cancel_store_removal, []

    async def too_late(pd, store_id):
        await pd.change_setting("schedule.replica-schedule-limit", 64)
        await until_async(partial(pd.is_retired, store_id), "the store is a tombstone", PATIENCE_S, interval_s=0.2)
        late.append(store_id)
        await keep_store(pd, store_id)

    async def steps(access):
        cluster = Cluster(access.scope, access.name)
        for kind in ("replica", "region"):
            await access.pd.change_setting(f"schedule.{kind}-schedule-limit", 0)
        store = max(await access.pd.stores(), key=lambda one: one.region_count)
        await access.pd.remove_store(store.store_id)
        monkeypatch.setattr(PdApi, "cancel_store_removal", too_late)
        await scaled(cluster, tikv=1)
        assert (late, len(await names(cluster))) == ([store.store_id], 2)

    virtual_cluster(steps, Topology.of(pd=1, tikv=2))


def break_new_members(monkeypatch, *broken):
    """Give these members an unknown flag when they are added, so that they exit at once."""
    add_members = resize.add_members

    def add_broken(*arguments):
        grown = add_members(*arguments)
        members = (replace(one, flags=("--no-such",)) if one.name in broken else one for one in grown.members)
        return replace(grown, members=tuple(members))

    monkeypatch.setattr(resize, "add_members", add_broken)


@pytest.mark.parametrize(
    ("size", "broken"),
    [({"tikv": 5}, ["tikv3", "tikv4"]), ({"tikv": 5}, ["tikv3"]), ({"tikv": 5}, ["tikv4"]), ({"pd": 2}, ["pd1"])],
)
def test_a_failed_scale_out_is_scaled_back(virtual_cluster, monkeypatch, size, broken):
    async def steps(access):
        cluster = Cluster(access.scope, access.name)
        before = await names(cluster)
        break_new_members(monkeypatch, *broken)
        report = await cluster.scale(**size)
        assert not report.is_ready
        assert any("to undo it: drillyard scale" in entry.text for entry in report.timeline)
        await asyncio.sleep(5)
        await scaled(cluster, pd=1, tikv=3)
        assert (await names(cluster), len(await access.pd.stores())) == (before, 3)

    virtual_cluster(steps, Topology.of(pd=1))


def test_a_store_that_exits_while_still_empty_is_scaled_back(virtual_cluster):
    async def steps(access):
        cluster = Cluster(access.scope, access.name)
        await access.pd.change_setting("schedule.region-schedule-limit", 0)
        await scaled(cluster, tikv=4)
        await cluster.kill("tikv3")
        await scaled(cluster, tikv=3)
        assert len(await access.pd.stores()) == 3

    virtual_cluster(steps, Topology.of(pd=1))


@pytest.mark.parametrize("knows_regions", [True, False])
def test_a_store_with_data_that_pd_has_forgotten_is_kept(virtual_cluster, monkeypatch, knows_regions):
    list_stores = PdApi.stores

    async def steps(access):
        async def other_stores(pd, **options):
            return tuple(one for one in await list_stores(pd, **options) if one.address != address)

        cluster, address = Cluster(access.scope, access.name), (await access.refresh()).member("tikv2").address
        await cluster.kill("tikv2")
        monkeypatch.setattr(PdApi, "stores", other_stores)
        if not knows_regions:
            monkeypatch.setattr(PdApi, "regions", lambda *_: asyncio.sleep(0, []))
        with pytest.raises(WrongState, match="cannot scale an unhealthy cluster"):
            await scale(access, resize.ClusterSize(tikv=2))
        assert "tikv2" in await names(cluster)

    virtual_cluster(steps, Topology.of(pd=1))
