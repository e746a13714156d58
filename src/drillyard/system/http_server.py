"""A small HTTP/1.1 server on loopback over h11, for other programs of this machine. What is served is an argument."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from dataclasses import dataclass
from typing import Any

import h11

from drillyard.system import ports

LOOPBACK = "127.0.0.1"
MOST_BODY = 1 << 20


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


Answer = Callable[[ServerRequest], Awaitable[Response]]


@asynccontextmanager
async def serving(answer: Answer, port: int = 0) -> AsyncIterator[int]:
    """Serves for the block, and gives the port; 0 lets the system choose it."""

    async def connected(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        try:
            await _Connection(answer, reader, writer).serve()
        except (ConnectionError, h11.RemoteProtocolError):
            pass  # the program has gone, or does not speak HTTP
        finally:
            writer.close()

    try:
        server = await asyncio.start_server(connected, LOOPBACK, port)
    except OSError as error:
        raise ports.refusal(port, error) from error
    try:
        yield server.sockets[0].getsockname()[1]
    finally:
        server.close()


class _Connection:
    def __init__(self, answer: Answer, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._answer = answer
        self._reader = reader
        self._writer = writer
        self._http = h11.Connection(h11.SERVER)

    async def serve(self) -> None:
        while isinstance(head := await self._event(), h11.Request):
            body = b""
            while isinstance(part := await self._event(), h11.Data):
                body += part.data
                if len(body) > MOST_BODY:
                    return
            request = ServerRequest(head.method.decode(), head.target.decode("ascii", "replace"), body)
            await self._send(await self._answer(request), has_body=request.method != "HEAD")
            if self._http.our_state is not h11.DONE or self._http.their_state is not h11.DONE:
                return
            self._http.start_next_cycle()

    async def _event(self) -> Any:
        while (event := self._http.next_event()) is h11.NEED_DATA:
            self._http.receive_data(await self._reader.read(1 << 16))
        return event

    async def _send(self, response: Response, *, has_body: bool) -> None:
        headers = [("Content-Type", response.content_type), ("Content-Length", str(len(response.body)))]
        head = h11.Response(status_code=response.status, headers=headers)
        body = [h11.Data(data=response.body)] if has_body else []
        self._writer.write(b"".join(self._http.send(part) or b"" for part in (head, *body, h11.EndOfMessage())))
        await self._writer.drain()
