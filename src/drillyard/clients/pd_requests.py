"""How a request reaches PD's HTTP API, and the one rule for repeating it.

Every member passes a request on to the leader. A request goes to each running member in turn, round after round, until

- one answers it, or refuses it for a reason other than an election;
- too few members run to elect a leader, and each of them was asked; or
- the patience is over.

So a request must be safe to repeat. One that is not (`once`) is repeated only if certainly nothing was sent. A read can
go to all members of a round together (`is_to_all`), so that a silent member delays nothing.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any, Protocol

from drillyard.clients import bodies, calls
from drillyard.clients.calls import CallFailed, Dial
from drillyard.clients.http import Headers, HttpAnswer, HttpClient
from drillyard.system.waiting import Clock, Deadline

API = "/pd/api/v1"
RESOURCES = "/resource-manager/api/v1/config"  # it confirms a change in plain text
KEYSPACES = "/pd/api/v2/keyspaces"
CALLER = "drillyard"  # our name in PD's audit log
_NAMED = (("X-Caller-ID", CALLER), ("component", CALLER))  # as PD reads it since 7.6, and before
ANSWER_S = 5.0
PATIENCE_S = 30.0  # for an election, on a busy machine
RETRY_S = 0.2
# PD has no field for these, and answers 500 as it does for most refusals.
_OF_ELECTIONS = (
    b"redirect",
    b"ErrNotBootstrapped",
    b"ErrServerNotStarted",
    b"not leader",
    b"ErrEtcdTxn",
    b"etcdserver:",
)
_OF_CONNECTIONS = (calls.REFUSED, calls.TIMED_OUT, calls.BROKEN)


class PdRefusal(CallFailed):
    """PD answered, and not with success."""

    def __init__(self, address: str, answer: HttpAnswer) -> None:
        super().__init__(calls.STATUS, f"{address} answered HTTP {answer.status}: {answer.text}")
        is_election = answer.status == 500 and any(code in answer.body for code in _OF_ELECTIONS)
        self.may_pass = is_election or answer.status > 501


@dataclass(frozen=True, slots=True)
class PdRequest:
    method: str
    path: str  # under /pd/api/v1, or a whole one under RESOURCES or KEYSPACES
    body: object = None
    once: bool = False
    headers: Headers = ()
    timeout_s: float | None = None  # for one answer, instead of the usual time
    is_to_all: bool = False
    head_bytes: int = 0  # of a list of regions only so much is read

    @property
    def whole_path(self) -> str:
        return self.path if self.path.startswith((RESOURCES, KEYSPACES)) else API + self.path


class PdRequests(Protocol):
    async def send(self, request: PdRequest) -> Any:
        """The JSON of a success. Raises CallFailed."""

    def close(self) -> None: ...


class ToMember:
    """Questions to one member, each asked once, on connections that are kept: for probes, which measure that member."""

    def __init__(self, address: str, dial: Dial, timeout_s: float) -> None:
        self._http = HttpClient(address, dial)
        self._timeout_s = timeout_s

    async def send(self, request: PdRequest) -> Any:
        assert request.method == "GET", "probes change nothing"
        timeout_s = request.timeout_s or self._timeout_s
        answer = await self._http.get(
            request.whole_path, timeout_s=timeout_s, headers=request.headers, head_bytes=request.head_bytes
        )
        return _json_of(self._http.address, answer)

    def close(self) -> None:
        self._http.close()


@dataclass(frozen=True, slots=True)
class RunningPds:
    """The members that can be asked now, by their client addresses."""

    addresses: tuple[str, ...]
    dial: Dial
    can_elect: bool = True


@dataclass(frozen=True, slots=True)
class ToLeader:
    """Requests by the rule above. `running` is asked before each round, because another program may have the port of a
    member that has ended."""

    running: Callable[[], Awaitable[RunningPds]]
    clock: Clock
    patience_s: float = PATIENCE_S
    failed: list[str] = field(default_factory=list)  # these are asked last, the latest at the end
    check_change: Callable[[], None] = lambda: None  # raises when nothing but GET may be sent

    async def send(self, request: PdRequest) -> Any:
        deadline = Deadline.after(self.clock, self.patience_s)
        while True:
            pds = await self.running()
            if request.method != "GET":
                self.check_change()
            failure = CallFailed(calls.NOT_RUNNING, "no PD member runs")
            ranked = sorted(pds.addresses, key=self._rank)
            for address in ranked[:1] if request.is_to_all else ranked:
                try:
                    return await (
                        _send_to_all(pds, request) if request.is_to_all else _send(address, pds.dial, request)
                    )
                except CallFailed as failed:
                    if not _may_repeat(request, failed):
                        raise
                    failure = failed
                    self.failed[:] = [*(one for one in self.failed if one != address), address]
            if not pds.can_elect or not deadline.left_s:
                raise failure
            await asyncio.sleep(RETRY_S)

    def close(self) -> None:
        """No connection is kept."""

    def _rank(self, address: str) -> int:
        return self.failed.index(address) if address in self.failed else -1


async def _send(address: str, dial: Dial, request: PdRequest) -> Any:
    client = HttpClient(address, dial)
    try:
        timeout_s = request.timeout_s or ANSWER_S
        sent = request.method, request.whole_path, request.body
        answer = await client.send(*sent, timeout_s=timeout_s, headers=_NAMED, head_bytes=request.head_bytes)
        if answer.status == 200 and request.method != "GET" and request.path.startswith(RESOURCES):
            return answer.text
        return _json_of(address, answer)
    finally:
        client.close()


async def _send_to_all(pds: RunningPds, request: PdRequest) -> Any:
    """The first success, or the last failure."""
    asking = [asyncio.ensure_future(_send(address, pds.dial, request)) for address in pds.addresses]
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


def _json_of(address: str, answer: HttpAnswer) -> Any:
    if answer.status != 200:
        raise PdRefusal(address, answer)
    return bodies.list_head(answer.body.decode(errors="replace")) if answer.is_cut else answer.json()


def _may_repeat(request: PdRequest, failed: CallFailed) -> bool:
    if request.once and failed.is_sent:
        return False
    return failed.may_pass if isinstance(failed, PdRefusal) else failed.kind in _OF_CONNECTIONS
