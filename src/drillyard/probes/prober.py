"""Runs the probes for each health check.

Members are probed concurrently, each with a timeout. A failed probe records its error in a `Reading` instead of
raising an exception. A hung member causes only one timeout per probe cycle. Requests for the PD leader go to the
member that the PD members report as their leader.

The data path probe writes, reads back and deletes one key under a reserved prefix at the end of the key space. A
prober always uses the same key, so a killed prober leaves at most one small key behind. If writes are not allowed,
the probe only reads that key.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Awaitable, Callable, Coroutine, Mapping
from dataclasses import dataclass, replace
from functools import cache, partial
from typing import Any

from drillyard.clients import calls, response_parsing
from drillyard.clients.calls import CallFailed, Dial
from drillyard.clients.http import HttpClient
from drillyard.clients.pd import PdClient
from drillyard.clients.pd_api import PdApi
from drillyard.clients.pd_throttling import RegionBudget
from drillyard.clients.single_key_txn import SingleKeyTxnClient
from drillyard.clients.tikv import AttemptResult, CallResult, RawClient
from drillyard.model.member import EMULATED, DeployedMember
from drillyard.model.observation import (
    CONFIRM_DELETE_STEP,
    REGION_CHECKS,
    Answer,
    ExpectedCluster,
    Observation,
    ObservedCount,
    ObservedDataPath,
    ObservedPdMember,
    ObservedPdMembers,
    ObservedRegions,
    ObservedStores,
    ObservedTimestamps,
    Probe,
    ProbeFailure,
    Reading,
    SelfReportedHealth,
)
from drillyard.model.topology import Role, safe_name
from drillyard.probes.leaders import REGIONS_PER_PAGE, STALE_ROUTE_BACKOFF_S, LeaderProbe, fetch_region_page
from drillyard.probes.links import LinkProbe
from drillyard.probes.lost_quorums import LostQuorumSearch
from drillyard.probes.readings import HANG_FAILURES, check_running, step_result, take_reading, unavailable_stores
from drillyard.probes.removals import RemovalProbe
from drillyard.probes.replication import LongListSamples, ReplicationProbe, is_lag_transient
from drillyard.probes.space import SpaceProbe
from drillyard.probes.unchanged_links import ConnectivityCache, NetworkVersion
from drillyard.system import environment
from drillyard.wire.keys import PROBE_PREFIX

# Clusters larger than this can exceed a limit of 256 open files, because each member needs several connections.
MANY_MEMBERS = 16
# The average rate at which probe cycles may make PD list the regions of a large cluster, and the burst above that rate.
LISTED_REGIONS_PER_S, LISTING_BURST = 400, 4096
WRITE_TIMEOUT_FACTOR = 4  # timeout for a write and its reads, as a multiple of the request timeout
HANGING_WRITE_S = 1.0  # maximum write timeout when a member is known to hang
HUNG_CLEANUP_TIMEOUT_S = 0.3  # timeout for deleting the probe key from a hung store
REGION_MOVED = {"not_leader", "epoch_not_match", "region_not_found", "stale_command"}
NO_LEADER = "no PD member reports a leader"
PdQuery = Callable[[str], Awaitable[Answer]]  # queries the PD member with the given name


class Prober:
    """Probes one cluster.

    `nonce` makes the probe key unique. `now` is the clock for timestamping probe results, and `dial` determines how
    to connect to the members' addresses. For `network_version`, see `unchanged_links`. A store that is being removed
    counts as healthy only if `follows_removals` returns True and PD is moving its replicas.
    """

    def __init__(
        self,
        started: ExpectedCluster,
        now: Callable[[], float],
        nonce: bytes,
        *,
        timeout_s: float = 0.5,
        dial: Dial = calls.dial_directly,
        network_version: NetworkVersion = lambda: None,
        follows_removals: Callable[[], bool] = lambda: False,
    ) -> None:
        if len(started.members) > MANY_MEMBERS:
            environment.raise_open_files_limit()
        self._started = started
        self._read = partial(take_reading, now)
        self._timeout_s = timeout_s
        pds = started.members_with_role(Role.PD)
        self._pds = {member.name: PdClient(member.name, member.address, dial) for member in pds}
        self._apis = {member.name: PdApi.for_member(member.address, dial, timeout_s) for member in pds}
        self._real_pds = {member.name for member in pds if member.kind != EMULATED}
        stores = started.members_with_role(Role.TIKV)
        self._statuses = {member.name: HttpClient(member.status_address, dial) for member in stores}
        client = SingleKeyTxnClient if started.is_transactional else RawClient
        self._kv = client([member.address for member in pds], timeout_s=WRITE_TIMEOUT_FACTOR * timeout_s, dial=dial)
        self._leaders = LeaderProbe(self._statuses, now, nonce, 2 * timeout_s, dial)
        self._links = LinkProbe(self._apis, now, timeout_s, dial, network_version)
        self._health_lists = ConnectivityCache(network_version)
        self._space = SpaceProbe(self._statuses, now, 2 * timeout_s)
        self._removals = RemovalProbe(now, follows_removals)
        self._samples = LongListSamples()
        self._lost_quorums = LostQuorumSearch()
        self._budget = RegionBudget(LISTED_REGIONS_PER_S, LISTING_BURST)
        self._charged_regions = 0
        self._is_large = False
        # The first page of PD's latest region list. It is kept because a `Reading` omits the regions' key ranges.
        self._page: list[Any] = []
        self._key = PROBE_PREFIX + nonce
        self._versions: dict[str, tuple[str, str]] = {}
        self._writes = 0
        self._is_key_left = False
        self._is_store_hanging = False

    async def close(self) -> None:
        """Try to delete the probe key if an interrupted probe may have left it behind, then close all connections."""
        if self._is_key_left:
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(HUNG_CLEANUP_TIMEOUT_S if self._is_store_hanging else self._timeout_s):
                    await self._kv.delete(self._key)
        self._kv.close()
        self._leaders.close()
        self._links.close()
        for name, pd in self._pds.items():
            pd.close()
            self._apis[name].close()
        for status in self._statuses.values():
            status.close()

    async def wait_for_budget(self) -> None:
        """Delay the next probe cycle on a large cluster, in proportion to the regions that PD has had to list."""
        listed = sum(api.listed_regions for api in self._apis.values())
        if self._is_large:
            self._budget.spend(listed - self._charged_regions)
        self._charged_regions = listed
        if wait_s := self._budget.wait_s:
            await asyncio.sleep(wait_s)

    # ---- Probes for each health check ----

    async def probe_pd_quorum(self, seen: Observation) -> tuple[Reading, ...]:
        """Query each PD member for its member list, its own health, and which members the leader can reach."""
        own = (Probe.PD_MEMBERS, self._fetch_members_with_versions), (Probe.PD_SELF, self._fetch_pd_health)
        health_list, cache = (Probe.PD_HEALTH, self._fetch_health_list), self._health_lists
        version = cache.network_version()
        if cache.is_current:  # the last lists still hold if the members' own answers are the same too
            readings = await self._query_each_pd(seen, *own)
            readings += tuple(
                cache.get([one.answer for one in readings]) or await self._query_each_pd(seen, health_list)
            )
        else:
            readings = await self._query_each_pd(seen, *own, health_list)
        answers = [one.answer for one in readings if one.probe is not Probe.PD_HEALTH]
        cache.put(version, answers, [one for one in readings if one.probe is Probe.PD_HEALTH])
        return readings

    async def _query_each_pd(self, seen: Observation, *asked: tuple[Probe, PdQuery]) -> tuple[Reading, ...]:
        return await _gather_readings(
            [
                self._read(name, probe, partial(_query_if_running, seen, name, ask))
                for name in self._pds
                for probe, ask in asked
            ]
        )

    async def probe_all_members(self, seen: Observation) -> tuple[Reading, ...]:
        """Probe all PD members and every store's status endpoint concurrently."""
        pds, stores = await asyncio.gather(
            self.probe_pd_quorum(seen), _gather_readings(self._store_status_queries(seen))
        )
        return *pds, *stores

    async def probe_timestamps(self, seen: Observation) -> tuple[Reading, ...]:
        return await _gather_readings(
            self._leader_queries(seen, {Probe.TIMESTAMPS: partial(self._fetch_timestamps, _cluster_id(seen))})
        )

    async def probe_stores(self, seen: Observation) -> tuple[Reading, ...]:
        """Fetch PD's store list, and the status of each store that has not been probed yet."""
        return await _gather_readings(
            [
                *self._leader_queries(seen, {Probe.STORES: partial(self._fetch_stores, seen)}),
                *self._store_status_queries(seen),
            ]
        )

    def _store_status_queries(self, seen: Observation) -> list[Coroutine[Any, Any, Reading]]:
        return [
            self._read(member, Probe.STORE_SELF, partial(_query_if_running, seen, member, self._fetch_store_status))
            for member in self._statuses
            if seen.reading(Probe.STORE_SELF, member) is None
        ]

    async def probe_region_counts(self, seen: Observation) -> tuple[Reading, ...]:
        is_real = self._most_reported_leader(seen) in self._real_pds
        replication = cache(lambda pd: ReplicationProbe(seen, self._apis[pd], self._samples, is_emulated=not is_real))

        async def query(probe: Probe, pd: str) -> Answer:
            return await replication(pd).query(probe)

        probes = (Probe.REGION_COUNT, Probe.MAX_REPLICAS, *REGION_CHECKS, *([Probe.PLACEMENT] if is_real else []))
        readings = await _gather_readings(self._leader_queries(seen, {one: partial(query, one) for one in probes}))
        if isinstance(regions := readings[0].answer, ObservedCount):
            self._is_large = is_real and regions.count > REGIONS_PER_PAGE
        return readings

    async def probe_data_path(self, seen: Observation) -> tuple[Reading, ...]:
        """Write, read and delete the probe key.

        Also test replication with one write to each store that has leaders, unless the data is transactional.
        """
        is_raw = self._started.may_write and not self._started.is_transactional
        key, replicas = await asyncio.gather(
            self._read("", Probe.DATA_PATH, partial(self._key_round_trip, seen)),
            self.probe_replicas(seen, self._write_timeout_s(seen) if is_raw else None),
        )
        return key, *replicas

    # ---- Probes for failure tolerance ----

    async def probe_replicas(self, seen: Observation, write_s: float | None = None) -> tuple[Reading, ...]:
        """Fetch the regions, then probe replication progress, links and free space.

        Nothing is written if `write_s` is None.
        """
        regions, *counts = await self.probe_regions(seen)
        seen = seen.with_readings([regions])
        leaders, others = await asyncio.gather(
            self._probe_leaders(seen, regions, write_s), self.probe_links_and_space(seen)
        )
        return *counts, *leaders, *others

    async def probe_regions(self, seen: Observation) -> tuple[Reading, ...]:
        """Fetch the region list. If it is truncated, cover the rest with PD's counters and a lost-quorum search."""
        (regions,) = await _gather_readings(
            self._leader_queries(seen, {Probe.REGIONS: partial(self._fetch_regions, seen)})
        )
        if not isinstance(listed := regions.answer, ObservedRegions) or listed.is_complete:
            return (regions,)
        counts = () if seen.cluster_reading(Probe.REGION_COUNT) else await self.probe_region_counts(seen)
        lost = await self._lost_quorums.find(seen.with_readings(counts), self._apis[regions.member], listed.regions)
        return replace(regions, answer=replace(listed, without_quorum=lost)), *counts

    async def _probe_leaders(self, seen: Observation, regions: Reading, write_s: float | None) -> list[Reading]:
        """Probe the region leaders, and return their results together with `regions` (the region list result).

        If a follow-up request to PD fails, return only `regions`, marked as failed.
        """
        if regions.failure is not None:
            return [regions]
        try:
            return [
                regions,
                *await self._leaders.collect_readings(seen, self._apis[regions.member], self._page, write_s),
            ]
        except CallFailed as failed:
            return [replace(regions, answer=None, failure=ProbeFailure(failed.kind, failed.text))]

    async def probe_links_and_space(self, seen: Observation) -> tuple[Reading, ...]:
        links, space = await asyncio.gather(
            self._links.collect_readings(seen, self._most_reported_leader(seen)), self._space.collect_readings(seen)
        )
        return *links, *space

    async def probe_running_pds(self, seen: Observation) -> tuple[Reading, ...]:
        """Query each PD member for its member list and its own health, skipping stopped and paused members."""
        asked = ((Probe.PD_MEMBERS, self._fetch_members), (Probe.PD_SELF, self._fetch_pd_health))
        return await _gather_readings(
            [
                self._read(name, probe, partial(ask, name))
                for name in self._pds
                if _can_respond(seen, name)
                for probe, ask in asked
            ]
        )

    async def probe_stores_and_regions(self, seen: Observation) -> tuple[Reading, ...]:
        return await _gather_readings(
            self._leader_queries(
                seen,
                {Probe.STORES: partial(self._fetch_stores, seen), Probe.REGIONS: partial(self._fetch_regions, seen)},
            )
        )

    def _leader_queries(
        self, seen: Observation, questions: Mapping[Probe, PdQuery]
    ) -> list[Coroutine[Any, Any, Reading]]:
        """Return coroutines that query the PD leader.

        The coroutines fail immediately if the leader has already timed out in this probe cycle.
        """
        name = self._most_reported_leader(seen)
        own = seen.reading(Probe.PD_MEMBERS, name)

        async def query_leader(ask: PdQuery) -> Answer:
            if not name:
                raise CallFailed(calls.NO_LEADER, NO_LEADER)
            if own is not None and own.failure is not None and own.failure.kind in HANG_FAILURES:
                raise CallFailed(own.failure.kind, own.failure.text)
            return await ask(name)

        return [self._read(name, probe, partial(query_leader, ask)) for probe, ask in questions.items()]

    def _most_reported_leader(self, seen: Observation) -> str:
        """Return the leader that most PD members report, or an empty string if none reports a leader."""
        named = [
            view.leader
            for name in self._pds
            if (view := seen.answer(Probe.PD_MEMBERS, name, ObservedPdMembers)) is not None and view.leader in self._pds
        ]
        return max(named, key=named.count) if named else ""

    # ---- Individual requests ----

    async def _fetch_members_with_versions(self, pd: str) -> Answer:
        ends_at = asyncio.get_running_loop().time() + self._timeout_s
        view = await self._fetch_members(pd)
        if view.leader and any(member.name not in self._versions for member in view.members):
            # versions are informational and do not affect health
            with contextlib.suppress(CallFailed, TimeoutError):
                async with asyncio.timeout_at(ends_at):  # a real PD only reports versions over HTTP
                    members = await self._apis[pd].members()
                    self._versions = {
                        safe_name(entry.name): (entry.version, entry.git_hash) for entry in members if entry.version
                    }
        listed = []
        for member in view.members:
            version, git_hash = self._versions.get(member.name, (member.version, member.git_hash))
            listed.append(replace(member, version=version, git_hash=git_hash))
        return replace(view, members=tuple(listed))

    async def _fetch_members(self, pd: str) -> ObservedPdMembers:
        view = await self._pds[pd].members(timeout_s=self._timeout_s)
        listed = (
            ObservedPdMember(safe_name(m.name), tuple(m.client_urls), m.binary_version, m.git_hash)
            for m in view.members
        )
        return ObservedPdMembers(view.header.cluster_id, safe_name(view.leader.name), tuple(listed))

    async def _fetch_pd_health(self, pd: str) -> Answer:
        client = self._pds[pd]
        answer = await client.query_health(timeout_s=self._timeout_s)
        if answer.status == 404:
            raise CallFailed(calls.STATUS, f"{client.address} has no /health (HTTP 404)")
        healthy = (
            answer.status == 200 and str(response_parsing.required_field(answer.json(), "health")).lower() == "true"
        )
        return SelfReportedHealth(healthy, "" if healthy else f"HTTP {answer.status}: {answer.text}")

    async def _fetch_health_list(self, pd: str) -> Answer:
        return await self._apis[pd].health()

    async def _fetch_timestamps(self, cluster_id: int, pd: str) -> Answer:
        first, second = await self._pds[pd].timestamps(cluster_id, 2, timeout_s=self._timeout_s)
        return ObservedTimestamps(first, second)

    async def _fetch_stores(self, seen: Observation, pd: str) -> Answer:
        stores = await self._apis[pd].stores()
        tikv, tiflash = (tuple(store for store in stores if store.is_tiflash is wanted) for wanted in (False, True))
        down = {one.address for one in self._started.members if one.is_attached and not _can_respond(seen, one.name)}
        evicted: tuple[int, ...] = ()
        if drained := {store.store_id for store in tikv if store.address in down and not store.leader_count}:
            with contextlib.suppress(CallFailed):
                evicted = tuple(sorted(drained.intersection(await self._apis[pd].evicted_stores())))
        return ObservedStores(tikv, tiflash, evicted, await self._removals.find_draining(tikv, self._apis[pd]))

    async def _fetch_store_status(self, store: str) -> Answer:
        answer = await self._statuses[store].get("/status", timeout_s=self._timeout_s)
        return SelfReportedHealth(
            answer.status == 200, "" if answer.status == 200 else f"HTTP {answer.status}: {answer.text}"
        )

    async def _fetch_regions(self, seen: Observation, pd: str) -> Answer:
        self._page = await fetch_region_page(self._apis[pd])
        regions = tuple(response_parsing.parse_region(entry) for entry in self._page[:REGIONS_PER_PAGE])
        is_lag_new = pd in self._real_pds and seen.cluster_answer(Probe.PENDING_PEER, ObservedCount) == ObservedCount(0)
        if is_lag_new and await is_lag_transient(seen, self._apis[pd], regions):
            regions = tuple(replace(region, pending=()) if region.has_pending_voter else region for region in regions)
        return ObservedRegions(regions, is_complete=len(self._page) <= REGIONS_PER_PAGE)

    # ---- Data path ----

    def _write_timeout_s(self, seen: Observation) -> float:
        """Return the write timeout.

        It allows extra time for elections and queueing, unless a member is known to hang.
        """
        is_hanging = any(
            reading.failure is not None and reading.failure.kind in HANG_FAILURES for reading in seen.readings
        )
        return min(self._timeout_s, HANGING_WRITE_S) if is_hanging else self._timeout_s * WRITE_TIMEOUT_FACTOR

    async def _key_round_trip(self, seen: Observation) -> Answer:
        """Write, read back and delete the probe key, with one deadline for all steps."""
        # no cached route, and no PD leader to query
        if not self._kv.cached_leader_address(self._key) and not self._most_reported_leader(seen):
            raise CallFailed(calls.NO_LEADER, NO_LEADER)
        patience_s = self._write_timeout_s(seen)
        ends_at = asyncio.get_running_loop().time() + patience_s
        self._writes += 1
        value = b"%d" % self._writes
        self._is_key_left, self._is_store_hanging = self._started.may_write, False
        outcome = CallResult(AttemptResult.OK)
        # Rebalancing makes routes stale. While stores are unavailable, the first rejection is the result.
        pauses = STALE_ROUTE_BACKOFF_S if self._real_pds and not unavailable_stores(seen) else ()
        for step in self._data_path_steps(value):
            try:
                async with asyncio.timeout_at(ends_at):
                    outcome = await step.take_with_retries(pauses)
            except TimeoutError:
                reason, leader = (
                    f"no response within {patience_s * 1000:.0f} ms",
                    self._kv.cached_leader_address(self._key),
                )
                outcome = CallResult(AttemptResult.UNKNOWN, store=leader, kind=calls.TIMED_OUT, reason=reason)
                self._is_store_hanging = True
            store = self._started.member_name_at(outcome.store)
            if not outcome.is_ok:
                return step_result(outcome, step.name, store)
            if step.is_read and outcome.value != step.expected:
                wrong = f"expected {step.expected!r}, got {outcome.value!r}"
                return ObservedDataPath(outcome.region_id, store, step.name, wrong)
        self._is_key_left = False
        return ObservedDataPath(outcome.region_id, self._started.member_name_at(outcome.store))

    def _data_path_steps(self, value: bytes) -> tuple[_DataPathStep, ...]:
        get = partial(self._kv.get, self._key)
        if not self._started.may_write:
            return (_DataPathStep("read", get, is_read=True),)
        return (
            _DataPathStep("write", partial(self._kv.put, self._key, value)),
            _DataPathStep("read back", get, is_read=True, expected=value),
            _DataPathStep("delete", partial(self._kv.delete, self._key)),
            _DataPathStep(CONFIRM_DELETE_STEP, get, is_read=True),
        )


@dataclass(frozen=True, slots=True)
class _DataPathStep:
    """One request in the data path probe. A read must return `expected`."""

    name: str
    take: Callable[[], Awaitable[CallResult]]
    is_read: bool = False
    expected: bytes | None = None

    async def take_with_retries(self, pauses_s: tuple[float, ...]) -> CallResult:
        """Send the request, and repeat it after each pause for as long as the region's leader has moved."""
        for pause_s in pauses_s:
            if (outcome := await self.take()).kind not in REGION_MOVED:
                return outcome
            await asyncio.sleep(pause_s)
        return await self.take()


async def _gather_readings(questions: list[Coroutine[Any, Any, Reading]]) -> tuple[Reading, ...]:
    return tuple(await asyncio.gather(*questions))


async def _query_if_running(seen: Observation, member: str, ask: Callable[[str], Awaitable[Answer]]) -> Answer:
    check_running(seen, member)
    return await ask(member)


def _can_respond(seen: Observation, member: str) -> bool:
    process = seen.answer(Probe.PROCESS, member, DeployedMember)
    return process is None or (process.running and not process.paused)


def _cluster_id(seen: Observation) -> int:
    """Return the cluster ID that a PD member reported, or 0 if none responded."""
    views = (
        seen.answer(Probe.PD_MEMBERS, member.name, ObservedPdMembers)
        for member in seen.started.members_with_role(Role.PD)
    )
    return next((view.cluster_id for view in views if view is not None), 0)
