"""`verify` never says "ready" or "tolerates" falsely. DRILLYARD_VERDICT_SEEDS=FIRST-LAST runs other seeds."""

from __future__ import annotations

import os
import random
from dataclasses import replace

import pytest

from drillyard.faults.fault import Fault
from drillyard.model.observation import LinksSeen
from drillyard.probes.links import LinkProbe
from drillyard.probes.space import SpaceProbe
from tests.support.verdict_proofs import PDS, FalseVerdict, many_regions, random_faults

pytestmark = pytest.mark.timeout(600)
provokes = pytest.mark.provokes
FIRST, LAST = map(int, os.environ.get("DRILLYARD_VERDICT_SEEDS", "1-1").split("-"))
LONG = [pytest.param(seed, marks=pytest.mark.long) for seed in range(LAST + 1, LAST + 10)]
ROUNDS = 5
KINDS = ("cut", "cut", "cut", "low-space", "latency", "pause", "kill")
BETWEEN_FOLLOWERS = Fault("cut", "tikv1", {"peer": "tikv2"})
ALMOST_FULL = Fault("low-space", "tikv1", {"left_mb": 48})


@pytest.fixture
def cluster(tmp_path):
    with many_regions(tmp_path / "home") as made:
        yield made


def cause_in(report):
    return report.trouble.cause.name, set(report.trouble.cause.members)


def critical(margin):
    return {loss.member for loss in margin.critical}


@pytest.mark.parametrize("seed", [*range(FIRST, LAST + 1), *LONG])
def test_verdicts_hold_after_random_faults(tmp_path, seed):
    chance = random.Random(seed)
    with many_regions(tmp_path / "home", stores=3 if seed % 2 else 5) as cluster:
        for _ in range(ROUNDS):
            cluster.lead_at(*chance.sample(cluster.stores, chance.randint(1, 3)))
            cluster.prove(random_faults(chance, cluster.stores, KINDS), random.Random(chance.random()))


@provokes("link-cut")
def test_links_that_carry_nothing_until_a_leader_fails(cluster):
    cluster.lead_at("tikv0")
    report = cluster.prove([BETWEEN_FOLLOWERS], random.Random(0))
    assert cause_in(report) == ("link-cut", {"tikv1", "tikv2"})
    assert critical(report.survivability.tikv) == {"tikv0"}

    leader = cluster.pd_leader()
    one, other = (name for name in PDS if name != leader)
    report = cluster.prove([Fault("cut", one, {"peer": other})], random.Random(0))
    assert cause_in(report) == ("link-cut", {one, other})
    assert critical(report.survivability.pd) == {leader}


def test_a_full_store_as_leader_and_as_follower(cluster):
    cluster.lead_at("tikv0", "tikv1")
    for left_mb in (16, 48):
        report = cluster.prove([Fault("low-space", "tikv1", {"left_mb": left_mb})], random.Random(0))
        assert cause_in(report) == ("disk-full", {"tikv1"})
    cluster.lead_at("tikv0")
    report = cluster.prove([ALMOST_FULL], random.Random(0))
    assert report.is_ready
    assert critical(report.survivability.tikv) == {"tikv0", "tikv2"}
    report = cluster.prove([Fault("low-space", name, {"left_mb": 1}) for name in ("tikv1", "tikv2")], random.Random(0))
    assert cause_in(report) == ("disk-full", {"tikv1", "tikv2"})


@pytest.mark.parametrize(("slow_looks", "may_fail"), [(1, 1), (1_000_000, None)], ids=["once", "always"])
def test_a_wait_looks_again_after_a_slow_link(cluster, monkeypatch, slow_looks, may_fail):
    readings, left = LinkProbe.readings, iter(range(slow_looks))

    async def slowed(*arguments):
        found = await readings(*arguments)
        if next(left, None) is None:
            return found
        return [replace(one, answer=LinksSeen(slow=("tikv1",))) if one.member == "tikv0" else one for one in found]

    monkeypatch.setattr(LinkProbe, "readings", slowed)
    report = cluster.cluster.verify(wait_s=120)
    assert report.is_ready
    assert report.survivability.tikv.may_fail == may_fail


@pytest.mark.parametrize(
    ("probe", "leader", "fault"), [(LinkProbe, "tikv0", BETWEEN_FOLLOWERS), (SpaceProbe, "tikv1", ALMOST_FULL)]
)
def test_a_probe_that_is_left_out_is_caught(cluster, monkeypatch, probe, leader, fault):
    async def nothing(*_):
        return []

    cluster.lead_at(leader)
    cluster.write_s = 6.0
    monkeypatch.setattr(probe, "readings", nothing)
    with pytest.raises(FalseVerdict):
        cluster.prove([fault], random.Random(0), victim=leader)
