"""Clients that send requests continuously and record the results, so that `health.outage` can measure outages.

An outage client keeps one request in flight and sleeps for `pace_s` after each. If a request fails or is slow, the
client polls all candidate members concurrently and switches to the first that succeeds. A hung member therefore
cannot hide a recovery, and the client finds the new leader within one interval, without PD. A slow request stays in
flight during this search, until another member succeeds or the request times out.

A `RegionWriter` writes increasing numbers to one key. The key is under the reserved prefix if the region contains
that prefix, and just after the region's start key otherwise. While searching, the writer sends *knocks*, which are
writes to a second key. Knocks can run concurrently and leave the first key unchanged, so it can be read back to
detect lost writes. The code that creates a writer must delete both keys afterwards.

`PdWatch` records the changes that PD reports during a measurement.
"""

from __future__ import annotations

import asyncio
import contextlib
from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Generic, TypeVar

from drillyard.clients import calls
from drillyard.clients.calls import CallFailed, Dial
from drillyard.clients.pd import PdClient
from drillyard.clients.pd_api import PdApi
from drillyard.clients.tikv import RegionRoute, StoreChannels
from drillyard.model.observation import Attempt, AttemptKind, AttemptResult, PdChange, PdChangeKind
from drillyard.wire import kvrpcpb, metapb, services
from drillyard.wire.keys import PROBE_PREFIX, REGION_PROBE_PREFIX

LATE_S = 0.1  # start polling other members if a request takes longer than this
ATTEMPT_S = 1.0  # timeout for one attempt
ROUND_S = 1.0  # Length of one round of searching for a serving member. The candidates are refreshed between rounds.
COUNTER_SUFFIX, KNOCK_SUFFIX = b"/0", b"/1"  # suffixes of a writer's two keys
REGION_POLL_S = 0.02  # interval for polling PD, per region
LEADER_POLL_S = 0.05  # interval for polling each PD member for the current leader
STORES_POLL_S = 0.1
STALE_S = 1.0  # a PD member's report of the leader expires after this long
LOGICAL_BITS = 18

Place = TypeVar("Place")


def choose_writer_keys(start: bytes, end: bytes, nonce: bytes) -> tuple[bytes, bytes] | None:
    """Return two keys in the region [start, end) for a `RegionWriter`, or None if the range is too narrow.

    The writer stores its counter in the first key, and writes to the second key while searching for the leader.
    """
    for stem in (PROBE_PREFIX + nonce, start + REGION_PROBE_PREFIX + nonce):
        numbers, knocks = stem + COUNTER_SUFFIX, stem + KNOCK_SUFFIX
        if start <= numbers and (not end or knocks < end):
            return numbers, knocks
    return None


class OutageClient(ABC, Generic[Place]):
    """Base class for clients that detect outages by sending one request after another.

    The type parameter `Place` is the type of a member's identifier, such as a store ID or a name.
    """

    asks: AttemptKind  # the kind of request sent in normal operation
    searches: AttemptKind  # the kind of request used to find a serving member

    def __init__(self, now: Callable[[], float], pace_s: float) -> None:
        self.history: list[Attempt] = []
        self._now = now
        self._pace_s = pace_s
        self._number = 0
        self._is_ended = False
        self._is_late = False
        self._place: Place | None = None

    @property
    def is_served(self) -> bool:
        """True if the client has found a serving member and its current request is not overdue."""
        return self._place is not None and not self._is_late

    def request_stop(self) -> None:
        """Make `run` return after the request in flight completes or times out."""
        self._is_ended = True

    async def run(self) -> None:
        while not self._is_ended:
            if self._place is None:
                self._place = await self._find_serving_member(self._candidates())
                if self._place is not None and not await self._read_back(self._place):
                    self._place = None
            elif await self._request_with_failover(self._place):
                await asyncio.sleep(self._pace_s)

    async def final_read_back(self, timeout_s: float) -> bool:
        """Do a final read-back to detect lost writes. Return False if it does not succeed within the timeout."""
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(timeout_s):
                while True:
                    place = await self._find_serving_member(self._candidates())
                    if place is not None and await self._read_back(place):
                        return True
        return False

    @abstractmethod
    def _candidates(self) -> Sequence[Place]:
        """Return the members that could currently provide the service."""

    @abstractmethod
    def _member_name(self, place: Place) -> str: ...

    async def _read_back(self, place: Place) -> bool:
        """Read back the acknowledged data before writing more.

        Return True on success, or if there is nothing to read.
        """
        return True

    @abstractmethod
    async def _send(self, act: AttemptKind, place: Place, number: int) -> tuple[AttemptResult, int]:
        """Send one request. Return its result and the number that was written, read or issued."""

    async def _request_with_failover(self, place: Place) -> bool:
        """Send one request to the member `place`, and return True if that member served it.

        If the response is slow, poll the other members in the meantime.
        """
        asking = asyncio.ensure_future(self._request(place))
        found = None
        try:
            await asyncio.wait([asking], timeout=LATE_S)
            if not asking.done():
                self._is_late = True
                others = [other for other in self._candidates() if other != place]
                found = await self._find_serving_member(others, beside=asking)
            if found is None or asking.done():
                is_good = await asking
                self._place = place if is_good else None
                return is_good
        finally:
            self._is_late = False
            asking.cancel()
            await asyncio.gather(asking, return_exceptions=True)
        self._place = found if await self._read_back(found) else None
        return False

    async def _find_serving_member(
        self, places: Iterable[Place], beside: asyncio.Future[bool] | None = None
    ) -> Place | None:
        """Poll the given members and return the first that serves a request.

        Return None after `ROUND_S`, or as soon as the future `beside` completes.
        """
        asking = {asyncio.ensure_future(self._retry_until_success(place)): place for place in places}
        waited: list[asyncio.Future[bool]] = [*asking, *([beside] if beside is not None else [])]
        if not waited:
            await asyncio.sleep(self._pace_s)
            return None
        try:
            done, _ = await asyncio.wait(waited, timeout=ROUND_S, return_when=asyncio.FIRST_COMPLETED)
            return next((place for task, place in asking.items() if task in done), None)
        finally:
            for task in asking:
                task.cancel()
            await asyncio.gather(*asking, return_exceptions=True)

    async def _retry_until_success(self, place: Place) -> bool:
        """Retry at one member until a request succeeds.

        Failures are not recorded, since the service is already down.
        """
        while True:
            began = self._now()
            result, number = await self._send(self.searches, place, 0)
            if result is AttemptResult.OK:
                self._record_attempt(self.searches, began, result, number, place)
                return True
            await asyncio.sleep(self._pace_s)

    async def _request(self, place: Place) -> bool:
        self._number += 1
        return await self._send_and_record(self.asks, place, self._number)

    async def _send_and_record(self, act: AttemptKind, place: Place, number: int) -> bool:
        """Send one request and return True on success. Even a cancelled request is recorded in the history."""
        began, result = self._now(), AttemptResult.UNKNOWN
        try:
            result, number = await self._send(act, place, number)
        finally:
            self._record_attempt(act, began, result, number, place)
        return result is AttemptResult.OK

    def _record_attempt(self, act: AttemptKind, began: float, result: AttemptResult, number: int, place: Place) -> None:
        self.history.append(Attempt(act, began, self._now(), result, number, self._member_name(place)))


@dataclass(frozen=True, slots=True)
class OutageClientContext:
    """The state that all clients in one outage measurement share."""

    stores: StoreChannels
    addresses: Mapping[int, str]  # store ID -> address
    names: Mapping[str, str]  # store address -> member name
    now: Callable[[], float]
    pace_s: float


class RegionWriter(OutageClient[int]):
    """An outage client that writes to one region. It identifies members by store ID."""

    asks, searches = AttemptKind.WRITE, AttemptKind.KNOCK

    def __init__(
        self, stage: OutageClientContext, region: metapb.Region, leader: int, keys: tuple[bytes, bytes]
    ) -> None:
        super().__init__(stage.now, stage.pace_s)
        self.region_id = region.id
        self.keys = keys
        self.key, self._knocks = keys
        self._stage = stage
        self._region = region
        self._place = leader or None

    def update_region(self, region: metapb.Region) -> None:
        """Update the cached region with the latest metadata from PD."""
        self._region = region

    async def delete(self, key: bytes) -> bool:
        """Try once to delete the key on the store that last served a request, without contacting PD."""
        route = self._route(self._place) if self._place is not None else None
        if route is None:
            return False
        request = kvrpcpb.RawDeleteRequest(key=key)
        return (await self._stage.stores.send_once(services.TIKV.RawDelete, request, route, is_write=True))[0].is_ok

    def _route(self, place: int) -> RegionRoute | None:
        peer = next((peer for peer in self._region.peers if peer.store_id == place), None)
        address = self._stage.addresses.get(place)
        if peer is None or address is None:
            return None
        return RegionRoute(self._region.start_key, self._region.end_key, self._region, peer, address)

    def _candidates(self) -> Sequence[int]:
        return [peer.store_id for peer in self._region.peers]

    def _member_name(self, place: int) -> str:
        address = self._stage.addresses.get(place, "")
        return self._stage.names.get(address, address or f"store {place}")

    async def _send(self, act: AttemptKind, place: int, number: int) -> tuple[AttemptResult, int]:
        route = self._route(place)
        if route is None:
            return AttemptResult.FAILED, number
        if act is AttemptKind.READ:
            read = kvrpcpb.RawGetRequest(key=self.key)
            outcome, answer = await self._stage.stores.send_once(services.TIKV.RawGet, read, route, is_write=False)
            return outcome.result, int(answer.value or b"0") if answer is not None else 0
        write = kvrpcpb.RawPutRequest(key=self.key if act is AttemptKind.WRITE else self._knocks, value=b"%d" % number)
        outcome, _ = await self._stage.stores.send_once(services.TIKV.RawPut, write, route, is_write=True)
        return outcome.result, number

    async def _read_back(self, place: int) -> bool:
        return await self._send_and_record(AttemptKind.READ, place, 0)


class TimestampReader(OutageClient[str]):
    """An outage client that requests one timestamp at a time. It identifies PD members by name."""

    asks = searches = AttemptKind.TIMESTAMP

    def __init__(self, pd: PdWatch, now: Callable[[], float], pace_s: float) -> None:
        super().__init__(now, pace_s)
        self._pd = pd
        self._place = pd.leader or None

    def _candidates(self) -> Sequence[str]:
        return list(self._pd.clients)

    def _member_name(self, place: str) -> str:
        return place

    async def _send(self, act: AttemptKind, place: str, number: int) -> tuple[AttemptResult, int]:
        try:
            granted = await self._pd.clients[place].timestamps(self._pd.cluster_id, 1, timeout_s=ATTEMPT_S)
        except CallFailed:
            return AttemptResult.FAILED, 0
        physical, logical = granted[0]
        return AttemptResult.OK, physical << LOGICAL_BITS | logical


class PdWatch:
    """Polls PD and records changes to the PD leader, the region leaders and the store states."""

    def __init__(self, pds: Mapping[str, str], names: Mapping[str, str], now: Callable[[], float], dial: Dial) -> None:
        """`pds` maps PD member names to client addresses, and `names` maps store addresses to member names."""
        self.clients = {name: PdClient(name, address, dial) for name, address in pds.items()}
        self._apis = {name: PdApi.for_member(address, dial, ATTEMPT_S) for name, address in pds.items()}
        self.cluster_id = 0
        self.leader = ""
        self.addresses: dict[int, str] = {}
        self.changes: list[PdChange] = []
        self._names = names
        self._now = now
        self._views: dict[str, tuple[float, str]] = {}
        self._last_seen: dict[tuple[PdChangeKind, str], str] = {}

    def close(self) -> None:
        for name, client in self.clients.items():
            client.close()
            self._apis[name].close()

    async def fetch_initial_state(self) -> None:
        """Fetch the initial PD leader, cluster ID and store list. Raises `CallFailed`."""
        await asyncio.gather(*(self._poll_leader(client) for client in self.clients.values()))
        await self._poll_stores()

    async def regions(self, limit: int) -> tuple[Sequence[tuple[metapb.Region, int]], int]:
        """Return up to `limit` (region, leader store ID) pairs and the total region count. Raises `CallFailed`."""
        leader = self._leader_client()
        scanned = await leader.scan_regions(self.cluster_id, limit, timeout_s=ATTEMPT_S)
        if scanned.header.HasField("error"):
            raise CallFailed(calls.STATUS, f"PD: {scanned.header.error.message}")
        found = [(entry.region, entry.leader.store_id) for entry in scanned.regions]
        return found, max(await self._apis[leader.name].region_count(), len(found))

    def member_of(self, store_id: int) -> str:
        address = self.addresses.get(store_id, "")
        return self._names.get(address, address)

    async def poll_forever(self, clients: Sequence[RegionWriter]) -> None:
        """Poll until cancelled. Each query has its own task, so a hung member does not delay the others."""
        async with asyncio.TaskGroup() as group:
            for client in self.clients.values():
                group.create_task(_poll_forever(partial(self._poll_leader, client), LEADER_POLL_S))
            group.create_task(_poll_forever(self._poll_stores, STORES_POLL_S))
            group.create_task(_poll_forever(partial(self._poll_regions, clients), REGION_POLL_S * max(1, len(clients))))

    async def _poll_leader(self, client: PdClient) -> None:
        with contextlib.suppress(CallFailed):
            view = await client.members(timeout_s=ATTEMPT_S)
            self.cluster_id = view.header.cluster_id or self.cluster_id
            if view.leader.name:
                self._views[client.name] = self._now(), view.leader.name
                self._update_leader()

    def _update_leader(self) -> None:
        """Set `leader` to the PD member that is named as leader most often in the recent responses.

        On a tie, keep the current leader.
        """
        now = self._now()
        named = [leader for at, leader in self._views.values() if at > now - STALE_S]
        most = max(named, key=lambda leader: (named.count(leader), leader == self.leader))
        if most in self.clients:
            self.leader = most
            self._record(PdChangeKind.PD_LEADER, "", most)

    async def _poll_stores(self) -> None:
        stores = [
            (store.store_id, store.address, store.state)
            for store in await self._apis[self._leader_client().name].stores()
        ]
        self.addresses.update((store_id, address) for store_id, address, _ in stores)
        # After `drillyard replace`, two stores share an address. Keep the newer one.
        newest = {address: (store_id, state) for store_id, address, state in sorted(stores)}
        for store_id, state in newest.values():
            self._record(PdChangeKind.STORE_STATE, self.member_of(store_id), state)

    async def _poll_regions(self, clients: Sequence[RegionWriter]) -> None:
        leader = self._leader_client()
        for client in clients:
            found = await leader.region(self.cluster_id, client.key, timeout_s=ATTEMPT_S)
            if found.region.id:
                client.update_region(found.region)
            if found.leader.id:
                self._record(PdChangeKind.REGION_LEADER, str(client.region_id), self.member_of(found.leader.store_id))

    def _leader_client(self) -> PdClient:
        if not self.leader:
            raise CallFailed(calls.NO_LEADER, "no PD member reports a leader")
        return self.clients[self.leader]

    def _record(self, word: PdChangeKind, subject: str, value: str) -> None:
        before = self._last_seen.get((word, subject))
        self._last_seen[word, subject] = value
        if before is not None and before != value:
            self.changes.append(PdChange(self._now(), word, subject, before, value))


async def _poll_forever(ask: Callable[[], Awaitable[None]], pause_s: float) -> None:
    """Call `ask` repeatedly until cancelled, ignoring failed calls."""
    while True:
        with contextlib.suppress(CallFailed):
            await ask()
        await asyncio.sleep(pause_s)
