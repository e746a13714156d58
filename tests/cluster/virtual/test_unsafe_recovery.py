"""Stores are lost for good, and PD's unsafe recovery brings their regions back."""

import asyncio

import pytest

from drillyard.clients.pd_requests import PdHttpError
from drillyard.model.deployment import Operation
from drillyard.model.topology import Topology
from drillyard.operations.operate import operate
from tests.support import lost_stores as lost
from tests.support.lost_stores import FINISHED, KEYS, PATH
from tests.support.waiting import until_async


async def stores_of_a_region(cluster):
    await lost.spread(cluster)
    return sorted(lost.stores_of((await lost.regions_of(cluster))[10]))


@pytest.mark.parametrize("seed", [1, *(pytest.param(seed, marks=pytest.mark.long) for seed in range(2, 6))])
def test_two_of_five_stores_are_lost_under_load(virtual_cluster, seed):
    async def steps(cluster):
        *failed, survivor = await stores_of_a_region(cluster)
        log = cluster.member((await cluster.store_names())[survivor]).log_path
        async with lost.load(cluster):
            await asyncio.sleep(2)
            names = await lost.kill(cluster, failed)
            async with cluster.raw_client(2) as client:
                assert not (await client.get(KEYS[10])).is_ok
            assert await cluster.pd.request("POST", PATH, {"stores": failed}) == "Request has been accepted."
            stages = await lost.outcome(cluster)
            assert [stage["info"] for stage in stages] == [
                *(
                    f"Unsafe recovery enters {s} stage"
                    for s in ("collect report", "force leader", "demote Failed voter")
                ),
                FINISHED,
            ]
            assert all([await cluster.pd.is_retired(store_id) for store_id in failed])
            assert await lost.read_all(cluster) == dict.fromkeys(KEYS, b"before")
            await lost.write_all(cluster, b"after")
            await lost.refilled(cluster, failed)
        tombstone = await cluster.pd.request("GET", f"/store/{failed[0]}")
        assert tombstone["status"]["region_count"] > 0, "real PD keeps the last counts of a tombstone"
        await lost.forget(cluster, names)
        assert "Unsafe recovery, enter force leader state" in log.read_text()

    virtual_cluster(steps, Topology.of(tikv=5), seed)


def test_keys_that_lost_every_replica_get_an_empty_region_that_survives_a_restart(virtual_cluster):
    async def steps(cluster):
        failed = await stores_of_a_region(cluster)
        gone = await lost.keys_only_on(cluster, failed)
        names = await lost.kill(cluster, failed)
        await cluster.pd.request("POST", PATH, {"stores": failed})
        stages = await lost.outcome(cluster)
        assert stages[-1]["info"] == FINISHED
        assert stages[-1]["details"][0].startswith("newly created empty regions: ")
        for name in sorted({f"tikv{number}" for number in range(6)} - set(names)):
            await operate(cluster, Operation.KILL, name)
            await operate(cluster, Operation.START, name)
        assert await lost.read_all(cluster) == {key: None if key in gone else b"before" for key in KEYS}
        await lost.write_all(cluster, b"after")
        await lost.refilled(cluster, failed)
        await lost.forget(cluster, names)

    virtual_cluster(steps, Topology.of(tikv=6))


def test_a_survivor_that_is_behind_brings_back_old_data_and_an_old_range(virtual_cluster):
    async def steps(cluster):
        failed = [(await cluster.store_of(name)).store_id for name in ("tikv0", "tikv1")]
        await lost.write_all(cluster, b"old")
        await asyncio.sleep(1)
        await operate(cluster, Operation.KILL, "tikv2")
        await lost.write_all(cluster, b"new")
        await cluster.pd.request("POST", "/regions/split", {"split_keys": [KEYS[10].hex()]})
        await lost.kill(cluster, failed)
        await operate(cluster, Operation.START, "tikv2")
        await cluster.pd.request("POST", PATH, {"stores": failed})
        assert (await lost.outcome(cluster))[-1]["info"] == FINISHED
        assert await lost.read_all(cluster) == dict.fromkeys(KEYS, b"old")
        assert await cluster.pd.region_count() == 1

    virtual_cluster(steps)


def test_a_dead_store_that_is_not_named_is_waited_for_until_the_timeout(virtual_cluster):
    async def steps(cluster):
        named, unnamed, alive = sorted(await cluster.store_names())
        await lost.write_all(cluster, b"before")
        await lost.kill(cluster, [named, unnamed])
        with pytest.raises(PdHttpError, match=f"store {alive} is up and connected"):
            await cluster.pd.request("POST", PATH, {"stores": [named, alive]})
        assert not await cluster.pd.is_retired(named)
        await cluster.pd.request("POST", PATH, {"stores": [named], "timeout": 30})
        with pytest.raises(PdHttpError, match="unsafe recovery is running"):
            await cluster.pd.request("POST", PATH, {"stores": [named, unnamed]})
        stages = await lost.outcome(cluster)
        assert stages[-1]["info"].startswith("Unsafe recovery Failed: Exceeds timeout")
        assert f"Stores that have not dispatched plan: {unnamed}" in stages[-1]["details"]
        assert await cluster.pd.is_retired(named)

        await cluster.pd.remove_store(unnamed, is_destroyed=True)
        await cluster.pd.request("POST", PATH, {"auto-detect": True})
        assert (await lost.outcome(cluster))[-1]["info"] == FINISHED
        assert await lost.read_all(cluster) == dict.fromkeys(KEYS, b"before")

    virtual_cluster(steps)


def test_a_new_leader_of_pd_needs_the_request_again(virtual_cluster):
    async def steps(cluster):
        failed = sorted(await cluster.store_names())[:2]
        await lost.write_all(cluster, b"before")
        await lost.kill(cluster, failed)
        await cluster.pd.request("POST", PATH, {"stores": failed})

        async def is_forcing():
            return len(await cluster.pd.request("GET", f"{PATH}/show")) > 2

        await until_async(is_forcing, "the force leader stage", timeout_s=120, interval_s=0.25)
        await operate(cluster, Operation.KILL, await cluster.pd.leader())
        await asyncio.sleep(5)
        assert await cluster.pd.request("GET", f"{PATH}/show") == [{"info": "No on-going recovery."}]
        await cluster.pd.request("POST", PATH, {"stores": failed})
        assert (await lost.outcome(cluster))[-1]["info"] == FINISHED
        assert await lost.read_all(cluster) == dict.fromkeys(KEYS, b"before")

    virtual_cluster(steps)
