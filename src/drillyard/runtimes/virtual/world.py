"""Implementation of `contract.VirtualTime`: runs a virtual cluster and its client in simulated time.

Everything runs on one thread, in short slices on the real event loop. Each simulation has a private subdirectory of
the Drillyard home directory, so other commands and trials cannot see its cluster. If the process is killed, the next
simulation deletes the subdirectory.
"""

from __future__ import annotations

import asyncio
import gc
import shutil
import signal
import tempfile
import zlib
from collections.abc import Coroutine, Iterator
from contextlib import ExitStack, closing, contextmanager
from functools import partial
from itertools import count
from pathlib import Path
from typing import Any, TypeVar

from drillyard.runtimes.home import Home
from drillyard.runtimes.registry import VIRTUAL
from drillyard.runtimes.virtual.loop import VirtualEnvironment, VirtualScheduler
from drillyard.runtimes.virtual.network import SUBNET, VirtualHost, VirtualNetwork
from drillyard.runtimes.virtual.runtime import VirtualRuntime
from drillyard.system import locks
from drillyard.system.environment import HiddenFiles
from drillyard.system.waiting import run_shielded

T = TypeVar("T")

FIRST_PID = 1_200_000  # valid on Linux, but so high that a real process is unlikely to have the same PID
FIRST_HOST_NUMBER = 5_000_001  # part of every host's seed, so a change alters all simulations
PID_SPACING = 997  # so that an operator cannot guess a PID
SLICE_TURNS = 500  # virtual loop turns to run before yielding to the real loop
LOCK_FILE = "world.lock"
GC_THRESHOLD = 10_000  # a simulation creates many short-lived objects but few reference cycles


@contextmanager
def create(home: Path, seed: int) -> Iterator[VirtualWorld]:
    """Create a simulation with a temporary home directory. Must be called from the real event loop."""
    folder = (home / VIRTUAL.name).resolve()  # a campaign links this to a directory in memory
    folder.mkdir(mode=0o700, parents=True, exist_ok=True)
    with ExitStack() as stack:
        with locks.hold_lock(folder / LOCK_FILE):
            for left in folder.iterdir():
                if left.is_dir() and not locks.is_held(left / LOCK_FILE):
                    shutil.rmtree(left, ignore_errors=True)
            own = Path(tempfile.mkdtemp(dir=folder, prefix=""))
            stack.enter_context(locks.hold_lock(own / LOCK_FILE))
        stack.callback(shutil.rmtree, own, ignore_errors=True)
        if 0 < (threshold := gc.get_threshold()[0]) < GC_THRESHOLD:
            stack.callback(gc.set_threshold, threshold)
            gc.set_threshold(GC_THRESHOLD)
        yield VirtualWorld(own, seed, stack.enter_context(closing(HiddenFiles())))


class VirtualWorld:
    def __init__(self, home: Path, seed: int, hidden_files: HiddenFiles) -> None:
        self.home = home
        self.runtime = VirtualRuntime(Home(home), self._new_host)
        self._seed = seed
        self._hidden_files = hidden_files
        self._real_loop = asyncio.get_running_loop()
        self._schedule = VirtualScheduler()
        self._network = VirtualNetwork()
        self._numbers = count(FIRST_HOST_NUMBER)
        self._client = self._new_host(f"{SUBNET}1")
        self._client.set_exception_handler(lambda _, context: self._real_loop.call_exception_handler(context))
        self._slice: asyncio.Handle | None = None
        self._is_shutting_down = False

    def _new_host(self, name: str) -> VirtualHost:
        number = next(self._numbers)
        seed = f"{self._seed} {number}"
        pid = FIRST_PID + (number - FIRST_HOST_NUMBER) * PID_SPACING + zlib.crc32(seed.encode()) % PID_SPACING
        environment = VirtualEnvironment(self._schedule, pid, seed, self._hidden_files)
        return VirtualHost(self._schedule, environment, name, self._network)  # type: ignore[abstract]  # no pipes or files

    def monotonic(self) -> float:
        return self._client.time()

    def stop_clock(self) -> None:
        self._schedule.is_stopped = not self._is_shutting_down

    def start_clock(self) -> None:
        self._schedule.is_stopped = False
        self._schedule_slice()

    def start(self, work: Coroutine[Any, Any, T]) -> asyncio.Future[T]:
        return self._real_future_for(self._client.create_task(work))

    def _real_future_for(self, task: asyncio.Task[T]) -> asyncio.Future[T]:
        result = self._real_loop.create_future()
        task.add_done_callback(partial(_copy_outcome, result))
        return result

    async def run(self, work: Coroutine[Any, Any, T]) -> T:
        result = self._real_future_for(task := self._client.create_task(work))
        self.start_clock()
        try:
            return await asyncio.shield(result)
        finally:
            await run_shielded(self._shut_down(task, result))

    async def _shut_down(self, task: asyncio.Task[Any], result: asyncio.Future[Any]) -> None:
        self._is_shutting_down = True
        self.start_clock()
        task.cancel()
        await asyncio.gather(result, return_exceptions=True)
        for keeper in self.runtime.keepers.values():
            for run in tuple(keeper.runs.values()):
                run.exit(-signal.SIGKILL)
        self._client.close()
        self.start_clock()
        while self._schedule.can_advance:  # noqa: ASYNC110  # each real loop iteration runs one slice
            await asyncio.sleep(0)

    def _schedule_slice(self) -> None:
        if self._slice is None:
            self._slice = self._real_loop.call_soon(self._run_slice)

    def _run_slice(self) -> None:
        try:
            self._schedule.advance(SLICE_TURNS)
        finally:  # keep the simulation running after SystemExit or KeyboardInterrupt, so that it can shut down
            self._slice = None
            if self._schedule.can_advance:
                self._schedule_slice()


def _copy_outcome(result: asyncio.Future[T], task: asyncio.Task[T]) -> None:
    if task.cancelled() or result.cancelled():
        result.cancel()
    elif (error := task.exception()) is not None:
        result.set_exception(error)
    else:
        result.set_result(task.result())
