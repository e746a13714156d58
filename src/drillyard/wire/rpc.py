"""A gRPC client and server built on `streams`.

- If a handler raises `RpcError`, the call fails with that status. Any other exception results in UNKNOWN and is
  passed to `on_error`. The connection stays open in both cases.
- A handler is cancelled if the client abandons the stream or the connection is lost.
- A message that cannot be parsed results in INTERNAL, and a message over `MAX_MESSAGE` in RESOURCE_EXHAUSTED.
- The client raises `RpcError` for every failure and never retries. The status is UNAVAILABLE if the server is
  unreachable or disconnects, and DEADLINE_EXCEEDED if `timeout_s` expires.
- Compression and response metadata are not supported. The `tls` module decides which addresses use TLS.

Server:

    loop.create_server(protocol_factory({services.TIKV.RawGet: raw_get}), host, port)

Client:

    response = await Channel(host, port).unary(services.PD.GetMembers, request, timeout_s=1)
"""

from __future__ import annotations

import asyncio
import logging
import re
import struct
from asyncio.events import _get_running_loop
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine, Iterable, Mapping
from contextlib import AbstractAsyncContextManager
from enum import IntEnum
from functools import partial
from types import TracebackType
from typing import Any, Generic, TypeVar, cast
from urllib.parse import quote, unquote

from google.protobuf.message import DecodeError, Message

from drillyard.wire import tls
from drillyard.wire.method import Kind, Method
from drillyard.wire.packed_frames import PackedConnection
from drillyard.wire.streams import CANCEL, NO_ERROR, Headers, Stream, StreamClosed, StreamConnection

__all__ = [
    "MAX_MESSAGE",
    "Channel",
    "ClientStream",
    "Handler",
    "Handlers",
    "LazyHandlers",
    "Reroute",
    "RpcError",
    "ServerStream",
    "Status",
    "StreamConnection",
    "protocol_factory",
]

MAX_MESSAGE = 160 << 20  # bytes, in either direction; PD's etcd accepts requests of up to 150 MiB
MERGE_BYTES = 16 << 10

_PREFIX = struct.Struct(">BI")
_PREFIX_BYTES = _PREFIX.size
_CONTENT_TYPE = "application/grpc"
_RESPONSE_HEADERS: Headers = {":status": "200", "content-type": _CONTENT_TYPE}
_OK_TRAILERS: Headers = {"grpc-status": "0"}
_TIMEOUT = re.compile(r"(\d{1,8})([HMSmun])")
_TIMEOUT_UNITS = {"H": 3600.0, "M": 60.0, "S": 1.0, "m": 1e-3, "u": 1e-6, "n": 1e-9}
_UNQUOTED = "".join(chr(code) for code in range(0x20, 0x7F) if chr(code) != "%")

Request = TypeVar("Request", bound=Message)
Response = TypeVar("Response", bound=Message)
Handler = Callable[[Any], Awaitable[Any]]
Handlers = Mapping[Method[Any, Any], Handler]
# Picks a handler based on the call's metadata, or returns None to use the default handler.
Reroute = Callable[[Method[Any, Any], Mapping[str, str]], Handler | None]
LazyHandlers = Mapping[
    str, Callable[[], Handlers]
]  # maps a service's full name to a factory that builds its handlers on the first call


class Status(IntEnum):
    """gRPC status codes."""

    OK = 0
    CANCELLED = 1
    UNKNOWN = 2
    INVALID_ARGUMENT = 3
    DEADLINE_EXCEEDED = 4
    NOT_FOUND = 5
    ALREADY_EXISTS = 6
    PERMISSION_DENIED = 7
    RESOURCE_EXHAUSTED = 8
    FAILED_PRECONDITION = 9
    ABORTED = 10
    OUT_OF_RANGE = 11
    UNIMPLEMENTED = 12
    INTERNAL = 13
    UNAVAILABLE = 14
    DATA_LOSS = 15
    UNAUTHENTICATED = 16


_HTTP_STATUS = {"404": Status.UNIMPLEMENTED, "502": Status.UNAVAILABLE, "503": Status.UNAVAILABLE}
_HTTP_STATUS |= {"429": Status.UNAVAILABLE, "504": Status.UNAVAILABLE}


class RpcError(Exception):
    """A failed RPC. The client raises this error, and a handler can raise it to respond with an error status."""

    def __init__(self, status: Status, message: str = "") -> None:
        super().__init__(f"{status.name}: {message}" if message else status.name)
        self.status = status
        self.message = message


def _connection_class() -> Callable[..., StreamConnection]:
    """Return the connection class whose framing suits the running loop's network."""
    if getattr(_get_running_loop(), "delivers_whole_writes", False):
        return PackedConnection
    from drillyard.wire.http2 import Http2Connection  # imported here, so that a virtual trial does not load h2

    return Http2Connection


# ---- message framing ----


async def _receive(stream: Stream, kind: type[Request], *, merges: bool = False) -> Request | None:
    """Read the next message, or return None if the peer has ended the stream.

    With `merges`, any further messages that are already buffered are merged into the result.
    """
    while not stream.received or (body := _take_body(stream)) is None:
        if stream.failure is not None:
            raise RpcError(Status.UNAVAILABLE, stream.failure)
        if stream.ended:
            if stream.received:
                raise RpcError(Status.INTERNAL, "the stream ended inside a message")
            return None
        await stream.wait_for_data()
    if merges and stream.received:
        body = b"".join((body, *_take_buffered_bodies(stream)))
    try:
        return kind.FromString(body)
    except DecodeError as error:
        name = kind.DESCRIPTOR.full_name
        raise RpcError(Status.INTERNAL, f"cannot parse {len(body)} bytes as {name}: {error}") from error


def _take_body(stream: Stream) -> bytes | None:
    """Consume and return the next serialised message, or return None if it has not fully arrived."""
    received = stream.received
    if len(received) < _PREFIX_BYTES:
        return None
    compressed, length = _PREFIX.unpack_from(received)
    if compressed:
        raise RpcError(Status.UNIMPLEMENTED, "compressed messages are not supported")
    if length > MAX_MESSAGE:
        raise RpcError(
            Status.RESOURCE_EXHAUSTED, f"message of {length} bytes exceeds the receive limit of {MAX_MESSAGE}"
        )
    end = _PREFIX_BYTES + length
    if len(received) < end:
        return None
    body = memoryview(received)[_PREFIX_BYTES:end].tobytes()
    stream.consume(end)
    return body


def _take_buffered_bodies(stream: Stream) -> list[bytearray]:
    """Consume and return the complete messages that are already buffered, up to `MERGE_BYTES` in total."""
    received, place, bodies = stream.received, 0, []
    limit = min(len(received), MERGE_BYTES)
    while place + _PREFIX_BYTES <= limit:
        compressed, length = _PREFIX.unpack_from(received, place)
        end = place + _PREFIX_BYTES + length
        if compressed or end > limit:
            break
        bodies.append(received[end - length : end])
        place = end
    stream.consume(place)
    return bodies


async def _send(stream: Stream, message: Message, *, end: bool = False) -> None:
    body = message.SerializeToString()
    if len(body) > MAX_MESSAGE:
        raise RpcError(
            Status.RESOURCE_EXHAUSTED, f"message of {len(body)} bytes exceeds the send limit of {MAX_MESSAGE}"
        )
    try:
        if not stream.write_now(data := _PREFIX.pack(0, len(body)) + body, end):
            await stream.write(data, end)
    except StreamClosed as closed:
        raise RpcError(Status.UNAVAILABLE, str(closed)) from closed


# ---- server ----


class ServerStream(Generic[Request, Response]):
    """The server side of a call. A handler iterates over it for requests and calls `send` to respond.

    Several tasks may send concurrently. Their messages are sent in call order and never interleave.
    """

    __slots__ = ("_has_sent_headers", "_method", "_stream")

    def __init__(self, stream: Stream, method: Method[Request, Response]) -> None:
        self._stream = stream
        self._method = method
        self._has_sent_headers = False

    @property
    def metadata(self) -> dict[str, str]:
        return dict(self._stream.headers or {})

    def recv(self) -> Coroutine[Any, Any, Request | None]:
        """Return the next request, or None if the client has finished sending."""
        return _receive(self._stream, self._method.request)

    def recv_merged(self) -> Coroutine[Any, Any, Request | None]:
        """Return the next request, merged with any further requests that are already buffered.

        Use this only for messages that consist of repeated fields.
        """
        return _receive(self._stream, self._method.request, merges=True)

    def __aiter__(self) -> AsyncIterator[Request]:
        return self

    async def __anext__(self) -> Request:
        message = await self.recv()
        if message is None:
            raise StopAsyncIteration
        return message

    async def send(self, message: Response) -> None:
        if not isinstance(message, self._method.response):
            raise TypeError(f"{self._method.path} must return {self._method.response.__name__}, not {type(message)}")
        if not self._has_sent_headers:
            self.send_headers()
        await _send(self._stream, message)

    def send_headers(self) -> None:
        """Send the response headers if they have not been sent yet. `send` does this automatically."""
        if not self._has_sent_headers:
            self._has_sent_headers = True
            self._stream.send_headers(_RESPONSE_HEADERS)

    def finish(self, status: Status, message: str = "") -> None:
        headers = {} if self._has_sent_headers else dict(_RESPONSE_HEADERS)
        headers["grpc-status"] = str(int(status))
        if message:
            headers["grpc-message"] = quote(message, safe=_UNQUOTED)
        self._stream.send_headers(headers, end=True)
        self._stream.reset(NO_ERROR)  # tells the client to stop sending; a no-op if it has finished


def _log_failure(path: str, error: Exception) -> None:
    logging.getLogger(__name__).error("handler of %s failed", path, exc_info=error)


class _Routes:
    """Maps method paths to handlers."""

    def __init__(
        self,
        handlers: Handlers,
        late: LazyHandlers,
        on_error: Callable[[str, Exception], None],
        reroute: Reroute | None,
    ) -> None:
        self._routes = {method.path: (method, handler) for method, handler in handlers.items()}
        self._lazy_handlers = dict(late)
        self.on_error = on_error
        self.reroute = reroute

    def find(self, path: str) -> tuple[Method[Any, Any], Callable[[Any], Awaitable[Any]]]:
        found = self._routes.get(path)
        if found is None and (make := self._lazy_handlers.pop(path[1:].partition("/")[0], None)) is not None:
            self._routes |= {method.path: (method, handler) for method, handler in make().items()}
            found = self._routes.get(path)
        if found is None:
            raise RpcError(Status.UNIMPLEMENTED, f"unknown method {path}")
        return found


class _ServerCall:
    """Runs the handler for one incoming call and sends the final status."""

    __slots__ = ("_deadline", "_is_late", "_routes", "_stream", "_task")

    def __init__(self, routes: _Routes, stream: Stream) -> None:
        self._routes = routes
        self._stream = stream
        self._deadline: asyncio.TimerHandle | None = None
        self._is_late = False
        self._task = stream.wire.loop.create_task(self._serve())
        self._task.add_done_callback(self._on_task_done)
        stream.on_reset = self._task.cancel

    async def _serve(self) -> None:
        stream, headers = self._stream, self._stream.headers or {}
        if headers.get(":method") != "POST" or not headers.get("content-type", "").startswith(_CONTENT_TYPE):
            stream.send_headers({":status": "415", "content-type": "text/plain"}, end=True)
            stream.reset(NO_ERROR)
            return
        path = headers.get(":path", "")
        answers: ServerStream[Any, Any] = ServerStream(stream, _NO_METHOD)
        try:
            method, handler = self._routes.find(path)
            answers = ServerStream(stream, method)
            self._set_deadline(headers.get("grpc-timeout"))
            if self._routes.reroute is not None:
                handler = self._routes.reroute(method, headers) or handler
            await self._handle(method, handler, answers)
        except RpcError as error:
            answers.finish(error.status, error.message)
        except (Exception, asyncio.CancelledError) as error:
            if self._is_late:
                answers.finish(Status.DEADLINE_EXCEEDED, "the deadline expired before the response was ready")
                return
            if isinstance(error, asyncio.CancelledError):
                raise
            self._routes.on_error(path, error)
            answers.finish(Status.UNKNOWN, f"{type(error).__name__} in the handler; see the member's log")
        else:
            answers.finish(Status.OK)

    @staticmethod
    async def _handle(
        method: Method[Any, Any], handler: Callable[[Any], Awaitable[Any]], stream: ServerStream[Any, Any]
    ) -> None:
        if method.kind is not Kind.UNARY:
            await handler(stream)
            return
        request = await stream.recv()
        if request is None:
            raise RpcError(Status.INTERNAL, "the request has no message")
        await stream.send(await handler(request))

    def _set_deadline(self, text: str | None) -> None:
        if text is None:
            return
        match = _TIMEOUT.fullmatch(text)
        if match is None:
            raise RpcError(Status.INTERNAL, f"malformed grpc-timeout {text!r}")
        left_s = int(match[1]) * _TIMEOUT_UNITS[match[2]]
        self._deadline = self._stream.wire.loop.call_later(left_s, self._on_deadline)

    def _on_deadline(self) -> None:
        self._is_late = True
        self._task.cancel()

    def _on_task_done(self, task: asyncio.Task[None]) -> None:
        if self._deadline is not None:
            self._deadline.cancel()
        self._stream.wire.release(self._stream)
        if not task.cancelled() and (error := task.exception()) is not None:
            self._routes.on_error("(connection)", cast(Exception, error))


_NO_LAZY_HANDLERS: LazyHandlers = {}
_NO_METHOD: Method[Any, Any] = Method("", Message, Message, Kind.UNARY)


def protocol_factory(
    handlers: Handlers,
    on_error: Callable[[str, Exception], None] = _log_failure,
    late: LazyHandlers = _NO_LAZY_HANDLERS,
    reroute: Reroute | None = None,
) -> Callable[[], StreamConnection]:
    """Return a factory that creates the server's asyncio protocol for each connection.

    `on_error(path, exception)` is called for unexpected exceptions in handlers. Closing the transport, or calling
    `end_connection()` on the protocol, cancels the calls in flight.
    """
    routes = _Routes(handlers, late, on_error, reroute)

    def accept(stream: Stream) -> None:
        _ServerCall(routes, stream)

    return partial(_connection_class(), accept)


# ---- client ----


class ClientStream(Generic[Request, Response]):
    """The client side of a streaming call.

    Call `send` for each request and `end` after the last. Iterate or call `recv` to read responses. Leaving the
    `Channel.open` block cancels the call if the server has not finished it.
    """

    def __init__(self, stream: Stream, method: Method[Request, Response]) -> None:
        self._stream = stream
        self._method = method

    async def send(self, message: Request, *, end: bool = False) -> None:
        try:
            await _send(self._stream, message, end=end)
        except RpcError:
            if self._stream.ended:
                self._raise_for_status()  # the server's status explains why it stopped reading
            raise

    async def end(self) -> None:
        self._stream.end()

    async def recv(self) -> Response | None:
        """Return the next response, or None if the call finished with OK. Raise `RpcError` for any other status."""
        message = await _receive(self._stream, self._method.response)
        if message is None:
            self._raise_for_status()
        return message

    def __aiter__(self) -> AsyncIterator[Response]:
        return self

    async def __anext__(self) -> Response:
        message = await self.recv()
        if message is None:
            raise StopAsyncIteration
        return message

    def _raise_for_status(self) -> None:
        first = self._stream.headers or {}
        last = self._stream.trailers or first
        http_status = first.get(":status")
        if http_status != "200":
            raise RpcError(_HTTP_STATUS.get(http_status or "", Status.UNKNOWN), f"HTTP status {http_status}")
        if last == _OK_TRAILERS:
            return
        try:
            status = Status(int(last["grpc-status"]))
        except (KeyError, ValueError):
            raise RpcError(Status.UNKNOWN, "the response has no valid gRPC status") from None
        if status is not Status.OK:
            raise RpcError(status, unquote(last.get("grpc-message", "")))


class _ClientCallContext(AbstractAsyncContextManager[ClientStream[Request, Response]]):
    def __init__(
        self,
        channel: Channel,
        method: Method[Request, Response],
        timeout_s: float | None,
        metadata: Iterable[tuple[str, str]] = (),
    ) -> None:
        self._channel = channel
        self._metadata = metadata
        self._method = method
        self._timeout_s = timeout_s
        self._stream: Stream

    async def __aenter__(self) -> ClientStream[Request, Response]:
        wire = await self._channel.ensure_connected()
        try:
            self._stream = await wire.open_stream(self._headers())
        except StreamClosed as closed:
            raise RpcError(Status.UNAVAILABLE, f"{self._channel.address}: {closed}") from closed
        return ClientStream(self._stream, self._method)

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        if not self._stream.ended:
            self._stream.reset(CANCEL)
        self._stream.wire.release(self._stream)

    def _headers(self) -> Headers:
        headers = {
            ":method": "POST",
            ":scheme": "http",
            ":path": self._method.path,
            ":authority": self._channel.address,
            "te": "trailers",
            "content-type": _CONTENT_TYPE,
            "user-agent": "drillyard",
        }
        headers.update(self._metadata)
        if self._timeout_s is not None:
            headers["grpc-timeout"] = f"{min(99999999, max(1, int(self._timeout_s * 1000)))}m"
        return headers


class Channel:
    """A gRPC channel to one address. It connects on first use and reconnects if the connection was lost.

    With `keepalive_s`, the channel pings a silent server at that interval, so a stream to a paused member fails with
    UNAVAILABLE after three intervals. Real PD disconnects clients that ping more often than every five seconds.

    If `dial` is given, it is called before each connection attempt and returns the actual host and port to connect
    to.
    """

    def __init__(
        self,
        host: str,
        port: int,
        *,
        keepalive_s: float | None = None,
        dial: Callable[[], tuple[str, int]] | None = None,
    ) -> None:
        self.address = f"[{host}]:{port}" if ":" in host else f"{host}:{port}"
        self._host = host
        self._dial = dial or (lambda: (host, port))
        self._keepalive_s = keepalive_s
        self._connection: StreamConnection | None = None
        self._connecting = asyncio.Lock()
        self._closed = False
        _connection_class()  # import it now, so that the import does not count against the first call's timeout

    async def unary(
        self, method: Method[Request, Response], request: Request, *, timeout_s: float | None = None
    ) -> Response:
        deadline = asyncio.timeout(timeout_s)
        try:
            async with deadline, _ClientCallContext(self, method, timeout_s) as stream:
                await stream.send(request, end=True)
                answer = await stream.recv()
                if answer is None:
                    raise RpcError(Status.INTERNAL, f"{method.path} finished without a response")
                await stream.recv()  # read the status, which follows the response
                return answer
        except TimeoutError:
            raise RpcError(
                Status.DEADLINE_EXCEEDED, f"{self.address} did not respond to {method.name} in {timeout_s} s"
            ) from None

    def open(
        self, method: Method[Request, Response], metadata: Iterable[tuple[str, str]] = ()
    ) -> AbstractAsyncContextManager[ClientStream[Request, Response]]:
        return _ClientCallContext(self, method, None, metadata)

    async def ensure_connected(self) -> StreamConnection:
        """Return the connection, connecting first if necessary."""
        if self._connection is not None and self._connection.is_alive:
            return self._connection
        async with self._connecting:
            if self._closed:
                raise RpcError(Status.UNAVAILABLE, f"the channel to {self.address} is closed")
            if self._connection is not None and self._connection.is_alive:
                return self._connection
            loop = asyncio.get_running_loop()
            try:
                host, port = self._dial()
                context = tls.client_context(self.address, tls.GRPC)
                name = self._host if context else None  # a certificate names the member, not a tunnel to it
                _, wire = await loop.create_connection(
                    _connection_class(), host, port, ssl=context, server_hostname=name
                )
            except OSError as error:
                raise RpcError(Status.UNAVAILABLE, f"{self.address}: {error.strerror or error}") from error
            self._connection = wire
            if self._closed:
                wire.end_connection()
                raise RpcError(Status.UNAVAILABLE, f"the channel to {self.address} is closed")
            if self._keepalive_s is not None:
                wire.keep_alive(self._keepalive_s)
            return wire

    def close(self) -> None:
        """Close the channel. Calls in flight fail with UNAVAILABLE."""
        self._closed = True
        if self._connection is not None:
            self._connection.end_connection()
            self._connection = None
