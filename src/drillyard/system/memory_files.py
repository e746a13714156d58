"""A private directory in memory (tmpfs), for temporary files that should not wait for a disk."""

from __future__ import annotations

import os
import shutil
import stat
from pathlib import Path

SHARED_MEMORY = Path("/dev/shm")  # noqa: S108  # the directory's owner and mode are checked before use
MIN_FREE_BYTES = 1 << 30  # excludes the 64 MiB that Docker gives a container by default


def has_room(parent: Path = SHARED_MEMORY) -> bool:
    try:
        return shutil.disk_usage(parent).free >= MIN_FREE_BYTES and os.access(parent, os.W_OK)
    except OSError:
        return False


def private_directory(parent: Path = SHARED_MEMORY) -> Path | None:
    """Create or find this user's directory. Return None if there is too little space, or if it is not private."""
    directory = parent / f"drillyard-{os.geteuid()}"
    if not has_room(parent):
        return None
    try:
        directory.mkdir(mode=0o700, exist_ok=True)
        status = directory.lstat()
    except OSError:
        return None
    return directory if status.st_uid == os.geteuid() and status.st_mode == stat.S_IFDIR | 0o700 else None
