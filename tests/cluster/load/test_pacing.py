"""A fixed-rate workload measures the full length of a stall, avoiding coordinated omission."""

from __future__ import annotations

import asyncio
import time
from typing import Any

from drillyard.clients.tikv import AttemptResult
from drillyard.load.latencies import LatencyHistogram
from drillyard.load.pacing import LoadPacer, LoadStats, OperationResult

STALL_S = 0.5
RATE = 200


def count_slow_operations(pace: LoadPacer) -> tuple[int, int]:
    """Run the pacer against a fake store that stalls for the first `STALL_S` seconds.

    Return the number of operations that took more than a fifth of the stall, and the total number of operations.
    """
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


def test_stall_delays_every_operation_scheduled_during_it() -> None:
    slow, count = count_slow_operations(LoadPacer(RATE, 0, 200, 5.0))
    assert count == 200
    assert slow >= STALL_S * RATE * 0.7


def test_stall_is_measured_with_limited_concurrency() -> None:
    slow, _ = count_slow_operations(LoadPacer(RATE, 4, 200, 5.0))
    assert slow >= STALL_S * RATE * 0.7


def test_closed_loop_clients_hide_the_stall() -> None:
    slow, count = count_slow_operations(LoadPacer(0, 4, 200, 5.0))
    assert count == 200
    assert 4 <= slow < STALL_S * RATE * 0.7


def test_first_failure_after_a_success_is_reported_immediately() -> None:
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
