"""Raft transport between members: one stream per peer (see `peer_streams`) and one gRPC call per snapshot.

- `send` never blocks. It drops a message if the queue is full or if the message has waited too long for a connection.
  This is safe because Raft retries, and stale messages are useless.
- A lost connection is reopened with exponential backoff from 50 ms to 1 s. The backoff resets once a stream has
  stayed up for a while, and a message from the peer triggers an immediate retry.
- The peer's address is resolved on every attempt, because a member may restart at another address. If resolving
  fails, the last known address is used.
- A member rejects a stream that is meant for another cluster or another member, which can happen when an address is
  reused. Both sides log the rejection.
- Each snapshot uses its own connection, so that it does not delay heartbeats, and is read no faster than the receiver
  consumes it. A snapshot only counts as complete if its stream ends cleanly. The receiver aborts a transfer that
  stalls, because a paused sender would otherwise block all other snapshots.

The transport does not parse Raft messages. The only event that it reports to Raft is that a member is unreachable.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections import deque
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable

from google.protobuf.message import DecodeError
from msgspec import Struct

from drillyard.emulator.host.logs import Logger
from drillyard.emulator.host.peer_streams import PeerReceiver, PeerSender, encode_frame
from drillyard.emulator.host.raft_codec import MalformedRecord
from drillyard.wire import drillpb, tls
from drillyard.wire.rpc import Channel, Handlers, RpcError, ServerStream, Status
from drillyard.wire.services import PEER

# Resolves a member id to host:port. Returns None or raises RpcError if the address is currently unknown.
Resolve = Callable[[int], Awaitable[str | None]]
Deliver = Callable[[bytes], None]
SnapshotHandler = Callable[[bytes, AsyncIterator[bytes]], Awaitable[None]]
IncomingSnapshotStream = ServerStream[drillpb.SnapshotChunk, drillpb.SnapshotResponse]

_MIB = 1 << 20


class TransportOptions(Struct, frozen=True):
    queue_bytes: int = 32 * _MIB  # soft limit on the queue to each member
    queue_envelopes: int = 8192
    batch_bytes: int = _MIB  # soft limit on the size of one socket write
    chunk_bytes: int = _MIB  # maximum size of a snapshot chunk
    snapshots: int = 2  # maximum concurrent snapshot transfers in each direction
    shortest_pause_s: float = 0.05
    longest_pause_s: float = 1.0
    stale_s: float = 1.0  # how long a Raft message may wait for a connection
    connect_s: float = 2.0  # timeout for resolving an address, and again for connecting
    keepalive_s: float = 2.0
    silence_s: float = 10.0  # timeout for receiving the next snapshot chunk


class PeerConnectionAttempt(Struct):
    """The progress of one attempt to connect to a member."""

    member: int
    address: str = ""  # empty until resolved
    queued: int = 0  # number of Raft messages that were queued when the connection opened
    is_answered: bool = False
    is_timed_out: bool = False


class PeerObserver:
    """Callbacks for peer connection events, which PD and TiKV each log in their own format."""

    def on_connecting(self, attempt: PeerConnectionAttempt) -> None:
        """Called after resolving the member's address, before connecting."""

    def on_connected(self, attempt: PeerConnectionAttempt) -> None:
        """Called when the member first responds."""

    def on_connection_lost(self, attempt: PeerConnectionAttempt, reason: str) -> None:
        """Called when a stream closes, provided that the other member had responded at least once."""

    def on_connect_failed(self, attempt: PeerConnectionAttempt, reason: str) -> None:
        """Called when an attempt fails before the member has responded."""


class Transport:
    """Sends and receives Raft messages and snapshots. Call `set_identity` once the member's id is known."""

    def __init__(
        self,
        resolve: Resolve,
        on_unreachable: Callable[[int], None],
        log: Logger,
        options: TransportOptions = TransportOptions(),
    ) -> None:
        self.dropped = 0  # total Raft messages dropped
        self.overflows = 0  # Raft messages dropped because a queue was full
        self.observer = PeerObserver()
        self._resolve = resolve
        self._on_unreachable = on_unreachable
        self._log = log
        self._options = options
        self._cluster_id = 0
        self._member_id = 0
        self._routes: dict[int, _PeerConnection] = {}
        self._unsent: dict[int, list[bytes]] = {}  # member -> the messages sent since the last flush
        self._is_flush_due = False
        self._addresses: dict[int, str] = {}
        self._sending = asyncio.Semaphore(options.snapshots)
        self._receiving = 0
        self._closed = False
        self._loop = asyncio.get_running_loop()

    def set_identity(self, cluster_id: int, member_id: int) -> None:
        """Set this member's cluster id and member (or store) id. Incoming messages are rejected until then."""
        self._cluster_id = cluster_id
        self._member_id = member_id

    # Sending

    def send(self, target: int, envelope: bytes) -> None:
        """Queue a serialised Raft message for the member `target`. Drop the message if the queue is full."""
        if (unsent := self._unsent.get(target)) is not None:
            unsent.append(envelope)
            return
        self._unsent[target] = [envelope]
        if not self._is_flush_due:
            self._is_flush_due = True
            self._loop.call_soon(self.flush)  # batch everything sent in this loop iteration

    def expect_flush(self) -> None:
        """Promise to call `flush` in this event loop iteration, so that `send` need not schedule it."""
        self._is_flush_due = True

    def flush(self) -> None:
        """Hand the messages from `send` to their connections, in one write for each member."""
        self._is_flush_due = False
        if not self._unsent:
            return
        unsent, self._unsent = self._unsent, {}
        for target, envelopes in () if self._closed else unsent.items():
            if (route := self._routes.get(target)) is None:
                route = self._routes[target] = _PeerConnection(self, target)
            route.send(envelopes)

    def remove_peer(self, target: int) -> None:
        """Close the stream to a member that has left the cluster."""
        self.flush()
        route = self._routes.pop(target, None)
        self._addresses.pop(target, None)
        if route is not None:
            route.close()

    async def send_snapshot(self, target: int, envelope: bytes, chunks: AsyncIterator[bytes]) -> None:
        """Send a snapshot and wait until the receiver has accepted all of it. Raises RpcError on failure.

        Cancellation aborts the transfer. If `chunks` is a generator, it is always closed.
        """
        try:
            async with self._sending:
                channel = await self.connect(target)
                try:
                    await self._send_chunks(
                        channel, drillpb.SnapshotChunk(hello=self._build_hello(target), envelope=envelope), chunks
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
                raise RpcError(Status.INTERNAL, f"{channel.address} closed the snapshot stream without a response")

    async def connect(self, target: int) -> Channel:
        """Open a gRPC channel to the member's current address."""
        address = await self._resolve_address(target)
        channel = Channel(*_host_and_port(target, address), keepalive_s=self._options.keepalive_s)
        try:
            async with asyncio.timeout(self._options.connect_s):
                await channel.ensure_connected()
        except TimeoutError:
            channel.close()
            raise RpcError(Status.UNAVAILABLE, f"timed out connecting to {address}") from None
        except BaseException:
            channel.close()
            raise
        return channel

    async def close(self) -> None:
        self.flush()
        self._closed = True
        routes = tuple(self._routes.values())
        for route in routes:
            route.close()
        await asyncio.gather(*(route.task for route in routes), return_exceptions=True)

    async def _resolve_address(self, target: int) -> str:
        address = None
        with contextlib.suppress(TimeoutError, RpcError):  # the resolver may itself be unavailable
            async with asyncio.timeout(self._options.connect_s):
                address = await self._resolve(target)
        if address is None:
            address = self._addresses.get(target)
        if address is None:
            raise RpcError(Status.UNAVAILABLE, f"the address of member {target} is unknown")
        self._addresses[target] = address
        return address

    # Receiving

    def receiver_factory(self, deliver: Deliver) -> Callable[[], PeerReceiver]:
        """Return a protocol factory for incoming Raft streams.

        `deliver` is called with each serialised Raft message. If `deliver` raises `MalformedRecord`, the stream is
        closed.
        """
        return lambda: PeerReceiver(self._on_hello, deliver)

    def _on_hello(self, packed: bytes) -> None:
        try:
            hello = drillpb.PeerHello.FromString(packed)
        except DecodeError as error:
            raise MalformedRecord("the first frame of a stream must identify its sender and its receiver") from error
        self._check_recipient(hello)
        self.retry_now(hello.sender)

    def handlers(self, snapshot: SnapshotHandler) -> Handlers:
        """Return the gRPC handlers that receive snapshots.

        The callback `snapshot` receives each snapshot's Raft message and an iterator over its data. The callback
        returns once it has consumed the data. If the stream is interrupted, the callback is cancelled or the iterator
        raises RpcError.
        """

        async def receive_snapshot(stream: IncomingSnapshotStream) -> None:
            first = await stream.recv()
            if first is None or not first.envelope:
                raise RpcError(Status.INVALID_ARGUMENT, "a snapshot must begin with its envelope")
            self._check_recipient(first.hello)
            if self._receiving >= self._options.snapshots:
                raise RpcError(Status.RESOURCE_EXHAUSTED, f"{self._receiving} snapshots are already being received")
            self._receiving += 1
            try:
                await snapshot(first.envelope, _read_snapshot_chunks(stream, self._options.silence_s))
            except MalformedRecord as error:
                raise RpcError(Status.INVALID_ARGUMENT, str(error)) from error
            finally:
                self._receiving -= 1
            await stream.send(drillpb.SnapshotResponse())

        return {PEER.Snapshot: receive_snapshot}

    def _check_recipient(self, hello: drillpb.PeerHello) -> None:
        if self._member_id == 0:
            raise RpcError(Status.UNAVAILABLE, "this member has no id yet")
        if hello.cluster_id == self._cluster_id and hello.to == self._member_id:
            return
        reason = (
            f"this is member {self._member_id} of cluster {self._cluster_id}, not member {hello.to} "
            f"of cluster {hello.cluster_id}"
        )
        self._log.warn("refused raft messages", reason=reason, sender=hello.sender)
        raise RpcError(Status.FAILED_PRECONDITION, reason)

    def retry_now(self, member: int) -> None:
        """Skip the reconnect backoff for a member that is known to be up."""
        route = self._routes.get(member)
        if route is not None:
            route.retry_now()

    # Methods used by `_PeerConnection`

    @property
    def options(self) -> TransportOptions:
        return self._options

    async def open_stream(self, attempt: PeerConnectionAttempt, on_room: Callable[[], None]) -> PeerSender:
        def on_answer() -> None:
            attempt.is_answered = True
            self.observer.on_connected(attempt)

        target = attempt.member
        address = attempt.address = await self._resolve_address(target)
        self.observer.on_connecting(attempt)
        host, port = _host_and_port(target, address)
        hello = self._build_hello(target).SerializeToString()
        try:
            async with asyncio.timeout(self._options.connect_s):
                _, sender = await self._loop.create_connection(
                    lambda: PeerSender(hello, on_room, on_answer), host, port, ssl=tls.client_context(address, tls.GRPC)
                )
        except TimeoutError:
            raise RpcError(Status.UNAVAILABLE, f"timed out connecting to {address}") from None
        except OSError as error:
            raise RpcError(Status.UNAVAILABLE, f"{address}: {error.strerror or error}") from error
        sender.keep_alive(self._options.keepalive_s)
        return sender

    def _build_hello(self, target: int) -> drillpb.PeerHello:
        return drillpb.PeerHello(cluster_id=self._cluster_id, sender=self._member_id, to=target)

    def report_unreachable(self, target: int) -> None:
        if not self._closed:
            self._on_unreachable(target)


class _PeerConnection:
    """The outgoing queue and connection for one member."""

    def __init__(self, transport: Transport, target: int) -> None:
        self._transport = transport
        self._options = transport.options
        self._target = target
        self._loop = asyncio.get_running_loop()
        self._queue: deque[tuple[bytes, float]] = deque()  # (serialised envelope, enqueue time)
        self._queued_bytes = 0
        self._is_overflowing = False
        self._sender: PeerSender | None = None
        self._wake = asyncio.Event()  # set when a connection is needed
        self._retry_now = asyncio.Event()
        self.task = self._loop.create_task(self._run())
        self.task.add_done_callback(self._report_task_failure)

    def send(self, envelopes: list[bytes]) -> None:
        """Write the messages at once if the connection has room for them, and queue them otherwise."""
        sender = self._sender
        if sender is not None and sender.has_room and not sender.failure and not self._queue:
            frames = encode_frame(envelopes[0]) if len(envelopes) == 1 else b"".join(map(encode_frame, envelopes))
            if len(frames) <= self._options.batch_bytes:
                sender.write(frames)
                return
        for packed in envelopes:
            self._enqueue(packed)
        self._flush()

    def _enqueue(self, packed: bytes) -> None:
        options = self._options
        if self._queued_bytes >= options.queue_bytes or len(self._queue) >= options.queue_envelopes:
            if not self._is_overflowing:
                self._is_overflowing = True
                # Defer the report, because the caller may be in the middle of a Raft round and must not be re-entered.
                self._loop.call_soon(self._transport.report_unreachable, self._target)
            self._transport.dropped += 1
            self._transport.overflows += 1
            return
        if self._sender is None:
            self._wake.set()
        self._queue.append((packed, self._loop.time()))
        self._queued_bytes += len(packed)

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
            self._retry_now.clear()  # clear first, so that a retry requested during the attempt is not lost
            attempt = PeerConnectionAttempt(self._target)
            try:
                await self._connect_and_send(attempt)
            except RpcError as error:
                observer = self._transport.observer
                (observer.on_connection_lost if attempt.is_answered else observer.on_connect_failed)(
                    attempt, str(error)
                )
            self._transport.report_unreachable(self._target)
            if self._loop.time() - began > options.longest_pause_s:
                pause_s = options.shortest_pause_s  # the stream stayed up for a while, so reset the backoff
                self._retry_now.clear()
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(pause_s):
                    await self._retry_now.wait()
            pause_s = min(2 * pause_s, options.longest_pause_s)
            self._drop_stale()

    async def _connect_and_send(self, attempt: PeerConnectionAttempt) -> None:
        """Connect and send the queued Raft messages until the connection is lost. Always ends by raising RpcError."""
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
                frames.append(encode_frame(packed))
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

    def _report_task_failure(self, task: asyncio.Task[None]) -> None:
        """Pass an unexpected exception, for example from the resolver, to the loop's exception handler.

        Otherwise this member would silently stop sending to one peer.
        """
        if not task.cancelled() and (error := task.exception()) is not None:
            message = f"the raft stream to member {self._target} failed permanently"
            self._loop.call_exception_handler({"message": message, "exception": error, "task": task})


def _host_and_port(member: int, address: str) -> tuple[str, int]:
    host, _, port = address.rpartition(":")
    if not host or not port.isdecimal():
        raise RpcError(Status.UNAVAILABLE, f"the address of member {member} is not host:port: {address!r}")
    return host.strip("[]"), int(port)


async def _read_snapshot_chunks(stream: IncomingSnapshotStream, silence_s: float) -> AsyncIterator[bytes]:
    while True:
        try:
            async with asyncio.timeout(silence_s):
                chunk = await stream.recv()
        except TimeoutError:
            raise RpcError(Status.ABORTED, f"received no snapshot data for {silence_s} s") from None
        if chunk is None:
            return
        yield chunk.data
