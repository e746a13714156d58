"""etcd's JSON gateway, which serves the v3 API over HTTP, for example POST /v3/kv/range {"key": "Zm9v"}.

Every member serves the gateway using the gRPC handlers. Following protobuf's JSON mapping, bytes are base64-encoded
and 64-bit integers are strings. A streaming method reads consecutive JSON requests from the body and writes one
{"result": ...} line per response.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import re
from collections.abc import AsyncIterator, Iterator
from functools import partial
from http import HTTPStatus
from itertools import chain, islice
from typing import Any

from google.protobuf import json_format
from google.protobuf.message import Message

from drillyard.emulator.host.http import HttpRequest, HttpResponse, WriteChunk
from drillyard.emulator.pd.routes.go_errors import InvalidJson, parse_json, to_go_json_error
from drillyard.wire.etcdserverpb_services import AUTH, CLUSTER, KV, LEASE, MAINTENANCE, WATCH
from drillyard.wire.method import Method
from drillyard.wire.rpc import Handler, Handlers, RpcError, Status

METHODS: dict[str, Method[Any, Any]] = {
    "kv/range": KV.Range,
    "kv/put": KV.Put,
    "kv/deleterange": KV.DeleteRange,
    "kv/txn": KV.Txn,
    "kv/compaction": KV.Compact,
    "lease/grant": LEASE.LeaseGrant,
    "lease/revoke": LEASE.LeaseRevoke,
    "lease/timetolive": LEASE.LeaseTimeToLive,
    "lease/leases": LEASE.LeaseLeases,
    "kv/lease/revoke": LEASE.LeaseRevoke,
    "kv/lease/timetolive": LEASE.LeaseTimeToLive,
    "kv/lease/leases": LEASE.LeaseLeases,
    "cluster/member/list": CLUSTER.MemberList,
    "maintenance/alarm": MAINTENANCE.Alarm,
    "maintenance/status": MAINTENANCE.Status,
    "maintenance/defragment": MAINTENANCE.Defragment,
    "maintenance/hash": MAINTENANCE.HashKV,
    "maintenance/transfer-leadership": MAINTENANCE.MoveLeader,
    "auth/authenticate": AUTH.Authenticate,
}
STREAMS: dict[str, Method[Any, Any]] = {"lease/keepalive": LEASE.LeaseKeepAlive, "watch": WATCH.Watch}
STATUSES = {
    Status.INVALID_ARGUMENT: 400,
    Status.OUT_OF_RANGE: 400,
    Status.NOT_FOUND: 404,
    Status.FAILED_PRECONDITION: 400,
    Status.UNIMPLEMENTED: 501,
    Status.UNAVAILABLE: 503,
    Status.RESOURCE_EXHAUSTED: 429,
}
PARSE_ERRORS = (ValueError, RecursionError, json_format.ParseError, AttributeError, TypeError)
NOT_SPACE = re.compile(r"\S")
JSON_TYPE = "application/json"


async def handle_gateway_request(handlers: Handlers, name: str, request: HttpRequest) -> HttpResponse:
    if name in STREAMS:
        return _handle_stream(handlers, STREAMS[name], request)
    method = METHODS.get(name)
    if method is None:
        return HttpResponse(404, b"Not Found\n", "text/plain; charset=utf-8")
    try:
        wanted = parse_json(request.body) if request.body else {}
        message = json_format.ParseDict(wanted, method.request(), ignore_unknown_fields=True)
    except (InvalidJson, json_format.ParseError, AttributeError, TypeError) as error:
        return _error_response(Status.INVALID_ARGUMENT, str(error))
    try:
        answer = await handlers[method](message)
    except RpcError as error:
        return _error_response(error.status, error.message)
    return HttpResponse(200, _encode_json(answer), JSON_TYPE)


def _encode_json(message: Message) -> bytes:
    shown = json_format.MessageToDict(message, preserving_proto_field_name=True)
    return json.dumps(shown, separators=(",", ":"), ensure_ascii=False).encode()


def _handle_stream(handlers: Handlers, method: Method[Any, Any], request: HttpRequest) -> HttpResponse:
    """Serve a streaming method, whose HTTP body holds a sequence of JSON requests.

    If the first request is invalid, the response is an error. An invalid later request is treated as the end of the
    input.
    """
    requests = _parse_requests(method, request.body.decode(errors="replace"))
    try:
        first = list(islice(requests, 1))
    except json.JSONDecodeError as error:
        return _error_response(Status.UNKNOWN, to_go_json_error(error).message)
    except PARSE_ERRORS as error:
        return _error_response(Status.UNKNOWN, str(error))
    run = partial(_run_stream, handlers[method], request, chain(first, requests))
    return HttpResponse(200, content_type=JSON_TYPE, stream=run)


def _parse_requests(method: Method[Any, Any], text: str) -> Iterator[Message]:
    decoder, place = json.JSONDecoder(), 0
    while start := NOT_SPACE.search(text, place):
        wanted, place = decoder.raw_decode(text, start.start())
        yield json_format.ParseDict(wanted, method.request(), ignore_unknown_fields=True)


async def _run_stream(handler: Handler, request: HttpRequest, requests: Iterator[Message], write: WriteChunk) -> None:
    try:
        await handler(_JsonStream(request, requests, write))
    except RpcError as error:
        status = HTTPStatus(STATUSES.get(error.status, 500))
        codes = {"grpc_code": error.status.value, "http_code": status.value}
        failure = {"error": {**codes, "message": error.message, "http_status": status.phrase}}
        await write(json.dumps(failure, separators=(",", ":")).encode() + b"\n")


class _JsonStream:
    """Adapts a JSON HTTP request to the part of the `ServerStream` interface that the etcd handlers use."""

    def __init__(self, request: HttpRequest, requests: Iterator[Message], write: WriteChunk) -> None:
        self.metadata = {name.removeprefix("grpc-metadata-"): value for name, value in request.headers.items()}
        self._requests = requests
        self._write = write

    async def __aiter__(self) -> AsyncIterator[Message]:
        with contextlib.suppress(*PARSE_ERRORS):
            for message in self._requests:
                yield message
                await asyncio.sleep(0)

    def send_headers(self) -> None:
        """Do nothing, because the HTTP headers have already been sent."""

    async def send(self, message: Message) -> None:
        await self._write(b'{"result":%b}\n' % _encode_json(message))


def _error_response(status: Status, message: str) -> HttpResponse:
    body = json.dumps({"error": message, "code": status.value, "message": message}, separators=(",", ":"))
    return HttpResponse(STATUSES.get(status, 500), body.encode(), JSON_TYPE)
