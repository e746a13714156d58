"""A cheap replacement for HTTP/2 framing, for the virtual network, which delivers every write in one piece.

Encoding and parsing HTTP/2 in Python costs more than serving most calls. Here each write is a MessagePack list of
frames instead. The frames correspond to HTTP/2's, and have the same payloads, flow control windows and stream limit.
They still travel as bytes, so bandwidth, backpressure and network faults affect them in the same way. Headers are not
compressed, which adds about 200 bytes to a call.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Any

from msgspec import DecodeError, msgpack

from drillyard.wire.streams import (
    CONNECTION_WINDOW,
    MAX_FRAME_BYTES,
    MAX_STREAMS,
    NO_ERROR,
    Headers,
    Stream,
    StreamConnection,
)

PREFACE = b"PRI * HTTP/2.0 packed"  # starts like HTTP/2's preface, so that listeners recognise the connection as gRPC
_DATA, _OPEN, _HEADERS, _RESET, _WINDOW_UPDATE, _PING, _PONG, _GOAWAY = range(8)

Frame = tuple[int, int, Any, bool]  # kind, stream ID, payload, and whether the frame ends the stream
_encode, _decode = msgpack.Encoder().encode, msgpack.Decoder(list[Frame]).decode


class PackedConnection(StreamConnection):
    def __init__(self, accept: Callable[[Stream], None] | None = None) -> None:
        super().__init__(accept)
        self._frames: list[Frame] = []
        self._last_stream_id = 0
        self._window = CONNECTION_WINDOW  # bytes that may still be sent on all streams together

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        super().connection_made(transport)
        self.transport.write(PREFACE)

    # ---- receiving ----

    def data_received(self, data: bytes) -> None:
        self._has_received = True
        if self.transport.is_closing():  # a network fault can deliver delayed data after the connection was closed
            return
        try:
            frames = _decode(data)
        except DecodeError as error:
            if data != PREFACE:
                self.drop(f"HTTP/2 protocol violation: {error}")
            return
        for kind, stream_id, payload, end in frames:
            stream = self._streams.get(stream_id)
            if kind == _DATA:
                self._deliver_data(stream_id, payload, len(payload))
            elif kind == _OPEN:
                self._accept_stream(stream_id, payload)
            elif kind != _HEADERS:
                self._on_control_frame(kind, stream, payload)
            elif stream is not None and stream.headers is None:
                stream.headers = payload
            elif stream is not None:
                stream.trailers = payload
            if end and stream is not None:
                stream.on_end()

    def _on_control_frame(self, kind: int, stream: Stream | None, payload: Any) -> None:
        if kind == _RESET and stream is not None:
            stream.abort(f"stream reset by peer: {payload}")
        elif kind == _WINDOW_UPDATE:
            self._window += payload
            if stream is not None:
                stream.send_window += payload
            self._wake_all_writers()
        elif kind == _PING:
            self._frames.append((_PONG, 0, None, False))
            self.flush()
        elif kind == _GOAWAY:
            self.drop(f"connection closed by peer: {NO_ERROR}")

    # ---- sending ----

    def queue_new_stream(self, headers: Headers) -> int | None:
        if len(self._streams) >= MAX_STREAMS:
            return None
        self._last_stream_id += 1
        self._frames.append((_OPEN, self._last_stream_id, headers, False))
        return self._last_stream_id

    def queue_headers(self, stream: Stream, headers: Headers, end: bool) -> None:
        self._frames.append((_HEADERS, stream.id, headers, end))

    def queue_data(self, stream: Stream, data: bytes, end: bool) -> None:
        self._window -= len(data)
        stream.send_window -= len(data)
        self._frames.append((_DATA, stream.id, data, end))

    def queue_reset(self, stream: Stream, code: str) -> None:
        self._frames.append((_RESET, stream.id, code, False))

    def queue_window_update(self, stream_id: int, size: int) -> None:
        self._frames.append((_WINDOW_UPDATE, stream_id, size, False))

    def queue_ping(self) -> None:
        self._frames.append((_PING, 0, None, False))

    def queue_goaway(self) -> None:
        self._frames.append((_GOAWAY, 0, None, False))

    def sendable_bytes(self, stream: Stream) -> int:
        return min(self._window, stream.send_window, MAX_FRAME_BYTES)

    def take_output(self) -> bytes:
        frames, self._frames = self._frames, []
        return _encode(frames) if frames else b""
