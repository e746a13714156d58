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
from drillyard.load.latencies import LatencyHistogram
from drillyard.system.waiting import CLOCK, Clock

DEFAULT_CLIENTS = 16
MAX_IN_FLIGHT = 10_000


@dataclass(frozen=True, slots=True)
class OperationResult:
    """The outcome of one load operation, with the key and the error message if it failed."""

    result: AttemptResult
    key: str = ""
    why: str = ""


class LoadStats:
    """Collects operation counts and latencies, and passes progress lines to `report`.

    The first failure after a success is reported immediately. Per-second statistics are reported on request.
    """

    def __init__(self, report: Callable[[dict[str, Any]], None], clock: Clock = CLOCK) -> None:
        self.clock = clock
        self._report = report
        self._second = LatencyHistogram()
        self._failed = 0
        self._last_succeeded = True
        self.all = LatencyHistogram()
        self.failed = 0

    def add(self, ended: OperationResult, took_s: float) -> None:
        if ended.result is AttemptResult.OK:
            self._second.add(took_s)
            self._last_succeeded = True
            return
        self._failed += 1
        if self._last_succeeded:
            self._last_succeeded = False
            self._report({"kind": "failure", "at": self.clock.now(), "key": ended.key, "why": ended.why})

    def report_second(self) -> None:
        """Report statistics for the operations that have finished since the previous call."""
        second, failed = self._flush_second()
        counts = {"operations": second.count, "failed": failed, "slower_than": second.count_above_thresholds()}
        self._report({"kind": "second", "at": self.clock.now()} | counts | latency_percentiles(second))

    def _flush_second(self) -> tuple[LatencyHistogram, int]:
        second, failed = self._second, self._failed
        self._second, self._failed = LatencyHistogram(), 0
        self.all.merge(second)
        self.failed += failed
        return second, failed

    def total(self) -> dict[str, Any]:
        self._flush_second()
        return {"operations": self.all.count, "failed": self.failed} | latency_percentiles(self.all)


def latency_percentiles(latencies: LatencyHistogram) -> dict[str, float | None]:
    """Return the p50, p95 and p99 latencies. The values are None if no operation succeeded."""
    return {f"p{percent}_ms": latencies.percentile_ms(percent) for percent in (50, 95, 99)}


@dataclass(frozen=True, slots=True)
class LoadPacer:
    """Starts operations at a given rate and concurrency.

    A `rate` of 0 means as fast as possible, and an `operations` count of 0 means no limit. If `clients` is 0, the
    concurrency is chosen automatically, up to `most_at_once`.
    """

    rate: float
    clients: int
    operations: int
    timeout_s: float
    most_at_once: int = MAX_IN_FLIGHT
    cycle_s: float = 0.0

    def scheduled_s(self, number: int) -> float:
        """Return when an operation is due. With `cycle_s`, the rate swings between 2/3 and twice its mean."""
        even_s = number / self.rate
        return even_s + (self.cycle_s and self.cycle_s / (2 * math.tau) * math.sin(math.tau * even_s / self.cycle_s))

    async def run(
        self, one: Callable[[], Awaitable[OperationResult]], tally: LoadStats, is_over: Callable[[], bool]
    ) -> None:
        """Start operations until the limit is reached or `is_over` returns True, then wait for them to finish."""
        await (self._run_open_loop if self.rate else self._run_closed_loop)(one, tally, is_over)

    async def _run_closed_loop(
        self, one: Callable[[], Awaitable[OperationResult]], tally: LoadStats, is_over: Callable[[], bool]
    ) -> None:
        left = self.operations or math.inf

        async def run_client() -> None:
            nonlocal left
            while left > 0 and not is_over():
                left -= 1
                began = tally.clock.monotonic()
                tally.add(await one(), tally.clock.monotonic() - began)

        async with asyncio.TaskGroup() as group:
            for _ in range(self.clients or min(DEFAULT_CLIENTS, self.most_at_once)):
                group.create_task(run_client())

    async def _run_open_loop(
        self, one: Callable[[], Awaitable[OperationResult]], tally: LoadStats, is_over: Callable[[], bool]
    ) -> None:
        most = self.clients or min(self.most_at_once, math.ceil(self.rate * self.timeout_s) + 1)
        room = asyncio.Semaphore(most)
        began, number = tally.clock.monotonic(), 0

        async def run_operation(intended: float) -> None:
            try:
                tally.add(await one(), tally.clock.monotonic() - intended)
            finally:
                room.release()

        async with asyncio.TaskGroup() as group:
            while not is_over() and (not self.operations or number < self.operations):
                intended = began + self.scheduled_s(number)
                ahead = intended - tally.clock.monotonic()
                if ahead > 0:
                    await asyncio.sleep(min(ahead, 0.1))
                    continue
                await room.acquire()
                group.create_task(run_operation(intended))
                number += 1
