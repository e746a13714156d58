"""Test how requests retry while their region is unavailable."""

import asyncio

import pytest

from drillyard.clients import calls, region_requests
from drillyard.clients.region_outages import FORGET_AFTER_S
from drillyard.clients.region_requests import LONGEST_PAUSE_S, RegionRequestSender, RequestEffect, RequestNotApplied
from drillyard.wire import errorpb, kvrpcpb, metapb, pdpb
from tests.support.virtual_hosts import now, on_virtual_host

NO_LEADER = errorpb.Error(not_leader={})
LEADER_HINT = errorpb.Error(not_leader={"leader": {"id": 2, "store_id": 2}})
DISK_FULL = errorpb.Error(disk_full={})
BUSY = errorpb.Error(server_is_busy={})


class StubCluster:
    """Stands in for PD and the stores. Each one-byte key has its own region, which PD locates on store 1."""

    def __init__(self, monkeypatch):
        self.errors = {}  # key -> how store 1 rejects writes; reads and store 2 always succeed
        self.attempts = 0
        for name in ("PdClusterClient", "CommandStreamPool"):
            monkeypatch.setattr(region_requests, name, lambda *_, **__: self)
        self.sender = RegionRequestSender([])

    async def region(self, key):
        region = metapb.Region(id=key[0], start_key=key, end_key=key + b"\xff")
        return pdpb.GetRegionResponse(region=region, leader=metapb.Peer(id=1, store_id=1))

    async def store(self, store_id):
        return metapb.Store(address=f"store{store_id}")

    async def send(self, address, command, request, until):
        self.attempts += 1
        await asyncio.sleep(0.001)
        if command == "raw_get":
            return kvrpcpb.RawGetResponse()
        error = self.errors.get(request.key) if address == "store1" else None
        if error is calls.REFUSED:
            raise calls.CallFailed(calls.REFUSED, "connection refused")
        return kvrpcpb.RawPutResponse(region_error=error)

    async def put(self, key=b"a", timeout_s=30):
        await self.sender.send(key, "raw_put", kvrpcpb.RawPutRequest(key=key), now() + timeout_s, RequestEffect.WRITE)

    def start_outage(self, error=NO_LEADER, key=b"a"):
        """Make a region reject writes, and return the tasks of five writes to it."""
        self.errors[key] = error
        return [asyncio.create_task(self.put(key)) for _ in range(5)]

    async def count_attempts(self, seconds):
        before = self.attempts
        await asyncio.sleep(seconds)
        return self.attempts - before


@pytest.fixture
def cluster(monkeypatch):
    return StubCluster(monkeypatch)


@pytest.mark.parametrize("error", [NO_LEADER, DISK_FULL, calls.REFUSED], ids=["no leader", "disk full", "refused"])
@on_virtual_host
async def test_after_three_seconds_all_requests_share_one_retry_per_second(cluster, error):
    writes = cluster.start_outage(error)
    await asyncio.sleep(2.8)
    assert await cluster.count_attempts(0.21) >= len(writes)
    assert await cluster.count_attempts(5.5) == 5


@on_virtual_host
async def test_a_busy_store_is_not_an_outage(cluster):
    writes = cluster.start_outage(BUSY)
    await asyncio.sleep(5)
    assert await cluster.count_attempts(0.2) >= len(writes)


@pytest.mark.parametrize("outage_s", [5, 5.5, 20.1])
@pytest.mark.parametrize("afterwards", [None, LEADER_HINT], ids=["same leader", "new leader"])
@on_virtual_host
async def test_all_requests_notice_recovery_within_one_retry_interval(cluster, outage_s, afterwards):
    writes = cluster.start_outage()
    await asyncio.sleep(outage_s)
    cluster.errors[b"a"] = afterwards
    redirect_s = LONGEST_PAUSE_S if afterwards is LEADER_HINT else 0  # the usual backoff precedes a redirect
    await asyncio.wait_for(asyncio.gather(*writes), 1.01 + redirect_s)


@pytest.mark.parametrize("afterwards", [None, LEADER_HINT], ids=["same leader", "new leader"])
@on_virtual_host
async def test_a_new_request_does_not_wait_and_its_success_wakes_all_regions(cluster, afterwards):
    writes = cluster.start_outage() + cluster.start_outage(key=b"b")
    await asyncio.sleep(5.3)
    cluster.errors = {b"a": afterwards}
    await asyncio.wait_for(asyncio.gather(cluster.put(), *writes), 0.01)


@on_virtual_host
async def test_reads_and_healthy_regions_do_not_end_a_write_outage(cluster):
    cluster.start_outage(DISK_FULL)
    await asyncio.sleep(5.3)
    await cluster.put(b"b")
    await cluster.sender.send(b"a", "raw_get", kvrpcpb.RawGetRequest(key=b"a"), now() + 1)
    assert await cluster.count_attempts(2) == 2


@on_virtual_host
async def test_a_waiting_request_fails_at_its_deadline_with_the_region_error(cluster):
    cluster.start_outage(DISK_FULL)
    await asyncio.sleep(5)
    began = now()
    with pytest.raises(RequestNotApplied) as raised:
        await cluster.put(timeout_s=0.5)
    assert raised.value.kind == "disk_full"
    assert now() - began == pytest.approx(0.5, abs=0.01)


@on_virtual_host
async def test_an_old_outage_does_not_limit_the_retries_of_a_new_one(cluster):
    await asyncio.gather(*cluster.start_outage(), return_exceptions=True)
    await asyncio.sleep(FORGET_AFTER_S + 1)
    writes = cluster.start_outage()
    await asyncio.sleep(2)
    assert await cluster.count_attempts(0.2) >= len(writes)
