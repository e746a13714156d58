"""Fetch timestamps from the PD leader over a single TSO stream, batching concurrent requests.

Timestamps are never prefetched, so each is later than every timestamp allocated before the request. Retrying is safe,
so failed requests are retried, across leader changes, until the caller's deadline.
"""

from __future__ import annotations

import asyncio
from collections import deque

from drillyard.clients import calls
from drillyard.clients.calls import CallFailed, Dial, OnCall, directly, uncounted
from drillyard.clients.pd import channel_to
from drillyard.clients.pd_group import TIMEOUT_S, PdGroup
from drillyard.wire import pdpb
from drillyard.wire.rpc import ClientStream, RpcError
from drillyard.wire.services import PD

LOGICAL_BITS = 18
PAUSE_S = 0.02


def physical_ms(timestamp: int) -> int:
    return timestamp >> LOGICAL_BITS


class Timestamps:
    def __init__(self, pd: PdGroup, dial: Dial = directly, on_call: OnCall = uncounted) -> None:
        self.behind_ms = 0  # subtracted from every timestamp that PD returns
        self._on_call = on_call
        self._asked = ""  # the leader's address, or empty until a leader is found
        self._pd = pd
        self._dial = dial
        self._waiting: deque[asyncio.Future[int]] = deque()
        self._is_wanted = asyncio.Event()
        self._task: asyncio.Task[None] | None = None
        self._why = "no response yet"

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
        self._is_wanted.set()
        try:
            async with asyncio.timeout_at(until):
                return await granted - (self.behind_ms << LOGICAL_BITS)
        except TimeoutError:
            raise CallFailed(calls.TIMED_OUT, f"timed out waiting for a timestamp from PD: {self._why}") from None

    async def _run(self) -> None:
        while True:
            await self._is_wanted.wait()
            try:
                await self._serve()
            except (CallFailed, RpcError, TimeoutError) as failure:
                self._why = str(failure) or "the PD leader is not responding"
                self._on_call(self._asked, 0.0, CallFailed(_kind_of(failure), self._why))
                self._pd.lost()
                await asyncio.sleep(PAUSE_S)

    async def _serve(self) -> None:
        """Connect to the current leader and serve timestamp requests until the stream fails."""
        self._asked = ""
        self._asked = (await self._pd.leader()).address
        channel = channel_to(self._asked, self._dial)
        try:
            async with asyncio.timeout(TIMEOUT_S):
                await channel.connected()
            async with channel.open(PD.Tso) as stream:
                while True:
                    await self._is_wanted.wait()
                    async with asyncio.timeout(TIMEOUT_S):
                        await self._grant(stream)
        finally:
            channel.close()

    async def _grant(self, stream: ClientStream[pdpb.TsoRequest, pdpb.TsoResponse]) -> None:
        """Fetch one timestamp for each waiting caller. If the request fails, the callers stay queued."""
        count = len(self._waiting)
        if count:
            began = asyncio.get_running_loop().time()
            header = pdpb.RequestHeader(cluster_id=self._pd.cluster_id)
            await stream.send(pdpb.TsoRequest(header=header, count=count))
            answer = await stream.recv()
            if answer is None or answer.header.HasField("error") or answer.count != count:
                raise CallFailed(calls.STATUS, "the PD leader did not return the requested timestamps")
            self._on_call(self._asked, asyncio.get_running_loop().time() - began, None)
            last = answer.timestamp.physical << LOGICAL_BITS | answer.timestamp.logical
            for number in range(count):
                granted = self._waiting.popleft()
                if not granted.done():
                    granted.set_result(last - count + 1 + number)
        if not self._waiting:
            self._is_wanted.clear()


def _kind_of(failure: Exception) -> str:
    if isinstance(failure, CallFailed):
        return failure.kind
    return calls.TIMED_OUT if isinstance(failure, TimeoutError) else calls.BROKEN
