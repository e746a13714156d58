"""Keeps every core of the machine oversubscribed while a test of this folder runs."""

import os
import subprocess
import sys

import pytest

LOOPS_PER_CORE = 2
# The loop exits when its parent does, even if pytest is killed.
BUSY_LOOP = "import os, sys\nwhile os.getppid() == int(sys.argv[1]): sum(range(100_000))"


@pytest.fixture(autouse=True)
def _overloaded_machine():
    """Run the busy loops, each in its own session because Linux may divide CPU time between sessions first."""
    command = [sys.executable, "-c", BUSY_LOOP, str(os.getpid())]
    loops = [subprocess.Popen(command, start_new_session=True) for _ in range(LOOPS_PER_CORE * (os.cpu_count() or 1))]
    try:
        yield
        assert all(loop.poll() is None for loop in loops), "a busy loop exited, so the machine was not overloaded"
    finally:
        for loop in loops:
            loop.kill()
            loop.wait()
