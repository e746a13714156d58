"""Routing and retry policy for requests to PD's HTTP API.

Every member forwards requests to the leader. A request is tried on each running member in turn, repeatedly, until:

- a member responds successfully, or rejects the request for a reason other than a leader election;
- every running member has been tried, and too few are running to elect a leader; or
- the retry timeout expires.

Requests must therefore be idempotent. A request marked `once` is retried only if it was definitely not sent. A read
marked `is_to_all` goes to all members concurrently, so that an unresponsive member causes no delay.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from typing import Any, Protocol

from drillyard.clients import calls, response_parsing
from drillyard.clients.calls import CallFailed, Dial
from drillyard.clients.http import Headers, HttpClient, HttpClientResponse
from drillyard.system.waiting import Clock, Deadline

API = "/pd/api/v1"
RESOURCES = "/resource-manager/api/v1/config"  # this API responds to changes with plain text instead of JSON
KEYSPACES, MICROSERVICES = "/pd/api/v2/keyspaces", "/pd/api/v2/ms"
CALLER = "drillyard"  # identifies Drillyard in PD's audit log
# PD 7.6 and later read `X-Caller-ID`. Older versions read `component`.
_CALLER_HEADERS = (("X-Caller-ID", CALLER), ("component", CALLER))
RESPONSE_TIMEOUT_S = 5.0
RETRY_TIMEOUT_S = 30.0  # long enough for a leader election on a busy machine
RETRY_S = 0.2
# Error texts that indicate a leader election. PD returns status 500 for these and for most other errors, so only the
# text distinguishes them.
_ELECTION_ERRORS = (
    b"redirect",
    b"ErrNotBootstrapped",
    b"ErrServerNotStarted",
    b"not leader",
    b"ErrEtcdTxn",
    b"etcdserver:",
)
_CONNECTION_ERRORS = (calls.REFUSED, calls.TIMED_OUT, calls.BROKEN)


class PdHttpError(CallFailed):
    """PD responded with an error status."""

    def __init__(self, address: str, answer: HttpClientResponse) -> None:
        super().__init__(calls.STATUS, f"{address} returned HTTP {answer.status}: {answer.text}")
        is_election = answer.status == 500 and any(code in answer.body for code in _ELECTION_ERRORS)
        self.may_pass = is_election or answer.status > 501


@dataclass(frozen=True, slots=True)
class PdRequest:
    method: str
    path: str  # relative to /pd/api/v1, unless it starts with `RESOURCES`, `KEYSPACES` or `MICROSERVICES`
    body: object = None
    once: bool = False
    headers: Headers = ()
    timeout_s: float | None = None  # overrides the default timeout per attempt
    is_to_all: bool = False
    head_bytes: int = 0  # if set, read only this many bytes of a region list

    @property
    def full_path(self) -> str:
        return self.path if self.path.startswith((RESOURCES, KEYSPACES, MICROSERVICES)) else API + self.path


class PdTransport(Protocol):
    async def send(self, request: PdRequest) -> Any:
        """Send the request and return the JSON response. Raises CallFailed."""

    def close(self) -> None: ...


class PdMemberTransport:
    """Sends GET requests to one member over pooled connections, without retries.

    Probes use this to measure a member.
    """

    def __init__(self, address: str, dial: Dial, timeout_s: float) -> None:
        self._http = HttpClient(address, dial)
        self._timeout_s = timeout_s

    async def send(self, request: PdRequest) -> Any:
        assert request.method == "GET", "probes must be read-only"
        timeout_s = request.timeout_s or self._timeout_s
        answer = await self._http.get(
            request.full_path, timeout_s=timeout_s, headers=request.headers, head_bytes=request.head_bytes
        )
        return _parse_response(self._http.address, request.method, answer)

    def close(self) -> None:
        self._http.close()


@dataclass(frozen=True, slots=True)
class RunningPds:
    """The client addresses of the PD members that are currently running."""

    addresses: tuple[str, ...]
    client: Callable[[str], HttpClient]  # returns the client for an address
    can_elect: bool = True


@dataclass(frozen=True, slots=True)
class PdLeaderTransport:
    """Sends requests to the PD leader through any running member, retrying during elections.

    The list of running members is refreshed by calling `running` before each round of attempts, because another
    program may have taken the port of a member that has exited.
    """

    running: Callable[[], Awaitable[RunningPds]]
    clock: Clock
    patience_s: float = RETRY_TIMEOUT_S
    # addresses to try last, ordered by the time of their last failure
    failed: list[str] = field(default_factory=list)
    check_change: Callable[[], None] = lambda: None  # raises if only GET requests are allowed

    async def send(self, request: PdRequest) -> Any:
        deadline = Deadline.after(self.clock, self.patience_s)
        while True:
            pds = await self.running()
            if request.method != "GET":
                self.check_change()
            failure = CallFailed(calls.NOT_RUNNING, "no PD member is running")
            ranked = sorted(pds.addresses, key=self._failure_rank)
            for address in ranked[:1] if request.is_to_all else ranked:
                try:
                    return await (
                        _send_to_all(pds, request) if request.is_to_all else _send(pds.client(address), request)
                    )
                except CallFailed as failed:
                    if not _is_retryable(request, failed):
                        raise
                    failure = failed
                    self.failed[:] = [*(one for one in self.failed if one != address), address]
            if not pds.can_elect or not deadline.left_s:
                raise failure
            await asyncio.sleep(RETRY_S)

    def close(self) -> None:
        """Do nothing, because the HTTP clients belong to the caller."""

    def _failure_rank(self, address: str) -> int:
        return self.failed.index(address) if address in self.failed else -1


async def _send(client: HttpClient, request: PdRequest) -> Any:
    timeout_s, path = request.timeout_s or RESPONSE_TIMEOUT_S, request.full_path
    may_repeat = request.method == "GET" and request.body is None and not request.once
    send = client.get if may_repeat else partial(client.send, request.method, body=request.body)
    answer = await send(path, timeout_s=timeout_s, headers=_CALLER_HEADERS, head_bytes=request.head_bytes)
    if answer.status == 200 and request.method != "GET" and request.path.startswith(RESOURCES):
        return answer.text
    return _parse_response(client.address, request.method, answer)


async def _send_to_all(pds: RunningPds, request: PdRequest) -> Any:
    """Send the request to all members concurrently. Return the first success, or raise the last failure."""
    asking = [asyncio.ensure_future(_send(pds.client(address), request)) for address in pds.addresses]
    try:
        answers = asyncio.as_completed(asking)
        for _ in asking[1:]:
            with suppress(CallFailed):
                return await next(answers)
        return await next(answers)
    finally:
        for question in asking:
            question.cancel()
        await asyncio.gather(*asking, return_exceptions=True)


def _parse_response(address: str, method: str, answer: HttpClientResponse) -> Any:
    if answer.status != 200:
        raise PdHttpError(address, answer)
    if answer.is_cut:
        return response_parsing.parse_truncated_regions(answer.body.decode(errors="replace"))
    try:
        return answer.json()
    except CallFailed:
        if method == "GET" or not answer.header("content-type").startswith("text/plain"):
            raise
        return answer.body.decode(errors="replace")  # PD confirms a few changes in plain text


def _is_retryable(request: PdRequest, failed: CallFailed) -> bool:
    if request.once and failed.is_sent:
        return False
    return failed.may_pass if isinstance(failed, PdHttpError) else failed.kind in _CONNECTION_ERRORS
