"""A small asyncio HTTP/1.1 client, built on h11, for members' HTTP APIs and for webhooks.

GET requests use a connection pool and are retried if a pooled connection turns out to be closed. `send` always opens
a new connection. Redirects are not followed, so a response always comes from the member that was queried. Response
size is limited, and every failure raises `CallFailed`.

A general-purpose client library would take 0.4 s to import, a tenth of the run time of `drillyard up`.
"""

from __future__ import annotations

import asyncio
import json
from collections.abc import Awaitable
from dataclasses import dataclass
from typing import Any

import h11

from drillyard.clients import calls
from drillyard.clients.calls import CallFailed, Dial, dial_directly
from drillyard.wire import tls

MAX_RESPONSE_BYTES = 64 << 20
_CHUNK = 64 << 10

Headers = tuple[tuple[str, str], ...]


@dataclass(frozen=True, slots=True)
class HttpClientResponse:
    status: int
    body: bytes
    is_cut: bool = False  # the body was truncated to the requested `head_bytes`

    def json(self) -> Any:
        try:
            return json.loads(self.body)
        except ValueError as error:
            raise CallFailed(calls.MALFORMED, f"the response is not JSON: {_body_preview(self.body)!r}") from error

    def json_or_raise(self) -> Any:
        """Return the parsed JSON body. Raises CallFailed unless the status is 200."""
        if self.status != 200:
            raise CallFailed(calls.STATUS, f"HTTP {self.status}: {self.text}")
        return self.json()

    @property
    def text(self) -> str:
        return _body_preview(self.body)


class HttpClient:
    """An HTTP client for one member. `dial` resolves the member's address for each new connection."""

    def __init__(self, address: str, dial: Dial = dial_directly, *, is_tls: bool = False) -> None:
        self.address = address
        self._dial = dial
        self._is_tls = is_tls
        self._idle: list[_Connection] = []
        self._is_closed = False

    async def get(
        self, path: str, *, timeout_s: float, headers: Headers = (), head_bytes: int = 0
    ) -> HttpClientResponse:
        """Send a GET request. If `head_bytes` is set, read at most that much of the body and then disconnect."""
        return await self._await_response(self._get(_Request("GET", path, b"", headers, head_bytes)), timeout_s)

    async def send(
        self,
        method: str,
        path: str,
        body: object = None,
        *,
        timeout_s: float,
        headers: Headers = (),
        head_bytes: int = 0,
    ) -> HttpClientResponse:
        """Send a request with an optional JSON body on a new connection. The request is never retried."""
        request = _Request(method, path, b"" if body is None else json.dumps(body).encode(), headers, head_bytes)
        try:
            return await self._await_response(self._send_on_new_connection(request), timeout_s)
        except CallFailed as failed:
            failed.is_sent = request.is_sent
            raise

    async def _await_response(self, answer: Awaitable[HttpClientResponse], timeout_s: float) -> HttpClientResponse:
        try:
            async with asyncio.timeout(timeout_s):
                return await answer
        except TimeoutError:
            raise calls.timeout_error(self.address, timeout_s) from None
        except OSError as error:
            raise calls.from_os_error(self.address, error) from error
        except h11.RemoteProtocolError as error:
            raise CallFailed(calls.MALFORMED, f"{self.address} does not speak HTTP: {error}") from error

    async def get_json(self, path: str, *, timeout_s: float, headers: Headers = ()) -> Any:
        """Send a GET request and return the parsed JSON. Any status but 200 raises an error that quotes the body."""
        answer = await self.get(path, timeout_s=timeout_s, headers=headers)
        if answer.status != 200:
            raise CallFailed(calls.STATUS, f"{self.address} returned HTTP {answer.status}: {answer.text}")
        return answer.json()

    def close(self) -> None:
        self._is_closed = True
        while self._idle:
            self._idle.pop().close()

    async def _get(self, request: _Request) -> HttpClientResponse:
        while self._idle:
            kept = self._idle.pop()
            try:
                return await self._exchange(kept, request)
            except (ConnectionError, _StaleConnection):
                continue
        return await self._send_on_new_connection(request)

    async def _send_on_new_connection(self, request: _Request) -> HttpClientResponse:
        host, port = calls.split_address(self._dial(self.address))
        try:
            context = self._is_tls or tls.client_context(self.address, tls.HTTP)
            connected = await asyncio.open_connection(host, port, ssl=context)
            return await self._exchange(_Connection(*connected), request)
        except _StaleConnection as error:
            raise CallFailed(calls.BROKEN, f"{self.address} closed the connection") from error

    async def _exchange(self, connection: _Connection, request: _Request) -> HttpClientResponse:
        done = False
        try:
            answer = await connection.exchange(self.address, request)
            done = connection.is_reusable and not self._is_closed
            if done:
                self._idle.append(connection)
            return answer
        finally:
            if not done:
                connection.close()


@dataclass(slots=True)
class _Request:
    method: str
    path: str
    body: bytes = b""
    headers: Headers = ()
    head_bytes: int = 0
    is_sent: bool = False  # at least part of the request has been written


class _StaleConnection(Exception):
    """The server closed the connection without sending any data."""


class _Connection:
    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._reader = reader
        self._writer = writer
        self._machine = h11.Connection(h11.CLIENT)

    @property
    def is_reusable(self) -> bool:
        return self._machine.our_state is h11.IDLE

    async def exchange(self, host: str, request: _Request) -> HttpClientResponse:
        headers = [("Host", host), *request.headers]
        if request.body:
            headers += [("Content-Length", str(len(request.body))), ("Content-Type", "application/json")]
        head = h11.Request(method=request.method, target=request.path, headers=headers)
        sent = [head, *([h11.Data(data=request.body)] if request.body else []), h11.EndOfMessage()]
        request.is_sent = True
        self._writer.write(b"".join(self._machine.send(part) or b"" for part in sent))
        await self._writer.drain()
        status, parts, size, is_silent = 0, [], 0, True
        while True:
            event = self._machine.next_event()
            if event is h11.NEED_DATA:
                data = await self._reader.read(_CHUNK)
                if not data and is_silent:
                    raise _StaleConnection
                is_silent = False
                self._machine.receive_data(data)
            elif isinstance(event, h11.Response):
                status = event.status_code
            elif isinstance(event, h11.Data):
                parts.append(bytes(event.data))
                size += len(event.data)
                if 0 < request.head_bytes < size:
                    return HttpClientResponse(status, b"".join(parts)[: request.head_bytes], is_cut=True)
                if size > MAX_RESPONSE_BYTES:
                    text = f"the response to {request.path} is larger than {MAX_RESPONSE_BYTES >> 20} MiB"
                    raise CallFailed(calls.MALFORMED, text)
            elif isinstance(event, h11.EndOfMessage | h11.ConnectionClosed):
                break
        if self._machine.our_state is h11.DONE and self._machine.their_state is h11.DONE:
            self._machine.start_next_cycle()
        return HttpClientResponse(status, b"".join(parts))

    def close(self) -> None:
        self._writer.close()


def _body_preview(body: bytes) -> str:
    """Return the first 200 bytes of a body as a single line of text."""
    return " ".join(body[:200].decode("utf-8", "replace").split())
