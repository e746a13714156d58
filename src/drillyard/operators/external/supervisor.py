"""Runs a command and kills its process group when the command exits or stdin is closed.

Usage: supervisor.py FOLDER COMMAND...

The caller holds the other end of stdin, so the group is cleaned up even if the caller is killed. FOLDER is deleted on
exit. The command's output is copied to stderr, up to a size limit, and one line on stdout reports its exit status.

This file may import only the standard library, because a copy of it also runs in the sandbox container.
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
HEAD_BYTES, TAIL_BYTES = 8 << 20, 64 << 10  # how much to keep from the start and the end of the output


def _write(descriptor: int, data: bytes) -> None:
    with suppress(OSError):  # the disk is full, or the caller has exited
        while data:
            data = data[os.write(descriptor, data) :]


class _TruncatedOutput:
    """Copies the command's output to stderr, dropping the middle if the output is too long."""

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
            _write(2, f"\n[output truncated: {left_out} B omitted]\n".encode())
        _write(2, self._tail)


def _start_thread(work: Callable[[], object], is_over: threading.Event | None = None) -> threading.Thread:
    def run() -> None:
        work()
        if is_over is not None:
            is_over.set()

    thread = threading.Thread(target=run, daemon=True)
    thread.start()
    return thread


def _run(command: list[str]) -> str:
    """Run the command and return a description of its failure, or "" for exit code 0."""
    is_over, output = threading.Event(), _TruncatedOutput()
    for number in (signal.SIGTERM, signal.SIGINT, signal.SIGHUP):
        signal.signal(number, lambda *_: None)  # not SIG_IGN, which the command would inherit
    source, sink = os.pipe()
    try:
        child = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=sink, stderr=sink)
    except OSError as error:
        return f"could not be started: {error.strerror}"
    os.close(sink)
    copying, waiting = _start_thread(lambda: output.copy(source)), _start_thread(child.wait, is_over)
    _start_thread(lambda: os.read(0, 1), is_over)
    is_over.wait()
    os.killpg(0, signal.SIGTERM)
    until = time.monotonic() + GRACE_S
    for thread in (waiting, copying):  # the pipe reaches EOF only after the command's children have exited too
        thread.join(max(0.0, until - time.monotonic()))
    output.finish()
    code = child.returncode
    return "" if not code else f"exit code {code}" if code > 0 else f"killed by signal {-code}"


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
