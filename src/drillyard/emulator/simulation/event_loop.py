"""An asyncio event loop on virtual time: a member's shipped code runs on it unchanged, and a seed decides the rest.

Each member of a simulation that runs asyncio code is a `Process`, and each life of a process has a loop of its own. So
members run beside each other as operating system processes do: what one has planned for "soon" comes in its order, and
anything may happen elsewhere, or arrive, in between. A crash takes the loop away: nothing on it runs any further, not
even a `finally`.

What asyncio leaves open is drawn by the seed: how long the loop is busy, and the order of what arrived meanwhile and
of timers that are due at the same time. What it promises is kept: callbacks of `call_soon` run in their order, before
what arrives and before timers; timers run in the order of their times, and never early.

Not there: threads, sockets, subprocesses, signals.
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

from drillyard.emulator.simulation.world import SECOND_US, SimulatedMember, Violation, World

Result = TypeVar("Result")


class EventLoop(asyncio.AbstractEventLoop):
    def __init__(self, process: Process) -> None:
        self._process = process
        self._world = process.world
        self._life = process.life
        self._ready: deque[asyncio.Handle] = deque()
        self._arrived: list[asyncio.Handle] = []
        self._timers: list[tuple[int, int, asyncio.TimerHandle]] = []
        self._wakes_us = -1  # when the next turn is planned; -1: none is
        self._is_running = False

    # ---- what asyncio and its users call ----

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
            self._plan(self._world.now_us)
        return handle

    def call_later(  # type: ignore[override]
        self, delay: float, callback: Callable[..., object], *args: Any, context: Context | None = None
    ) -> asyncio.TimerHandle:
        return self.call_at(self.time() + delay, callback, *args, context=context)

    def call_at(  # type: ignore[override]
        self, when: float, callback: Callable[..., object], *args: Any, context: Context | None = None
    ) -> asyncio.TimerHandle:
        handle = asyncio.TimerHandle(when, callback, args, self, context)
        due_us = int(when * SECOND_US) + 1  # `time` has then passed it, however it was rounded
        heappush(self._timers, (due_us, self._world.random.below(1 << 32), handle))
        if not self._is_running:
            self._plan(due_us)
        return handle

    def _timer_handle_cancelled(self, handle: asyncio.TimerHandle) -> None:
        """It is dropped when its time has come."""

    def create_future(self) -> asyncio.Future[Any]:
        return asyncio.Future(loop=self)

    def create_task(
        self,
        coro: Generator[Any, None, Result] | Coroutine[Any, Any, Result],
        *,
        name: str | None = None,
        context: Context | None = None,
    ) -> asyncio.Task[Result]:
        if self.is_closed():  # a `finally` of what is being forgotten
            coro.close()
            return self.create_future()  # type: ignore[return-value]
        return asyncio.Task(coro, loop=self, name=name, context=context)

    def call_exception_handler(self, context: dict[str, Any]) -> None:
        """An exception that nothing handled ends the process here; elsewhere it is only logged."""
        if not self.is_closed():
            self._process.fail(context.get("exception"), str(context.get("message")))

    # ---- what the simulation calls ----

    def arrive(self, callback: Callable[..., object], *args: Any) -> None:
        """Something has come from outside: a message, the end of a sync."""
        self._arrived.append(asyncio.Handle(callback, args, self, None))
        if not self._is_running:
            self._plan(self._world.now_us)

    def _plan(self, at_us: int) -> None:
        if self.is_closed() or 0 <= self._wakes_us <= at_us:
            return
        self._wakes_us = at_us
        now_us = self._world.now_us
        self._process.later(max(at_us - now_us, 0) + self._process.draw_busy_us(), self._turn)

    def _turn(self) -> None:
        """Some rounds of the loop: each runs what is ready at its beginning. Elsewhere nothing happens in between."""
        world, ready, timers = self._world, self._ready, self._timers
        now_us = world.now_us
        if self._wakes_us < 0 or self._wakes_us > now_us:
            return  # an earlier turn has done it
        self._wakes_us = -1
        if self._arrived:
            arrived, self._arrived = self._arrived, []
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
        if ready or self._arrived:
            self._plan(now_us)
        elif timers:
            self._plan(timers[0][0])


def forget(processes: Iterable[Process]) -> None:
    """The simulation is over: ends all that still hangs on the processes' loops, quietly."""
    for process in processes:
        process.end_life()
        for loop in (*process.past, process.loop):
            for task in asyncio.all_tasks(loop):
                with contextlib.suppress(RuntimeError):  # it waits for something in a `finally`
                    task.get_coro().close()


class Process(SimulatedMember):
    """A member that runs asyncio code."""

    def __init__(self, name: str, address: int, world: World) -> None:
        super().__init__(name, address, world)
        self.loop = self._create_loop()
        self._failure: Violation | None = None
        self.past: list[EventLoop] = []  # kept: what hangs on them must not be notified of its end while time goes on

    def begin_life(self) -> None:
        super().begin_life()
        self.past.append(self.loop)
        self.loop = self._create_loop()

    def _create_loop(self) -> EventLoop:
        return EventLoop(self)  # type: ignore[abstract]  # sockets, signals and subprocesses are not there

    def run(self, work: Coroutine[Any, Any, Result]) -> asyncio.Task[Result]:
        """Starts the work on the loop of this life. Its exception ends the simulation."""
        task = self.loop.create_task(work)
        task.add_done_callback(self._ended)
        return task

    def draw_busy_us(self) -> int:
        """Until the loop comes round to what is due."""
        world = self.world
        return world.random.below(world.fault_rates.turn_us + 1)

    def _ended(self, task: asyncio.Task[Any]) -> None:
        if not task.cancelled() and task.exception() is not None:
            self.fail(task.exception(), "a task failed")

    def fail(self, error: BaseException | None, what: str) -> None:
        """To be raised when the loop's turn is over: asyncio would catch it here."""
        if self._failure is None:
            failure = error if isinstance(error, Violation) else Violation("no exception", f"{self}: {what}: {error!r}")
            failure.__cause__ = failure.__cause__ or (error if error is not failure else None)
            self._failure = failure

    @property
    def has_failed(self) -> bool:
        return self._failure is not None

    def raise_failure(self) -> None:
        if self._failure is not None:
            failure, self._failure = self._failure, None
            raise failure
