"""Steps of an unsafe recovery, for a cluster on any runtime. Each region has one key of `KEYS`."""

import asyncio
from contextlib import asynccontextmanager, suppress

from drillyard.clients.pd_requests import PdHttpError
from drillyard.health.report import ReportOutcome
from drillyard.model.deployment import Operation
from drillyard.operations.operate import operate
from drillyard.operations.up import verify
from tests.support.waiting import until_async

PATH = "/admin/unsafe/remove-failed-stores"
KEYS = [b"key%02d" % number for number in range(30)]
FINISHED = "Unsafe recovery Finished"


async def regions_of(cluster):
    return await cluster.pd.regions(1000)


def stores_of(region):
    return {peer["store_id"] for peer in region["peers"]}


async def spread(cluster):
    """Create 30 regions with data, place each on three consecutive stores, and disable rebalancing."""
    stores = sorted(await cluster.store_names())
    for kind in ("merge", "region", "hot-region"):
        await cluster.pd.change_setting(f"schedule.{kind}-schedule-limit", 0)
    await cluster.pd.request("POST", "/stores/limit", {"rate": 6000})
    await cluster.pd.request("POST", "/regions/split", {"split_keys": [key.hex() for key in KEYS[1:]]})

    async def is_split():
        regions = await regions_of(cluster)
        return len(regions) >= len(KEYS) and all(region.get("leader", {}).get("id") for region in regions)

    async def is_placed():
        regions = await regions_of(cluster)
        wanted = [{stores[(number + place) % len(stores)] for place in range(3)} for number in range(len(regions))]
        misplaced = [(region, to) for region, to in zip(regions, wanted, strict=True) if stores_of(region) != to]
        for region, to in misplaced:
            order = {"name": "transfer-region", "region_id": region["id"], "to_store_ids": sorted(to)}
            with suppress(PdHttpError):  # the move is already in progress
                await cluster.pd.request("POST", "/operators", order | {"peer_roles": ["voter"] * 3})
        return not misplaced

    await until_async(is_split, "the splits", timeout_s=120, interval_s=0.25)
    await until_async(is_placed, "the moves", timeout_s=120, interval_s=0.25)
    await write_all(cluster, b"before")


async def write_all(cluster, value):
    async with cluster.raw_client(2) as client:
        for key in KEYS:

            async def is_written(key=key):
                return (await client.put(key, value)).is_ok

            await until_async(is_written, f"a write of {key}", timeout_s=30, interval_s=0.25)


async def read_all(cluster):
    values = {}
    async with cluster.raw_client(2) as client:
        for key in KEYS:

            async def is_read(key=key):
                result = await client.get(key)
                values[key] = result.value
                return result.is_ok

            await until_async(is_read, f"a read of {key}", timeout_s=30, interval_s=0.25)
    return values


@asynccontextmanager
async def load(cluster):
    """Write to every region in the background, without modifying `KEYS`."""

    async def write(some):
        async with cluster.raw_client(1) as client:
            while True:
                for key in some:
                    await client.put(key + b"/load", b"value")
                    await asyncio.sleep(0.1)

    writers = [asyncio.create_task(write(KEYS[first::3])) for first in range(3)]
    try:
        yield
    finally:
        for writer in writers:
            writer.cancel()
        await asyncio.wait(writers)


async def kill(cluster, store_ids):
    """Kill the stores, wait until PD no longer lists them as Up, and return their member names."""
    names = await cluster.store_names()
    for store_id in store_ids:
        await operate(cluster, Operation.KILL, names[store_id])

    async def are_missed():
        return all(store.state != "Up" for store in await cluster.pd.stores() if store.store_id in store_ids)

    await until_async(are_missed, "PD no longer lists the stores as Up", timeout_s=120, interval_s=0.25)
    return [names[store_id] for store_id in store_ids]


async def keys_only_on(cluster, store_ids):
    lost = [region for region in await regions_of(cluster) if stores_of(region) <= set(store_ids)]
    ranges = [(bytes.fromhex(region["start_key"]), bytes.fromhex(region["end_key"])) for region in lost]
    return {key for key in KEYS for start, end in ranges if start <= key and (not end or key < end)}


async def outcome(cluster, seconds=120):
    """Wait until the recovery finishes or fails, and return its stages."""

    async def ended():
        stages = await cluster.pd.request("GET", f"{PATH}/show")
        return stages[-1]["info"].startswith((FINISHED, "Unsafe recovery Failed")) and stages

    return await until_async(ended, "the end of the recovery", timeout_s=seconds, interval_s=0.25)


async def refilled(cluster, lost):
    async def is_full():
        regions = await regions_of(cluster)
        return regions and all(len(stores_of(r)) == 3 and not stores_of(r) & set(lost) for r in regions)

    await until_async(is_full, "three replicas of each region", timeout_s=120, interval_s=0.25)


async def forget(cluster, names):
    """Remove the lost members from the cluster and check that it becomes healthy."""
    for name in names:
        await cluster.runtime.resizer(cluster.name).remove(name)
    await cluster.refresh()
    await cluster.pd.remove_tombstones()
    report = await verify(cluster, 120)
    assert report.ending is ReportOutcome.OK, report.trouble
