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
    """Whether a process holds the lock. Those who look share it, and so do not take each other for the holder."""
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
