"""Access to the time, random numbers, the process ID, fsync and the open file limit.

An event loop that runs on virtual time replaces the real environment through its `environment` attribute. Any code
that may run on such a loop, including servers, must get the time and random numbers from this module.
"""

from __future__ import annotations

import contextlib
import os
import resource
import time
from asyncio.events import _get_running_loop
from random import Random, SystemRandom
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from pathlib import Path
    from sqlite3 import Connection

# Fallback limits to try. macOS reports an infinite hard limit, but may reject values above kern.maxfilesperproc or
# above 10,240.
_FILE_LIMITS = (1 << 20, 245_760, 122_880, 61_440, 24_576, 10_240, 4096, 1024)


class HiddenFiles:
    """The files that a simulation keeps in memory, because they would reveal its faults to a trial's operator."""

    def __init__(self) -> None:
        self.markers: set[Path] = set()
        self.databases: dict[Path, Connection] = {}

    def close(self) -> None:
        for database in self.databases.values():
            database.close()


class SystemEnvironment:
    """The real operating system environment of this process."""

    is_virtual = False  # True on virtual time, which has no other processes or threads and hides host resources
    hidden_files: HiddenFiles | None = None  # set in a simulation, whose processes all share it
    random: Random = SystemRandom()

    def now(self) -> float:
        """Seconds since the epoch."""
        return time.time()

    def now_ns(self) -> int:
        return time.time_ns()

    def monotonic(self) -> float:
        return time.monotonic()

    def since_boot(self) -> float:
        """Return the seconds since boot, including time spent suspended."""
        return time.clock_gettime(getattr(time, "CLOCK_BOOTTIME", time.CLOCK_MONOTONIC))

    def local_time(self, at: float) -> time.struct_time:
        return time.localtime(at)

    def pid(self) -> int:
        return os.getpid()

    def fsync(self, descriptor: int) -> None:
        os.fsync(descriptor)


_REAL = SystemEnvironment()


def current() -> SystemEnvironment:
    return getattr(_get_running_loop(), "environment", _REAL)


def now() -> float:
    return getattr(_get_running_loop(), "environment", _REAL).now()


def now_ns() -> int:
    return current().now_ns()


def monotonic() -> float:
    # `current` is inlined because this runs on every request.
    return getattr(_get_running_loop(), "environment", _REAL).monotonic()


def random() -> Random:
    return current().random


def raise_open_files_limit() -> None:
    """Raise this process's open file limit as far as the system allows. The default on macOS is only 256."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    if soft == hard:
        return
    is_infinite = hard == resource.RLIM_INFINITY
    for wanted in (hard, *(limit for limit in _FILE_LIMITS if soft < limit and (is_infinite or limit < hard))):
        with contextlib.suppress(OSError, ValueError):
            resource.setrlimit(resource.RLIMIT_NOFILE, (wanted, hard))
            return
