"""Raft messages between members: one stream to each other member (`peer_streams`), and a gRPC call for each snapshot.

Rules
- `send` never waits. What cannot be sent soon is dropped, because Raft repeats itself and old messages help nobody:
  a queue that is full takes no more, and what waited too long for a connection is left out.
- A connection that is lost is made again, after a pause that doubles from 50 ms to 1 s and starts anew once a stream
  has lasted; a message from the other member ends the pause at once. The address is asked for each time: a member may
  come back elsewhere. With nobody to ask, the last known address is tried.
- Whoever a message is not for refuses it and ends the stream: another cluster's member, or another member at the
  address that once was ours. Both sides log it.
- A snapshot has a connection of its own, so that heartbeats need not wait behind it; it is read from its source no
  faster than the other side takes it. Its end is proven by the stream's: a stream that breaks off never seems whole.
  One whose sender falls silent is broken off here, or a sender that is stopped would keep every other one out.

What it does not do: it reads no Raft message, and it reports nothing to Raft but that a member cannot be reached.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections import deque
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable

from google.protobuf.message import DecodeError
from msgspec import Struct

from drillyard.emulator.host.logs import Logger
from drillyard.emulator.host.peer_streams import PeerReceiver, PeerSender, framed
from drillyard.emulator.host.raft_codec import MalformedRecord
from drillyard.wire import drillpb, tls
from drillyard.wire.rpc import Channel, Handlers, RpcError, ServerStream, Status
from drillyard.wire.services import PEER

Resolve = Callable[[int], Awaitable[str | None]]  # member -> host:port; None or RpcError if it cannot be known now
Deliver = Callable[[bytes], None]
TakeSnapshot = Callable[[bytes, AsyncIterator[bytes]], Awaitable[None]]
InSnapshot = ServerStream[drillpb.SnapshotChunk, drillpb.SnapshotResponse]

_MIB = 1 << 20


class TransportOptions(Struct, frozen=True):
    queue_bytes: int = 32 * _MIB  # to one member; the envelope that reaches it is the last
    queue_envelopes: int = 8192
    batch_bytes: int = _MIB  # of one write; the envelope that reaches it is the last
    chunk_bytes: int = _MIB  # of a snapshot
    snapshots: int = 2  # at once, in either direction
    shortest_pause_s: float = 0.05
    longest_pause_s: float = 1.0
    stale_s: float = 1.0  # how long an envelope may wait for a connection
    connect_s: float = 2.0  # for finding an address, and for connecting to it
    keepalive_s: float = 2.0
    silence_s: float = 10.0  # how long the sender of a snapshot may say nothing


class PeerAttempt(Struct):
    """One connection to a member, as far as it has come."""

    member: int
    address: str = ""  # empty while it is not known
    queued: int = 0  # envelopes that waited for it
    is_answered: bool = False
    is_timed_out: bool = False


class PeerObserver:
    """Is notified of the streams to other members. Each server logs them in its own words."""

    def connecting(self, attempt: PeerAttempt) -> None:
        """The address is known."""

    def connected(self, attempt: PeerAttempt) -> None:
        """The member has answered."""

    def lost(self, attempt: PeerAttempt, reason: str) -> None:
        """The stream has ended after an answer."""

    def failed(self, attempt: PeerAttempt, reason: str) -> None:
        """The attempt has ended without an answer."""


class Transport:
    """Sends to the other members, and serves what they send. `me` is known once the member knows who it is."""

    def __init__(
        self,
        resolve: Resolve,
        on_unreachable: Callable[[int], None],
        log: Logger,
        options: TransportOptions = TransportOptions(),
    ) -> None:
        self.dropped = 0  # envelopes
        self.overflows = 0  # those of them for which a queue was full
        self.observer = PeerObserver()
        self._resolve = resolve
        self._on_unreachable = on_unreachable
        self._log = log
        self._options = options
        self._cluster_id = 0
        self._member_id = 0
        self._routes: dict[int, _Route] = {}
        self._addresses: dict[int, str] = {}
        self._sending = asyncio.Semaphore(options.snapshots)
        self._receiving = 0
        self._closed = False

    def identify(self, cluster_id: int, member_id: int) -> None:
        """Set this member's identity: the `store_id` of the peers here, in this cluster. Until then messages are
        refused."""
        self._cluster_id = cluster_id
        self._member_id = member_id

    # Sending

    def send(self, target: int, envelope: bytes) -> None:
        """Queues the envelope for the member, or drops it."""
        if self._closed:
            return
        route = self._routes.get(target)
        if route is None:
            route = self._routes[target] = _Route(self, target)
        if not route.put(envelope):
            self.dropped += 1
            self.overflows += 1

    def forget(self, target: int) -> None:
        """Ends the stream to a member that is no more."""
        route = self._routes.pop(target, None)
        self._addresses.pop(target, None)
        if route is not None:
            route.close()

    async def send_snapshot(self, target: int, envelope: bytes, chunks: AsyncIterator[bytes]) -> None:
        """Returns when the other side has taken all in; raises RpcError otherwise. Cancelling it breaks it off.

        A generator of chunks is closed in every case.
        """
        try:
            async with self._sending:
                channel = await self.connect(target)
                try:
                    await self._send_chunks(
                        channel, drillpb.SnapshotChunk(hello=self._hello(target), envelope=envelope), chunks
                    )
                finally:
                    channel.close()
        finally:
            if isinstance(chunks, AsyncGenerator):
                await chunks.aclose()

    async def _send_chunks(self, channel: Channel, head: drillpb.SnapshotChunk, chunks: AsyncIterator[bytes]) -> None:
        size = self._options.chunk_bytes
        async with channel.open(PEER.Snapshot) as stream:
            await stream.send(head)
            async for data in chunks:
                for start in range(0, len(data), size):
                    await stream.send(drillpb.SnapshotChunk(data=data[start : start + size]))
            await stream.end()
            if await stream.recv() is None:
                raise RpcError(Status.INTERNAL, f"{channel.address} ended a snapshot without an answer")

    async def connect(self, target: int) -> Channel:
        """A connected channel to where the member is now."""
        address = await self._address(target)
        channel = Channel(*_host_and_port(target, address), keepalive_s=self._options.keepalive_s)
        try:
            async with asyncio.timeout(self._options.connect_s):
                await channel.connected()
        except TimeoutError:
            channel.close()
            raise RpcError(Status.UNAVAILABLE, f"{address} takes no connection") from None
        except BaseException:
            channel.close()
            raise
        return channel

    async def close(self) -> None:
        self._closed = True
        routes = tuple(self._routes.values())
        for route in routes:
            route.close()
        await asyncio.gather(*(route.task for route in routes), return_exceptions=True)

    async def _address(self, target: int) -> str:
        address = None
        with contextlib.suppress(TimeoutError, RpcError):  # whoever knows addresses may itself be away
            async with asyncio.timeout(self._options.connect_s):
                address = await self._resolve(target)
        if address is None:
            address = self._addresses.get(target)
        if address is None:
            raise RpcError(Status.UNAVAILABLE, f"nobody knows the address of member {target}")
        self._addresses[target] = address
        return address

    # Receiving

    def receiver(self, deliver: Deliver) -> Callable[[], PeerReceiver]:
        """Makes this end of each stream from another member. `deliver` gets each envelope, and may raise
        `MalformedRecord`, which ends the stream."""
        return lambda: PeerReceiver(self._on_hello, deliver)

    def _on_hello(self, packed: bytes) -> None:
        try:
            hello = drillpb.PeerHello.FromString(packed)
        except DecodeError as error:
            raise MalformedRecord("a stream begins with its sender and its receiver") from error
        self._check_addressee(hello)
        self.retry_now(hello.sender)

    def handlers(self, snapshot: TakeSnapshot) -> Handlers:
        """`snapshot` gets the envelope and the data of one snapshot, and returns when it has taken it in; if the stream
        breaks off it is cancelled or the data raises RpcError."""

        async def take_snapshot(stream: InSnapshot) -> None:
            first = await stream.recv()
            if first is None or not first.envelope:
                raise RpcError(Status.INVALID_ARGUMENT, "a snapshot begins with its envelope")
            self._check_addressee(first.hello)
            if self._receiving >= self._options.snapshots:
                raise RpcError(Status.RESOURCE_EXHAUSTED, f"{self._receiving} snapshots are already being received")
            self._receiving += 1
            try:
                await snapshot(first.envelope, _data_of(stream, self._options.silence_s))
            except MalformedRecord as error:
                raise RpcError(Status.INVALID_ARGUMENT, str(error)) from error
            finally:
                self._receiving -= 1
            await stream.send(drillpb.SnapshotResponse())

        return {PEER.Snapshot: take_snapshot}

    def _check_addressee(self, hello: drillpb.PeerHello) -> None:
        if self._member_id == 0:
            raise RpcError(Status.UNAVAILABLE, "this member does not know yet who it is")
        if hello.cluster_id == self._cluster_id and hello.to == self._member_id:
            return
        reason = (
            f"this is member {self._member_id} of cluster {self._cluster_id}, not member {hello.to} "
            f"of cluster {hello.cluster_id}"
        )
        self._log.warn("refused raft messages", reason=reason, sender=hello.sender)
        raise RpcError(Status.FAILED_PRECONDITION, reason)

    def retry_now(self, member: int) -> None:
        """The member has given a sign of life: a connection to it need not be waited for."""
        route = self._routes.get(member)
        if route is not None:
            route.retry_now()

    # What a route needs

    @property
    def options(self) -> TransportOptions:
        return self._options

    async def open_stream(self, attempt: PeerAttempt, on_room: Callable[[], None]) -> PeerSender:
        def on_answer() -> None:
            attempt.is_answered = True
            self.observer.connected(attempt)

        target = attempt.member
        address = attempt.address = await self._address(target)
        self.observer.connecting(attempt)
        host, port = _host_and_port(target, address)
        hello = self._hello(target).SerializeToString()
        try:
            async with asyncio.timeout(self._options.connect_s):
                _, sender = await asyncio.get_running_loop().create_connection(
                    lambda: PeerSender(hello, on_room, on_answer), host, port, ssl=tls.client_context(address, tls.GRPC)
                )
        except TimeoutError:
            raise RpcError(Status.UNAVAILABLE, f"{address} takes no connection") from None
        except OSError as error:
            raise RpcError(Status.UNAVAILABLE, f"{address}: {error.strerror or error}") from error
        sender.keep_alive(self._options.keepalive_s)
        return sender

    def _hello(self, target: int) -> drillpb.PeerHello:
        return drillpb.PeerHello(cluster_id=self._cluster_id, sender=self._member_id, to=target)

    def report_unreachable(self, target: int) -> None:
        if not self._closed:
            self._on_unreachable(target)


class _Route:
    """The queue and the stream to one member."""

    def __init__(self, transport: Transport, target: int) -> None:
        self._transport = transport
        self._options = transport.options
        self._target = target
        self._loop = asyncio.get_running_loop()
        self._queue: deque[tuple[bytes, float]] = deque()  # packed envelope, when it came
        self._queued_bytes = 0
        self._is_overflowing = False
        self._sender: PeerSender | None = None
        self._wake = asyncio.Event()  # a connection is needed
        self._retry_now = asyncio.Event()
        self.task = self._loop.create_task(self._run())
        self.task.add_done_callback(self._raise_alarm)

    def put(self, packed: bytes) -> bool:
        options = self._options
        if self._queued_bytes >= options.queue_bytes or len(self._queue) >= options.queue_envelopes:
            if not self._is_overflowing:
                self._is_overflowing = True
                # Not from within: Raft is in the middle of its own messages.
                self._loop.call_soon(self._transport.report_unreachable, self._target)
            return False
        if self._sender is None:
            self._wake.set()
        elif not self._queue:
            self._loop.call_soon(self._flush)  # with what else this turn of the loop sends
        self._queue.append((packed, self._loop.time()))
        self._queued_bytes += len(packed)
        return True

    def retry_now(self) -> None:
        self._retry_now.set()

    def close(self) -> None:
        self.task.cancel()

    async def _run(self) -> None:
        options = self._options
        pause_s = options.shortest_pause_s
        while True:
            await self._wake.wait()
            began = self._loop.time()
            self._retry_now.clear()  # one that comes during the attempt counts: that may have been too early
            attempt = PeerAttempt(self._target)
            try:
                await self._stream(attempt)
            except RpcError as error:
                observer = self._transport.observer
                (observer.lost if attempt.is_answered else observer.failed)(attempt, str(error))
            self._transport.report_unreachable(self._target)
            if self._loop.time() - began > options.longest_pause_s:
                pause_s = options.shortest_pause_s  # it had lasted
                self._retry_now.clear()
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(pause_s):
                    await self._retry_now.wait()
            pause_s = min(2 * pause_s, options.longest_pause_s)
            self._drop_stale()

    async def _stream(self, attempt: PeerAttempt) -> None:
        """One stream, from its connection to its end, which is always a failure."""
        sender = self._sender = await self._transport.open_stream(attempt, self._flush)
        try:
            attempt.queued = len(self._queue)
            self._flush()
            await sender.lost.wait()
            attempt.is_timed_out = sender.is_timed_out
        finally:
            self._sender = None
            sender.end_connection()
        raise RpcError(Status.UNAVAILABLE, sender.failure)

    def _flush(self) -> None:
        sender, queue = self._sender, self._queue
        while queue and sender is not None and sender.has_room and not sender.failure:
            frames, size = [], 0
            while queue and size < self._options.batch_bytes:
                packed = queue.popleft()[0]
                frames.append(framed(packed))
                size += len(packed)
            self._queued_bytes -= size
            self._is_overflowing = False
            sender.write(b"".join(frames))

    def _drop_stale(self) -> None:
        oldest = self._loop.time() - self._options.stale_s
        while self._queue and self._queue[0][1] < oldest:
            self._queued_bytes -= len(self._queue.popleft()[0])
            self._transport.dropped += 1
        self._is_overflowing = False
        if self._queue:
            self._wake.set()
        else:
            self._wake.clear()

    def _raise_alarm(self, task: asyncio.Task[None]) -> None:
        """A resolver that breaks its promise must not end in a member that is silent to one other."""
        if not task.cancelled() and (error := task.exception()) is not None:
            message = f"the raft stream to member {self._target} is given up"
            self._loop.call_exception_handler({"message": message, "exception": error, "task": task})


def _host_and_port(member: int, address: str) -> tuple[str, int]:
    host, _, port = address.rpartition(":")
    if not host or not port.isdecimal():
        raise RpcError(Status.UNAVAILABLE, f"the address of member {member} is no host:port: {address!r}")
    return host.strip("[]"), int(port)


async def _data_of(stream: InSnapshot, silence_s: float) -> AsyncIterator[bytes]:
    while True:
        try:
            async with asyncio.timeout(silence_s):
                chunk = await stream.recv()
        except TimeoutError:
            raise RpcError(Status.ABORTED, f"nothing more of the snapshot came within {silence_s} s") from None
        if chunk is None:
            return
        yield chunk.data
