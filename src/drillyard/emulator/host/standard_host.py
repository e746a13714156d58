"""The machine that emulated members report in place of the real one, so that a trial looks the same everywhere.

It applies on virtual time, and in processes that were started with `STANDARD_HOST_VARIABLE`.
"""

from __future__ import annotations

import os
import sys
from pathlib import Path

from drillyard.system import environment
from drillyard.wire.controls import STANDARD_HOST_VARIABLE

NAME = "localhost"
CPUS = 1
MEMORY_BYTES = 8 << 30
DISK_BYTES = 100 << 30  # each member has a disk of its own
OPEN_FILES = 1_000_000
PROGRAM_DIRECTORY = "/usr/bin"


def is_active() -> bool:
    return environment.current().is_virtual or STANDARD_HOST_VARIABLE in os.environ


def program_directory() -> str:
    """Return the directory that a member reports as its deploy path."""
    return PROGRAM_DIRECTORY if is_active() else str(Path(sys.argv[0]).resolve().parent)
