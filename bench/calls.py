"""Benchmark the server-side overhead of an RPC: HTTP/2, gRPC and protobuf handling.

An echo server runs in a subprocess. Only the server's CPU time is measured, so the result does not depend on the
clients or on other load on the machine.
"""

from __future__ import annotations

import asyncio
import subprocess
import sys
from collections.abc import Awaitable, Callable, Coroutine, Iterator
from contextlib import contextmanager

import psutil
import uvloop

from bench.figures import Figure, Results
from bench.plan import BenchFailed
from drillyard.wire import kvrpcpb, tikvpb
from drillyard.wire.rpc import Channel, ServerStream, protocol_factory
from drillyard.wire.services import TIKV

CALLS = 6000
IN_FLIGHT = (1, 64, 256)
UNARY = Figure("call-unary", "server CPU time per unary call, by calls in flight", "µs")
MESSAGE = Figure("call-message", "server CPU time per round trip on a BatchCommands stream", "µs")

BatchStream = ServerStream[tikvpb.BatchCommandsRequest, tikvpb.BatchCommandsResponse]


def measure(results: Results) -> None:
    with echo_server() as (port, server):
        for in_flight in IN_FLIGHT:
            results.add(UNARY.at_size(in_flight), _cpu_us_per_call(server, send_unary_calls(port, in_flight)))
        results.add(MESSAGE, _cpu_us_per_call(server, send_stream_messages(port)))


def _cpu_us_per_call(server: psutil.Process, work: Coroutine[None, None, None]) -> float:
    before = sum(server.cpu_times()[:2])
    uvloop.run(work)
    return (sum(server.cpu_times()[:2]) - before) / CALLS * 1e6


async def send_unary_calls(port: int, in_flight: int) -> None:
    request = kvrpcpb.RawGetRequest(key=b"bench-00000000")

    async def send(channel: Channel) -> None:
        for _ in range(CALLS // in_flight):
            await channel.unary(TIKV.RawGet, request, timeout_s=10)

    await _with_channel(port, lambda channel: asyncio.gather(*(send(channel) for _ in range(in_flight))))


async def send_stream_messages(port: int) -> None:
    request = tikvpb.BatchCommandsRequest(request_ids=[1], requests=[{"raw_get": {"key": b"bench-00000000"}}])

    async def send(channel: Channel) -> None:
        async with channel.open(TIKV.BatchCommands) as stream:
            for _ in range(CALLS):
                await stream.send(request)
                await stream.recv()

    await _with_channel(port, send)


async def _with_channel(port: int, ask: Callable[[Channel], Awaitable[object]]) -> None:
    channel = Channel("127.0.0.1", port)
    try:
        await ask(channel)
    finally:
        channel.close()


# ---- echo server ----


@contextmanager
def echo_server() -> Iterator[tuple[int, psutil.Process]]:
    """Start the echo server in a subprocess and yield its port and process."""
    command = [sys.executable, "-m", "bench.calls"]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as process:
        assert process.stdout is not None
        told = process.stdout.readline().strip()
        if not told.isdigit():
            process.kill()
            raise BenchFailed(f"the server failed to start: {told!r}")
        try:
            yield int(told), psutil.Process(process.pid)
        finally:
            process.kill()


async def serve() -> None:
    async def raw_get(request: kvrpcpb.RawGetRequest) -> kvrpcpb.RawGetResponse:
        return kvrpcpb.RawGetResponse(value=request.key)

    async def batch_commands(stream: BatchStream) -> None:
        async for request in stream:
            answers = [{"raw_get": {"value": each.raw_get.key}} for each in request.requests]
            await stream.send(tikvpb.BatchCommandsResponse(request_ids=request.request_ids, responses=answers))

    loop = asyncio.get_running_loop()
    make = protocol_factory({TIKV.RawGet: raw_get, TIKV.BatchCommands: batch_commands})
    server = await loop.create_server(make, "127.0.0.1", 0)
    print(server.sockets[0].getsockname()[1], flush=True)
    await server.serve_forever()


if __name__ == "__main__":
    uvloop.run(serve())
