"""A small HTTP/1.1 loopback server, built on h11, that passes each request to a handler."""

from __future__ import annotations

import asyncio
import json
import re
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass
from typing import Any

import h11

from drillyard.inputs.limits import MAX_REQUEST_BYTES, InputTooLarge
from drillyard.system import ports

LOOPBACK = "127.0.0.1"
DRAIN_TIMEOUT_S = 5.0  # how long to drain a rejected request, so that the client can read the error response
MAX_REASON_CHARS = 200


@dataclass(frozen=True, slots=True)
class ServerRequest:
    method: str
    target: str  # path and query
    body: bytes


@dataclass(frozen=True, slots=True)
class Response:
    status: int
    body: bytes
    content_type: str
    reason: str = ""  # any text for the status line


RequestHandler = Callable[[ServerRequest], Awaitable[Response]]


@asynccontextmanager
async def run_http_server(answer: RequestHandler, port: int = 0, host: str = LOOPBACK) -> AsyncIterator[int]:
    """Serve requests for the duration of the `with` block, and yield the port. Port 0 picks a free port."""

    async def handle_connection(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        try:
            await _Connection(answer, reader, writer).serve()
        except (ConnectionError, h11.LocalProtocolError):
            pass  # the client disconnected or cannot accept a response
        finally:
            writer.close()

    try:
        server = await asyncio.start_server(handle_connection, host, port)
    except OSError as error:
        raise ports.listen_error(port, error) from error
    try:
        yield server.sockets[0].getsockname()[1]
    finally:
        server.close()


def _to_reason_phrase(text: str) -> str:
    """Reduce text to one short line of printable ASCII. It may quote a request, and must not end the status line."""
    phrase = re.sub(r"[^ -~]+", " ", text)
    return phrase if len(phrase) <= MAX_REASON_CHARS else f"{phrase[: MAX_REASON_CHARS - 3]}..."


class _Connection:
    def __init__(self, answer: RequestHandler, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._handler = answer
        self._reader = reader
        self._writer = writer
        self._http = h11.Connection(h11.SERVER)

    async def serve(self) -> None:
        try:
            await self._handle_requests()
        except InputTooLarge as error:
            await self._send_error(413, str(error))
        except h11.RemoteProtocolError as error:
            await self._send_error(error.error_status_hint, f"this is not an HTTP request: {error!s:.200}")

    async def _handle_requests(self) -> None:
        while isinstance(head := await self._next_event(), h11.Request):
            body = await self._read_body(head)
            request = ServerRequest(head.method.decode(), head.target.decode("ascii", "replace"), body)
            await self._send(await self._handler(request), has_body=request.method != "HEAD")
            if self._http.our_state is not h11.DONE or self._http.their_state is not h11.DONE:
                return
            self._http.start_next_cycle()

    async def _read_body(self, head: h11.Request) -> bytes:
        """Read the request body. Raises `InputTooLarge` if it exceeds `MAX_REQUEST_BYTES`."""
        size, body = int(dict(head.headers).get(b"content-length", 0)), bytearray()
        if size <= MAX_REQUEST_BYTES and self._http.they_are_waiting_for_100_continue:
            self._writer.write(self._http.send(h11.InformationalResponse(status_code=100, headers=[])) or b"")
        while max(size, len(body)) <= MAX_REQUEST_BYTES:
            if not isinstance(part := await self._next_event(), h11.Data):
                return bytes(body)
            body += part.data
        raise InputTooLarge("the body", MAX_REQUEST_BYTES)

    async def _send_error(self, status: int, why: str) -> None:
        response = Response(status, json.dumps({"error": why}).encode() + b"\n", "application/json", why)
        await self._send(response, has_body=True, is_last=True)
        with suppress(OSError):  # includes TimeoutError
            self._writer.write_eof()
            async with asyncio.timeout(DRAIN_TIMEOUT_S):
                while await self._reader.read(1 << 16):
                    pass

    async def _next_event(self) -> Any:
        while (event := self._http.next_event()) is h11.NEED_DATA:
            self._http.receive_data(await self._reader.read(1 << 16))
        return event

    async def _send(self, response: Response, *, has_body: bool, is_last: bool = False) -> None:
        headers = [("Content-Type", response.content_type), ("Content-Length", str(len(response.body)))]
        headers += [("Connection", "close")] if is_last else []
        head = h11.Response(status_code=response.status, headers=headers, reason=_to_reason_phrase(response.reason))
        body = [h11.Data(data=response.body)] if has_body else []
        self._writer.write(b"".join(self._http.send(part) or b"" for part in (head, *body, h11.EndOfMessage())))
        await self._writer.drain()
