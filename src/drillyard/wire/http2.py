"""HTTP/2 framing for the streams of a connection (see `streams`). No other module imports h2."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Any

from h2 import events
from h2.config import H2Configuration
from h2.connection import H2Connection
from h2.errors import ErrorCodes
from h2.exceptions import H2Error, TooManyStreamsError
from h2.settings import SettingCodes, Settings

from drillyard.wire.frames import PREFACE_BYTES, DataFrameCoalescer
from drillyard.wire.streams import (
    CONNECTION_WINDOW,
    MAX_FRAME_BYTES,
    MAX_STREAMS,
    STREAM_WINDOW,
    Headers,
    Stream,
    StreamClosed,
    StreamConnection,
)

_DEFAULT_WINDOW = 65535


class Http2Connection(StreamConnection):
    def __init__(self, accept: Callable[[Stream], None] | None = None) -> None:
        super().__init__(accept)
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
        self._joiner = DataFrameCoalescer(MAX_FRAME_BYTES, 0 if accept is None else PREFACE_BYTES)
        self._without_event = 0  # bytes received since the last HTTP/2 event

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        super().connection_made(transport)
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

    # ---- sending ----

    def queue_new_stream(self, headers: Headers) -> int | None:
        try:
            stream_id = self.h2.get_next_available_stream_id()
            self.h2.send_headers(stream_id, list(headers.items()))
        except TooManyStreamsError:
            return None
        except H2Error as error:
            self.drop(str(error))
            raise StreamClosed(str(error)) from error
        return stream_id

    def queue_headers(self, stream: Stream, headers: Headers, end: bool) -> None:
        self.h2.send_headers(stream.id, list(headers.items()), end_stream=end)

    def queue_data(self, stream: Stream, data: bytes, end: bool) -> None:
        try:
            if data:
                self.h2.send_data(stream.id, data, end_stream=end)
            else:
                self.h2.end_stream(stream.id)
        except H2Error as error:
            raise _closed_error(stream, error) from error

    def queue_reset(self, stream: Stream, code: str) -> None:
        self.h2.reset_stream(stream.id, error_code=ErrorCodes[code])

    def queue_window_update(self, stream_id: int, size: int) -> None:
        self.h2.acknowledge_received_data(size, stream_id)

    def queue_ping(self) -> None:
        self.h2.ping(b"drillyrd")

    def queue_goaway(self) -> None:
        self.h2.close_connection()

    def sendable_bytes(self, stream: Stream) -> int:
        try:
            return min(self.h2.local_flow_control_window(stream.id), self.h2.max_outbound_frame_size)
        except H2Error as error:
            raise _closed_error(stream, error) from error

    def take_output(self) -> bytes:
        return self.h2.data_to_send()

    # ---- h2 event handlers ----

    def _on_request(self, event: events.RequestReceived) -> None:
        self._accept_stream(event.stream_id, _to_headers(event.headers))

    def _on_response(self, event: events.ResponseReceived) -> None:
        stream = self._streams.get(event.stream_id)
        if stream is not None:
            stream.headers = _to_headers(event.headers)

    def _on_trailers(self, event: events.TrailersReceived) -> None:
        stream = self._streams.get(event.stream_id)
        if stream is not None:
            stream.trailers = _to_headers(event.headers)

    def _on_data(self, event: events.DataReceived) -> None:
        self._deliver_data(event.stream_id, event.data, event.flow_controlled_length)

    def _on_end(self, event: events.StreamEnded) -> None:
        stream = self._streams.get(event.stream_id)
        if stream is not None:
            stream.on_end()

    def _on_reset(self, event: events.StreamReset) -> None:
        stream = self._streams.get(event.stream_id)
        if stream is not None:
            stream.abort(
                f"stream reset by peer: {_error_code_name(event.error_code)}"
                if event.remote_reset
                else "Protocol error"
            )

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


def _to_headers(decoded: Any) -> Headers:
    return dict(decoded)


def _closed_error(stream: Stream, error: H2Error) -> StreamClosed:
    return StreamClosed(stream.failure or f"the stream is closed: {error}")


def _error_code_name(code: ErrorCodes | int | None) -> str:
    return code.name if isinstance(code, ErrorCodes) else str(code)
