"""Tests recovering PD from one surviving member or from scratch, using pd-recover's requests on virtual time."""

import asyncio
import re
from contextlib import closing

from drillyard.clients.pd import create_channel
from drillyard.health.report import ReportOutcome
from drillyard.model.deployment import Operation
from drillyard.operations.up import verify
from drillyard.wire import metapb, pdpb
from drillyard.wire.services import PD
from tests.support.pd_steps import PDS, STORES, act, ask, coded, etcd, leader, log_of, number_at, restart

MARGIN = 100_000_000


def put(key, value):
    data = value.to_bytes(8, "big") if isinstance(value, int) else value
    return {"request_put": {"key": coded(key), "value": coded(data)}}


async def txn(cluster, root, result, *operations):
    compare = {"key": coded(f"{root}/raft"), "target": "CREATE", "result": result, "create_revision": 0}
    return (await etcd(cluster, "pd0", "kv/txn", compare=[compare], success=operations)).get("succeeded", False)


async def recover(cluster, cluster_id, highest_id):
    root = f"/pd/{cluster_id}"
    return await txn(
        cluster,
        root,
        "EQUAL",
        put("/pd/cluster_id", cluster_id),
        put(f"{root}/alloc_id", highest_id),
        put(f"{root}/raft", metapb.Cluster(id=cluster_id).SerializeToString()),
        put(f"{root}/raft/status/raft_bootstrap_time", int(cluster.clock.now() * 1e9)),
    )


async def recover_from_old_member(cluster):
    root = f"/pd/{await number_at(cluster, 'pd0', '/pd/cluster_id')}"
    highest_id = await number_at(cluster, "pd0", f"{root}/alloc_id") + MARGIN
    stores = {"request_delete_range": {"key": coded(f"{root}/raft/s"), "range_end": coded(f"{root}/raft/t")}}
    return await txn(cluster, root, "NOT_EQUAL", put(f"{root}/alloc_id", highest_id), stores)


async def wipe(cluster, *names):
    await act(cluster, Operation.KILL, *names)
    for name in names:
        await cluster.runtime.resizer(cluster.name).set_data_dir(name, f"{name}.empty")


async def told(cluster, path):
    return (await ask(cluster, "pd0", f"/pd/api/v1/{path}")).json_or_raise()


async def write(cluster):
    async with cluster.raw_client(5) as client:
        await client.put(b"key", b"kept")


async def is_whole(cluster):
    report = await verify(cluster, 120)
    assert report.ending is ReportOutcome.OK, report.trouble
    async with cluster.raw_client(5) as client:
        return (await client.get(b"key")).value == b"kept"


async def peers(cluster):
    return {peer["id"] for region in (await told(cluster, "regions"))["regions"] for peer in region["peers"]}


async def new_ids(cluster):
    """Return the IDs that PD allocates for a region split."""
    before, region = await peers(cluster), (await told(cluster, "regions"))["regions"][0]
    split = {"name": "split-region", "region_id": region["id"], "policy": "usekey", "keys": ["6d"]}
    await cluster.pd.request("POST", "/operators", split)
    await asyncio.sleep(10)
    return await peers(cluster) - before


async def allocate(cluster, count):
    request = pdpb.AllocIDRequest(header=pdpb.RequestHeader(cluster_id=cluster.cluster_id))
    with closing(create_channel(cluster.member(await leader(cluster)).address, cluster.resolve_address)) as channel:
        return {(await channel.unary(PD.AllocID, request)).id for _ in range(count)}


def highest_logged(cluster):
    lines = "".join(log_of(cluster, name) for name in PDS)
    return max(map(int, re.findall(r'"idAllocator allocates a new id"\] \[new-end=(\d+)', lines)))


def test_recovery_from_one_surviving_member(virtual_cluster):
    async def steps(cluster):
        resizing = cluster.runtime.resizer(cluster.name)
        await write(cluster)
        await cluster.pd.change_setting("leader-schedule-limit", 7)
        await asyncio.sleep(1)
        await wipe(cluster, "pd1", "pd2")
        await act(cluster, Operation.START, "pd1", "pd2")
        await asyncio.sleep(3)
        assert all("has already been part of this cluster" in log_of(cluster, name) for name in ("pd1", "pd2"))
        await resizing.set_membership_flag("pd0", "--force-new-cluster")
        await restart(cluster, "pd0")
        assert [each["name"] for each in (await told(cluster, "members"))["members"]] == ["pd0"]
        assert (await told(cluster, "stores"))["count"] == 3

        assert not await recover(cluster, cluster.cluster_id, 5)
        assert await recover_from_old_member(cluster)
        await asyncio.sleep(20)
        await resizing.set_membership_flag("pd0", "")
        await restart(cluster, "pd0")
        assert (await told(cluster, "stores"))["count"] == 0
        for name in STORES:
            await restart(cluster, name)
        for name in ("pd1", "pd2"):
            await resizing.reset_member(name, "lost")
            await act(cluster, Operation.START, name)
            await asyncio.sleep(5)
        assert await is_whole(cluster)
        assert min(await new_ids(cluster)) > MARGIN
        await act(cluster, Operation.KILL, "pd0")
        await asyncio.sleep(10)
        assert (await ask(cluster, "pd1", "/pd/api/v1/config")).json()["schedule"]["leader-schedule-limit"] == 7

    virtual_cluster(steps)


def test_members_that_were_forced_out_do_not_disturb_the_new_group(virtual_cluster):
    async def steps(cluster):
        await cluster.runtime.resizer(cluster.name).set_membership_flag("pd0", "--force-new-cluster")
        await act(cluster, Operation.KILL, "pd0")
        await asyncio.sleep(10)
        await act(cluster, Operation.START, "pd0")
        await asyncio.sleep(20)
        assert await leader(cluster) == "pd0"
        assert len((await told(cluster, "members"))["members"]) == 1

    virtual_cluster(steps)


def test_an_empty_pd_adopts_the_stores_cluster_id(virtual_cluster):
    async def steps(cluster):
        await write(cluster)
        old_id, old_peers, highest = cluster.cluster_id, await peers(cluster), highest_logged(cluster)
        assert highest >= max(old_peers)
        assert all(f'["init cluster id"] [cluster-id={old_id}]' in log_of(cluster, name) for name in PDS)
        assert f'["connect to PD cluster"] [cluster_id={old_id}]' in log_of(cluster, "tikv0")
        await wipe(cluster, *PDS)
        await act(cluster, Operation.START, *PDS)
        await asyncio.sleep(20)
        fresh_id = (await told(cluster, "members"))["header"]["cluster_id"]
        assert fresh_id != old_id
        await cluster.refresh()
        for name in STORES:
            assert not cluster.member(name).running
            assert f"no longer belongs to cluster {old_id}, it is in {fresh_id}" in log_of(cluster, name)
        await act(cluster, Operation.START, "tikv0")
        await asyncio.sleep(5)
        assert "cluster ID mismatch" in log_of(cluster, "tikv0")

        assert await recover(cluster, old_id, highest + 5000)
        for name in PDS:
            await ask(cluster, "pd0", f"/pd/api/v1/leader/transfer/{name}", {})
            await asyncio.sleep(2)
        assert (await told(cluster, "members"))["header"]["cluster_id"] == fresh_id, (
            "the new ID should only apply after a restart"
        )
        for name in PDS:
            await restart(cluster, name)
        assert (await told(cluster, "cluster"))["id"] == old_id
        assert not await told(cluster, "config/region-label/rules"), "only a bootstrap creates the default keyspace"
        for name in STORES:
            await act(cluster, Operation.START, name)
            await asyncio.sleep(10)
        assert await is_whole(cluster)
        assert await peers(cluster) == old_peers
        assert min(await new_ids(cluster)) > highest + 5000

    virtual_cluster(steps)


def test_too_low_an_alloc_id_causes_duplicate_ids(virtual_cluster):
    async def steps(cluster):
        used = await peers(cluster)
        await act(cluster, Operation.KILL, *STORES)
        await wipe(cluster, *PDS)
        await act(cluster, Operation.START, *PDS)
        await asyncio.sleep(5)
        assert await recover(cluster, cluster.cluster_id, 1)
        await restart(cluster, *PDS)
        assert await allocate(cluster, max(used)) & used

    virtual_cluster(steps)
