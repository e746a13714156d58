"""Distributed deadlock detection for pessimistic transactions.

As in TiKV, the store that leads the first region is the *detector*. It holds the wait-for graph, and the other stores
report their lock waits to the detector. A store starts with an empty graph each time it becomes the detector, because
it cannot know which waits have ended in the meantime. Transactions that are still waiting report their waits again.
If the detector is unreachable, no deadlock is reported and the wait eventually times out.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Awaitable, Callable

from drillyard.emulator.host.peers import Transport
from drillyard.emulator.store.lock_waiting import WaitCycle, WaitForEdge, WaitForGraph
from drillyard.emulator.tikv.engine import Engine
from drillyard.wire import drillpb
from drillyard.wire.rpc import Channel, Handlers, RpcError, Status
from drillyard.wire.services import DEADLOCKS

DETECT_TIMEOUT_S = 1.0
FindDetector = Callable[[], Awaitable[int]]  # queries PD for the detector's store ID; 0 if unknown


class DeadlockDetector:
    def __init__(self, engine: Engine, transport: Transport, find: FindDetector) -> None:
        self._engine = engine
        self._transport = transport
        self._find = find
        self._graph = WaitForGraph()
        self._leader_epoch = (0, 0)  # the (region ID, term) in which the graph was created
        self._detector: tuple[int, Channel] | None = None
        self._tasks: set[asyncio.Task[None]] = set()
        self._loop = asyncio.get_running_loop()

    def handlers(self) -> Handlers:
        return {DEADLOCKS.Detect: self._handle_detect}

    def close(self) -> None:
        for task in self._tasks:
            task.cancel()
        self._forget_detector()

    async def detect(self, wait: WaitForEdge) -> WaitCycle | None:
        """Report a lock wait to the deadlock detector. If waiting would cause a deadlock, return the cycle."""
        graph = self._local_graph()
        if graph is not None:
            return graph.detect(wait, self._now_ms())
        answer = await self._call_detector(
            drillpb.DetectRequest(cluster_id=self._engine.identity.cluster_id, wait=_pack_wait(wait))
        )
        return WaitCycle(tuple(map(_unpack_wait, answer.circle))) if answer is not None and answer.circle else None

    def remove_wait(self, wait: WaitForEdge, asked: asyncio.Task[WaitCycle | None] | None = None) -> None:
        """Remove a finished lock wait from the deadlock detector's graph, without blocking the caller.

        If a detection request for this wait is in flight (`asked`), the removal is sent after that request completes.
        This prevents the request from adding the wait back.
        """
        graph = self._local_graph()
        if graph is not None and (asked is None or asked.done()):
            graph.remove(wait)
            return
        task = self._loop.create_task(self._report_wait_ended(wait, asked))
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    async def _report_wait_ended(self, wait: WaitForEdge, asked: asyncio.Task[WaitCycle | None] | None) -> None:
        if asked is not None:
            await asyncio.wait((asked,))
        graph = self._local_graph()
        if graph is not None:
            graph.remove(wait)
        else:
            cluster_id = self._engine.identity.cluster_id
            await self._call_detector(drillpb.DetectRequest(cluster_id=cluster_id, wait=_pack_wait(wait), ends=True))

    def _local_graph(self) -> WaitForGraph | None:
        """Return the wait-for graph, or None if this store is not the deadlock detector.

        The graph is reset in each new Raft term.
        """
        for replica in self._engine.store.replicas.values():
            if replica.is_leader and replica.region.is_initialized and not replica.region.start:
                leader_epoch = (replica.region.id, replica.raft.term)
                if leader_epoch != self._leader_epoch:
                    self._graph, self._leader_epoch = WaitForGraph(), leader_epoch
                return self._graph
        return None

    def _now_ms(self) -> int:
        return int(self._loop.time() * 1000)

    async def _call_detector(self, request: drillpb.DetectRequest) -> drillpb.DetectResponse | None:
        with contextlib.suppress(RpcError, TimeoutError):
            async with asyncio.timeout(DETECT_TIMEOUT_S):
                for _ in range(2):  # retry once, because the cached detector may be stale
                    channel = await self._connect_to_detector()
                    if channel is None:
                        return None
                    answer = await channel.unary(DEADLOCKS.Detect, request, timeout_s=DETECT_TIMEOUT_S)
                    if answer.is_detector:
                        return answer
                    self._forget_detector()
                return None
        self._forget_detector()
        return None

    async def _connect_to_detector(self) -> Channel | None:
        if self._detector is None:
            store_id = await self._find()
            if store_id in (0, self._engine.identity.store_id):
                return None
            channel = await self._transport.connect(store_id)
            if self._detector is None:
                self._detector = (store_id, channel)
            else:  # another task connected first
                channel.close()
        return self._detector[1]

    def _forget_detector(self) -> None:
        if self._detector is not None:
            self._detector[1].close()
            self._detector = None

    async def _handle_detect(self, request: drillpb.DetectRequest) -> drillpb.DetectResponse:
        if request.cluster_id != self._engine.identity.cluster_id:
            raise RpcError(Status.FAILED_PRECONDITION, "this store belongs to another cluster")
        graph = self._local_graph()
        if graph is None:
            return drillpb.DetectResponse()
        wait = _unpack_wait(request.wait)
        if request.ends:
            graph.remove(wait)
            return drillpb.DetectResponse(is_detector=True)
        now_ms = self._now_ms()
        graph.remove_expired(now_ms)
        circle = graph.detect(wait, now_ms)
        return drillpb.DetectResponse(circle=map(_pack_wait, circle.waits) if circle else (), is_detector=True)


def _pack_wait(wait: WaitForEdge) -> drillpb.WaitFor:
    return drillpb.WaitFor(txn=wait.txn, holder=wait.holder, key=wait.key, tag=wait.tag)


def _unpack_wait(packed: drillpb.WaitFor) -> WaitForEdge:
    return WaitForEdge(packed.txn, packed.holder, packed.key, packed.tag)
