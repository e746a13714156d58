"""A minimal HTTP client for forwarding requests to the PD leader and pinging other members.

Each request has its own connection and an overall timeout, so a paused or dead member cannot block other requests.
All failures raise `MemberUnreachable`.
"""

from __future__ import annotations

import asyncio

import h11

from drillyard.emulator.host.http import HttpRequest, HttpResponse
from drillyard.wire import tls

MAX_RESPONSE_BYTES = 256 << 20
_HOP_BY_HOP_HEADERS = {"connection", "content-length", "date", "keep-alive", "transfer-encoding"}


class MemberUnreachable(Exception):
    """The other member was unreachable or did not respond in time."""


async def send_request(address: tuple[str, int], request: HttpRequest, within_s: float) -> HttpResponse:
    """Send a request to the member at `address` and return the response."""
    try:
        async with asyncio.timeout(within_s):
            context = tls.client_context(f"{address[0]}:{address[1]}", tls.HTTP)
            reader, writer = await asyncio.open_connection(*address, ssl=context)
            try:
                return await _exchange(reader, writer, request)
            finally:
                writer.close()
    except (OSError, TimeoutError, h11.ProtocolError) as error:
        raise MemberUnreachable(f"{address[0]}:{address[1]}: {error or type(error).__name__}") from error


async def _exchange(reader: asyncio.StreamReader, writer: asyncio.StreamWriter, request: HttpRequest) -> HttpResponse:
    connection = h11.Connection(h11.CLIENT)
    headers = [(name, value) for name, value in request.headers.items() if name.lower() not in _HOP_BY_HOP_HEADERS]
    headers += [("Connection", "close"), ("Content-Length", str(len(request.body)))]
    head = h11.Request(method=request.method, target=request.target, headers=headers)
    parts = (head, h11.Data(data=request.body), h11.EndOfMessage())
    if writer.is_closing():  # uvloop would not raise OSError for a write to a closed connection
        raise ConnectionResetError("the connection was closed before the request was sent")
    writer.write(b"".join(connection.send(part) or b"" for part in parts))
    await writer.drain()
    response: h11.Response | None = None
    body = bytearray()
    while True:
        event = connection.next_event()
        if event is h11.NEED_DATA:
            connection.receive_data(await reader.read(1 << 16))
        elif isinstance(event, h11.Response):
            response = event
        elif isinstance(event, h11.Data):
            body += event.data
            if len(body) > MAX_RESPONSE_BYTES:
                raise h11.RemoteProtocolError("the response is too large")
        elif isinstance(event, h11.EndOfMessage) and response is not None:
            return _to_http_response(response, bytes(body))
        elif isinstance(event, h11.ConnectionClosed):
            raise h11.RemoteProtocolError("the connection was closed before the response was complete")


def _to_http_response(response: h11.Response, body: bytes) -> HttpResponse:
    pairs = [(name.decode("latin-1"), value.decode("latin-1")) for name, value in response.headers.raw_items()]
    kind = next((value for name, value in pairs if name.lower() == "content-type"), "")
    kept = [
        (name, value)
        for name, value in pairs
        if name.lower() not in _HOP_BY_HOP_HEADERS and name.lower() != "content-type"
    ]
    return HttpResponse(response.status_code, body, kind, tuple(kept))
