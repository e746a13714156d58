"""Workloads on each API version, with large values, missing records, and records written by go-ycsb."""

from __future__ import annotations

import asyncio
from dataclasses import replace
from functools import partial

import pytest

from drillyard import load
from drillyard.clients.tikv import RawClient
from drillyard.load import BadPlan, LoadPlan
from drillyard.load.distributions import fnv64
from drillyard.model.topology import Topology
from tests.support import attempts
from tests.support.client_cluster import started

ENTRY_BYTES = 512 << 10  # smaller than one batch of the initial data load
VERSIONS = {
    "1": {},
    "1-ttl": {"storage.enable-ttl": True},
    "2": {"storage.enable-ttl": True, "storage.api-version": 2},
}


@pytest.fixture(scope="module", params=VERSIONS)
def version(request):
    return request.param


@pytest.fixture(scope="module")
def endpoints(version, tmp_path_factory):
    pd, store = Topology.of(1, 1).members
    config = VERSIONS[version] | {"raftstore.raft-entry-max-size": f"{ENTRY_BYTES >> 10}KiB"}
    with started(tmp_path_factory.mktemp("home"), Topology((pd, replace(store, config=config)))) as cluster:
        yield cluster.pd_endpoints


@pytest.fixture
def run(endpoints, tmp_path):
    async def run(workload, **fields):
        plan = LoadPlan(workload, operations=20, threads=2, timeout_s=30, history=str(tmp_path / "h"), **fields)
        async with load.running(endpoints, plan) as running:
            return await running.end()

    return lambda *arguments, **fields: asyncio.run(run(*arguments, **fields))


def test_the_largest_values_are_written_read_and_scanned(run):
    shares = {"readproportion": "1", "updateproportion": "1", "scanproportion": "1", "maxscanlength": "4"}
    end = run("core", keys=5, value_bytes=ENTRY_BYTES - 200, properties=shares)
    assert (end.operations, end.failed, end.not_found, end.is_good) == (20, 0, 0, True)


def test_bank_workload_requires_transaction_support(run, version):
    if version == "1-ttl":
        with pytest.raises(BadPlan, match="does not support transactions"):
            run("bank")
        return
    end = run("bank", keys=30)
    assert (end.operations, end.not_found, end.is_good) == (20, 0, True)


@pytest.mark.parametrize("version", ["2"], indirect=True)
class TestOnOneVersion:
    def test_records_above_the_cluster_limits_are_rejected(self, run):
        with pytest.raises(BadPlan, match="raft-entry-max-size"):
            run("a", keys=5, value_bytes=ENTRY_BYTES + 1)
        with pytest.raises(BadPlan, match="max-key-size"):
            run("a", keys=5, properties={"zeropadding": "9000"})

    def test_reads_that_find_nothing_are_counted(self, run):
        shares = {"table": "empty", "readproportion": "1", "updateproportion": "0", "scanproportion": "1"}
        assert run("core", fill=False, properties=shares).not_found == 20
        assert run("bank", fill=False, properties={"table": "empty"}).not_found > 0

    def test_records_of_go_ycsb_are_found_among_other_keys(self, run, endpoints):
        async def fill():
            client = RawClient(endpoints)
            for key in (b"go:key_other", *(b"go:key%d" % fnv64(record, "big") for record in range(5))):
                await attempts.served(partial(client.put, key, b"theirs"))
            client.close()

        asyncio.run(fill())
        properties = {"table": "go", "keyprefix": "key", "scanproportion": "0.5"}
        end = run("c", keys=5, fill=False, properties=properties)
        assert (end.operations, end.not_found, end.is_good) == (20, 0, True)
