"""Tests a BatchCommands stream with clients that stop reading, disconnect or request oversized responses."""

from __future__ import annotations

import asyncio
import gc
from collections.abc import Callable
from typing import Any
from unittest.mock import MagicMock

import pytest

from drillyard.emulator.host.metrics import Registry
from drillyard.emulator.tikv import service as tikv_service
from drillyard.emulator.tikv.batch_commands import MAX_IN_FLIGHT, SEND_BYTES
from drillyard.emulator.tikv.service import TikvService
from drillyard.wire import kvrpcpb, tikvpb
from drillyard.wire.rpc import RpcError, Status
from tests.support.waiting import until_async

Send = Callable[[tikvpb.BatchCommandsResponse], Any]


class Raw:
    """A fake RawKV service whose values have the size given by the key. Every second get takes the fast path."""

    asked = 0

    def serve_batched_gets(self, requests: Any, reply: Any) -> bool:
        self.asked += 1
        if self.asked % 2:
            return False
        reply([kvrpcpb.RawGetResponse(value=b"v" * int(request.key)) for request in requests])
        return True

    def __getattr__(self, name: str) -> Any:
        async def answer(request: Any) -> Any:
            return kvrpcpb.RawGetResponse(value=b"v" * int(request.key))

        return answer


class Unmarked:
    """A fake storage with no tombstones."""

    async def read_with_compaction(self, read: Callable[..., Any], *arguments: Any) -> Any:
        return await read(*arguments)


class Stream:
    """A client that asks for values and then waits, without closing its side."""

    def __init__(self, keys: list[bytes], send: Send) -> None:
        self.asked = 0
        self.sent: list[tikvpb.BatchCommandsResponse] = []
        self._keys = keys
        self._send = send

    def send_headers(self) -> None:
        pass

    async def recv_merged(self) -> tikvpb.BatchCommandsRequest:
        if self.asked == len(self._keys):
            await asyncio.Event().wait()
        key = self._keys[self.asked]
        self.asked += 1
        request = tikvpb.BatchCommandsRequest.Request(raw_get=kvrpcpb.RawGetRequest(key=key))
        return tikvpb.BatchCommandsRequest(requests=[request], request_ids=[self.asked])

    async def send(self, message: tikvpb.BatchCommandsResponse) -> None:
        await self._send(message)
        self.sent.append(message)


def serving(stream: Stream) -> asyncio.Task[None]:
    health = kvrpcpb.HealthFeedback(store_id=1)
    parts: Any = MagicMock(**{"raw": Raw(), "pools": None, "tools.next_health_feedback.return_value": health})
    service = TikvService(parts, MagicMock(storage=Unmarked()), Registry())
    return asyncio.create_task(service.batch_commands(stream))  # type: ignore[arg-type]


async def settle() -> None:
    for _ in range(50):
        await asyncio.sleep(0)


def test_a_client_that_reads_no_answers_is_not_read_further() -> None:
    async def never(message: tikvpb.BatchCommandsResponse) -> None:
        await asyncio.Event().wait()

    async def scenario() -> None:
        stream = Stream([b"1"] * (3 * MAX_IN_FLIGHT), never)
        task = serving(stream)
        for _ in range(3 * MAX_IN_FLIGHT):
            await settle()
        assert stream.asked <= MAX_IN_FLIGHT + 1
        task.cancel()
        await asyncio.wait({task})

    asyncio.run(scenario())


def test_answers_that_are_large_together_are_sent_apart() -> None:
    async def scenario() -> None:
        async def take(message: tikvpb.BatchCommandsResponse) -> None:
            await asyncio.sleep(0)

        size = SEND_BYTES // 3
        stream = Stream([b"%d" % size] * 10, take)
        task = serving(stream)
        await until_async(lambda: sum(len(one.request_ids) for one in stream.sent) >= 10, "10 answers", interval_s=0)
        assert max(message.ByteSize() for message in stream.sent) <= SEND_BYTES + size
        assert sorted(number for message in stream.sent for number in message.request_ids) == list(range(1, 11))
        task.cancel()
        await asyncio.wait({task})

    asyncio.run(scenario())


def test_an_unknown_command_gets_an_empty_response() -> None:
    """This matches TiKV, and makes client-go report `Unknown command response` instead of timing out."""
    unknown = tikvpb.BatchCommandsRequest.Request.FromString(b"\xa2\x06\x00")  # field 100, an empty message
    assert unknown.WhichOneof("cmd") is None
    sent: list[tikvpb.BatchCommandsResponse] = []

    async def scenario() -> None:
        async def take(message: tikvpb.BatchCommandsResponse) -> None:
            sent.append(message)

        class Mixed(Stream):
            async def recv_merged(self) -> tikvpb.BatchCommandsRequest:
                if self.asked:
                    await asyncio.Event().wait()
                known = (await super().recv_merged()).requests[0]
                return tikvpb.BatchCommandsRequest(requests=[unknown, known, unknown], request_ids=[7, 8, 9])

        task = serving(Mixed([b"1"], take))
        await until_async(lambda: sum(len(one.request_ids) for one in sent) >= 3, "3 answers", interval_s=0)
        task.cancel()
        await asyncio.wait({task})

    asyncio.run(scenario())
    answers = {
        number: answer.WhichOneof("cmd")
        for message in sent
        for number, answer in zip(message.request_ids, message.responses, strict=True)
    }
    assert answers == {7: None, 8: "raw_get", 9: None}


def test_an_answer_that_cannot_be_sent_ends_the_stream_at_once() -> None:
    async def refuse(message: tikvpb.BatchCommandsResponse) -> None:
        raise RpcError(Status.RESOURCE_EXHAUSTED, "too large")

    async def scenario() -> None:
        with pytest.raises(RpcError, match="too large"):
            async with asyncio.timeout(10):
                await serving(Stream([b"1"], refuse))

    asyncio.run(scenario())


@pytest.mark.parametrize("turns", range(12))
def test_a_client_that_leaves_while_it_is_answered_harms_nobody(turns: int) -> None:
    """The sender and the handler may notice in either order. An unretrieved task exception would crash the member."""

    async def gone(message: tikvpb.BatchCommandsResponse) -> None:
        raise RpcError(Status.UNAVAILABLE, "the stream is closed")

    async def scenario() -> list[dict[str, Any]]:
        alarms: list[dict[str, Any]] = []
        asyncio.get_running_loop().set_exception_handler(lambda loop, context: alarms.append(context))
        task = serving(Stream([b"1"], gone))
        for _ in range(turns):
            await asyncio.sleep(0)
        task.cancel()
        await asyncio.wait({task})
        if not task.cancelled():
            task.exception()
        del task
        await settle()
        gc.collect()
        return alarms

    assert asyncio.run(scenario()) == []


def test_an_answer_without_a_field_for_the_refusal_ends_the_stream_and_not_the_member(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """This could happen with a command type added by a later protocol version."""

    def no_field(answer: Any, name: str) -> None:
        raise RpcError(Status.UNIMPLEMENTED, name)

    monkeypatch.setattr(tikv_service, "set_unsupported_error", no_field)

    async def scenario() -> None:
        alarms: list[dict[str, Any]] = []
        asyncio.get_running_loop().set_exception_handler(lambda loop, context: alarms.append(context))
        batch: Any = Stream([b"1"], lambda message: asyncio.sleep(0))
        asked = tikvpb.BatchCommandsRequest.Request(coprocessor={})
        request = tikvpb.BatchCommandsRequest(requests=[asked], request_ids=[1])

        async def once() -> tikvpb.BatchCommandsRequest:
            if batch.asked:
                await asyncio.Event().wait()
            batch.asked = 1
            return request

        batch.__class__ = type("Once", (Stream,), {"recv_merged": lambda self: once()})
        with pytest.raises(RpcError, match="coprocessor"):
            async with asyncio.timeout(10):
                await serving(batch)
        gc.collect()
        assert alarms == []

    asyncio.run(scenario())


def test_the_first_answer_carries_the_health_of_the_store() -> None:
    async def scenario() -> None:
        async def send(_: tikvpb.BatchCommandsResponse) -> None:
            pass

        stream = Stream([b"1"], send)
        task = serving(stream)
        await until_async(lambda: stream.sent, "the first answer", interval_s=0)
        task.cancel()
        assert stream.sent[0].health_feedback.store_id == 1

    asyncio.run(scenario())


def test_requests_without_their_ids_end_the_stream() -> None:
    class Uneven(Stream):
        async def recv_merged(self) -> tikvpb.BatchCommandsRequest:
            return tikvpb.BatchCommandsRequest(requests=[{}, {}], request_ids=[1])

    async def scenario() -> None:
        with pytest.raises(RpcError, match="2 requests have 1 ids"):
            await serving(Uneven([], lambda message: asyncio.sleep(0)))

    asyncio.run(scenario())
