"""Lock files. The kernel releases a lock when its holder exits, so a held lock also shows that a process is alive.

All locks use `flock`, so closing another descriptor for the same file does not release them. Every wait for a lock
has a timeout.
"""

from __future__ import annotations

import fcntl
import os
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from drillyard.errors import Busy

LOCK_TIMEOUT_S = 30.0  # default timeout for locks that are held only briefly
RETRY_S = 0.005


def try_lock(handle: int, patience_s: float = 0.0) -> bool:
    """Lock an open file, blocking for up to `patience_s` seconds. Return False on timeout."""
    over = time.monotonic() + patience_s
    while True:
        try:
            fcntl.flock(handle, fcntl.LOCK_EX | fcntl.LOCK_NB)
            return True
        except BlockingIOError:
            if time.monotonic() >= over:
                return False
        time.sleep(RETRY_S)


@contextmanager
def hold_lock(path: Path, patience_s: float | None = None) -> Iterator[int]:
    """Hold the lock for the duration of the `with` block, and yield its file descriptor. Raises Busy on timeout."""
    handle = os.open(path, os.O_RDWR | os.O_CREAT, 0o600)
    try:
        if not try_lock(handle, LOCK_TIMEOUT_S if patience_s is None else patience_s):
            raise Busy(f"another command has locked {path}", "wait for it to finish or stop it, then try again")
        yield handle
    finally:
        os.close(handle)


def is_same_file(handle: int, path: Path) -> bool:
    """True if `path` still refers to the open file `handle`. Locking a deleted file would protect nothing."""
    try:
        return os.path.samestat(os.fstat(handle), path.stat())
    except FileNotFoundError:
        return False


def is_held(path: Path) -> bool:
    """True if a process holds the lock.

    The check takes a shared lock, so concurrent checks do not affect each other.
    """
    try:
        handle = os.open(path, os.O_RDWR)
    except FileNotFoundError:
        return False
    try:
        fcntl.flock(handle, fcntl.LOCK_SH | fcntl.LOCK_NB)
    except BlockingIOError:
        return True
    finally:
        os.close(handle)
    return False


@contextmanager
def command_lock(directory: Path, command: str, file: str = "command.lock") -> Iterator[int]:
    """Ensure that only one command at a time starts or stops a cluster. Yield the lock's file descriptor.

    If another command holds the lock, raise Busy with that command's name.
    """
    directory.mkdir(mode=0o700, parents=True, exist_ok=True)
    path = directory / file
    removed = Busy(f"cluster {directory.name!r} was just removed by another command", "try again")
    try:
        handle = os.open(path, os.O_RDWR | os.O_CREAT, 0o600)
    except FileNotFoundError:
        raise removed from None
    try:
        if not try_lock(handle):
            owner = os.pread(handle, 200, 0).decode(errors="replace").strip() or "another command"
            raise Busy(f"cluster {directory.name!r} is locked by {owner}", "wait until it is done")
        if not is_same_file(handle, path):
            raise removed
        os.ftruncate(handle, 0)
        os.pwrite(handle, f"{command} (pid {os.getpid()})\n".encode(), 0)
        yield handle
    finally:
        os.close(handle)
