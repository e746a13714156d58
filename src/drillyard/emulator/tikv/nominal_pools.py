"""Makes every request cost `emulator.nominal-request-cost` of CPU time, so that a few requests can overload a store.

Reads wait for a thread of the unified read pool, and writes for one of the scheduler's pool. As in TiKV, a request that
its client has given up on still runs, and a full queue answers `ServerIsBusy`. Each pool serves in order of arrival, on
at most `emulator.nominal-cpu-cores` threads at a time. The time is only waited for, so it costs the host nothing.
"""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from heapq import heappop, heappush
from typing import Any

from drillyard.emulator.host.metrics import Histogram, Registry
from drillyard.emulator.tikv.config_limits import thread_limits
from drillyard.system import environment
from drillyard.wire.method import Method
from drillyard.wire.rpc import Handler
from drillyard.wire.services import TIKV

REQUEST_COST, CPU_CORES = "emulator.nominal-request-cost", "emulator.nominal-cpu-cores"
READ_POOL, SCHEDULER_POOL = "unified-read-pool", "sched-worker-pool"
BUSY_REASON = "scheduler is busy"  # TiKV gives this reason for both pools
ROWS_PER_COST = 100  # a scan costs one more request for this many rows of its limit, as if its range were full
MAX_SCAN_ROWS = 100_000
WAIT_BUCKETS = tuple(1e-5 * 2**power for power in range(20))

_SCANS = (TIKV.KvScan, TIKV.RawScan)
_READS = (*_SCANS, TIKV.KvGet, TIKV.KvBatchGet, TIKV.KvScanLock, TIKV.RawGet, TIKV.RawBatchGet, TIKV.RawBatchScan)
_WRITES: Mapping[Method[Any, Any], str] = {  # method -> its command's label in metrics
    TIKV.KvPrewrite: "prewrite",
    TIKV.KvCommit: "commit",
    TIKV.KvBatchRollback: "rollback",
    TIKV.KvPessimisticLock: "acquire_pessimistic_lock",
    TIKV.RawPut: "raw_put",
    TIKV.RawBatchPut: "raw_batch_put",
    TIKV.RawDelete: "raw_delete",
}
_NEVER_REFUSED = (TIKV.KvCommit, TIKV.KvBatchRollback)  # they release locks


class WorkQueue:
    """A first-come, first-served queue with several workers. It computes when each task runs, and has no clock."""

    def __init__(self) -> None:
        self._free_at = [0.0]  # by worker
        self._ends: list[tuple[float, int]] = []  # a heap of the unfinished tasks' ends and sizes
        self._bytes = 0
        self._accepted_s = 0.0

    def resize(self, workers: int) -> None:
        """The work that a removed worker has accepted still finishes on time."""
        self._free_at = (sorted(self._free_at, reverse=True) + [0.0] * workers)[:workers]

    def add(self, now: float, cost_s: float, size: int = 0) -> float:
        """Accept a task, and return when it starts."""
        worker = self._free_at.index(min(self._free_at))
        start = max(now, self._free_at[worker])
        self._free_at[worker] = start + cost_s
        heappush(self._ends, (start + cost_s, size))
        self._bytes += size
        self._accepted_s += cost_s
        return start

    def pending(self, now: float) -> tuple[int, int]:
        """Return the number and total size of the tasks that are waiting or running."""
        while self._ends and self._ends[0][0] <= now:
            self._bytes -= heappop(self._ends)[1]
        return len(self._ends), self._bytes

    def worked_s(self, now: float) -> float:
        return self._accepted_s - sum(max(0.0, at - now) for at in self._free_at)


class _Pool:
    def __init__(self, name: str, waits: Histogram) -> None:
        self.queue, self.threads = WorkQueue(), 1
        self._name, self._waits = name.replace("-", "_"), waits
        self._thread_seconds: list[float] = []

    def resize(self, threads: int, cores: int) -> None:
        self.threads = threads
        self.queue.resize(min(threads, cores))

    async def run(self, cost_s: float, size: int = 0) -> None:
        now = environment.monotonic()
        wait_s = self.queue.add(now, cost_s, size) - now
        self._waits.observe(wait_s)
        await asyncio.sleep(wait_s + cost_s)

    def read_thread_seconds(self) -> dict[str, float]:
        """Divide the work since the last call evenly among the current threads."""
        seconds = self._thread_seconds
        seconds += [0.0] * (self.threads - len(seconds))
        share = max(0.0, self.queue.worked_s(environment.monotonic()) - sum(seconds)) / self.threads
        seconds[: self.threads] = (one + share for one in seconds[: self.threads])
        return {f"{self._name}_{number}": one for number, one in enumerate(seconds[: self.threads])}


class NominalPools:
    def __init__(self, metrics: Registry) -> None:
        waits = metrics.histogram(
            "tikv_yatp_pool_schedule_wait_duration",
            "Seconds that a task waited for a thread.",
            ("name", "priority"),
            WAIT_BUCKETS,
        )
        self._reads = _Pool(READ_POOL, waits.labels(READ_POOL, "medium"))
        self._writes = _Pool(SCHEDULER_POOL, waits.labels(SCHEDULER_POOL, "medium"))
        self._refused = metrics.counter("tikv_scheduler_too_busy_total", "Commands refused as too busy.", ("type",))
        self._cost_s, self._max_reads, self._max_write_bytes = 0.0, 0, 0
        self._register_gauges(metrics)

    def _register_gauges(self, metrics: Registry) -> None:
        reads, writes, now = self._reads, self._writes, environment.monotonic
        metrics.gauge(
            "tikv_unified_read_pool_running_tasks", "Reads that are waiting or running.", ("name", "priority")
        ).labels(READ_POOL, "medium").read_from(lambda: reads.queue.pending(now())[0])
        metrics.gauge("tikv_unified_read_pool_thread_count", "Threads of the read pool.", ("name",)).labels(
            READ_POOL
        ).read_from(lambda: reads.threads)
        metrics.gauge("tikv_futurepool_pending_task_total", "Tasks that are waiting or running.", ("name",)).labels(
            SCHEDULER_POOL
        ).read_from(lambda: writes.queue.pending(now())[0])

    def configure(self, keys: Mapping[str, Any]) -> None:
        threads, writers = (min(keys[name], most) for name, most in thread_limits(keys[CPU_CORES]).items())
        self._reads.resize(threads, keys[CPU_CORES])
        self._writes.resize(writers, keys[CPU_CORES])
        self._cost_s = keys[REQUEST_COST]
        self._max_reads = threads * keys["readpool.unified.max-tasks-per-worker"]
        self._max_write_bytes = keys["storage.scheduler-pending-write-threshold"]

    def read_thread_seconds(self) -> dict[str, float]:
        return self._reads.read_thread_seconds() | self._writes.read_thread_seconds()

    def wrap(self, method: Method[Any, Any], handler: Handler) -> Handler:
        """Return a handler that first waits for the method's pool, if it has one."""

        async def read(request: Any) -> Any:
            if self._reads.queue.pending(environment.monotonic())[0] >= self._max_reads:
                return _busy_response(method)
            rows = min(request.limit, MAX_SCAN_ROWS) if method in _SCANS else 0
            await self._reads.run(self._cost_s * (1 + rows // ROWS_PER_COST))
            return await handler(request)

        async def write(request: Any) -> Any:
            is_full = self._writes.queue.pending(environment.monotonic())[1] >= self._max_write_bytes
            if is_full and method not in _NEVER_REFUSED:
                self._refused.labels(_WRITES[method]).inc()
                return _busy_response(method)
            await self._writes.run(self._cost_s, request.ByteSize())
            return await handler(request)

        return read if method in _READS else write if method in _WRITES else handler


def _busy_response(method: Method[Any, Any]) -> Any:
    response = method.response()
    response.region_error.server_is_busy.reason = BUSY_REASON
    return response
