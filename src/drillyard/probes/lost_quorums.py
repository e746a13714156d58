"""Searches a large cluster for regions that have lost their quorum, without listing all regions.

Such a region has voters on unavailable stores, so only those stores' regions are listed. Stores that PD still credits
with leaders come first, because a region without a quorum cannot elect a new leader. The search ends at the first store
with a match. If it runs out of budget, it resumes in a later probe cycle.
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Sequence
from contextlib import suppress

from drillyard.clients import response_parsing
from drillyard.clients.calls import CallFailed
from drillyard.clients.pd_api import PdApi
from drillyard.clients.pd_throttling import RegionBudget
from drillyard.model.observation import Observation, ObservedPlacement, ObservedRegion, ObservedStore, Probe
from drillyard.model.topology import quorum
from drillyard.probes.readings import unavailable_stores

SEARCHED_REGIONS_PER_S = 200
SEARCH_BURST = 8000
MAX_CONFIRMED_REGIONS = 5


class LostQuorumSearch:
    def __init__(self) -> None:
        self._budget = RegionBudget(SEARCHED_REGIONS_PER_S, SEARCH_BURST)
        self._away: set[int] = set()
        self._cleared: set[int] = set()  # stores that had no match
        self._is_partial = False  # a cleared store had more regions than were read
        self._attempts = Counter[int]()  # failed requests by store ID
        self._found: tuple[ObservedRegion, ...] = ()
        self._source = (0, 0)  # the ID and region count of the store that had the matches

    async def find(self, seen: Observation, pd: PdApi, known: Sequence[ObservedRegion]) -> tuple[ObservedRegion, ...]:
        """Return some regions without a quorum, unless the regions in `known` already include one."""
        stores = [store for store in unavailable_stores(seen) if store.region_count]
        away = {store.store_id for store in stores}
        if not away <= self._away:
            self._cleared.clear()
            self._attempts.clear()
            self._is_partial = False
        self._away = away
        self._found = tuple(region for region in self._found if not region.has_quorum_without(away))
        if not away or not all(region.has_quorum_without(away) for region in known):
            return ()
        if not self._found or self._is_outdated(stores):
            with suppress(CallFailed):  # the unread regions are reported as unchecked
                await self._search(pd, stores, _count_harmless_failures(seen))
        if self._found and self._is_outdated(stores):
            with suppress(CallFailed):
                await self._confirm(pd)
        return self._found

    def _is_outdated(self, stores: Sequence[ObservedStore]) -> bool:
        return self._source not in {(store.store_id, store.region_count) for store in stores}

    async def _confirm(self, pd: PdApi) -> None:
        """Forget the matches if a few of them have all recovered. Listing them again may have to wait for minutes."""
        for before in self._found[:: math.ceil(len(self._found) / MAX_CONFIRMED_REGIONS)]:
            region = await pd.region(before.region_id)
            if region is not None and not region.has_quorum_without(self._away):
                return
        self._found = ()

    async def _search(self, pd: PdApi, stores: Sequence[ObservedStore], spare: int) -> None:
        left = [store for store in stores if store.store_id not in self._cleared]
        left.sort(key=lambda store: (self._attempts[store.store_id], -store.leader_count, store.region_count))
        for position, store in enumerate(left):
            # The last `spare` stores cannot break the quorum of a fully replicated region on their own.
            is_harmless = len(left) - position <= spare and not any(one.leader_count for one in left[position:])
            if self._budget.wait_s or (is_harmless and not self._is_partial and not self._found):
                return
            self._budget.spend(store.region_count)
            self._attempts[store.store_id] += 1
            listed = await pd.regions_on_store(store.store_id)
            del self._attempts[store.store_id]
            regions = map(response_parsing.parse_region, listed.entries)
            self._found = tuple(region for region in regions if not region.has_quorum_without(self._away))
            if self._found:
                self._source = store.store_id, store.region_count
                return
            self._cleared.add(store.store_id)
            self._is_partial |= len(listed.entries) < listed.count


def _count_harmless_failures(seen: Observation) -> int:
    """Return how many stores can fail without breaking any quorum, or 0 if some regions may lack voters."""
    totals = seen.cluster_answer(Probe.PLACEMENT, ObservedPlacement)
    if totals is None or totals.voters < totals.wanted:
        return 0
    return totals.voter_counts[0] - quorum(totals.voter_counts[0])
