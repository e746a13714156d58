"""`verify` never reports "ready" or "tolerates" falsely. DRILLYARD_VERDICT_SEEDS=FIRST-LAST runs other seeds."""

import os
import random
from dataclasses import replace

import pytest

from drillyard.faults.fault import Fault
from drillyard.model.observation import ObservedLinks
from drillyard.model.topology import Topology
from drillyard.probes.links import LinkProbe
from drillyard.probes.space import SpaceProbe
from tests.support.pd_steps import leader as pd_leader
from tests.support.verdict_proofs import FAULT_KINDS, PDS, FalseVerdict, VerdictChecker, random_faults

pytestmark = pytest.mark.timeout(600)
provokes = pytest.mark.provokes
FIRST, LAST = map(int, os.environ.get("DRILLYARD_VERDICT_SEEDS", "1-1").split("-"))
LONG = [pytest.param(seed, marks=pytest.mark.long) for seed in range(LAST + 1, LAST + 10)]
ROUNDS = 5
BETWEEN_FOLLOWERS = Fault("cut", "tikv1", {"peer": "tikv2"})
ALMOST_FULL = Fault("low-space", "tikv1", {"left_mb": 48})


@pytest.fixture
def on_many_regions(virtual_cluster):
    """Runs `await steps(checker)` on a virtual cluster that is split into many regions."""

    def run(steps, stores=3, seed=1):
        async def split_first(cluster):
            checker = VerdictChecker(cluster)
            await checker.split()
            await steps(checker)

        virtual_cluster(split_first, Topology.of(tikv=stores), seed)

    return run


def cause_in(report):
    return report.trouble.cause.name, set(report.trouble.cause.members)


def critical(margin):
    return {loss.member for loss in margin.critical}


@pytest.mark.parametrize("seed", [*range(FIRST, LAST + 1), *LONG])
def test_verdicts_hold_after_random_faults(on_many_regions, seed):
    chance = random.Random(seed)

    async def steps(checker):
        for _ in range(ROUNDS):
            await checker.lead_at(*chance.sample(checker.stores, chance.randint(1, 3)))
            await checker.prove(random_faults(chance, checker.stores, FAULT_KINDS), random.Random(chance.random()))

    on_many_regions(steps, stores=3 if seed % 2 else 5, seed=seed)


@provokes("link-cut")
def test_cuts_on_links_that_are_idle_until_a_failover(on_many_regions):
    async def steps(checker):
        await checker.lead_at("tikv0")
        report = await checker.prove([BETWEEN_FOLLOWERS], random.Random(0))
        assert cause_in(report) == ("link-cut", {"tikv1", "tikv2"})
        assert critical(report.survivability.tikv) == {"tikv0"}

        leader = await pd_leader(checker.access)
        one, other = (name for name in PDS if name != leader)
        report = await checker.prove([Fault("cut", one, {"peer": other})], random.Random(0))
        assert cause_in(report) == ("link-cut", {one, other})
        assert critical(report.survivability.pd) == {leader}

    on_many_regions(steps)


def test_a_full_store_as_leader_and_as_follower(on_many_regions):
    async def steps(checker):
        await checker.lead_at("tikv0", "tikv1")
        for left_mb in (16, 48):
            report = await checker.prove([Fault("low-space", "tikv1", {"left_mb": left_mb})], random.Random(0))
            assert cause_in(report) == ("disk-full", {"tikv1"})
        await checker.lead_at("tikv0")
        report = await checker.prove([ALMOST_FULL], random.Random(0))
        assert report.is_ready
        assert critical(report.survivability.tikv) == {"tikv0", "tikv2"}
        both_full = [Fault("low-space", name, {"left_mb": 1}) for name in ("tikv1", "tikv2")]
        report = await checker.prove(both_full, random.Random(0))
        assert cause_in(report) == ("disk-full", {"tikv1", "tikv2"})

    on_many_regions(steps)


@pytest.mark.parametrize(("slow_looks", "may_fail"), [(1, 1), (1_000_000, None)], ids=["once", "always"])
def test_a_wait_looks_again_after_a_slow_link(on_many_regions, monkeypatch, slow_looks, may_fail):
    readings, left = LinkProbe.collect_readings, iter(range(slow_looks))

    async def slowed(*arguments):
        found = await readings(*arguments)
        if next(left, None) is None:
            return found
        return [replace(one, answer=ObservedLinks(slow=("tikv1",))) if one.member == "tikv0" else one for one in found]

    async def steps(checker):
        monkeypatch.setattr(LinkProbe, "collect_readings", slowed)
        report = await checker.cluster.verify(wait_s=120)
        assert report.is_ready
        assert report.survivability.tikv.may_fail == may_fail

    on_many_regions(steps)


@pytest.mark.parametrize(
    ("probe", "leader", "fault"), [(LinkProbe, "tikv0", BETWEEN_FOLLOWERS), (SpaceProbe, "tikv1", ALMOST_FULL)]
)
def test_a_probe_that_is_left_out_is_caught(on_many_regions, monkeypatch, probe, leader, fault):
    async def nothing(*_):
        return []

    async def steps(checker):
        await checker.lead_at(leader)
        checker.write_s = 6.0
        monkeypatch.setattr(probe, "collect_readings", nothing)
        with pytest.raises(FalseVerdict):
            await checker.prove([fault], random.Random(0), victim=leader)

    on_many_regions(steps)
