"""A private temporary directory that does not outlive its process for long, even if that is killed.

The process holds a lock on the directory itself, so no lock file remains. Whoever creates the next directory removes
those that nobody holds.
"""

from __future__ import annotations

import os
import shutil
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from drillyard.system import locks, memory_files

PREFIX = "drillyard-scratch-"
_DIRECTORY_ONLY = os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW


@contextmanager
def create_scratch_directory() -> Iterator[Path]:
    """Yield a new directory, in memory if there is room, and remove it afterwards."""
    remove_abandoned_directories()
    parent = memory_files.SHARED_MEMORY if memory_files.has_room() else None
    directory = Path(tempfile.mkdtemp(prefix=PREFIX, dir=parent)).resolve()
    handle = os.open(directory, _DIRECTORY_ONLY)
    try:
        locks.try_lock(handle, locks.LOCK_TIMEOUT_S)
        yield directory
    finally:
        shutil.rmtree(directory, ignore_errors=True)
        os.close(handle)


def remove_abandoned_directories() -> None:
    for parent in (memory_files.SHARED_MEMORY, Path(tempfile.gettempdir())):
        for directory in parent.glob(f"{PREFIX}*"):
            with suppress(OSError):  # it is another user's, or has just been removed
                _remove_if_abandoned(directory)


def _remove_if_abandoned(directory: Path) -> None:
    handle = os.open(directory, _DIRECTORY_ONLY)
    try:
        # An empty directory may be so new that its process has not locked it yet.
        if os.fstat(handle).st_uid == os.geteuid() and any(directory.iterdir()) and locks.try_lock(handle):
            shutil.rmtree(directory, ignore_errors=True)
    finally:
        os.close(handle)
