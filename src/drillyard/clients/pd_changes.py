"""PD's HTTP requests for a change or a restart of a cluster's members.

Rules: each request may be repeated, so it is sent again while PD has no leader or does not answer, to the next member
each time. What PD refuses is raised with its words.
"""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import suppress
from dataclasses import dataclass
from typing import Any

from drillyard.clients import pd_elections
from drillyard.clients.calls import CallFailed, Dial
from drillyard.clients.http import HttpAnswer, HttpClient
from drillyard.errors import RuntimeRefusal
from drillyard.system.waiting import Clock, Deadline, until

PD = "/pd/api/v1"
CALL_S = 5.0
PATIENCE_S = 30.0  # for an election, on a busy machine
SCHEDULERS_S = 330.0  # a new leader loads its schedulers after five minutes at the latest
RETRY_S = 0.2
OFFLINE, TOMBSTONE = "Offline", "Tombstone"


@dataclass(frozen=True, slots=True)
class ListedStore:
    id: int
    address: str
    state: str
    regions: int

    @property
    def is_leaving(self) -> bool:
        return self.state == OFFLINE

    @property
    def is_tombstone(self) -> bool:
        return self.state == TOMBSTONE


def by_address(stores: Iterable[ListedStore]) -> dict[str, ListedStore]:
    """The present store at each address. After `replace`, PD lists the old one there too, in any order."""
    ordered = sorted(stores, key=lambda store: (not store.is_tombstone, not store.is_leaving, store.id))
    return {store.address: store for store in ordered}


class PdChanges:
    def __init__(self, addresses: Iterable[str], dial: Dial, clock: Clock) -> None:
        self._clients = [HttpClient(address, dial) for address in addresses]
        self._clock = clock

    def close(self) -> None:
        for client in self._clients:
            client.close()

    async def stores(self) -> tuple[ListedStore, ...]:
        """Every store, with those that leave and the tombstones."""
        found = await self._json("/stores?state=0&state=1&state=2")
        return tuple(_store_in(one) for one in found["stores"] or ())

    async def remove_store(self, store_id: int) -> None:
        await self._ask("DELETE", f"/store/{store_id}")

    async def destroy_store(self, address: str) -> None:
        """Count the store at this address as lost for good, with what it held."""
        for store in await self.stores():
            if store.address == address and not store.is_tombstone:
                await self._ask("DELETE", f"/store/{store.id}?force=true")

    async def keep_store(self, store_id: int) -> None:
        """Take the removal of a store back."""
        await self._ask("POST", f"/store/{store_id}/state?state=Up")

    async def remove_tombstones(self) -> None:
        await self._ask("DELETE", "/stores/remove-tombstone")

    async def leader_count(self, store_id: int) -> int:
        return int((await self._json(f"/store/{store_id}"))["status"].get("leader_count", 0))

    async def is_evicted(self, store_id: int) -> bool:
        """Whether leaders are kept away from the store. Waits until PD has loaded its schedulers."""
        try:
            found = await pd_elections.with_leader(
                lambda: pd_elections.evicted_stores(self._json), self._clock, SCHEDULERS_S
            )
        except CallFailed as failed:
            raise RuntimeRefusal(failed.text, "see `drillyard verify`") from failed
        return store_id in found

    async def evict(self, store_id: int) -> None:
        await self._ask("POST", "/schedulers", {"name": pd_elections.EVICTION, "store_id": store_id})

    async def stop_evicting(self, store_id: int) -> None:
        """The answer to the removal proves nothing, because a new leader answers 404 at first."""
        scheduler = f"{pd_elections.EVICTION}-{store_id}"

        async def is_gone() -> bool | None:
            if not await self.is_evicted(store_id):
                return True
            with suppress(CallFailed):
                await self._send("DELETE", f"/schedulers/{scheduler}")
            return None

        with suppress(RuntimeRefusal):
            if await until(is_gone, Deadline.after(self._clock, SCHEDULERS_S)):
                return
        raise RuntimeRefusal(f"PD does not remove {scheduler}", "remove it later, with the action remove-scheduler")

    async def leader(self) -> str:
        """Empty while there is none."""
        return str(((await self._json("/members")).get("leader") or {}).get("name", ""))

    async def resign(self) -> None:
        """Sent once, because a repetition would reach the next leader."""
        with suppress(CallFailed):
            await self._send("POST", "/leader/resign")

    async def max_replicas(self) -> int:
        return int((await self._json("/config/replicate"))["max-replicas"])

    async def set_max_replicas(self, count: int) -> None:
        await self._ask("POST", "/config", {"replication.max-replicas": count})

    async def peer_urls(self) -> frozenset[str]:
        """Of all PDs. One that has not started yet is listed without its name, but not without these."""
        found = await self._json("/members")
        return frozenset(url for one in found["members"] for url in one["peer_urls"])

    async def remove_member(self, name: str, timeout_s: float) -> None:
        """Remove a PD, after another one leads instead."""
        refused = "it does not answer"

        async def is_gone() -> bool | None:
            nonlocal refused
            try:
                found = await self._json("/members")
                if name not in [one["name"] for one in found["members"]]:
                    return True
                if (found.get("leader") or {}).get("name") == name:
                    await self._send("POST", "/leader/resign")
                    return None
                refused = (await self._send("DELETE", f"/members/name/{name}")).text
            except CallFailed as failed:
                refused = failed.text
            return None

        if not await until(is_gone, Deadline.after(self._clock, timeout_s), poll_s=RETRY_S):
            raise RuntimeRefusal(f"PD does not remove {name}: {refused}", "see `drillyard verify`")

    async def _json(self, path: str) -> Any:
        return (await self._ask("GET", path)).json()

    async def _ask(self, method: str, path: str, body: object = None) -> HttpAnswer:
        last = "it does not answer"

        async def answer() -> HttpAnswer | None:
            nonlocal last
            try:
                found = await self._send(method, path, body)
            except CallFailed as failed:
                last = failed.text
                return None
            last = f"HTTP {found.status}: {found.text}"
            return found if found.status < 500 else None

        found = await until(answer, Deadline.after(self._clock, PATIENCE_S), poll_s=RETRY_S)
        if found is None or found.status >= 300:
            raise RuntimeRefusal(f"PD refuses {method} {path}: {last}", "see `drillyard verify`")
        return found

    async def _send(self, method: str, path: str, body: object = None) -> HttpAnswer:
        """The answer of the first member; one that fails is asked last from then on."""
        client = self._clients[0]
        is_good = False
        try:
            answer = await client.send(method, f"{PD}{path}", body, timeout_s=CALL_S)
            is_good = answer.status < 500
        finally:
            if not is_good:
                self._clients = [*self._clients[1:], client]
        return answer


def _store_in(one: Any) -> ListedStore:
    store = one["store"]
    return ListedStore(
        int(store["id"]), str(store["address"]), str(store["state_name"]), int(one["status"].get("region_count", 0))
    )
