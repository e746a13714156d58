"""Timestamps from PD's leader, over one stream: all that are wanted at one moment come with one answer.

Rules: a timestamp is granted after it was asked for, and later than every one that was granted before. Asking again is
harmless, so it is done, also of another leader, until the caller's time is over.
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
        self.behind_ms = 0  # each is so much older than what PD grants
        self._on_call = on_call
        self._asked = ""  # the address of the leader, once one is found
        self._pd = pd
        self._dial = dial
        self._waiting: deque[asyncio.Future[int]] = deque()
        self._is_wanted = asyncio.Event()
        self._task: asyncio.Task[None] | None = None
        self._why = "PD was not asked yet"

    def close(self) -> None:
        if self._task is not None:
            self._task.cancel()

    async def get(self, until: float) -> int:
        """A timestamp. Raises `CallFailed` at `until`, a time of the event loop's clock."""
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
            raise CallFailed(calls.TIMED_OUT, f"PD granted no timestamp in time: {self._why}") from None

    async def _run(self) -> None:
        while True:
            await self._is_wanted.wait()
            try:
                await self._serve()
            except (CallFailed, RpcError, TimeoutError) as failure:
                self._why = str(failure) or "its leader does not answer"
                self._on_call(self._asked, 0.0, CallFailed(_kind_of(failure), self._why))
                self._pd.lost()
                await asyncio.sleep(PAUSE_S)

    async def _serve(self) -> None:
        """Grant what is wanted for as long as one leader does."""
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
        """Those who wait stay in the line until PD has answered."""
        count = len(self._waiting)
        if count:
            began = asyncio.get_running_loop().time()
            header = pdpb.RequestHeader(cluster_id=self._pd.cluster_id)
            await stream.send(pdpb.TsoRequest(header=header, count=count))
            answer = await stream.recv()
            if answer is None or answer.header.HasField("error") or answer.count != count:
                raise CallFailed(calls.STATUS, "PD's leader granted none")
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
