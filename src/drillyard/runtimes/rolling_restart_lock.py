"""The lock that tells other commands about a rolling restart, so that they do not report its effects as problems.

A slow health check can see a member restart and finish after the whole rolling restart has. The lock file's
modification time therefore records when the lock was released.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from drillyard.system.locks import hold_lock, is_held

LOCK_FILE = "rolling-restart.lock"  # in the cluster's directory


@contextmanager
def hold_rolling_restart_lock(directory: Path, now: Callable[[], float]) -> Iterator[None]:
    with hold_lock(directory / LOCK_FILE):
        try:
            yield
        finally:
            with suppress(FileNotFoundError):  # the cluster was deleted in the meantime
                os.utime(directory / LOCK_FILE, (now(), now()))


def has_rolling_restart_run_since(directory: Path, since: float) -> bool:
    """True if a rolling restart is running, or ended after the Unix time `since`."""
    try:
        return is_held(directory / LOCK_FILE) or (directory / LOCK_FILE).stat().st_mtime > since
    except FileNotFoundError:
        return False
