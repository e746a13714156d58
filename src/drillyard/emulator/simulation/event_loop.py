"""A deterministic asyncio event loop on virtual time, which runs the members' production code unchanged.

A simulated member that runs asyncio code is a `Process`, and gets a new loop each time it starts. Members therefore
interleave like OS processes: each runs its own callbacks in order, while other members may run and messages may
arrive in between. A crash discards the loop, so nothing more runs on it, not even `finally` blocks.

The seed decides everything that asyncio leaves unspecified: how long the loop is busy, the order of external events
that arrive in the meantime, and the order of timers with the same deadline. asyncio's guarantees still hold.
`call_soon` callbacks run in FIFO order, before external events and timers. Timers run in deadline order and never
early.

Threads, sockets, subprocesses and signals are not supported.
"""

from __future__ import annotations

import asyncio
import contextlib
from asyncio import events
from collections import deque
from collections.abc import Callable, Coroutine, Generator, Iterable
from contextvars import Context
from heapq import heappop, heappush
from typing import Any, TypeVar

from drillyard.emulator.simulation.world import SECOND_US, InvariantViolation, SimulatedMember, World

Result = TypeVar("Result")


class EventLoop(asyncio.AbstractEventLoop):
    def __init__(self, process: Process) -> None:
        self._process = process
        self._world = process.world
        self._life = process.life
        self._ready: deque[asyncio.Handle] = deque()
        self._external_events: list[asyncio.Handle] = []
        self._timers: list[tuple[int, int, asyncio.TimerHandle]] = []
        self._wakes_us = -1  # time of the next scheduled wake-up, or -1 if there is none
        self._is_running = False

    # ---- asyncio event loop interface ----

    def time(self) -> float:
        return self._world.now_us / SECOND_US

    def get_debug(self) -> bool:
        return False

    def is_running(self) -> bool:
        return self._is_running

    def is_closed(self) -> bool:
        return self._process.life != self._life

    def call_soon(  # type: ignore[override]
        self, callback: Callable[..., object], *args: Any, context: Context | None = None
    ) -> asyncio.Handle:
        handle = asyncio.Handle(callback, args, self, context)
        self._ready.append(handle)
        if not self._is_running:
            self._schedule_wakeup(self._world.now_us)
        return handle

    def call_later(  # type: ignore[override]
        self, delay: float, callback: Callable[..., object], *args: Any, context: Context | None = None
    ) -> asyncio.TimerHandle:
        return self.call_at(self.time() + delay, callback, *args, context=context)

    def call_at(  # type: ignore[override]
        self, when: float, callback: Callable[..., object], *args: Any, context: Context | None = None
    ) -> asyncio.TimerHandle:
        handle = asyncio.TimerHandle(when, callback, args, self, context)
        due_us = int(when * SECOND_US) + 1  # round up, so that `time()` is past `when` once the timer fires
        heappush(self._timers, (due_us, self._world.random.below(1 << 32), handle))
        if not self._is_running:
            self._schedule_wakeup(due_us)
        return handle

    def _timer_handle_cancelled(self, handle: asyncio.TimerHandle) -> None:
        """Do nothing. A cancelled timer is discarded when it reaches the top of the heap."""

    def create_future(self) -> asyncio.Future[Any]:
        return asyncio.Future(loop=self)

    def create_task(
        self,
        coro: Generator[Any, None, Result] | Coroutine[Any, Any, Result],
        *,
        name: str | None = None,
        context: Context | None = None,
    ) -> asyncio.Task[Result]:
        if self.is_closed():  # called from a `finally` block during teardown
            coro.close()
            return self.create_future()  # type: ignore[return-value]
        return asyncio.Task(coro, loop=self, name=name, context=context)

    def call_exception_handler(self, context: dict[str, Any]) -> None:
        """Fail the simulation on an unhandled exception, which a normal asyncio loop would only log."""
        if not self.is_closed():
            self._process.fail(context.get("exception"), str(context.get("message")))

    # ---- methods called by the simulation ----

    def post_event(self, callback: Callable[..., object], *args: Any) -> None:
        """Schedule a callback for an external event, such as an incoming message or a completed sync."""
        self._external_events.append(asyncio.Handle(callback, args, self, None))
        if not self._is_running:
            self._schedule_wakeup(self._world.now_us)

    def _schedule_wakeup(self, at_us: int) -> None:
        if self.is_closed() or 0 <= self._wakes_us <= at_us:
            return
        self._wakes_us = at_us
        now_us = self._world.now_us
        self._process.call_later(max(at_us - now_us, 0) + self._process.random_loop_delay_us(), self._run_iterations)

    def _run_iterations(self) -> None:
        """Run a random number of loop iterations without letting other members run in between.

        Each iteration runs the callbacks that were ready when it started.
        """
        world, ready, timers = self._world, self._ready, self._timers
        now_us = world.now_us
        if self._wakes_us < 0 or self._wakes_us > now_us:
            return  # an earlier wake-up has already done this work
        self._wakes_us = -1
        if self._external_events:
            arrived, self._external_events = self._external_events, []
            while len(arrived) > 1:
                ready.append(arrived.pop(world.random.below(len(arrived))))
            ready.append(arrived[0])
        while timers and timers[0][0] <= now_us:
            ready.append(heappop(timers)[2])
        self._is_running = True
        events._set_running_loop(self)
        try:
            while ready:
                for _ in range(len(ready)):
                    handle = ready.popleft()
                    if not handle._cancelled:
                        handle._run()
                if self._process.has_failed or world.random.below(4) == 0:
                    break
        finally:
            events._set_running_loop(None)
            self._is_running = False
        self._process.raise_failure()
        while timers and timers[0][2]._cancelled:
            heappop(timers)
        if ready or self._external_events:
            self._schedule_wakeup(now_us)
        elif timers:
            self._schedule_wakeup(timers[0][0])


def close_processes(processes: Iterable[Process]) -> None:
    """Silently close all tasks that remain on the processes' loops when the simulation is over."""
    for process in processes:
        process.mark_stopped()
        for loop in (*process.past, process.loop):
            for task in asyncio.all_tasks(loop):
                with contextlib.suppress(RuntimeError):  # the coroutine awaited something in a `finally` block
                    task.get_coro().close()


class Process(SimulatedMember):
    """A simulated member that runs asyncio code."""

    def __init__(self, name: str, address: int, world: World) -> None:
        super().__init__(name, address, world)
        self.loop = self._create_loop()
        self._failure: InvariantViolation | None = None
        # Loops from before each restart. They are kept alive so that garbage collection cannot run their tasks'
        # `finally` blocks during the simulation.
        self.past: list[EventLoop] = []

    def mark_started(self) -> None:
        super().mark_started()
        self.past.append(self.loop)
        self.loop = self._create_loop()

    def _create_loop(self) -> EventLoop:
        return EventLoop(self)  # type: ignore[abstract]  # sockets, signals and subprocesses are unsupported

    def run(self, work: Coroutine[Any, Any, Result]) -> asyncio.Task[Result]:
        """Run `work` as a task on the current loop. If the task raises, the simulation fails."""
        task = self.loop.create_task(work)
        task.add_done_callback(self._on_task_done)
        return task

    def random_loop_delay_us(self) -> int:
        """Return a random delay before the loop runs the callbacks that are due."""
        world = self.world
        return world.random.below(world.fault_rates.turn_us + 1)

    def _on_task_done(self, task: asyncio.Task[Any]) -> None:
        if not task.cancelled() and task.exception() is not None:
            self.fail(task.exception(), "a task failed")

    def fail(self, error: BaseException | None, what: str) -> None:
        """Save a failure so that it can be raised outside the event loop, where asyncio cannot catch it."""
        if self._failure is None:
            failure = (
                error
                if isinstance(error, InvariantViolation)
                else InvariantViolation("no exception", f"{self}: {what}: {error!r}")
            )
            failure.__cause__ = failure.__cause__ or (error if error is not failure else None)
            self._failure = failure

    @property
    def has_failed(self) -> bool:
        return self._failure is not None

    def raise_failure(self) -> None:
        if self._failure is not None:
            failure, self._failure = self._failure, None
            raise failure
