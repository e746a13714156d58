"""Spawn members so that they cannot outlive their keeper. Imports are minimal because the keeper loads this module."""

from __future__ import annotations

import contextlib
import os
import signal
from typing import TYPE_CHECKING

from drillyard.system.processes import IS_LINUX, identity, signal_if_same

if TYPE_CHECKING:
    from collections.abc import Callable

RELAY_MODULE = "drillyard.emulator.relayed"  # the module that starts a real server behind a relay
SECRET_FILE = "controls.secret"  # noqa: S105 - the file that holds the control endpoints' secret
PR_SET_PDEATHSIG = 1
WATCHDOG_MAX_FD = 256  # upper bound on the keeper's file descriptor numbers when it forks the watchdog
NOT_STARTED = 127  # exit code for an executable that cannot be run, as in a shell


def write_restart_marker(out_path: str) -> None:
    """Append a restart marker to the member's output file, which has no timestamps to show where a restart began."""
    try:
        if os.stat(out_path).st_size:  # noqa: PTH116 - avoids importing pathlib
            with open(out_path, "a") as out:  # noqa: PTH123
                out.write("[drillyard: started again]\n")
    except OSError:  # the file does not exist yet, or the disk is full
        return


def spawn(argv: list[str], out_path: str, *, dies_with_us: bool) -> int:
    """Start a member and return its PID.

    Call this from the main thread, because Linux sends the parent-death signal when the calling *thread* exits.
    Stdout and stderr go to `out_path`. If exec fails, the child writes the error there and exits with NOT_STARTED.
    """
    prctl = _load_prctl() if dies_with_us and IS_LINUX else None
    parent = os.getpid()
    # Block signals until the child has restored the default handlers. Otherwise a signal between fork and exec would
    # run the parent's handler in the child, and wake the parent through their shared wakeup socket.
    held = signal.pthread_sigmask(signal.SIG_BLOCK, signal.valid_signals())
    pid = -1
    try:
        pid = os.fork()
    finally:
        if pid:
            signal.pthread_sigmask(signal.SIG_SETMASK, held)
    if pid:
        return pid
    try:
        signal.set_wakeup_fd(-1)
        for number in (signal.SIGTERM, signal.SIGINT, signal.SIGHUP, signal.SIGCHLD, signal.SIGPIPE):
            signal.signal(number, signal.SIG_DFL)
        signal.pthread_sigmask(signal.SIG_SETMASK, ())
        os.dup2(os.open(os.devnull, os.O_RDONLY), 0)
        os.dup2(os.open(out_path, os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o600), 1)
        os.dup2(1, 2)
        if prctl is not None:
            prctl(PR_SET_PDEATHSIG, signal.SIGKILL, 0, 0, 0)
            if os.getppid() != parent:  # the parent died before prctl took effect
                os._exit(NOT_STARTED)
        os.execv(argv[0], argv)  # noqa: S606 - intentionally runs without a shell
    except BaseException as error:
        with contextlib.suppress(OSError):
            os.write(2, f"cannot run {argv[0]}: {error}\n".encode())
    finally:
        os._exit(NOT_STARTED)


def _load_prctl() -> Callable[..., int]:
    import ctypes

    return ctypes.CDLL(None, use_errno=True).prctl


class KeeperWatchdog:
    """A watchdog process that kills the members when the keeper dies, for systems without PR_SET_PDEATHSIG.

    The watchdog detects the keeper's exit as EOF on a pipe. It keeps the descriptor `lock` open, so that no new
    keeper can start until the old members have been killed.
    """

    def __init__(self, lock: int) -> None:
        reader, self._writer = os.pipe()
        self.pid = os.fork()
        if self.pid == 0:
            for number in range(3, WATCHDOG_MAX_FD):
                if number not in (reader, lock):
                    with contextlib.suppress(OSError):
                        os.close(number)
            _run_watchdog(reader)
        os.close(reader)

    def watch(self, pid: int) -> None:
        os.write(self._writer, f"+ {pid} {identity(pid)}\n".encode())

    def forget(self, pid: int) -> None:
        os.write(self._writer, f"- {pid} -\n".encode())


def _run_watchdog(reader: int) -> None:
    for number in (signal.SIGTERM, signal.SIGINT, signal.SIGHUP):
        signal.signal(number, signal.SIG_IGN)
    watched: dict[int, str] = {}
    try:
        with os.fdopen(reader) as lines:
            for line in lines:
                sign, pid, known = line.split()
                watched.pop(int(pid), None)
                if sign == "+":
                    watched[int(pid)] = known
        for member, known in watched.items():
            signal_if_same(member, known, signal.SIGKILL)
    finally:
        os._exit(0)
