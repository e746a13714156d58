"""Multiplexed streams on one connection, with HTTP/2's semantics. A subclass provides the framing.

`http2` frames the streams on real sockets, and `packed_frames` does so on the virtual network.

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
from abc import ABC, abstractmethod
from collections.abc import Callable, Mapping
from typing import cast

MAX_STREAMS = 4096  # concurrent streams per connection
MAX_FRAME_BYTES = 512 << 10
STREAM_WINDOW = 8 << 20
CONNECTION_WINDOW = 32 << 20
ACK_THRESHOLD_BYTES = 1 << 20  # bytes consumed from a stream before its flow control window is refilled
WRITE_BUFFER = 1 << 20  # writers block once a connection has this many unsent bytes
FLUSH_BYTES = 64 << 10  # flush immediately once this many bytes are queued
NO_ERROR, CANCEL = "NO_ERROR", "CANCEL"  # the names of the HTTP/2 error codes with which streams are reset

Headers = Mapping[str, str]


class StreamClosed(Exception):
    """The stream can no longer be written to. The message gives the reason."""


class Stream:
    """A bidirectional stream."""

    __slots__ = (
        "_blocked_writers",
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
        "send_window",
        "trailers",
        "wire",
    )

    def __init__(self, wire: StreamConnection, stream_id: int) -> None:
        self.wire = wire
        self.id = stream_id
        self.headers: Headers | None = None
        self.trailers: Headers | None = None
        self.received = bytearray()  # bytes received but not yet consumed
        self.ended = False  # the peer has sent END_STREAM
        self.failure: str | None = None  # the reason, if the stream broke before the peer ended it
        self.on_reset: Callable[[], object] | None = None
        self.send_window = STREAM_WINDOW  # maintained by `packed_frames`; h2 tracks its own windows
        self._is_ended_here = False
        self._is_closed = False
        self._unacknowledged = 0  # bytes received, consumed or not, that still occupy the flow control window
        self._waiter: asyncio.Future[None] | None = None
        self._window_waiter: asyncio.Future[None] | None = None
        self._sending: asyncio.Lock | None = None  # keeps the frames of concurrent messages from interleaving
        self._blocked_writers = 0  # tasks that hold `_sending` or wait for it

    @property
    def is_open(self) -> bool:
        return not (self._is_closed or self.wire.transport.is_closing())

    # ---- receiving ----

    def wait_for_data(self) -> asyncio.Future[None]:
        """Return a future that completes when more data arrives, or the stream ends or fails."""
        if self.received:  # the rest of a partly received message may need the whole window
            self.wire.acknowledge(self.id, self.pop_unacknowledged())
        self._waiter = self.wire.loop.create_future()
        return self._waiter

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

    def abort(self, reason: str) -> None:
        """Close the stream after an incoming reset or a lost connection, and wake any waiting reader or writer."""
        if self.on_reset is not None:
            self.on_reset()
        self._is_closed = True
        if not self.ended and self.failure is None:
            self.failure = reason
        _wake(self._waiter)
        _wake(self._window_waiter)

    def on_window_update(self) -> None:
        _wake(self._window_waiter)

    # ---- sending ----

    def write_now(self, data: bytes, end: bool) -> bool:
        """Queue data if that needs no waiting. Otherwise return False, and the caller must use `write`."""
        wire = self.wire
        if self._blocked_writers or self._is_ended_here or not self.is_open or not wire.may_write.is_set():
            return False
        if len(data) > wire.sendable_bytes(self):
            return False
        self._queue_data(data, end)
        return True

    async def write(self, data: bytes, end: bool) -> None:
        """Queue data for sending. Block while the peer's window or the transport's buffer is full."""
        self._sending = self._sending or asyncio.Lock()
        self._blocked_writers += 1
        try:
            async with self._sending:
                await self._write_frames(data, end)
        finally:
            self._blocked_writers -= 1

    async def _write_frames(self, data: bytes, end: bool) -> None:
        wire, sent = self.wire, 0
        while sent < len(data):
            await wire.may_write.wait()
            if not self.is_open or self._is_ended_here:
                raise StreamClosed(self.failure or "the stream is closed")
            if (room := wire.sendable_bytes(self)) > 0:
                chunk = data[sent : sent + room]
                sent += len(chunk)
                self._queue_data(chunk, end and sent == len(data))
            else:
                self._window_waiter = wire.loop.create_future()
                await self._window_waiter

    def _queue_data(self, data: bytes, end: bool) -> None:
        self.wire.queue_data(self, data, end)
        self.wire.schedule_flush(len(data))
        if end:
            self._mark_ended_locally()

    def end(self) -> None:
        if self.is_open and not self._is_ended_here:
            self._queue_data(b"", True)

    def send_headers(self, headers: Headers, *, end: bool = False) -> None:
        if self.is_open and not self._is_ended_here:
            self.wire.queue_headers(self, headers, end)
            if end:
                self._mark_ended_locally()
            self.wire.schedule_flush(0)

    def reset(self, code: str) -> None:
        if self.is_open:
            self.wire.queue_reset(self, code)
            self._is_closed = True
            self.wire.schedule_flush(0)

    def _mark_ended_locally(self) -> None:
        self._is_ended_here = True
        self._is_closed = self._is_closed or self.ended


class StreamConnection(asyncio.Protocol, ABC):
    """A client or server connection that carries streams.

    `accept` is called with each stream that the peer opens. `on_lost` is called when the connection has closed.
    """

    transport: asyncio.Transport
    on_lost: Callable[[], None] | None = None

    def __init__(self, accept: Callable[[Stream], None] | None = None) -> None:
        """Create the server side if `accept` is given, and the client side otherwise."""
        self.loop = asyncio.get_running_loop()
        self.may_write = asyncio.Event()  # set while the transport's write buffer has room
        self.may_write.set()
        self._accept = accept
        self._streams: dict[int, Stream] = {}
        self._stream_released = asyncio.Event()  # set when a stream is released, so that another can be opened
        self._keepalive_timer: asyncio.TimerHandle | None = None
        self._has_received = True  # data has arrived since the last keepalive tick
        self._silent_periods = 0
        self._queued = 0  # bytes queued since the last flush
        self._is_flush_due = False
        self._unacknowledged = 0  # bytes received on all streams that still occupy the connection's window
        self._released_unacked = 0  # unacknowledged bytes from streams that have been released

    # ---- transport callbacks ----

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = cast(asyncio.Transport, transport)
        self.transport.set_write_buffer_limits(high=WRITE_BUFFER)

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
            self.queue_goaway()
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
            self.queue_ping()
            self.flush()
        self._keepalive_timer = self.loop.call_later(period_s, self.keep_alive, period_s)

    def _fail_all(self, reason: str) -> None:
        for stream in tuple(self._streams.values()):
            stream.abort(reason)
        self.may_write.set()  # wake blocked tasks so that they notice the closed connection
        self._stream_released.set()

    # ---- sending ----

    def schedule_flush(self, size: int) -> None:
        """Record that `size` more bytes are queued, and make sure that they get flushed."""
        self._queued += size
        if self._queued >= FLUSH_BYTES:
            self.flush()
        elif not self._is_flush_due:
            self._is_flush_due = True
            self.loop.call_soon(self.flush)

    def flush(self) -> None:
        self._queued, self._is_flush_due = 0, False
        data = self.take_output()
        if data and not self.transport.is_closing():
            self.transport.write(data)

    # ---- streams ----

    async def open_stream(self, headers: Headers) -> Stream:
        """Open a new stream. Block while the peer's limit on concurrent streams is reached."""
        while True:
            if not self.is_alive:
                raise StreamClosed("connection lost")
            if (stream_id := self.queue_new_stream(headers)) is not None:
                break
            self._stream_released.clear()
            await self._stream_released.wait()
        self.schedule_flush(0)
        stream = self._streams[stream_id] = Stream(self, stream_id)
        return stream

    def release(self, stream: Stream) -> None:
        """Stop tracking a stream that no longer has a reader."""
        self._streams.pop(stream.id, None)
        stream.on_reset = None
        self._stream_released.set()
        self._released_unacked += stream.pop_unacknowledged()
        if self._released_unacked >= ACK_THRESHOLD_BYTES:  # acknowledging is expensive, so batch it across streams
            owed, self._released_unacked = self._released_unacked, 0
            self.acknowledge(stream.id, owed)

    def _accept_stream(self, stream_id: int, headers: Headers) -> None:
        assert self._accept is not None
        stream = self._streams[stream_id] = Stream(self, stream_id)
        stream.headers = headers
        self._accept(stream)

    def _wake_all_writers(self) -> None:
        for stream in self._streams.values():
            stream.on_window_update()

    # ---- inbound flow control ----

    def _deliver_data(self, stream_id: int, data: bytes, size: int) -> None:
        """Pass received data to its stream. `size` is how much of the flow control window the data uses."""
        self._unacknowledged += size
        if (stream := self._streams.get(stream_id)) is not None:
            stream.on_data(data, size)
        else:
            self.acknowledge(stream_id, size)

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
            self.queue_window_update(stream_id, size)
            self.schedule_flush(0)

    # ---- framing ----

    @abstractmethod
    def queue_new_stream(self, headers: Headers) -> int | None:
        """Queue the headers that open a stream and return its ID, or return None if too many streams are open."""

    @abstractmethod
    def queue_headers(self, stream: Stream, headers: Headers, end: bool) -> None: ...

    @abstractmethod
    def queue_data(self, stream: Stream, data: bytes, end: bool) -> None:
        """Queue one frame of data, which must not be larger than `sendable_bytes`."""

    @abstractmethod
    def queue_reset(self, stream: Stream, code: str) -> None: ...

    @abstractmethod
    def queue_window_update(self, stream_id: int, size: int) -> None: ...

    @abstractmethod
    def queue_ping(self) -> None: ...

    @abstractmethod
    def queue_goaway(self) -> None: ...

    @abstractmethod
    def sendable_bytes(self, stream: Stream) -> int:
        """Return the size of the largest data frame that the flow control windows currently allow on the stream."""

    @abstractmethod
    def take_output(self) -> bytes:
        """Remove the queued frames and return their encoding."""


def _wake(waiter: asyncio.Future[None] | None) -> None:
    if waiter is not None and not waiter.done():
        waiter.set_result(None)
