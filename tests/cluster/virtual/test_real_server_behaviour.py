"""Behaviour of PD and TiKV 8.5.5 that drills depend on, and that a kinder emulator would hide."""

import asyncio
from dataclasses import replace

import pytest

from drillyard.drills.trial.setup import KEYSPACE_SPLIT_KEYS
from drillyard.drills.trial.state_reader import StateReader
from drillyard.faults import inject
from drillyard.faults.fault import Fault
from drillyard.model.deployment import Operation
from drillyard.model.topology import Role, Topology
from tests.support.pd_steps import leader

MIB = 1 << 20


def stores_with(config):
    members = Topology.of().members
    return replace(
        Topology.of(), members=tuple(replace(m, config=config) if m.role is Role.TIKV else m for m in members)
    )


async def used_mib(cluster):
    store = await cluster.store_of("tikv0")
    return (store.capacity - store.available) / MIB


def test_an_empty_store_counts_two_full_raft_log_files(virtual_cluster):
    topology = stores_with({"raftstore.capacity": "512MB", "raft-engine.target-file-size": "128MB"})
    assert 256 <= virtual_cluster(used_mib, topology) < 258


def test_a_store_measures_its_disk_once_a_minute(virtual_cluster):
    async def steps(cluster):
        before = await used_mib(cluster)
        async with cluster.raw_client(5) as client:
            assert (await client.put(b"key", bytes(2 * MIB))).is_ok
        await asyncio.sleep(45)
        assert await used_mib(cluster) == before
        await asyncio.sleep(20)
        assert await used_mib(cluster) >= before + 2

    virtual_cluster(steps, stores_with({"raftstore.capacity": "512MB"}))


def test_regions_never_merge_across_the_keyspace_bounds(virtual_cluster):
    async def steps(cluster):
        keys = [key.hex() for key in sorted([b"a", b"s", *KEYSPACE_SPLIT_KEYS])]
        await cluster.pd.request("POST", "/regions/split", {"split_keys": keys})
        await cluster.pd.change_setting("split-merge-interval", "1s")
        await asyncio.sleep(120)
        starts = {bytes.fromhex(region["start_key"]) for region in await cluster.pd.regions(10)}
        assert starts == {b"", *KEYSPACE_SPLIT_KEYS}

    virtual_cluster(steps)


def test_a_slow_save_holds_back_only_the_physical_part_of_timestamps(virtual_cluster):
    async def steps(cluster):
        async with cluster.txn_client() as client:
            stamps = [(await client.begin()).start_ts]
            await cluster.disk_control.delay_syncs(cluster.member(await leader(cluster)), 1500)
            for _ in range(40):
                await asyncio.sleep(0.1)
                stamps.append((await asyncio.wait_for(client.begin(), 0.2)).start_ts)
        assert stamps == sorted(set(stamps))
        assert len({stamp >> 18 for stamp in stamps}) < 30

    virtual_cluster(steps)


def test_pd_setting_its_first_cluster_version_is_not_the_operators_change(virtual_cluster):
    async def steps(cluster):
        reader, seen = StateReader(cluster), []
        for version in ("0.0.0", "8.1.0", "0.0.0", "8.1.0"):
            await cluster.pd.request("POST", "/config/cluster-version", {"cluster-version": version})
            changes = await reader.read_changes(is_whole=True)
            seen.append(changes and changes.now.get("config.cluster-version"))
        assert seen == [None, None, "0.0.0", "8.1.0"]

    virtual_cluster(steps)


@pytest.mark.parametrize(("lost_logs", "starts"), [(0, 1), (2, 3), (99, 5)])
def test_a_fault_restarts_a_store_whose_fatal_error_was_lost(virtual_cluster, monkeypatch, lost_logs, starts):
    async def steps(cluster):
        before, read_logs = cluster.member("tikv1").starts, type(cluster.runtime).log_tails

        async def lose_first_logs(*arguments):
            is_lost = (await cluster.refresh()).member("tikv1").starts - before <= lost_logs
            return () if is_lost else await read_logs(*arguments)

        monkeypatch.setattr(type(cluster.runtime), "log_tails", lose_first_logs)
        async with inject.temporary_fault(cluster, Fault("wipe", "tikv1")) as fault:
            assert fault.has_effect
            return (await cluster.refresh()).member("tikv1").starts - before

    assert virtual_cluster(steps) == starts


@pytest.mark.parametrize("is_destroyed", [False, True])
def test_a_move_to_a_dead_store_does_not_delay_its_removal(virtual_cluster, is_destroyed):
    async def steps(cluster):
        [region] = await cluster.pd.regions(1)
        stores = {f"tikv{number}": (await cluster.store_of(f"tikv{number}")).store_id for number in range(4)}
        name = next(name for name in stores if all(peer["store_id"] != stores[name] for peer in region["peers"]))
        await cluster.runtime.operate_member(cluster.name, name, Operation.KILL)
        move = {"name": "add-peer", "region_id": region["id"], "store_id": stores[name]}
        await cluster.pd.request("POST", "/operators", move)
        await asyncio.sleep(3)
        await cluster.pd.remove_store(stores[name], is_destroyed=is_destroyed)
        await asyncio.sleep(30)
        assert stores[name] not in [store.store_id for store in await cluster.pd.stores()]

    virtual_cluster(steps, Topology.of(tikv=4))
