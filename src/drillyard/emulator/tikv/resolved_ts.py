"""Advances the store's resolved timestamp and reports it to PD.

Every transaction that can commit at or before the resolved timestamp has already been applied to this store's
replicas. The timestamp never decreases and never advances past the oldest lock. It stalls while any local region has
no confirmed leader.

Each round sends one request to every other store (see `store.resolved_index`) and scans the local locks once.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Callable

from drillyard.emulator.host.logs import Logger
from drillyard.emulator.host.peers import Transport
from drillyard.emulator.store.mvcc import LockKind, MvccCorruption, decode_lock
from drillyard.emulator.store.replica import Replica
from drillyard.emulator.store.resolved_index import peer_position, required_applied_index
from drillyard.emulator.store.state import ColumnFamily, Span
from drillyard.emulator.tikv.concurrency import ConcurrencyManager
from drillyard.emulator.tikv.engine import Engine
from drillyard.emulator.tikv.pd_client import PdLeaderClient
from drillyard.emulator.tikv.records import data_range
from drillyard.wire import drillpb
from drillyard.wire.rpc import Handlers, RpcError, Status
from drillyard.wire.services import REGIONREADS

REPORT_INTERVAL_S = 5.0  # also the retry delay after a failed round
ROUND_TIMEOUT_S = 10.0
REQUEST_TIMEOUT_S = 2.0
POLL_S = 0.1
BATCH_SIZE = 256  # locks or replicas to process before letting other tasks run
WRITE_LOCK_KINDS = frozenset({LockKind.PUT, LockKind.DELETE})


class ResolvedTsWorker:
    def __init__(
        self, engine: Engine, transport: Transport, pd: PdLeaderClient, concurrency: ConcurrencyManager, log: Logger
    ) -> None:
        self.ts = 0
        self._engine = engine
        self._transport = transport
        self._pd = pd
        self._concurrency = concurrency
        self._log = log
        self._versions: dict[int, int] = {}  # peer ID -> region version, for replicas in the last round

    def handlers(self) -> Handlers:
        return {REGIONREADS.Positions: self._handle_positions}

    def for_replica(self, replica: Replica) -> int:
        """Return the replica's resolved timestamp.

        Return 0 if the replica was added, or its key range changed, after the timestamp was last computed.
        """
        return self.ts if self._versions.get(replica.me.id) == replica.region.epoch.version else 0

    async def run_forever(self, interval_s: Callable[[], float]) -> None:
        now = asyncio.get_running_loop().time
        advanced_at = None
        while True:
            await asyncio.sleep(min(REPORT_INTERVAL_S, interval_s()))
            if advanced_at is None or now() - advanced_at >= interval_s():
                began = now()
                with contextlib.suppress(TimeoutError):
                    async with asyncio.timeout(ROUND_TIMEOUT_S):
                        advanced_at = began if await self._advance() else None
            if self.ts:
                await self._report()

    async def _report(self) -> None:
        from drillyard.wire.pdpb_late_services import LATEPD  # imported lazily for a faster start-up

        method = LATEPD.ReportMinResolvedTS
        request = method.request(store_id=self._engine.identity.store_id, min_resolved_ts=self.ts)
        await self._pd.call_once(method, request, lambda why: self._log.warn("report min resolved_ts failed", err=why))

    async def _advance(self) -> bool:
        ts = await self._pd.latest_ts()
        store = self._engine.store
        replicas = [(replica, replica.region) for replica in store.replicas.values() if replica.region.is_initialized]
        stores = {peer.store_id for _, region in replicas for peer in region.peers}
        answers = await asyncio.gather(*(self._fetch_positions(store_id, ts) for store_id in stores))
        positions = {position.peer_id: position for answer in answers for position in answer.positions}
        for count, (replica, _) in enumerate(replicas, 1):
            index = required_applied_index(replica, positions)
            if index is None:
                return False
            while replica.raft.applied < index or replica.is_installing:  # noqa: ASYNC110  # until the next heartbeat
                await asyncio.sleep(POLL_S)
            if count % BATCH_SIZE == 0:
                await asyncio.sleep(0)
        ts = await self._engine.storage.read_with_compaction(self._cap_at_oldest_lock, ts)
        # A concurrent snapshot, split or merge replaces the region object, and the scan may have missed a lock.
        if not replicas or any(replica.is_destroyed or replica.region is not region for replica, region in replicas):
            return False
        if ts >= self.ts:
            self.ts, self._versions = ts, {replica.me.id: region.epoch.version for replica, region in replicas}
        return True

    async def _cap_at_oldest_lock(self, ts: int) -> int:
        storage = self._engine.storage
        start, end = data_range(Span(b"", b"", ColumnFamily.LOCK))
        # Stopping at a long run of tombstones leads to a compaction, so allow it only if the disk has free space.
        while pairs := storage.scan(start, end, BATCH_SIZE, may_stop=not storage.is_almost_full()):
            for _, record in pairs:
                with contextlib.suppress(MvccCorruption):  # RawKV can write anything into this column family
                    lock = decode_lock(record)
                    if lock.kind in WRITE_LOCK_KINDS:
                        ts = min(ts, lock.start_ts)
            start = pairs[-1][0] + b"\0"
            await asyncio.sleep(0)
        return ts

    async def _fetch_positions(self, store_id: int, ts: int) -> drillpb.PositionsResponse:
        request = drillpb.PositionsRequest(cluster_id=self._engine.identity.cluster_id, at=ts)
        if store_id == self._engine.identity.store_id:
            return await self._handle_positions(request)
        try:
            with contextlib.closing(await self._transport.connect(store_id)) as channel:
                return await channel.unary(REGIONREADS.Positions, request, timeout_s=REQUEST_TIMEOUT_S)
        except RpcError as error:
            self._log.info("check leader failed", to_store=store_id, error=error)
            return drillpb.PositionsResponse()

    async def _handle_positions(self, request: drillpb.PositionsRequest) -> drillpb.PositionsResponse:
        if request.cluster_id != self._engine.identity.cluster_id:
            raise RpcError(Status.FAILED_PRECONDITION, "this store belongs to another cluster")
        await self._concurrency.before_scan(b"", b"", request.at)
        replicas = (replica for replica in self._engine.store.replicas.values() if not replica.is_destroyed)
        return drillpb.PositionsResponse(positions=map(peer_position, replicas))
