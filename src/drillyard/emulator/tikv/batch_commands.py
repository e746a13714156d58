"""Serves a BatchCommands stream, which multiplexes many requests from one client.

- Requests run concurrently, so a slow request does not block the others. Responses are sent in batches as they become
  ready.
- Reading from the stream pauses while `MAX_IN_FLIGHT` requests are running or have unsent responses.
- A response uses the same *arm* (field of the `cmd` oneof) as its request. A request with an unknown arm gets an
  empty response, which clients report as an error.
- Validating a request's context and creating its task cost more than a get or put itself. An arm can therefore have a
  `BatchFastPath`, which serves in one call all requests that arrived together for the same region and column family.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable, Iterable, Mapping
from functools import partial
from itertools import repeat
from typing import Any

from google.protobuf.message import Message
from msgspec import Struct

from drillyard.emulator.host.metrics import Histogram
from drillyard.wire import kvrpcpb, tikvpb
from drillyard.wire.rpc import Handler, RpcError, ServerStream, Status

MAX_IN_FLIGHT = 1024
SEND_BYTES = 16 << 20  # stop adding responses to a batch once it reaches this size
HEALTH_FEEDBACK_INTERVAL_S = 1.0  # interval between messages that carry health feedback

BatchStream = ServerStream[tikvpb.BatchCommandsRequest, tikvpb.BatchCommandsResponse]


class BatchFastPath(Struct, frozen=True):
    """A fast path that serves several requests of the same type together.

    `begin(requests, reply)` calls `reply` with the responses, immediately or later. If `begin` returns False, it had
    no effect and the regular handler serves the requests individually.
    """

    begin: Callable[[list[Any], Callable[[list[Any]], None]], bool]
    duration: Histogram


class BatchCommands:
    def __init__(
        self,
        stream: BatchStream,
        arms: Mapping[str, Handler],
        shortcuts: Mapping[str, BatchFastPath],
        feedback: Callable[[], kvrpcpb.HealthFeedback],
    ) -> None:
        self._stream = stream
        self._arms = arms
        self._fast_paths = shortcuts
        self._feedback = feedback
        self._feedback_at = 0.0  # when health feedback is next due
        self._tasks: set[asyncio.Task[None]] = set()
        self._in_flight = 0
        self._responses: deque[tuple[int, str | None, Any]] = deque()  # (request ID, arm, response)
        self._has_sent = asyncio.Event()
        self._loop = asyncio.get_running_loop()
        self._send_waiter: asyncio.Future[None] = self._loop.create_future()  # cheaper than an event
        self._handler_failure: asyncio.Future[None] = self._loop.create_future()  # fails when a handler raises

    async def run(self) -> None:
        """Serve the stream until it ends and all responses are sent. Handler and stream errors propagate."""
        parts = (
            self._loop.create_task(self._read_requests()),
            self._loop.create_task(self._send_responses()),
            self._handler_failure,
        )
        try:
            done, _ = await asyncio.wait(parts, return_when=asyncio.FIRST_COMPLETED)
            for part in done:
                part.result()
        finally:
            for part in (*self._tasks, *parts):
                part.cancel()

    async def _read_requests(self) -> None:
        while (message := await self._stream.recv_merged()) is not None:
            ids, requests = message.request_ids[:], message.requests[:]
            if len(ids) != len(requests):  # messages are merged, so later responses would get the wrong IDs
                raise RpcError(Status.INVALID_ARGUMENT, f"{len(requests)} requests have {len(ids)} ids")
            asked = list(zip(ids, requests, strict=True))
            while asked:
                if self._in_flight >= MAX_IN_FLIGHT:
                    await self._wait_for_in_flight_below(MAX_IN_FLIGHT)
                room = MAX_IN_FLIGHT - self._in_flight
                self._dispatch_requests(asked[:room])
                del asked[:room]
        await self._wait_for_in_flight_below(1)

    async def _wait_for_in_flight_below(self, count: int) -> None:
        while self._in_flight >= count:
            self._has_sent.clear()
            await self._has_sent.wait()

    def _dispatch_requests(self, asked: list[tuple[int, tikvpb.BatchCommandsRequest.Request]]) -> None:
        self._in_flight += len(asked)
        groups: dict[tuple[str, bytes, str], tuple[list[int], list[Message]]] = {}
        for request_id, wrapped in asked:
            arm = wrapped.WhichOneof("cmd")
            if arm is None:
                self._queue_responses([(request_id, None, None)])
            elif arm in self._fast_paths:
                request = getattr(wrapped, arm)
                ids, requests = groups.setdefault((arm, request.context.SerializeToString(), request.cf), ([], []))
                ids.append(request_id)
                requests.append(request)
            else:
                self._spawn(request_id, arm, getattr(wrapped, arm))
        for (name, _, _), (ids, requests) in groups.items():
            if not self._fast_paths[name].begin(requests, partial(self._reply, self._loop.time(), ids, name)):
                for request_id, request in zip(ids, requests, strict=True):
                    self._spawn(request_id, name, request)

    def _reply(self, began: float, ids: list[int], arm: str, answers: list[Message]) -> None:
        self._fast_paths[arm].duration.observe(self._loop.time() - began, len(ids))
        self._queue_responses(zip(ids, repeat(arm), answers))

    def _spawn(self, request_id: int, arm: str, request: Message) -> None:
        task = self._loop.create_task(self._serve(request_id, arm, request))
        self._tasks.add(task)
        task.add_done_callback(self._on_task_done)

    async def _serve(self, request_id: int, arm: str, request: Message) -> None:
        self._queue_responses([(request_id, arm, await self._arms[arm](request))])

    def _on_task_done(self, task: asyncio.Task[None]) -> None:
        self._tasks.discard(task)
        if task.cancelled():
            return
        error = task.exception()
        if error is not None and not self._handler_failure.done():
            self._handler_failure.set_exception(error)

    def _queue_responses(self, answers: Iterable[tuple[int, str | None, Message | None]]) -> None:
        self._responses += answers
        if not self._send_waiter.done():
            self._send_waiter.set_result(None)

    async def _send_responses(self) -> None:
        while True:
            await self._send_waiter
            self._send_waiter = self._loop.create_future()
            while self._responses:
                message = self._build_response_batch()
                await self._stream.send(message)
                self._in_flight -= len(message.request_ids)
                self._has_sent.set()

    def _build_response_batch(self) -> tikvpb.BatchCommandsResponse:
        """Pack queued responses into one message until it reaches `SEND_BYTES`."""
        message, size = tikvpb.BatchCommandsResponse(), 0
        add, add_id = message.responses.add, message.request_ids.append
        while self._responses and size < SEND_BYTES:
            request_id, arm, answer = self._responses.popleft()
            add_id(request_id)
            response = add()
            if arm is not None:
                size += getattr(response, arm).MergeFromString(answer.SerializeToString())
            if arm == "get_health_feedback":  # clients read the feedback from the enclosing message
                message.health_feedback.CopyFrom(answer.health_feedback)
                self._feedback_at = self._loop.time() + HEALTH_FEEDBACK_INTERVAL_S
        if (now := self._loop.time()) >= self._feedback_at:
            self._feedback_at = now + HEALTH_FEEDBACK_INTERVAL_S
            message.health_feedback.CopyFrom(self._feedback())
        return message
