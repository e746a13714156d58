"""Where trials run: on this machine, or on the workers of a Dask scheduler. Each has a process of its own in both."""

from __future__ import annotations

import math
import os
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import Executor, ThreadPoolExecutor
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from drillyard.campaigns.process import attempt_while
from drillyard.campaigns.records import TrialJob

QUOTA = Path("/sys/fs/cgroup/cpu.max")


@dataclass(frozen=True, slots=True)
class Pool:
    """`jobs` calls of `attempt` are given to the executor at a time."""

    executor: Executor
    attempt: Callable[[TrialJob], dict[str, str]]
    jobs: int


def cores() -> int:
    """Those that this process may use; a container can have a quota."""
    usable = len(os.sched_getaffinity(0)) if hasattr(os, "sched_getaffinity") else os.cpu_count() or 1
    with suppress(OSError, ValueError):  # no such file, or "max"
        quota, period = map(int, QUOTA.read_text(encoding="utf-8").split())
        return min(usable, math.ceil(quota / period))
    return usable


@contextmanager
def local(jobs: int) -> Iterator[Pool]:
    """The end of the block cancels the trials that run, and waits until their clusters are down."""
    is_over = threading.Event()
    with ThreadPoolExecutor(jobs) as executor:
        try:
            yield Pool(executor, partial(attempt_while, is_wanted=lambda: not is_over.is_set()), jobs)
        finally:
            is_over.set()
