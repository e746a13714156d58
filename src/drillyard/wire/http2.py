"""Client and server HTTP/2 connections and their streams. No other module imports h2.

- Data queued in one event loop iteration is written together in the next, because a system call costs more than a
  frame. Once `FLUSH_BYTES` are queued they are flushed immediately, so that writers get backpressure from the
  transport.
- Flow control window updates are expensive, so they are deferred, but never long enough to stall a stream or the
  connection.
- A stream closes when both sides have ended it, either side resets it, or the connection closes. Waiting tasks then
  wake up, and writes raise `StreamClosed`. `on_reset` is called after an incoming reset or a lost connection.
- A protocol violation closes the affected connection and has no other effect.

Priorities and server push are not supported, and headers are not interpreted. gRPC is implemented in `rpc`.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Any, cast

from h2 import events
from h2.config import H2Configuration
from h2.connection import H2Connection
from h2.errors import ErrorCodes
from h2.exceptions import H2Error, TooManyStreamsError
from h2.settings import SettingCodes, Settings

from drillyard.wire.frames import PREFACE_BYTES, DataFrameCoalescer

__all__ = ["ErrorCodes", "Headers", "Http2Connection", "Stream", "StreamClosed"]

MAX_STREAMS = 4096  # concurrent streams per connection
MAX_FRAME_BYTES = 512 << 10
STREAM_WINDOW = 8 << 20
CONNECTION_WINDOW = 32 << 20
ACK_THRESHOLD_BYTES = 1 << 20  # bytes consumed from a stream before its flow control window is refilled
WRITE_BUFFER = 1 << 20  # writers block once a connection has this many unsent bytes
FLUSH_BYTES = 64 << 10  # flush immediately once this many bytes are queued
_DEFAULT_WINDOW = 65535

Headers = list[tuple[str, str]]


class StreamClosed(Exception):
    """The stream can no longer be written to. The message gives the reason."""


class Stream:
    """A bidirectional HTTP/2 stream."""

    __slots__ = (
        "_is_closed",
        "_is_ended_here",
        "_sending",
        "_unacknowledged",
        "_waiter",
        "_window_waiter",
        "ended",
        "failure",
        "headers",
        "id",
        "on_reset",
        "received",
        "trailers",
        "wire",
    )

    def __init__(self, wire: Http2Connection, stream_id: int) -> None:
        self.wire = wire
        self.id = stream_id
        self.headers: Headers | None = None
        self.trailers: Headers | None = None
        self.received = bytearray()  # bytes received but not yet consumed
        self.ended = False  # the peer has sent END_STREAM
        self.failure: str | None = None  # the reason, if the stream broke before the peer ended it
        self.on_reset: Callable[[], object] | None = None
        self._is_ended_here = False
        self._is_closed = False
        self._unacknowledged = 0  # bytes received, consumed or not, that still occupy the flow control window
        self._waiter: asyncio.Future[None] | None = None
        self._window_waiter: asyncio.Future[None] | None = None
        self._sending = asyncio.Lock()  # keeps the frames of concurrent messages from interleaving

    @property
    def is_open(self) -> bool:
        return not self._is_closed and self.wire.is_alive

    # ---- receiving ----

    async def wait_for_data(self) -> None:
        """Wait until more data arrives, or the stream ends or fails."""
        if self.received:  # the rest of a partly received message may need the whole window
            self.wire.acknowledge(self.id, self.pop_unacknowledged())
        self._waiter = self.wire.loop.create_future()
        await self._waiter

    def consume(self, size: int) -> None:
        """Discard the first `size` bytes of the receive buffer after the caller has read them."""
        del self.received[:size]
        if not self.received and self._unacknowledged >= (0 if self.wire.is_window_low else ACK_THRESHOLD_BYTES):
            self.wire.acknowledge(self.id, self.pop_unacknowledged())

    def pop_unacknowledged(self) -> int:
        """Return the count of unacknowledged bytes and reset it to 0. The caller must acknowledge those bytes."""
        size, self._unacknowledged = self._unacknowledged, 0
        return size

    def on_data(self, data: bytes, size: int) -> None:
        self.received += data
        self._unacknowledged += size
        _wake(self._waiter)

    def on_end(self) -> None:
        self.ended = True
        self._is_closed = self._is_closed or self._is_ended_here
        _wake(self._waiter)

    def fail(self, reason: str) -> None:
        """Mark the stream as closed and wake any waiting reader or writer."""
        self._is_closed = True
        if not self.ended and self.failure is None:
            self.failure = reason
        _wake(self._waiter)
        _wake(self._window_waiter)

    def on_window_update(self) -> None:
        _wake(self._window_waiter)

    # ---- sending ----

    async def write(self, data: bytes, *, end: bool = False) -> None:
        """Queue data for sending. Block while the peer's window or the transport's buffer is full."""
        async with self._sending:
            try:
                await self._write(data, end)
            except H2Error as error:
                raise StreamClosed(self.failure or f"the stream is closed: {error}") from error

    async def _write(self, data: bytes, end: bool) -> None:
        wire, h2, sent = self.wire, self.wire.h2, 0
        while True:
            if not wire.may_write.is_set():
                await wire.may_write.wait()
            if not self.is_open:
                raise StreamClosed(self.failure or "the stream is closed")
            window = h2.local_flow_control_window(self.id)
            if window <= 0:
                self._window_waiter = wire.loop.create_future()
                await self._window_waiter
                continue
            size = min(window, h2.max_outbound_frame_size, len(data) - sent)
            chunk = data if size == len(data) else data[sent : sent + size]
            sent += size
            h2.send_data(self.id, chunk, end_stream=end and sent == len(data))
            wire.schedule_flush(size)
            if sent == len(data):
                if end:
                    self._mark_ended_locally()
                return

    def end(self) -> None:
        if self.is_open and not self._is_ended_here:
            self.wire.h2.end_stream(self.id)
            self._mark_ended_locally()
            self.wire.schedule_flush(0)

    def send_headers(self, headers: Headers, *, end: bool = False) -> None:
        if self.is_open and not self._is_ended_here:
            self.wire.h2.send_headers(self.id, headers, end_stream=end)
            if end:
                self._mark_ended_locally()
            self.wire.schedule_flush(0)

    def reset(self, code: ErrorCodes) -> None:
        if self.is_open:
            self.wire.h2.reset_stream(self.id, error_code=code)
            self._is_closed = True
            self.wire.schedule_flush(0)

    def _mark_ended_locally(self) -> None:
        self._is_ended_here = True
        self._is_closed = self._is_closed or self.ended


class Http2Connection(asyncio.Protocol):
    """A client or server HTTP/2 connection.

    `accept` is called with each stream that the peer opens. `on_lost` is called when the connection has closed.
    """

    transport: asyncio.Transport
    on_lost: Callable[[], None] | None = None

    def __init__(self, accept: Callable[[Stream], None] | None = None) -> None:
        """Create the server side if `accept` is given, and the client side otherwise."""
        config = H2Configuration(
            client_side=accept is None,
            header_encoding="latin-1",  # decoding never fails; the code that reads a header rejects non-ASCII
            validate_inbound_headers=False,
            validate_outbound_headers=False,
            normalize_inbound_headers=False,
            normalize_outbound_headers=False,
        )
        self.h2 = H2Connection(config=config)
        settings = {
            SettingCodes.INITIAL_WINDOW_SIZE: STREAM_WINDOW,
            SettingCodes.MAX_FRAME_SIZE: MAX_FRAME_BYTES,
            SettingCodes.MAX_CONCURRENT_STREAMS: MAX_STREAMS,
            SettingCodes.MAX_HEADER_LIST_SIZE: 64 << 10,
            SettingCodes.ENABLE_PUSH: 0,
        }
        self.h2.local_settings = Settings(client=accept is None, initial_values=settings)
        self.h2.max_inbound_frame_size = MAX_FRAME_BYTES
        self.loop = asyncio.get_running_loop()
        self.may_write = asyncio.Event()  # set while the transport's write buffer has room
        self.may_write.set()
        self._accept = accept
        self._joiner = DataFrameCoalescer(MAX_FRAME_BYTES, 0 if accept is None else PREFACE_BYTES)
        self._streams: dict[int, Stream] = {}
        self._stream_released = asyncio.Event()  # set when a stream is released, so that another can be opened
        self._keepalive_timer: asyncio.TimerHandle | None = None
        self._has_received = True  # data has arrived since the last keepalive tick
        self._silent_periods = 0
        self._queued = 0  # bytes queued since the last flush
        self._is_flush_due = False
        self._unacknowledged = 0  # bytes received on all streams that still occupy the connection's window
        self._released_unacked = 0  # unacknowledged bytes from streams that have been released
        self._without_event = 0  # bytes received since the last HTTP/2 event

    # ---- transport callbacks ----

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = cast(asyncio.Transport, transport)
        self.transport.set_write_buffer_limits(high=WRITE_BUFFER)
        self.h2.initiate_connection()
        self.h2.increment_flow_control_window(CONNECTION_WINDOW - _DEFAULT_WINDOW)
        self.flush()

    def data_received(self, data: bytes) -> None:
        self._has_received = True
        try:
            received = self.h2.receive_data(self._joiner.coalesce(data))
        except Exception as error:  # on malformed input, h2 and hpack also raise built-in exceptions
            self.drop(f"HTTP/2 protocol violation: {error or type(error).__name__}")
            return
        self._without_event = 0 if received else self._without_event + len(data)
        if self._without_event > 2 * MAX_FRAME_BYTES:  # h2 checks a frame's length only after buffering the whole frame
            self.drop("the received data contains no valid HTTP/2 frames")
            return
        for event in received:
            handle = _HANDLERS.get(type(event))
            if handle is not None and self.is_alive:
                handle(self, event)
        self.flush()  # h2 queues acknowledgements for SETTINGS and PING automatically

    def pause_writing(self) -> None:
        self.may_write.clear()

    def resume_writing(self) -> None:
        self.may_write.set()

    def connection_lost(self, exc: BaseException | None) -> None:
        if self._keepalive_timer is not None:
            self._keepalive_timer.cancel()
        self._fail_all(f"connection lost: {exc}" if exc else "connection lost")
        if self.on_lost is not None:
            self.on_lost()

    # ---- life cycle ----

    @property
    def is_alive(self) -> bool:
        return not self.transport.is_closing()

    def drop(self, reason: str) -> None:
        """Flush pending frames, such as a GOAWAY, then close the connection and fail its streams."""
        self.flush()
        self.transport.close()
        self._fail_all(reason)

    def end_connection(self) -> None:
        """Send GOAWAY and close the connection, aborting any calls in flight."""
        if self.is_alive:
            self.h2.close_connection()
            self.drop("connection closed")

    def keep_alive(self, period_s: float) -> None:
        """Ping the peer after each period without data, and close the connection after three such periods.

        Periods are counted in timer ticks. Elapsed time would cause false timeouts after this process has been
        paused, when the peer's reply may still be waiting in the socket.
        """
        if not self.is_alive:
            return
        self._silent_periods = 0 if self._has_received else self._silent_periods + 1
        self._has_received = False
        if self._silent_periods == 3:
            self.drop(f"keepalive timeout: no data received for {self._silent_periods * period_s:.1f} s")
            return
        if self._silent_periods:
            self.h2.ping(b"drillyrd")
            self.flush()
        self._keepalive_timer = self.loop.call_later(period_s, self.keep_alive, period_s)

    def _fail_all(self, reason: str) -> None:
        for stream in tuple(self._streams.values()):
            if stream.on_reset is not None:
                stream.on_reset()
            stream.fail(reason)
        self.may_write.set()  # wake blocked tasks so that they notice the closed connection
        self._stream_released.set()

    # ---- sending ----

    def schedule_flush(self, size: int) -> None:
        """Record that `size` more bytes are buffered in h2, and make sure that they get flushed."""
        self._queued += size
        if self._queued >= FLUSH_BYTES:
            self.flush()
        elif not self._is_flush_due:
            self._is_flush_due = True
            self.loop.call_soon(self._run_scheduled_flush)

    def flush(self) -> None:
        self._queued = 0
        data = self.h2.data_to_send()
        if data and self.is_alive:
            self.transport.write(data)

    def _run_scheduled_flush(self) -> None:
        self._is_flush_due = False
        self.flush()

    # ---- streams ----

    async def open_stream(self, headers: Headers) -> Stream:
        """Open a new stream. Block while the peer's limit on concurrent streams is reached."""
        while True:
            if not self.is_alive:
                raise StreamClosed("connection lost")
            try:
                stream_id = self.h2.get_next_available_stream_id()
                self.h2.send_headers(stream_id, headers)
                break
            except TooManyStreamsError:
                self._stream_released.clear()
                await self._stream_released.wait()
            except H2Error as error:
                self.drop(str(error))
                raise StreamClosed(str(error)) from error
        self.schedule_flush(0)
        stream = self._streams[stream_id] = Stream(self, stream_id)
        return stream

    def release(self, stream: Stream) -> None:
        """Stop tracking a stream that no longer has a reader."""
        self._streams.pop(stream.id, None)
        self._stream_released.set()
        self._released_unacked += stream.pop_unacknowledged()
        if self._released_unacked >= ACK_THRESHOLD_BYTES:  # acknowledging is expensive, so batch it across streams
            owed, self._released_unacked = self._released_unacked, 0
            self.acknowledge(stream.id, owed)

    # ---- inbound flow control ----

    @property
    def is_window_low(self) -> bool:
        """True if at least half of the connection's flow control window is used.

        Streams must then acknowledge data promptly, because many small deferred window updates could together stall
        the connection.
        """
        return self._unacknowledged >= CONNECTION_WINDOW // 2

    def acknowledge(self, stream_id: int, size: int) -> None:
        self._unacknowledged -= size
        if size and self.is_alive:
            self.h2.acknowledge_received_data(size, stream_id)
            self.schedule_flush(0)

    # ---- h2 event handlers ----

    def _on_request(self, event: events.RequestReceived) -> None:
        assert self._accept is not None
        stream = self._streams[event.stream_id] = Stream(self, event.stream_id)
        stream.headers = cast(Headers, event.headers)
        self._accept(stream)

    def _on_response(self, event: events.ResponseReceived) -> None:
        stream = self._streams.get(event.stream_id)
        if stream is not None:
            stream.headers = cast(Headers, event.headers)

    def _on_trailers(self, event: events.TrailersReceived) -> None:
        stream = self._streams.get(event.stream_id)
        if stream is not None:
            stream.trailers = cast(Headers, event.headers)

    def _on_data(self, event: events.DataReceived) -> None:
        size = event.flow_controlled_length
        self._unacknowledged += size
        stream = self._streams.get(event.stream_id)
        if stream is not None:
            stream.on_data(event.data, size)
        else:
            self.acknowledge(event.stream_id, size)

    def _on_end(self, event: events.StreamEnded) -> None:
        stream = self._streams.get(event.stream_id)
        if stream is not None:
            stream.on_end()

    def _on_reset(self, event: events.StreamReset) -> None:
        stream = self._streams.get(event.stream_id)
        if stream is not None:
            stream.fail(
                f"stream reset by peer: {_error_code_name(event.error_code)}"
                if event.remote_reset
                else "Protocol error"
            )
            if stream.on_reset is not None:
                stream.on_reset()

    def _on_window(self, event: events.WindowUpdated) -> None:
        if event.stream_id:
            stream = self._streams.get(event.stream_id)
            if stream is not None:
                stream.on_window_update()
        else:
            self._wake_all_writers()

    def _on_settings(self, event: events.RemoteSettingsChanged) -> None:
        if SettingCodes.INITIAL_WINDOW_SIZE in event.changed_settings:
            self._wake_all_writers()

    def _on_goaway(self, event: events.ConnectionTerminated) -> None:
        self.drop(f"connection closed by peer: {_error_code_name(event.error_code)}")

    def _wake_all_writers(self) -> None:
        for stream in self._streams.values():
            stream.on_window_update()


_HANDLERS: dict[type[Any], Callable[[Http2Connection, Any], None]] = {
    events.RequestReceived: Http2Connection._on_request,
    events.ResponseReceived: Http2Connection._on_response,
    events.TrailersReceived: Http2Connection._on_trailers,
    events.DataReceived: Http2Connection._on_data,
    events.StreamEnded: Http2Connection._on_end,
    events.StreamReset: Http2Connection._on_reset,
    events.WindowUpdated: Http2Connection._on_window,
    events.RemoteSettingsChanged: Http2Connection._on_settings,
    events.ConnectionTerminated: Http2Connection._on_goaway,
}


def _wake(waiter: asyncio.Future[None] | None) -> None:
    if waiter is not None and not waiter.done():
        waiter.set_result(None)


def _error_code_name(code: ErrorCodes | int | None) -> str:
    return code.name if isinstance(code, ErrorCodes) else str(code)
