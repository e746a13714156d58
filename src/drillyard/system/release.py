"""Which code a long-lived process runs. An upgrade changes the files while keepers, members and guards go on.

Rules: a release is a checksum of source files, because the version number does not change with each `git pull`, and a
number that is raised by hand can be forgotten. It is read from the disk each time. The keeper imports this module.
"""

from __future__ import annotations

import os
import sys
import zlib
from pathlib import Path

VARIABLE = "DRILLYARD_KEEPER_RELEASE"  # set by a keeper for its members
FIRST_KEEPER = "drillyard.runtimes.keeper"  # its module in the first releases
ROOT = Path(__file__).parents[1]


def of_members() -> str:
    """Of emulated members and their keeper."""
    return _checksum("emulator", "wire", "inputs", "runtimes", "system")


def of_guard() -> str:
    return _checksum("")


def _checksum(*folders: str) -> str:
    checksum = 0
    for folder in folders:
        for parent, children, files in os.walk(ROOT / folder):
            children[:] = sorted(set(children) - {"__pycache__"})
            for name in sorted(files):
                if name.endswith(".py") and not name.startswith("."):
                    checksum = zlib.crc32(Path(parent, name).read_bytes(), checksum)
    return f"{checksum:08x}"


def exit_under_other_keeper() -> None:
    """For an emulated member. Commands refuse such a start, but a program of the old release may still request it."""
    started = os.environ.get(VARIABLE)
    if started != of_members() if started else _is_child_of_keeper():
        sys.exit("another release of drillyard started this cluster; restart all of it with `down`, then `up`")


def _is_child_of_keeper() -> bool:
    """The first keepers did not set the variable."""
    import psutil

    try:
        return FIRST_KEEPER in psutil.Process(os.getppid()).cmdline()
    except psutil.Error:
        return False
