"""An in-process store with one single-replica region, which handles client requests without a network."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any

from drillyard.emulator.host.logs import Logger
from drillyard.emulator.host.metrics import Registry
from drillyard.emulator.host.storage import Storage, StorageOptions
from drillyard.emulator.store.region import Epoch, Peer, Region
from drillyard.emulator.store.settings import StoreSettings
from drillyard.emulator.tikv.api_version import ApiVersion
from drillyard.emulator.tikv.concurrency import ConcurrencyManager
from drillyard.emulator.tikv.debug_requests import DebugRequests
from drillyard.emulator.tikv.engine import Engine, StoreIds
from drillyard.emulator.tikv.heartbeats import TrafficCounters
from drillyard.emulator.tikv.lock_waits import LockWaitManager
from drillyard.emulator.tikv.raft_metrics import RaftMetrics
from drillyard.emulator.tikv.raw import RawKv
from drillyard.emulator.tikv.region_access import RegionAccess
from drillyard.emulator.tikv.service import RequestHandlers, TikvService
from drillyard.emulator.tikv.transactions import TxnKv
from drillyard.emulator.tikv.txn_metrics import TxnMetrics
from drillyard.wire import kvrpcpb, metapb
from drillyard.wire.method import Method
from tests.support.waiting import until_async

ME = Peer(3, 2)


class Nobody:
    """A placeholder for PD and the other stores, which this store never contacts."""

    def __getattr__(self, name: str) -> Any:
        return Nobody()

    def __call__(self, *arguments: Any) -> None:
        pass


class OneStore:
    def __init__(self, engine: Engine, region: Region, version: ApiVersion) -> None:
        self.engine = engine
        self.region = region
        registry = self.registry = Registry()
        self.now_s = 1_000_000
        self.last_ts = 1 << 40
        nobody: Any = Nobody()
        raft = RaftMetrics(registry)
        raft.instrument_engine(engine)
        access = RegionAccess(engine, raft)
        raw = RawKv(engine, access, TrafficCounters(), (lambda: self.now_s) if version.has_ttl else None, version)
        waits = LockWaitManager(access, nobody)
        txn = TxnKv(waits, ConcurrencyManager(access, self.latest_ts), TrafficCounters(), TxnMetrics(registry), version)
        tools = DebugRequests(engine, access, waits, Logger(2, "fatal"))
        self.handlers = TikvService(RequestHandlers(raw, txn, nobody, nobody, tools), engine, registry).handlers()

    async def latest_ts(self) -> int:
        self.last_ts += 1
        return self.last_ts

    async def ask(self, method: Method[Any, Any], request: Any, **context: Any) -> Any:
        request.context.CopyFrom(self.context(**context))
        async with asyncio.timeout(20):
            return await self.handlers[method](request)  # type: ignore[operator]

    def context(self, **changed: Any) -> kvrpcpb.Context:
        epoch = self.region.epoch
        context = kvrpcpb.Context(
            region_id=self.region.id,
            region_epoch=metapb.RegionEpoch(version=epoch.version, conf_ver=epoch.conf_ver),
            peer=metapb.Peer(id=ME.id, store_id=ME.store_id),
        )
        context.MergeFrom(kvrpcpb.Context(**changed))
        return context


def play(
    scenario: Callable[[OneStore], Awaitable[None]],
    home: Path,
    start: bytes = b"",
    end: bytes = b"",
    version: ApiVersion = ApiVersion.V1,
) -> None:
    """Run the scenario on a store whose region spans `start` to `end`."""

    async def run() -> None:
        storage = Storage.open(home, "tikv", StorageOptions(reserve_bytes=0, low_water_bytes=0, has_statistics=True))
        transport: Any = Nobody()
        engine = Engine(StoreIds(1, ME.store_id), storage, transport, StoreSettings(), Logger(2, "fatal"))
        broken: list[Exception] = []
        engine.on_broken = broken.append
        region = Region(7, start, end, Epoch(1, 1), (ME,))
        try:
            await engine.write_first_region(region)
            await engine.load(lambda n: 0)
            await until_async(lambda: engine.store.replicas[region.id].is_leader, "the store leads", interval_s=0.001)
            await scenario(OneStore(engine, region, version))
            assert broken == []
        finally:
            engine.stop()
            storage.close()

    asyncio.run(run())
