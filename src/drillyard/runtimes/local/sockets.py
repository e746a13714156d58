"""Paths of a cluster's Unix sockets. They are in the cluster directory, or under /tmp if that path is too long."""

from __future__ import annotations

import hashlib
import os
import stat
from pathlib import Path

from drillyard.errors import StartRefused

SOCKET_PATH_LIMIT = 100  # the lowest platform limit is 104 bytes, including the terminating NUL


def keeper_socket(directory: Path) -> Path:
    return _fit_socket_path(directory / "keeper.sock", directory)


def relay_socket(directory: Path, member: str) -> Path:
    path = directory / f"{member}.relay"
    return _fit_socket_path(path, path)


def _fit_socket_path(path: Path, key: Path) -> Path:
    if len(os.fsencode(path)) <= SOCKET_PATH_LIMIT:
        return path
    short = Path(f"/tmp/drillyard-{os.getuid()}")  # noqa: S108 - TMPDIR may differ between commands
    short.mkdir(mode=0o700, exist_ok=True)
    found = short.lstat()
    if not stat.S_ISDIR(found.st_mode) or found.st_uid != os.getuid() or found.st_mode & 0o077:
        raise StartRefused(f"{short} is not a private directory owned by you", "remove it")
    return short / f"{hashlib.sha256(os.fsencode(key)).hexdigest()[:16]}.sock"
