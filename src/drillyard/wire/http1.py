"""HTTP/1.1 client connections, shared by Drillyard's clients and by PD members that call each other.

h11 encodes every request, and parses every response except the simplest kind: a keep-alive response with a
Content-Length, whose head arrives in one read. Most responses are of that kind, and h11 takes longer to parse one than
a member takes to produce it.
"""

from __future__ import annotations

import asyncio
import re
from collections.abc import Callable
from functools import lru_cache
from ssl import SSLContext
from typing import cast

import h11
from msgspec import Struct

MAX_IDLE_CONNECTIONS = 16  # per pool
_SIMPLE_HEAD = re.compile(rb"HTTP/1\.1 ([2-5]\d\d) [ -~]*\r\n((?:[A-Za-z0-9-]+: [ -~]*\r\n){1,32})\r\n")
_FRAMING_HEADERS = re.compile(rb"\n(content-length|transfer-encoding|connection): ([^\r]*)")
_STATUSES_WITHOUT_BODY = (204, 304)

Headers = tuple[tuple[str, str], ...]
# Returns the host and port to connect to, and the `ssl` argument of `create_connection`.
Route = Callable[[], tuple[str, int, SSLContext | bool | None]]


class OutgoingRequest(Struct):
    method: str
    target: str
    headers: Headers  # must include Host, and Content-Length if there is a body
    body: bytes
    max_response_bytes: int  # a longer response body is truncated, and its connection is closed
    is_sent: bool = False  # at least part of the request has been written


class IncomingResponse(Struct, frozen=True):
    status: int
    header_lines: bytes
    body: bytes
    is_truncated: bool = False

    @property
    def headers(self) -> Headers:
        lines = (line.decode("latin-1").partition(": ") for line in self.header_lines.splitlines())
        return tuple((name, value.strip(" ")) for name, _, value in lines)


class ConnectionPool:
    """The connections to one server. A request that fails raises OSError or `h11.ProtocolError`."""

    def __init__(self, route: Route, server_name: str | None = None) -> None:
        """`server_name` is the name that the certificate must have, by default the host of the route."""
        self._server_name = server_name
        self._route = route
        self._idle: list[_Connection] = []
        self._is_closed = False

    async def send(self, request: OutgoingRequest, *, may_repeat: bool) -> IncomingResponse:
        """Send a request and return the response.

        The server may have closed an idle connection, and the request must then be sent again. Idle connections are
        therefore used only if `may_repeat` is true.
        """
        while True:
            is_reused = may_repeat and bool(self._idle)
            connection = self._idle.pop() if is_reused else await self._connect()
            try:
                return await connection.exchange(request)
            except OSError:
                if not is_reused:
                    raise
                self.discard_idle_connections()
            finally:
                if may_repeat and connection.is_idle and not self._is_closed and len(self._idle) < MAX_IDLE_CONNECTIONS:
                    self._idle.append(connection)
                else:
                    connection.close()

    def close(self) -> None:
        self._is_closed = True
        self.discard_idle_connections()

    def discard_idle_connections(self) -> None:
        """Close the idle connections. Call this after a timeout, because its cause may have broken them too."""
        while self._idle:
            self._idle.pop().close()

    async def _connect(self) -> _Connection:
        host, port, context = self._route()
        loop, name = asyncio.get_running_loop(), self._server_name if context else None
        return (await loop.create_connection(_Connection, host, port, ssl=context, server_hostname=name))[1]


class _Connection(asyncio.Protocol):
    def __init__(self) -> None:
        self.is_idle = False  # the last exchange completed, and the connection can be used again
        self._loop = asyncio.get_running_loop()
        self._received = b""
        self._waiter: asyncio.Future[None] | None = None
        self._is_lost = False
        self._error: Exception | None = None

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)

    def data_received(self, data: bytes) -> None:
        if self.is_idle:  # unsolicited data must not be mistaken for the next response
            self.close()
            return
        self._received += data
        self._wake_reader()

    def connection_lost(self, exc: Exception | None) -> None:
        self._is_lost, self._error = True, exc
        self._wake_reader()

    def eof_received(self) -> None:
        self.connection_lost(None)

    def close(self) -> None:
        self._transport.close()

    async def exchange(self, request: OutgoingRequest) -> IncomingResponse:
        self.is_idle = False
        if not self._transport.is_closing():
            head = _encode_head(request.method, request.target, request.headers)
            request.is_sent = True
            self._transport.write(head + request.body)
        if not (data := await self._read()):
            raise ConnectionResetError("the connection was closed without a response")
        if (response := parse_simple_response(request, data)) is None:
            data = await self._read_announced_body(request, data)
            response = parse_simple_response(request, data)
        if response is None:
            return await self._read_with_h11(request, data)
        self.is_idle = True
        return response

    async def _read_announced_body(self, request: OutgoingRequest, first_read: bytes) -> bytes:
        """If `first_read` is the start of a simple response, add the rest of it, or as much as arrives."""
        parts, missing = (
            [first_read],
            _simple_response_length(request, _SIMPLE_HEAD.match(first_read)) - len(first_read),
        )
        while missing > 0 and (part := await self._read()):
            parts.append(part)
            missing -= len(part)
        return b"".join(parts)

    async def _read_with_h11(self, request: OutgoingRequest, first_read: bytes) -> IncomingResponse:
        parser = h11.Connection(h11.CLIENT)
        # Only the request's method affects how the response is parsed.
        parser.send(h11.Request(method=request.method, target="/", headers=[("Host", "")]))
        parser.receive_data(first_read)
        status, header_lines, body = 0, b"", bytearray()
        while not isinstance(event := parser.next_event(), h11.EndOfMessage):
            if event is h11.NEED_DATA:
                parser.receive_data(await self._read())
            elif isinstance(event, h11.Response):
                status = event.status_code
                header_lines = b"".join(b"%s: %s\r\n" % header for header in event.headers.raw_items())
            elif isinstance(event, h11.Data):
                body += event.data
                if len(body) > request.max_response_bytes:
                    return IncomingResponse(status, header_lines, bytes(body[: request.max_response_bytes]), True)
            elif not isinstance(event, h11.InformationalResponse):
                raise h11.RemoteProtocolError("the response is incomplete")
        self.is_idle = parser.their_state is h11.DONE and not parser.trailing_data[0]
        return IncomingResponse(status, header_lines, bytes(body))

    async def _read(self) -> bytes:
        """Return the data received since the last call, waiting for some if necessary. Empty bytes mean EOF."""
        if not self._received and not self._is_lost:
            self._waiter = self._loop.create_future()
            await self._waiter
        if not self._received and self._error is not None:
            raise self._error
        data, self._received = self._received, b""
        return data

    def _wake_reader(self) -> None:
        if self._waiter is not None and not self._waiter.done():
            self._waiter.set_result(None)


@lru_cache(maxsize=256)  # probes send the same few requests again and again
def _encode_head(method: str, target: str, headers: Headers) -> bytes:
    return h11.Connection(h11.CLIENT).send(h11.Request(method=method, target=target, headers=list(headers))) or b""


def parse_simple_response(request: OutgoingRequest, data: bytes) -> IncomingResponse | None:
    """Parse `data` if it is exactly one keep-alive response with a Content-Length. Otherwise return None."""
    if (head := _SIMPLE_HEAD.match(data)) is None or _simple_response_length(request, head) != len(data):
        return None
    return IncomingResponse(int(head[1]), head[2], data[head.end() :])


def _simple_response_length(request: OutgoingRequest, head: re.Match[bytes] | None) -> int:
    """Return the length of the whole response, or 0 if h11 has to parse it."""
    if head is None or request.method == "HEAD" or int(head[1]) in _STATUSES_WITHOUT_BODY:
        return 0
    match _FRAMING_HEADERS.findall(head[0].lower()):
        case [(b"content-length", size)] if (
            size.isdigit() and len(size) < 10 and int(size) <= request.max_response_bytes
        ):
            return head.end() + int(size)
    return 0
