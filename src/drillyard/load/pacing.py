"""Schedules load operations and collects their latencies and outcomes.

At a fixed rate (open loop), operation n is scheduled n / rate seconds after the first. Its latency is measured from
the scheduled time, even if it starts late because this process or the cluster is busy. A one-second stall therefore
shows up as a second's worth of slow operations.

Without a rate (closed loop), each client starts an operation when its previous one finishes, and latency is measured
from the actual start. Operations that a stall prevented from starting are not measured ("coordinated omission").
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import Any

from drillyard.clients.tikv import AttemptResult
from drillyard.load.latencies import Latencies
from drillyard.system.waiting import CLOCK, Clock

USUAL_CLIENTS = 16
MOST_AT_ONCE = 10_000


@dataclass(frozen=True, slots=True)
class OperationResult:
    """The outcome of one load operation, with the key and the error message if it failed."""

    result: AttemptResult
    key: str = ""
    why: str = ""


class Tally:
    """Collects operation counts and latencies, and passes progress lines to `report`.

    The first failure after a success is reported immediately. Per-second statistics are reported on request.
    """

    def __init__(self, report: Callable[[dict[str, Any]], None], clock: Clock = CLOCK) -> None:
        self.clock = clock
        self._report = report
        self._second = Latencies()
        self._failed = 0
        self._is_served = True
        self.all = Latencies()
        self.failed = 0

    def add(self, ended: OperationResult, took_s: float) -> None:
        if ended.result is AttemptResult.OK:
            self._second.add(took_s)
            self._is_served = True
            return
        self._failed += 1
        if self._is_served:
            self._is_served = False
            self._report({"kind": "failure", "at": self.clock.now(), "key": ended.key, "why": ended.why})

    def second(self) -> None:
        """Report statistics for the operations that have finished since the previous call."""
        second, failed = self._take()
        counts = {"operations": second.count, "failed": failed, "slower_than": second.slower_than()}
        self._report({"kind": "second", "at": self.clock.now()} | counts | times(second))

    def _take(self) -> tuple[Latencies, int]:
        second, failed = self._second, self._failed
        self._second, self._failed = Latencies(), 0
        self.all.absorb(second)
        self.failed += failed
        return second, failed

    def total(self) -> dict[str, Any]:
        self._take()
        return {"operations": self.all.count, "failed": self.failed} | times(self.all)


def times(latencies: Latencies) -> dict[str, float | None]:
    """Return the p50, p95 and p99 latencies. The values are None if no operation succeeded."""
    return {f"p{percent}_ms": latencies.percentile_ms(percent) for percent in (50, 95, 99)}


@dataclass(frozen=True, slots=True)
class Pace:
    """Starts operations at a given rate and concurrency.

    A `rate` of 0 means as fast as possible, and an `operations` count of 0 means no limit. If `clients` is 0, the
    concurrency is chosen automatically, up to `most_at_once`.
    """

    rate: float
    clients: int
    operations: int
    timeout_s: float
    most_at_once: int = MOST_AT_ONCE

    async def run(
        self, one: Callable[[], Awaitable[OperationResult]], tally: Tally, is_over: Callable[[], bool]
    ) -> None:
        """Start operations until the limit is reached or `is_over` returns True, then wait for them to finish."""
        await (self._at_a_rate if self.rate else self._by_clients)(one, tally, is_over)

    async def _by_clients(
        self, one: Callable[[], Awaitable[OperationResult]], tally: Tally, is_over: Callable[[], bool]
    ) -> None:
        left = self.operations or math.inf

        async def client() -> None:
            nonlocal left
            while left > 0 and not is_over():
                left -= 1
                began = tally.clock.monotonic()
                tally.add(await one(), tally.clock.monotonic() - began)

        async with asyncio.TaskGroup() as group:
            for _ in range(self.clients or min(USUAL_CLIENTS, self.most_at_once)):
                group.create_task(client())

    async def _at_a_rate(
        self, one: Callable[[], Awaitable[OperationResult]], tally: Tally, is_over: Callable[[], bool]
    ) -> None:
        most = self.clients or min(self.most_at_once, math.ceil(self.rate * self.timeout_s) + 1)
        room = asyncio.Semaphore(most)
        began, number = tally.clock.monotonic(), 0

        async def operation(intended: float) -> None:
            try:
                tally.add(await one(), tally.clock.monotonic() - intended)
            finally:
                room.release()

        async with asyncio.TaskGroup() as group:
            while not is_over() and (not self.operations or number < self.operations):
                intended = began + number / self.rate
                ahead = intended - tally.clock.monotonic()
                if ahead > 0:
                    await asyncio.sleep(min(ahead, 0.1))
                    continue
                await room.acquire()
                group.create_task(operation(intended))
                number += 1
