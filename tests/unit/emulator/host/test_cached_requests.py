"""Test that the HTTP server treats a cached GET request like one that h11 parses."""

import asyncio
import re
from itertools import count

import pytest

from drillyard.emulator.host import http
from drillyard.emulator.host.http import HttpProtocol, HttpResponse, Router, json_response, text_response
from drillyard.emulator.host.links import LinkFaultProxy, LinkFaultRule, RuleCondition
from tests.support.virtual_hosts import SERVER, new_server_host, on_virtual_host, run_on

PORT = 2379
POST = b"POST /echo/post HTTP/1.1\r\nHost: localhost\r\nContent-Length: 2\r\n\r\nhi"


def get(target=b"/echo/a", headers=b""):
    return b"GET %s HTTP/1.1\r\nHost: localhost\r\n%s\r\n" % (target, headers)


async def echo(request):
    await asyncio.sleep(0.01)
    return json_response([f"({request.params['name']})", request.query, request.headers, request.body.decode()])


async def empty(_):
    return HttpResponse(204)


async def crash(_):
    raise ValueError


async def stream(_):
    return HttpResponse(content_type=http.TEXT, stream=lambda write: write(b"chunk"))


async def start_server():
    host, router = new_server_host(), Router()
    for method in ("GET", "POST"):
        router.add(method, "/echo/{name}", echo)
    for handler in (empty, crash, stream):
        router.add("GET", f"/{handler.__name__}", handler)
    await host.create_server(lambda: HttpProtocol(router, lambda *_: None), SERVER, PORT)
    return host, router


async def cut_briefly(host):
    (socket,) = host.sockets
    proxy = LinkFaultProxy(socket.get_protocol(), LinkFaultRule((), incoming=RuleCondition(is_cut=True)))
    proxy.apply_rule(proxy.rule)
    host.call_later(0.02, proxy.remove)


class Client(asyncio.Protocol):
    received = b""

    def connection_made(self, transport):
        self.transport = transport

    def data_received(self, data):
        self.received += data

    async def send(self, *writes):
        """Send the writes back to back, and return all that arrives within 0.1 s."""
        self.received = b""
        for data in writes:
            self.transport.write(data)
        await asyncio.sleep(0.1)
        return self.received


async def connect():
    return (await asyncio.get_running_loop().create_connection(Client, SERVER, PORT))[1]


@pytest.mark.parametrize(
    ("data", "status", "closes"),
    [
        pytest.param(get(b"/echo/a%20b?x=1&x=&y=%2F", b"X-Name: value\r\n"), 200, False, id="query"),
        pytest.param(get(headers=b"Content-Length: 2\r\n") + b"hi", 200, False, id="body"),
        pytest.param(get().replace(b"GET", b"HEAD"), 200, False, id="HEAD"),
        pytest.param(get(b"/empty"), 204, False, id="empty"),
        pytest.param(get(b"/missing"), 404, False, id="missing"),
        pytest.param(get(b"/crash"), 500, False, id="crash"),
        pytest.param(get(b"/stream"), 200, True, id="stream"),
        pytest.param(get(headers=b"Connection: close\r\n"), 200, True, id="close"),
        pytest.param(get().replace(b"1.1", b"1.0"), 200, True, id="HTTP/1.0"),
        pytest.param(get(headers=b"no colon\r\n"), 400, True, id="malformed"),
    ],
)
@on_virtual_host
async def test_whole_and_split_requests_get_identical_responses(data, status, closes):
    await start_server()
    split, first, repeated = clients = [await connect() for _ in range(3)]
    expected = await split.send(data[:1], data[1:])  # a split request is never cached
    assert expected.startswith(b"HTTP/1.1 %d " % status)
    assert await first.send(data) == await repeated.send(data) == expected
    assert [client.transport.is_closing() for client in clients] == [closes] * 3


@on_virtual_host
async def test_a_repeated_request_gets_a_fresh_response_for_its_own_client():
    numbers, dates = count(), set()

    async def identify(request):
        return text_response(f"{next(numbers)} {request.client[1]}")

    _, router = await start_server()
    assert b" 404 " in await (await connect()).send(get(b"/who"))
    router.add("GET", "/who", identify)
    for number in range(2):
        client = await connect()
        response = await client.send(get(b"/who"))
        assert response.endswith(b"\n%d %d" % (number, client.transport.get_extra_info("sockname")[1]))
        dates.add(re.search(rb"Date: .*", response)[0])
        await asyncio.sleep(1)
    assert len(dates) == 2


@pytest.mark.parametrize("is_cut", [False, True], ids=["healthy", "released by a healed link"])
@pytest.mark.parametrize(
    "writes",
    [
        [get(), POST, get(b"/echo/b")],
        [get() + POST + get(b"/echo/b")],
        [get() + POST[:9], POST[9:], get(b"/echo/b")],
    ],
    ids=["separate", "joined", "unaligned"],
)
@on_virtual_host
async def test_pipelined_requests_are_answered_in_order(writes, is_cut):
    host, _ = await start_server()
    client = await connect()
    if is_cut:
        await run_on(host, cut_briefly(host))
    assert re.findall(rb"\((\w+)\)", await client.send(*writes)) == [b"a", b"post", b"b"]
    assert b"(c)" in await client.send(get(b"/echo/c"))


@on_virtual_host
async def test_data_released_by_a_healed_link_does_not_corrupt_a_streaming_response():
    host, _ = await start_server()
    client = await connect()
    await run_on(host, cut_briefly(host))
    assert (await client.send(get(b"/stream"), POST[:9])).endswith(b"5\r\nchunk\r\n0\r\n\r\n")


@pytest.mark.parametrize("before", [b"", get()], ids=["first", "pipelined"])
@on_virtual_host
async def test_a_body_that_looks_like_a_request_is_not_served(before):
    await start_server()
    body = get(b"/echo/body")
    head = get(b"/echo/outer", b"Content-Length: %d\r\n" % len(body))
    response = await (await connect()).send(before + head, body)
    assert b"(outer)" in response
    assert b"(body)" not in response


@on_virtual_host
async def test_a_client_that_half_closes_still_gets_its_response():
    await start_server()
    client = await connect()
    asyncio.get_running_loop().call_soon(client.transport.write_eof)
    assert b"(a)" in await client.send(get())
    assert client.transport.is_closing()


@pytest.mark.parametrize(("following", "timeout_s"), [(b"", http.IDLE_S), (b"GET /", http.HEAD_S)])
@on_virtual_host
async def test_timeouts_apply_after_a_cached_request(following, timeout_s):
    await start_server()
    client = await connect()
    await client.send(get(), following)
    await asyncio.sleep(timeout_s - 1)
    assert not client.transport.is_closing()
    await asyncio.sleep(2)
    assert client.transport.is_closing()


@on_virtual_host
async def test_a_handler_can_close_the_connection():
    async def close(_):
        return HttpResponse(headers=(("Connection", "close"),))

    _, router = await start_server()
    router.add("GET", "/close", close)
    client = await connect()
    assert b"200 OK" in await client.send(get(b"/close"))
    assert client.transport.is_closing()
