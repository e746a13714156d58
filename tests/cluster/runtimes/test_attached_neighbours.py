"""An attached cluster's other users are recognised, and their data and safe points are respected."""

import asyncio
from contextlib import closing

import pytest

from drillyard.actions import garbage
from drillyard.api import Yard
from drillyard.clients import calls, etcd
from drillyard.clients.garbage_collection import advance_gc_safe_point
from drillyard.clients.single_key_txn import SingleKeyTxnClient
from drillyard.errors import DrillyardError, NotAllowed, NotServed
from drillyard.load import LoadPlan
from drillyard.model.topology import Topology
from drillyard.runtimes.attached import runtime, txn_data
from tests.support.waiting import until_async


@pytest.fixture
def owner(own_cluster, monkeypatch):
    monkeypatch.setattr(runtime, "CACHE_TTL_S", 0.0)
    monkeypatch.setattr(runtime, "POLL_S", 0.1)
    monkeypatch.setattr(txn_data, "RECHECK_S", 0.0)
    return own_cluster(Topology.of(1, 1))


def test_raw_writes_stop_when_transactional_data_appears(owner, tmp_path):
    async def scenario():
        yard = Yard(tmp_path / "attached")
        assert (await yard.attach("prod", owner.pd_endpoints, allow_writes=True)).used_by == ()
        prod = yard.cluster("prod")
        async with prod.load(LoadPlan(keys=5, rate=5, duration_s=60)) as load:
            await load.ready()
            with closing(SingleKeyTxnClient(owner.pd_endpoints, timeout_s=10, dial=calls.dial_directly)) as client:
                assert (await client.put(b"row", b"1")).is_ok
                assert (await client.get(b"row")).value == b"1"
            with pytest.raises(NotAllowed, match="holds transactional data"):
                await load.end()
        assert (await yard.attach("prod", allow_writes=True)).used_by == ("transactional clients",)
        with pytest.raises(NotAllowed, match="holds transactional data"):
            await prod.put(b"test", b"1")

    asyncio.run(scenario())
    owner.cluster.kill("tikv0")
    with pytest.raises(NotServed, match="may hold transactional data"):
        asyncio.run(Yard(tmp_path / "attached").cluster("prod").put(b"test", b"1"))


def test_gc_respects_other_collectors_and_services_are_listed(owner, tmp_path, monkeypatch):
    async def scenario():
        yard = Yard(tmp_path / "attached")
        await yard.attach("prod", owner.pd_endpoints, allow_actions=True)
        prod = yard.cluster("prod")
        async with prod._access() as access, access.txn_client() as client:

            async def saved():
                body = {"key": etcd.encode_base64(etcd.SAVED_SAFE_POINT_KEY)}
                return etcd.decimal_values(await access.request_etcd("kv/range", body))

            await advance_gc_safe_point(client, 77)
            with pytest.raises(DrillyardError, match="take_over=77"):
                await prod.act("run-gc")
            assert await saved() == []

            monkeypatch.setattr(garbage, "CLIENT_CACHE_S", 5.0)
            running = asyncio.create_task(prod.act("run-gc", take_over="77"))
            await until_async(saved, "the safe point to be announced")
            assert (await access.pd.request("GET", "/gc/safepoint"))["gc_safe_point"] == 77
            assert [(await running)["safe_point"]] == await saved()

            monkeypatch.setattr(garbage, "CLIENT_CACHE_S", 0.0)
            await prod.act("run-gc")  # its own safe point is neither TiDB nor another collector

            for key in ("/tidb/br-stream/info/pitr", "/tidb/cdc/default/__cdc_meta__/owner/1"):
                await access.request_etcd("kv/put", {"key": etcd.encode_base64(key)})
        assert (await yard.attach("prod")).used_by == ("TiDB", "log backup", "TiCDC")

    asyncio.run(scenario())
