"""Repeatedly stop and resume PID 1 and its descendants. Takes STOP_S RUN_S as arguments and requires CAP_SYS_PTRACE.

Each thread is stopped with ptrace, because PID 1 ignores SIGSTOP from its own namespace and `docker pause` is too
slow. The kernel resumes the threads when this program exits for any reason.

For each line on stdin, the program prints the fraction of time that PID 1 has been stopped. It exits when stdin
closes.
"""

from __future__ import annotations

import contextlib
import ctypes
import os
import select
import sys
import time
from pathlib import Path

DETACH, SEIZE, INTERRUPT = 17, 0x4206, 0x4207
ALL_THREADS = 0x40000000  # __WALL
MIN_MEASURE_S = 0.35


def ptrace(request: int, thread: int, data: int = 0) -> None:
    if LIBC.ptrace(*map(ctypes.c_long, (request, thread, 0, data))):
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))


def server_threads() -> set[int]:
    """Return the thread IDs of PID 1 and its descendants. Health checks and this program are not descendants."""
    parents = {}
    for process in Path("/proc").glob("[0-9]*"):
        with contextlib.suppress(OSError, IndexError):
            parents[int(process.name)] = int((process / "stat").read_bytes().rpartition(b")")[2].split()[1])
    family, threads = [1], set[int]()
    for pid in family:
        family += [child for child, parent in parents.items() if parent == pid]
        with contextlib.suppress(OSError):
            threads |= {int(task.name) for task in Path(f"/proc/{pid}/task").iterdir()}
    return threads


class Stutter:
    def __init__(self) -> None:
        self._traced: set[int] = set()
        self._share = 0.0

    def run(self, stop_s: float, run_s: float) -> None:
        began, stopped_s = time.monotonic(), 0.0
        self._stop_threads()
        print("ready", flush=True)
        while True:
            since = time.monotonic()
            self._wait(stop_s)
            until = time.monotonic()
            if 1 in [thread for thread in tuple(self._traced) if self._release(thread)]:
                stopped_s += until - since
            self._wait(run_s)
            self._stop_threads()
            if (all_s := time.monotonic() - began) > MIN_MEASURE_S:
                self._share = stopped_s / all_s

    def _stop_threads(self) -> None:
        for thread in server_threads() - self._traced:
            try:
                ptrace(SEIZE, thread)
                self._traced.add(thread)
                ptrace(INTERRUPT, thread)
            except OSError:  # the thread is exiting
                if thread == 1:
                    raise

    def _release(self, thread: int) -> bool:
        """Resume a thread and return True if it had stopped.

        A thread blocked on disk I/O is resumed in a later cycle.
        """
        with contextlib.suppress(OSError):  # the thread has exited
            found, status = os.waitpid(thread, os.WNOHANG | ALL_THREADS)
            if not found:
                return False
            is_signal = os.WIFSTOPPED(status) and not status >> 16
            ptrace(DETACH, thread, os.WSTOPSIG(status) if is_signal else 0)
        self._traced.remove(thread)
        return True

    def _wait(self, seconds: float) -> None:
        over = time.monotonic() + seconds
        while select.select([sys.stdin], [], [], max(0, over - time.monotonic()))[0]:
            if not sys.stdin.readline():
                sys.exit()
            print("answer", self._share, flush=True)


if __name__ == "__main__":
    LIBC = ctypes.CDLL(None, use_errno=True)
    try:
        Stutter().run(*map(float, sys.argv[1:]))
    except OSError as refusal:
        sys.exit(f"cannot stop PID 1 with ptrace: {refusal}")
