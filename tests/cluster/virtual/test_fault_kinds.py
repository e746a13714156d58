"""Tests that slow-acting faults take effect, and that the cluster is healthy again after they are undone."""

import asyncio
import statistics
from itertools import pairwise

import pytest

from drillyard.clients import calls
from drillyard.clients.region_requests import RequestNotApplied
from drillyard.faults import inject
from drillyard.faults.fault import Fault, FaultRefused
from drillyard.health.metric_scrapes import metric_values
from drillyard.inputs.topology_file import parse_topology
from drillyard.model.topology import Profile, Topology
from drillyard.operations.host_status import memory_limit_of
from drillyard.operations.rolling_restart import restart_all
from drillyard.operations.survey import direct
from drillyard.operations.up import verify
from tests.support.current_findings import current_findings
from tests.support.pd_steps import PDS, leader, log_of, timestamp


async def cause_of(cluster):
    return (await verify(cluster)).trouble.cause


async def is_ready(cluster):
    await asyncio.sleep(5)
    return (await verify(cluster, 120)).is_ready


def test_a_store_over_its_memory_limit_is_killed(virtual_cluster):
    async def read_forever(client):
        while True:
            await client.get(b"key")
            await asyncio.sleep(0.5)

    async def steps(cluster):
        async with cluster.raw_client(5) as client:
            for number in range(8):
                await client.put(b"key" + b"-" * number, bytes(256 << 10))
            reading = asyncio.create_task(read_forever(client))
            async with inject.temporary_fault(
                cluster, Fault("memory-limit", "tikv0", {"left_mb": 1}), force=True
            ) as added:
                assert added.has_effect
                assert memory_limit_of(cluster, "tikv0") == 65 << 20
                assert (await cause_of(cluster)).name == "out-of-memory"
            reading.cancel()
        assert await is_ready(cluster)

    virtual_cluster(steps, Topology.of(tikv=1))


def test_a_slow_start_ends_when_the_store_serves(virtual_cluster):
    async def steps(cluster):
        added = await inject.add(cluster, Fault("slow-start", "tikv1", {"region_ms": 20_000}))
        assert added.has_effect
        assert (await cause_of(cluster)).members == ("tikv1",)
        assert await is_ready(cluster)
        await asyncio.sleep(3)
        assert await inject.list_active_faults(cluster.scope) == ()
        assert "Recovering raft logs takes 20.0" in log_of(cluster, "tikv1")
        assert not list(cluster.member("tikv1").data_dir.glob(".io"))

    virtual_cluster(steps)


def test_timestamps_stay_ahead_after_the_clock_is_right(virtual_cluster):
    async def steps(cluster):
        with pytest.raises(FaultRefused, match="is a TiKV store"):
            await inject.add(cluster, Fault("clock-ahead", "tikv0"))
        name = await leader(cluster)
        async with inject.temporary_fault(cluster, Fault("clock-ahead", name, {"ahead_s": "2h"})):
            await asyncio.sleep(2)
        early = await timestamp(cluster, name)
        await asyncio.sleep(3)
        assert (await timestamp(cluster, name))[0] == early[0] > (cluster.clock.now() + 7000) * 1000

    virtual_cluster(steps)


@pytest.mark.parametrize("keeps", ["", "pd1"])
def test_wiped_pds_get_their_data_back(virtual_cluster, keeps):
    async def steps(cluster):
        fault = Fault("wipe-pd", "pd", {"keeps": keeps})
        with pytest.raises(FaultRefused, match="cause PD to lose quorum"):
            await inject.add(cluster, fault)
        async with inject.temporary_fault(cluster, fault, force=True) as added:
            assert added.has_effect
            await asyncio.sleep(10)
            assert (await cause_of(cluster)).name in ("pd-data-lost", "cluster-id-mismatch", "foreign-cluster")
        assert await is_ready(cluster)
        assert await leader(cluster) in PDS

    virtual_cluster(steps)


def test_wiped_pds_get_their_data_back_while_the_survivor_still_leads(virtual_cluster):
    async def steps(cluster):
        async with inject.temporary_fault(
            cluster, Fault("wipe-pd", "pd", {"keeps": await leader(cluster)}), force=True
        ):
            pass
        assert await is_ready(cluster)

    virtual_cluster(steps, Topology.of(profile=Profile.UPSTREAM))


@pytest.mark.parametrize("renews", [False, True])
def test_only_a_living_service_renews_its_safe_point(virtual_cluster, renews):
    async def expiry(cluster):
        listed = (await cluster.pd.request("GET", "/gc/safepoint"))["service_gc_safe_points"]
        return next((one["expired_at"] for one in listed if one["service_id"] == "feed"), None)

    async def steps(cluster):
        async with inject.temporary_fault(cluster, Fault("safe-point", "feed", {"behind_s": "1h", "renews": renews})):
            before = await expiry(cluster)
            await asyncio.sleep(5)
            assert (await expiry(cluster) > before) == renews
        assert await expiry(cluster) is None

    virtual_cluster(steps)


@pytest.mark.provokes("pd-quota-full")
def test_a_job_fills_etcd(virtual_cluster):
    async def steps(cluster):
        fault = Fault("job", "tool", {"into": "etcd", "value_bytes": "64KiB", "rate": 20})
        async with inject.temporary_fault(cluster, fault, force=True):
            await asyncio.sleep(10)
            assert (await cause_of(cluster)).name == "pd-quota-full"

    topology = Topology.of()
    for name in PDS:
        topology = topology.with_config(name, {"quota-backend-bytes": "2MiB"})
    virtual_cluster(steps, topology)


def test_warnings_distinguish_similar_faults(virtual_cluster):
    faults = {
        "locks-left": Fault("lock-left", "usertable:"),
        "long-transaction": Fault("batch", "usertable:", {"ttl_s": 20}),
        "wrong-data-dir": Fault("wrong-data-dir", "tikv0"),
        "data-lost": Fault("wipe", "tikv1"),
    }

    async def steps(cluster):
        for name, fault in faults.items():
            async with inject.temporary_fault(cluster, fault, force=True):
                await asyncio.sleep(16)
                assert [one.cause for one in await current_findings(cluster)] == [name]
            assert await is_ready(cluster)
            assert await current_findings(cluster) == ()

    virtual_cluster(steps)


def test_a_large_cluster_is_scanned_for_locks_only_in_suspect_regions(virtual_cluster, monkeypatch):
    monkeypatch.setattr(direct, "MAX_LOCK_SCAN_REGIONS", 0)

    async def steps(cluster):
        async with inject.temporary_fault(cluster, Fault("batch", "usertable:", {"ttl_s": 20}), force=True):
            await asyncio.sleep(16)
            source, regions = direct.DirectSource(cluster), [one["id"] for one in await cluster.pd.regions(16)]
            assert await source.transactions([]) == ()
            assert [one.is_renewed for one in await source.transactions(regions)] == [True]

    virtual_cluster(steps)


@pytest.mark.parametrize("fails_after_s", [0, 60], ids=["rejected", "timed out"])
def test_a_lock_scan_that_fails_is_reported(virtual_cluster, monkeypatch, fails_after_s):
    async def scan(*_):
        await asyncio.sleep(fails_after_s)
        raise RequestNotApplied(calls.STATUS, "the store rejected the scan")

    monkeypatch.setattr(direct, "sample_old_locks", scan)

    async def steps(cluster):
        assert [one.cause for one in await current_findings(cluster)] == ["diagnosis-incomplete"]

    virtual_cluster(steps)


def test_a_finished_rolling_restart_excuses_no_failure(virtual_cluster):
    async def steps(cluster):
        report = await restart_all(cluster)
        async with inject.temporary_fault(cluster, Fault("block-port", report.pd_leader), force=True):
            assert (await current_findings(cluster))[0].subjects == (report.pd_leader,)

    virtual_cluster(steps)


@pytest.mark.parametrize("api_version", [1, 2])
def test_locks_can_be_scanned_on_stores_with_ttl(virtual_cluster, api_version):
    async def steps(cluster):
        assert await direct.DirectSource(cluster).transactions([]) == ()

    storage = f"{{ api-version = {api_version}, enable-ttl = true }}"
    virtual_cluster(steps, parse_topology(f"pd = 1\ntikv = 3\ntikv-config.storage = {storage}"))


@pytest.mark.parametrize("delay_ms", [0, 100])
def test_a_disks_latency_varies_around_its_mean(virtual_cluster, delay_ms):
    async def totals(cluster):
        page = (await cluster.ask(cluster.member("tikv0"), "GET", "/metrics")).body.decode()
        return [metric_values(page, f"tikv_raftstore_append_log_duration_seconds_{of}")[0] for of in ("sum", "count")]

    async def steps(cluster):
        if delay_ms:
            await inject.add(cluster, Fault("slow-disk", "tikv0", {"delay_ms": delay_ms}), force=True)
        samples = [await totals(cluster)]
        async with cluster.raw_client(5) as client:
            for _ in range(12):
                for _ in range(15):
                    await asyncio.gather(client.put(b"key", b"value"), asyncio.sleep(0.4))
                samples.append(await totals(cluster))
        means_ms = [1000 * (new[0] - old[0]) / (new[1] - old[1]) for old, new in pairwise(samples)]
        assert min(means_ms) >= 0.7 * delay_ms
        assert max(means_ms) > 1.2 * min(means_ms)
        assert statistics.mean(means_ms) == pytest.approx(delay_ms + 1.5, rel=0.15)

    virtual_cluster(steps, Topology.of(pd=1, tikv=1))
