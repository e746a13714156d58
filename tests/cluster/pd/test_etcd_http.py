"""etcd over HTTP: streams and large requests. The expected values are answers of a real PD 8.1."""

from __future__ import annotations

import base64
import json
import urllib.request
from http.client import HTTPResponse
from pathlib import Path
from typing import Any

from test_etcd_members import Members, run

from drillyard.wire.etcdserverpb_services import KV
from tests.support.pd_processes import PdProcesses


def post(servers: PdProcesses, path: str, body: bytes) -> HTTPResponse:
    return urllib.request.urlopen(f"http://127.0.0.1:{servers.client_ports[1]}/v3/{path}", body, timeout=30)


def result(line: bytes) -> Any:
    return {name: value for name, value in json.loads(line)["result"].items() if name != "header"}


def put(size: int) -> dict[str, str]:
    return {"key": "Yg==", "value": base64.b64encode(b"x" * size).decode()}


def test_leases_are_renewed(fresh: PdProcesses) -> None:
    assert fresh.send(0, "POST", "/v3/lease/grant", {"ID": 5, "TTL": 60})[0] == 200
    renewed = {"ID": "5", "TTL": "60"}
    for body, wanted in ((b'{"ID":5} {"ID":6}', [renewed, {"ID": "6"}]), (b'{"ID":5}x', [renewed]), (b"", [])):
        with post(fresh, "lease/keepalive", body) as answer:
            assert [result(line) for line in answer] == wanted
    status, refusal = fresh.send(0, "POST", "/v3/lease/keepalive", b"x")
    assert (status, refusal["code"]) == (500, 2)


def test_a_watch_sends_changes_as_they_happen(fresh: PdProcesses) -> None:
    with post(fresh, "watch", b'{"create_request": {"key": "YQ=="}}') as watch:
        assert result(watch.readline()) == {"created": True}
        fresh.send(0, "POST", "/v3/kv/put", {"key": "YQ==", "value": "Yg=="})
        assert result(watch.readline())["events"][0]["kv"]["value"] == "Yg=="
        revision = fresh.send(2, "POST", "/v3/kv/deleterange", {"key": "YQ=="})[1]["header"]["revision"]
        assert result(watch.readline()) == {
            "events": [{"type": "DELETE", "kv": {"key": "YQ==", "mod_revision": revision}}]
        }


def test_a_value_of_20_mb_is_replicated(tmp_path: Path) -> None:
    async def read(members: Members) -> None:
        (found,) = (await members.ask(2, KV.Range, 60, key=b"b")).kvs
        assert len(found.value) == found.value.count(b"x") == 20_000_000

    servers = PdProcesses(tmp_path)
    (tmp_path / "pd.toml").write_text('election-interval = "10s"')
    try:
        servers.start()
        servers.wait_until_whole()
        post(servers, "kv/put", json.dumps(put(20_000_000)).encode()).close()
        run(servers, read)
    finally:
        servers.close()


def test_the_limit_of_a_request_is_the_setting(tmp_path: Path) -> None:
    servers = PdProcesses(tmp_path, 1)
    (tmp_path / "pd.toml").write_text("max-request-bytes = 3000000")
    try:
        servers.start()
        servers.wait_for_leader()
        answers = [servers.send(0, "POST", "/v3/kv/put", put(size)) for size in (2_999_000, 3_100_000, 4_000_000)]
    finally:
        servers.close()
    assert [(status, body.get("error")) for status, body in answers] == [
        (200, None),
        (400, "etcdserver: request is too large"),
        (429, "grpc: received message larger than max (4000008 vs. 3524288)"),
    ]
