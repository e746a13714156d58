"""With a nominal request cost, a store's pools saturate, refuse requests and show that in TiKV's metrics."""

import asyncio
from functools import reduce

import pytest

from drillyard.actions.executor import ActionExecutor
from drillyard.actions.requests import Policy
from drillyard.clients.calls import CallFailed
from drillyard.health.metric_scrapes import metric_values
from drillyard.model.topology import Topology
from drillyard.wire import kvrpcpb
from tests.support.pd_steps import STORES, ask

THREADS = "readpool.unified.max-thread-count"
SETTINGS = {
    "emulator.nominal-request-cost": "10ms",
    THREADS: 1,
    "readpool.unified.max-tasks-per-worker": 5,
    "storage.scheduler-pending-write-threshold": "2KB",
}
TOPOLOGY = reduce(lambda topology, store: topology.with_config(store, SETTINGS), STORES, Topology.of())


async def total(cluster, metric):
    return sum([sum(metric_values((await ask(cluster, one, "/metrics")).body.decode(), metric)) for one in STORES])


async def send_together(cluster, command, requests, timeout_s=0.9):
    """Return for each request the tenths of a second that it took, or the kind of its failure."""

    async def send(client, route, request):
        began = cluster.clock.monotonic()
        try:
            await client.requests.send_once(route, command, request, asyncio.get_running_loop().time() + timeout_s)
        except CallFailed as failure:
            return failure.kind
        return round(10 * (cluster.clock.monotonic() - began))

    async with cluster.txn_client() as client:
        route = await client.requests.find_route(b"key")
        return await asyncio.gather(*(send(client, route, request) for request in requests))


def scans(count, rows=900):
    return [kvrpcpb.ScanRequest(start_key=b"key", limit=rows, version=1) for _ in range(count)]


def test_reads_queue_up_to_a_limit_and_more_threads_help_up_to_the_number_of_cores(virtual_cluster):
    async def steps(cluster):
        assert await send_together(cluster, "scan", scans(6)) == [1, 2, 3, 4, 5, "server_is_busy"]
        assert await total(cluster, "tikv_yatp_pool_schedule_wait_duration_sum") == pytest.approx(1, abs=0.1)
        for store in STORES:
            await ActionExecutor(cluster, Policy.ALL).call(
                "set-store-config", {"member": store, "setting": THREADS, "value": 4}
            )
        assert await send_together(cluster, "scan", scans(6)) == [1, 1, 2, 2, 3, 3]
        too_many = {"member": "tikv0", "setting": THREADS, "value": 21}
        assert "at most 20" in (await ActionExecutor(cluster, Policy.ALL).call("set-store-config", too_many)).why

    virtual_cluster(steps, TOPOLOGY)


def test_abandoned_reads_keep_the_pool_busy(virtual_cluster):
    async def steps(cluster):
        before_s = await total(cluster, "tikv_thread_cpu_seconds_total")
        assert await send_together(cluster, "scan", scans(3, rows=99_900), timeout_s=0.2) == ["timed-out"] * 3
        assert await total(cluster, "tikv_unified_read_pool_running_tasks") == 3
        await asyncio.sleep(31)
        assert await total(cluster, "tikv_thread_cpu_seconds_total") - before_s == pytest.approx(30, abs=0.5)

    virtual_cluster(steps, TOPOLOGY)


def test_writes_are_refused_while_too_many_bytes_are_pending(virtual_cluster):
    async def steps(cluster):
        puts = [kvrpcpb.RawPutRequest(key=b"key", value=bytes(1100)) for _ in range(4)]
        assert (await send_together(cluster, "raw_put", puts))[2:] == ["server_is_busy"] * 2
        assert await total(cluster, "tikv_scheduler_too_busy_total") == 2

    virtual_cluster(steps, TOPOLOGY)
