"""Detecting TiDB from etcd's answers, without servers."""

import asyncio
import json
from contextlib import asynccontextmanager
from types import SimpleNamespace

import pytest

from drillyard.clients import calls, etcd
from drillyard.clients.http import HttpClient, HttpClientResponse
from drillyard.model.deployment import TidbPresence
from drillyard.model.topology import Role
from drillyard.runtimes.attached import queries, tidb
from drillyard.runtimes.attached.discovery import MemberListing
from drillyard.runtimes.attached.plans import KnownMember
from drillyard.runtimes.kubernetes import adopted, plans

ABSENT, PRESENT, UNKNOWN = TidbPresence.ABSENT, TidbPresence.PRESENT, TidbPresence.UNKNOWN


def serve_keys(monkeypatch, *keys):
    async def send(client, method, path, body, timeout_s):
        assert (method, path) == ("POST", "/v3/kv/range")
        start, end = (etcd.decode_base64(body.get(bound, "")).decode() for bound in ("key", "range_end"))
        found = [{"key": etcd.encode_base64(key)} for key in keys if start <= key < end]
        return HttpClientResponse(200, json.dumps({"header": {}} | ({"kvs": found} if found else {})).encode())

    monkeypatch.setattr(HttpClient, "send", send)


@pytest.mark.parametrize(
    ("key", "expected"),
    [
        ("/topology/tidb/10.0.0.1:4000/info", PRESENT),
        ("/tidb/store/gcworker/saved_safe_point", PRESENT),  # TiDB is stopped
        ("/tidb/ddl/global_schema_version", PRESENT),  # TiDB is stopped, and never collected garbage
        ("/keyspaces/tidb/7/tidb/store/gcworker/saved_safe_point", PRESENT),
        ("/topology/prometheus", ABSENT),
        ("/tidbits/key", ABSENT),
    ],
)
def test_tidb_is_detected_by_its_keys(monkeypatch, key, expected):
    serve_keys(monkeypatch, "/pd/cluster_id", key)
    assert asyncio.run(tidb.detect("pd:2379")) is expected


@pytest.mark.parametrize(
    "answer",
    [
        None,
        HttpClientResponse(404, b"not found"),
        HttpClientResponse(503, b'{"error": "no leader"}'),
        HttpClientResponse(200, b"{}"),
    ],
)
def test_a_missing_or_unusable_answer_is_unknown(monkeypatch, answer):
    async def send(*_, timeout_s):
        if answer is None:
            raise calls.timeout_error("pd:2379", timeout_s)
        return answer

    monkeypatch.setattr(HttpClient, "send", send)
    assert asyncio.run(tidb.detect("pd:2379")) is UNKNOWN


@pytest.mark.parametrize(
    ("first", "second", "seconds", "expected"),
    [
        (None, None, 1, UNKNOWN),
        (ABSENT, None, 10, ABSENT),  # a PD election
        (ABSENT, None, 61, UNKNOWN),
        (ABSENT, UNKNOWN, 1, UNKNOWN),
        (ABSENT, PRESENT, 1, PRESENT),
        (PRESENT, UNKNOWN, 600, PRESENT),
        (PRESENT, ABSENT, 1, ABSENT),
    ],
)
def test_successive_detections(first, second, seconds, expected):
    tracker = tidb.TidbTracker()
    tracker.update(first, 0)
    assert tracker.update(second, seconds) is expected


def test_tidb_is_detected_on_an_adopted_kubernetes_cluster(monkeypatch, tmp_path):
    pd = KnownMember("pd0", Role.PD, "real", {"client": "pd0:2379"})
    store = KnownMember("tikv-1", Role.TIKV, "real", {"client": "kv:20160", "status": "kv:20180"})

    @asynccontextmanager
    async def forwarding(api, pods):
        yield SimpleNamespace(resolve_address=None)

    async def discover(*_, dial):
        return queries.DiscoveryResult("pd0:2379", 1, MemberListing((pd, store)))

    async def no_pods(*_):
        return {}

    monkeypatch.setattr(adopted, "forward_ports", forwarding)
    monkeypatch.setattr(queries, "discover", discover)
    serve_keys(monkeypatch, "/tidb/ddl/global_schema_version")
    place = plans.KubeLocation("", "context", "tidb")
    plan = plans.KubernetesPlan(tmp_path / "basic", place, adoption=plans.Adoption({}, may_write=True))
    monkeypatch.setattr(plans, "update", lambda _, change: change(plan))
    deployment = asyncio.run(adopted.AdoptedCluster(SimpleNamespace(list=no_pods, place=place)).deployment(plan, 1))
    assert (deployment.tidb, deployment.may_probe_writes) == (PRESENT, False)
