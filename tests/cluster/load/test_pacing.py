"""A stall is as long in the measurement as it was, if operations come at a rate."""

from __future__ import annotations

import asyncio
import time
from typing import Any

from drillyard.clients.tikv import AttemptResult
from drillyard.load.latencies import LatencyHistogram
from drillyard.load.pacing import LoadPacer, LoadStats, OperationResult

STALL_S = 0.5
RATE = 200


def slow_ones(pace: LoadPacer) -> tuple[int, int]:
    """How many operations took more than a fifth of a stall, and how many there were, with a store that serves nobody
    for the first `STALL_S` and everybody at once after it."""
    lines: list[dict[str, Any]] = []
    tally = LoadStats(lines.append)
    took: list[float] = []

    async def run() -> None:
        is_served = asyncio.Event()
        asyncio.get_running_loop().call_later(STALL_S, is_served.set)

        async def one() -> OperationResult:
            await is_served.wait()
            await asyncio.sleep(0.001)
            return OperationResult(AttemptResult.OK)

        add = tally.add
        tally.add = lambda ended, took_s: (took.append(took_s), add(ended, took_s))[1]  # type: ignore[method-assign]
        await pace.run(one, tally, lambda: False)

    asyncio.run(run())
    assert tally.total()["operations"] == len(took)
    return sum(each > STALL_S / 5 for each in took), len(took)


def test_a_stall_at_a_rate_delays_every_operation_that_was_to_start_in_it() -> None:
    slow, count = slow_ones(LoadPacer(RATE, 0, 200, 5.0))
    assert count == 200
    assert slow >= STALL_S * RATE * 0.7


def test_also_when_few_operations_may_be_under_way() -> None:
    slow, _ = slow_ones(LoadPacer(RATE, 4, 200, 5.0))
    assert slow >= STALL_S * RATE * 0.7


def test_clients_that_wait_for_their_last_operation_hide_it() -> None:
    slow, count = slow_ones(LoadPacer(0, 4, 200, 5.0))
    assert count == 200
    assert 4 <= slow < STALL_S * RATE * 0.7


def test_the_first_failure_after_a_success_is_told_at_once() -> None:
    lines: list[dict[str, Any]] = []
    tally = LoadStats(lines.append)
    for result in (
        AttemptResult.OK,
        AttemptResult.FAILED,
        AttemptResult.UNKNOWN,
        AttemptResult.OK,
        AttemptResult.UNKNOWN,
    ):
        tally.add(OperationResult(result, "k", result.value), 0.002)
    assert [line["why"] for line in lines] == ["failed", "unknown"]
    tally.report_second()
    assert {name: lines[-1][name] for name in ("kind", "operations", "failed")} == {
        "kind": "second",
        "operations": 2,
        "failed": 3,
    }
    tally.report_second()
    assert lines[-1]["operations"] == 0
    assert lines[-1]["p99_ms"] is None
    assert time.time() - 60 < lines[-1]["at"] <= time.time()


def test_percentiles() -> None:
    latencies = LatencyHistogram()
    for milliseconds in range(1, 101):
        latencies.add(milliseconds / 1000)
    for percent in (50, 95, 99):
        found = latencies.percentile_ms(percent)
        assert found is not None
        assert abs(found - percent) <= 0.01 * percent
