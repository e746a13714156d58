"""Deployments that live no longer than the program that made them.

The owner holds the lock on the deployment's `owner.lock` and the writing end of a pipe that the keeper reads. When the
owner is gone, however it went, the kernel lets go of both: the keeper stops the members at once, and whoever looks for
orphans next finds the lock free and removes what is left.

Rules: the lock, not a pid, says whether the owner lives. It is taken under the home's planning lock, so that nobody
sees the file before it is locked, and the file is the last thing of a deployment that is removed. A child that an owner
forked and that runs no other program holds both on: then the deployment lives as long as the last of them.
"""

from __future__ import annotations

import contextlib
import os
from pathlib import Path

from drillyard.errors import Busy
from drillyard.system import locks

FILE = "owner.lock"


class Ownership:
    """A deployment that is this process's own, until released."""

    def __init__(self, directory: Path) -> None:
        directory.mkdir(mode=0o700, parents=True, exist_ok=True)
        self.directory = directory
        try:
            self._lock = os.open(directory / FILE, os.O_RDWR | os.O_CREAT, 0o600)
        except FileNotFoundError:
            raise Busy(f"deployment {directory.name!r} was just removed by another command", "try again") from None
        if not (locks.take(self._lock) and self.is_valid):
            os.close(self._lock)
            raise Busy(f"deployment {directory.name!r} is another program's", "use another name")
        self.lifeline, self._writer = os.pipe()  # the reading end is the keeper's

    @property
    def is_valid(self) -> bool:
        """False once the deployment was removed: another program may have its name by now."""
        return locks.is_at(self._lock, self.directory / FILE)

    def release(self) -> None:
        """Own it no longer: what is still there stays."""
        _remove_lock(self.directory, self._lock)
        for handle in (self._lock, self.lifeline, self._writer):
            os.close(handle)


class Orphan:
    """A deployment whose owner is gone. Its lock is ours until closed, so that nobody else takes it up too."""

    def __init__(self, directory: Path, lock: int) -> None:
        self.name = directory.name
        self._directory = directory
        self._lock = lock

    def close(self) -> None:
        os.close(self._lock)

    def forget(self) -> None:
        """It is no orphan any more: it never came to be, is removed already, or has a new user."""
        _remove_lock(self._directory, self._lock)


def orphan_in(directory: Path) -> Orphan | None:
    """The deployment, if it had an owner and that is gone."""
    try:
        lock = os.open(directory / FILE, os.O_RDWR)
    except FileNotFoundError:
        return None
    if not (locks.take(lock) and locks.is_at(lock, directory / FILE)):  # its owner may just have released it
        os.close(lock)
        return None
    return Orphan(directory, lock)


def _remove_lock(directory: Path, lock: int) -> None:
    if locks.is_at(lock, directory / FILE):
        (directory / FILE).unlink(missing_ok=True)
        with contextlib.suppress(OSError):  # there is more in it, or it is gone
            directory.rmdir()
