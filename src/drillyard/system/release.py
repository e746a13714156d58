"""Detect when Drillyard has been upgraded while keepers, members or fault guards are still running.

A release is identified by a checksum of the source files, read from disk on every call. A version number would not be
reliable, because it does not change with every `git pull` and a manual bump is easy to forget. The keeper imports
this module.
"""

from __future__ import annotations

import os
import sys
import zlib
from pathlib import Path

RELEASE_ENV_VAR = "DRILLYARD_KEEPER_RELEASE"  # the keeper sets this in its members' environment
LEGACY_KEEPER_MODULE = "drillyard.runtimes.keeper"  # the keeper's module in releases without RELEASE_ENV_VAR
ROOT = Path(__file__).parents[1]


def member_checksum() -> str:
    """Return the checksum of the code that emulated members and their keeper run."""
    return _checksum("emulator", "wire", "inputs", "runtimes", "system")


def guard_checksum() -> str:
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


def exit_on_release_mismatch() -> None:
    """Exit if this emulated member was started by a keeper from a different release.

    After an upgrade, the new commands refuse to start a member under the old keeper. A process left over from the old
    release can still ask that keeper to start a member.
    """
    started = os.environ.get(RELEASE_ENV_VAR)
    if started != member_checksum() if started else _is_child_of_legacy_keeper():
        sys.exit("another release of drillyard started this cluster; restart all of it with `down`, then `up`")


def _is_child_of_legacy_keeper() -> bool:
    """True if the parent process is a legacy keeper, which does not set DRILLYARD_KEEPER_RELEASE."""
    import psutil

    try:
        return LEGACY_KEEPER_MODULE in psutil.Process(os.getppid()).cmdline()
    except psutil.Error:
        return False
