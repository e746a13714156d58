"""A model of client-go's region cache, request sender and backoff (`internal/locate`, `config/retry`).

The handling of region errors determines which requests are duplicated, delayed or sent to another leader, so the
model follows the Go source closely. It omits replica reads, forwarding, store health checks and buckets.
"""

from __future__ import annotations

import asyncio
from functools import lru_cache
from typing import Any

from msgspec import Struct

from drillyard.emulator.simulation.calls import SimulatedRpc
from drillyard.emulator.simulation.event_loop import Process
from drillyard.wire import errorpb, keys, metapb
from drillyard.wire.method import Method
from drillyard.wire.rpc import RpcError
from transactions.cluster import Cluster, PdLink

ATTEMPTS = 9  # attempts on a region's peers before the region is looked up again

encode = lru_cache(maxsize=100_000)(keys.encode)


class GaveUp(Exception):
    """The client has used up its retry budget."""


class Backoff(Struct, frozen=True):
    name: str
    base_ms: int
    cap_ms: int
    has_jitter: bool = False


TIKV_RPC = Backoff("tikvRPC", 100, 2000, True)
TXN_LOCK = Backoff("txnLock", 100, 3000, True)
TXN_LOCK_FAST = Backoff("txnLockFast", 2, 3000, True)
REGION_MISS = Backoff("regionMiss", 2, 500)
SCHEDULING = Backoff("regionScheduling", 2, 500)
SERVER_BUSY = Backoff("tikvServerBusy", 2000, 10_000, True)
TXN_NOT_FOUND = Backoff("txnNotFound", 2, 500)
MAX_TS_NOT_SYNCED = Backoff("maxTsNotSynced", 2, 500)


class Backoffer:
    """Exponential backoff with a limit on the total waiting time."""

    def __init__(self, process: Process, budget_ms: int) -> None:
        self._random = process.world.random
        self._left_ms = budget_ms
        self._attempts: dict[str, int] = {}

    async def wait(self, kind: Backoff, at_most_ms: int = 1 << 60) -> None:
        attempt = self._attempts.get(kind.name, 0)
        self._attempts[kind.name] = attempt + 1
        sleep_ms = min(kind.cap_ms, kind.base_ms << min(attempt, 20))
        if kind.has_jitter:
            sleep_ms = sleep_ms // 2 + self._random.below(max(1, sleep_ms // 2))
        sleep_ms = min(sleep_ms, at_most_ms)
        self._left_ms -= sleep_ms
        if self._left_ms < 0:
            raise GaveUp(kind.name)
        await asyncio.sleep(sleep_ms / 1000)


class Location:
    """A region as this client knows it."""

    def __init__(self, region: metapb.Region, leader: metapb.Peer) -> None:
        self.region = region
        self.leader = leader
        self.start: bytes = region.start_key
        self.end: bytes = region.end_key
        self.id = (region.id, region.region_epoch.version, region.region_epoch.conf_ver)

    def has(self, key: bytes) -> bool:
        encoded = encode(key)
        return self.start <= encoded and (not self.end or encoded < self.end)


class RegionCache:
    def __init__(self, process: Process, cluster: Cluster) -> None:
        self.process = process
        self.pd = PdLink(process, cluster.pd)
        self.cluster = cluster
        self._known: dict[int, Location] = {}

    async def locate(self, backoffer: Backoffer, key: bytes) -> Location:
        while True:
            for location in self._known.values():
                if location.has(key):
                    return location
            found = await self.pd.find(encode(key))
            if found is None or not found[1].id:
                await backoffer.wait(REGION_MISS)
                continue
            self.insert(Location(*found))

    def insert(self, location: Location) -> None:
        """Cache a region, and evict the regions that it overlaps."""
        for other in tuple(self._known.values()):
            is_left = location.end and location.end <= other.start
            is_right = other.end and other.end <= location.start
            if not is_left and not is_right:
                del self._known[other.region.id]
        self._known[location.region.id] = location

    def is_valid(self, location: Location) -> bool:
        return self._known.get(location.region.id) is location

    def invalidate(self, location: Location) -> None:
        if self.is_valid(location):
            del self._known[location.region.id]

    async def group(self, backoffer: Backoffer, wanted: list[Any], key_of: Any = lambda key: key) -> list[Any]:
        """Group sorted items by the region that contains their key."""
        groups: list[tuple[Location, list[Any]]] = []
        for one in wanted:
            if not groups or not groups[-1][0].has(key_of(one)):
                groups.append((await self.locate(backoffer, key_of(one)), []))
            groups[-1][1].append(one)
        return groups


FAKE = errorpb.Error(epoch_not_match=errorpb.EpochNotMatch())  # makes the caller look the region up again


class Sender:
    """Retries a request on one region until there is a response or the region must be looked up again.

    `lost` is True if any attempt got no response. `attempts` counts the attempts.
    """

    def __init__(self, cache: RegionCache, timeout_s: float) -> None:
        self.lost = False
        self.attempts = 0
        self.may_be_done = False  # True after an ambiguous error, until a definite response arrives
        self._cache = cache
        self._calls: SimulatedRpc = cache.cluster.calls
        self._timeout_s = timeout_s

    async def send(
        self,
        backoffer: Backoffer,
        method: Method[Any, Any],
        request: Any,
        location: Location,
        *,
        is_retry: bool = False,
    ) -> Any:
        cache = self._cache
        tries, peer = 0, location.leader
        while True:
            if not cache.is_valid(location) or tries >= ATTEMPTS:
                cache.invalidate(location)
                return method.response(region_error=FAKE)
            context = request.context
            context.region_id = location.region.id
            context.region_epoch.CopyFrom(location.region.region_epoch)
            context.peer.CopyFrom(peer)
            context.is_retry_request = is_retry or tries > 0
            tries += 1
            self.attempts += 1
            server = cache.cluster.stores[peer.store_id]
            try:
                answer = await self._calls.unary(cache.process, server, method, request, self._timeout_s)
            except RpcError:
                self.lost = True
                peer = self._next_peer(location, peer)
                await backoffer.wait(TIKV_RPC)
                continue
            if not answer.HasField("region_error"):
                self.may_be_done = False
                return answer
            next_peer = await self._handle_region_error(backoffer, answer.region_error, location, peer)
            if next_peer is None:
                return answer
            peer = next_peer

    @staticmethod
    def _next_peer(location: Location, peer: metapb.Peer) -> metapb.Peer:
        peers = list(location.region.peers)
        places = [place for place, other in enumerate(peers) if other.id == peer.id]
        return peers[(places[0] + 1) % len(peers)] if places else peers[0]

    async def _handle_region_error(
        self, backoffer: Backoffer, error: errorpb.Error, location: Location, peer: metapb.Peer
    ) -> metapb.Peer | None:
        """Handle a region error. Return the peer to try next, or None to pass the error to the caller."""
        cache = self._cache
        if error.HasField("undetermined_result"):
            return None
        if error.HasField("not_leader"):
            leader = error.not_leader.leader
            if leader.id:
                location.leader = leader
                return leader
            await backoffer.wait(SCHEDULING)
            return self._next_peer(location, peer)
        if error.HasField("epoch_not_match"):
            return await self._handle_epoch_mismatch(backoffer, error.epoch_not_match, location, peer)
        if error.HasField("stale_command"):
            self.may_be_done = True
            return self._next_peer(location, peer)
        if error.HasField("server_is_busy"):
            await backoffer.wait(SERVER_BUSY)
            return peer
        if error.HasField("max_timestamp_not_synced"):
            await backoffer.wait(MAX_TS_NOT_SYNCED)
            return peer
        if error.HasField("read_index_not_ready") or error.HasField("proposal_in_merging_mode"):
            await backoffer.wait(SCHEDULING)
            return peer
        if error.HasField("region_not_found"):
            self.may_be_done = True
        cache.invalidate(location)
        return None

    async def _handle_epoch_mismatch(
        self, backoffer: Backoffer, error: errorpb.EpochNotMatch, location: Location, peer: metapb.Peer
    ) -> metapb.Peer | None:
        epoch = location.region.region_epoch
        for region in error.current_regions:
            now = region.region_epoch
            if region.id == location.region.id and (now.version < epoch.version or now.conf_ver < epoch.conf_ver):
                await backoffer.wait(REGION_MISS)
                return peer
        self._cache.invalidate(location)
        for region in error.current_regions:
            on_store = next((other for other in region.peers if other.store_id == peer.store_id), region.peers[0])
            self._cache.insert(Location(region, on_store))
        return None
