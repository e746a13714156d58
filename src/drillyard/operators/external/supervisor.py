"""Runs a command and kills its process group when the command exits or stdin is closed.

Usage: supervisor.py FOLDER COMMAND...

The caller holds the other end of stdin, so the group is cleaned up even if the caller is killed. FOLDER is deleted on
exit. The command's output is copied to stderr, up to a size limit. Three kinds of line are written to stdout:

- every line of the command's output that starts with `{`, whatever the size limit, or LINE_TOO_LONG in its place;
- CAUGHT_UP, once for each byte on stdin, after all that the command had printed by then;
- EXITED, followed by a JSON list of the exit code, a description of the failure, and the end of the command's stderr.

This file may import only the standard library, because a copy of it also runs in the sandbox container.
"""

from __future__ import annotations

import json
import os
import select
import shutil
import signal
import subprocess
import sys
import time
from contextlib import suppress

GRACE_S = 3.0
HEAD_BYTES, TAIL_BYTES = 8 << 20, 64 << 10  # how much to keep from the start and the end of the output
STDERR_TAIL_BYTES = 8 << 10
MAX_LINE_BYTES = 4 << 20  # longer lines are not forwarded
READ_BYTES = 1 << 20  # at least the capacity of a pipe, so that one read empties it
CAUGHT_UP, EXITED = b"caught up\n", b"exited "
LINE_TOO_LONG = b'{"usage": ...\n'  # reads as a usage line that was cut off, which it may have been


def _write(descriptor: int, data: bytes) -> None:
    with suppress(OSError):  # the disk is full, or the caller has exited
        while data:
            data = data[os.write(descriptor, data) :]


class _Output:
    """Copies the command's output to stderr without the middle of a long one, and forwards its JSON lines."""

    def __init__(self, stdout: int, stderr: int) -> None:
        self.partial_lines = {stdout: bytearray(), stderr: bytearray()}  # has an entry for each pipe that is still open
        self.stderr_tail = b""
        self._stderr = stderr
        self._size = 0
        self._tail = b""

    def copy_available(self, wait_s: float = 0.0) -> None:
        for pipe in select.select(list(self.partial_lines), [], [], wait_s)[0]:
            data = os.read(pipe, READ_BYTES)
            room = max(0, HEAD_BYTES - self._size)
            _write(2, data[:room])
            self._tail = (self._tail + data[room:])[-TAIL_BYTES:]
            self._size += len(data)
            if pipe == self._stderr:
                self.stderr_tail = (self.stderr_tail + data)[-STDERR_TAIL_BYTES:]
            self._forward_lines(pipe, data or b"\n")
            if not data:
                del self.partial_lines[pipe]

    def _forward_lines(self, pipe: int, data: bytes) -> None:
        partial, (first, *others) = self.partial_lines[pipe], data.split(b"\n")
        partial += first[: MAX_LINE_BYTES - len(partial)]  # a line that is too long grows no further
        if others:
            lines = [line for line in (bytes(partial), *others[:-1]) if line[:1] == b"{"]
            _write(1, b"".join(line + b"\n" if len(line) < MAX_LINE_BYTES else LINE_TOO_LONG for line in lines))
            partial[:] = others[-1]

    def finish(self) -> None:
        if (left_out := self._size - HEAD_BYTES - len(self._tail)) > 0:
            _write(2, f"\n[output truncated: {left_out} B omitted]\n".encode())
        _write(2, self._tail)


def _catch_signals() -> int:
    """Survive the signals that are sent to the group, and return a pipe that becomes readable on each signal."""
    source, sink = os.pipe()
    os.set_blocking(sink, False)
    signal.set_wakeup_fd(sink, warn_on_full_buffer=False)
    for number in (signal.SIGTERM, signal.SIGINT, signal.SIGHUP, signal.SIGCHLD):
        signal.signal(number, lambda *_: None)  # not SIG_IGN, which the command would inherit
    signal.pthread_sigmask(signal.SIG_UNBLOCK, [signal.SIGCHLD])
    return source


def _follow(child: subprocess.Popen[bytes], output: _Output, signals: int) -> None:
    """Copy the output until the command exits or stdin is closed."""
    while child.poll() is None:
        ready = select.select([0, signals, *output.partial_lines], [], [])[0]
        requests = os.read(0, READ_BYTES) if 0 in ready else None
        output.copy_available()
        if requests == b"":
            return
        _write(1, CAUGHT_UP * len(requests or b""))
        if signals in ready:
            os.read(signals, READ_BYTES)


def _run(command: list[str]) -> tuple[int | None, str, str]:
    signals = _catch_signals()
    try:
        child = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.PIPE)
    except OSError as error:
        return None, f"could not be started: {error.strerror}", ""
    output = _Output(*(pipe.fileno() for pipe in (child.stdout, child.stderr) if pipe))
    _follow(child, output, signals)
    os.killpg(0, signal.SIGTERM)
    until = time.monotonic() + GRACE_S
    # The pipes reach EOF only after the command's children have exited too.
    while (child.poll() is None or output.partial_lines) and time.monotonic() < until:
        output.copy_available(wait_s=0.02)
    output.finish()
    code = child.returncode
    failure = "" if not code else f"exit code {code}" if code > 0 else f"killed by signal {-code}"
    return code, failure, output.stderr_tail.decode(errors="replace")


def main(folder: str, *command: str) -> None:
    if os.getpgrp() != os.getpid():
        os.setsid()
    try:
        _write(1, EXITED + json.dumps(_run(list(command))).encode() + b"\n")
        shutil.rmtree(folder, ignore_errors=True)
    finally:
        os.killpg(0, signal.SIGKILL)


if __name__ == "__main__":
    main(*sys.argv[1:])
