"""Delay writes to a file until a block ends, without losing them if this process is killed.

A helper process keeps the lines in memory. It writes them when it is told to, or when its pipe closes because this
process has exited. Signal handlers would not do: a library cannot always install them, and none catches SIGKILL.
"""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import TextIO, cast

from drillyard.errors import RuntimeRefusal

# An empty line also ends the input, because a forked child of this process may keep the pipe open.
_HELPER = """
import itertools, os, signal, sys
for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
    signal.signal(number, signal.SIG_IGN)
left = memoryview(b"".join(itertools.takewhile(bytes.strip, sys.stdin.buffer)))
try:
    while left:
        left = left[os.write(1, left):]
except OSError as error:
    sys.exit(error.errno)
"""


@contextmanager
def delay_writes(file: TextIO, lock: int) -> Iterator[TextIO]:
    """Yield a stream whose lines reach `file` only when the block or this process ends. No line may be blank.

    The lock with the descriptor `lock` stays held until the lines are written. Raises OSError if they cannot be
    written, and RuntimeRefusal if the helper process was killed.
    """
    helper = subprocess.Popen(
        (sys.executable, "-I", "-S", "-c", _HELPER),
        stdin=subprocess.PIPE,
        stdout=file,
        stderr=subprocess.DEVNULL,
        pass_fds=(lock,),
        encoding="utf-8",
        start_new_session=True,  # out of reach of signals to our process group
    )
    pipe = cast(TextIO, helper.stdin)
    try:
        yield pipe
    finally:
        with suppress(BrokenPipeError), pipe:
            pipe.write("\n")
        if (code := helper.wait()) > 0:
            raise OSError(code, os.strerror(code), file.name)
        if code < 0:
            problem = f"the process that held the contents of {file.name} was killed by signal {-code}"
            raise RuntimeRefusal(problem, "try again, and leave Drillyard's helper processes running")
