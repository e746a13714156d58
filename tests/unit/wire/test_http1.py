"""Test the HTTP/1.1 client's response parser and connection pool."""

import asyncio

import h11
import pytest

from drillyard.wire.http1 import MAX_IDLE_CONNECTIONS, ConnectionPool, OutgoingRequest, parse_simple_response
from tests.support.virtual_hosts import SERVER, new_server_host, on_virtual_host

PORT = 2379


def request(method="GET", limit=100):
    return OutgoingRequest(method, "/", (("Host", SERVER),), b"", limit)


def response(header=b"Server: pd", status=200, body=b"hello"):
    return b"HTTP/1.1 %d OK\r\n%s\r\nContent-Length: %d\r\n\r\n%s" % (status, header, len(body), body)


def assert_agrees_with_h11(parsed, data):
    parser = h11.Connection(h11.CLIENT)
    parser.send(h11.Request(method="GET", target="/", headers=[("Host", SERVER)]))
    parser.receive_data(data)
    head, body = parser.next_event(), b""
    while isinstance(event := parser.next_event(), h11.Data):
        body += event.data
    headers = tuple((name.decode(), value.decode()) for name, value in head.headers.raw_items())
    assert (parsed.status, parsed.headers, parsed.body) == (head.status_code, headers, body), data
    assert (parser.their_state, parser.trailing_data[0]) == (h11.DONE, b""), data


@pytest.mark.parametrize(
    "data",
    [
        response(),
        response(status=503, body=b""),
        response(b"Empty: \r\nPadded:   a: b  \r\nPadded: again"),
        response(b"X-Content-Length: 9"),
        response(body=response(b"Connection: close")),
        response(body=bytes(100)),
    ],
    ids=["plain", "empty body", "unusual values", "similar header", "nested response", "at the limit"],
)
def test_a_simple_response_is_parsed_as_h11_parses_it(data):
    assert_agrees_with_h11(parse_simple_response(request(), data), data)


def test_a_response_with_one_edited_byte_is_declined_or_parsed_as_h11_parses_it():
    original = response()
    for at in range(len(original) + 1):
        for byte in (b"", *(bytes([code]) for code in b"\0\t\n\x0b\r ,+-0145:aZ\x7f\x85\xff")):
            for rest in (original[at:], original[at + 1 :], b""):
                data = original[:at] + byte + rest
                if (parsed := parse_simple_response(request(), data)) is not None:
                    assert_agrees_with_h11(parsed, data)


@pytest.mark.parametrize("header", [b"CONNECTION: close", b"Transfer-Encoding: chunked", b"content-length: 6"])
def test_a_response_with_another_framing_header_is_declined(header):
    assert parse_simple_response(request(), response(header)) is None


@pytest.mark.parametrize(("method", "status"), [("HEAD", 200), ("GET", 100), ("GET", 204), ("GET", 304)])
def test_a_response_that_cannot_have_a_body_is_declined(method, status):
    assert parse_simple_response(request(method), response(status=status)) is None


class ScriptedConnection(asyncio.Protocol):
    """Responds to every request with `parts`, 10 ms apart. An empty part closes the connection."""

    def __init__(self, parts, client_ports):
        self.parts, self.client_ports = parts, client_ports

    def connection_made(self, transport):
        self.transport = transport

    def data_received(self, data):
        self.client_ports.append(self.transport.get_extra_info("peername")[1])
        for number, part in enumerate(self.parts):
            action = (self.transport.write, part) if part else (self.transport.close,)
            asyncio.get_running_loop().call_later(0.01 * number, *action)


async def start_server(*parts):
    """Return the server's host, and a list that receives the client port of each request."""
    host, ports = new_server_host(), []
    await host.create_server(lambda: ScriptedConnection(parts, ports), SERVER, PORT)
    return host, ports


@pytest.fixture
def pool():
    return ConnectionPool(lambda: (SERVER, PORT, None))


async def get(pool):
    return (await pool.send(request(), may_repeat=True)).body


async def count_open_connections(host):
    await asyncio.sleep(1)
    return len(host.sockets)


@pytest.mark.parametrize(
    ("parts", "connections"),
    [
        pytest.param([response()], 1, id="simple"),
        pytest.param([response()[:-2], b"lo"], 1, id="split"),
        pytest.param([b"HTTP/1.1 100 Continue\r\n\r\n", response()], 1, id="informational"),
        pytest.param(
            [b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n5\r\nhello\r\n0\r\n\r\n"], 1, id="chunked"
        ),
        pytest.param([response(b"Connection: close")], 2, id="close"),
        pytest.param([b"HTTP/1.1 200 OK\r\n\r\nhello", b""], 2, id="ended by EOF"),
        pytest.param([response() + b"extra"], 2, id="trailing data"),
        pytest.param([response(), response(body=b"extra")], 2, id="unsolicited response"),
    ],
)
@on_virtual_host
async def test_a_connection_is_reused_only_after_a_clean_exchange(pool, parts, connections):
    _, ports = await start_server(*parts)
    for _ in range(2):
        assert await get(pool) == b"hello"
        await asyncio.sleep(1)
    assert len(set(ports)) == connections


@pytest.mark.parametrize("pause_s", [0, 1], ids=["EOF in flight", "EOF received"])
@on_virtual_host
async def test_stale_connections_are_replaced_after_a_server_restart(pool, pause_s):
    host, _ = await start_server(response())
    await asyncio.gather(get(pool), get(pool))
    host.close()
    _, ports = await start_server(response(body=b"restarted"))
    await asyncio.sleep(pause_s)
    assert await get(pool) == b"restarted"
    assert len(ports) == 1


@on_virtual_host
async def test_an_unrepeatable_request_gets_its_own_connection(pool):
    host, ports = await start_server(response())
    await get(pool)
    await pool.send(request("POST"), may_repeat=False)
    assert ports[0] != ports[1]
    assert await count_open_connections(host) == 1


@pytest.mark.parametrize("may_repeat", [False, True])
@on_virtual_host
async def test_a_failure_on_a_new_connection_is_not_retried(pool, may_repeat):
    outgoing = request()
    with pytest.raises(ConnectionRefusedError):
        await pool.send(outgoing, may_repeat=may_repeat)
    assert not outgoing.is_sent
    _, ports = await start_server(b"")
    with pytest.raises(ConnectionResetError):
        await pool.send(outgoing, may_repeat=may_repeat)
    assert outgoing.is_sent
    assert len(ports) == 1


@on_virtual_host
async def test_an_incomplete_body_is_an_error(pool):
    await start_server(response()[:-1], b"")
    with pytest.raises(h11.RemoteProtocolError):
        await get(pool)


@on_virtual_host
async def test_an_oversized_body_is_truncated_and_its_connection_is_closed(pool):
    host, _ = await start_server(response())
    received = await pool.send(request(limit=4), may_repeat=True)
    assert (received.body, received.is_truncated) == (b"hell", True)
    assert await count_open_connections(host) == 0


@on_virtual_host
async def test_a_cancelled_request_closes_its_connection(pool):
    host, _ = await start_server()
    with pytest.raises(TimeoutError):
        await asyncio.wait_for(get(pool), 1)
    assert await count_open_connections(host) == 0


@on_virtual_host
async def test_idle_connections_are_limited_and_can_be_discarded(pool):
    host, _ = await start_server(response())
    await asyncio.gather(*(get(pool) for _ in range(MAX_IDLE_CONNECTIONS + 3)))
    assert await count_open_connections(host) == MAX_IDLE_CONNECTIONS
    pool.discard_idle_connections()
    assert await count_open_connections(host) == 0
    assert await get(pool) == b"hello"


@on_virtual_host
async def test_a_request_in_flight_leaves_no_connection_in_a_closed_pool(pool):
    host, _ = await start_server(response()[:-2], b"lo")
    asyncio.get_running_loop().call_later(0.005, pool.close)
    assert await get(pool) == b"hello"
    assert await count_open_connections(host) == 0
