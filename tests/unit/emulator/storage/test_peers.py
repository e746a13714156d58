"""Test the peer transport on loopback: ordering, reconnection, full queues and interrupted snapshots."""

from __future__ import annotations

import asyncio
import os
import socket
import tempfile
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import pytest
from msgspec.structs import replace

from drillyard.emulator.host.logs import Logger
from drillyard.emulator.host.member import PortListener
from drillyard.emulator.host.peer_streams import FRAMES_PER_ITERATION, PREFACE, encode_frame
from drillyard.emulator.host.peers import Transport, TransportOptions
from drillyard.emulator.host.raft_codec import pack_message, unpack_message
from drillyard.emulator.raft.types import Message, MessageKind
from drillyard.emulator.tikv.raft_logging import StoreConnectionLog
from drillyard.wire import drillpb
from drillyard.wire.rpc import Channel, RpcError, Status
from drillyard.wire.services import PEER
from tests.support.waiting import until_async

CLUSTER = 77
QUICK = TransportOptions(shortest_pause_s=0.01, longest_pause_s=0.05, connect_s=1)
MIB = 1 << 20


def envelope(number: int, *, size: int = 0) -> bytes:
    return pack_message(Message(MessageKind.HEARTBEAT, 11, 12, 1, number, context=b"x" * size))


@dataclass
class Address:
    """A fake address resolver that returns `known`, or raises it if it is an error."""

    known: str | RpcError | None = None
    asked: int = 0

    async def resolve(self, member: int) -> str | None:
        self.asked += 1
        if isinstance(self.known, RpcError):
            raise self.known
        return self.known


@dataclass
class Lines:
    """A logger whose output can be searched."""

    path: Path

    def __post_init__(self) -> None:
        self.log = Logger(os.open(self.path, os.O_WRONLY | os.O_CREAT | os.O_APPEND), owns=True)

    def count(self, text: str) -> int:
        return self.path.read_text().count(text)


@dataclass
class Receiver:
    """The receiving member, which records the messages and snapshots that arrive."""

    member: int = 2
    options: TransportOptions = QUICK
    arrived: list[int] = field(default_factory=list)
    states: list[str] = field(default_factory=list)
    data: bytearray = field(default_factory=bytearray)
    connections: list[Any] = field(default_factory=list)
    gate: asyncio.Event = field(default_factory=asyncio.Event)

    async def start(self, lines: Lines, port: int = 0) -> str:
        self.transport = Transport(Address().resolve, lambda member: None, lines.log, self.options)
        self.transport.set_identity(CLUSTER, self.member)
        make = self.transport.receiver_factory(self._deliver)

        def connection() -> asyncio.Protocol:
            self.connections.append(make())
            return self.connections[-1]  # type: ignore[no-any-return]

        self.server = PortListener(lines.log)
        await self.server.start("127.0.0.1", port, self.transport.handlers(self._snapshot), raft=connection)
        return f"127.0.0.1:{self.server.port}"

    async def stop(self) -> None:
        await self.server.close()
        await self.transport.close()

    def _deliver(self, envelope: bytes) -> None:
        self.arrived.append(unpack_message(envelope).index)

    async def _snapshot(self, envelope: bytes, data: AsyncIterator[bytes]) -> None:
        self.states.append("begun")
        try:
            await self.gate.wait()
            async for chunk in data:
                assert len(chunk) <= self.options.chunk_bytes
                self.data += chunk
        except BaseException:
            self.states.append("broken off")
            raise
        self.states.append(f"whole {unpack_message(envelope).index}")


@dataclass
class Scene:
    lines: Lines
    address: Address
    receiver: Receiver
    sender: Transport
    unreachable: list[int]


def play(scenario: Callable[[Scene], Awaitable[None]], options: TransportOptions = QUICK) -> None:
    async def run() -> None:
        with tempfile.TemporaryDirectory() as scratch:
            lines, address, receiver = Lines(Path(scratch) / "log"), Address(), Receiver(options=options)
            address.known = await receiver.start(lines)
            unreachable: list[int] = []
            sender = Transport(address.resolve, unreachable.append, lines.log, options)
            sender.observer = StoreConnectionLog(lines.log, 1)
            sender.set_identity(CLUSTER, 1)
            try:
                await scenario(Scene(lines, address, receiver, sender, unreachable))
            finally:
                await sender.close()
                await receiver.stop()
                lines.log.close()

    asyncio.run(run())


# Messages


def test_envelopes_arrive_in_order_over_one_stream() -> None:
    async def scenario(scene: Scene) -> None:
        for number in range(1000):
            scene.sender.send(2, envelope(number))
        await until_async(lambda: len(scene.receiver.arrived) == 1000, interval_s=0.002)
        scene.sender.send(2, envelope(1000, size=3 * MIB))  # larger than a batch
        await until_async(lambda: len(scene.receiver.arrived) == 1001, interval_s=0.002)
        assert scene.receiver.arrived == list(range(1001))
        assert len(scene.receiver.connections) == 1
        assert scene.sender.dropped == 0
        assert scene.unreachable == []

    play(scenario)


def test_a_target_that_goes_and_comes_back_elsewhere_is_found_again() -> None:
    async def scenario(scene: Scene) -> None:
        scene.sender.send(2, envelope(1))
        await until_async(
            lambda: scene.receiver.arrived == [1] and scene.lines.count("connection established") == 1, interval_s=0.002
        )
        await scene.receiver.stop()

        def is_tried_again() -> bool:
            scene.sender.send(2, envelope(2))
            return len(scene.unreachable) >= 3

        await until_async(is_tried_again, interval_s=0.002)
        assert set(scene.unreachable) == {2}
        other = Receiver()
        scene.address.known = await other.start(scene.lines)

        def arrives() -> bool:
            scene.sender.send(2, envelope(3))
            return 3 in other.arrived

        await until_async(arrives, interval_s=0.002)
        assert scene.lines.count("connection aborted") == scene.lines.count("broadcasting unreachable") == 1
        await until_async(lambda: scene.lines.count("connection established") == 2, interval_s=0.002)
        await other.stop()

    play(scenario)


def test_a_port_that_accepts_and_never_answers_is_not_logged_as_connected() -> None:
    async def scenario(scene: Scene) -> None:
        with socket.create_server(("127.0.0.1", 0)) as stopped:
            scene.address.known = f"127.0.0.1:{stopped.getsockname()[1]}"
            scene.sender.send(2, envelope(1))
            await until_async(lambda: bool(scene.unreachable), interval_s=0.002)
        assert (scene.lines.count("connect failed"), scene.lines.count("connection established")) == (1, 0)

    play(scenario, replace(QUICK, keepalive_s=0.02))


def test_an_idle_stream_that_ends_is_noticed_before_the_next_envelope() -> None:
    async def scenario(scene: Scene) -> None:
        scene.sender.send(2, envelope(1))
        await until_async(lambda: scene.receiver.arrived == [1], interval_s=0.002)
        for connection in scene.receiver.connections:
            connection.transport.abort()
        await until_async(lambda: scene.unreachable == [2], interval_s=0.002)
        scene.sender.send(2, envelope(2))
        await until_async(lambda: scene.receiver.arrived == [1, 2], interval_s=0.002)

    play(scenario)


def test_last_known_address_is_used_when_resolution_fails() -> None:
    async def scenario(scene: Scene) -> None:
        scene.sender.send(2, envelope(1))
        await until_async(lambda: scene.receiver.arrived == [1], interval_s=0.002)
        for answer in (RpcError(Status.UNAVAILABLE, "PD is down"), None):
            scene.address.known = answer
            asked = scene.address.asked
            for connection in scene.receiver.connections:
                connection.transport.abort()
            await until_async(lambda: bool(scene.unreachable), interval_s=0.002)
            scene.unreachable.clear()
            scene.receiver.arrived.clear()
            scene.sender.send(2, envelope(2))
            await until_async(lambda: scene.receiver.arrived == [2], interval_s=0.002)
            assert scene.address.asked > asked

    play(scenario)


@pytest.mark.parametrize("answer", [None, RpcError(Status.UNAVAILABLE, "PD is down"), "nonsense", ":1", "host:port"])
def test_a_member_without_a_usable_address_is_unreachable(answer: str | RpcError | None) -> None:
    async def scenario(scene: Scene) -> None:
        working, scene.address.known = scene.address.known, answer
        scene.sender.send(2, envelope(1))
        await until_async(lambda: len(scene.unreachable) >= 2, interval_s=0.002)
        assert scene.lines.count(" failed") == 1  # logged once, not once per attempt
        scene.address.known = working
        scene.sender.send(2, envelope(2))
        await until_async(lambda: 2 in scene.receiver.arrived, interval_s=0.002)

    play(scenario)


def test_a_resolver_that_fails_in_an_unknown_way_is_not_silent() -> None:
    async def scenario(scene: Scene) -> None:
        problems: list[Any] = []
        asyncio.get_running_loop().set_exception_handler(lambda _, context: problems.append(context["exception"]))

        async def broken(member: int) -> str | None:
            raise KeyError(member)

        scene.sender._resolve = broken
        scene.sender.send(2, envelope(1))
        await until_async(lambda: [type(problem) for problem in problems] == [KeyError], interval_s=0.002)

    play(scenario)


def test_envelopes_that_waited_too_long_for_a_connection_are_left_out() -> None:
    async def scenario(scene: Scene) -> None:
        working, scene.address.known = scene.address.known, None
        scene.sender.send(2, envelope(1))
        await until_async(lambda: scene.sender.dropped == 1, interval_s=0.002)
        scene.address.known = working
        scene.sender.send(2, envelope(2))
        await until_async(lambda: bool(scene.receiver.arrived), interval_s=0.002)
        assert scene.receiver.arrived == [2]

    play(scenario, replace(QUICK, stale_s=0))


def test_incoming_message_ends_the_backoff() -> None:
    async def scenario(scene: Scene) -> None:
        """The reconnection backoff is longer than the test's timeout."""
        server = PortListener(scene.lines.log)
        await server.start("127.0.0.1", 0, {}, raft=scene.sender.receiver_factory(lambda each: None))
        working, scene.address.known = scene.address.known, None
        scene.sender.send(2, envelope(1))
        await until_async(lambda: scene.unreachable == [2], interval_s=0.002)
        scene.address.known = working
        back = Transport(Address(f"127.0.0.1:{server.port}").resolve, lambda member: None, scene.lines.log, QUICK)
        back.set_identity(CLUSTER, 2)
        back.send(1, envelope(5))
        await until_async(lambda: scene.receiver.arrived == [1], interval_s=0.002)
        await back.close()
        await server.close()

    play(scenario, replace(QUICK, shortest_pause_s=1000, longest_pause_s=1000, stale_s=1000))


def test_retry_request_during_a_failing_attempt_skips_the_backoff() -> None:
    async def scenario(scene: Scene) -> None:
        """The reconnection backoff is longer than the test's timeout."""
        attempts: list[int] = []

        async def nowhere(member: int) -> str | None:
            attempts.append(member)
            if len(attempts) == 1:
                scene.sender.retry_now(member)
            return None

        scene.sender._resolve = nowhere
        scene.sender.send(2, envelope(1))
        await until_async(lambda: scene.unreachable == [2, 2], interval_s=0.002)
        assert len(attempts) == 2

    play(scenario, replace(QUICK, shortest_pause_s=1000, longest_pause_s=1000, stale_s=1000))


def test_full_queue_drops_messages_without_blocking() -> None:
    async def scenario(scene: Scene) -> None:
        arrived = scene.receiver.arrived
        scene.sender.send(2, envelope(0))
        await until_async(lambda: arrived == [0], interval_s=0.002)
        scene.receiver.connections[0].transport.pause_reading()
        number = 1
        while scene.sender.dropped < 10:
            scene.sender.send(2, envelope(number, size=100_000))
            number += 1
            await asyncio.sleep(0)
        assert number < 500  # queued and in-flight data is bounded
        await until_async(lambda: scene.unreachable == [2], interval_s=0.002)  # reported once, not per message
        scene.receiver.connections[0].transport.resume_reading()
        await until_async(lambda: len(arrived) == number - 10, interval_s=0.002)
        scene.sender.send(2, envelope(12345))
        await until_async(lambda: arrived[-1] == 12345, interval_s=0.002)
        assert arrived == sorted(arrived)

    play(scenario, replace(QUICK, queue_bytes=2 * MIB))


def test_a_queue_is_bounded_in_envelopes_too() -> None:
    async def scenario(scene: Scene) -> None:
        for number in range(25):
            scene.sender.send(2, envelope(number))
        scene.sender.flush()
        assert scene.sender.dropped == 15
        await until_async(lambda: scene.receiver.arrived == list(range(10)), interval_s=0.002)

    play(scenario, replace(QUICK, queue_envelopes=10))


@pytest.mark.parametrize("stranger", [(CLUSTER + 1, 2), (CLUSTER, 3)])
def test_messages_for_another_cluster_or_member_are_refused_and_logged(stranger: tuple[int, int]) -> None:
    async def scenario(scene: Scene) -> None:
        scene.receiver.transport.set_identity(*stranger)
        scene.sender.send(2, envelope(1))
        await until_async(lambda: bool(scene.unreachable), interval_s=0.002)
        assert scene.lines.count("refused raft messages") >= 1
        assert scene.lines.count("FAILED_PRECONDITION") >= 1
        assert scene.receiver.arrived == []
        with pytest.raises(RpcError) as raised:
            await scene.sender.send_snapshot(2, envelope(1), chunks(10))
        assert raised.value.status is Status.FAILED_PRECONDITION
        assert scene.receiver.states == []
        scene.receiver.transport.set_identity(CLUSTER, 2)
        scene.sender.send(2, envelope(2))  # a new stream is accepted
        await until_async(lambda: scene.receiver.arrived == [2], interval_s=0.002)

    play(scenario)


def test_member_without_an_identity_rejects_messages() -> None:
    async def scenario(scene: Scene) -> None:
        scene.receiver.transport.set_identity(0, 0)
        scene.sender.send(2, envelope(0))
        await until_async(lambda: bool(scene.unreachable), interval_s=0.002)
        scene.receiver.transport.set_identity(CLUSTER, 2)
        scene.sender.send(2, envelope(1))
        await until_async(lambda: 1 in scene.receiver.arrived, interval_s=0.002)
        assert 0 not in scene.receiver.arrived

    play(scenario)


HELLO = PREFACE + encode_frame(drillpb.PeerHello(cluster_id=CLUSTER, sender=1, to=2).SerializeToString())


@pytest.mark.parametrize(
    ("data", "refusal"),
    [
        (HELLO + encode_frame(b"\xff\xff"), b"cannot be read"),
        (PREFACE + encode_frame(b"\xff\xff"), b"must identify its sender"),
        (HELLO + b"\xff" * 4, b""),
    ],
)
def test_malformed_frame_closes_only_its_stream(data: bytes, refusal: bytes) -> None:
    async def scenario(scene: Scene) -> None:
        reader, writer = await asyncio.open_connection("127.0.0.1", scene.receiver.server.port)
        writer.write(data + encode_frame(envelope(7)))
        assert refusal in await asyncio.wait_for(reader.read(), 30)
        writer.close()
        scene.sender.send(2, envelope(1))
        await until_async(lambda: scene.receiver.arrived == [1], interval_s=0.002)

    play(scenario)


def test_a_stream_may_arrive_byte_by_byte_and_a_flood_is_read_in_slices() -> None:
    async def scenario(scene: Scene) -> None:
        reader, writer = await asyncio.open_connection("127.0.0.1", scene.receiver.server.port)
        for byte in HELLO + encode_frame(envelope(0)) + encode_frame(b""):
            writer.write(bytes([byte]))
            await asyncio.sleep(0.001)
        assert await reader.readexactly(4) == encode_frame(b"")
        writer.write(b"".join(encode_frame(envelope(number)) for number in range(1, 5000)))
        while (before := len(scene.receiver.arrived)) < 5000:
            await asyncio.sleep(0)
            assert len(scene.receiver.arrived) - before <= 2 * FRAMES_PER_ITERATION
        assert scene.receiver.arrived == list(range(5000))
        writer.close()

    play(scenario)


def test_keepalive_disconnects_only_an_unresponsive_member() -> None:
    async def scenario(scene: Scene) -> None:
        scene.sender.send(2, envelope(1))
        await asyncio.sleep(1)
        await until_async(lambda: scene.receiver.arrived == [1], interval_s=0.002)
        assert scene.unreachable == []
        scene.receiver.connections[0].transport.pause_reading()
        await until_async(lambda: scene.unreachable == [2], interval_s=0.002)
        assert scene.lines.count("Keepalive watchdog fired") == 1

    play(scenario, replace(QUICK, keepalive_s=0.1))


def test_a_forgotten_member_is_not_tried_any_more() -> None:
    async def scenario(scene: Scene) -> None:
        scene.sender.send(2, envelope(1))
        await until_async(lambda: scene.receiver.arrived == [1], interval_s=0.002)
        scene.sender.remove_peer(2)
        scene.sender.remove_peer(3)
        await until_async(lambda: bool(scene.receiver.connections[0].failure), interval_s=0.002)
        await scene.sender.close()
        scene.sender.send(2, envelope(2))
        assert scene.sender._routes == {}

    play(scenario)


# Snapshots


class Source:
    """A snapshot source that records how much was read and whether it was closed."""

    def __init__(self, sizes: list[int], error: Exception | None = None) -> None:
        self.sizes = sizes
        self.read = 0
        self.closed = False
        self.error = error

    async def chunks(self) -> AsyncIterator[bytes]:
        try:
            for size in self.sizes:
                self.read += size
                yield bytes([self.read % 251]) * size
            if self.error is not None:
                raise self.error
        finally:
            self.closed = True


def chunks(*sizes: int) -> AsyncIterator[bytes]:
    return Source(list(sizes)).chunks()


def test_a_snapshot_arrives_whole_in_small_chunks() -> None:
    async def scenario(scene: Scene) -> None:
        scene.receiver.gate.set()
        source = Source([10, 3 * MIB + 1, 0, 500])
        await scene.sender.send_snapshot(2, envelope(9), source.chunks())
        assert scene.receiver.states == ["begun", "whole 9"]
        assert len(scene.receiver.data) == 3 * MIB + 511
        assert source.closed
        await scene.sender.send_snapshot(2, envelope(10), chunks())  # no data at all
        assert scene.receiver.states[-1] == "whole 10"

    play(scenario)


def test_a_slow_receiver_slows_the_source() -> None:
    async def scenario(scene: Scene) -> None:
        source = Source([MIB // 2] * 200)
        sending = asyncio.create_task(scene.sender.send_snapshot(2, envelope(9), source.chunks()))
        reads = [-1]

        def stands_still() -> bool:
            reads.append(source.read)
            return source.read > 0 and reads[-1] == reads[-100:][0]

        await until_async(stands_still, interval_s=0.002)
        assert source.read < 40 * MIB
        scene.sender.send(2, envelope(1))  # messages are not blocked by the snapshot
        await until_async(lambda: scene.receiver.arrived == [1], interval_s=0.002)
        scene.receiver.gate.set()
        await sending
        assert len(scene.receiver.data) == 100 * MIB

    play(scenario)


@pytest.mark.parametrize("stage", ["before it is read", "while it is read"])
def test_cancelled_snapshot_is_never_treated_as_complete(stage: str) -> None:
    async def scenario(scene: Scene) -> None:
        if stage == "while it is read":
            scene.receiver.gate.set()
        never = asyncio.Event()

        async def stuck() -> AsyncIterator[bytes]:
            try:
                yield b"x" * MIB
                await never.wait()
            finally:
                scene.receiver.states.append("source closed")

        sending = asyncio.create_task(scene.sender.send_snapshot(2, envelope(9), stuck()))
        await until_async(lambda: "begun" in scene.receiver.states, interval_s=0.002)
        if stage == "while it is read":
            await until_async(lambda: len(scene.receiver.data) == MIB, interval_s=0.002)
        sending.cancel()
        with suppress(asyncio.CancelledError):
            await sending
        await until_async(lambda: "broken off" in scene.receiver.states, interval_s=0.002)
        assert "source closed" in scene.receiver.states
        scene.receiver.gate.set()
        await scene.sender.send_snapshot(2, envelope(10), chunks(5))  # the next snapshot is not blocked
        assert scene.receiver.states[-1] == "whole 10"
        assert scene.receiver.transport._receiving == 0

    play(scenario)


def test_receiver_aborts_a_stalled_snapshot() -> None:
    async def scenario(scene: Scene) -> None:
        scene.receiver.gate.set()

        async def stuck() -> AsyncIterator[bytes]:
            yield b"x" * MIB
            await asyncio.Event().wait()

        sending = asyncio.create_task(scene.sender.send_snapshot(2, envelope(9), stuck()))
        await until_async(lambda: scene.receiver.states == ["begun", "broken off"], interval_s=0.002)
        await scene.sender.send_snapshot(2, envelope(10), chunks(5))  # the next snapshot is not blocked
        assert scene.receiver.states[-1] == "whole 10"
        sending.cancel()
        with suppress(asyncio.CancelledError):
            await sending

    play(scenario, replace(QUICK, silence_s=0.2))


def test_a_source_that_fails_breaks_the_snapshot_off() -> None:
    async def scenario(scene: Scene) -> None:
        scene.receiver.gate.set()
        with pytest.raises(OSError, match="the disk"):
            await scene.sender.send_snapshot(2, envelope(9), Source([MIB], OSError("the disk")).chunks())
        await until_async(lambda: scene.receiver.states == ["begun", "broken off"], interval_s=0.002)

    play(scenario)


def test_a_receiver_that_dies_or_refuses_is_an_error_for_the_sender() -> None:
    async def scenario(scene: Scene) -> None:
        source = Source([MIB] * 100)
        sending = asyncio.create_task(scene.sender.send_snapshot(2, envelope(9), source.chunks()))
        await until_async(lambda: scene.receiver.states == ["begun"], interval_s=0.002)
        await scene.receiver.stop()
        with pytest.raises(RpcError) as raised:
            await sending
        assert raised.value.status is Status.UNAVAILABLE
        assert source.closed
        source = Source([1])
        with pytest.raises(RpcError) as raised:
            await scene.sender.send_snapshot(2, envelope(9), source.chunks())
        assert raised.value.status is Status.UNAVAILABLE

    play(scenario)


def test_only_a_few_snapshots_are_sent_and_received_at_once() -> None:
    async def scenario(scene: Scene) -> None:
        second = Transport(scene.address.resolve, lambda member: None, scene.lines.log, QUICK)
        second.set_identity(CLUSTER, 3)
        tasks = [asyncio.create_task(scene.sender.send_snapshot(2, envelope(n), chunks(5))) for n in range(3)]
        await until_async(lambda: scene.receiver.states == ["begun"] * 2, interval_s=0.002)
        with pytest.raises(RpcError) as raised:
            await second.send_snapshot(2, envelope(9), chunks(5))
        assert raised.value.status is Status.RESOURCE_EXHAUSTED
        scene.receiver.gate.set()
        await asyncio.gather(*tasks)
        assert scene.receiver.states.count("begun") == 3
        await second.close()

    play(scenario)


def test_a_snapshot_must_begin_with_its_envelope() -> None:
    async def scenario(scene: Scene) -> None:
        assert isinstance(scene.address.known, str)
        host, port = scene.address.known.split(":")
        channel = Channel(host, int(port))
        async with channel.open(PEER.Snapshot) as stream:
            await stream.send(drillpb.SnapshotChunk(data=b"data"))
            with pytest.raises(RpcError) as raised:
                await stream.recv()
        assert raised.value.status is Status.INVALID_ARGUMENT
        channel.close()

    play(scenario)
