"""A small asyncio HTTP/1.1 client for members' HTTP APIs and for webhooks.

GET requests use a connection pool and are retried if a pooled connection turns out to be closed. `send` always opens
a new connection. Redirects are not followed, so a response always comes from the member that was queried. Response
size is limited, and every failure raises `CallFailed`.

A general-purpose client library would take 0.4 s to import, a tenth of the run time of `drillyard up`.
"""

from __future__ import annotations

import asyncio
import json
from dataclasses import dataclass, field
from typing import Any

import h11
import msgspec

from drillyard.clients import calls
from drillyard.clients.calls import CallFailed, Dial, dial_directly
from drillyard.wire import tls
from drillyard.wire.http1 import ConnectionPool, OutgoingRequest

MAX_RESPONSE_BYTES = 64 << 20

Headers = tuple[tuple[str, str], ...]


@dataclass(frozen=True, slots=True)
class HttpClientResponse:
    status: int
    body: bytes
    is_cut: bool = False  # the body was truncated to the requested `head_bytes`
    header_lines: bytes = field(default=b"", compare=False)

    def header(self, name: str) -> str:
        """Return the value of the header with this lower-case name, or "" if there is none."""
        pairs = (line.partition(":") for line in self.header_lines.decode("latin-1").splitlines())
        return next((value.strip() for key, _, value in pairs if key.lower() == name), "")

    def json(self) -> Any:
        try:
            return msgspec.json.decode(self.body)
        except (msgspec.DecodeError, ValueError):
            pass  # the slower standard parser accepts more, such as NaN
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
        self._pool = ConnectionPool(
            lambda: (*calls.split_address(dial(address)), is_tls or tls.client_context(address, tls.HTTP)),
            server_name=address.rpartition(":")[0].strip("[]"),
        )

    async def get(
        self, path: str, *, timeout_s: float, headers: Headers = (), head_bytes: int = 0
    ) -> HttpClientResponse:
        """Send a GET request. If `head_bytes` is set, read at most that much of the body and then disconnect."""
        request = OutgoingRequest(
            "GET", path, (("Host", self.address), *headers), b"", head_bytes or MAX_RESPONSE_BYTES
        )
        return await self._exchange(request, timeout_s, may_repeat=True)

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
        data, headers = b"" if body is None else json.dumps(body).encode(), (("Host", self.address), *headers)
        if data:
            headers += (("Content-Length", str(len(data))), ("Content-Type", "application/json"))
        request = OutgoingRequest(method, path, headers, data, head_bytes or MAX_RESPONSE_BYTES)
        try:
            return await self._exchange(request, timeout_s, may_repeat=False)
        except CallFailed as failed:
            failed.is_sent = request.is_sent
            raise

    async def _exchange(self, request: OutgoingRequest, timeout_s: float, *, may_repeat: bool) -> HttpClientResponse:
        try:
            async with asyncio.timeout(timeout_s):
                response = await self._pool.send(request, may_repeat=may_repeat)
        except TimeoutError:
            self._pool.discard_idle_connections()
            raise calls.timeout_error(self.address, timeout_s) from None
        except OSError as error:
            raise calls.from_os_error(self.address, error) from error
        except h11.RemoteProtocolError as error:
            raise CallFailed(calls.MALFORMED, f"{self.address} does not speak HTTP: {error}") from error
        if response.is_truncated and request.max_response_bytes == MAX_RESPONSE_BYTES:
            text = f"the response to {request.target} is larger than {MAX_RESPONSE_BYTES >> 20} MiB"
            raise CallFailed(calls.MALFORMED, text)
        return HttpClientResponse(response.status, response.body, response.is_truncated, response.header_lines)

    async def get_json(self, path: str, *, timeout_s: float, headers: Headers = ()) -> Any:
        """Send a GET request and return the parsed JSON. Any status but 200 raises an error that quotes the body."""
        answer = await self.get(path, timeout_s=timeout_s, headers=headers)
        if answer.status != 200:
            raise CallFailed(calls.STATUS, f"{self.address} returned HTTP {answer.status}: {answer.text}")
        return answer.json()

    def close(self) -> None:
        self._pool.close()


def _body_preview(body: bytes) -> str:
    """Return the first 200 bytes of a body as a single line of text."""
    return " ".join(body[:200].decode("utf-8", "replace").split())
