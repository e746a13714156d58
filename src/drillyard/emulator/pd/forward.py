"""A minimal HTTP client for forwarding requests to the PD leader and pinging other members.

Concurrent requests use separate connections, and each has an overall timeout, so a paused or dead member cannot block
other requests. As in real PD, idle connections are reused. All failures raise `MemberUnreachable`.
"""

from __future__ import annotations

import asyncio

import h11

from drillyard.emulator.host.http import HttpRequest, HttpResponse
from drillyard.wire import tls
from drillyard.wire.http1 import ConnectionPool, IncomingResponse, OutgoingRequest

MAX_RESPONSE_BYTES = 256 << 20
_HOP_BY_HOP_HEADERS = {"connection", "content-length", "date", "keep-alive", "transfer-encoding"}


class MemberUnreachable(Exception):
    """The other member was unreachable or did not respond in time."""


class MemberHttpClient:
    def __init__(self) -> None:
        self._pools: dict[tuple[str, int], ConnectionPool] = {}

    async def send(self, address: tuple[str, int], request: HttpRequest, within_s: float) -> HttpResponse:
        """Send a request to the member at `address` and return the response."""
        name = f"{address[0]}:{address[1]}"
        if address not in self._pools:
            self._pools[address] = ConnectionPool(lambda: (*address, tls.client_context(name, tls.HTTP)))
        try:
            async with asyncio.timeout(within_s):
                response = await self._pools[address].send(_to_outgoing(request), may_repeat=request.method == "GET")
        except (OSError, TimeoutError, h11.ProtocolError) as error:
            self._pools[address].discard_idle_connections()
            raise MemberUnreachable(f"{name}: {error or type(error).__name__}") from error
        if response.is_truncated:
            raise MemberUnreachable(f"{name}: the response is too large")
        return _to_http_response(response)

    def close(self) -> None:
        for pool in self._pools.values():
            pool.close()


def _to_outgoing(request: HttpRequest) -> OutgoingRequest:
    headers = [(name, value) for name, value in request.headers.items() if name.lower() not in _HOP_BY_HOP_HEADERS]
    headers.append(("Content-Length", str(len(request.body))))
    return OutgoingRequest(request.method, request.target, tuple(headers), request.body, MAX_RESPONSE_BYTES)


def _to_http_response(response: IncomingResponse) -> HttpResponse:
    pairs = response.headers
    kind = next((value for name, value in pairs if name.lower() == "content-type"), "")
    kept = [
        (name, value)
        for name, value in pairs
        if name.lower() not in _HOP_BY_HOP_HEADERS and name.lower() != "content-type"
    ]
    return HttpResponse(response.status, response.body, kind, tuple(kept))
