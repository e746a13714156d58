"""Follower reads (`replica_read`), served with a read index from the leader.

- The leader treats the request like a local read. It registers the timestamp and keys with its concurrency manager,
  waits for conflicting in-flight prewrites and confirms its leadership. It then returns its commit index.
- The follower serves the read from its own data once it has applied that index.
- If the leader is unreachable or times out, the client gets a region error and retries.
"""

from __future__ import annotations

import asyncio

from drillyard.emulator.host.peers import Transport
from drillyard.emulator.store.commands import pack_peer
from drillyard.emulator.store.errors import ReadIndexNotReady
from drillyard.emulator.store.messages import RequestContext
from drillyard.emulator.store.region import Peer
from drillyard.emulator.tikv.concurrency import ConcurrencyManager
from drillyard.emulator.tikv.engine import Engine
from drillyard.emulator.tikv.records import pack_error
from drillyard.emulator.tikv.region_access import ReadSet, RegionAccess, RegionRequestError, unpack_context
from drillyard.wire import drillpb, errorpb, kvrpcpb
from drillyard.wire.method import Method
from drillyard.wire.rpc import Channel, Handlers, RpcError, Status
from drillyard.wire.services import REGIONREADS

LEADER_TIMEOUT_S = 2.0

RegionReadMethod = Method[drillpb.RegionReadRequest, drillpb.RegionReadResponse]


class FollowerReads:
    def __init__(
        self, engine: Engine, transport: Transport, access: RegionAccess, concurrency: ConcurrencyManager
    ) -> None:
        self._engine = engine
        self._transport = transport
        self._access = access
        self._concurrency = concurrency
        self._channels: dict[int, Channel] = {}

    def handlers(self) -> Handlers:
        return {REGIONREADS.Index: self._handle_read_index}

    def close(self) -> None:
        for channel in self._channels.values():
            channel.close()
        self._channels.clear()

    # ---- as a follower ----

    async def fetch_read_index(self, context: kvrpcpb.Context, reads: ReadSet) -> int:
        """Fetch the read index from the region's leader. Raises `RegionRequestError`."""
        return int((await self.query_leader(REGIONREADS.Index, unpack_context(context), reads)).index)

    async def query_leader(
        self, method: RegionReadMethod, context: RequestContext, reads: ReadSet
    ) -> drillpb.RegionReadResponse:
        leader = self._engine.store.requests.leader_for(context)
        if not isinstance(leader, Peer):
            raise RegionRequestError(pack_error(leader))
        request = drillpb.RegionReadRequest(
            cluster_id=self._engine.identity.cluster_id,
            region_id=context.region_id,
            version=context.version,
            leader=pack_peer(leader),
            at=reads.at,
            keys=reads.keys,
            range=drillpb.KeyRange(start=reads.start, end=reads.end),
        )
        try:
            async with asyncio.timeout(LEADER_TIMEOUT_S):
                channel = await self._channel(leader.store_id)
                answer = await channel.unary(method, request, timeout_s=LEADER_TIMEOUT_S)
        except (RpcError, TimeoutError):
            self._close_channel(leader.store_id)
            reason = f"store {leader.store_id}, which leads the region, is not responding"
            raise RegionRequestError(pack_error(ReadIndexNotReady(context.region_id, reason))) from None
        if answer.region_error:
            raise RegionRequestError(errorpb.Error.FromString(answer.region_error))
        return answer

    async def _channel(self, store_id: int) -> Channel:
        channel = self._channels.get(store_id)
        if channel is None:
            channel = await self._transport.connect(store_id)
            if store_id in self._channels:  # another read connected first
                channel.close()
            channel = self._channels.setdefault(store_id, channel)
        return channel

    def _close_channel(self, store_id: int) -> None:
        channel = self._channels.pop(store_id, None)
        if channel is not None:
            channel.close()

    # ---- as a leader ----

    async def _handle_read_index(self, request: drillpb.RegionReadRequest) -> drillpb.RegionReadResponse:
        if request.cluster_id != self._engine.identity.cluster_id:
            raise RpcError(Status.FAILED_PRECONDITION, "this store belongs to another cluster")
        if request.keys:
            await self._concurrency.before_get(request.keys, request.at)
        elif request.at:
            await self._concurrency.before_scan(request.range.start, request.range.end, request.at)
        context = RequestContext(request.region_id, request.version, request.leader.id, request.leader.store_id)
        try:
            index = await self._access.get_leader_read_index(context)
        except RegionRequestError as rejected:
            return drillpb.RegionReadResponse(region_error=rejected.error.SerializeToString())
        self._engine.announce_commit(request.region_id, index)
        return drillpb.RegionReadResponse(index=index)
