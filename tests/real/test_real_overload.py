"""Checks the emulator's model of an overloaded read pool: the same test runs on an emulated and on a real store.

A real store needs real work. The scans read at a timestamp before every write, so the store visits each row and returns
none, which costs the client almost nothing. An emulated store has a nominal request cost instead.
"""

from __future__ import annotations

import asyncio
import re
from collections import Counter
from typing import NamedTuple

import pytest
from real_pd import executable

import drillyard
from drillyard.access import OperationContext
from drillyard.clients.calls import CallFailed
from drillyard.model.topology import Topology
from drillyard.wire import kvrpcpb
from tests.support.waiting import until_async

pytestmark = [pytest.mark.timeout(600), pytest.mark.alone]

STORE, PATIENCE_S, WINDOW_S, QUEUE_LIMIT = "tikv0", 90, 5, 4
BUSY, SERVED = "server_is_busy", "served"
ROWS_PER_TRANSACTION = 1000
# If PD has split off its default keyspace, these are in two equally busy regions. One busy region among idle ones would
# be reported as `hot-region` instead.
PREFIXES = (b"a", b"z")
SMALL_POOL = {"readpool.unified.max-thread-count": 1, "readpool.unified.max-tasks-per-worker": QUEUE_LIMIT}
NO_LOAD_SPLITS = {"split.byte-threshold": 1 << 40, "split.region-cpu-overload-threshold-ratio": 0.0}


class PoolUse(NamedTuple):
    """Seconds per second that the read pool's tasks spent waiting, and that its thread spent on the CPU."""

    waiting: float
    cpu: float


async def measure_pool(access) -> PoolUse:
    async def read_totals():
        text = (await access.ask(access.member(STORE), "GET", "/metrics", timeout_s=30)).body.decode()
        metrics = ("tikv_yatp_pool_schedule_wait_duration_sum", "tikv_thread_cpu_seconds_total")
        lines = (rf'^{metric}{{.*name="unified.read.po.*}} (\S+)$' for metric in metrics)
        return [sum(map(float, re.findall(line, text, re.MULTILINE))) for line in lines]

    before = await read_totals()
    await asyncio.sleep(WINDOW_S)
    return PoolUse(*((later - earlier) / WINDOW_S for earlier, later in zip(before, await read_totals(), strict=True)))


async def write_rows(client, prefix: bytes, rows: int) -> None:
    for first in range(0, rows, ROWS_PER_TRANSACTION):
        transaction = await client.begin()
        for row in range(first, min(rows, first + ROWS_PER_TRANSACTION)):
            transaction.put(b"%s%08d" % (prefix, row), b"value")
        outcome = await transaction.commit()
        assert outcome.commit_ts, outcome


async def keep_scanning(client, prefix: bytes, outcomes: Counter[str]) -> None:
    while True:
        route = await client.requests.find_route(prefix)
        request = kvrpcpb.ScanRequest(start_key=prefix, end_key=prefix + b"~", limit=10, version=1)
        try:
            await client.requests.send_once(route, "scan", request, asyncio.get_running_loop().time() + PATIENCE_S)
            outcomes[SERVED] += 1
        except CallFailed as failure:
            outcomes[failure.kind] += 1
            await asyncio.sleep(0.05)


async def check_overload(cluster, access, rows: int) -> None:
    async def find_overload():
        findings[:] = await cluster.findings()
        return next((finding for finding in findings if finding.cause == "store-overloaded"), None)

    outcomes, findings = Counter(), []
    async with access.txn_client() as client:
        for prefix in PREFIXES:
            await write_rows(client, prefix, rows)
        idle = await measure_pool(access)
        assert idle.cpu < 0.1
        assert await find_overload() is None

        scans = [asyncio.create_task(keep_scanning(client, one, outcomes)) for one in PREFIXES * QUEUE_LIMIT]
        try:
            await until_async(lambda: outcomes[BUSY] and outcomes[SERVED], lambda: f"ServerIsBusy in {outcomes}")
            busy = await measure_pool(access)
            assert busy.waiting > idle.waiting + 1, "three of the four tasks should be waiting"
            assert busy.cpu > idle.cpu + 0.5
            finding = await until_async(find_overload, lambda: f"store-overloaded in {findings}", PATIENCE_S, 1)
        finally:
            for scan in scans:
                scan.cancel()
            await asyncio.wait(scans)
    assert finding.subjects == (STORE,)
    assert re.search(r"\bread pool", finding.measured)  # "thread pool" must not match


@pytest.mark.parametrize("kind", ["emulated", "real"])
def test_a_small_read_pool_rejects_scans_and_is_named_by_verify(kind, request, tmp_path):
    if kind == "real":
        tikv, pd = request.getfixturevalue("real_tikv"), executable("pd-server-81")
        servers, settings, rows = {"tikv_binary": str(tikv), "pd_binary": str(pd)}, NO_LOAD_SPLITS, 10_000
    else:
        servers, settings, rows = {}, {"emulator.nominal-request-cost": "50ms"}, 10
    topology, home = Topology.of(1, 1).with_config(STORE, SMALL_POOL | settings), tmp_path / "home"

    async def run():
        async with (
            drillyard.cluster(
                name="overload", home=home, topology=topology, timeout_s=PATIENCE_S, **servers
            ) as cluster,
            OperationContext.for_home(home).open_cluster("overload") as access,
        ):
            await access.connect()
            await check_overload(cluster, access, rows)

    asyncio.run(run())
