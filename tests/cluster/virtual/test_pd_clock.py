"""Timestamps of the emulated PD after its clock was wrong, on virtual time."""

import asyncio

import pytest

from drillyard.clients.calls import CallFailed
from drillyard.runtimes.local.controls import call_control_endpoint
from drillyard.wire.controls import CLOCK
from tests.support.pd_steps import PDS, ask, coded, etcd, leader, log_of, metric, number_at, restart, timestamp

HOUR_MS = 3_600_000
SLOW = 'pd_tso_events{dc="global",group="0",type="system_time_slow"}'
GAP = 'pd_cluster_tso_gap_millionseconds{dc="global",group="group"}'


async def shift(cluster, name, **settings):
    return await call_control_endpoint(cluster.deployment.directory, cluster.member(name), CLOCK, settings or None)


def ahead_ms(cluster, stamp):
    return stamp[0] - cluster.clock.now() * 1000


def test_timestamps_stay_in_the_future_until_their_key_is_deleted(virtual_cluster):
    async def steps(cluster):
        first = await leader(cluster)
        state = await shift(cluster, first, offset_s=3600, ttl_s=5)
        assert state == {"offset_s": 3600, "wall_s": pytest.approx(cluster.clock.now() + 3600, abs=1)}
        await asyncio.sleep(6)
        assert (await shift(cluster, first))["offset_s"] == 0
        early = await timestamp(cluster, first)
        assert ahead_ms(cluster, early) == pytest.approx(HOUR_MS, abs=2000)
        await asyncio.sleep(5)
        late = await timestamp(cluster, first)
        assert late[0] == early[0]
        assert late[1] > early[1]
        for line in ("clock offset", "system time jumps backward"):
            assert line in log_of(cluster, first)
        assert await metric(cluster, first, "pd_monitor_time_jump_back_total") == 1
        assert await metric(cluster, first, SLOW) > 100
        assert await metric(cluster, first, GAP) < -0.99 * HOUR_MS

        key = f"/pd/{cluster.cluster_id}/timestamp"
        saved_ms = await number_at(cluster, "pd0", key) // 10**6
        second = next(name for name in PDS if name != first)
        await cluster.pd.transfer_leader(second)
        await asyncio.sleep(1)
        assert late[0] < (await timestamp(cluster, second))[0] == saved_ms
        assert "system time may be incorrect" in log_of(cluster, second)

        assert (await etcd(cluster, "pd0", "kv/deleterange", key=coded(key)))["deleted"] == "1"
        await asyncio.sleep(5)
        assert (await timestamp(cluster, second))[0] == saved_ms
        await restart(cluster, second)
        assert abs(ahead_ms(cluster, await timestamp(cluster, await leader(cluster)))) < 1000

    virtual_cluster(steps)


def test_timestamps_are_reset_only_forwards_and_bad_offsets_are_refused(virtual_cluster):
    async def steps(cluster):
        name = await leader(cluster)
        now_ms = (await timestamp(cluster, name))[0]

        async def reset(hours, **more):
            body = {"tso": str((now_ms + hours * HOUR_MS) << 18), **more}
            return (await ask(cluster, name, "/pd/api/v1/admin/reset-ts", body)).status

        forced = {"force-use-larger": True}
        assert [await reset(-1), await reset(48), await reset(48, **forced), await reset(1, **forced)] == [
            403,
            403,
            200,
            200,
        ]
        assert (await timestamp(cluster, name))[0] == now_ms + 48 * HOUR_MS
        for bad in ({"offset_s": 1}, {"offset_s": 1e12, "ttl_s": 1}, {"offset_s": 1, "ttl_s": 1, "not_after": 1}):
            with pytest.raises(CallFailed):
                await shift(cluster, name, **bad)

    virtual_cluster(steps)
