"""Stale reads, which a follower serves at a past timestamp without contacting the leader.

- The leader computes a region's safe timestamp (see `store.safe_timestamps`). It fetches a timestamp from PD,
  registers it as a read, waits for conflicting in-flight prewrites, confirms its leadership and scans the region's
  locks. Only a transaction that already holds a lock can still commit at an earlier timestamp, so the oldest lock
  limits the safe timestamp.
- A follower fetches the safe timestamp every second, but only for regions that are receiving stale reads. Other
  regions use the store's resolved timestamp (`resolved_ts`).
- A read beyond the safe timestamp is rejected with `DataIsNotReady`, and the client retries on the leader.
- RawKV has no timestamps, so its stale reads are served as ordinary follower reads.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Awaitable, Callable

from drillyard.emulator.store.errors import DataIsNotReady
from drillyard.emulator.store.messages import RequestContext
from drillyard.emulator.store.reads import scan_locks_slice
from drillyard.emulator.store.replica import Replica
from drillyard.emulator.store.safe_timestamps import SafeTimestamps
from drillyard.emulator.store.state import Span
from drillyard.emulator.tikv.concurrency import ConcurrencyManager
from drillyard.emulator.tikv.engine import Engine
from drillyard.emulator.tikv.follower_reads import FollowerReads
from drillyard.emulator.tikv.records import pack_error
from drillyard.emulator.tikv.region_access import ReadSet, RegionAccess, RegionRequestError
from drillyard.emulator.tikv.resolved_ts import WRITE_LOCK_KINDS
from drillyard.wire import drillpb, kvrpcpb, metapb
from drillyard.wire.rpc import Handlers, RpcError, Status
from drillyard.wire.services import REGIONREADS

PERIOD_S = 1.0


class StaleReads:
    def __init__(
        self,
        engine: Engine,
        access: RegionAccess,
        followers: FollowerReads,
        concurrency: ConcurrencyManager,
        latest_ts: Callable[[], Awaitable[int]],
    ) -> None:
        self.resolved_ts: Callable[[Replica], int] = lambda replica: 0
        self._engine = engine
        self._access = access
        self._followers = followers
        self._concurrency = concurrency
        self._latest_ts = latest_ts
        self._safe_timestamps = SafeTimestamps()
        self._refresh_requested = asyncio.Event()
        self._loop = asyncio.get_running_loop()
        access.read_index = self.get_read_index

    def handlers(self) -> Handlers:
        return {REGIONREADS.SafeTimestamp: self._handle_safe_timestamp}

    # ---- as a follower ----

    async def get_read_index(self, context: kvrpcpb.Context, reads: ReadSet) -> int:
        """Return the index that this follower must apply before serving the read. Raises `RegionRequestError`.

        A stale read at or before the safe timestamp does not have to wait, so its index is 0.
        """
        if not context.stale_read or not reads.at:
            return await self._followers.fetch_read_index(context, reads)
        region_id, version = context.region_id, context.region_epoch.version
        replica = self._engine.store.replicas.get(region_id)
        if replica is None or replica.region.epoch.version != version:
            return 0  # the read itself will fail with the appropriate region error
        if self._safe_timestamps.record_stale_read(region_id, version, self._loop.time()):
            self._refresh_requested.set()
        safe_ts = self._replica_safe_ts(replica)
        if reads.at > safe_ts:
            raise RegionRequestError(pack_error(DataIsNotReady(region_id, replica.me.id, safe_ts)))
        return 0

    def _replica_safe_ts(self, replica: Replica) -> int:
        region = replica.region
        return max(
            self._safe_timestamps.get(region.id, region.epoch.version, replica.raft.applied), self.resolved_ts(replica)
        )

    async def run_forever(self) -> None:
        while True:
            regions = self._safe_timestamps.active_regions(self._loop.time())
            if not regions:
                self._refresh_requested.clear()
                await self._refresh_requested.wait()
                continue
            for region_id, version in regions:
                await self._refresh_safe_ts(region_id, version)
            self._refresh_requested.clear()
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(PERIOD_S):
                    await self._refresh_requested.wait()

    async def _refresh_safe_ts(self, region_id: int, version: int) -> None:
        replica = self._engine.store.replicas.get(region_id)
        if replica is None or replica.is_leader:
            return
        place = RequestContext(region_id, version, replica.me.id, replica.me.store_id)
        with contextlib.suppress(RegionRequestError):
            answer = await self._followers.query_leader(REGIONREADS.SafeTimestamp, place, ReadSet())
            self._record_safe_ts(region_id, version, answer.safe_ts, answer.index)

    def _record_safe_ts(self, region_id: int, version: int, safe_ts: int, index: int) -> None:
        replica = self._engine.store.replicas.get(region_id)
        if replica is not None:
            self._safe_timestamps.get(region_id, version, replica.raft.applied)  # activates a pending timestamp first
            self._safe_timestamps.update(region_id, version, safe_ts, index)

    async def store_safe_ts(self, request: kvrpcpb.StoreSafeTSRequest) -> kvrpcpb.StoreSafeTSResponse:
        """Return the lowest non-zero safe timestamp of the regions in the range, or 0 if there is none.

        Clients poll this every two seconds.
        """
        start, end = request.key_range.start_key, request.key_range.end_key
        found = []
        for replica in self._engine.store.replicas.values():
            low, high = replica.region.clip_range(start, end)
            if not high or low < high:
                found.append(self._replica_safe_ts(replica))
        return kvrpcpb.StoreSafeTSResponse(safe_ts=min(filter(None, found), default=0))

    # ---- as a leader ----

    async def _handle_safe_timestamp(self, request: drillpb.RegionReadRequest) -> drillpb.RegionReadResponse:
        if request.cluster_id != self._engine.identity.cluster_id:
            raise RpcError(Status.FAILED_PRECONDITION, "this store belongs to another cluster")
        context = kvrpcpb.Context(
            region_id=request.region_id,
            region_epoch=metapb.RegionEpoch(version=request.version),
            peer=request.leader,
        )
        ts = await self._latest_ts()
        try:
            safe_ts = await self._engine.storage.read_with_compaction(self._compute_safe_ts, context, ts)
        except RegionRequestError as rejected:
            return drillpb.RegionReadResponse(region_error=rejected.error.SerializeToString())
        # Read the applied index after the lock scan, so that the index covers every write that the scan saw.
        index = self._engine.store.replicas[request.region_id].raft.applied
        self._engine.announce_commit(request.region_id, index)
        self._safe_timestamps.record_stale_read(request.region_id, request.version, self._loop.time())
        self._record_safe_ts(request.region_id, request.version, safe_ts, index)
        return drillpb.RegionReadResponse(safe_ts=safe_ts, index=index)

    async def _compute_safe_ts(self, context: kvrpcpb.Context, ts: int) -> int:
        replica = self._engine.store.replicas.get(context.region_id)
        if replica is not None:
            await self._concurrency.before_scan(replica.region.start, replica.region.end, ts)
        async with self._access.open_live_reader(context) as (region, reading):
            span: Span | None = Span(region.start, region.end)
            while span is not None:
                part = scan_locks_slice(reading, span, ts)
                ts = min((lock.start_ts for _, lock in part.locks if lock.kind in WRITE_LOCK_KINDS), default=ts)
                span = part.rest
                if span is not None:
                    await asyncio.sleep(0)
        return ts
