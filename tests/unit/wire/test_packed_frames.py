"""Test that gRPC calls have the same outcomes with packed frames as with HTTP/2."""

import asyncio
from contextlib import AsyncExitStack
from random import Random

import pytest

from drillyard.emulator.host.links import LinkFaultProxy, LinkFaultRule, RuleCondition
from drillyard.runtimes.virtual.network import VirtualHost
from drillyard.wire import http2, kvrpcpb, packed_frames, rpc
from drillyard.wire.method import Kind, Method
from drillyard.wire.rpc import Channel, RpcError, Status, protocol_factory
from drillyard.wire.streams import CONNECTION_WINDOW, STREAM_WINDOW
from tests.support.virtual_hosts import SERVER, new_server_host, now, on_virtual_host, run_on

Pair = kvrpcpb.KvPair
UNARY = Method("/test.Service/Unary", Pair, Pair, Kind.UNARY)
STREAM = Method("/test.Service/Stream", Pair, Pair, Kind.STREAM)
PORT = 20160
MIB = 1 << 20
CUT = RuleCondition(is_cut=True)


@pytest.fixture(autouse=True, params=[packed_frames.PackedConnection, http2.Http2Connection], ids=["packed", "http2"])
def framing(request, monkeypatch):
    if request.param is http2.Http2Connection:
        monkeypatch.setattr(VirtualHost, "delivers_whole_writes", False)
    return request.param


async def echo(request):
    return request


async def echo_stream(stream):
    async for request in stream:
        await stream.send(request)


class HangingHandler:
    is_cancelled = False

    async def __call__(self, _):
        try:
            await asyncio.Future()
        finally:
            self.is_cancelled = True


async def start_server(unary=echo, stream=echo_stream, keepalive_s=None):
    """Return the server's host and a connected channel."""
    host, channel = new_server_host(), Channel(SERVER, PORT, keepalive_s=keepalive_s)
    await host.create_server(protocol_factory({UNARY: unary, STREAM: stream}), SERVER, PORT)
    await channel.ensure_connected()
    await asyncio.sleep(0.01)
    return host, channel


def connection_of(host):
    (socket,) = host.sockets
    return socket.get_protocol()


async def inject_fault(host, condition):
    async def inject():
        proxy = LinkFaultProxy(connection_of(host), LinkFaultRule((), incoming=condition, outgoing=condition))
        proxy.apply_rule(proxy.rule)
        return proxy

    return await run_on(host, inject())


async def call(channel, value=b"hello", timeout_s=None):
    return (await channel.unary(UNARY, Pair(value=value), timeout_s=timeout_s)).value


async def error_of(work):
    with pytest.raises(RpcError) as raised:
        await work
    return raised.value


@on_virtual_host
async def test_concurrent_calls_share_a_connection_and_get_their_own_responses(framing):
    async def respond_in_reverse_order(request):
        await asyncio.sleep(20 - len(request.value))
        return request

    host, channel = await start_server(respond_in_reverse_order)
    values = [b"x" * size for size in range(20)]
    assert await asyncio.gather(*(call(channel, value) for value in values)) == values
    assert isinstance(connection_of(host), framing)


@pytest.mark.parametrize("responses", [0, 2])
@on_virtual_host
async def test_an_error_status_follows_the_responses_and_stops_the_sender(responses):
    async def fail(stream):
        for _ in range(responses):
            await stream.send(Pair())
        raise RpcError(Status.NOT_FOUND, stream.metadata["region"] + " is 100% gone: é")

    _, channel = await start_server(stream=fail)
    async with channel.open(STREAM, [("region", "7")]) as stream:
        assert [await stream.recv() for _ in range(responses)] == [Pair()] * responses
        assert str(await error_of(stream.recv())) == "NOT_FOUND: 7 is 100% gone: é"
        assert (await error_of(stream.send(Pair()))).status is Status.NOT_FOUND


@pytest.mark.parametrize("condition", [RuleCondition(), RuleCondition(50, 40, loss=0.2)], ids=["healthy", "lossy"])
@on_virtual_host
async def test_a_stream_delivers_every_message_in_order(condition):
    host, channel = await start_server()
    await inject_fault(host, condition)
    messages = [Pair(value=b"%d" % number) for number in range(30)]
    async with channel.open(STREAM) as stream:
        for message in messages:
            await stream.send(message)
            await asyncio.sleep(0.001)
        await stream.end()
        assert [message async for message in stream] == messages


@on_virtual_host
async def test_a_message_larger_than_the_window_arrives_intact_and_is_not_overtaken():
    async def greet_then_echo(stream):
        await asyncio.sleep(1)
        await stream.send(Pair())  # arrives together with the window update, before the blocked writer resumes
        await echo_stream(stream)

    _, channel = await start_server(stream=greet_then_echo)
    messages = [Pair(value=Random(1).randbytes(STREAM_WINDOW + MIB)), Pair(value=b"small")]
    async with channel.open(STREAM) as stream:
        blocked = asyncio.create_task(stream.send(messages[0]))
        await stream.recv()
        await stream.send(messages[1])
        await blocked
        assert [await stream.recv() == message for message in messages] == [True, True]


@pytest.mark.parametrize(("streams", "window"), [(1, STREAM_WINDOW), (5, CONNECTION_WINDOW)])
@on_virtual_host
async def test_slow_readers_block_the_sender_at_the_flow_control_window(streams, window):
    sent, count = [], STREAM_WINDOW // MIB + 2

    async def flood(stream):
        for _ in range(count):
            await stream.send(Pair(value=bytes(MIB)))
            sent.append(MIB)

    async def read_sizes(stream):
        return [len(message.value) async for message in stream]

    _, channel = await start_server(stream=flood)
    async with AsyncExitStack() as stack:
        opened = [await stack.enter_async_context(channel.open(STREAM)) for _ in range(streams)]
        await asyncio.sleep(10)
        assert window - streams * MIB <= sum(sent) <= window
        assert await asyncio.gather(*map(read_sizes, opened)) == [[MIB] * count] * streams


@on_virtual_host
async def test_unread_and_abandoned_streams_do_not_block_other_calls():
    async def fill_window(stream):
        await stream.send(Pair(value=bytes(STREAM_WINDOW)))

    _, channel = await start_server(stream=fill_window)
    for _ in range(CONNECTION_WINDOW // STREAM_WINDOW + 1):
        async with channel.open(STREAM):
            await asyncio.sleep(1)
            assert await call(channel) == b"hello"


@on_virtual_host
async def test_a_call_over_the_stream_limit_waits_for_a_free_stream(monkeypatch):
    for module in (packed_frames, http2):
        monkeypatch.setattr(module, "MAX_STREAMS", 2)
    _, channel = await start_server()
    async with channel.open(STREAM), channel.open(STREAM):
        waiting = asyncio.create_task(call(channel))
        await asyncio.sleep(1)
        assert not waiting.done()
    assert await waiting == b"hello"


@pytest.mark.parametrize("size", [1001, 600], ids=["request", "response"])
@on_virtual_host
async def test_an_oversized_message_fails_only_its_own_call(monkeypatch, size):
    async def double(request):
        return Pair(value=request.value * 2)

    monkeypatch.setattr(rpc, "MAX_MESSAGE", 1000)
    host, channel = await start_server(double)
    connection = connection_of(host)
    assert (await error_of(call(channel, bytes(size)))).status is Status.RESOURCE_EXHAUSTED
    assert await call(channel, b"a") == b"aa"
    assert connection_of(host) is connection


@on_virtual_host
async def test_leaving_a_stream_cancels_its_handler_and_keeps_the_connection():
    host, channel = await start_server(stream=(handler := HangingHandler()))
    async with channel.open(STREAM):
        await asyncio.sleep(1)
        assert not handler.is_cancelled
    await asyncio.sleep(1)
    assert handler.is_cancelled
    assert connection_of(host).is_alive


@on_virtual_host
async def test_both_sides_enforce_the_deadline_on_a_cut_link():
    host, channel = await start_server(handler := HangingHandler())
    began, pending = now(), asyncio.create_task(call(channel, timeout_s=2))
    await asyncio.sleep(1)
    await inject_fault(host, CUT)
    assert (await error_of(pending)).status is Status.DEADLINE_EXCEEDED
    assert now() - began == pytest.approx(2, abs=0.01)
    await asyncio.sleep(0.01)
    assert handler.is_cancelled


@on_virtual_host
async def test_keepalive_tolerates_a_silent_handler_but_detects_a_cut_link():
    host, channel = await start_server(HangingHandler(), keepalive_s=1)
    pending = asyncio.create_task(call(channel))
    await asyncio.sleep(20.5)
    assert not pending.done()
    await inject_fault(host, CUT)
    error = await error_of(asyncio.wait_for(pending, 4))
    assert str(error) == "UNAVAILABLE: keepalive timeout: no data received for 3.0 s"


@on_virtual_host
async def test_calls_complete_after_a_cut_link_heals():
    host, channel = await start_server()
    proxy = await inject_fault(host, CUT)
    values = [b"a", bytes(MIB), b"b"]
    pending = [asyncio.create_task(call(channel, value)) for value in values]
    assert not (await asyncio.wait(pending, timeout=5))[0]
    host.call_soon(proxy.remove)
    assert await asyncio.gather(*pending) == values


@on_virtual_host
async def test_a_call_on_a_delayed_link_needs_one_round_trip():
    host, channel = await start_server()
    await inject_fault(host, RuleCondition(delay_ms=500))
    assert (await error_of(call(channel, b"late", timeout_s=0.9))).status is Status.DEADLINE_EXCEEDED
    assert await call(channel, timeout_s=1.1) == b"hello"


@on_virtual_host
async def test_a_killed_server_fails_blocked_calls_and_the_channel_reconnects():
    host, channel = await start_server(stream=HangingHandler())
    async with channel.open(STREAM) as stream:
        host.call_later(1, host.close)
        errors = await asyncio.gather(error_of(stream.recv()), error_of(stream.send(Pair(value=bytes(STREAM_WINDOW)))))
    errors.append(await error_of(call(channel)))
    assert [error.status for error in errors] == [Status.UNAVAILABLE] * 3
    await start_server()
    assert await call(channel) == b"hello"


@on_virtual_host
async def test_goaway_ends_the_call_on_both_sides():
    host, channel = await start_server(handler := HangingHandler())
    host.call_later(1, connection_of(host).end_connection)
    assert str(await error_of(call(channel))) == "UNAVAILABLE: connection closed by peer: NO_ERROR"
    assert handler.is_cancelled


@on_virtual_host
async def test_a_malformed_frame_closes_only_its_own_connection():
    host, channel = await start_server()
    connection, other = connection_of(host), await Channel(SERVER, PORT).ensure_connected()
    other.transport.write(bytes(9))
    await asyncio.sleep(1)
    assert not other.is_alive
    assert await call(channel) == b"hello"
    assert connection_of(host) is connection
