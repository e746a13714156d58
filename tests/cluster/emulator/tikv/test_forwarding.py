"""Tests that a store forwards requests that are addressed to another store."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator
from typing import Any

import grpc
import pytest

from drillyard.emulator.tikv.forwarding import FORWARDED_HOST_HEADER, RequestForwarder
from drillyard.wire import kvrpcpb, tikvpb
from drillyard.wire.method import Method
from drillyard.wire.rpc import ServerStream, protocol_factory
from drillyard.wire.services import TIKV
from tests.support.ports import free_port

WAIT_S = 30.0


@contextlib.asynccontextmanager
async def store(name: bytes) -> AsyncIterator[str]:
    """Start a server that responds to every read with `name`, and yield its address."""

    async def get(_: kvrpcpb.RawGetRequest) -> kvrpcpb.RawGetResponse:
        return kvrpcpb.RawGetResponse(value=name)

    async def batch(stream: ServerStream[Any, Any]) -> None:
        async for message in stream:
            answer = tikvpb.BatchCommandsResponse(request_ids=message.request_ids)
            answer.responses.add().raw_get.value = name
            await stream.send(answer)

    forwarding, port = RequestForwarder(), free_port()
    factory = protocol_factory({TIKV.RawGet: get, TIKV.BatchCommands: batch}, reroute=forwarding.handler)
    server = await asyncio.get_running_loop().create_server(factory, "127.0.0.1", port)
    try:
        yield f"127.0.0.1:{port}"
    finally:
        forwarding.close()
        server.close()


def call(channel: grpc.aio.Channel, method: Method[Any, Any], kind: str = "unary_unary") -> Any:
    serialize = method.request.SerializeToString
    return getattr(channel, kind)(method.path, serialize, method.response.FromString)


async def read(through: str, metadata: tuple[tuple[str, str], ...]) -> bytes:
    async with grpc.aio.insecure_channel(through) as channel:
        get = call(channel, TIKV.RawGet)
        value: bytes = (await get(kvrpcpb.RawGetRequest(key=b"k"), metadata=metadata, timeout=WAIT_S)).value
        return value


def test_a_read_is_answered_by_the_store_that_it_names() -> None:
    async def scenario() -> None:
        async with store(b"one") as one, store(b"two") as two:
            assert await read(one, ()) == b"one"
            assert await read(one, ((FORWARDED_HOST_HEADER, two),)) == b"two"

    asyncio.run(scenario())


def test_a_stream_is_answered_by_the_store_that_it_names() -> None:
    async def scenario() -> None:
        async with store(b"one") as one, store(b"two") as two, grpc.aio.insecure_channel(one) as channel:
            stream = call(channel, TIKV.BatchCommands, "stream_stream")(
                metadata=((FORWARDED_HOST_HEADER, two),), timeout=WAIT_S
            )
            for number in range(3):
                await stream.write(tikvpb.BatchCommandsRequest(request_ids=[number]))
                answer = await stream.read()
                assert (list(answer.request_ids), answer.responses[0].raw_get.value) == ([number], b"two")
            await stream.done_writing()
            assert await stream.read() is grpc.aio.EOF

    asyncio.run(scenario())


@pytest.mark.parametrize("address", ["127.0.0.1:1", "nowhere"])
def test_a_store_that_cannot_be_reached_is_unavailable(address: str) -> None:
    async def scenario() -> None:
        async with store(b"one") as one:
            with pytest.raises(grpc.RpcError) as raised:
                await read(one, ((FORWARDED_HOST_HEADER, address),))
            assert raised.value.code() is grpc.StatusCode.UNAVAILABLE

    asyncio.run(scenario())
