"""Virtual-time event loops: one for each simulated process, all driven by a shared scheduler.

Running code takes no virtual time. The clock jumps to the next event, and events due in the same microsecond run in
the order in which they were scheduled. Scheduling uses no randomness, so adding a task that only waits does not
affect other tasks. In contrast, the loop in `emulator.simulation` deliberately randomises ordering to find bugs.
"""

from __future__ import annotations

import asyncio
import errno
import sys
import time
from asyncio import events
from collections import deque
from collections.abc import AsyncGenerator, Callable, Coroutine
from concurrent.futures import ThreadPoolExecutor
from contextvars import Context
from heapq import heappop, heappush
from itertools import count
from random import Random
from typing import Any, NoReturn, TypeVar

from drillyard.system.environment import Environment

T = TypeVar("T")

SECOND_US = 1_000_000
BOOTED_AT = 1_767_600_000  # 2026-01-05 08:00 UTC
INITIAL_UPTIME_US = 3600 * SECOND_US  # simulated uptime at the start of a trial
MAX_ROUNDS_PER_TURN = 1000  # limits one `run_turn` call, so that a task that never sleeps cannot freeze the clock
BUSY_TURN_DELAY_US = 100
NO_REAL_IO_MESSAGE = (
    "asyncio cannot use real sockets or subprocesses in virtual time; use `asyncio.to_thread` or the local runtime"
)


class VirtualScheduler:
    """The virtual clock and the queue of scheduled events for all loops."""

    def __init__(self) -> None:
        self.now_us = INITIAL_UPTIME_US
        self.is_stopped = False
        self._due: list[tuple[int, int, VirtualLoop, asyncio.Handle | None]] = []
        self._numbers = count()

    def add(self, at_us: int, loop: VirtualLoop, handle: asyncio.Handle | None = None) -> None:
        """Schedule `loop` to run its ready callbacks, and `handle` if given, at the virtual time `at_us`."""
        heappush(self._due, (at_us, next(self._numbers), loop, handle))

    @property
    def can_advance(self) -> bool:
        return bool(self._due) and not self.is_stopped

    def advance(self, turns: int) -> None:
        """Advance the clock, running up to `turns` scheduled event loop iterations. Call this outside any task."""
        outer, hooks, due = events._get_running_loop(), sys.get_asyncgen_hooks(), self._due
        try:
            while turns and due and not self.is_stopped:
                at_us, _, loop, handle = heappop(due)
                if handle is None or not handle._cancelled:
                    self.now_us = at_us
                    loop.run_turn(handle)
                    turns -= 1
        finally:
            events._set_running_loop(outer)
            sys.set_asyncgen_hooks(*hooks)


class VirtualEnvironment(Environment):
    is_virtual = True

    def __init__(self, schedule: VirtualScheduler, pid: int, seed: str) -> None:
        self._schedule = schedule
        self._pid = pid
        self.random = Random(seed)  # noqa: S311  # repeatable on purpose

    def now(self) -> float:
        return BOOTED_AT + self._schedule.now_us / SECOND_US

    def now_ns(self) -> int:
        return (BOOTED_AT * SECOND_US + self._schedule.now_us) * 1000

    def monotonic(self) -> float:
        return self._schedule.now_us / SECOND_US

    since_boot = monotonic

    def local_time(self, at: float) -> time.struct_time:
        return time.gmtime(at)

    def pid(self) -> int:
        return self._pid

    def program_directory(self) -> str:
        return "/usr/bin"


class _Task(asyncio.Task[T]):
    """A task that hashes by sequence number instead of memory address, so that sets of tasks iterate reproducibly."""

    def __init__(self, number: int, work: Coroutine[Any, Any, T], **options: Any) -> None:
        self._number = number
        super().__init__(work, **options)

    def __hash__(self) -> int:
        return self._number


class VirtualLoop(asyncio.AbstractEventLoop):
    """The event loop of one simulated process. Executor calls run synchronously, so they take no virtual time."""

    def __init__(self, schedule: VirtualScheduler, environment: VirtualEnvironment) -> None:
        self.schedule = schedule
        self.environment = environment
        self.is_paused = False
        self.signal_handlers: dict[int, Callable[[], object]] = {}
        self._ready: deque[asyncio.Handle] = deque()
        self._tasks: dict[asyncio.Task[Any], None] = {}
        self._task_numbers = count(1)
        self._is_turn_scheduled = False  # a turn is already scheduled or running
        self._is_closed = False
        self._context = Context()
        self._on_error: Callable[[asyncio.AbstractEventLoop, dict[str, Any]], object] | None = None

    # ---- asyncio event loop interface ----

    def time(self) -> float:
        return self.schedule.now_us / SECOND_US

    def get_debug(self) -> bool:
        return False

    def is_running(self) -> bool:
        return not self._is_closed

    def is_closed(self) -> bool:
        return self._is_closed

    def call_soon(  # type: ignore[override]
        self, callback: Callable[..., object], *args: Any, context: Context | None = None
    ) -> asyncio.Handle:
        handle = asyncio.Handle(callback, args, self, context)
        self._ready.append(handle)
        if not self._is_turn_scheduled:
            self._schedule_turn()
        return handle

    def call_later(  # type: ignore[override]
        self, delay: float, callback: Callable[..., object], *args: Any, context: Context | None = None
    ) -> asyncio.TimerHandle:
        return self.call_at(self.time() + delay, callback, *args, context=context)

    def call_at(  # type: ignore[override]
        self, when: float, callback: Callable[..., object], *args: Any, context: Context | None = None
    ) -> asyncio.TimerHandle:
        handle, schedule = asyncio.TimerHandle(when, callback, args, self, context), self.schedule
        if when < sys.maxsize:  # an infinite timer never fires
            # Add 1 µs so that the loop's time is past `when` when the callback runs.
            schedule.add(max(round(when * SECOND_US), schedule.now_us) + 1, self, handle)
        return handle

    def _timer_handle_cancelled(self, handle: asyncio.TimerHandle) -> None:
        """Do nothing: the scheduler discards cancelled timers when they fall due."""

    def create_future(self) -> asyncio.Future[Any]:
        return asyncio.Future(loop=self)

    def create_task(self, coro: Coroutine[Any, Any, T], **options: Any) -> asyncio.Task[T]:  # type: ignore[override]
        task = _Task(next(self._task_numbers), coro, loop=self, **options)
        self._tasks[task] = None  # keep a reference, so that garbage collection cannot end the task unpredictably
        task.add_done_callback(self._tasks.pop)
        return task

    def run_in_executor(self, executor: Any, func: Callable[..., T], *args: Any) -> asyncio.Future[T]:  # type: ignore[override]
        future = self.create_future()
        with ThreadPoolExecutor(1) as thread:
            done = thread.submit(func, *args)
        if (error := done.exception()) is not None:
            future.set_exception(error)
        else:
            future.set_result(done.result())
        return future

    def _unsupported(self, *_: Any, **__: Any) -> NoReturn:
        raise OSError(errno.ENOTSUP, NO_REAL_IO_MESSAGE)

    call_soon_threadsafe = subprocess_exec = subprocess_shell = getaddrinfo = sock_connect = add_reader = _unsupported  # type: ignore[assignment]

    def add_signal_handler(self, sig: int, callback: Callable[..., object], *args: Any) -> None:  # type: ignore[override]
        self.signal_handlers[sig] = lambda: callback(*args)

    def set_exception_handler(
        self, handler: Callable[[asyncio.AbstractEventLoop, dict[str, Any]], object] | None
    ) -> None:
        self._on_error = handler

    def call_exception_handler(self, context: dict[str, Any]) -> None:
        if not self._is_closed and self._on_error is not None:
            self._on_error(self, context)

    # ---- Interface for the virtual runtime ----

    def call_after_us(self, delay_us: int, callback: Callable[..., object], *args: Any) -> None:
        self.schedule.add(self.schedule.now_us + delay_us, self, asyncio.Handle(callback, args, self, self._context))

    def resume(self) -> None:
        self.is_paused = False
        self._schedule_turn()

    def close(self) -> None:
        """Close the loop. Its tasks are cancelled in the next iteration, to free their resources.

        Disconnect the simulated process from the network first, so that the tasks' cleanup code cannot affect other
        processes.
        """
        self._is_closed = True
        self.resume()

    def run_turn(self, handle: asyncio.Handle | None) -> None:
        """Run all ready callbacks, including any that they schedule to run immediately."""
        ready = self._ready
        if handle is not None and not self._is_closed:
            ready.append(handle)
        if self.is_paused:
            return
        self._is_turn_scheduled = True
        events._set_running_loop(self)
        sys.set_asyncgen_hooks(None, self._finalize)
        try:
            for _ in range(MAX_ROUNDS_PER_TURN):
                if self._is_closed:
                    self._cancel_tasks()
                if not ready:
                    break
                for _ in range(len(ready)):
                    handle = ready.popleft()
                    if not handle._cancelled:
                        handle._run()
        finally:
            self._is_turn_scheduled = False
            if ready and not self._is_closed:
                self._schedule_turn(BUSY_TURN_DELAY_US)

    def _schedule_turn(self, delay_us: int = 0) -> None:
        self._is_turn_scheduled = True
        self.schedule.add(self.schedule.now_us + delay_us, self)

    def _cancel_tasks(self) -> None:
        for task in tuple(self._tasks):
            task.cancel()

    def _finalize(self, generator: AsyncGenerator[Any, Any]) -> None:
        self.create_task(generator.aclose())
