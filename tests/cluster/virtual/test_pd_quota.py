"""etcd's quota in the emulated PD, on virtual time."""

import asyncio

import pytest

from drillyard.clients.calls import CallFailed
from drillyard.health.report import ReportOutcome
from drillyard.model.topology import Topology
from drillyard.operations.up import verify
from tests.support.pd_steps import PDS, ask, coded, etcd, leader, log_of, metric, restart, timestamp

NO_SPACE = "etcdserver: mvcc: database space exceeded"
SIZE, IN_USE = "etcd_mvcc_db_total_size_in_bytes", "etcd_mvcc_db_total_size_in_use_in_bytes"
MIB = 1 << 20


def with_quota(size):
    topology = Topology.of()
    for name in PDS:
        topology = topology.with_config(name, {"quota-backend-bytes": size})
    return topology


async def fill(cluster, name):
    for _ in range(50):
        if error := (await etcd(cluster, name, "kv/put", key=coded("/tool"), value=coded("x" * 100_000))).get("error"):
            return error
    return None


async def compact(cluster, name):
    deleted = await etcd(cluster, name, "kv/deleterange", key=coded("/tool"))
    assert "error" not in await etcd(cluster, name, "kv/compaction", revision=deleted["header"]["revision"])
    await asyncio.sleep(1)


async def disarm(cluster, name):
    for alarm in (await etcd(cluster, name, "maintenance/alarm"))["alarms"]:
        assert await etcd(cluster, name, "maintenance/alarm", action="DEACTIVATE", **alarm) == {"alarms": [alarm]}


def test_a_full_database_takes_the_leader_away_until_it_is_repaired(virtual_cluster):
    async def steps(cluster):
        first = await leader(cluster)
        before = await timestamp(cluster, first)
        assert await metric(cluster, "pd1", "etcd_server_quota_backend_bytes") == 2 * MIB
        assert await fill(cluster, "pd1") == NO_SPACE
        await asyncio.sleep(4)
        assert [await leader(cluster, name) for name in PDS] == [None] * 3
        with pytest.raises(CallFailed):
            await timestamp(cluster, first)
        for line in ("alarm raised", "save timestamp failed", "campaign PD leader meets error due to etcd error"):
            assert line in log_of(cluster, first)

        await restart(cluster, *PDS)
        for name in PDS:
            assert await leader(cluster, name) is None
            assert (await ask(cluster, name, "/health")).status == 503
            assert "alarm:NOSPACE" in (await etcd(cluster, name, "maintenance/status"))["errors"][0]
            assert (await etcd(cluster, name, "kv/put", key=coded("small")))["error"] == NO_SPACE
            assert (await etcd(cluster, name, "kv/range", key=coded("/tool")))["count"] == "1"

        await compact(cluster, "pd2")
        await etcd(cluster, "pd0", "maintenance/defragment")
        await restart(cluster, *PDS)
        assert await metric(cluster, "pd0", SIZE) < MIB / 8
        assert await metric(cluster, "pd1", IN_USE) < MIB / 8 < 1.8 * MIB < await metric(cluster, "pd1", SIZE)
        for name in PDS:
            await etcd(cluster, name, "maintenance/defragment")
        assert await leader(cluster) is None
        await disarm(cluster, "pd2")
        await asyncio.sleep(1)
        assert await timestamp(cluster, await leader(cluster)) > before
        assert (await verify(cluster, 60)).ending is ReportOutcome.OK

    virtual_cluster(steps, with_quota("2MiB"))


def test_the_alarm_comes_back_while_the_database_is_over_its_quota(virtual_cluster):
    async def steps(cluster):
        assert await fill(cluster, "pd0") is None
        for name in PDS:
            await cluster.runtime.resizer(cluster.name).configure(name, {"quota-backend-bytes": "1MiB"})
        await restart(cluster, *PDS)
        await compact(cluster, "pd0")
        await disarm(cluster, "pd0")
        await asyncio.sleep(4)
        assert await leader(cluster) is None
        assert (await etcd(cluster, "pd0", "maintenance/alarm"))["alarms"]

    virtual_cluster(steps)


def test_leases_end_during_an_alarm(virtual_cluster):
    async def steps(cluster):
        lease = await etcd(cluster, "pd0", "lease/grant", TTL=20)
        await etcd(cluster, "pd0", "kv/put", key=coded("held"), lease=lease["ID"])
        await etcd(cluster, "pd0", "maintenance/alarm", action="ACTIVATE", memberID=7, alarm="NOSPACE")
        await asyncio.sleep(10)
        assert await leader(cluster) is None
        assert 5 < int((await etcd(cluster, "pd1", "lease/timetolive", ID=lease["ID"]))["TTL"]) <= 10
        await asyncio.sleep(12)
        assert "kvs" not in await etcd(cluster, "pd1", "kv/range", key=coded("held"))

    virtual_cluster(steps)
