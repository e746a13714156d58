"""Starts the processes of trials as forks, so that each does not import everything anew. `process` is the other side.

Rules: stdin is a socket, and the server ends with it. Each message has a trial's connection and a file for its errors.
The server acknowledges it with one byte. A fork forks again, waits, and writes the trial's `exit` code to the
connection.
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
YOUNG_OBJECTS = 20_000  # until a collection; a trial makes many that are soon gone, and few cycles


def _load() -> None:
    from drillyard.runtimes.registry import VIRTUAL

    gc.disable()
    import_module(CHILD)
    VIRTUAL.module("world")
    gc.freeze()
    gc.set_threshold(YOUNG_OBJECTS)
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
            os._exit(import_module(CHILD).main())
        code = os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])
        os.write(1, b'\n{"exit": %d}\n' % code)  # after a line that was cut off, too
    finally:
        os._exit(1)


def _receive(requests: socket.socket) -> list[int]:
    """The descriptors of the next trial, or none if the caller has exited."""
    try:
        if handles := socket.recv_fds(requests, 1, 2)[1]:
            requests.sendall(b".")
    except ConnectionError:
        return []
    return handles


def main() -> None:
    if sys.platform == "linux":  # macOS has libraries that cannot be used after a fork
        _load()
    signal.signal(signal.SIGCHLD, signal.SIG_IGN)
    requests = socket.socket(fileno=0)
    while handles := _receive(requests):
        with suppress(OSError):  # without a process, its connection just ends
            if not os.fork():
                _supervise(*handles)
        for handle in handles:
            os.close(handle)


if __name__ == "__main__":
    main()
