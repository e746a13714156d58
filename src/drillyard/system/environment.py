"""What code gets from the operating system: the time, random numbers, its process id, its limit of open files.

Rules: an event loop on virtual time has an `environment` of its own, and code that runs on it gets that one. So
whatever may run there, servers included, reads the time and draws random numbers only from here.
"""

from __future__ import annotations

import contextlib
import os
import resource
import sys
import time
from asyncio.events import _get_running_loop
from pathlib import Path
from random import Random, SystemRandom

# macOS reports an infinite hard limit and can refuse it. It takes values up to kern.maxfilesperproc, or up to 10,240.
_FILE_LIMITS = (1 << 20, 245_760, 122_880, 61_440, 24_576, 10_240, 4096, 1024)


class Environment:
    """Of this process."""

    is_virtual = False  # there are no other processes or threads, and no resources of this machine are shown
    random: Random = SystemRandom()

    def now(self) -> float:
        """Seconds since the epoch."""
        return time.time()

    def now_ns(self) -> int:
        return time.time_ns()

    def monotonic(self) -> float:
        return time.monotonic()

    def since_boot(self) -> float:
        """It goes on while the machine sleeps."""
        return time.clock_gettime(getattr(time, "CLOCK_BOOTTIME", time.CLOCK_MONOTONIC))

    def local_time(self, at: float) -> time.struct_time:
        return time.localtime(at)

    def pid(self) -> int:
        return os.getpid()

    def program_directory(self) -> str:
        return str(Path(sys.argv[0]).resolve().parent)


_REAL = Environment()


def current() -> Environment:
    return getattr(_get_running_loop(), "environment", _REAL)


def now() -> float:
    return current().now()


def now_ns() -> int:
    return current().now_ns()


def monotonic() -> float:
    return getattr(_get_running_loop(), "environment", _REAL).monotonic()  # read for each request


def random() -> Random:
    return current().random


def raise_open_files_limit() -> None:
    """Raise this process's limit as far as the system allows. On macOS it starts at 256."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    if soft == hard:
        return
    is_infinite = hard == resource.RLIM_INFINITY
    for wanted in (hard, *(limit for limit in _FILE_LIMITS if soft < limit and (is_infinite or limit < hard))):
        with contextlib.suppress(OSError, ValueError):
            resource.setrlimit(resource.RLIMIT_NOFILE, (wanted, hard))
            return
