"""The region cache, which maps a key to its region, the region's leader and the leader's store address.

A region is fetched from PD on first use and cached until `invalidate` removes it or `update_leader` updates it. A new
entry replaces all entries that it overlaps. `encode` converts keys to the form used in region boundaries, which is
memcomparable for transactional keys.
"""

from __future__ import annotations

import asyncio
from bisect import bisect_left, bisect_right
from collections.abc import Callable, Iterable
from dataclasses import replace

from drillyard.clients.pd_group import PdClusterClient
from drillyard.clients.tikv import RegionRoute
from drillyard.wire import metapb


def no_encoding(key: bytes) -> bytes:
    return key


class RegionRouteCache:
    def __init__(self, pd: PdClusterClient, encode: Callable[[bytes], bytes] = no_encoding) -> None:
        self._pd = pd
        self._encode = encode
        self._starts: list[bytes] = []
        self._routes: list[RegionRoute] = []  # sorted by start key
        self._addresses: dict[int, str] = {}  # keyed by store ID
        self._lookup_lock = asyncio.Lock()

    async def find(self, key: bytes) -> RegionRoute:
        """Return the route for a key. Raises `CallFailed` if the lookup in PD fails."""
        encoded = self._encode(key)
        return self._cached_route(encoded) or await self._look_up(encoded)

    async def group_by_region(self, keys: Iterable[bytes]) -> list[tuple[RegionRoute, list[bytes]]]:
        """Group keys by region, preserving their order."""
        groups: dict[int, tuple[RegionRoute, list[bytes]]] = {}
        for key in keys:
            route = await self.find(key)
            groups.setdefault(route.region.id, (route, []))[1].append(key)
        return list(groups.values())

    def invalidate(self, route: RegionRoute, *, keeps_address: bool = False) -> None:
        """Remove a stale route from the cache, and its store's address unless `keeps_address` is set."""
        if not keeps_address:
            self._addresses.pop(route.peer.store_id, None)
        at = self._index(route)
        if at is not None:
            del self._starts[at], self._routes[at]

    async def update_leader(self, route: RegionRoute, peer: metapb.Peer) -> None:
        """Record that `peer` is the region's new leader."""
        address = await self._store_address(peer.store_id)
        at = self._index(route)
        if at is not None:
            self._routes[at] = replace(route, peer=peer, address=address)

    def _index(self, route: RegionRoute) -> int | None:
        at = bisect_left(self._starts, route.start)
        return at if at < len(self._routes) and self._routes[at] is route else None

    def _cached_route(self, encoded: bytes) -> RegionRoute | None:
        at = bisect_right(self._starts, encoded) - 1
        return self._routes[at] if at >= 0 and self._routes[at].contains(encoded) else None

    async def _look_up(self, encoded: bytes) -> RegionRoute:
        async with self._lookup_lock:
            known = self._cached_route(encoded)
            if known is not None:
                return known
            found = await self._pd.region(encoded)
            address = await self._store_address(found.leader.store_id)
            route = RegionRoute(found.region.start_key, found.region.end_key, found.region, found.leader, address)
            self._insert_route(route)
            return route

    async def _store_address(self, store_id: int) -> str:
        if store_id not in self._addresses:
            self._addresses[store_id] = (await self._pd.store(store_id)).address
        return self._addresses[store_id]

    def _insert_route(self, route: RegionRoute) -> None:
        first = bisect_left(self._starts, route.start)
        if first and (not self._routes[first - 1].end or self._routes[first - 1].end > route.start):
            first -= 1
        last = bisect_left(self._starts, route.end) if route.end else len(self._starts)
        self._starts[first:last] = [route.start]
        self._routes[first:last] = [route]
