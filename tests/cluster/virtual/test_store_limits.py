"""Tests the effects and warnings of the write quota, flow control, the block cache and garbage collection."""

import asyncio

from drillyard.actions.executor import ActionExecutor
from drillyard.actions.requests import Outcome, Policy
from drillyard.clients.tikv import AttemptResult
from drillyard.health.metric_scrapes import metric_values
from tests.support.current_findings import current_findings
from tests.support.pd_steps import STORES, ask

KIB = 1 << 10


async def do(cluster, name, **arguments):
    answer = await ActionExecutor(cluster, Policy.ALL).call(name, arguments)
    assert answer.outcome is Outcome.DONE, answer.why
    return answer.value


async def set_all(cluster, setting, value):
    for store in STORES:
        await do(cluster, "set-store-config", member=store, setting=setting, value=value)


async def total(cluster, metric):
    return sum([sum(metric_values((await ask(cluster, one, "/metrics")).body.decode(), metric)) for one in STORES])


async def write(cluster, times, size, behind_s=0):
    """Perform the writes and return the elapsed seconds."""
    began = cluster.clock.monotonic()
    async with cluster.txn_client(60) as client:
        client.timestamps.behind_ms = 1000 * behind_s
        for number in range(times):
            transaction = await client.begin()
            transaction.put(b"key", bytes([number]) * size)
            assert (await transaction.commit()).result is AttemptResult.OK
    return cluster.clock.monotonic() - began


def test_writes_over_the_quota_are_late(virtual_cluster):
    async def steps(cluster):
        await set_all(cluster, "quota.foreground-write-bandwidth", "32KB")
        assert await write(cluster, 1, 2 * KIB) < 0.1
        assert await total(cluster, "tikv_txn_command_throttle_time_total") == 0
        assert await write(cluster, 1, 4 * KIB) > 0.1, "TiKV allows a burst of only a tenth of a second"
        assert 4 < await write(cluster, 20, 8 * KIB) < 6
        assert await total(cluster, "tikv_txn_command_throttle_time_total") > 4e6
        await set_all(cluster, "quota.foreground-write-bandwidth", "0KB")
        assert await write(cluster, 20, 8 * KIB) < 1

    virtual_cluster(steps)


def test_writes_wait_for_compaction(virtual_cluster):
    async def steps(cluster):
        assert await current_findings(cluster) == ()
        await set_all(cluster, "rocksdb.rate-bytes-per-sec", "16KB")
        await set_all(cluster, "rocksdb.defaultcf.write-buffer-size", "16KB")
        writing = asyncio.create_task(write(cluster, 4, 128 * KIB))
        await asyncio.sleep(1)
        assert [(one.cause, one.subjects) for one in await current_findings(cluster)] == [("write-stall", STORES)]
        assert await total(cluster, "tikv_scheduler_too_busy_total") == 0, "level 0 files only delay writes"
        assert await total(cluster, "tikv_scheduler_throttle_flow") == 3 * 16 * KIB
        assert not writing.done()
        await set_all(cluster, "rocksdb.rate-bytes-per-sec", "10GB")
        await asyncio.wait_for(writing, 1)
        assert await current_findings(cluster) == ()

    virtual_cluster(steps)


def test_gc_keeps_recent_versions_and_compaction_frees_the_rest(virtual_cluster):
    async def versions_at(cluster, behind_s):
        async with cluster.txn_client() as client:
            client.timestamps.behind_ms = 1000 * behind_s
            return await (await client.snapshot()).get(b"key")

    async def steps(cluster):
        await write(cluster, 120, 32 * KIB, behind_s=7200)
        await write(cluster, 1, 1)
        await do(cluster, "compact", member="tikv0")
        before = await total(cluster, "tikv_engine_size_bytes")
        assert (await do(cluster, "run-gc", keep_s="1h"))["age_s"] == 3600
        await asyncio.sleep(20)
        for store in STORES:
            await do(cluster, "compact", member=store)
        assert await total(cluster, "tikv_engine_size_bytes") < before / 3
        assert await versions_at(cluster, 1800) == bytes([119]) * 32 * KIB

    virtual_cluster(steps)
