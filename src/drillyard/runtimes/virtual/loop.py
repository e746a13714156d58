"""Virtual-time event loops: one for each simulated process, all driven by a shared scheduler.

Running code takes no virtual time. The clock jumps to the next event, and events due in the same microsecond run in
the order in which they were scheduled. Scheduling uses no randomness, so adding a task that only waits does not
affect other tasks. In contrast, the loop in `emulator.simulation` deliberately randomises ordering to find bugs.

A simulated second runs about a thousand callbacks, so this module avoids Python-level calls where it can.
"""

from __future__ import annotations

import asyncio
import errno
import sys
import time
from asyncio.events import _get_running_loop, _set_running_loop
from collections import deque
from collections.abc import AsyncGenerator, Callable, Coroutine
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from contextvars import Context, copy_context
from functools import partial
from heapq import heapify, heappop, heappush
from itertools import count, filterfalse
from random import Random
from typing import Any, NoReturn, TypeVar
from weakref import WeakValueDictionary

from msgspec import Struct

from drillyard.system.environment import HiddenFiles, SystemEnvironment

T = TypeVar("T")

SECOND_US = 1_000_000
BOOTED_AT = 1_767_600_000  # 2026-01-05 08:00 UTC
INITIAL_UPTIME_US = 3600 * SECOND_US  # simulated uptime at the start of a trial
MAX_CALLBACKS_PER_TURN = 1000  # limits one `run_turn` call, so that a task that never sleeps cannot freeze the clock
MAX_CANCEL_ROUNDS = 1000  # how often a closed loop cancels a task that ignores cancellation
BUSY_TURN_DELAY_US = 100
TASK_SWEEP_S = 1.0  # finished tasks are released in batches, which is cheaper than a callback for each
NEVER_S = float(sys.maxsize)  # a timer that is due this late, or at infinity, never fires
NO_REAL_IO_MESSAGE = (
    "asyncio cannot use real sockets or subprocesses in virtual time; use `asyncio.to_thread` or the local runtime"
)


class Callback(Struct, eq=False):
    """A scheduled call. It has the interface of `asyncio.TimerHandle`, but is much cheaper to create."""

    call: tuple[Any, ...]  # the function followed by its arguments; empty once cancelled
    context: Context
    due_s: float = 0.0

    def cancel(self) -> None:
        self.call = ()

    def cancelled(self) -> bool:
        return not self.call

    def when(self) -> float:
        return self.due_s


ScheduledEvent = tuple[int, int, "VirtualLoop", Callback]  # ordered by time in microseconds, then by sequence number


class VirtualScheduler:
    """The virtual clock and the queue of scheduled events for all loops."""

    def __init__(self) -> None:
        self.now_us = INITIAL_UPTIME_US
        self.now_s = self.now_us / SECOND_US
        self.is_stopped = False
        # Two heaps. Most events are network deliveries that are due almost at once, and a small heap is faster.
        self.deliveries: list[ScheduledEvent] = []
        self.timers: list[ScheduledEvent] = []
        self.sequence = count()
        # Asynchronous generator's address -> its loop. An entry lasts until the address is reused or the loop is gone.
        self._generator_loops: WeakValueDictionary[int, asyncio.AbstractEventLoop] = WeakValueDictionary()
        self._purged_length = 0  # the number of timers after the last purge

    @property
    def can_advance(self) -> bool:
        return bool(self.deliveries or self.timers) and not self.is_stopped

    def advance(self, turns: int) -> None:
        """Advance the clock, running up to `turns` scheduled event loop iterations. Call this outside any task."""
        outer, hooks = _get_running_loop(), sys.get_asyncgen_hooks()
        deliveries, timers, running = self.deliveries, self.timers, None
        if len(timers) > 2 * self._purged_length:
            self._purge_cancelled()
        sys.set_asyncgen_hooks(self._adopt_generator, self._finalize_generator)
        try:
            while turns and not self.is_stopped:
                if deliveries and (not timers or deliveries[0] < timers[0]):
                    at_us, _, loop, callback = heappop(deliveries)
                elif timers:
                    at_us, _, loop, callback = heappop(timers)
                    if not callback.call:
                        continue
                else:
                    break
                if loop is not running:
                    running = loop
                    _set_running_loop(loop)
                self.now_us, self.now_s = at_us, at_us / SECOND_US
                loop.run_turn(callback)
                turns -= 1
        finally:
            _set_running_loop(outer)
            sys.set_asyncgen_hooks(*hooks)

    def _adopt_generator(self, generator: AsyncGenerator[Any, Any]) -> None:
        self._generator_loops[id(generator)] = asyncio.get_running_loop()

    def _finalize_generator(self, generator: AsyncGenerator[Any, Any]) -> None:
        """Close an abandoned asynchronous generator on the loop that started it."""
        if (loop := self._generator_loops.pop(id(generator), None)) is not None:
            loop.create_task(generator.aclose())

    def _purge_cancelled(self) -> None:
        """Remove cancelled timers. Most timeouts never expire, and would otherwise make up most of the heap."""
        self.timers[:] = [entry for entry in self.timers if entry[3].call]
        heapify(self.timers)
        self._purged_length = len(self.timers)


class VirtualEnvironment(SystemEnvironment):
    is_virtual = True

    def __init__(
        self, schedule: VirtualScheduler, pid: int, seed: str, hidden_files: HiddenFiles | None = None
    ) -> None:
        self._schedule = schedule
        self._pid = pid
        self.hidden_files = hidden_files
        self.random = Random(seed)  # noqa: S311  # repeatable on purpose

    def now(self) -> float:
        return BOOTED_AT + self._schedule.now_s

    def now_ns(self) -> int:
        return (BOOTED_AT * SECOND_US + self._schedule.now_us) * 1000

    def monotonic(self) -> float:
        return self._schedule.now_s

    since_boot = monotonic

    def local_time(self, at: float) -> time.struct_time:
        return time.gmtime(at)

    def pid(self) -> int:
        return self._pid

    def fsync(self, descriptor: int) -> None:
        """Do nothing: a simulation's files do not outlive its process."""


class _Task(asyncio.Task[T]):
    """A task that hashes by sequence number instead of memory address, so that sets of tasks iterate reproducibly."""

    __slots__ = ("number",)
    number: int

    def __hash__(self) -> int:
        return self.number


class VirtualLoop(asyncio.AbstractEventLoop):
    """The event loop of one simulated process. Executor calls run synchronously, so they take no virtual time."""

    def __init__(self, schedule: VirtualScheduler, environment: VirtualEnvironment) -> None:
        self.schedule = schedule
        self.environment = environment
        self.is_paused = False
        self.signal_handlers: dict[int, Callable[[], object]] = {}
        self._ready: deque[Callback] = deque()
        self._tasks: list[asyncio.Task[Any]] = []  # referenced, so that garbage collection cannot end one unpredictably
        self._is_sweep_scheduled = False
        self._task_numbers = count(1)
        self._is_turn_scheduled = False  # a turn is already scheduled or running
        self._is_closed = False
        self._context = Context()
        self.create_future = partial(asyncio.Future, loop=self)  # type: ignore[method-assign]
        self._on_error: Callable[[asyncio.AbstractEventLoop, dict[str, Any]], object] | None = None

    # ---- asyncio event loop interface ----

    def time(self) -> float:
        return self.schedule.now_s

    get_debug = bool  # returns False; every new future calls this

    def is_running(self) -> bool:
        return not self._is_closed

    def is_closed(self) -> bool:
        return self._is_closed

    def call_soon(self, *call: Any, context: Context | None = None) -> Callback:  # type: ignore[override]
        handle = Callback(call, copy_context() if context is None else context)
        self._ready.append(handle)
        if not self._is_turn_scheduled:
            self._schedule_turn()
        return handle

    def call_later(self, delay: float, *call: Any, context: Context | None = None) -> Callback:  # type: ignore[override]
        return self._add_timer(self.schedule.now_s + delay, call, context)

    def call_at(self, when: float, *call: Any, context: Context | None = None) -> Callback:  # type: ignore[override]
        return self._add_timer(when, call, context)

    def _add_timer(self, when: float, call: tuple[Any, ...], context: Context | None) -> Callback:
        handle, schedule = Callback(call, copy_context() if context is None else context, when), self.schedule
        if when < NEVER_S:
            at_us = round(when * SECOND_US) if when > schedule.now_s else schedule.now_us
            # Add 1 µs so that the loop's time is past `when` when the callback runs.
            heappush(schedule.timers, (at_us + 1, next(schedule.sequence), self, handle))
        return handle

    def create_task(self, coro: Coroutine[Any, Any, T], **options: Any) -> asyncio.Task[T]:  # type: ignore[override]
        task: _Task[T] = _Task.__new__(_Task)
        task.number = next(self._task_numbers)  # needed first, because the constructor hashes the task
        asyncio.Task.__init__(task, coro, loop=self, **options)
        self._tasks.append(task)
        return task

    def _release_finished_tasks(self) -> None:
        """Drop the references to finished tasks. asyncio then reports any exception that nobody retrieved."""
        self._is_sweep_scheduled = False
        self._tasks = list(filterfalse(asyncio.Task.done, self._tasks))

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

    def call_at_us(self, at_us: int, call: tuple[Any, ...]) -> None:
        """Schedule `call`, which is a function followed by its arguments."""
        schedule = self.schedule
        heappush(schedule.deliveries, (at_us, next(schedule.sequence), self, Callback(call, self._context)))

    def resume(self) -> None:
        self.is_paused = False
        self._schedule_turn()

    def close(self) -> None:
        """Close the loop. Its tasks are cancelled in the next iteration, to free their resources.

        Disconnect the simulated process from the network first, so that the tasks' cleanup code cannot affect other
        processes.
        """
        self._release_finished_tasks()  # a closed loop no longer reports crashed tasks
        self._is_closed = True
        self.resume()

    def run_turn(self, due: Callback) -> None:
        """Run the ready callbacks and `due`, including any that they schedule to run immediately."""
        ready, budget = self._ready, MAX_CALLBACKS_PER_TURN
        if not self._is_closed:
            ready.append(due)
        if self.is_paused:
            return
        self._is_turn_scheduled = True
        try:
            if not self._is_sweep_scheduled and not self._is_closed:
                self._is_sweep_scheduled = True
                self.call_later(TASK_SWEEP_S, self._release_finished_tasks)
            while ready and budget and not self._is_closed:
                budget -= 1
                callback = ready.popleft()
                try:
                    if call := callback.call:
                        callback.context.run(*call)
                except (Exception, asyncio.CancelledError) as error:
                    self.call_exception_handler({"message": "Exception in a callback", "exception": error})
            if self._is_closed:
                self._cancel_tasks()
        finally:
            self._is_turn_scheduled = False
            if ready and not self._is_closed:
                self._schedule_turn(BUSY_TURN_DELAY_US)

    def _schedule_turn(self, delay_us: int = 0) -> None:
        self._is_turn_scheduled = True
        self.call_at_us(self.schedule.now_us + delay_us, (lambda: None,))

    def _cancel_tasks(self) -> None:
        for _ in range(MAX_CANCEL_ROUNDS):
            self._release_finished_tasks()
            for task in tuple(self._tasks):
                task.cancel()
            if not self._ready:
                return
            for _ in range(len(self._ready)):
                with suppress(Exception, asyncio.CancelledError):  # a process that has exited reports nothing
                    if (callback := self._ready.popleft()).call:
                        callback.context.run(*callback.call)
