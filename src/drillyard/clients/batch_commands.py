"""Send requests to stores in batches, over one BatchCommands stream per store.

Requests made in the same event loop iteration share a message, which is much cheaper than one call each. Every
request has a deadline and is sent at most once. It fails with `calls.REFUSED` if it was definitely not sent, and with
`calls.TIMED_OUT` or `calls.BROKEN` if it was sent but got no response.

If a request times out and the stream has received nothing in the meantime, later requests use a new connection. The
old connection could stay silent long after a network partition has healed.

The caller chooses the store and interprets the response.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any

from drillyard.clients import calls
from drillyard.clients.calls import CallFailed, Dial, dial_directly
from drillyard.clients.pd import create_channel
from drillyard.wire import tikvpb
from drillyard.wire.rpc import Channel, ClientStream, RpcError
from drillyard.wire.services import TIKV

CONNECT_TIMEOUT_S = 1.0
MESSAGE_BYTES = 4 << 20  # stop adding requests to a batch once it reaches this size
SWEEP_S = 0.05  # interval between checks for expired requests


@dataclass(slots=True)
class _PendingRequest:
    """A request that is waiting for its response."""

    answer: asyncio.Future[Any]
    asked: float
    until: float
    is_sent: bool = False


class CommandStreamPool:
    """A pool of BatchCommands streams, one per store address."""

    def __init__(self, dial: Dial = dial_directly) -> None:
        self._dial = dial
        self._streams: dict[str, CommandStream] = {}

    def close(self) -> None:
        for stream in self._streams.values():
            stream.close()

    def reconnect(self, address: str) -> None:
        """Use a new connection for future requests to this address."""
        if (stream := self._streams.pop(address, None)) is not None:
            stream.close_when_idle()

    async def send(self, address: str, arm: str, request: Any, until: float) -> Any:
        """Send a request and return the response.

        `arm` is the command's field name in BatchCommands, and `until` is the deadline in event loop time.
        """
        stream = self._streams.get(address)
        if stream is None or not stream.is_usable:
            if stream is not None:
                stream.close_when_idle()
            stream = self._streams[address] = CommandStream(address, create_channel(address, self._dial))
        return await stream.submit(arm, request, until)


class CommandStream:
    def __init__(self, address: str, channel: Channel) -> None:
        self._address = address
        self._channel = channel
        self._loop = asyncio.get_running_loop()
        self._waiting: dict[int, _PendingRequest] = {}
        self._unsent: deque[tuple[int, str, Any]] = deque()
        self._send_waiter: asyncio.Future[None] = self._loop.create_future()  # cheaper than an event
        self._last_id = 0
        self._last_received = self._loop.time()
        self._is_silent = False
        self._is_retired = False
        self._sweep: asyncio.TimerHandle | None = None  # runs only while requests are pending
        self._task = self._loop.create_task(self._run())

    @property
    def is_usable(self) -> bool:
        """True if the stream can take new requests."""
        return not (self._is_silent or self._task.done())

    def submit(self, arm: str, request: Any, until: float) -> asyncio.Future[Any]:
        self._last_id += 1
        answer: asyncio.Future[Any] = self._loop.create_future()
        self._waiting[self._last_id] = _PendingRequest(answer, self._loop.time(), until)
        self._unsent.append((self._last_id, arm, request))
        if not self._send_waiter.done():
            self._send_waiter.set_result(None)
        if self._sweep is None:
            self._sweep = self._loop.call_later(SWEEP_S, self._expire_requests)
        return answer

    def close_when_idle(self) -> None:
        """Close the stream once all pending requests have completed or timed out."""
        self._is_retired = True
        if not self._waiting:
            self.close()

    def close(self) -> None:
        self._stop_sweeping()
        self._task.cancel()
        self._channel.close()

    async def _run(self) -> None:
        why = f"the connection to {self._address} was closed"
        try:
            async with asyncio.timeout(CONNECT_TIMEOUT_S):
                await self._channel.ensure_connected()
            async with self._channel.open(TIKV.BatchCommands) as stream:
                sending = self._loop.create_task(self._send(stream))
                try:
                    async for message in stream:
                        self._last_received = self._loop.time()
                        for number, answer in zip(message.request_ids[:], message.responses[:], strict=True):
                            self._on_response(number, answer)
                        if not self._waiting and not self._is_retired:
                            self._stop_sweeping()
                finally:
                    sending.cancel()
        except TimeoutError:
            why = f"timed out connecting to {self._address}"
        except RpcError as error:
            why = str(error)
        finally:
            self._stop_sweeping()
            self._channel.close()
            for waiting in tuple(self._drain_pending()):
                kind = calls.BROKEN if waiting.is_sent else calls.REFUSED
                _fail_pending(waiting, CallFailed(kind, why))

    def _drain_pending(self) -> Iterator[_PendingRequest]:
        waiting, self._waiting = self._waiting, {}
        yield from waiting.values()

    async def _send(self, stream: ClientStream[Any, Any]) -> None:
        while True:
            if not self._unsent:
                self._send_waiter = self._loop.create_future()
                await self._send_waiter
            message, size = tikvpb.BatchCommandsRequest(), 0
            while self._unsent and size < MESSAGE_BYTES:
                number, arm, request = self._unsent.popleft()
                waiting = self._waiting.get(number)
                if waiting is not None:
                    waiting.is_sent = True
                    size += getattr(message.requests.add(), arm).MergeFromString(request.SerializeToString())
                    message.request_ids.append(number)
            try:
                await stream.send(message)
            except RpcError:  # the task that reads responses reports the error
                return

    def _on_response(self, number: int, answer: Any) -> None:
        waiting = self._waiting.pop(number, None)
        if waiting is None or waiting.answer.done():
            return
        arm = answer.WhichOneof("cmd")
        if arm is None:
            waiting.answer.set_exception(CallFailed(calls.STATUS, f"{self._address} does not support the command"))
        else:
            waiting.answer.set_result(getattr(answer, arm))

    def _expire_requests(self) -> None:
        now = self._loop.time()
        late = [number for number, each in self._waiting.items() if each.until <= now or each.answer.done()]
        for number in late:
            waiting = self._waiting.pop(number)
            if waiting.answer.done():  # the caller was cancelled
                continue
            self._is_silent = self._is_silent or self._last_received < waiting.asked
            late_by = calls.timeout_error(self._address, waiting.until - waiting.asked)
            _fail_pending(waiting, CallFailed(calls.TIMED_OUT if waiting.is_sent else calls.REFUSED, late_by.text))
        if self._is_retired and not self._waiting:
            self.close()
        else:
            self._sweep = self._loop.call_later(SWEEP_S, self._expire_requests) if self._waiting else None

    def _stop_sweeping(self) -> None:
        if self._sweep is not None:
            self._sweep.cancel()
            self._sweep = None


def _fail_pending(waiting: _PendingRequest, failure: CallFailed) -> None:
    if not waiting.answer.done():
        waiting.answer.set_exception(failure)
