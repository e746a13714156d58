"""Tie a cluster's lifetime to the process that created it.

The owning process holds the cluster's `owner.lock` and the write end of a pipe that the keeper reads. The kernel
releases both when the owning process exits for any reason. The keeper then stops the members. The next scan for
orphaned clusters finds the lock free and deletes the remaining files.

`owner.lock` is created while the home directory's planning lock is held, so other processes never see the new file
unlocked. When a cluster is removed, `owner.lock` is deleted last. A child process that is forked without exec
inherits the lock and the pipe, so the cluster stays alive until that child also exits.
"""

from __future__ import annotations

import contextlib
import os
from pathlib import Path

from drillyard.errors import Busy
from drillyard.system import locks

FILE = "owner.lock"


class Ownership:
    """This process's ownership of a cluster, held until `release` is called."""

    def __init__(self, directory: Path) -> None:
        directory.mkdir(mode=0o700, parents=True, exist_ok=True)
        self.directory = directory
        try:
            self._lock = os.open(directory / FILE, os.O_RDWR | os.O_CREAT, 0o600)
        except FileNotFoundError:
            raise Busy(f"cluster {directory.name!r} was just removed by another command", "try again") from None
        if not (locks.try_lock(self._lock) and self.is_valid):
            os.close(self._lock)
            raise Busy(f"cluster {directory.name!r} belongs to another program", "use another name")
        self.lifeline, self._writer = os.pipe()  # the read end is passed to the keeper

    @property
    def is_valid(self) -> bool:
        """True until the cluster is removed. After that, another program may reuse the cluster's name."""
        return locks.is_same_file(self._lock, self.directory / FILE)

    def release(self) -> None:
        """Give up ownership without deleting the cluster."""
        _remove_lock(self.directory, self._lock)
        for handle in (self._lock, self.lifeline, self._writer):
            os.close(handle)


class OrphanedCluster:
    """A cluster whose owning process has exited.

    This object holds `owner.lock` until it is closed, so that no other process cleans up the cluster at the same
    time.
    """

    def __init__(self, directory: Path, lock: int) -> None:
        self.name = directory.name
        self._directory = directory
        self._lock = lock

    def close(self) -> None:
        os.close(self._lock)

    def clear_owner(self) -> None:
        """Delete the owner lock file, for a cluster that was never created, has been removed, or is being reused."""
        _remove_lock(self._directory, self._lock)


def find_orphan(directory: Path) -> OrphanedCluster | None:
    """Return an `OrphanedCluster` if the process that owned the cluster has exited, otherwise None."""
    try:
        lock = os.open(directory / FILE, os.O_RDWR)
    except FileNotFoundError:
        return None
    # The owner may have just released the cluster and deleted the file.
    if not (locks.try_lock(lock) and locks.is_same_file(lock, directory / FILE)):
        os.close(lock)
        return None
    return OrphanedCluster(directory, lock)


def _remove_lock(directory: Path, lock: int) -> None:
    if locks.is_same_file(lock, directory / FILE):
        (directory / FILE).unlink(missing_ok=True)
        with contextlib.suppress(OSError):  # the directory is not empty, or is already gone
            directory.rmdir()
