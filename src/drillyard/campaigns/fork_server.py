"""A fork server that starts trial subprocesses, so that each trial does not have to import Drillyard again.

The client is in process.py. The server's stdin is a socket, and the server exits when that socket closes. Each
request carries two file descriptors: a connection to the trial, and a file for the trial's stderr. The server
acknowledges the request with one byte and forks a supervisor. The supervisor forks the trial, waits for it, and
writes the trial's exit code to the connection. The first line on the connection names the module whose `main` runs.
"""

from __future__ import annotations

import gc
import os
import signal
import socket
import sys
from contextlib import suppress
from importlib import import_module
from typing import NoReturn

CHILD = "drillyard.campaigns.child"
# Modules that are imported on first use to keep other commands fast, but that almost every trial needs.
LAZY_MODULES = (
    "clients.old_locks",
    *(f"drills.rulesets.{name}.{part}" for name in ("episode", "format_1") for part in ("grading", "tapes", "trials")),
    "emulator.pd.services.cluster",
    "emulator.pd.services.etcd",
    "emulator.pd.services.etcd_gateway",
    "emulator.pd.services.gc",
    "emulator.pd.services.global_config",
    "emulator.pd.services.regions",
    "emulator.pd.services.resource_groups",
    "faults.guard",
    "load.bank_load",
    "load.task",
    "load.ycsb_load",
)


def preload_modules() -> None:
    from drillyard.runtimes.registry import VIRTUAL

    gc.disable()
    import_module(CHILD)
    VIRTUAL.module("world")
    for name in LAZY_MODULES:
        import_module(f"drillyard.{name}")
    gc.freeze()
    gc.enable()


def _supervise(connection: int, errors: int) -> NoReturn:
    try:
        os.setsid()
        signal.signal(signal.SIGCHLD, signal.SIG_DFL)
        for target, source in enumerate((connection, connection, errors)):
            os.dup2(source, target)
        os.close(connection)
        os.close(errors)
        if not (pid := os.fork()):
            module = sys.stdin.buffer.readline().decode().strip()
            os._exit(import_module(module).main() if module else 0)
        code = os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])
        os.write(1, b'\n{"exit": %d}\n' % code)  # the leading newline terminates any partial line
    finally:
        os._exit(1)


def _receive_descriptors(requests: socket.socket) -> list[int]:
    """Receive the file descriptors for the next trial. Return an empty list if the client has exited."""
    try:
        if handles := socket.recv_fds(requests, 1, 2)[1]:
            requests.sendall(b".")
    except ConnectionError:
        return []
    return handles


def main() -> None:
    if sys.platform == "linux":  # do not preload on macOS, where some libraries are not fork-safe
        preload_modules()
    signal.signal(signal.SIGCHLD, signal.SIG_IGN)
    requests = socket.socket(fileno=0)
    while handles := _receive_descriptors(requests):
        with suppress(OSError):  # if the fork fails, the client sees its connection close
            if not os.fork():
                _supervise(*handles)
        for handle in handles:
            os.close(handle)


if __name__ == "__main__":
    main()
