"""Test that a health observer reuses connectivity results only while the virtual network is unchanged."""

import asyncio

from drillyard.faults import inject
from drillyard.faults.fault import Fault
from drillyard.model.deployment import Operation
from drillyard.model.observation import Probe
from drillyard.runtimes.contract import MemberRoute
from drillyard.watch.observer import HealthObserver

CONNECTIVITY = {Probe.LINKS, Probe.PD_HEALTH}


async def reused_probes(observer):
    """Run a probe cycle, and return the probes whose results come from an earlier one."""
    await asyncio.sleep(1)
    seen = (await observer.observe(to_the_end=True)).observation
    assert {reading.probe for reading in seen.readings} >= CONNECTIVITY
    return {reading.probe for reading in seen.readings if reading.asked_at < seen.at}


async def fill_cache(observer):
    await reused_probes(observer)
    assert await reused_probes(observer) == CONNECTIVITY


def cut_from(observer, member):
    return observer.last.observation.reading(Probe.LINKS, member).answer.cut


def test_a_cut_link_and_its_repair_are_seen_in_the_next_cycle(virtual_cluster):
    async def steps(cluster):
        async with HealthObserver(cluster, patience_s=1) as observer:
            await fill_cache(observer)
            async with inject.temporary_fault(cluster, Fault("cut", "tikv1", {"peer": "tikv2"})):
                for _ in range(2):
                    assert not await reused_probes(observer)
                    assert cut_from(observer, "tikv1") == ("tikv2",)
            assert not await reused_probes(observer)
            assert cut_from(observer, "tikv1") == ()
            await fill_cache(observer)

    virtual_cluster(steps)


def test_links_are_probed_again_after_a_member_changes(virtual_cluster):
    async def steps(cluster):
        async with HealthObserver(cluster, patience_s=1) as observer:
            for operations in (
                [Operation.PAUSE, Operation.RESUME],
                [Operation.KILL],
                [Operation.START],
                [Operation.PAUSE],
            ):
                await fill_cache(observer)
                for operation in operations:
                    await cluster.runtime.operate_member(cluster.name, "tikv2", operation)
                await asyncio.sleep(5)
                assert not await reused_probes(observer), operations
            assert not await reused_probes(observer), "a member is still paused"

    virtual_cluster(steps)


def test_every_cycle_probes_the_links_on_the_route_of_a_real_network(virtual_cluster, monkeypatch):
    async def steps(cluster):
        monkeypatch.setattr(await cluster.connect(), "intact_network_version", MemberRoute().intact_network_version)
        async with HealthObserver(cluster, patience_s=1) as observer:
            for _ in range(3):
                assert not await reused_probes(observer)

    virtual_cluster(steps)
