"""Tests that `verify` gives correct verdicts on real servers with many regions."""

from __future__ import annotations

import random

import pytest
from real_pd import executable

import drillyard
from drillyard.api import NotReady
from drillyard.inputs.topology_file import parse_topology
from tests.support.verdict_proofs import many_regions, random_faults

pytestmark = pytest.mark.timeout(900)


@pytest.fixture
def binaries(real_tikv):
    return {"pd_binary": str(executable("pd-server-81")), "tikv_binary": str(real_tikv)}


def test_verdicts_hold_on_real_stores(tmp_path, binaries):
    chance = random.Random(1)
    with many_regions(tmp_path / "home", **binaries) as cluster:
        cluster.lead_at(*cluster.stores)
        assert cluster.prove([], chance, victim="tikv1").is_ready
        for _ in range(3):
            cluster.prove(random_faults(chance, cluster.stores, ("kill", "pause")), chance)


def test_a_real_store_within_its_reserve_is_full(tmp_path, binaries):
    """Such a store still accepts RawKV writes, so the write probe alone would not detect the problem."""
    topology = parse_topology("""
        pd = 1
        tikv = 1
        tikv-config = { raftstore.capacity = "3GiB", storage.reserve-space = "3GiB" }
    """)
    with (
        pytest.raises(NotReady) as raised,
        drillyard.cluster_sync(home=tmp_path, topology=topology, timeout_s=40, **binaries),
    ):
        pass
    assert raised.value.report.trouble.cause.name == "disk-full"


def test_regions_of_api_version_2_take_the_probe_write(tmp_path, binaries):
    topology = parse_topology("pd = 1\ntikv = 3\ntikv-config.storage = { api-version = 2, enable-ttl = true }")
    with drillyard.cluster_sync(home=tmp_path, topology=topology, timeout_s=120, **binaries) as cluster:
        assert cluster.report.survivability.tikv.may_fail == 1
