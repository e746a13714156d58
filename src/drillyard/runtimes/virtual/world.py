"""Implementation of `contract.VirtualTime`, which runs a virtual cluster and its client in slices on the real loop.

Everything runs on one thread. Each simulation has a private home directory inside the user's, so other commands and
trials cannot see it. If the process is killed, the next simulation deletes that directory.
"""

from __future__ import annotations

import asyncio
import shutil
import signal
import tempfile
from collections.abc import Coroutine, Iterator
from contextlib import ExitStack, contextmanager
from functools import partial
from itertools import count
from pathlib import Path
from typing import Any, TypeVar

from drillyard.runtimes.home import Home
from drillyard.runtimes.virtual.loop import Schedule, VirtualEnvironment
from drillyard.runtimes.virtual.network import SUBNET, Address, ListeningSocket, VirtualHost
from drillyard.runtimes.virtual.runtime import VirtualRuntime
from drillyard.system import locks
from drillyard.system.waiting import to_its_end

T = TypeVar("T")

FIRST_PID = 5_000_001  # higher than any real PID
SLICE_TURNS = 200  # virtual loop turns to run before yielding to the real loop
LOCK_FILE = "world.lock"


@contextmanager
def create(home: Path, seed: int) -> Iterator[VirtualWorld]:
    """Create a simulation with a temporary home directory. Must be called from the real event loop."""
    folder = home / "virtual"
    folder.mkdir(mode=0o700, parents=True, exist_ok=True)
    with ExitStack() as stack:
        with locks.holding(folder / LOCK_FILE):
            for left in folder.iterdir():
                if left.is_dir() and not locks.is_held(left / LOCK_FILE):
                    shutil.rmtree(left, ignore_errors=True)
            own = Path(tempfile.mkdtemp(dir=folder, prefix=""))
            stack.enter_context(locks.holding(own / LOCK_FILE))
        stack.callback(shutil.rmtree, own, ignore_errors=True)
        yield VirtualWorld(own, seed)


class VirtualWorld:
    def __init__(self, home: Path, seed: int) -> None:
        self.home = home
        self.runtime = VirtualRuntime(Home(home), self._new_host)
        self._seed = seed
        self._real = asyncio.get_running_loop()
        self._schedule = Schedule()
        self._listeners: dict[Address, ListeningSocket] = {}
        self._pids = count(FIRST_PID)
        self._client = self._new_host(f"{SUBNET}1")
        self._client.set_exception_handler(lambda _, context: self._real.call_exception_handler(context))
        self._slice: asyncio.Handle | None = None
        self._is_ending = False

    def _new_host(self, name: str) -> VirtualHost:
        pid = next(self._pids)
        environment = VirtualEnvironment(self._schedule, pid, f"{self._seed} {pid}")
        return VirtualHost(self._schedule, environment, name, self._listeners)  # type: ignore[abstract]  # no pipes or files

    def monotonic(self) -> float:
        return self._client.time()

    def stop_clock(self) -> None:
        self._schedule.is_stopped = not self._is_ending

    def start_clock(self) -> None:
        self._schedule.is_stopped = False
        self._plan_slice()

    def start(self, work: Coroutine[Any, Any, T]) -> asyncio.Future[T]:
        return self._result_of(self._client.create_task(work))

    def _result_of(self, task: asyncio.Task[T]) -> asyncio.Future[T]:
        result = self._real.create_future()
        task.add_done_callback(partial(_pass_on, result))
        return result

    async def run(self, work: Coroutine[Any, Any, T]) -> T:
        result = self._result_of(task := self._client.create_task(work))
        self.start_clock()
        try:
            return await asyncio.shield(result)
        finally:
            await to_its_end(self._end(task, result))

    async def _end(self, task: asyncio.Task[Any], result: asyncio.Future[Any]) -> None:
        self._is_ending = True
        self.start_clock()
        task.cancel()
        await asyncio.gather(result, return_exceptions=True)
        for keeper in self.runtime.keepers.values():
            for run in tuple(keeper.runs.values()):
                run.end(-signal.SIGKILL)
        self._client.close()
        self.start_clock()
        while self._schedule.can_advance:  # noqa: ASYNC110  # each real loop iteration runs one slice
            await asyncio.sleep(0)

    def _plan_slice(self) -> None:
        if self._slice is None:
            self._slice = self._real.call_soon(self._run_slice)

    def _run_slice(self) -> None:
        try:
            self._schedule.advance(SLICE_TURNS)
        finally:  # keep scheduling slices after SystemExit or KeyboardInterrupt, because shutdown needs them
            self._slice = None
            if self._schedule.can_advance:
                self._plan_slice()


def _pass_on(result: asyncio.Future[T], task: asyncio.Task[T]) -> None:
    if task.cancelled() or result.cancelled():
        result.cancel()
    elif (error := task.exception()) is not None:
        result.set_exception(error)
    else:
        result.set_result(task.result())
