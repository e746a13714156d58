"""Test that the virtual-time event loop follows asyncio's semantics, and that a crash stops all its tasks."""

from __future__ import annotations

import asyncio

import pytest

from drillyard.emulator.simulation.event_loop import Process
from drillyard.emulator.simulation.world import SECOND_US, InvariantViolation, World


def _process(seed: int = 0) -> Process:
    process = Process("program", 1, World(seed))
    process.mark_started()
    return process


def test_time_passes_only_while_everybody_waits() -> None:
    process, times = _process(), []

    async def work() -> None:
        for delay_s in (3600.0, 0.0, 0.5):
            await asyncio.sleep(delay_s)
            times.append(process.loop.time())

    process.run(work())
    process.world.run(7200 * SECOND_US)
    assert times == [pytest.approx(3600, abs=0.01), pytest.approx(3600, abs=0.01), pytest.approx(3600.5, abs=0.01)]


@pytest.mark.parametrize("seed", range(20))
def test_callbacks_keep_their_order_and_timers_theirs(seed: int) -> None:
    process, seen = _process(seed), []
    for number in range(5):
        process.loop.call_soon(seen.append, number)
    for number in (7, 6, 5):
        process.loop.call_later(number, seen.append, number)
    process.world.run(10 * SECOND_US)
    assert seen == list(range(8))


def test_a_time_out_ends_a_wait() -> None:
    process = _process()

    async def work() -> str:
        try:
            async with asyncio.timeout(2):
                await process.loop.create_future()
        except TimeoutError:
            return "timed out"
        return "never"

    task = process.run(work())
    process.world.run(3 * SECOND_US)
    assert task.result() == "timed out"


def test_a_crash_runs_nothing_any_further() -> None:
    process, seen = _process(), []

    async def work() -> None:
        try:
            await asyncio.sleep(5)
        finally:
            seen.append("finally")

    kept = process.run(work())
    process.world.run(SECOND_US)
    process.mark_stopped()
    process.world.run(10 * SECOND_US)
    assert seen == []
    assert not kept.done()


def test_an_exception_that_nobody_takes_ends_the_simulation() -> None:
    process = _process()

    async def work() -> None:
        raise KeyError("lost")

    process.run(work())
    with pytest.raises(InvariantViolation, match="KeyError"):
        process.world.run(SECOND_US)
