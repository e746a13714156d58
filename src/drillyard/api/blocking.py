"""The synchronous API, for code that does not use asyncio."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Callable, Coroutine, Iterator, Sequence
from contextlib import (
    AbstractAsyncContextManager,
    contextmanager,
)
from functools import update_wrapper
from typing import TYPE_CHECKING, Any, Concatenate, ParamSpec, TypeVar, Unpack

from drillyard.api.action_methods import BlockingActionMethods
from drillyard.api.cluster_handle import Cluster
from drillyard.api.context import cluster
from drillyard.api.options import ContextKwargs
from drillyard.api.yard import Yard
from drillyard.health.report import DownReport, Report
from drillyard.inputs.quantities import Duration

if TYPE_CHECKING:  # imported lazily at run time, to keep start-up fast
    from drillyard.faults.fault import InjectedFault
    from drillyard.load import Line, LoadPlan, LoadResult, RunningLoad
    from drillyard.operations.chaos import ChaosLog

P = ParamSpec("P")
T = TypeVar("T")


def _make_blocking(
    method: Callable[Concatenate[Cluster, P], Coroutine[Any, Any, T]],
) -> Callable[Concatenate[SyncCluster, P], T]:
    """Wrap an async `Cluster` method as a blocking method with the same signature."""

    def call(self: SyncCluster, /, *args: P.args, **kwargs: P.kwargs) -> T:
        return self._loop.run(method(self._handle, *args, **kwargs))

    update_wrapper(call, method)
    return call


class SyncCluster(BlockingActionMethods):
    """The synchronous version of `Cluster`. Every call blocks until it has finished."""

    def __init__(self, loop: _LoopThread, handle: Cluster) -> None:
        self._loop = loop
        self._handle = handle

    def __repr__(self) -> str:
        return f"<SyncCluster {self.name}>"

    @property
    def name(self) -> str:
        return self._handle.name

    @property
    def report(self) -> Report | None:
        return self._handle.report

    @property
    def pd_endpoints(self) -> tuple[str, ...]:
        return self._handle.pd_endpoints

    verify = _make_blocking(Cluster.verify)
    findings = _make_blocking(Cluster.findings)
    concerns = _make_blocking(Cluster.concerns)
    diagnose = _make_blocking(Cluster.diagnose)
    status = _make_blocking(Cluster.status)
    connection = _make_blocking(Cluster.connection)
    operate = _make_blocking(Cluster.operate)
    act = _make_blocking(Cluster.act)
    measure = _make_blocking(Cluster.measure)
    logs = _make_blocking(Cluster.logs)
    get = _make_blocking(Cluster.get)
    put = _make_blocking(Cluster.put)
    scan = _make_blocking(Cluster.scan)
    leader_of = _make_blocking(Cluster.leader_of)
    reset = _make_blocking(Cluster.reset)
    save_evidence = _make_blocking(Cluster.save_evidence)
    down = _make_blocking(Cluster.down)
    add_fault = _make_blocking(Cluster.add_fault)
    faults = _make_blocking(Cluster.faults)
    heal = _make_blocking(Cluster.heal)

    @contextmanager
    def fault(
        self,
        kind: str,
        target: str,
        *,
        for_s: Duration | None = None,
        force: bool = False,
        **options: str | float | bool,
    ) -> Iterator[InjectedFault]:
        with self._entered(self._handle.fault(kind, target, for_s=for_s, force=force, **options)) as injected:
            yield injected

    @contextmanager
    def chaos(
        self, *, seed: int | None = None, kinds: str | Sequence[str] = (), interval_s: Duration | None = None
    ) -> Iterator[ChaosLog]:
        with self._entered(self._handle.chaos(seed=seed, kinds=kinds, interval_s=interval_s)) as log:
            yield log

    @contextmanager
    def load(self, plan: LoadPlan | None = None) -> Iterator[SyncLoad]:
        """Run a workload during a `with` block. Call the workload's `stop()` to find out whether data was lost."""
        with self._entered(self._handle.load(plan)) as running:
            yield SyncLoad(self._loop, running)

    @contextmanager
    def _entered(self, context: AbstractAsyncContextManager[T]) -> Iterator[T]:
        value = self._loop.run(_enter(context))
        try:
            yield value
        finally:
            self._loop.run(_exit(context))


class SyncLoad:
    """A workload that runs in the background, started by `SyncCluster.load`."""

    def __init__(self, loop: _LoopThread, running: RunningLoad) -> None:
        self._loop = loop
        self._running = running

    @property
    def latest(self) -> Line | None:
        """Statistics for the last second, or None if there are none yet.

        The keys include `operations`, `failed`, `p50_ms`, `p95_ms` and `p99_ms`.
        """
        return self._running.latest

    def ready(self) -> None:
        """Wait until the initial records are written and the workload has started.

        Raises `drillyard.load.BadPlan` for an invalid plan, and `drillyard.load.LoadFailed` if the workload fails.
        """
        self._loop.run(self._running.ready())

    def stop(self) -> LoadResult:
        """Stop the workload, check the data, and return the result."""
        return self._loop.run(self._running.stop())


async def _enter(context: AbstractAsyncContextManager[T]) -> T:
    return await context.__aenter__()


async def _exit(context: AbstractAsyncContextManager[object]) -> None:
    await context.__aexit__(None, None, None)


@contextmanager
def cluster_sync(name: str | None = None, **options: Unpack[ContextKwargs]) -> Iterator[SyncCluster]:
    """Start a cluster for the duration of a `with` block. This is the synchronous version of `cluster`."""
    with _LoopThread() as loop:
        context = cluster(name, **options)
        handle = loop.run(context.__aenter__())
        try:
            yield SyncCluster(loop, handle)
        except BaseException as error:
            if not loop.run(context.__aexit__(type(error), error, error.__traceback__)):
                raise
        else:
            loop.run(context.__aexit__(None, None, None))


def down_orphans_sync() -> tuple[DownReport, ...]:
    """The synchronous version of `Yard.down_orphans`."""
    with _LoopThread() as loop:
        return loop.run(Yard().down_orphans())


class _LoopThread:
    """An event loop in a background thread.

    If the calling thread is interrupted, for example by Ctrl-C, its call is cancelled and allowed to clean up.
    """

    def __init__(self) -> None:
        self._loop = asyncio.new_event_loop()
        self._thread = threading.Thread(target=self._loop.run_forever, name="drillyard", daemon=True)

    def __enter__(self) -> _LoopThread:
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._loop.call_soon_threadsafe(self._loop.stop)
        self._thread.join()
        self._loop.close()

    def run(self, work: Coroutine[Any, Any, T]) -> T:
        future = asyncio.run_coroutine_threadsafe(work, self._loop)
        try:
            return future.result()
        except BaseException:
            if not future.done():
                future.cancel()
                self._wait_for_cleanup()
            raise

    def _wait_for_cleanup(self) -> None:
        """Wait until all cancelled tasks have finished cleaning up."""

        async def wait_for_remaining_tasks() -> None:
            others = [task for task in asyncio.all_tasks() if task is not asyncio.current_task()]
            await asyncio.gather(*others, return_exceptions=True)

        asyncio.run_coroutine_threadsafe(wait_for_remaining_tasks(), self._loop).result()
