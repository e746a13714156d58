"""How busy a store's thread pools are."""

from __future__ import annotations

from dataclasses import dataclass

from drillyard.health.findings import metrics
from drillyard.health.findings.survey import SurveyedMember

READ_POOL = "read pool"
READ_THREADS, SCHEDULER_THREADS = "readpool.unified.max-thread-count", "storage.scheduler-worker-pool-size"


@dataclass(frozen=True, slots=True)
class ThreadPool:
    """TiKV starts a thread per core for a pool with a `size_setting`, but lets only that many of them work."""

    name: str
    thread_pattern: str  # matches the start of a thread's name
    size_setting: str = ""


THREAD_POOLS = (
    ThreadPool(READ_POOL, "unified_read_po", READ_THREADS),
    ThreadPool("scheduler pool", "sched_worker_pool_", SCHEDULER_THREADS),
    ThreadPool("scheduler pool for resource groups", "sched_worker_priority_", SCHEDULER_THREADS),
    ThreadPool("raftstore pool", "raftstore_"),
    ThreadPool("apply pool", r"apply_\d"),
    ThreadPool("Raft log writer pool", "store_writer_"),
    ThreadPool("gRPC pool", "grpc_server_"),
)


def _default_size(setting: str, threads: int) -> int:
    defaults = {READ_THREADS: max(4, threads * 8 // 10), SCHEDULER_THREADS: 8 if threads >= 16 else 4}
    return min(threads, defaults.get(setting, threads))


def measure_pool_usage(store: SurveyedMember, pool: ThreadPool) -> float:
    """Return the pool's CPU usage as a fraction of what its size allows, or 0 if the store was read only once."""
    if not (rates := store.metrics.rates(metrics.THREAD_CPU, f'name="{pool.thread_pattern}')):
        return 0.0
    return sum(rates) / int(store.settings.get(pool.size_setting) or _default_size(pool.size_setting, len(rates)))
