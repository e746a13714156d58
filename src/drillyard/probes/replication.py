"""Counts the regions whose voters are missing, down or catching up.

PD's region checks also list regions in which only a learner is affected. Learners belong to TiFlash, to a placement
rule or to a replica that is being moved, and no quorum depends on them. Each listed region is therefore compared with
the placement rules.

PD has no limit parameter for these lists, and copies a whole list under a lock that region heartbeats need. On a large
cluster, the length of each list is first read from PD's metrics, and a long list is avoided.
"""

from __future__ import annotations

import asyncio
from collections import defaultdict, deque
from collections.abc import Collection, Iterable
from dataclasses import dataclass, replace
from functools import partial
from typing import Any

from drillyard.clients import calls, response_parsing
from drillyard.clients.calls import CallFailed
from drillyard.clients.pd_api import SHORT_LIST, PdApi, RegionList, parse_key_range
from drillyard.clients.pd_throttling import RegionBudget, SharedRead
from drillyard.model.observation import (
    Answer,
    Observation,
    ObservedCount,
    ObservedPlacement,
    ObservedRegion,
    ObservedStore,
    ObservedStores,
    Probe,
)
from drillyard.model.placement_rules import RequiredVoters
from drillyard.probes.readings import unavailable_stores

MAX_NAMED_REGIONS = 5
EXAMPLE_REGIONS = 128  # regions to search for examples when a list is too long to request
MAX_COUNTED_RANGES = 32  # key ranges with their own voter count; each costs one request
RECOUNTS = 3
SAMPLED_REGIONS_PER_S = 200
MAX_REVISITS = 4  # requests per cycle for regions that were affected when a long list was sampled
MAX_TRANSIENT_REGIONS = 100
RECHECK_PAUSES_S = (0.05, 0.15, 0.3, 0.5, 0.5)


async def is_lag_transient(seen: Observation, pd: PdApi, regions: Iterable[ObservedRegion]) -> bool:
    """True if a few of the regions have a pending voter, and all of these catch up within a moment.

    A new leader reports its followers as pending until they first respond, so every leader transfer looks like lag.
    """
    late, pauses = [region.region_id for region in regions if region.has_pending_voter], iter(RECHECK_PAUSES_S)
    if not 0 < len(late) <= MAX_TRANSIENT_REGIONS or unavailable_stores(seen):
        return False
    for region_id in late:
        while (region := await pd.region(region_id)) is not None and region.has_pending_voter:
            if (pause_s := next(pauses, None)) is None:
                return False
            await asyncio.sleep(pause_s)
    return True


@dataclass(frozen=True, slots=True)
class _Sample:
    """The start keys of the sampled regions, by whether a voter was affected when they were last read."""

    affected: deque[bytes]
    others: deque[bytes]


class LongListSamples:
    """The latest sample of each long list, which PD returns in random order. A longer list is read less often."""

    def __init__(self) -> None:
        self.budgets: dict[Probe, RegionBudget] = defaultdict(lambda: RegionBudget(SAMPLED_REGIONS_PER_S))
        self.latest: dict[Probe, _Sample] = {}


def _has_affected_voter(check: Probe, entry: Any, region: ObservedRegion, required: RequiredVoters) -> bool:
    if check in (Probe.MISS_PEER, Probe.LEARNER_PEER):
        return region.count_voters() < required.for_region(*parse_key_range(entry))
    late = region.down if check is Probe.DOWN_PEER else region.pending
    return any(peer.peer_id in late for peer in region.voters)


class ReplicationProbe:
    """The replication queries of one probe cycle. They can run concurrently, and share their requests to `pd`.

    An emulated PD places replicas by `max-replicas` alone and caches its lists, so its rules and metrics are not read.
    """

    def __init__(self, seen: Observation, pd: PdApi, samples: LongListSamples, *, is_emulated: bool) -> None:
        self._seen = seen
        self._stores = seen.cluster_answer(Probe.STORES, ObservedStores)
        self._pd = pd
        self._samples = samples
        self._is_emulated = is_emulated
        self._region_count = SharedRead(pd.region_count)
        self._settings = SharedRead(pd.replication_settings)
        self._required = SharedRead(self._fetch_required_voters)
        self._placement = SharedRead(self._fetch_placement)
        self._first_regions = SharedRead(partial(pd.regions, EXAMPLE_REGIONS))

    async def query(self, probe: Probe) -> Answer:
        match probe:
            case Probe.REGION_COUNT:
                return ObservedCount(await self._region_count())
            case Probe.MAX_REPLICAS:
                return ObservedCount((await self._settings()).max_replicas)
            case Probe.PLACEMENT:
                return await self._placement()
        return await self._count_check(probe)

    async def _fetch_required_voters(self) -> RequiredVoters:
        settings = await self._settings()
        if settings.uses_rules and not self._is_emulated:
            return await self._pd.required_voters()
        return RequiredVoters((settings.max_replicas,))

    # ---- Region checks ----

    async def _count_check(self, check: Probe) -> ObservedCount:
        if not self._is_emulated and await self._region_count() > SHORT_LIST:
            length = await self._pd.region_gauge(check)
            if not length:
                return ObservedCount(0)
            if length > SHORT_LIST:
                return await self._estimate_long_list(check, length)
        return await self._count_affected(check, await self._pd.regions_in_check(check))

    async def _count_affected(self, check: Probe, listed: RegionList) -> ObservedCount:
        """Count the listed regions in which a voter is affected, extrapolating if only a part of the list was read."""
        regions = map(response_parsing.parse_region, listed.entries)
        if (
            check is Probe.PENDING_PEER
            and not self._is_emulated
            and await is_lag_transient(self._seen, self._pd, regions)
        ):
            return ObservedCount(0)
        if not listed.entries:
            return ObservedCount(listed.count)
        required, affected, stores = await self._required(), list[int](), set[int]()
        for entry in listed.entries:
            region = response_parsing.parse_region(entry)
            if _has_affected_voter(check, entry, region, required):
                affected.append(region.region_id)
                stores |= response_parsing.lagging_store_ids(entry) & {peer.store_id for peer in region.voters}
        count = max(len(affected), listed.count * len(affected) // len(listed.entries))
        return ObservedCount(count, tuple(affected[:MAX_NAMED_REGIONS]), tuple(sorted(stores)))

    async def _estimate_long_list(self, check: Probe, length: int) -> ObservedCount:
        """Estimate how many regions of a long list have an affected voter. Requesting the list is the last resort."""
        if check is Probe.LEARNER_PEER:
            return ObservedCount(0)  # if these learners stand in for voters, the totals show it
        examples = await self._count_affected(check, RegionList(0, await self._first_regions()))
        if check is not Probe.MISS_PEER:
            may_be_learners = length <= await self._pd.region_gauge(Probe.LEARNER_PEER)
        elif (may_be_learners := (await self._required()).has_learners) and await self._are_totals_exact():
            totals = await self._placement()
            return replace(examples, count=max(examples.count, min(length, totals.wanted - totals.voters)))
        if examples.count or not may_be_learners:
            return replace(examples, count=length)
        if not self._samples.budgets[check].wait_s:
            return await self._take_sample(check, length)
        if check not in self._samples.latest:
            raise CallFailed(calls.TIMED_OUT, f"PD did not list the {length} regions, and is not asked again yet")
        return await self._revisit_sample(check, length, self._samples.latest[check])

    async def _take_sample(self, check: Probe, length: int) -> ObservedCount:
        required, sample = await self._required(), _Sample(deque(), deque())
        self._samples.budgets[check].spend(length)
        self._samples.latest.pop(check, None)
        listed = await self._pd.sample_regions_in_check(check)
        for entry in listed.entries:
            is_affected = _has_affected_voter(check, entry, response_parsing.parse_region(entry), required)
            (sample.affected if is_affected else sample.others).append(parse_key_range(entry)[0])
        if listed.entries:
            self._samples.latest[check] = sample
        else:  # the gauge was out of date, and the request cost PD nothing
            del self._samples.budgets[check]
        return await self._count_affected(check, listed)

    async def _revisit_sample(self, check: Probe, length: int, sample: _Sample) -> ObservedCount:
        """Read some sampled regions and their neighbours again, because the sample can be many minutes old."""
        size = len(sample.affected) + len(sample.others)
        for starts in [sample.affected] * min(len(sample.affected), MAX_REVISITS) or [sample.others]:
            found = await self._count_affected(check, RegionList(0, await self._pd.regions(EXAMPLE_REGIONS, starts[0])))
            if found.count:
                sample.affected.appendleft(starts.popleft())
                return replace(found, count=max(found.count, length * len(sample.affected) // size))
            sample.others.append(starts.popleft())
        return ObservedCount(0)

    # ---- Totals ----

    async def _are_totals_exact(self) -> bool:
        """False if there are too many key ranges to count, or if PD is too old to report each store's learners."""
        if self._stores is None or len((await self._required()).ranges_above_minimum()) > MAX_COUNTED_RANGES:
            return False
        is_reported = any(store.learner_count for store in (*self._stores.stores, *self._stores.tiflash))
        return is_reported or not await self._pd.region_gauge(Probe.LEARNER_PEER)

    async def _fetch_placement(self) -> ObservedPlacement:
        """Compare the cluster's leaders and voters with the placement rules.

        PD updates the stores' counters one at a time, so they can fall short while regions move or split. A shortfall
        is confirmed from the region list, or by counting again if the cluster is large.
        """
        regions, required = await self._region_count(), await self._required()
        if regions <= SHORT_LIST and len(required.counts) > 1:
            return await self._total_from_regions()
        totals = await self._total_from_counters(regions, self._stores.stores if self._stores else None)
        if totals.shortfall and regions <= SHORT_LIST:
            return await self._total_from_regions()
        for _ in range(RECOUNTS):
            if 0 < totals.shortfall <= regions // 100:
                totals = await self._total_from_counters(await self._pd.region_count(), None)
        return totals

    async def _total_from_counters(self, regions: int, stores: Collection[ObservedStore] | None) -> ObservedPlacement:
        required = await self._required()
        ranges = required.ranges_above_minimum()[:MAX_COUNTED_RANGES]
        counts = await asyncio.gather(*(self._pd.count_regions_in_range(start, end) for start, end, _ in ranges))
        additional = sum(count * voters for count, (_, _, voters) in zip(counts, ranges, strict=True))
        if stores is None:
            stores = [store for store in await self._pd.stores() if not store.is_tiflash]
        replaced = self._replaced_store_ids()
        return ObservedPlacement(
            leaderless=max(0, regions - sum(store.leader_count for store in stores)),
            voters=sum(store.region_count - store.learner_count for store in stores if store.store_id not in replaced),
            wanted=regions * min(required.counts) + additional,
            voter_counts=tuple(sorted(set(required.counts))),
        )

    async def _total_from_regions(self) -> ObservedPlacement:
        required, replaced = await self._required(), self._replaced_store_ids()
        regions = [
            (response_parsing.parse_region(entry), required.for_region(*parse_key_range(entry)))
            for entry in await self._pd.regions(SHORT_LIST)
        ]
        return ObservedPlacement(
            leaderless=sum(not region.leader_store for region, _ in regions),
            voters=sum(min(region.count_voters(replaced), wanted) for region, wanted in regions),
            wanted=sum(wanted for _, wanted in regions),
            voter_counts=tuple(sorted(set(required.counts))),
        )

    def _replaced_store_ids(self) -> set[int]:
        listed = {store.store_id for store in self._stores.stores} if self._stores else set()
        return listed - self._seen.store_names().keys()
