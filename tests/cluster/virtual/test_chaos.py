"""Chaos on the shipped servers, on virtual time: one fault at a time, no lost quorum, and a repeatable series."""

import asyncio
from itertools import pairwise

import pytest

from drillyard.errors import Misuse
from drillyard.faults.fault import Fault
from drillyard.faults.inject import add, heal, heal_all, list_active_faults
from drillyard.faults.series import CHAOS_KINDS, ChaosPlan, fault_series
from drillyard.model.deployment import Operation
from drillyard.model.topology import Topology
from drillyard.operations import operate
from drillyard.operations.chaos import run_chaos
from tests.support.waiting import until_async


async def members_out(cluster):
    return [member.name for member in (await cluster.refresh()).members if member.paused or not member.running]


@pytest.mark.parametrize(("seed", "kinds", "interval_s"), [(1, (), 8.0), (2, ("kill",), 1.0), (3, CHAOS_KINDS, 4.0)])
def test_faults_come_one_at_a_time_and_writes_succeed_during_each(virtual_cluster, seed, kinds, interval_s):
    async def steps(cluster):
        written = 0
        async with cluster.raw_client(10.0) as client:
            async with run_chaos(cluster, ChaosPlan(seed, kinds, interval_s)) as log:

                async def write_and_check():
                    nonlocal written
                    assert len(await members_out(cluster)) <= 1
                    assert len(await list_active_faults(cluster.scope, cluster.name)) <= 1
                    await until_async(lambda: put(client, written), "a write")
                    written += 1
                    return len(log.faults) > 7

                await until_async(write_and_check, lambda: str(log), timeout_s=200, interval_s=0.2)
            assert await members_out(cluster) == []
            assert await list_active_faults(cluster.scope, cluster.name) == ()
            for number in range(written):
                assert (await client.get(b"%d" % number)).value == b"x"
        planned = fault_series(ChaosPlan(seed, log.kinds, interval_s), log.members)
        for done, (_, fault) in zip(log.faults, planned, strict=False):
            assert (done.kind, done.member) == (fault.kind, fault.target)
        assert all(earlier.ended_at <= later.started_at for earlier, later in pairwise(log.faults))
        assert {fault.member for fault in log.faults} == {member.name for member in cluster.deployment.members}

    virtual_cluster(steps, seed=seed)


async def put(client, number):
    return (await client.put(b"%d" % number, b"x")).is_ok


@pytest.mark.parametrize("obstacle", ["stopped member", "fault"])
def test_chaos_waits_for_a_failure_that_it_did_not_cause(virtual_cluster, obstacle):
    async def steps(cluster):
        async with run_chaos(cluster, ChaosPlan(1, interval_s=30.0)) as log:
            if obstacle == "fault":
                other = await add(cluster, Fault("cut", "tikv1", {"peer": "tikv2"}))
            else:
                await operate.operate(cluster, Operation.KILL, "tikv1")
            await asyncio.sleep(20)
            assert log.faults == []
            assert "tikv1" in log.problem
            await (
                heal(cluster, other.id) if obstacle == "fault" else operate.operate(cluster, Operation.START, "tikv1")
            )
            await until_async(lambda: log.faults)
            assert log.problem == ""

    virtual_cluster(steps)


@pytest.mark.parametrize(("pd", "tikv", "spared"), [(1, 3, "pd"), (3, 2, "tikv")])
def test_a_role_without_a_spare_member_is_left_alone(virtual_cluster, pd, tikv, spared):
    async def steps(cluster):
        async with run_chaos(cluster, ChaosPlan(1, interval_s=2.0)) as log:
            await until_async(lambda: len(log.faults) > 3, lambda: str(log), timeout_s=100)
        assert len(log.members) == 3
        assert not any(name.startswith(spared) for name in [*log.members, *(fault.member for fault in log.faults)])

    virtual_cluster(steps, Topology.of(pd, tikv))


def test_the_series_goes_on_after_a_fault_was_healed_early(virtual_cluster):
    """`reset` heals all faults, also one whose effect is still being measured."""

    async def steps(cluster):
        async with run_chaos(cluster, ChaosPlan(1, ("cut",), 4.0)) as log:
            await until_async(lambda: list_active_faults(cluster.scope, cluster.name))
            await heal_all(cluster)
            await until_async(lambda: len(log.faults) == 2 and log.faults[1].effect, lambda: str(log))
        assert not log.faults[0].effect
        assert log.faults[0].member != log.faults[1].member

    virtual_cluster(steps)


def test_a_failed_test_is_told_how_to_repeat_the_series(virtual_cluster):
    async def fail_under_chaos(cluster):
        async with run_chaos(cluster, ChaosPlan(1, ("pause",), 4.0)) as log:
            await until_async(lambda: log.faults)
            raise KeyError

    async def steps(cluster):
        with pytest.raises(KeyError, match=r"chaos\(seed=1, kinds='pause', interval_s=4\) had injected pause \w+"):
            await fail_under_chaos(cluster)

    virtual_cluster(steps)


def test_a_cluster_without_redundancy_is_refused(virtual_cluster):
    async def steps(cluster):
        with pytest.raises(Misuse, match="would break a quorum"):
            async with run_chaos(cluster, ChaosPlan(1)):
                pytest.fail("the block must not run")

    virtual_cluster(steps, Topology.of(1, 1))
