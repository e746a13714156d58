"""A typed client for PD's HTTP API. Every failure raises `CallFailed`. See `pd_requests` for the retry policy.

A newly elected leader of a real PD serves requests before it has loaded its schedulers, typically for 3 seconds and
at most for 5 minutes. During that time it lists no schedulers and returns 404 for each of them, and adding a
scheduler overwrites the stored version. The leader's configuration lists all schedulers from the start, so the
scheduler methods wait until every configured scheduler has been loaded.
"""

from __future__ import annotations

import asyncio
import re
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from typing import Any
from urllib.parse import quote

from drillyard.clients import calls, response_parsing
from drillyard.clients.calls import CallFailed, Dial
from drillyard.clients.http import HttpClient
from drillyard.clients.pd_requests import (
    MICROSERVICES,
    RETRY_S,
    RETRY_TIMEOUT_S,
    PdHttpError,
    PdLeaderTransport,
    PdMemberTransport,
    PdRequest,
    PdTransport,
)
from drillyard.clients.pd_throttling import SharedRead
from drillyard.model.observation import ObservedCount, ObservedPdHealth, ObservedRegion, ObservedStore
from drillyard.model.placement_rules import PlacementRule, RequiredVoters
from drillyard.system.waiting import Clock, Deadline

EVICTION, GRANT = "evict-leader-scheduler", "grant-leader-scheduler"
PER_STORE_SCHEDULERS = (EVICTION, GRANT)  # schedulers that target individual stores
SLOW_EVICTION = "evict-slow-store-scheduler"
MAX_SCHEDULER_LOAD_S = 330.0
FOLLOWER_HEADER = ("PD-Allow-follower-handle", "true")  # the member answers itself instead of forwarding the request
QUICK_READ_TIMEOUT_S = 2.5
SHORT_LIST = 1024  # a region list up to this length is cheap for PD
MAX_LIST_BYTES = 4 << 20  # how much to read of a region list that has no limit parameter; about 8,000 regions
LARGE_READ_TIMEOUT_S = 3.0
GAUGE_INTERVAL_S = 10.0  # how often PD updates the region counts in its metrics
RULES_PER_S = 100  # the placement rules are reused for one second per this many rules
_REGION_GAUGE = re.compile(rb'\npd_regions_status\{type="([a-z-]+)-count"\} (\d{1,18}(?:\.\d+)?(?:e\+\d\d)?)(?=\n)')
REMOVAL_ATTEMPTS = 3  # attempts to remove a scheduler; PD's leader may change between the check and the removal


@dataclass(frozen=True, slots=True)
class PdMemberEntry:
    """An entry in PD's member list. The name is empty if the member has not started yet."""

    name: str
    peer_urls: tuple[str, ...]
    version: str
    git_hash: str
    is_leader: bool


@dataclass(frozen=True, slots=True)
class SchedulerEntry:
    """A scheduler, or one store's entry in a per-store scheduler.

    `has_ranges` is true if the entry is restricted to certain key ranges.
    """

    name: str
    store_id: int = 0
    has_ranges: bool = False

    @property
    def full_name(self) -> str:
        """The name to pass to PD to remove only this entry."""
        return f"{self.name}-{self.store_id}" if self.store_id else self.name


@dataclass(frozen=True, slots=True)
class RegionList:
    """The length of one of PD's region lists, and the entries that were read."""

    count: int
    entries: Sequence[Any]


@dataclass(frozen=True, slots=True)
class ReplicationSettings:
    max_replicas: int
    uses_rules: bool  # placement rules take precedence over `max_replicas`


class PdApi:
    def __init__(self, requests: PdTransport, clock: Clock, loading_s: float = RETRY_TIMEOUT_S) -> None:
        self._requests = requests
        self._clock = clock
        self._loading_s = loading_s
        self._member: HttpClient | None = None  # reads the metrics if this client is for a single member
        self._gauges = SharedRead(self._fetch_region_gauges, lambda _: GAUGE_INTERVAL_S, retry_s=GAUGE_INTERVAL_S)
        self._rules = SharedRead(self._fetch_rules, lambda found: found[0] // RULES_PER_S)
        self._long_lists: dict[str, tuple[int, float]] = {}  # length, and when the gauges will have caught up
        self.listed_regions = 0  # running total for `regions` and `regions_in_check`

    @classmethod
    def for_member(cls, address: str, dial: Dial, timeout_s: float) -> PdApi:
        """Create a client that queries a single member without retries. The caller must close it."""
        api = cls(PdMemberTransport(address, dial, timeout_s), Clock())
        api._member = HttpClient(address, dial)
        return api

    def with_long_scheduler_wait(self) -> PdApi:
        """Return a client with a timeout long enough for any new PD leader to finish loading its schedulers."""
        return PdApi(self._requests, self._clock, MAX_SCHEDULER_LOAD_S)

    def close(self) -> None:
        self._requests.close()
        if self._member is not None:
            self._member.close()

    async def request(self, method: str, path: str, body: object = None) -> Any:
        """Send a request that is safe to retry, and return PD's JSON response."""
        return await self._requests.send(PdRequest(method, path, body))

    async def request_once(self, method: str, path: str, body: object = None) -> Any:
        """Send a request at most once, and return PD's JSON response."""
        return await self._requests.send(PdRequest(method, path, body, once=True))

    async def read_from_any_member(self, path: str, head_bytes: int = 0) -> Any:
        """Send a GET request to all members concurrently and return the first successful response."""
        return await self._requests.send(
            PdRequest("GET", path, timeout_s=QUICK_READ_TIMEOUT_S, is_to_all=True, head_bytes=head_bytes)
        )

    async def _get(self, path: str, *names: str) -> Any:
        return response_parsing.required_field(await self.request("GET", path), *names)

    # ---- members ----

    async def cluster_id(self) -> int:
        return response_parsing.as_int(await self._get("/cluster", "id"))

    async def health(self, own_within_s: float | None = None) -> ObservedPdHealth:
        """Return which PD members the PD leader can reach.

        If `own_within_s` is set, the queried member answers for itself instead of forwarding the request to the
        leader, and `own_within_s` is the timeout.
        """
        headers = (FOLLOWER_HEADER,) if own_within_s else ()
        return response_parsing.parse_health(
            await self._requests.send(PdRequest("GET", "/health", headers=headers, timeout_s=own_within_s))
        )

    async def members(self) -> tuple[PdMemberEntry, ...]:
        found = await self._get("/members")
        listed = response_parsing.as_list(response_parsing.required_field(found, "members"))
        leader = response_parsing.optional_field(found.get("leader"), "name")
        return tuple(
            PdMemberEntry(
                name := str(response_parsing.optional_field(one, "name") or ""),
                tuple(response_parsing.as_list(response_parsing.optional_field(one, "peer_urls"))),
                str(response_parsing.optional_field(one, "binary_version") or ""),
                str(response_parsing.optional_field(one, "git_hash") or ""),
                name == leader,
            )
            for one in listed
        )

    async def leader(self) -> str:
        """Return the leader's name, or an empty string if there is no leader."""
        return next((entry.name for entry in await self.members() if entry.is_leader), "")

    async def transfer_leader(self, name: str) -> Any:
        return await self.request("POST", f"/leader/transfer/{quote(name, safe='')}")

    async def resign(self) -> None:
        """Ask the PD leader to resign. Errors are ignored, so call `leader()` to see whether the leader changed.

        The request is not retried, because a retry could make the next leader resign too.
        """
        with suppress(CallFailed):
            await self._requests.send(PdRequest("POST", "/leader/resign", once=True))

    async def remove_member(self, name: str, timeout_s: float) -> None:
        """Remove a PD member. If it is the leader, make it resign first."""
        deadline, refused = Deadline.after(self._clock, timeout_s), "it is still the leader"
        while member := next((entry for entry in await self.members() if entry.name == name), None):
            if not deadline.left_s:
                raise CallFailed(calls.STATUS, f"PD did not remove {name}: {refused}")
            if member.is_leader:
                await self.resign()
            else:
                try:
                    await self._requests.send(PdRequest("DELETE", f"/members/name/{quote(name, safe='')}", once=True))
                except CallFailed as failed:
                    refused = failed.text
            await asyncio.sleep(RETRY_S)

    # ---- stores ----

    async def stores(self, *, with_tombstones: bool = False) -> tuple[ObservedStore, ...]:
        path = "/stores?state=0&state=1&state=2" if with_tombstones else "/stores"
        return tuple(
            _parse_store_with_usage(entry) for entry in response_parsing.as_list(await self._get(path, "stores"))
        )

    async def remove_store(self, store_id: int, *, is_destroyed: bool = False) -> Any:
        """Start removing a store. Set `is_destroyed` if the store and its data are permanently lost."""
        response = await self.request("DELETE", f"/store/{store_id}{'?force=true' if is_destroyed else ''}")
        with suppress(CallFailed):  # the removal has begun, and at worst takes longer
            await self._cancel_moves_to(store_id)
        return response

    async def _cancel_moves_to(self, store_id: int) -> None:
        """Cancel the scheduling operators that add a replica to the store, or transfer a leader to it.

        PD can choose a store that has just failed as a target. Such a move blocks the store's removal until it times
        out, which takes a minute for a leader, and can take more than 15 minutes for a replica.
        """
        step = rf"(?:add learner peer \d+ on|transfer leader from store \d+ to) store {store_id}\b"
        for operator in response_parsing.as_list(await self.request_once("GET", "/operators")):
            if move := re.search(rf"region:(\d+)\(.*{step}", str(operator)):
                with suppress(PdHttpError):  # the move has ended in the meantime
                    await self.request_once("DELETE", f"/operators/{move[1]}")

    async def is_retired(self, store_id: int) -> bool:
        """True if PD would reject the store because it was removed or declared physically destroyed."""
        listed = (
            response_parsing.required_field(one, "store")
            for one in response_parsing.as_list(await self._get("/stores", "stores"))
        )
        return not any(one["id"] == store_id and not one.get("physically_destroyed") for one in listed)

    async def cancel_store_removal(self, store_id: int) -> None:
        """Cancel a store's removal."""
        await self.request("POST", f"/store/{store_id}/state?state=Up")

    async def remove_tombstones(self) -> None:
        await self.request("DELETE", "/stores/remove-tombstone")

    # ---- regions ----

    async def regions(self, limit: int, start: bytes = b"") -> list[Any]:
        """Return up to `limit` regions in key order. This uses `/regions/key` because `/regions` ignores the limit."""
        found = response_parsing.as_list(await self._get(f"/regions/key?key={quote(start)}&limit={limit}", "regions"))
        self.listed_regions += len(found)
        return found

    async def region(self, region_id: int) -> ObservedRegion | None:
        entry = await self.request("GET", f"/region/id/{region_id}")
        return response_parsing.parse_region(entry) if response_parsing.optional_field(entry, "id") else None

    async def region_count(self) -> int:
        return response_parsing.as_int(await self._get("/regions/count", "count"))

    async def count_regions_in_range(self, start: bytes, end: bytes) -> int:
        """Count the regions in a key range. With the `count` parameter, PD does not visit them."""
        path = f"/stats/region?start_key={quote(start)}&end_key={quote(end)}&count"
        return response_parsing.as_int(await self._get(path, "count"))

    async def count_regions_in_check(self, kind: str, most_named: int) -> ObservedCount:
        """Count the regions that PD lists at `/regions/check/<kind>`, and include up to `most_named` region IDs.

        On a large cluster, the count comes from `region_gauge`, and the regions of a long list are not named.
        """
        if await self.region_count() > SHORT_LIST:
            count = await self.region_gauge(kind)
            if not most_named or count > SHORT_LIST:
                return ObservedCount(count)
        listed = await self.regions_in_check(kind)
        named = map(response_parsing.parse_region, listed.entries[:most_named])
        return ObservedCount(listed.count, tuple(region.region_id for region in named))

    async def regions_in_check(self, kind: str) -> RegionList:
        """Read `/regions/check/<kind>`. PD builds the whole list, so check `region_gauge` first on a large cluster."""
        listed = await self._read_region_list(f"/regions/check/{kind}")
        # A list can outgrow its gauge when an outage begins. Charging it in full would suspend the probes for
        # minutes, so its length is remembered instead, which keeps it from being requested again.
        self.listed_regions += min(listed.count, SHORT_LIST)
        if listed.count > SHORT_LIST:
            self._long_lists[kind] = listed.count, self._clock.monotonic() + 2 * GAUGE_INTERVAL_S
        return listed

    async def sample_regions_in_check(self, kind: str) -> RegionList:
        """Like `regions_in_check`, for a list that is known to be long. The caller must limit how often it asks."""
        listed = await self._read_region_list(f"/regions/check/{kind}", LARGE_READ_TIMEOUT_S)
        return replace(listed, entries=listed.entries[:SHORT_LIST])

    async def regions_on_store(self, store_id: int) -> RegionList:
        """Read the regions that have a replica on a store. A real PD starts with the regions that the store leads."""
        return await self._read_region_list(f"/regions/store/{store_id}", LARGE_READ_TIMEOUT_S)

    async def _read_region_list(self, path: str, timeout_s: float | None = None) -> RegionList:
        body = await self._requests.send(PdRequest("GET", path, timeout_s=timeout_s, head_bytes=MAX_LIST_BYTES))
        return RegionList(
            response_parsing.as_int(response_parsing.required_field(body, "count")),
            response_parsing.as_list(response_parsing.optional_field(body, "regions")),
        )

    async def region_gauge(self, kind: str) -> int:
        """Return the length of `/regions/check/<kind>` from the PD leader's metrics. It can be 20 seconds old."""
        gauges, name = await self._gauges(), f"{kind.removesuffix('-region')}-region"
        length, expires_at = self._long_lists.get(kind, (0, 0.0))
        length = length if self._clock.monotonic() < expires_at else 0
        if gauges is None:
            return length or (await self.regions_in_check(kind)).count
        if name not in gauges:
            raise CallFailed(calls.MALFORMED, f"PD's metrics have no {name}-count")
        return max(gauges[name], length)

    async def _fetch_region_gauges(self) -> dict[str, int] | None:
        """Return None if a separate service does the scheduling. PD then leaves these gauges at 0."""
        client = self._member or await self._connect_to_leader()
        page = await client.get("/metrics", timeout_s=LARGE_READ_TIMEOUT_S)
        if page.status != 200:
            raise PdHttpError(client.address, page)
        if b"\npd_cluster_status{" not in page.body:  # the same job exports this metric and updates the gauges
            with suppress(PdHttpError):
                if await self.request_once("GET", f"{MICROSERVICES}/members/scheduling"):
                    return None
        return {name.decode(): int(float(value)) for name, value in _REGION_GAUGE.findall(page.body)}

    async def _connect_to_leader(self) -> HttpClient:
        """Return an HTTP client for the PD leader, for requests that followers do not forward."""
        if isinstance(self._requests, PdLeaderTransport):
            pds = await self._requests.running()
            if len(pds.addresses) == 1:
                return pds.client(pds.addresses[0])
            for url in response_parsing.as_list(await self._get("/leader", "client_urls")):
                if (address := str(url).rpartition("//")[2].rstrip("/")) in pds.addresses:
                    return pds.client(address)
        raise CallFailed(calls.NO_LEADER, "the PD leader is not among the running members")

    async def move_leader(self, region_id: int, store_id: int) -> Any:
        order = {"name": "transfer-leader", "region_id": region_id, "to_store_id": store_id}
        return await self.request("POST", "/operators", order)

    # ---- settings ----

    async def config(self) -> Any:
        return await self._get("/config")

    async def setting(self, name: str) -> Any:
        """Return a setting by its dotted name, such as "replication.max-replicas"."""
        return await self._get("/config", *name.split("."))

    async def change_setting(self, name: str, value: object) -> None:
        await self.request("POST", "/config", {name: value})

    async def max_replicas(self) -> int:
        return (await self.replication_settings()).max_replicas

    async def replication_settings(self) -> ReplicationSettings:
        found = await self._get("/config/replicate")
        replicas = response_parsing.as_int(response_parsing.required_field(found, "max-replicas"))
        return ReplicationSettings(replicas, found.get("enable-placement-rules") in ("true", True))

    async def required_voters(self) -> RequiredVoters:
        """Return the voters that the placement rules require. PD rejects the request if the rules are disabled."""
        return (await self._rules())[1]

    async def _fetch_rules(self) -> tuple[int, RequiredVoters]:
        rules = [
            _parse_rule(group, rule)
            for group in response_parsing.as_list(await self._get("/config/placement-rule"))
            for rule in response_parsing.as_list(response_parsing.required_field(group, "rules"))
        ]
        if not rules:
            raise CallFailed(calls.MALFORMED, "PD lists no placement rules")
        return len(rules), RequiredVoters.from_rules(rules)

    # ---- schedulers ----

    async def schedulers(self) -> tuple[SchedulerEntry, ...]:
        """List the schedulers. A per-store scheduler appears once for each of its stores."""
        found = []
        for name in await self._wait_for_schedulers():
            stores = await self._get(f"/scheduler-config/{name}/list") if name in PER_STORE_SCHEDULERS else None
            parts = (response_parsing.optional_field(stores, "store-id-ranges") or {}).items()
            found += [SchedulerEntry(name, int(store), _has_ranges(ranges)) for store, ranges in parts]
            found += [] if parts else [SchedulerEntry(name)]
        return tuple(found)

    async def evicted_stores(self) -> tuple[int, ...]:
        """Return the IDs of the stores whose leaders are evicted on request. PD rejects this if there are none."""
        stores = await self._get(f"/scheduler-config/{EVICTION}/list", "store-id-ranges")
        return tuple(int(store) for store in stores if store.isdecimal()) if isinstance(stores, dict) else ()

    async def evicted_slow_stores(self) -> tuple[int, ...]:
        """Return the IDs of the stores whose leaders the slow-store scheduler has evicted.

        PD 8.1 reports these stores only in its configuration.
        """
        payload = response_parsing.optional_field(
            response_parsing.optional_field(await self.config(), "schedule"), "schedulers-payload"
        )
        settings = response_parsing.optional_field(payload, SLOW_EVICTION) or await self._get(
            f"/scheduler-config/{SLOW_EVICTION}/list"
        )
        return tuple(response_parsing.optional_field(settings, "evict-stores") or ())

    async def schedulers_named(self, name: str) -> tuple[SchedulerEntry, ...]:
        """Return the scheduler entries that `remove_scheduler` would remove for this name."""
        return tuple(entry for entry in await self.schedulers() if name in (entry.name, entry.full_name))

    async def add_scheduler(self, name: str, store_id: int = 0) -> Any:
        """Add a scheduler, or add a store to a per-store scheduler.

        If the scheduler already includes the store, no request is sent. Adding the store again would replace its key
        ranges with the whole key space.
        """
        full_name = SchedulerEntry(name, store_id).full_name
        was_there = bool(await self.schedulers_named(full_name))
        if was_there and store_id:
            return None
        try:
            return await self.request(
                "POST", "/schedulers", {"name": name} | ({"store_id": store_id} if store_id else {})
            )
        except PdHttpError:
            if was_there or not await self.schedulers_named(full_name):
                raise
        return None  # the first attempt succeeded, and PD rejected the retry as a duplicate

    async def remove_scheduler(self, name: str) -> Any:
        """Remove a scheduler and verify that PD no longer lists it.

        The response alone is not conclusive, because a new leader returns 404 until it has loaded its schedulers.
        """
        path, answer, why = f"/schedulers/{quote(name, safe='')}", None, "it is still listed"
        if not await self.schedulers_named(name):
            return await self.request("DELETE", path)  # let PD report the error
        for _ in range(REMOVAL_ATTEMPTS):
            try:
                answer = await self.request("DELETE", path)
            except PdHttpError as refused:
                why = refused.text
            if not await self.schedulers_named(name):
                return answer
            await asyncio.sleep(RETRY_S)
        raise CallFailed(calls.STATUS, f"PD did not remove {name}: {why}")

    async def is_evicted(self, store_id: int) -> bool:
        return bool(await self.schedulers_named(SchedulerEntry(EVICTION, store_id).full_name))

    async def evict_leaders(self, store_id: int) -> None:
        await self.add_scheduler(EVICTION, store_id)

    async def stop_evicting_leaders(self, store_id: int) -> None:
        """Stop evicting leaders from a store. Do nothing if no eviction is active."""
        if await self.is_evicted(store_id):
            await self.remove_scheduler(SchedulerEntry(EVICTION, store_id).full_name)

    async def _wait_for_schedulers(self) -> list[str]:
        deadline = Deadline.after(self._clock, self._loading_s)
        while True:
            names = [str(name) for name in response_parsing.as_list(await self._get("/schedulers"))]
            configured = response_parsing.as_list(
                response_parsing.optional_field(await self._get("/config/schedule"), "schedulers-v2")
            )
            # A scheduler's type is a substring of its name.
            kinds = [one["type"] for one in configured if not one["disable"]]
            if all(any(kind in name for name in names) for kind in kinds):
                return names
            if not deadline.left_s:
                raise CallFailed(calls.NO_LEADER, "PD's new leader has not loaded its schedulers yet")
            await asyncio.sleep(RETRY_S)


def _has_ranges(ranges: Any) -> bool:
    return any(one.get("start-key") or one.get("end-key") for one in response_parsing.as_list(ranges))


def parse_key_range(entry: Any) -> tuple[bytes, bytes]:
    """Return the start and end key of a region or a placement rule."""
    try:
        start, end = (bytes.fromhex(response_parsing.required_field(entry, name)) for name in ("start_key", "end_key"))
    except (TypeError, ValueError) as error:
        raise CallFailed(calls.MALFORMED, f"invalid key in the response: {error}") from error
    return start, end


def _parse_rule(group: Any, rule: Any) -> PlacementRule:
    start, end = parse_key_range(rule)
    return PlacementRule(
        group_index=response_parsing.as_int(group.get("group_index", 0)),
        group=str(group.get("group_id")),
        index=response_parsing.as_int(rule.get("index", 0)),
        name=str(rule.get("id")),
        count=response_parsing.as_int(rule.get("count")),
        start=start,
        end=end,
        is_learner=rule.get("role") == "learner",
        overrides_rules=rule.get("override") is True,
        overrides_groups=group.get("group_override") is True,
    )


def _parse_store_with_usage(entry: Any) -> ObservedStore:
    store = response_parsing.parse_store(entry)
    learners, used = (response_parsing.optional_field(entry["status"], name) for name in ("learner_count", "used_size"))
    size = None if used is None else response_parsing.parse_size(used)
    return replace(store, learner_count=response_parsing.as_int(learners or 0), used=size)
