"""Fetch timestamps from the PD leader over a single TSO stream, batching concurrent requests.

Timestamps are never prefetched, so a caller's timestamp is later than every timestamp that PD allocated before the
call. Retrying is safe, so failed requests are retried, across leader changes, until the caller's deadline.
"""

from __future__ import annotations

import asyncio
from collections import deque

from drillyard.clients import calls
from drillyard.clients.calls import CallFailed, Dial, OnCall, dial_directly, ignore_call
from drillyard.clients.pd import create_channel
from drillyard.clients.pd_group import TIMEOUT_S, PdClusterClient
from drillyard.wire import pdpb
from drillyard.wire.rpc import ClientStream, RpcError
from drillyard.wire.services import PD

LOGICAL_BITS = 18
RETRY_DELAY_S = 0.02


def physical_ms(timestamp: int) -> int:
    return timestamp >> LOGICAL_BITS


class TimestampClient:
    def __init__(self, pd: PdClusterClient, dial: Dial = dial_directly, on_call: OnCall = ignore_call) -> None:
        self.behind_ms = 0  # subtracted from every timestamp that PD returns
        self._on_call = on_call
        self._leader_address = ""  # the leader's address, or empty until a leader is found
        self._pd = pd
        self._dial = dial
        self._waiting: deque[asyncio.Future[int]] = deque()
        self._has_waiters = asyncio.Event()
        self._task: asyncio.Task[None] | None = None
        self._last_error = "no response yet"

    def close(self) -> None:
        if self._task is not None:
            self._task.cancel()

    async def get(self, until: float) -> int:
        """Return a new timestamp. Raises `CallFailed` when the deadline `until` (event loop time) passes."""
        loop = asyncio.get_running_loop()
        if self._task is None:
            self._task = loop.create_task(self._run())
        granted: asyncio.Future[int] = loop.create_future()
        self._waiting.append(granted)
        self._has_waiters.set()
        try:
            async with asyncio.timeout_at(until):
                return await granted - (self.behind_ms << LOGICAL_BITS)
        except TimeoutError:
            raise CallFailed(
                calls.TIMED_OUT, f"timed out waiting for a timestamp from PD: {self._last_error}"
            ) from None

    async def _run(self) -> None:
        while True:
            await self._has_waiters.wait()
            try:
                await self._serve()
            except (CallFailed, RpcError, TimeoutError) as failure:
                self._last_error = str(failure) or "the PD leader is not responding"
                self._on_call(self._leader_address, 0.0, CallFailed(_failure_kind(failure), self._last_error))
                self._pd.invalidate_leader()
                await asyncio.sleep(RETRY_DELAY_S)

    async def _serve(self) -> None:
        """Connect to the current leader and serve timestamp requests until the stream fails."""
        self._leader_address = ""
        self._leader_address = (await self._pd.leader()).address
        channel = create_channel(self._leader_address, self._dial)
        try:
            async with asyncio.timeout(TIMEOUT_S):
                await channel.ensure_connected()
            async with channel.open(PD.Tso) as stream:
                while True:
                    await self._has_waiters.wait()
                    async with asyncio.timeout(TIMEOUT_S):
                        await self._fetch_batch(stream)
        finally:
            channel.close()

    async def _fetch_batch(self, stream: ClientStream[pdpb.TsoRequest, pdpb.TsoResponse]) -> None:
        """Fetch one timestamp for each waiting caller. If the request fails, the callers stay queued."""
        count = len(self._waiting)
        if count:
            began = asyncio.get_running_loop().time()
            header = pdpb.RequestHeader(cluster_id=self._pd.cluster_id)
            await stream.send(pdpb.TsoRequest(header=header, count=count))
            answer = await stream.recv()
            if answer is None or answer.header.HasField("error") or answer.count != count:
                raise CallFailed(calls.STATUS, "the PD leader did not return the requested timestamps")
            self._on_call(self._leader_address, asyncio.get_running_loop().time() - began, None)
            last = answer.timestamp.physical << LOGICAL_BITS | answer.timestamp.logical
            for number in range(count):
                granted = self._waiting.popleft()
                if not granted.done():
                    granted.set_result(last - count + 1 + number)
        if not self._waiting:
            self._has_waiters.clear()


def _failure_kind(failure: Exception) -> str:
    if isinstance(failure, CallFailed):
        return failure.kind
    return calls.TIMED_OUT if isinstance(failure, TimeoutError) else calls.BROKEN
