"""Limiting PD's region lists must not leave results wrong or out of date."""

import asyncio
from dataclasses import replace

import pytest

from drillyard.clients import calls
from drillyard.clients.pd_api import SHORT_LIST, PdApi, RegionList, ReplicationSettings
from drillyard.clients.response_parsing import parse_region
from drillyard.model.observation import ObservedPlacement, ObservedStores, Probe
from drillyard.probes import lost_quorums
from drillyard.probes.replication import LongListSamples, ReplicationProbe
from drillyard.system.waiting import Clock
from tests.support.readiness_scenes import healthy_observation, stores_seen, with_reading, with_response

REGIONS = 100_000


class StubPd(PdApi):
    """A large cluster in which the regions from `first_late` onwards have a pending voter."""

    def __init__(self):
        super().__init__(None, Clock())
        self.first_late, self.gauge, self.voters = REGIONS, REGIONS, (1, 2, 3)
        self.lists = []

    def entry(self, number):
        peers = [{"id": store, "store_id": store, "role_name": "Voter"} for store in self.voters]
        keys = {"start_key": f"{number:08x}", "end_key": f"{number + 1:08x}"}
        return {"id": number, "peers": peers, "pending_peers": peers[:1] * (number >= self.first_late), **keys}

    async def region_count(self):
        return REGIONS

    async def replication_settings(self):
        return ReplicationSettings(3, uses_rules=False)

    async def regions(self, limit, start=b""):
        return [self.entry(int.from_bytes(start) + offset) for offset in range(limit)]

    async def region(self, region_id):
        return parse_region(self.entry(region_id))

    async def _fetch_region_gauges(self):
        return dict.fromkeys(("pending-peer-region", "learner-peer-region"), self.gauge)

    async def _read_region_list(self, path, timeout_s=None):
        self.lists.append(path)
        return RegionList(REGIONS, [self.entry(number) for number in range(5000, 6000)])


def count_pending(pd, samples):
    probe = ReplicationProbe(healthy_observation(), pd, samples, is_emulated=False)
    return asyncio.run(probe.query(Probe.PENDING_PEER)).count


@pytest.mark.parametrize("states", [(True, True, False, False), (False, False, True, True, False)])
def test_changes_show_before_a_long_list_is_sampled_again(states):
    pd, samples = StubPd(), LongListSamples()
    for is_late in states:
        pd.first_late = 5000 if is_late else REGIONS
        assert bool(count_pending(pd, samples)) == is_late
    assert len(pd.lists) == 1


def test_a_leader_transfer_among_late_learners_is_not_lag():
    class Transferring(StubPd):
        async def region(self, region_id):
            self.first_late = REGIONS
            return await super().region(region_id)

    pd = Transferring()
    pd.first_late = 127
    assert count_pending(pd, LongListSamples()) == 0


def test_a_list_that_outgrew_its_gauge_is_read_once_and_does_not_suspend_the_probes():
    pd, samples = StubPd(), LongListSamples()
    pd.gauge, pd.first_late = 3, 0
    assert [count_pending(pd, samples) for _ in range(3)] == [REGIONS] * 3
    assert (len(pd.lists), pd.listed_regions) == (1, SHORT_LIST)


def find_lost(search, pd, *down, regions=REGIONS):
    stores = tuple(
        replace(store, state="Down", region_count=regions) if store.store_id in down else store
        for store in stores_seen().stores
    )
    seen = with_response(Probe.STORES, ObservedStores(stores))(healthy_observation())
    totals = ObservedPlacement(leaderless=0, voters=3, wanted=3, voter_counts=(3,))
    return asyncio.run(search.find(with_reading("pd0", Probe.PLACEMENT, totals)(seen), pd, ()))


def test_recovered_regions_are_forgotten_while_the_search_is_out_of_budget():
    search, pd = lost_quorums.LostQuorumSearch(), StubPd()
    assert find_lost(search, pd, 1, 2)
    assert find_lost(search, pd, 1, 2, regions=REGIONS - 1)
    pd.voters = (3,)
    assert not find_lost(search, pd, 1, 2, regions=REGIONS - 1000)
    assert len(pd.lists) == 1


def test_a_second_outage_does_not_inherit_the_lost_regions_of_the_first():
    search, pd = lost_quorums.LostQuorumSearch(), StubPd()
    assert find_lost(search, pd, 1, 2)
    assert not find_lost(search, pd)
    pd.voters = (1, 3, 4)
    assert not find_lost(search, pd, 1, 2)


@pytest.mark.parametrize("is_truncated", [True, False])
def test_the_search_moves_on_from_a_store_that_cannot_be_listed_in_full(is_truncated):
    class Overloaded(StubPd):
        async def regions_on_store(self, store_id):
            if store_id != 1:
                return await super().regions_on_store(store_id)
            if is_truncated:
                return RegionList(REGIONS, [])
            raise calls.CallFailed(calls.TIMED_OUT, "no response")

    search, pd = lost_quorums.LostQuorumSearch(), Overloaded()
    assert any(find_lost(search, pd, 1, 2, regions=100) for _ in range(2))
