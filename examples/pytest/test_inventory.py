"""Test the inventory on a six-node cluster, both in normal operation and while a node is killed or paused."""

from __future__ import annotations

import asyncio
from collections.abc import Callable

import pytest
from inventory import Inventory

import drillyard

Cluster = drillyard.SyncCluster


def test_stock_is_what_came_in_less_what_went_out(tikv_cluster: Cluster) -> None:
    async def scenario() -> None:
        inventory = Inventory(tikv_cluster.pd_endpoints)
        assert await inventory.stock("bolts") == 0
        await inventory.move("bolts", 30)
        await inventory.move("bolts", -12)
        await inventory.move("bolts-m8", 5)
        assert await inventory.stock("bolts") == 18

    asyncio.run(scenario())


def test_more_movements_than_one_page_holds(tikv_cluster: Cluster) -> None:
    async def scenario() -> None:
        inventory = Inventory(tikv_cluster.pd_endpoints)
        await inventory.move("nuts", 0)
        await asyncio.gather(*(inventory.move("nuts", 1) for _ in range(1200)))
        assert await inventory.stock("nuts") == 1200

    asyncio.run(scenario())


def test_a_name_that_would_mix_two_items_is_refused() -> None:
    with pytest.raises(ValueError, match="invalid item name 'a/b'"):
        asyncio.run(Inventory([]).move("a/b", 1))


def leading_store(cluster: Cluster) -> str:
    return cluster.leader_of(b"stock/bolts/")


def leading_pd(cluster: Cluster) -> str:
    return cluster.verify().pd_leader


FAULTS = {
    "region leader killed": (leading_store, Cluster.kill),
    "region leader paused": (leading_store, Cluster.pause),
    "PD leader killed": (leading_pd, Cluster.kill),
}


@pytest.mark.parametrize(("choose", "strike"), FAULTS.values(), ids=FAULTS)
def test_nothing_is_lost_or_counted_twice_while(
    tikv_cluster: Cluster, choose: Callable[[Cluster], str], strike: Callable[[Cluster, str], object]
) -> None:
    async def scenario() -> None:
        inventory = Inventory(tikv_cluster.pd_endpoints)
        await inventory.move("bolts", 100)
        victim = await asyncio.to_thread(choose, tikv_cluster)
        work = asyncio.gather(*(take_one_by_one(inventory, 10) for _ in range(4)))
        await asyncio.to_thread(strike, tikv_cluster, victim)  # use a thread so that the writes continue
        await work
        await take_one_by_one(Inventory(tikv_cluster.pd_endpoints), 10)  # a new client must work too
        assert await inventory.stock("bolts") == 50

    asyncio.run(scenario())


async def take_one_by_one(inventory: Inventory, count: int) -> None:
    for _ in range(count):
        await inventory.move("bolts", -1)
