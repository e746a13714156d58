"""PD's HTTP API, typed. Every failure is a `CallFailed`; `pd_requests` says what is repeated.

A new leader of a real PD serves for a while before it has loaded its schedulers: mostly 3 seconds, at most 5 minutes.
Meanwhile it lists none, answers 404 for each, and a scheduler that is added overwrites the stored one. Its
configuration names them from the beginning. So all that is about schedulers waits until they are loaded.
"""

from __future__ import annotations

import asyncio
from collections.abc import Collection
from contextlib import suppress
from dataclasses import dataclass
from typing import Any
from urllib.parse import quote

from drillyard.clients import bodies, calls
from drillyard.clients.calls import CallFailed, Dial
from drillyard.clients.pd_requests import PATIENCE_S, RETRY_S, PdRefusal, PdRequest, PdRequests, ToMember
from drillyard.model.observation import CountSeen, PdHealthSeen, StoreSeen
from drillyard.system.waiting import Clock, Deadline

EVICTION, GRANT = "evict-leader-scheduler", "grant-leader-scheduler"
OF_STORES = (EVICTION, GRANT)  # schedulers that work on single stores
SLOW_EVICTION = "evict-slow-store-scheduler"
LONGEST_LOADING_S = 330.0
QUICK_S = 2.5
CHECK_BYTES = 64 << 10
REMOVALS = 3  # tries to remove a scheduler: a leader may change between the check and the removal


@dataclass(frozen=True, slots=True)
class ListedPd:
    """A member of PD. One that has not started yet has no name."""

    name: str
    peer_urls: tuple[str, ...]
    version: str
    git_hash: str
    is_leader: bool


@dataclass(frozen=True, slots=True)
class ListedScheduler:
    """A scheduler, or its part for one store. `has_ranges`: it is limited to ranges of keys there."""

    name: str
    store_id: int = 0
    has_ranges: bool = False

    @property
    def full_name(self) -> str:
        """By which this part alone is removed."""
        return f"{self.name}-{self.store_id}" if self.store_id else self.name


class PdApi:
    def __init__(self, requests: PdRequests, clock: Clock, loading_s: float = PATIENCE_S) -> None:
        self._requests = requests
        self._clock = clock
        self._loading_s = loading_s

    @classmethod
    def of_member(cls, address: str, dial: Dial, timeout_s: float) -> PdApi:
        """Asks this member alone, and once. Close it."""
        return cls(ToMember(address, dial, timeout_s), Clock())

    def patient(self) -> PdApi:
        """The same, but waits for a new leader's schedulers as long as that can take."""
        return PdApi(self._requests, self._clock, LONGEST_LOADING_S)

    def close(self) -> None:
        self._requests.close()

    async def request(self, method: str, path: str, body: object = None) -> Any:
        """Any request that is safe to repeat, with PD's own JSON."""
        return await self._requests.send(PdRequest(method, path, body))

    async def request_once(self, method: str, path: str, body: object = None) -> Any:
        """The same for one that may not be safe to repeat."""
        return await self._requests.send(PdRequest(method, path, body, once=True))

    async def read_quickly(self, path: str, head_bytes: int = 0) -> Any:
        """A GET that all members get together: the first answer counts."""
        return await self._requests.send(
            PdRequest("GET", path, timeout_s=QUICK_S, is_to_all=True, head_bytes=head_bytes)
        )

    async def _get(self, path: str, *names: str) -> Any:
        return bodies.field(await self.request("GET", path), *names)

    # ---- members ----

    async def cluster_id(self) -> int:
        return bodies.number(await self._get("/cluster", "id"))

    async def health(self, own_within_s: float | None = None) -> PdHealthSeen:
        """Which members the leader reaches; with `own_within_s`, which ones the member that is asked reaches."""
        headers = (("PD-Allow-follower-handle", "true"),) if own_within_s else ()
        return bodies.health(
            await self._requests.send(PdRequest("GET", "/health", headers=headers, timeout_s=own_within_s))
        )

    async def members(self) -> tuple[ListedPd, ...]:
        found = await self._get("/members")
        listed = bodies.items(bodies.field(found, "members"))
        leader = bodies.optional(found.get("leader"), "name")
        return tuple(
            ListedPd(
                name := str(bodies.optional(one, "name") or ""),
                tuple(bodies.items(bodies.optional(one, "peer_urls"))),
                str(bodies.optional(one, "binary_version") or ""),
                str(bodies.optional(one, "git_hash") or ""),
                name == leader,
            )
            for one in listed
        )

    async def leader(self) -> str:
        """Empty while there is none."""
        return next((one.name for one in await self.members() if one.is_leader), "")

    async def transfer_leader(self, name: str) -> Any:
        return await self.request("POST", f"/leader/transfer/{quote(name, safe='')}")

    async def resign(self) -> None:
        """Sent once, because a repetition would reach the next leader. Only `leader` says whether it had an effect."""
        with suppress(CallFailed):
            await self._requests.send(PdRequest("POST", "/leader/resign", once=True))

    async def remove_member(self, name: str, timeout_s: float) -> None:
        """Remove a PD, after another one leads instead."""
        deadline, refused = Deadline.after(self._clock, timeout_s), "it does not give up the lead"
        while member := next((one for one in await self.members() if one.name == name), None):
            if not deadline.left_s:
                raise CallFailed(calls.STATUS, f"PD does not remove {name}: {refused}")
            if member.is_leader:
                await self.resign()
            else:
                try:
                    await self._requests.send(PdRequest("DELETE", f"/members/name/{quote(name, safe='')}", once=True))
                except CallFailed as failed:
                    refused = failed.text
            await asyncio.sleep(RETRY_S)

    # ---- stores ----

    async def stores(self, *, with_tombstones: bool = False) -> tuple[StoreSeen, ...]:
        path = "/stores?state=0&state=1&state=2" if with_tombstones else "/stores"
        return tuple(bodies.store(entry) for entry in bodies.items(await self._get(path, "stores")))

    async def remove_store(self, store_id: int, *, is_destroyed: bool = False) -> Any:
        """`is_destroyed`: it is lost for good, with what it held."""
        return await self.request("DELETE", f"/store/{store_id}{'?force=true' if is_destroyed else ''}")

    async def is_retired(self, store_id: int) -> bool:
        """Whether PD would refuse the store: it is removed, or was declared lost for good."""
        listed = (bodies.field(one, "store") for one in bodies.items(await self._get("/stores", "stores")))
        return not any(one["id"] == store_id and not one.get("physically_destroyed") for one in listed)

    async def keep_store(self, store_id: int) -> None:
        """Take the removal of a store back."""
        await self.request("POST", f"/store/{store_id}/state?state=Up")

    async def remove_tombstones(self) -> None:
        await self.request("DELETE", "/stores/remove-tombstone")

    # ---- regions ----

    async def regions(self, limit: int, start: bytes = b"") -> list[Any]:
        """In the order of their keys, as PD lists them. `/regions` would be all of them, whatever limit it is given."""
        return bodies.items(await self._get(f"/regions/key?key={quote(start)}&limit={limit}", "regions"))

    async def region_count(self) -> int:
        return bodies.number(await self._get("/regions/count", "count"))

    async def region_check(self, kind: str, most_named: int, ignored: Collection[int] = ()) -> CountSeen:
        """PD takes no limit for these lists, and each can have all regions. Regions whose late replicas are all on
        `ignored` stores do not count; those that are not read are then taken to be like those that are."""
        body = await self._requests.send(PdRequest("GET", f"/regions/check/{kind}", head_bytes=CHECK_BYTES))
        read, count = bodies.items(bodies.optional(body, "regions")), bodies.number(bodies.field(body, "count"))
        counting = [one for one in read if not ignored or bodies.late_stores(one).difference(ignored)]
        named = counting[:most_named]
        return CountSeen(
            count * len(counting) // len(read) if read else count,
            tuple(bodies.number(bodies.field(region, "id")) for region in named),
            tuple(sorted({store_id for region in named for store_id in bodies.late_stores(region)})),
        )

    async def move_leader(self, region_id: int, store_id: int) -> Any:
        order = {"name": "transfer-leader", "region_id": region_id, "to_store_id": store_id}
        return await self.request("POST", "/operators", order)

    # ---- settings ----

    async def config(self) -> Any:
        return await self._get("/config")

    async def setting(self, name: str) -> Any:
        """By its section and key, such as "replication.max-replicas"."""
        return await self._get("/config", *name.split("."))

    async def change_setting(self, name: str, value: object) -> None:
        await self.request("POST", "/config", {name: value})

    async def max_replicas(self) -> int:
        return bodies.number(await self._get("/config/replicate", "max-replicas"))

    # ---- schedulers ----

    async def schedulers(self) -> tuple[ListedScheduler, ...]:
        """One that works on single stores is listed once for each."""
        found = []
        for name in await self._loaded_schedulers():
            stores = await self._get(f"/scheduler-config/{name}/list") if name in OF_STORES else None
            parts = (bodies.optional(stores, "store-id-ranges") or {}).items()
            found += [ListedScheduler(name, int(store), _has_ranges(ranges)) for store, ranges in parts]
            found += [] if parts else [ListedScheduler(name)]
        return tuple(found)

    async def evicted_as_slow(self) -> tuple[int, ...]:
        """The stores that `SLOW_EVICTION` keeps leaders away from. PD 8.1 shows them only in its configuration."""
        payload = bodies.optional(bodies.optional(await self.config(), "schedule"), "schedulers-payload")
        settings = bodies.optional(payload, SLOW_EVICTION) or await self._get(f"/scheduler-config/{SLOW_EVICTION}/list")
        return tuple(bodies.optional(settings, "evict-stores") or ())

    async def schedulers_named(self, name: str) -> tuple[ListedScheduler, ...]:
        """What `remove_scheduler` removes by this name."""
        return tuple(one for one in await self.schedulers() if name in (one.name, one.full_name))

    async def add_scheduler(self, name: str, store_id: int = 0) -> Any:
        """Adding a store to a scheduler that has it changes nothing; PD itself would add the range of all keys."""
        full_name = ListedScheduler(name, store_id).full_name
        was_there = bool(await self.schedulers_named(full_name))
        if was_there and store_id:
            return None
        try:
            return await self.request(
                "POST", "/schedulers", {"name": name} | ({"store_id": store_id} if store_id else {})
            )
        except PdRefusal:
            if was_there or not await self.schedulers_named(full_name):
                raise
        return None  # PD refused the repetition of a request that it had carried out

    async def remove_scheduler(self, name: str) -> Any:
        """Returns when PD no longer lists it: the answer alone proves nothing, because a new leader answers 404."""
        path, answer, why = f"/schedulers/{quote(name, safe='')}", None, "it is still listed"
        if not await self.schedulers_named(name):
            return await self.request("DELETE", path)  # PD's own refusal
        for _ in range(REMOVALS):
            try:
                answer = await self.request("DELETE", path)
            except PdRefusal as refused:
                why = refused.text
            if not await self.schedulers_named(name):
                return answer
            await asyncio.sleep(RETRY_S)
        raise CallFailed(calls.STATUS, f"PD does not remove {name}: {why}")

    async def is_evicted(self, store_id: int) -> bool:
        return bool(await self.schedulers_named(ListedScheduler(EVICTION, store_id).full_name))

    async def evict_leaders(self, store_id: int) -> None:
        await self.add_scheduler(EVICTION, store_id)

    async def allow_leaders(self, store_id: int) -> None:
        """End the eviction of a store's leaders, if there is one."""
        if await self.is_evicted(store_id):
            await self.remove_scheduler(ListedScheduler(EVICTION, store_id).full_name)

    async def _loaded_schedulers(self) -> list[str]:
        deadline = Deadline.after(self._clock, self._loading_s)
        while True:
            names = [str(name) for name in bodies.items(await self._get("/schedulers"))]
            configured = bodies.items(bodies.optional(await self._get("/config/schedule"), "schedulers-v2"))
            kinds = [one["type"] for one in configured if not one["disable"]]  # each is a part of its scheduler's name
            if all(any(kind in name for name in names) for kind in kinds):
                return names
            if not deadline.left_s:
                raise CallFailed(calls.NO_LEADER, "PD's new leader has not loaded its schedulers yet")
            await asyncio.sleep(RETRY_S)


def _has_ranges(ranges: Any) -> bool:
    return any(one.get("start-key") or one.get("end-key") for one in bodies.items(ranges))
