"""etcd over HTTP: streaming responses. The expected values are answers of a real PD 8.1."""

from __future__ import annotations

import json
import urllib.request
from http.client import HTTPResponse
from typing import Any

from tests.support.pd_processes import PdProcesses


def post(servers: PdProcesses, path: str, body: bytes) -> HTTPResponse:
    return urllib.request.urlopen(f"http://127.0.0.1:{servers.client_ports[1]}/v3/{path}", body, timeout=30)


def result(line: bytes) -> Any:
    return {name: value for name, value in json.loads(line)["result"].items() if name != "header"}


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
