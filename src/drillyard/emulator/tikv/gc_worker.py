"""MVCC garbage collection for the regions that this store leads, triggered when PD's safe point advances.

The client that advances the safe point must have resolved all older locks first. Deletions go through the Raft log,
so all replicas remove the same versions. If a region's range or leader changes during collection, the region is
retried in the next round. Collection runs in the background, one region at a time.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable

from drillyard.emulator.host.logs import Logger
from drillyard.emulator.store.commands import pack_peer
from drillyard.emulator.tikv.engine import Engine
from drillyard.emulator.tikv.pd_client import PdLeaderClient
from drillyard.emulator.tikv.region_access import RegionRequestError
from drillyard.emulator.tikv.transactions import TxnKv
from drillyard.wire import kvrpcpb, metapb, pdpb, services
from drillyard.wire.rpc import RpcError

POLL_S = 10.0


class GarbageCollector:
    def __init__(self, engine: Engine, pd: PdLeaderClient, txn: TxnKv, log: Logger) -> None:
        self._engine = engine
        self._pd = pd
        self._txn = txn
        self._log = log
        self.on_region: Callable[[], None] = lambda: None  # called after each region is collected
        self.safe_point = 0
        self._last_collected: dict[
            int, tuple[int, int]
        ] = {}  # region ID -> (version, safe point) at its last collection

    async def run_forever(self) -> None:
        while True:
            await asyncio.sleep(POLL_S)
            request = pdpb.GetGCSafePointRequest(header=pdpb.RequestHeader())
            try:
                safe_point = (await self._pd.call(services.PD.GetGCSafePoint, request)).safe_point
            except RpcError as error:  # this PD does not support safe points, so GC never runs
                self._log.warn("failed to get safe point", err=error)
                return
            if safe_point:
                self.safe_point = safe_point
                await self.collect(safe_point)

    async def collect(self, safe_point: int) -> None:
        contexts = self._leader_contexts()
        self._last_collected = {
            region_id: done for region_id, done in self._last_collected.items() if region_id in contexts
        }
        count = 0
        for region_id, context in contexts.items():
            mark = (context.region_epoch.version, safe_point)
            if self._last_collected.get(region_id) == mark:
                continue
            try:
                count += await self._engine.storage.read_with_compaction(self._txn.collect_garbage, context, safe_point)
                self._last_collected[region_id] = mark
                self.on_region()
            except RegionRequestError as rejected:
                self._log.info("garbage collection postponed", region_id=region_id, reason=rejected)
        if count:
            self._log.info("garbage collected", safe_point=safe_point, keys=count)

    def _leader_contexts(self) -> dict[int, kvrpcpb.Context]:
        """Return a request context for each region that this store leads, by region ID."""
        contexts: dict[int, kvrpcpb.Context] = {}
        for region_id, replica in self._engine.store.replicas.items():
            if replica.is_leader and replica.region.is_initialized:
                epoch = replica.region.epoch
                contexts[region_id] = kvrpcpb.Context(
                    region_id=region_id,
                    region_epoch=metapb.RegionEpoch(conf_ver=epoch.conf_ver, version=epoch.version),
                    peer=pack_peer(replica.me),
                )
        return contexts
