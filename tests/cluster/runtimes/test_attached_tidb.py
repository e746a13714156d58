"""Raw writes and garbage collection are blocked on an attached cluster that TiDB uses."""

import asyncio
import json
import urllib.request
from contextlib import aclosing
from dataclasses import replace

import pytest

from drillyard.access import ClusterAccess
from drillyard.actions import garbage
from drillyard.api import Yard
from drillyard.clients import etcd
from drillyard.clients.calls import CallFailed
from drillyard.clients.single_key_txn import SingleKeyTxnClient
from drillyard.errors import DrillyardError, NotAllowed, NotServed
from drillyard.load import LoadPlan
from drillyard.model.deployment import TidbPresence
from drillyard.model.topology import Topology
from drillyard.runtimes.attached import runtime, tidb
from drillyard.watch import outages
from tests.support.client_cluster import started
from tests.support.sent_requests import Recorder, changes_in
from tests.support.shell import Shell
from tests.support.waiting import until_async

GC_KEY = etcd.encode_base64("/tidb/store/gcworker/saved_safe_point")  # this key persists while TiDB is stopped


def call_pd(cluster, path, body=None):
    data = body and json.dumps(body).encode()
    with urllib.request.urlopen(f"http://{cluster.pd_endpoints[0]}{path}", data, timeout=30) as answer:
        return json.load(answer)


def install_tidb(cluster):
    call_pd(cluster, "/v3/kv/put", {"key": GC_KEY, "value": etcd.encode_base64("1")})


@pytest.fixture(scope="module")
def small_cluster(tmp_path_factory):
    with started(tmp_path_factory.mktemp("home"), Topology.of(1, 1)) as cluster:
        yield cluster


@pytest.fixture
def owner(small_cluster, monkeypatch):
    """The owner's view of the cluster, with TiDB's key removed and shorter polling intervals for attached clusters."""
    monkeypatch.setattr(runtime, "CACHE_TTL_S", 0.0)
    monkeypatch.setattr(runtime, "POLL_S", 0.1)
    monkeypatch.setattr(garbage, "CLIENT_CACHE_S", 0.0)
    call_pd(small_cluster, "/v3/kv/deleterange", {"key": GC_KEY})
    return small_cluster


async def attached(owner, home):
    yard = Yard(home / "attached")
    await yard.attach("prod", owner.pd_endpoints, allow_writes=True, allow_actions=True)
    return yard.cluster("prod")


def writes_of_verify(home, recording="sent"):
    shell, recorder = Shell(home / "attached"), Recorder(home / recording)
    shell.env |= recorder.environment
    report = shell("verify", "--wait", "--json", "--name", "prod").document["report"]
    assert (report["is_ready"], report["were_writes_tried"]) == (True, True)
    ports = {int(one.split(":")[1]) for row in report["members"] for one in row["addresses"].values()}
    return [one for one in changes_in(recorder.take(ports)) if one != "batch get"]


def test_commands_refuse_and_send_no_change(owner, tmp_path):
    install_tidb(owner)
    shell, recorder = Shell(tmp_path / "attached"), Recorder(tmp_path / "sent")
    shell.env |= recorder.environment
    assert "belongs to TiDB" in shell("attach", "prod", "--pd", owner.pd_endpoints[0]).out
    assert "--allow-writes" not in shell("put", "test", "1", "--name", "prod").err
    assert shell("attach", "prod", "--allow-writes", "--allow-actions").code == 0
    for words in (("put", "test", "1"), ("load", "--duration", "1"), ("act", "run-gc", "keep_s=0", "--yes")):
        ran = shell(*words, "--name", "prod")
        assert (ran.code, "belongs to TiDB" in ran.out + ran.err) == (2, True), ran
    ports = {int(one.split(":")[1]) for row in owner.cluster.status().members for one in row.addresses.values()}
    requests = recorder.take(ports)
    assert "POST /v3/kv/range" in requests
    assert changes_in(requests) == []


def test_detecting_tidb_stops_a_running_raw_load(owner, tmp_path):
    async def scenario():
        prod = await attached(owner, tmp_path)
        async with prod.load(LoadPlan(keys=5, rate=5, duration_s=60)) as load:
            await load.ready()
            install_tidb(owner)
            with pytest.raises(NotAllowed, match="belongs to TiDB"):
                await load.end()

    asyncio.run(scenario())


def test_detecting_tidb_stops_raw_write_probes(owner, tmp_path, monkeypatch):
    monkeypatch.setattr(outages, "SETTLE_S", 0.1)
    transactions = []

    async def record(client, mutation):  # keeps transactional data out of the shared cluster
        transactions.append(mutation)

    monkeypatch.setattr(SingleKeyTxnClient, "_write", record)

    async def scenario():
        prod = await attached(owner, tmp_path)
        async with aclosing(prod.watch()) as changes, prod._access() as access:

            async def next_probe_writes():
                return getattr(await anext(changes), "were_writes_tried", None)

            await access.refresh()
            async with outages.watch_outages(access) as watch:
                await until_async(next_probe_writes, "the watcher to send a write probe")
                await until_async(lambda: watch._clients, "an outage client to start")
                install_tidb(owner)
                await until_async(lambda: not watch._clients, "the outage clients to stop")
                async with asyncio.timeout(30):
                    while not transactions:
                        await anext(changes)

    asyncio.run(scenario())


def test_nothing_is_written_or_collected_while_etcd_does_not_answer(owner, tmp_path, monkeypatch):
    async def unknown(*_):
        return TidbPresence.UNKNOWN

    async def scenario():
        prod = await attached(owner, tmp_path)
        with monkeypatch.context() as patch:
            patch.setattr(tidb, "detect", unknown)
            with pytest.raises(NotServed, match="may belong to TiDB"):
                await prod.put(b"unknown", b"1")
            with pytest.raises(DrillyardError, match="may belong to TiDB"):
                await prod.act("run-gc", keep_s=0)
            report = await prod.verify(30)
            assert (report.is_ready, report.were_writes_tried) == (True, False)
        assert call_pd(owner, "/pd/api/v1/gc/safepoint")["gc_safe_point"] == 0
        assert (await prod.act("run-gc", keep_s=0))["safe_point"] > 0

    asyncio.run(scenario())


def test_api_version_2_allows_raw_keys_but_no_range_deletion_or_gc(own_cluster, tmp_path, monkeypatch):
    pd, store = Topology.of(1, 1).members
    owner = own_cluster(Topology((pd, replace(store, config={"storage.enable-ttl": True, "storage.api-version": 2}))))
    install_tidb(owner)

    async def no_answer(*_):
        raise CallFailed("timeout", "no answer")

    async def scenario():
        prod = await attached(owner, tmp_path)
        await prod.put(b"test", b"1")
        assert await prod.get(b"test") == b"1"
        with pytest.raises(DrillyardError, match="belongs to TiDB"):
            await prod.act("run-gc")
        monkeypatch.setattr(ClusterAccess, "ask", no_answer)
        with pytest.raises(NotAllowed, match="no store reported its version"):
            await prod.put(b"test", b"2")

    asyncio.run(scenario())
    assert writes_of_verify(tmp_path) == ["batch prewrite"]


def test_api_version_1_is_probed_with_a_transaction(owner, tmp_path):
    """This leaves transactional data in the shared cluster, so it comes last."""
    install_tidb(owner)
    asyncio.run(attached(owner, tmp_path))
    assert writes_of_verify(tmp_path) == ["batch prewrite"]
    call_pd(owner, "/v3/kv/deleterange", {"key": GC_KEY})
    assert writes_of_verify(tmp_path, "without-tidb") == ["batch prewrite"]
