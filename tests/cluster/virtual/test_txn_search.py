"""Transactional data is found in any region. The limits are lowered, so that a few regions make a large cluster."""

import asyncio
from collections import Counter

import pytest

from drillyard.clients import txn_search
from drillyard.drills.trial.setup import _split_at
from drillyard.emulator.host.metrics import Registry
from drillyard.errors import NotAllowed, NotServed
from drillyard.model.topology import Topology
from drillyard.operations.keys import put
from drillyard.runtimes.attached import txn_data
from drillyard.runtimes.contract import AttachRequest

REGIONS, BATCH = 12, 2
GAUGES = b"""tikv_engine_estimate_num_keys{cf="write",db="kv"} %d
tikv_engine_num_files_at_level{cf="write",db="kv",level="6"} %d
"""


@pytest.fixture(autouse=True)
def requests(monkeypatch):
    monkeypatch.setattr(txn_search, "REGIONS_PER_STEP", BATCH)
    monkeypatch.setattr(txn_data, "FIRST_CHECK_REGIONS", 2 * BATCH)
    counts, scan = Counter(), txn_search.TxnSearchClient.has_commit_record
    monkeypatch.setattr(
        txn_search.TxnSearchClient, "has_commit_record", lambda *call: counts.update(["scan"]) or scan(*call)
    )
    return counts


@pytest.fixture
def gauges(monkeypatch):
    """Metrics that real stores export and emulated stores lack."""
    added, render = bytearray(), Registry.render
    monkeypatch.setattr(Registry, "render", lambda registry: render(registry) + added)
    return added


@pytest.fixture
def run(virtual_cluster):
    def run(steps, *, may_write=True):
        async def attached(owner):
            await _split_at(owner, [b"part%02d" % number for number in range(1, REGIONS)])
            await asyncio.sleep(10)
            await owner.runtime.attach(AttachRequest("prod", owner.deployment.pd_endpoints, may_write=may_write))
            async with owner.scope.open_cluster("prod") as prod:
                await prod.refresh()
                await steps(owner, prod)

        virtual_cluster(attached, Topology.of(1, 1))

    return run


async def commit_in_last_region(owner):
    async with owner.txn_client(30) as client:
        transaction = await client.begin()
        transaction.put(b"row", b"1")
        await transaction.commit()


async def recheck(prod):
    await asyncio.sleep(txn_data.RECHECK_S + 1)
    return (await prod.refresh()).has_txn_data


@pytest.mark.parametrize("page", [b"", GAUGES % (5, 0), GAUGES % (0, 1)], ids=["no gauges", "keys", "files"])
def test_every_region_is_scanned_unless_the_metrics_rule_out_commit_records(run, gauges, requests, page):
    async def steps(owner, prod):
        assert not prod.deployment.may_probe_writes
        await put(prod, b"a", b"1")
        await commit_in_last_region(owner)
        with pytest.raises(NotAllowed, match="holds transactional data"):
            await put(prod, b"a", b"2")
        for _ in range(REGIONS // BATCH):
            requests.clear()
            assert await recheck(prod) is not False
            assert requests["scan"] <= BATCH
        assert prod.deployment.has_txn_data

    gauges[:] = page
    run(steps)


def test_a_raw_cluster_is_cleared_by_its_metrics_until_they_change(run, gauges, requests):
    async def steps(owner, prod):
        assert prod.deployment.may_probe_writes
        await put(prod, b"a", b"1")
        assert requests["scan"] == BATCH
        gauges[:] = GAUGES % (1, 0)
        assert [await recheck(prod), await recheck(prod)] == [False, True]

    gauges[:] = GAUGES % (0, 0)
    run(steps)


def test_a_region_that_pd_does_not_list_blocks_raw_writes(run, monkeypatch):
    list_regions = txn_search.TxnSearchClient.list_regions

    async def with_hole(client, start):
        return [one for one in await list_regions(client, start) if not one.region.start_key.startswith(b"part08")]

    async def steps(owner, prod):
        with pytest.raises(NotServed, match="may hold transactional data"):
            await put(prod, b"a", b"1")

    monkeypatch.setattr(txn_search.TxnSearchClient, "list_regions", with_hole)
    run(steps)


def test_a_read_only_attachment_is_not_searched(run, requests):
    run(lambda owner, prod: recheck(prod), may_write=False)
    assert not requests
