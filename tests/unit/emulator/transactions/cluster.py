"""The cluster for the transaction simulation: a fake PD, stores that run the production code, and their faults."""

from __future__ import annotations

from collections.abc import Callable, Coroutine
from functools import partial
from typing import Any

from drillyard.emulator.host.metrics import Registry
from drillyard.emulator.simulation.calls import SimulatedRpc, SimulatedServer
from drillyard.emulator.simulation.event_loop import Process
from drillyard.emulator.simulation.memory_storage import MemoryStorage
from drillyard.emulator.simulation.network import SimulatedNetwork
from drillyard.emulator.simulation.world import MILLISECOND_US, World
from drillyard.emulator.store.region import Epoch, Peer, Region, SplitIds
from drillyard.emulator.store.state import WritableState
from drillyard.emulator.store.steps import RegionStep, Split
from drillyard.emulator.tikv.concurrency import ConcurrencyManager
from drillyard.emulator.tikv.deadlocks import DeadlockDetector
from drillyard.emulator.tikv.debug_requests import DebugRequests
from drillyard.emulator.tikv.engine import StoreIds
from drillyard.emulator.tikv.follower_reads import FollowerReads
from drillyard.emulator.tikv.gc_worker import GarbageCollector
from drillyard.emulator.tikv.heartbeats import TrafficCounters
from drillyard.emulator.tikv.lock_waits import LockWaitManager, WaitLimits
from drillyard.emulator.tikv.raw import RawKv
from drillyard.emulator.tikv.records import pack_region
from drillyard.emulator.tikv.region_access import RegionAccess
from drillyard.emulator.tikv.service import RequestHandlers, TikvService
from drillyard.emulator.tikv.stale_reads import StaleReads
from drillyard.emulator.tikv.transactions import TxnKv
from drillyard.emulator.tikv.txn_metrics import TxnMetrics
from drillyard.wire import metapb
from drillyard.wire.method import Method
from transactions.regions import RegionEngine, Regions

STORES = 3
FIRST_MS = 1_000_000  # the initial time on PD's clock
CLUSTER_ID = 7


class Pd:
    """A fake PD that serves timestamps and slightly stale region routes."""

    def __init__(self, world: World) -> None:
        self.routes: dict[int, tuple[metapb.Region, metapb.Peer]] = {}  # by the region's id
        self.safe_point = 0
        self.is_away = False
        # called before a process receives a timestamp
        self.on_timestamp: Callable[[Process], None] = lambda process: None
        self._world = world
        self._last_ts = 0
        self._last_id = 1000

    @property
    def now_ms(self) -> int:
        return FIRST_MS + self._world.now_us // MILLISECOND_US

    def timestamp(self) -> int:
        self._last_ts = max(self._last_ts + 1, self.now_ms << 18)
        return self._last_ts

    def new_id(self) -> int:
        self._last_id += 1
        return self._last_id

    def on_region_report(self, region: Region, leader: Peer | None) -> None:
        known = self.routes.get(region.id)
        if known is not None and known[0].region_epoch.version > region.epoch.version:
            return
        packed = next((peer for peer in pack_region(region).peers if leader and peer.id == leader.id), metapb.Peer())
        self.routes[region.id] = (pack_region(region), packed)

    def find(self, key: bytes) -> tuple[metapb.Region, metapb.Peer] | None:
        """The newest region that PD knows to have the key."""
        found = [
            route
            for route in self.routes.values()
            if route[0].start_key <= key and (not route[0].end_key or key < route[0].end_key)
        ]
        return max(found, key=lambda route: int(route[0].region_epoch.version), default=None)


class PdLink:
    """A process's simulated connection to PD."""

    def __init__(self, process: Process, pd: Pd) -> None:
        self._process = process
        self._pd = pd

    async def timestamp(self) -> int:
        return int(await self._ask(self._pd.timestamp, self._pd.on_timestamp))

    async def find(self, key: bytes) -> tuple[metapb.Region, metapb.Peer] | None:
        found: tuple[metapb.Region, metapb.Peer] | None = await self._ask(partial(self._pd.find, key))
        return found

    async def safe_point(self) -> int:
        return int(await self._ask(lambda: self._pd.safe_point))

    async def _ask(
        self, question: Callable[[], Any], on_answer: Callable[[Process], None] = lambda process: None
    ) -> Any:
        """Send a request to PD. This always succeeds eventually, because real clients retry."""
        process, world = self._process, self._process.world
        loop = process.loop
        answered = loop.create_future()

        def settle(answer: Any) -> None:
            if not answered.done():
                answered.set_result(answer)

        def ask() -> None:
            if self._pd.is_away:
                world.schedule(10 * MILLISECOND_US, ask)
                return
            answer = question()
            world.schedule(self._draw_us(), lambda: arrive(answer))

        def arrive(answer: Any) -> None:
            on_answer(process)
            loop.post_event(settle, answer)

        world.schedule(self._draw_us(), ask)
        return await answered

    def _draw_us(self) -> int:
        random = self._process.world.random
        return 30 + random.below(5_000 if random.with_probability(50) else 200)


class Log:
    """A logger that writes to the simulation's event log."""

    def __init__(self, name: str, world: World) -> None:
        self._name = name
        self._world = world

    def info(self, message: str, **fields: object) -> None:
        self._world.log(f"{self._name}: {message} {fields or ''}")

    warn = info


class Transport:
    """A fake transport for RPCs between stores, such as those of the deadlock detector."""

    def __init__(self, store: TxnStore, cluster: Cluster) -> None:
        self._store = store
        self._cluster = cluster

    async def connect(self, store_id: int) -> Channel:
        return Channel(self._cluster.calls, self._store, self._cluster.stores[store_id])


class Channel:
    def __init__(self, calls: SimulatedRpc, caller: Process, server: SimulatedServer) -> None:
        self._calls = calls
        self._caller = caller
        self._server = server

    async def unary(self, method: Method[Any, Any], request: Any, *, timeout_s: float) -> Any:
        return await self._calls.unary(self._caller, self._server, method, request, timeout_s)

    def close(self) -> None:
        pass


class NoSplitting:
    async def on_request(self, request: Any) -> Any:
        raise NotImplementedError


class TxnStore(SimulatedServer):
    """A store with the production request handlers on top of a fake engine."""

    def __init__(self, store_id: int, cluster: Cluster) -> None:
        super().__init__(f"store{store_id}", store_id, cluster.world)
        self.id = store_id
        self.engine: RegionEngine
        self.garbage: GarbageCollector
        self._cluster = cluster

    def start(self) -> None:
        self.mark_started()
        self.run(self._serve())

    async def _serve(self) -> None:
        cluster = self._cluster
        self.engine = engine = RegionEngine(cluster.regions, self, StoreIds(CLUSTER_ID, self.id))
        any_engine: Any = engine
        transport: Any = Transport(self, cluster)
        log: Any = Log(self.name, self.world)
        splitting: Any = NoSplitting()
        no_pd: Any = None
        pd, registry, traffic = PdLink(self, cluster.pd), Registry(), TrafficCounters()
        deadlocks = DeadlockDetector(any_engine, transport, partial(self._first_leader, pd))
        access = RegionAccess(any_engine)
        waits = LockWaitManager(access, deadlocks, self._cluster.wait_limits)
        concurrency = ConcurrencyManager(access, pd.timestamp)
        followers = FollowerReads(any_engine, transport, access, concurrency)
        stale = StaleReads(any_engine, access, followers, concurrency, pd.timestamp)
        transactions = TxnKv(waits, concurrency, traffic, TxnMetrics(registry))
        self.garbage = GarbageCollector(any_engine, no_pd, transactions, log)
        tools = DebugRequests(any_engine, access, waits, log)
        parts = RequestHandlers(RawKv(any_engine, access, traffic), transactions, splitting, stale, tools)
        service = TikvService(parts, any_engine, registry)
        self.handlers = {**service.handlers(), **deadlocks.handlers(), **followers.handlers(), **stale.handlers()}

    @staticmethod
    async def _first_leader(pd: PdLink) -> int:
        found = await pd.find(b"")
        return found[1].store_id if found is not None else 0

    def background(self, work: Coroutine[Any, Any, Any]) -> None:
        self.run(work)


class Cluster:
    def __init__(self, world: World, pairs: Callable[[MemoryStorage], WritableState]) -> None:
        self.world = world
        self.network = SimulatedNetwork(world)
        self.calls = SimulatedRpc(self.network)
        self.pd = Pd(world)
        self.wait_limits = WaitLimits()
        storage = MemoryStorage()
        self.regions = Regions(world, storage, pairs(storage))
        self.regions.on_report = self._report
        self.regions.new_id = self.pd.new_id
        self.stores = {store_id: TxnStore(store_id, self) for store_id in range(1, STORES + 1)}

    def found(self, bounds: list[bytes]) -> None:
        """Start the stores, create regions split at `bounds` and elect their leaders."""
        for store in self.stores.values():
            store.start()
        self.world.run(self.world.now_us + 10 * MILLISECOND_US)
        for start, end in zip([b"", *bounds], [*bounds, b""], strict=True):
            peers = tuple(Peer(self.pd.new_id(), store_id) for store_id in self.stores)
            group = self.regions.add(Region(self.pd.new_id(), start, end, Epoch(1, 1), peers))
            group.elect(self.world.random.pick(peers).id)
        self.world.run(self.world.now_us + 100 * MILLISECOND_US)

    def _report(self, region: Region, leader: Peer | None) -> None:
        """Report a region to PD after a short random delay."""
        self.world.schedule(
            self.world.random.below(50 * MILLISECOND_US), partial(self.pd.on_region_report, region, leader)
        )

    # ---- faults ----

    def move_leader(self, region_id: int, *, blind_us: int = 0) -> None:
        """Elect a different leader. The old leader finds out after `blind_us` microseconds."""
        group = self.regions.groups[region_id]
        lead = group.lead
        up = [peer for peer in group.region.peers if self.stores[peer.store_id].is_up]
        others = [peer for peer in up if lead is None or peer.id != lead.node]
        if not others:
            return
        to = self.world.random.pick(others)
        self.world.log(f"region {region_id} moves to store {to.store_id}; the old leader finds out in {blind_us} us")
        group.depose(knows_it_after_us=blind_us)
        group.elect_soon(to.id)

    def expel_leader(self, region_id: int) -> None:
        """Isolate the leader and replace it with a new peer."""
        group = self.regions.groups[region_id]
        lead = group.lead
        if lead is None or sum(store.is_up for store in self.stores.values()) < STORES:
            return
        others = [peer for peer in group.region.peers if peer.id != lead.node]
        self.world.log(f"region {region_id} expels its leader {lead.node}")
        group.expel(after_us=self.world.random.below(500 * MILLISECOND_US))
        group.elect_soon(self.world.random.pick(others).id)

    def split(self, region_id: int, key: bytes) -> None:
        group = self.regions.groups[region_id]
        region = group.region
        if group.lead is None or not region.has_key(key) or key == region.start:
            return
        leader = region.peer(group.lead.node)
        assert leader is not None
        part = SplitIds(self.pd.new_id(), tuple(self.pd.new_id() for _ in region.peers))
        step = RegionStep(region.id, region.epoch, leader.id, Split((key,), (part,)))
        reason = self.stores[leader.store_id].engine.apply_scheduling_step(step)
        self.world.log(f"region {region_id} is split at {key!r}: {reason or 'yes'}")

    def crash(self, store_id: int, *, for_us: int) -> None:
        """Crash a store, move its leaders elsewhere and restart it after `for_us` microseconds."""
        store = self.stores[store_id]
        if not store.is_up or sum(other.is_up for other in self.stores.values()) < STORES:
            return
        self.world.log(f"{store} crashes")
        store.mark_stopped()
        self.regions.stores.pop(store_id, None)
        for group in self.regions.groups.values():
            lead = group.lead
            peer = group.region.peer(lead.node) if lead is not None else None
            if peer is not None and peer.store_id == store_id:
                self.move_leader(group.region.id)
        self.world.schedule(for_us, store.start)
