"""Test etcd's v3 JSON gateway. The expected responses come from the etcd in a real PD 8.1."""

from __future__ import annotations

import asyncio
import json
from typing import Any

import pytest

from drillyard.emulator.host.http import HttpRequest
from drillyard.emulator.pd.services.etcd_gateway import handle_gateway_request
from drillyard.wire import etcdserverpb as pb
from drillyard.wire import mvccpb
from drillyard.wire.etcdserverpb_services import KV
from drillyard.wire.rpc import RpcError, Status


async def get(request: pb.RangeRequest) -> pb.RangeResponse:
    if not request.key:
        raise RpcError(Status.INVALID_ARGUMENT, "etcdserver: key is not provided")
    header = pb.ResponseHeader(cluster_id=1 << 63, revision=5)
    return pb.RangeResponse(header=header, kvs=[mvccpb.KeyValue(key=request.key, value=b"bar", version=1)], count=1)


def post(name: str, body: bytes) -> tuple[int, Any]:
    request = HttpRequest("POST", f"/v3/{name}", f"/v3/{name}", {}, {}, body)
    told = asyncio.run(handle_gateway_request({KV.Range: get}, name, request))
    return told.status, json.loads(told.body) if told.status != 404 else told.body


def test_bytes_are_in_base64_and_large_numbers_are_texts() -> None:
    assert post("kv/range", b'{"key": "Zm9v"}') == (
        200,
        {
            "header": {"cluster_id": "9223372036854775808", "revision": "5"},
            "kvs": [{"key": "Zm9v", "version": "1", "value": "YmFy"}],
            "count": "1",
        },
    )


@pytest.mark.parametrize("body", [b"{}", b""])
def test_a_refusal_has_its_code(body: bytes) -> None:
    text = "etcdserver: key is not provided"
    assert post("kv/range", body) == (400, {"error": text, "message": text, "code": 3})


def test_malformed_requests_are_rejected() -> None:
    assert post("kv/range", b"x")[0] == 400
    assert post("kv/range", b'{"key": 1}')[0] == 400
    assert post("kv/nosuch", b"{}") == (404, b"Not Found\n")
