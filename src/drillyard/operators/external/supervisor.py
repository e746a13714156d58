"""Runs one command, and ends its process group when the command exits or this program's standard input is closed.

The caller holds the other end of that pipe, so the group ends with the caller, however that ends. Arguments: a folder
that is removed at the end, then the command. The command's output goes to stderr, up to a limit; one line on stdout
says how the command ended. Standard library only: a copy of this file also runs in a container.
"""

from __future__ import annotations

import os
import shutil
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Callable
from contextlib import suppress

GRACE_S = 3.0
HEAD_BYTES, TAIL_BYTES = 8 << 20, 64 << 10  # of the output


def _write(descriptor: int, data: bytes) -> None:
    with suppress(OSError):  # a full disk, or a caller that is gone
        while data:
            data = data[os.write(descriptor, data) :]


class _Output:
    """Keeps the beginning and the end."""

    def __init__(self) -> None:
        self._size = 0
        self._tail = b""

    def copy(self, source: int) -> None:
        while data := os.read(source, TAIL_BYTES):
            room = max(0, HEAD_BYTES - self._size)
            _write(2, data[:room])
            self._tail = (self._tail + data[room:])[-TAIL_BYTES:]
            self._size += len(data)

    def finish(self) -> None:
        if (left_out := self._size - HEAD_BYTES - len(self._tail)) > 0:
            _write(2, f"\n[{left_out} bytes are left out]\n".encode())
        _write(2, self._tail)


def _begin(work: Callable[[], object], is_over: threading.Event | None = None) -> threading.Thread:
    def run() -> None:
        work()
        if is_over is not None:
            is_over.set()

    thread = threading.Thread(target=run, daemon=True)
    thread.start()
    return thread


def _run(command: list[str]) -> str:
    """How the command ended; empty for exit code 0."""
    is_over, output = threading.Event(), _Output()
    for number in (signal.SIGTERM, signal.SIGINT, signal.SIGHUP):
        signal.signal(number, lambda *_: None)  # not SIG_IGN, which the command would inherit
    source, sink = os.pipe()
    try:
        child = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=sink, stderr=sink)
    except OSError as error:
        return f"it cannot be started: {error.strerror}"
    os.close(sink)
    copying, waiting = _begin(lambda: output.copy(source)), _begin(child.wait, is_over)
    _begin(lambda: os.read(0, 1), is_over)
    is_over.wait()
    os.killpg(0, signal.SIGTERM)
    until = time.monotonic() + GRACE_S
    for thread in (waiting, copying):  # the output ends when the command's children have ended, too
        thread.join(max(0.0, until - time.monotonic()))
    output.finish()
    code = child.returncode
    return "" if not code else f"exit code {code}" if code > 0 else f"ended by signal {-code}"


def main(folder: str, *command: str) -> None:
    if os.getpgrp() != os.getpid():
        os.setsid()
    try:
        _write(1, f"{_run(list(command))}\n".encode())
        shutil.rmtree(folder, ignore_errors=True)
    finally:
        os.killpg(0, signal.SIGKILL)


if __name__ == "__main__":
    main(*sys.argv[1:])
