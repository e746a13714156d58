"""Fake a large cluster by sending synthetic store and region heartbeats to a real PD.

Each fake store listens on two loopback ports and responds to health probes, but holds no data.
"""

from __future__ import annotations

import asyncio
import json
import time
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager, closing, suppress
from dataclasses import dataclass, replace
from typing import Any

from bench.store_pages import config_page, metrics_page
from drillyard.clients.calls import dial_directly
from drillyard.clients.http import HttpClient
from drillyard.clients.pd import PdClient, create_channel
from drillyard.clients.pd_api import PdApi
from drillyard.clients.pd_requests import PdLeaderTransport, RunningPds
from drillyard.system.http_server import LOOPBACK, Response, ServerRequest, run_http_server
from drillyard.system.waiting import Clock
from drillyard.wire import kvrpcpb, metapb, pdpb, tikvpb
from drillyard.wire.rpc import ServerStream, protocol_factory
from drillyard.wire.services import PD, TIKV

FIRST_REGION, REPLICAS = 10_000, 3
IDS_PER_REGION = 5  # IDs used per region: one for the region, three for voters and one for a learner
HEARTBEAT_S, RPC_TIMEOUT_S = 5.0, 30.0


@dataclass(frozen=True, slots=True)
class SyntheticLayout:
    """The size and layout of a fake cluster.

    `has_tiflash` adds a TiFlash store with a learner replica of every region. `late` lists the stores whose follower
    replicas are reported as pending, and `down` those whose replicas are reported as down too. The last `isolated`
    regions have the last three stores to themselves.
    """

    stores: int
    regions: int
    has_tiflash: bool = False
    late: tuple[int, ...] = ()
    down: tuple[int, ...] = ()
    isolated: int = 0

    def without_zone(self) -> SyntheticLayout:
        """Take every third store down. Nearly every region loses a replica, and none loses its quorum."""
        return replace(self, down=tuple(range(REPLICAS, self.stores + 1, REPLICAS)))

    def region(self, number: int) -> metapb.Region:
        first = FIRST_REGION + IDS_PER_REGION * number
        shared = self.stores - (REPLICAS if self.isolated else 0)
        lowest, choices = (1, shared) if number < self.regions - self.isolated else (shared + 1, REPLICAS)
        stores = [lowest + (number + step) % choices for step in range(REPLICAS)]
        peers = [metapb.Peer(id=first + 1 + at, store_id=store) for at, store in enumerate(stores)]
        if self.has_tiflash:
            peers.append(metapb.Peer(id=first + 4, store_id=self.stores + 1, role="Learner"))
        start, end = (b"t%09d" % at if 0 < at < self.regions else b"" for at in (number, number + 1))
        epoch = {"conf_ver": 5, "version": 2}
        return metapb.Region(id=first, start_key=start, end_key=end, region_epoch=epoch, peers=peers)


class SyntheticCluster:
    def __init__(self, address: str, cluster_id: int, shape: SyntheticLayout) -> None:
        self.shape = shape
        self.silent: set[int] = set()  # IDs of the stores that send no heartbeats
        self.disk = {"capacity": 4 << 40, "available": 3 << 40, "used_size": 300 << 30}
        self._servers: dict[int, AsyncExitStack] = {}
        self._header = pdpb.RequestHeader(cluster_id=cluster_id)
        self._channel = create_channel(address, dial_directly)
        self._http = HttpClient(address)
        self.pd = PdApi(
            PdLeaderTransport(lambda: asyncio.sleep(0, RunningPds((address,), lambda _: self._http)), Clock()), Clock()
        )

    async def start(self, opened: AsyncExitStack) -> None:
        opened.callback(self._channel.close)
        opened.callback(self._http.close)
        stores = [await self._start_store(number + 1, opened) for number in range(self.shape.stores)]
        if self.shape.has_tiflash:
            stores.append(await self._start_store(self.shape.stores + 1, opened))
            stores[-1].labels.add(key="engine", value="tiflash")
        first = metapb.Region(id=FIRST_REGION, region_epoch={"conf_ver": 1, "version": 1})
        first.peers.add(id=FIRST_REGION + 1, store_id=1)
        await self._call(PD.Bootstrap, pdpb.BootstrapRequest(store=stores[0], region=first))
        for store in stores:
            await self._call(PD.PutStore, pdpb.PutStoreRequest(store=store))
        await self._send_store_heartbeats(len(stores))
        opened.callback(asyncio.create_task(self._heartbeat_loop(len(stores))).cancel)
        await self.stop_stores(*self.shape.down)
        await self.report_regions()

    async def stop_stores(self, *store_ids: int) -> None:
        self.silent.update(store_ids)
        for store_id in store_ids:
            await self._servers[store_id].aclose()

    async def lose_zone(self) -> None:
        self.shape = self.shape.without_zone()
        await self.stop_stores(*self.shape.down)
        await self.report_regions()

    async def report_regions(self) -> None:
        """Send a heartbeat for every region and wait until PD has processed the last heartbeat."""
        async with self._channel.open(PD.RegionHeartbeat) as stream, asyncio.TaskGroup() as tasks:
            ignoring = tasks.create_task(_ignore_scheduling(stream))
            for number in range(self.shape.regions):
                region = self.shape.region(number)
                leader, *followers = sorted(region.peers, key=lambda peer: peer.store_id in self.shape.down)
                down = [peer for peer in followers if peer.store_id in self.shape.down]
                late = [*down, *(peer for peer in followers if peer.store_id in self.shape.late)]
                health = {"pending_peers": late, "down_peers": [{"peer": peer, "down_seconds": 700} for peer in down]}
                sizes = {"approximate_size": 96 << 20, "approximate_keys": 900_000, "term": 6}
                await stream.send(
                    pdpb.RegionHeartbeatRequest(header=self._header, region=region, leader=leader, **health, **sizes)
                )
            async with asyncio.timeout(10 * RPC_TIMEOUT_S):
                while True:
                    last = await self.pd.request("GET", f"/region/id/{region.id}") or {}
                    if last.get("leader", {}).get("id") and len(last.get("pending_peers", ())) == len(late):
                        ignoring.cancel()
                        return
                    await asyncio.sleep(0.2)

    async def _call(self, method: Any, request: Any) -> None:
        request.header.CopyFrom(self._header)
        answer = await self._channel.unary(method, request, timeout_s=RPC_TIMEOUT_S)
        assert not answer.header.HasField("error"), answer.header.error

    async def _heartbeat_loop(self, count: int) -> None:
        while True:
            await asyncio.sleep(HEARTBEAT_S)
            await self._send_store_heartbeats(count)

    async def _send_store_heartbeats(self, count: int) -> None:
        await asyncio.gather(*map(self._send_store_heartbeat, set(range(1, count + 1)) - self.silent))

    async def _send_store_heartbeat(self, store_id: int) -> None:
        interval = {"start_timestamp": int(time.time() - HEARTBEAT_S), "end_timestamp": int(time.time())}
        stats = pdpb.StoreStats(store_id=store_id, interval=interval, **self.disk)
        await self._call(PD.StoreHeartbeat, pdpb.StoreHeartbeatRequest(stats=stats))

    async def _start_store(self, store_id: int, opened: AsyncExitStack) -> metapb.Store:
        opened = self._servers[store_id] = await opened.enter_async_context(AsyncExitStack())
        handlers: Any = {TIKV.RawGet: _handle_raw_get, TIKV.BatchCommands: _echo}
        server = await asyncio.get_running_loop().create_server(protocol_factory(handlers), LOOPBACK, 0)
        opened.callback(server.close)
        port, status = (
            server.sockets[0].getsockname()[1],
            await opened.enter_async_context(run_http_server(self._handle_status)),
        )
        addresses = {"address": f"{LOOPBACK}:{port}", "status_address": f"0.0.0.0:{status}"}
        return metapb.Store(id=store_id, version="8.1.0", start_timestamp=int(time.time()) - 600, **addresses)

    async def _handle_status(self, request: ServerRequest) -> Response:
        if request.target.startswith("/metrics"):
            return Response(200, metrics_page(), "text/plain")
        if request.target.startswith("/config"):
            return Response(200, config_page(), "application/json")
        body: dict[str, Any] = {}
        with suppress(ValueError):
            region = self.shape.region((int(request.target.removeprefix("/region/")) - FIRST_REGION) // IDS_PER_REGION)
            voters = {str(peer.id): {"matched": 9} for peer in region.peers[:REPLICAS]}
            states = {"soft_state": {"raft_state": "Leader"}, "hard_state": {"commit": 9}}
            body = {"raft_status": {**states, "voters": voters}}
        return Response(200, json.dumps(body).encode(), "application/json")


async def _ignore_scheduling(stream: Any) -> None:
    while await stream.recv() is not None:
        pass


async def _handle_raw_get(request: kvrpcpb.RawGetRequest) -> kvrpcpb.RawGetResponse:
    return kvrpcpb.RawGetResponse(not_found=True)


async def _echo(stream: ServerStream[tikvpb.BatchCommandsRequest, tikvpb.BatchCommandsResponse]) -> None:
    async for request in stream:
        await stream.send(tikvpb.BatchCommandsResponse(responses=[{"empty": {}}], request_ids=request.request_ids))


@asynccontextmanager
async def synthetic_cluster(leader: str, shape: SyntheticLayout) -> AsyncIterator[SyntheticCluster]:
    """Start a fake cluster and yield it. `leader` is the address of a PD leader that is not bootstrapped yet."""
    with closing(PdClient("pd", leader)) as client:
        cluster_id = (await client.members(timeout_s=RPC_TIMEOUT_S)).header.cluster_id
    async with AsyncExitStack() as opened:
        cluster = SyntheticCluster(leader, cluster_id, shape)
        await cluster.start(opened)
        yield cluster
