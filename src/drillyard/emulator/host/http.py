"""The members' HTTP/1.1 server, built on h11.

- Responses match those of Go servers where clients depend on it: the 404 body is "404 page not found", and JSON is
  indented by two spaces.
- Anyone can connect, so requests are limited. Headers must arrive within `HEAD_S` seconds and fit in 64 KiB. The body
  must arrive within `BODY_S` seconds and fit in `MAX_BODY`. A client that does not read its response is disconnected.
  Malformed HTTP gets a 400 response, and the connection is closed.
- A web page can make a browser POST to loopback. A request that may write is therefore rejected if it is
  cross-origin, or if its Host header is neither an IP address nor one of this server's names.
- If a handler raises, the client gets a 500 response and `on_error` is called. The connection stays open.
- A streaming response is the last response on its connection, and ends when the client closes its side.
- h11 costs more than most handlers, and probes repeat the same few requests. A short GET that arrives in a single read
  is therefore parsed only once and then cached, and its response is written without h11's state machine.

Protocol upgrades and streaming request bodies are not supported.
"""

from __future__ import annotations

import asyncio
import ipaddress
import json
import time
from collections.abc import Awaitable, Callable, Mapping, Sequence
from functools import lru_cache
from typing import Any, cast
from urllib.parse import parse_qs, unquote, unquote_to_bytes

import h11
from msgspec import Struct, field
from msgspec.structs import replace

from drillyard.system import environment

HEAD_S = 10.0
BODY_S = 30.0
IDLE_S = 120.0
DRAIN_S = 30.0
LINGER_S = 2.0  # lets a rejected client finish sending, so that it sees the error instead of a connection reset
MAX_HEADER_BYTES = 64 << 10
MAX_BODY = 8 << 20
MAX_CACHED_REQUEST_BYTES = 1024
MAX_CACHED_REQUESTS = 256
JSON = "application/json; charset=UTF-8"
TEXT = "text/plain; charset=utf-8"
SAFE_METHODS = frozenset({"GET", "HEAD", "OPTIONS"})
_REASONS = {200: "OK", 204: "No Content", 400: "Bad Request", 403: "Forbidden", 404: "Not Found"}
_REASONS |= {405: "Method Not Allowed", 408: "Request Timeout", 413: "Request Entity Too Large"}
_REASONS |= {406: "Not Acceptable", 431: "Request Header Fields Too Large", 500: "Internal Server Error"}
_REASONS |= {503: "Service Unavailable"}
_DAYS = ("Mon", "Tue", "Wed", "Thu", "Fri", "Sat", "Sun")
_MONTHS = ("Jan", "Feb", "Mar", "Apr", "May", "Jun", "Jul", "Aug", "Sep", "Oct", "Nov", "Dec")


class HttpRequest(Struct, frozen=True):
    method: str
    path: str  # percent-decoded
    target: str  # the raw request target, including the query string
    query: Mapping[str, list[str]]
    headers: Mapping[str, str]  # names in lower case
    body: bytes = b""
    params: Mapping[str, str] = field(default_factory=dict)  # values of the route's {name} placeholders
    client: tuple[str, str] = ("", "")  # the client's host and port
    version: str = "1.1"

    def query_param(self, name: str, default: str = "") -> str:
        """Return the first value of a query parameter."""
        return self.query.get(name, [default])[0]

    def query_param_bytes(self, name: str) -> bytes:
        """Return the first value of a query parameter as raw bytes, for binary values such as keys."""
        for pair in self.target.partition("?")[2].split("&"):
            given, _, value = pair.partition("=")
            if unquote_to_bytes(given) == name.encode():
                return unquote_to_bytes(value.replace("+", " "))
        return b""


WriteChunk = Callable[[bytes], Awaitable[None]]


class HttpResponse(Struct, frozen=True):
    status: int = 200
    body: bytes = b""
    content_type: str = ""  # if empty, no Content-Type header is sent
    headers: Sequence[tuple[str, str]] = ()
    stream: Callable[[WriteChunk], Awaitable[None]] | None = None  # writes the body in chunks


HttpHandler = Callable[[HttpRequest], Awaitable[HttpResponse]]
RouteMatch = tuple[str, Mapping[str, str], HttpHandler]  # the method, the values of the placeholders, and the handler


def json_response(value: Any, status: int = 200) -> HttpResponse:
    return HttpResponse(status, json_bytes(value, indent=2) + b"\n", JSON)


def text_response(text: str, status: int = 200) -> HttpResponse:
    return HttpResponse(status, text.encode(), TEXT)


def error_response(text: str, status: int) -> HttpResponse:
    """Build a plain-text error response with a trailing newline, like Go's `http.Error`."""
    return HttpResponse(status, text.encode() + b"\n", TEXT, (("X-Content-Type-Options", "nosniff"),))


def json_bytes(value: Any, indent: int | None = None) -> bytes:
    """Encode JSON the way Go does: as UTF-8, with HTML-sensitive characters escaped."""
    separators = (",", ": ") if indent else (",", ":")
    text = json.dumps(value, indent=indent, ensure_ascii=False, separators=separators)
    for character in "<>&\u2028\u2029":
        if character in text:
            text = text.replace(character, f"\\u{ord(character):04x}")
    return text.encode("utf-8", "backslashreplace")


ANY_HOST = "*"  # wildcard host, for a server that listens on all addresses and so cannot know all of its names
NOT_FOUND = error_response("404 page not found", 404)


class Router:
    """Dispatches requests to handlers by method and path.

    In a route pattern, `{name}` matches any one path segment. The optional argument `missing` replaces the default
    404 and 405 responses.
    """

    def __init__(self, hosts: Sequence[str] = (), missing: HttpResponse | None = None) -> None:
        self._missing = missing
        self._routes: dict[int, list[tuple[str, list[str], HttpHandler]]] = {}  # by number of path segments
        self._matches: dict[str, list[RouteMatch]] = {}  # caches the matching routes of recently requested paths
        self._hosts = frozenset({"localhost", *(host.lower() for host in hosts)})

    def add(self, method: str, pattern: str, handler: HttpHandler) -> None:
        segments = pattern.split("/")
        self._routes.setdefault(len(segments), []).append((method, segments, handler))
        self._matches.clear()

    def max_body(self, target: bytes) -> int:
        return MAX_BODY

    async def dispatch(self, request: HttpRequest) -> HttpResponse:
        allowed: set[str] = set()
        wanted = "GET" if request.method == "HEAD" else request.method
        for method, params, handler in self._matching_routes(_raw_path(request.target)):
            allowed.add(method)
            if method == wanted:
                refusal = self._check_host_and_origin(request)
                if refusal is not None:
                    return error_response(refusal, 403)
                return await handler(replace(request, params=params))
        if self._missing is not None:
            return self._missing
        if allowed:
            return HttpResponse(405, headers=(("Allow", ", ".join(sorted(allowed))),))
        return NOT_FOUND

    def _matching_routes(self, path: str) -> list[RouteMatch]:
        if (matches := self._matches.get(path)) is None:
            segments = [unquote(segment) for segment in path.split("/")]
            matches = [
                (method, params, handler)
                for method, pattern, handler in self._routes.get(len(segments), ())
                if (params := _match_route(pattern, segments)) is not None
            ]
            if len(self._matches) >= MAX_CACHED_REQUESTS:
                self._matches.clear()
            if len(path) <= MAX_CACHED_REQUEST_BYTES:
                self._matches[path] = matches
        return matches

    def _check_host_and_origin(self, request: HttpRequest) -> str | None:
        if request.method in SAFE_METHODS:
            return None
        host = _parse_host_header(request.headers.get("host", ""))
        origin = request.headers.get("origin")  # browsers always send this header with a write request
        allows_any_host = ANY_HOST in self._hosts and origin is None
        if host not in self._hosts and not _is_ip_address(host) and not allows_any_host:
            return f"write requests must use an IP address or localhost, not the host {host!r}"
        if origin is not None and origin.partition("://")[2] != request.headers.get("host"):
            return f"cross-origin write requests from {origin!r} are not allowed"
        return None


class HttpProtocol(asyncio.Protocol):
    """Serves one keep-alive HTTP/1.1 connection. `on_lost` is called when the connection closes."""

    on_lost: Callable[[], None] | None = None

    def __init__(self, router: Router, on_error: Callable[[str, Exception], None]) -> None:
        self._router = router
        self._on_error = on_error
        self._http = h11.Connection(h11.SERVER, max_incomplete_event_size=MAX_HEADER_BYTES)
        self._loop = asyncio.get_running_loop()
        self._request: h11.Request | None = None
        self._cached_request = b""  # the request being served, if h11 has not seen it
        self._is_between_requests = True  # no part of the next request has arrived
        self._body = bytearray()
        self._task: asyncio.Task[None] | None = None
        self._timer: asyncio.TimerHandle | None = None
        self._received_eof = False
        self._refused = False
        self._is_streaming = False
        self._writable = asyncio.Event()
        self._writable.set()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = cast(asyncio.Transport, transport)
        host, port, *_ = transport.get_extra_info("peername") or ("", "")
        self._client = (host, str(port))
        self._set_timeout(HEAD_S)

    def connection_lost(self, exc: Exception | None) -> None:
        self._set_timeout(None)
        self._writable.set()
        if self._task is not None:
            self._task.cancel()
        if self.on_lost is not None:
            self.on_lost()

    def end_connection(self) -> None:
        """Close the connection immediately, discarding any unsent response."""
        self.transport.abort()

    def pause_writing(self) -> None:
        self._writable.clear()

    def resume_writing(self) -> None:
        self._writable.set()

    def eof_received(self) -> bool:
        self._received_eof = True
        if self._task is None:
            self._feed(b"")
        return self._task is not None and not self._is_streaming  # stay open to send a pending response

    def data_received(self, data: bytes) -> None:
        if self._refused or self._is_streaming:
            return
        if self._cached_request:  # a network fault delivers delayed data even though reading is paused
            self._catch_up_parser()
        if self._is_between_requests:
            self._is_between_requests = False
            if len(data) <= MAX_CACHED_REQUEST_BYTES and (request := _parse_simple_get(data)) is not None:
                self._cached_request = data
                self._start_serving(replace(request, client=self._client))
                return
            self._set_timeout(HEAD_S)
        self._feed(data)

    def _catch_up_parser(self) -> None:
        """Show h11 the cached request that is being served, so that it can take over the exchange."""
        self._http.receive_data(self._cached_request)
        self._cached_request = b""
        self._http.next_event()  # the request
        self._http.next_event()  # the end of its empty body

    def _feed(self, data: bytes | None) -> None:
        """Feed data to the parser and handle the resulting events. Empty bytes mean EOF; None means no new data."""
        try:
            if data is not None:
                self._http.receive_data(data)
            self._process_events()
        except h11.RemoteProtocolError as error:
            self._reject_and_close(error_response(f"{error.error_status_hint} {error}", error.error_status_hint))

    def _process_events(self) -> None:
        while self._task is None and not self._refused:
            event = self._http.next_event()
            if isinstance(event, h11.Request):
                # h11 skips its header size limit if the headers arrive in one read.
                if _header_size(event) > MAX_HEADER_BYTES:
                    self._reject_and_close(
                        error_response(f"431 request headers must be at most {MAX_HEADER_BYTES} bytes", 431)
                    )
                    return
                self._request = event
                self._body.clear()
                self._set_timeout(BODY_S)
                if self._http.they_are_waiting_for_100_continue:
                    self._send(h11.InformationalResponse(status_code=100, headers=[]))
            elif isinstance(event, h11.Data):
                self._body += event.data
                if len(self._body) > (most := self._router.max_body(cast(h11.Request, self._request).target)):
                    self._reject_and_close(error_response(f"413 the request body must be at most {most} bytes", 413))
            elif isinstance(event, h11.EndOfMessage):
                self._start_serving(_build_request(cast(h11.Request, self._request), bytes(self._body), self._client))
                self._body.clear()
            elif isinstance(event, h11.ConnectionClosed):
                self.transport.close()
                return
            else:  # h11 is waiting for more data, or for the response to the previous request
                return

    def _start_serving(self, request: HttpRequest) -> None:
        self._set_timeout(None)
        self.transport.pause_reading()
        self._task = self._loop.create_task(self._serve(request))

    async def _serve(self, request: HttpRequest) -> None:
        try:
            response = await self._router.dispatch(request)
        except Exception as error:
            self._on_error(f"{request.method} {request.path}", error)
            response = error_response(f"{type(error).__name__} in the handler; see the member's log", 500)
        if response.stream is not None:
            await self._write_stream(request, response)
            return
        if self._cached_request and any(name.lower() == "connection" for name, _ in response.headers):
            self._catch_up_parser()  # h11 decides whether the connection stays open
        is_cached, self._cached_request = bool(self._cached_request), b""
        if not is_cached:
            self._write(response, is_head=request.method == "HEAD")
        elif not self.transport.is_closing():
            self.transport.write(_encode_simple_response(response))
        if not self._writable.is_set():
            self._set_timeout(DRAIN_S)
            await self._writable.wait()
        self._task = None
        self._await_next_request(is_parser_idle=is_cached)

    def _await_next_request(self, *, is_parser_idle: bool) -> None:
        may_continue = is_parser_idle or (self._http.our_state is h11.DONE and self._http.their_state is h11.DONE)
        if self._received_eof or not may_continue:
            self._set_timeout(DRAIN_S)
            self.transport.close()
            return
        if not is_parser_idle:
            self._http.start_next_cycle()
        self._set_timeout(IDLE_S)
        self._is_between_requests = not self._http.trailing_data[0]
        if not self.transport.is_closing():
            self.transport.resume_reading()
            if not self._is_between_requests:
                self._feed(None)  # a pipelined request is already buffered

    async def _write_stream(self, request: HttpRequest, response: HttpResponse) -> None:
        async def write(chunk: bytes) -> None:
            self._send(h11.Data(data=chunk))
            self._set_timeout(DRAIN_S)
            await self._writable.wait()
            self._set_timeout(None)

        assert response.stream is not None
        if self._cached_request:
            self._catch_up_parser()
        own = (("Date", _http_date()), ("Content-Type", response.content_type), ("Connection", "close"))
        reason = _REASONS.get(response.status, "")
        self._send(h11.Response(status_code=response.status, headers=[*response.headers, *own], reason=reason))
        self._is_streaming = True
        try:
            if not self._received_eof and not self.transport.is_closing():
                self.transport.resume_reading()  # keep reading to detect a client disconnect
                await response.stream(write)
            self._send(h11.EndOfMessage())
        except Exception as error:
            self._on_error(f"{request.method} {request.path}", error)
        self._set_timeout(DRAIN_S)
        self.transport.close()

    def _write(self, response: HttpResponse, *, is_head: bool = False) -> None:
        headers = [*response.headers, ("Date", _http_date()), ("Content-Length", str(len(response.body)))]
        if response.content_type:
            headers.append(("Content-Type", response.content_type))
        reason = _REASONS.get(response.status, "")
        self._send(h11.Response(status_code=response.status, headers=headers, reason=reason))
        if response.body and not is_head:
            self._send(h11.Data(data=response.body))
        self._send(h11.EndOfMessage())

    def _send(self, event: Any) -> None:
        data = self._http.send(event)
        if data and not self.transport.is_closing():
            self.transport.write(data)

    def _reject_and_close(self, response: HttpResponse) -> None:
        """Send an error response, unless a response has already started, and close the connection."""
        if self._http.our_state in (h11.IDLE, h11.SEND_RESPONSE):
            closing = HttpResponse(response.status, response.body, response.content_type, (("Connection", "close"),))
            self._write(closing)
        self._refused = True
        if self.transport.can_write_eof() and not self.transport.is_closing():
            self.transport.write_eof()
        self._set_timeout(LINGER_S)

    def _set_timeout(self, within_s: float | None) -> None:
        """Replace the timeout after which the connection is aborted. None disables the timeout."""
        if self._timer is not None:
            self._timer.cancel()
        self._timer = None if within_s is None else self._loop.call_later(within_s, self.transport.abort)


@lru_cache(maxsize=MAX_CACHED_REQUESTS)
def _parse_simple_get(data: bytes) -> HttpRequest | None:
    """Parse `data` if it is exactly one keep-alive GET request without a body. Otherwise return None."""
    if not data.startswith(b"GET "):
        return None
    parser = h11.Connection(h11.SERVER)
    parser.receive_data(data)
    try:
        head, end = parser.next_event(), parser.next_event()
    except h11.RemoteProtocolError:
        return None
    is_complete = isinstance(end, h11.EndOfMessage) and parser.their_state is h11.DONE and not parser.trailing_data[0]
    return _build_request(head, b"", ("", "")) if is_complete and isinstance(head, h11.Request) else None


def _encode_simple_response(response: HttpResponse) -> bytes:
    """Encode a keep-alive response to a GET request, exactly as h11 would."""
    before, after = _encode_fixed_headers(response.status, tuple(response.headers), response.content_type)
    varying = f"Date: {_http_date()}\r\nContent-Length: {len(response.body)}\r\n"
    return b"".join((before, varying.encode(), after, response.body))


@lru_cache(maxsize=64)
def _encode_fixed_headers(status: int, headers: tuple[tuple[str, str], ...], content_type: str) -> tuple[bytes, bytes]:
    """Return the parts of a response's head that precede and follow Date and Content-Length. h11 validates them."""
    last = [("Content-Type", content_type)] if content_type else []
    head = h11.Response(status_code=status, headers=[*headers, *last], reason=_REASONS.get(status, ""))
    lines = [b"%s: %s\r\n" % header for header in head.headers.raw_items()]
    status_line = b"HTTP/1.1 %d %s\r\n" % (status, head.reason)
    return status_line + b"".join(lines[: len(headers)]), b"".join(lines[len(headers) :]) + b"\r\n"


def _header_size(head: h11.Request) -> int:
    return len(head.target) + sum(len(name) + len(value) + 4 for name, value in head.headers)


def _build_request(head: h11.Request, body: bytes, client: tuple[str, str]) -> HttpRequest:
    target = head.target.decode("latin-1")
    headers = {name.decode("latin-1"): value.decode("latin-1") for name, value in head.headers}
    query = parse_qs(target.partition("?")[2], keep_blank_values=True)
    method, path = head.method.decode("latin-1"), unquote(_raw_path(target))
    return HttpRequest(method, path, target, query, headers, body, client=client, version=head.http_version.decode())


def _raw_path(target: str) -> str:
    """Return the path of a request target, without the scheme and host that proxies prepend."""
    path = target.partition("?")[0]
    if path.startswith("/"):
        return path
    return "/" + path.partition("://")[2].partition("/")[2]


def _match_route(pattern: Sequence[str], segments: Sequence[str]) -> dict[str, str] | None:
    params: dict[str, str] = {}
    for wanted, segment in zip(pattern, segments, strict=True):
        if wanted.startswith("{"):
            if not segment:
                return None
            params[wanted[1:-1]] = segment
        elif wanted != segment:
            return None
    return params


def _parse_host_header(header: str) -> str:
    """Return the host name from a Host header, without the port or IPv6 brackets."""
    if header.startswith("["):
        return header[1:].partition("]")[0].lower()
    return header.partition(":")[0].lower()


def _is_ip_address(host: str) -> bool:
    try:
        ipaddress.ip_address(host)
    except ValueError:
        return False
    return True


def _http_date() -> str:
    return _format_date(int(environment.now()))


@lru_cache(maxsize=1)
def _format_date(second: int) -> str:
    now = time.gmtime(second)
    clock = f"{now.tm_hour:02d}:{now.tm_min:02d}:{now.tm_sec:02d}"
    return f"{_DAYS[now.tm_wday]}, {now.tm_mday:02d} {_MONTHS[now.tm_mon - 1]} {now.tm_year} {clock} GMT"
