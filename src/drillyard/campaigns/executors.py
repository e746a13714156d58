"""Pools that run trials concurrently, each in its own subprocess. See `dask_pool` for the distributed pool."""

from __future__ import annotations

import math
import os
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import Executor, ThreadPoolExecutor
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path

from msgspec import structs

from drillyard.campaigns.process import run_cancellable_attempt
from drillyard.campaigns.records import TrialJob

CPU_QUOTA_FILE = Path("/sys/fs/cgroup/cpu.max")


@dataclass(frozen=True, slots=True)
class TrialPool:
    """A pool for running trials: an executor, a function that runs one attempt, and a limit on attempts in flight."""

    executor: Executor
    attempt: Callable[[TrialJob], dict[str, str]]
    jobs: int


def available_cores() -> int:
    """Return the number of CPU cores available to this process, taking a container's CPU quota into account."""
    usable = len(os.sched_getaffinity(0)) if hasattr(os, "sched_getaffinity") else os.cpu_count() or 1
    with suppress(OSError, ValueError):  # no quota if the file is missing or contains "max"
        quota, period = map(int, CPU_QUOTA_FILE.read_text(encoding="utf-8").split())
        return min(usable, math.ceil(quota / period))
    return usable


@contextmanager
def open_local_pool(jobs: int, home: Path) -> Iterator[TrialPool]:
    """Yield a pool on this machine. Leaving the block cancels running trials and waits for their clusters to stop."""
    is_over = threading.Event()

    def attempt(job: TrialJob) -> dict[str, str]:
        return run_cancellable_attempt(structs.replace(job, home=str(home.absolute())), lambda: not is_over.is_set())

    with ThreadPoolExecutor(jobs) as executor:
        try:
            yield TrialPool(executor, attempt, jobs)
        finally:
            is_over.set()
