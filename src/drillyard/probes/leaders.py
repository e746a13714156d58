"""Checks that each store with region leaders can accept and replicate a write, by probing one of its regions.

Replication progress comes from the leader's status port, because PD only learns about lag minutes later. Probing
keeps a region from hibernating, so the probe always uses the same region on each store: the first in key order. After
a leader transfer or a region split, the probe retries with fresh routes from PD.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping
from functools import partial
from typing import Any

from drillyard.clients import calls, response_parsing
from drillyard.clients.calls import CallFailed, Dial
from drillyard.clients.http import HttpClient
from drillyard.clients.pd_api import PdApi
from drillyard.clients.tikv import API_VERSION_MISMATCH, RegionRoute, StoreChannels
from drillyard.model.observation import Observation, ObservedDataPath, ObservedProgress, ObservedStores, Probe, Reading
from drillyard.model.topology import Role
from drillyard.probes.empty_writes import Write, empty_write
from drillyard.probes.readings import check_running, gather_limited, responsive_members, step_result, take_reading
from drillyard.wire import keys, metapb

REGIONS_PER_PAGE = 1024  # regions per request; PD serves them from memory in a response of about 0.4 MB
MAX_PAGES = 4  # maximum number of pages to scan when looking for a region on each store
MOVED = "moved"  # failure kind for a stale route from PD
STALE_ROUTE_BACKOFF_S = (0.05, 0.2, 0.5)  # back-off delays before fetching the routes again
FIRST_PAUSE_S = 0.005  # initial interval for polling replication progress; doubles after each poll
_MOVED_ERRORS = {"not_leader", "epoch_not_match", "region_not_found", "stale_command", "key_not_in_region"}
# Transient errors during a leader transfer or a region merge.
_BUSY_ERRORS = {"region-error", "proposal_in_merging_mode", "max_timestamp_not_synced"}


async def fetch_region_page(pd: PdApi, start: bytes = b"") -> list[Any]:
    """Fetch a page of regions from PD. If more regions follow, the page has `REGIONS_PER_PAGE` + 1 entries."""
    return await pd.regions(REGIONS_PER_PAGE + 1, start)


class LeaderProbe:
    def __init__(
        self, statuses: Mapping[str, HttpClient], now: Callable[[], float], nonce: bytes, timeout_s: float, dial: Dial
    ) -> None:
        """Create the probe. `timeout_s` applies to each request, and also to waiting for replicas to catch up."""
        self._statuses = statuses
        self._read = partial(take_reading, now)
        self._nonce = nonce
        self._timeout_s = timeout_s
        self._stores = StoreChannels(2 * timeout_s, dial)
        self._is_version_2 = False

    def close(self) -> None:
        self._stores.close()

    async def collect_readings(
        self, seen: Observation, pd: PdApi, page: list[Any], write_s: float | None
    ) -> list[Reading]:
        """Probe one region on each leader store. `page` is the first page of PD's region list.

        `write_s` is the write timeout, or None to skip writes. Raises `CallFailed` if PD does not respond.
        """
        pauses = iter(STALE_ROUTE_BACKOFF_S)
        finished: dict[tuple[int, str], list[Reading]] = {}  # (region ID, leader address) -> results without a failure

        async def probe_once(route: RegionRoute) -> list[Reading]:
            readings = finished.get(key := (route.region.id, route.address)) or await self._probe(seen, route, write_s)
            if all(reading.failure is None for reading in readings):
                finished[key] = readings
            return readings

        while True:
            routes = await self._choose_regions(seen, pd, page)
            asked = await gather_limited(map(probe_once, routes))
            found = [reading for readings in asked for reading in readings]
            pause_s = next(pauses, None)
            if pause_s is None or not any(
                reading.failure is not None and reading.failure.kind == MOVED for reading in found
            ):
                return found
            await asyncio.sleep(pause_s)
            page = await fetch_region_page(pd)

    async def _choose_regions(self, seen: Observation, pd: PdApi, page: list[Any]) -> list[RegionRoute]:
        """Choose one region for each store that has leaders, fetching more pages from PD only as needed."""
        stores = (seen.cluster_answer(Probe.STORES, ObservedStores) or ObservedStores(())).stores
        addresses = {store.store_id: store.address for store in stores}
        leading = {store.store_id for store in stores if store.leader_count}
        chosen: dict[int, RegionRoute] = {}
        writable: set[int] = set()
        for pages_left in reversed(range(MAX_PAGES)):
            for entry in page:
                store_id = response_parsing.leader_store_id(entry)
                if store_id in addresses and store_id not in writable:
                    chosen[store_id] = _parse_route(entry, addresses[store_id])
                    if self._build_write(chosen[store_id]) is not None:
                        writable.add(store_id)
            if not pages_left or len(page) <= REGIONS_PER_PAGE or leading <= chosen.keys():
                break
            page = await fetch_region_page(pd, _parse_key(page[-1], "start_key"))
        return list(chosen.values())

    def _build_write(self, route: RegionRoute) -> Write | None:
        return empty_write(route.start, route.end, self._nonce, is_version_2=self._is_version_2)

    async def _probe(self, seen: Observation, route: RegionRoute, write_s: float | None) -> list[Reading]:
        name, write = seen.started.member_name_at(route.address), self._build_write(route)
        found = []
        if write_s is not None and write is not None:
            found.append(await self._read(name, Probe.LEADER_WRITE, partial(self._write, seen, route, write, write_s)))
        if name in responsive_members(seen, Role.TIKV) and all(reading.failure is None for reading in found):
            found.append(await self._read(name, Probe.PROGRESS, partial(self._wait_for_followers, seen, name, route)))
        return found

    async def _write(self, seen: Observation, route: RegionRoute, write: Write, write_s: float) -> ObservedDataPath:
        name = seen.started.member_name_at(route.address)
        check_running(seen, name)
        try:
            async with asyncio.timeout(write_s):
                outcome, _ = await self._stores.send_once(*write, route, is_write=True)
        except TimeoutError:
            text = f"could not write a key on {name}: no response within {write_s * 1000:.0f} ms"
            raise CallFailed(calls.TIMED_OUT, text, name) from None
        self._is_version_2 |= outcome.kind == API_VERSION_MISMATCH
        if outcome.kind in {API_VERSION_MISMATCH, *_MOVED_ERRORS, *_BUSY_ERRORS}:
            raise CallFailed(MOVED, f"region {route.region.id}: {outcome.reason}")
        return step_result(outcome, "write", name)

    async def _wait_for_followers(self, seen: Observation, name: str, route: RegionRoute) -> ObservedProgress:
        """Wait for the followers to reach the leader's current commit index, and report the followers that lag.

        Followers on unresponsive stores are skipped.
        """
        there = responsive_members(seen, Role.TIKV).keys() - {name}
        names = seen.store_names()
        followers = {peer.id: names[peer.store_id] for peer in route.region.peers if names.get(peer.store_id) in there}
        commit, matched = await self._raft_status(name, route.region.id)
        # Add up the sleeps instead of measuring elapsed time, so that a local stall is not mistaken for replica lag.
        waited_s, pause_s = 0.0, FIRST_PAUSE_S
        while True:
            voters = {followers[peer]: index for peer, index in matched.items() if peer in followers}
            behind = {store for store, index in voters.items() if index < commit}
            if not behind or waited_s >= self._timeout_s:
                return ObservedProgress(route.region.id, tuple(sorted(voters.keys() - behind)), tuple(sorted(behind)))
            await asyncio.sleep(pause_s)
            waited_s, pause_s = waited_s + pause_s, min(2 * pause_s, self._timeout_s / 10)
            _, matched = await self._raft_status(name, route.region.id)

    async def _raft_status(self, name: str, region_id: int) -> tuple[int, dict[int, int]]:
        """Return the leader's commit index and each voter's match index."""
        answer = await self._statuses[name].get(f"/region/{region_id}", timeout_s=self._timeout_s)
        if answer.status != 200:
            raise CallFailed(MOVED if answer.status == 404 else calls.STATUS, f"HTTP {answer.status}: {answer.text}")
        status = response_parsing.required_field(answer.json(), "raft_status")
        if response_parsing.required_field(status, "soft_state", "raft_state") != "Leader":
            raise CallFailed(MOVED, f"the store is not the leader of region {region_id}, although PD says it is")
        return response_parsing.as_int(
            response_parsing.required_field(status, "hard_state", "commit")
        ), _parse_match_indexes(status)


def _parse_route(entry: Any, address: str) -> RegionRoute:
    """Build a route from an entry in PD's region list. `address` is the address of the region's leader."""
    seen = response_parsing.parse_region(entry)
    conf_ver, version = (
        response_parsing.as_int(response_parsing.required_field(entry, "epoch", name))
        for name in ("conf_ver", "version")
    )
    peers = [metapb.Peer(id=peer.peer_id, store_id=peer.store_id) for peer in seen.peers]
    meta = metapb.Region(id=seen.region_id, region_epoch={"conf_ver": conf_ver, "version": version}, peers=peers)
    leader = metapb.Peer(
        id=response_parsing.as_int(response_parsing.required_field(entry, "leader", "id")), store_id=seen.leader_store
    )
    return RegionRoute(_parse_key(entry, "start_key"), _parse_key(entry, "end_key"), meta, leader, address)


def _parse_key(entry: Any, name: str) -> bytes:
    try:
        return keys.from_hex(str(response_parsing.required_field(entry, name)))
    except keys.BadKey as error:
        raise CallFailed(calls.MALFORMED, f"invalid key in the response: {error}") from error


def _parse_match_indexes(raft_status: Any) -> dict[int, int]:
    """Return each voter's match index, keyed by peer ID."""
    voters = response_parsing.required_field(raft_status, "voters")
    if not isinstance(voters, dict) or not all(peer.isdecimal() for peer in voters):
        raise CallFailed(calls.MALFORMED, "the response does not list the voters by peer ID")
    return {
        int(peer): response_parsing.as_int(response_parsing.required_field(progress, "matched"))
        for peer, progress in voters.items()
    }
