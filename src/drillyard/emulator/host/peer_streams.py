"""The wire protocol that carries Raft messages from one member to another.

The protocol does not use gRPC, because handling HTTP/2 in Python costs more than the Raft round itself. After
`PREFACE`, both sides send frames that consist of a four-byte length and a payload.

- The sender's first frame identifies the sender and the recipient. Each later frame holds one envelope (a serialised
  Raft message).
- An empty frame from the sender is a ping. The receiver responds with an empty frame.
- A non-empty frame from the receiver gives its reason for closing the connection.
- Either side closes the connection after three keepalive periods without data. The periods are counted by timer
  callbacks rather than by elapsed time, because this process may itself have been paused while the response sat in
  the socket buffer.
"""

from __future__ import annotations

import asyncio
import struct
from collections.abc import Callable
from typing import cast

from drillyard.emulator.host.raft_codec import MalformedRecord
from drillyard.wire.rpc import MAX_MESSAGE, RpcError

PREFACE = b"\0drillyard raft 1\r\n\r\n"
FRAMES_PER_ITERATION = 128  # frames to process before yielding to the event loop
WRITE_BUFFER = 1 << 20  # the sender pauses when this many bytes are unsent
_LENGTH = struct.Struct(">I")
_LENGTH_BYTES = _LENGTH.size


def encode_frame(payload: bytes) -> bytes:
    return _LENGTH.pack(len(payload)) + payload


class _FramedProtocol(asyncio.Protocol):
    transport: asyncio.Transport
    on_lost: Callable[[], None] | None = None

    def __init__(self) -> None:
        self.failure = ""  # the reason why the connection was closed
        self.is_timed_out = False
        self._loop = asyncio.get_running_loop()
        self._received = bytearray()
        self._has_backlog = False  # buffered frames are waiting for the next loop iteration
        self._silent_periods = 0
        self._timer: asyncio.TimerHandle | None = None

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = cast(asyncio.Transport, transport)

    def data_received(self, data: bytes) -> None:
        self._silent_periods = 0
        is_one_frame = len(data) > _LENGTH_BYTES and _LENGTH.unpack_from(data)[0] == len(data) - _LENGTH_BYTES
        if is_one_frame and not self._received and not self.failure:  # the usual case needs no buffering
            self._on_frame(data[_LENGTH_BYTES:])
            return
        self._received += data
        if not self._has_backlog:
            self._process_frames()

    def _process_frames(self) -> None:
        received = self._received
        for _ in range(FRAMES_PER_ITERATION):
            if len(received) < _LENGTH_BYTES or self.failure:
                return
            (length,) = _LENGTH.unpack_from(received)
            end = _LENGTH_BYTES + length
            if len(received) < end:
                if length > MAX_MESSAGE:
                    self.end_connection("the peer does not use the Raft protocol of this version of Drillyard")
                return
            payload = memoryview(received)[_LENGTH_BYTES:end].tobytes()
            del received[:end]
            self._on_frame(payload)
        if not self.transport.is_closing():
            self._has_backlog = True
            self.transport.pause_reading()
            self._loop.call_soon(self._process_backlog)

    def _process_backlog(self) -> None:
        self._has_backlog = False
        self._process_frames()
        if not self._has_backlog and not self.transport.is_closing():
            self.transport.resume_reading()

    def _on_frame(self, payload: bytes) -> None:
        raise NotImplementedError

    def write(self, frames: bytes) -> None:
        if not self.transport.is_closing():
            self.transport.write(frames)

    def keep_alive(self, period_s: float) -> None:
        if self._silent_periods == 3:
            self.is_timed_out = True
            self.end_connection(f"no sign of life for {3 * period_s:.1f} s")
        elif not self.failure:
            self._silent_periods += 1
            self._timer = self._loop.call_later(period_s, self.keep_alive, period_s)

    def end_connection(self, reason: str = "connection closed") -> None:
        """Abort the connection without flushing, because the peer may never read the unsent data."""
        self.failure = self.failure or reason
        self.transport.abort()

    def connection_lost(self, exc: Exception | None) -> None:
        self.failure = self.failure or (f"connection lost: {exc}" if exc else "connection lost")
        if self._timer is not None:
            self._timer.cancel()
        if self.on_lost is not None:
            self.on_lost()


class PeerSender(_FramedProtocol):
    """The sending end of a Raft stream.

    `on_room` is called when the write buffer has room again. `on_answer` is called on the first ping response. Only a
    response shows that the peer is running, because the kernel also accepts connections for a paused process.
    """

    def __init__(self, hello: bytes, on_room: Callable[[], None], on_answer: Callable[[], None]) -> None:
        super().__init__()
        self.has_room = True
        self.lost = asyncio.Event()
        self.on_lost = self.lost.set
        self._hello = hello
        self._on_room = on_room
        self._on_answer = on_answer
        self._is_answered = False

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        super().connection_made(transport)
        self.transport.set_write_buffer_limits(high=WRITE_BUFFER)
        self.write(PREFACE + encode_frame(self._hello))

    def keep_alive(self, period_s: float) -> None:
        super().keep_alive(period_s)
        self.write(encode_frame(b""))

    def pause_writing(self) -> None:
        self.has_room = False

    def resume_writing(self) -> None:
        self.has_room = True
        self._loop.call_soon(self._on_room)

    def _on_frame(self, payload: bytes) -> None:
        if payload:
            self.end_connection(payload.decode(errors="replace"))
        elif not self._is_answered:
            self._is_answered = True
            self._on_answer()


class PeerReceiver(_FramedProtocol):
    """The receiving end of a Raft stream, which handles everything after the preface.

    `on_hello` and `deliver` can reject the stream by raising `RpcError` or `MalformedRecord`.
    """

    def __init__(self, on_hello: Callable[[bytes], None], deliver: Callable[[bytes], None]) -> None:
        super().__init__()
        self._frame_handler = on_hello
        self._deliver = deliver

    def _on_frame(self, payload: bytes) -> None:
        if not payload:
            self.write(encode_frame(b""))
            return
        try:
            self._frame_handler(payload)
        except (RpcError, MalformedRecord) as refusal:
            self.failure = str(refusal)
            self.write(encode_frame(self.failure.encode()))
            self.transport.close()
        self._frame_handler = self._deliver
