"""Tests for `poll_until` and `run_shielded`."""

from __future__ import annotations

import asyncio

import pytest

from drillyard.system.waiting import Clock, Deadline, WakeSignal, poll_until, run_shielded

FOREVER_S = 3600.0


class ManualClock(Clock):
    """A clock that the test advances manually."""

    def __init__(self) -> None:
        self.time = 0.0

    def now(self) -> float:
        return self.time

    def monotonic(self) -> float:
        return self.time


def test_polls_until_there_is_a_result() -> None:
    polls: list[int] = []

    async def poll() -> str | None:
        polls.append(len(polls))
        return "found" if len(polls) == 3 else None

    found = asyncio.run(poll_until(poll, Deadline.after(Clock(), FOREVER_S), poll_s=0.0))
    assert found == "found"
    assert polls == [0, 1, 2]


def test_event_cancels_current_poll_and_starts_next() -> None:
    async def run() -> tuple[str | None, bool]:
        wake, was_cut = WakeSignal(), False
        polls = 0

        async def poll() -> str | None:
            nonlocal polls, was_cut
            polls += 1
            if polls == 2:
                return "second"
            asyncio.get_running_loop().call_soon(wake.wake)
            try:
                await asyncio.Event().wait()
            except asyncio.CancelledError:
                was_cut = True
                raise
            return None

        return await poll_until(poll, Deadline.after(Clock(), FOREVER_S), wake=wake, poll_s=FOREVER_S), was_cut

    assert asyncio.run(run()) == ("second", True)


def test_event_between_polls_triggers_next_poll() -> None:
    async def run() -> str | None:
        wake, answers = WakeSignal(), [None, "found"]

        async def poll() -> str | None:
            asyncio.get_running_loop().call_later(0.01, wake.wake)
            return answers.pop(0)

        return await poll_until(poll, Deadline.after(Clock(), FOREVER_S), wake=wake, poll_s=FOREVER_S)

    assert asyncio.run(run()) == "found"


def test_deadline_cancels_hung_poll() -> None:
    async def poll() -> str | None:
        await asyncio.Event().wait()
        return None

    assert asyncio.run(poll_until(poll, Deadline.after(Clock(), 0.01))) is None


def test_deadline_is_checked_after_each_poll() -> None:
    clock = ManualClock()

    async def poll() -> str | None:
        clock.time += 10.0
        return None

    assert asyncio.run(poll_until(poll, Deadline.after(clock, 5.0))) is None
    assert clock.time == 10.0


def test_exception_in_poll_propagates() -> None:
    async def poll() -> str | None:
        raise ValueError("broken poll")

    with pytest.raises(ValueError, match="broken poll"):
        asyncio.run(poll_until(poll, Deadline.after(Clock(), FOREVER_S)))


def test_a_cancelled_wait_leaves_no_task_behind() -> None:
    async def run() -> int:
        async def poll() -> str | None:
            await asyncio.Event().wait()
            return None

        waiting = asyncio.create_task(poll_until(poll, Deadline.after(Clock(), FOREVER_S)))
        await asyncio.sleep(0)
        await asyncio.sleep(0)
        waiting.cancel()
        with pytest.raises(asyncio.CancelledError):
            await waiting
        return len(asyncio.all_tasks())

    assert asyncio.run(run()) == 1


def test_frequent_events_do_not_starve_polling() -> None:
    async def run() -> str | None:
        wake = WakeSignal()

        async def poll() -> str | None:
            for _ in range(5):  # send events throughout every poll
                wake.wake()
                await asyncio.sleep(0)
            return "seen"

        return await poll_until(poll, Deadline.after(Clock(), FOREVER_S), wake=wake, poll_s=FOREVER_S)

    assert asyncio.run(run()) == "seen"


# --- run_shielded ---


def test_run_shielded_propagates_result_and_exception() -> None:
    async def work() -> str:
        await asyncio.sleep(0)
        return "done"

    async def fail() -> None:
        raise ValueError("no")

    assert asyncio.run(run_shielded(work())) == "done"
    with pytest.raises(ValueError, match="no"):
        asyncio.run(run_shielded(fail()))


@pytest.mark.parametrize("fails", [False, True], ids=["", "work raises"])
def test_run_shielded_finishes_work_before_cancellation(fails: bool) -> None:
    async def run() -> list[str]:
        may_go_on, steps = asyncio.Event(), ["begun"]

        async def work() -> None:
            await may_go_on.wait()
            steps.append("done")
            if fails:
                raise ValueError("no")

        async def call() -> None:
            try:
                await run_shielded(work())
            finally:
                steps.append("left")

        calling = asyncio.create_task(call())
        await asyncio.sleep(0)
        calling.cancel()
        for _ in range(5):
            await asyncio.sleep(0)
        assert steps == ["begun"], "the caller must wait for the work"
        may_go_on.set()
        with pytest.raises(asyncio.CancelledError):
            await calling
        return steps

    assert asyncio.run(run()) == ["begun", "done", "left"]
