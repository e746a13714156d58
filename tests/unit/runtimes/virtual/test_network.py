"""Tests for event loops and connections in virtual time."""

import asyncio
import time

import pytest

from drillyard.runtimes.virtual.loop import VirtualEnvironment, VirtualScheduler
from drillyard.runtimes.virtual.network import VirtualHost, VirtualNetwork
from drillyard.system import environment
from drillyard.system.waiting import CLOCK

SERVER = "192.0.2.2"


class Hosts:
    """Two virtual hosts: a client and an echo server."""

    def __init__(self):
        self.schedule, self.network = VirtualScheduler(), VirtualNetwork()
        self.client, self.server = self.start_host(1), self.start_host(2)
        self.cleaned_up = []
        self.server.create_task(asyncio.start_server(self.echo, SERVER, 7))

    def start_host(self, pid):
        surroundings = VirtualEnvironment(self.schedule, pid, "seed")
        return VirtualHost(self.schedule, surroundings, f"192.0.2.{pid}", self.network)

    async def echo(self, reader, writer):
        try:
            while data := await reader.read(1 << 20):
                writer.write(data)
        finally:
            writer.write(b"goodbye")
            writer.close()
            self.cleaned_up.append(True)

    def run(self, work):
        task = self.client.create_task(work)
        while self.schedule.can_advance:
            self.schedule.advance(100)
        return task.result()


@pytest.fixture
def hosts():
    return Hosts()


def test_virtual_clock_and_randomness_apply_only_inside_virtual_loop(hosts):
    async def sleep():
        began = CLOCK.now()
        await asyncio.sleep(86400)
        await asyncio.to_thread(asyncio.run, asyncio.sleep(0.01))
        return CLOCK.now() - began, environment.random().random()

    slept_s, number = hosts.run(sleep())
    assert slept_s == pytest.approx(86400, abs=1e-3)
    assert number == Hosts().run(sleep())[1]
    assert CLOCK.now() == pytest.approx(time.time(), abs=60)
    assert not environment.current().is_virtual


def test_a_task_that_never_waits_does_not_stop_the_clock(hosts):
    async def spin():
        timer = asyncio.ensure_future(asyncio.sleep(0.001, "rang"))
        while not timer.done():  # noqa: ASYNC110
            await asyncio.sleep(0)
        return timer.result()

    assert hosts.run(spin()) == "rang"


@pytest.mark.parametrize(
    ("writes", "size", "least_ms", "most_ms"),
    [(1, 1, 0.5, 0.7), (1, 1_250_000, 20, 21.5), (1000, 1, 50, 53)],
    ids=["latency", "bandwidth", "a queue"],
)
def test_bytes_come_in_order_and_take_the_stated_time(hosts, writes, size, least_ms, most_ms):
    async def round_trip():
        reader, writer = await asyncio.open_connection(SERVER, 7, limit=1 << 22)
        began, parts = CLOCK.monotonic(), [bytes([number % 256]) * size for number in range(writes)]
        for part in parts:
            writer.write(part)
        assert await reader.readexactly(writes * size) == b"".join(parts)
        writer.close()
        return 1000 * (CLOCK.monotonic() - began)

    assert least_ms <= hosts.run(round_trip()) <= most_ms


def test_a_paused_process_accepts_until_the_buffers_are_full_and_loses_nothing(hosts):
    async def send():
        await asyncio.sleep(1)
        hosts.server.is_paused = True
        reader, writer = await asyncio.open_connection(SERVER, 7)
        writer.write(bytes(3 << 20))
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(writer.drain(), 60)
        hosts.server.resume()
        await writer.drain()
        writer.write_eof()
        answer = await reader.read()
        writer.close()
        return answer

    assert hosts.run(send()) == bytes(3 << 20) + b"goodbye"


def test_a_killed_process_sends_nothing_more_and_its_port_is_closed(hosts):
    async def kill():
        reader, writer = await asyncio.open_connection(SERVER, 7)
        await asyncio.sleep(1)
        hosts.server.close()
        assert await reader.read() == b""
        writer.write(b"anybody?")
        with pytest.raises(ConnectionResetError):
            await writer.wait_closed()
        with pytest.raises(ConnectionRefusedError):
            await asyncio.open_connection(SERVER, 7)

    hosts.run(kill())
    assert hosts.cleaned_up == [True]


def test_real_io_is_rejected_with_to_thread_hint(hosts):
    with pytest.raises(OSError, match="to_thread"):
        hosts.run(asyncio.open_connection("127.0.0.1", 9))
    with pytest.raises(OSError, match="to_thread"):
        hosts.run(asyncio.create_subprocess_exec("true"))


def test_a_machine_without_power_is_silent_until_it_starts_again(hosts):
    async def talk():
        reader, writer = await asyncio.open_connection(SERVER, 7)
        await asyncio.sleep(1)
        hosts.server.power_off()
        hosts.server.close()
        writer.write(b"hello")
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(reader.read(1), 60)
        began = CLOCK.now()
        with pytest.raises(TimeoutError, match="Connection timed out"):
            await asyncio.open_connection(SERVER, 7)
        assert CLOCK.now() - began > 10
        hosts.start_host(2)
        with pytest.raises(ConnectionResetError):
            await reader.read(1)
        with pytest.raises(ConnectionRefusedError):
            await asyncio.open_connection(SERVER, 7)

    hosts.run(talk())
