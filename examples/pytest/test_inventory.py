"""Test the inventory on a six-node cluster, both in normal operation and while a node is killed or paused."""

from __future__ import annotations

import asyncio
from collections.abc import Callable

import pytest
from inventory import Inventory

import drillyard

Cluster = drillyard.SyncCluster


def test_stock_is_the_sum_of_movements(tikv_cluster: Cluster) -> None:
    async def scenario() -> None:
        inventory = Inventory(tikv_cluster.pd_endpoints)
        assert await inventory.stock("bolts") == 0
        await inventory.move("bolts", 30)
        await inventory.move("bolts", -12)
        await inventory.move("bolts-m8", 5)
        assert await inventory.stock("bolts") == 18

    asyncio.run(scenario())


def test_stock_spans_multiple_scan_pages(tikv_cluster: Cluster) -> None:
    async def scenario() -> None:
        inventory = Inventory(tikv_cluster.pd_endpoints)
        await inventory.move("nuts", 0)
        await asyncio.gather(*(inventory.move("nuts", 1) for _ in range(1200)))
        assert await inventory.stock("nuts") == 1200

    asyncio.run(scenario())


def test_item_name_with_slash_is_rejected() -> None:
    with pytest.raises(ValueError, match="invalid item name 'a/b'"):
        asyncio.run(Inventory([]).move("a/b", 1))


def region_leader(cluster: Cluster) -> str:
    return cluster.leader_of(b"stock/bolts/")


def pd_leader(cluster: Cluster) -> str:
    return cluster.verify().pd_leader


FAULTS = {
    "region leader killed": (region_leader, Cluster.kill),
    "region leader paused": (region_leader, Cluster.pause),
    "PD leader killed": (pd_leader, Cluster.kill),
}


@pytest.mark.parametrize(("choose", "strike"), FAULTS.values(), ids=FAULTS)
def test_movements_count_exactly_once_during_a_fault(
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
