"""Exports per-thread CPU time under TiKV's metric name, reading it from /proc at scrape time.

The event loop does the work of all of TiKV's thread pools, and is reported as the raftstore thread. RocksDB's threads
keep their own names. If requests have a nominal cost, the threads of the nominal pools are reported instead.
"""

from __future__ import annotations

import contextlib
import os
from collections.abc import Iterator
from pathlib import Path

from drillyard.emulator.host.metrics import Registry
from drillyard.emulator.tikv.nominal_pools import NominalPools
from drillyard.system import environment

EVENT_LOOP = "raftstore_0"
OTHER_THREAD = "store_writer_0"  # the thread that syncs, and helpers, which all have the name of the interpreter
FIRST_THREAD_OFFSETS = 140, 40  # the IDs of the read pool's and the scheduler's threads, relative to the process ID
TICKS_PER_SECOND = os.sysconf("SC_CLK_TCK")


class ThreadMetrics:
    def __init__(self, metrics: Registry, pools: NominalPools | None = None) -> None:
        self._spent = metrics.counter("tikv_thread_cpu_seconds_total", "CPU time of each thread.", ("name", "tid"))
        self._pools = pools
        if pools or not environment.current().is_virtual:
            metrics.before_render(self._update)

    def _update(self) -> None:
        self._spent.clear()
        for number, name, seconds in _read_nominal_times(self._pools) if self._pools else _read_thread_cpu_times():
            self._spent.labels(name, number).value = seconds


def _read_nominal_times(pools: NominalPools) -> Iterator[tuple[int, str, float]]:
    pid = environment.current().pid()
    for name, seconds in pools.read_thread_seconds().items():
        yield pid + FIRST_THREAD_OFFSETS[name.startswith("sched")] + int(name.rpartition("_")[2]), name, seconds


def _read_thread_cpu_times() -> Iterator[tuple[int, str, float]]:
    with contextlib.suppress(OSError):  # /proc exists only on Linux
        for task in Path("/proc/self/task").iterdir():
            with contextlib.suppress(OSError):  # the thread may have exited
                name, _, rest = (task / "stat").read_text().partition("(")[2].rpartition(")")
                user, system = rest.split()[11:13]
                number = int(task.name)
                name = EVENT_LOOP if number == os.getpid() else name if name.startswith("rocksdb") else OTHER_THREAD
                yield number, name, (int(user) + int(system)) / TICKS_PER_SECOND
