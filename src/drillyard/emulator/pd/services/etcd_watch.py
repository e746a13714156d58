"""etcd's Watch service, which multiplexes many watches over one bidirectional stream.

Events are read from the MVCC history only after the client has consumed the previous events, so nothing is buffered
for a slow client. If the client sets the `hasleader` metadata, its stream is closed once the member has had no leader
for an election timeout. The client can then try another member.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator, Callable

from drillyard.emulator.pd.member import PdMember
from drillyard.emulator.placement.etcd.errors import EtcdErrorCode
from drillyard.emulator.placement.etcd.store import EtcdStore
from drillyard.emulator.placement.etcd.watches import StreamWatches
from drillyard.emulator.placement.settings import SECOND_NS
from drillyard.system import environment
from drillyard.wire import etcdserverpb as pb
from drillyard.wire.rpc import RpcError, ServerStream, Status

PROGRESS_S = 600.0
GRPC_OVERHEAD = 512 << 10
WatchStream = ServerStream[pb.WatchRequest, pb.WatchResponse]


def max_message_bytes(member: PdMember) -> int:
    """Return the maximum size in bytes of an etcd gRPC request or a watch response fragment."""
    return member.options.max_request_bytes + GRPC_OVERHEAD


class WatchService:
    def __init__(self, member: PdMember, header: Callable[[int], pb.ResponseHeader]) -> None:
        self._member = member
        self._header = header

    async def watch(self, stream: WatchStream) -> None:
        stream.send_headers()
        session = _WatchSession(self._member, self._header, stream)
        self._member.on_applied.append(session.wake.set)
        loop = asyncio.get_running_loop()
        tasks = [loop.create_task(session.receive_requests()), loop.create_task(session.send_events())]
        if stream.metadata.get("hasleader") == "true":
            tasks.append(loop.create_task(self._fail_when_leaderless()))
        try:
            done, _ = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
        finally:
            for part in tasks:
                part.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)
            self._member.on_applied.remove(session.wake.set)
        for part in done:
            part.result()  # re-raise the task's exception, if any

    async def _fail_when_leaderless(self) -> None:
        """Raise etcd's "no leader" error once this member has had no leader for an election timeout."""
        member, patience_s = self._member, self._member.options.election_ns / SECOND_NS
        while True:
            while member.consensus.leader:
                await member.changed.wait()
            try:
                async with asyncio.timeout(patience_s):
                    while not member.consensus.leader:
                        await member.changed.wait()
            except TimeoutError:
                code, text = EtcdErrorCode.NO_LEADER.value
                raise RpcError(Status(code), text) from None


async def watch_keys(member: PdMember, request: pb.WatchCreateRequest) -> AsyncIterator[pb.WatchResponse]:
    """Yield the responses of one etcd watch until it is cancelled, for example by compaction.

    PD's own watch methods are built on this function.
    """
    watches, wake = StreamWatches(max_message_bytes(member)), asyncio.Event()
    created = watches.create(member.consensus.cluster.etcd.store, request)
    if created.canceled:
        yield created
        return
    member.on_applied.append(wake.set)
    try:
        while len(watches):
            wake.clear()
            while (responses := watches.pending_responses(member.consensus.cluster.etcd.store)) is not None:
                for response in responses:
                    yield response
                await asyncio.sleep(0)  # yield to the event loop
            if len(watches):
                await wake.wait()
    finally:
        member.on_applied.remove(wake.set)


class _WatchSession:
    def __init__(self, member: PdMember, header: Callable[[int], pb.ResponseHeader], stream: WatchStream) -> None:
        self._member = member
        self._header = header
        self._stream = stream
        self._watches = StreamWatches(max_message_bytes(member))
        self._wants_progress = False
        self.wake = asyncio.Event()  # set when there may be responses to send

    @property
    def _store(self) -> EtcdStore:
        return self._member.consensus.cluster.etcd.store

    async def _send(self, response: pb.WatchResponse) -> None:
        response.header.CopyFrom(self._header(response.header.revision))
        await self._stream.send(response)

    async def receive_requests(self) -> None:
        async for request in self._stream:
            match request.WhichOneof("request_union"):
                case "create_request":
                    await self._send(self._watches.create(self._store, request.create_request))
                case "cancel_request":
                    answer = self._watches.cancel(self._store, request.cancel_request.watch_id)
                    if answer is not None:
                        await self._send(answer)
                case "progress_request":
                    self._wants_progress = True
            self.wake.set()
        await asyncio.get_running_loop().create_future()  # keep the stream open after the client stops sending

    async def send_events(self) -> None:
        loop = asyncio.get_running_loop()
        progress_at = loop.time() + PROGRESS_S * environment.random().uniform(1, 1.1)  # add jitter
        while True:
            self.wake.clear()
            while (responses := self._watches.pending_responses(self._store)) is not None:
                for response in responses:
                    await self._send(response)
                await asyncio.sleep(0)  # yield to the event loop
            if self._wants_progress and (answer := self._watches.progress_notification(self._store)) is not None:
                self._wants_progress = False
                await self._send(answer)
            if loop.time() >= progress_at:
                progress_at = loop.time() + PROGRESS_S
                for answer in self._watches.periodic_progress(self._store):
                    await self._send(answer)
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout_at(progress_at):
                    await self.wake.wait()
