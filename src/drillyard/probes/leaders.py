"""One region of each store that leads any: whether it takes a write, and whether its replicas receive it.

The leader's status port says how far each replica has confirmed the log. PD knows that only minutes later. The region
is the store's first in the order of keys, so a watcher keeps no more regions awake than there are stores. Leaders move
and regions split in a healthy cluster, too: then PD is asked again.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping
from functools import partial
from typing import Any

from drillyard.clients import bodies, calls
from drillyard.clients.calls import CallFailed, Dial
from drillyard.clients.http import HttpClient
from drillyard.clients.pd_api import PdApi
from drillyard.clients.tikv import OTHER_API, Route, Stores
from drillyard.model.observation import DataPathSeen, Observation, Probe, ProgressSeen, Reading, StoresSeen
from drillyard.model.topology import Role
from drillyard.probes.empty_writes import Write, empty_write
from drillyard.probes.readings import answering, check_running, in_turns, read, step_result
from drillyard.wire import keys, metapb

MOST_REGIONS = 1024  # of one question: PD answers from memory, in some 0.4 MB
MOST_PAGES = 4  # in search of a region for each store
MOVED = "moved"  # the kind of a failure: the region is not where PD said
MOVED_PAUSES_S = (0.05, 0.2, 0.5)  # before PD is asked again
FIRST_PAUSE_S = 0.005  # between two questions about progress; it doubles
_MOVED_ERRORS = {"not_leader", "epoch_not_match", "region_not_found", "stale_command", "key_not_in_region"}
_BUSY_ERRORS = {"region-error", "proposal_in_merging_mode", "max_timestamp_not_synced"}  # in a transfer or a merge


async def region_page(pd: PdApi, start: bytes = b"") -> list[Any]:
    """Regions as PD lists them; one more than `MOST_REGIONS` shows that there are more."""
    return await pd.regions(MOST_REGIONS + 1, start)


class LeaderProbe:
    def __init__(
        self, statuses: Mapping[str, HttpClient], now: Callable[[], float], nonce: bytes, timeout_s: float, dial: Dial
    ) -> None:
        """`timeout_s` is for one answer, and for the replicas to catch up."""
        self._statuses = statuses
        self._read = partial(read, now)
        self._nonce = nonce
        self._timeout_s = timeout_s
        self._stores = Stores(2 * timeout_s, dial)
        self._is_version_2 = False

    def close(self) -> None:
        self._stores.close()

    async def readings(self, seen: Observation, pd: PdApi, page: list[Any], write_s: float | None) -> list[Reading]:
        """`page` has the first regions. A write may take `write_s`; with None nothing is written. Raises `CallFailed`
        when PD does not answer."""
        pauses = iter(MOVED_PAUSES_S)
        while True:
            routes = await self._choose(seen, pd, page)
            asked = await in_turns(self._probe(seen, route, write_s) for route in routes)
            found = [reading for readings in asked for reading in readings]
            pause_s = next(pauses, None)
            if pause_s is None or not any(one.failure is not None and one.failure.kind == MOVED for one in found):
                return found
            await asyncio.sleep(pause_s)
            page = await region_page(pd)

    async def _choose(self, seen: Observation, pd: PdApi, page: list[Any]) -> list[Route]:
        """More pages are read only while a store that leads regions has none in those before."""
        stores = (seen.answer_once(Probe.STORES, StoresSeen) or StoresSeen(())).stores
        addresses = {store.store_id: store.address for store in stores}
        leading = {store.store_id for store in stores if store.leader_count}
        chosen: dict[int, Route] = {}
        writable: set[int] = set()
        for pages_left in reversed(range(MOST_PAGES)):
            for entry in page:
                store_id = bodies.leader_store(entry)
                if store_id in addresses and store_id not in writable:
                    chosen[store_id] = _route(entry, addresses[store_id])
                    if self._write_for(chosen[store_id]) is not None:
                        writable.add(store_id)
            if not pages_left or len(page) <= MOST_REGIONS or leading <= chosen.keys():
                break
            page = await region_page(pd, _key(page[-1], "start_key"))
        return list(chosen.values())

    def _write_for(self, route: Route) -> Write | None:
        return empty_write(route.start, route.end, self._nonce, is_version_2=self._is_version_2)

    async def _probe(self, seen: Observation, route: Route, write_s: float | None) -> list[Reading]:
        name, write = seen.started.name_at(route.address), self._write_for(route)
        found = []
        if write_s is not None and write is not None:
            found.append(await self._read(name, Probe.LEADER_WRITE, partial(self._write, seen, route, write, write_s)))
        if name in answering(seen, Role.TIKV) and all(reading.failure is None for reading in found):
            found.append(await self._read(name, Probe.PROGRESS, partial(self._progress, seen, name, route)))
        return found

    async def _write(self, seen: Observation, route: Route, write: Write, write_s: float) -> DataPathSeen:
        name = seen.started.name_at(route.address)
        check_running(seen, name)
        try:
            async with asyncio.timeout(write_s):
                outcome, _ = await self._stores.attempt(*write, route, is_write=True)
        except TimeoutError:
            text = f"write of a key at {name}: no answer within {write_s * 1000:.0f} ms"
            raise CallFailed(calls.TIMED_OUT, text, name) from None
        self._is_version_2 |= outcome.kind == OTHER_API
        if outcome.kind in {OTHER_API, *_MOVED_ERRORS, *_BUSY_ERRORS}:
            raise CallFailed(MOVED, f"region {route.region.id}: {outcome.reason}")
        return step_result(outcome, "write", name)

    async def _progress(self, seen: Observation, name: str, route: Route) -> ProgressSeen:
        """Waits until the replicas have what is committed now. Those on stores that do not answer are left out."""
        there = answering(seen, Role.TIKV).keys() - {name}
        names = seen.store_names()
        followers = {peer.id: names[peer.store_id] for peer in route.region.peers if names.get(peer.store_id) in there}
        commit, matched = await self._raft_status(name, route.region.id)
        waited_s, pause_s = 0.0, FIRST_PAUSE_S  # pauses are counted, not time: a stall of ours is no replica's lag
        while True:
            voters = {followers[peer]: index for peer, index in matched.items() if peer in followers}
            behind = {store for store, index in voters.items() if index < commit}
            if not behind or waited_s >= self._timeout_s:
                return ProgressSeen(route.region.id, tuple(sorted(voters.keys() - behind)), tuple(sorted(behind)))
            await asyncio.sleep(pause_s)
            waited_s, pause_s = waited_s + pause_s, min(2 * pause_s, self._timeout_s / 10)
            _, matched = await self._raft_status(name, route.region.id)

    async def _raft_status(self, name: str, region_id: int) -> tuple[int, dict[int, int]]:
        """The leader's commit index, and how far each voter has confirmed the log."""
        answer = await self._statuses[name].get(f"/region/{region_id}", timeout_s=self._timeout_s)
        if answer.status != 200:
            raise CallFailed(MOVED if answer.status == 404 else calls.STATUS, f"HTTP {answer.status}: {answer.text}")
        status = bodies.field(answer.json(), "raft_status")
        if bodies.field(status, "soft_state", "raft_state") != "Leader":
            raise CallFailed(MOVED, f"it does not lead region {region_id}, as PD says")
        return bodies.number(bodies.field(status, "hard_state", "commit")), _matched(status)


def _route(entry: Any, address: str) -> Route:
    """To the leader of a region, which is at this address."""
    seen = bodies.region(entry)
    conf_ver, version = (bodies.number(bodies.field(entry, "epoch", name)) for name in ("conf_ver", "version"))
    peers = [metapb.Peer(id=peer.peer_id, store_id=peer.store_id) for peer in seen.peers]
    meta = metapb.Region(id=seen.region_id, region_epoch={"conf_ver": conf_ver, "version": version}, peers=peers)
    leader = metapb.Peer(id=bodies.number(bodies.field(entry, "leader", "id")), store_id=seen.leader_store)
    return Route(_key(entry, "start_key"), _key(entry, "end_key"), meta, leader, address)


def _key(entry: Any, name: str) -> bytes:
    try:
        return keys.from_hex(str(bodies.field(entry, name)))
    except keys.BadKey as error:
        raise CallFailed(calls.MALFORMED, f"in the answer, {error}") from error


def _matched(raft_status: Any) -> dict[int, int]:
    """The last entry that each voter has confirmed, by peer id."""
    voters = bodies.field(raft_status, "voters")
    if not isinstance(voters, dict) or not all(peer.isdecimal() for peer in voters):
        raise CallFailed(calls.MALFORMED, "the answer holds no voters by their ids")
    return {int(peer): bodies.number(bodies.field(progress, "matched")) for peer, progress in voters.items()}
