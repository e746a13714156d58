"""Ends a process that we started, together with the processes that it started."""

from __future__ import annotations

import contextlib
import signal
import time

import psutil

from drillyard.system.processes import identity, signal_if_same

GRACE_S = 10.0
POLL_S = 0.05


def end_process_tree(pid: int, known: str, number: int) -> None:
    """Send a signal to a process and its descendants, and kill those that still run after `GRACE_S`.

    `known` is the process's `identity`. This blocks until all of them have exited or were killed, and reaps none.
    """
    tree = _with_descendants({pid: known})
    _signal_all(tree, number)
    deadline = time.monotonic() + GRACE_S
    while (tree := _with_descendants(tree)) and time.monotonic() < deadline:
        time.sleep(POLL_S)
    _signal_all(tree, signal.SIGKILL)


def _with_descendants(processes: dict[int, str]) -> dict[int, str]:
    """Return the identities, by PID, of the given processes that are still running and of their descendants."""
    found: dict[int, str] = {}
    for pid, known in processes.items():
        if pid not in found and identity(pid) == known:
            found[pid] = known
            with contextlib.suppress(psutil.Error):
                children = psutil.Process(pid).children(recursive=True)
                found |= {child.pid: token for child in children if (token := identity(child.pid))}
    return found


def _signal_all(processes: dict[int, str], number: int) -> None:
    for pid, known in processes.items():
        with contextlib.suppress(PermissionError):  # for example, a process started through sudo
            signal_if_same(pid, known, number)
