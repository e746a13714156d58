"""Lock files, by which a process shows that it lives: the system releases the lock however the process ends.

Rules: all are `flock` locks, which belong to one open file: closing another descriptor does not release them. Nobody
waits for a lock without a deadline.
"""

from __future__ import annotations

import fcntl
import os
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from drillyard.errors import Busy

PATIENCE_S = 30.0  # for a lock that others hold for a moment
RETRY_S = 0.005


def take(handle: int, patience_s: float = 0.0) -> bool:
    """Lock an open file. False: another still holds it when the time is over. Blocks."""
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
def holding(path: Path, patience_s: float | None = None) -> Iterator[None]:
    """Hold the lock for the block. Raises Busy."""
    handle = os.open(path, os.O_RDWR | os.O_CREAT, 0o600)
    try:
        if not take(handle, PATIENCE_S if patience_s is None else patience_s):
            raise Busy(f"another command has locked {path}", "let it finish, or end it, and try again")
        yield
    finally:
        os.close(handle)


def is_at(handle: int, path: Path) -> bool:
    """Whether the open file still has this path. The lock of a removed file protects nothing."""
    try:
        return os.path.samestat(os.fstat(handle), path.stat())
    except FileNotFoundError:
        return False


def is_held(path: Path) -> bool:
    """Whether a process holds the lock. Those who check share it, and so do not take each other for the holder."""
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
    """One command at a time starts or stops a deployment; the next reports which one is running. Gives the open lock
    file."""
    directory.mkdir(mode=0o700, parents=True, exist_ok=True)
    path = directory / file
    removed = Busy(f"deployment {directory.name!r} was just removed by another command", "try again")
    try:
        handle = os.open(path, os.O_RDWR | os.O_CREAT, 0o600)
    except FileNotFoundError:
        raise removed from None
    try:
        if not take(handle):
            owner = os.pread(handle, 200, 0).decode(errors="replace").strip() or "another command"
            raise Busy(f"deployment {directory.name!r} is being worked on by {owner}", "wait until it is done")
        if not is_at(handle, path):
            raise removed
        os.ftruncate(handle, 0)
        os.pwrite(handle, f"{command} (pid {os.getpid()})\n".encode(), 0)
        yield handle
    finally:
        os.close(handle)
