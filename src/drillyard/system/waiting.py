"""Clocks, deadlines, polling, and shielding from cancellation.

`poll_until` repeats a check until the check succeeds or the deadline passes. Between checks, it waits for the poll
interval or for a wake-up from a `WakeSignal`. A wake-up during a check cancels that check, because its result would
be stale. The next check ignores wake-ups, so that a burst of events cannot prevent every check from finishing.
"""

from __future__ import annotations

import asyncio
import contextlib
import time
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import Any, TypeVar

from drillyard.system import environment

T = TypeVar("T")

POLL_S = 0.05


class Clock:
    """The clocks of the current `environment`, real or virtual.

    Use `now` for timestamps and `monotonic` for durations and deadlines. `since_boot` includes time spent suspended.
    """

    def now(self) -> float:
        return environment.now()

    def monotonic(self) -> float:
        return environment.monotonic()

    def filename_timestamp(self) -> str:
        """Return the local time, formatted for use in a file name."""
        return time.strftime("%Y%m%d-%H%M%S", environment.current().local_time(self.now()))

    def sleep(self, seconds: float) -> None:
        """Block the calling thread. Use this only outside an event loop."""
        time.sleep(seconds)

    def since_boot(self) -> float:
        return environment.current().since_boot()


CLOCK = Clock()


class WakeSignal:
    """A signal that makes a polling loop check again immediately."""

    def __init__(self) -> None:
        self._event = asyncio.Event()

    def wake(self) -> None:
        self._event.set()

    def clear(self) -> None:
        self._event.clear()

    async def wait(self) -> None:
        await self._event.wait()


@dataclass(frozen=True, slots=True)
class Deadline:
    clock: Clock
    at: float  # on the monotonic clock

    @classmethod
    def after(cls, clock: Clock, timeout_s: float) -> Deadline:
        return cls(clock, clock.monotonic() + timeout_s)

    @property
    def left_s(self) -> float:
        return max(0.0, self.at - self.clock.monotonic())


async def poll_until(
    check: Callable[[], Awaitable[T | None]],
    deadline: Deadline,
    *,
    wake: WakeSignal | None = None,
    poll_s: float = POLL_S,
) -> T | None:
    """Poll `check` until it returns a value other than None, and return that value. Return None on timeout."""
    wake = wake or WakeSignal()
    was_cut = False
    while True:
        wake.clear()
        found, was_cut = await _check_once(check, deadline, None if was_cut else wake)
        if found is not None or not deadline.left_s:
            return found
        if was_cut:
            continue
        try:
            async with asyncio.timeout(min(poll_s, deadline.left_s)):
                await wake.wait()
        except TimeoutError:
            continue


async def _check_once(
    check: Callable[[], Awaitable[T | None]], deadline: Deadline, wake: WakeSignal | None
) -> tuple[T | None, bool]:
    """Run one check, cancelling it if the deadline passes or `wake` is set. Return (result, was interrupted)."""
    tasks: list[asyncio.Future[Any]] = [asyncio.ensure_future(check())]
    if wake is not None:
        tasks.append(asyncio.ensure_future(wake.wait()))
    checking = tasks[0]
    try:
        await asyncio.wait(tasks, timeout=deadline.left_s, return_when=asyncio.FIRST_COMPLETED)
        return (checking.result(), False) if checking.done() else (None, True)
    finally:
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)


async def run_shielded(work: Awaitable[T]) -> T:
    """Run `work` to completion even if the caller is cancelled, and then re-raise any cancellation."""
    task = asyncio.ensure_future(work)
    try:
        return await asyncio.shield(task)
    except asyncio.CancelledError:
        while not task.done():
            with contextlib.suppress(asyncio.CancelledError):
                await asyncio.wait((task,))
        if not task.cancelled():
            task.exception()  # mark the exception as retrieved, so that asyncio does not log it
        raise
