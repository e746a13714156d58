"""A connection that carries Raft messages from one member to another, and its two ends.

It is not gRPC: HTTP/2 costs Python more than the Raft round that it would carry. After `PREFACE` each side sends
frames: four bytes of length, then the payload.

- The sender's first frame says who speaks to whom. Each further frame is one envelope.
- An empty frame of the sender is a ping, and an empty frame of the receiver its answer.
- Any other frame of the receiver says why it ends the connection.
- Either side gives up after three silent periods. They are counted, not timed: what stood still may have been this
  process, and then the answer waits in the socket.
"""

from __future__ import annotations

import asyncio
import struct
from collections.abc import Callable
from typing import cast

from drillyard.emulator.host.raft_codec import MalformedRecord
from drillyard.wire.rpc import MAX_MESSAGE, RpcError

PREFACE = b"\0drillyard raft 1\r\n\r\n"
SLICE_FRAMES = 128  # are read before the loop gets its turn
WRITE_BUFFER = 1 << 20  # unsent bytes after which the sender waits
_LENGTH = struct.Struct(">I")


def framed(payload: bytes) -> bytes:
    return _LENGTH.pack(len(payload)) + payload


class _End(asyncio.Protocol):
    transport: asyncio.Transport
    on_lost: Callable[[], None] | None = None

    def __init__(self) -> None:
        self.failure = ""  # why the connection has ended
        self.is_timed_out = False
        self._loop = asyncio.get_running_loop()
        self._received = bytearray()
        self._is_behind = False  # frames wait for the next turn of the loop
        self._silent_periods = 0
        self._timer: asyncio.TimerHandle | None = None

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = cast(asyncio.Transport, transport)

    def data_received(self, data: bytes) -> None:
        self._silent_periods = 0
        self._received += data
        if not self._is_behind:
            self._read()

    def _read(self) -> None:
        received = self._received
        for _ in range(SLICE_FRAMES):
            if len(received) < _LENGTH.size or self.failure:
                return
            (length,) = _LENGTH.unpack_from(received)
            end = _LENGTH.size + length
            if len(received) < end:
                if length > MAX_MESSAGE:
                    self.end_connection("the other side sends no Raft messages of this version of Drillyard")
                return
            payload = bytes(memoryview(received)[_LENGTH.size : end])
            del received[:end]
            self._on_frame(payload)
        if not self.transport.is_closing():
            self._is_behind = True
            self.transport.pause_reading()
            self._loop.call_soon(self._catch_up)

    def _catch_up(self) -> None:
        self._is_behind = False
        self._read()
        if not self._is_behind and not self.transport.is_closing():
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
        """At once: the other side may never read what is unsent."""
        self.failure = self.failure or reason
        self.transport.abort()

    def connection_lost(self, exc: Exception | None) -> None:
        self.failure = self.failure or (f"connection lost: {exc}" if exc else "connection lost")
        if self._timer is not None:
            self._timer.cancel()
        if self.on_lost is not None:
            self.on_lost()


class PeerSender(_End):
    """`on_room` is called when `has_room` holds again, `on_answer` at the first answer. Only that shows that the
    other member runs: the kernel accepts connections for a stopped process, too."""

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
        self.write(PREFACE + framed(self._hello))

    def keep_alive(self, period_s: float) -> None:
        super().keep_alive(period_s)
        self.write(framed(b""))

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


class PeerReceiver(_End):
    """Gets what follows the preface. `on_hello` and `deliver` refuse by `RpcError` or `MalformedRecord`."""

    def __init__(self, on_hello: Callable[[bytes], None], deliver: Callable[[bytes], None]) -> None:
        super().__init__()
        self._take = on_hello
        self._deliver = deliver

    def _on_frame(self, payload: bytes) -> None:
        if not payload:
            self.write(framed(b""))
            return
        try:
            self._take(payload)
        except (RpcError, MalformedRecord) as refusal:
            self.failure = str(refusal)
            self.write(framed(self.failure.encode()))
            self.transport.close()
        self._take = self._deliver
