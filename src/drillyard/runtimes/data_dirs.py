"""Find and measure the data directories of local members.

A member's directories share a parent and are named `<member>` or `<member>.<suffix>`.
"""

from __future__ import annotations

import contextlib
from dataclasses import dataclass
from pathlib import Path

from drillyard.model.deployment import Deployment


@dataclass(frozen=True, slots=True)
class DirectoryUsage:
    files: int
    size: int  # bytes
    changed_at: float
    oldest_at: float | None  # modification time of the oldest file


def is_data_dir_name(member: str, name: str) -> bool:
    """True if `name` is a valid data directory name for the member."""
    return f"{name}.".startswith(f"{member}.") and Path(name).name == name


def list_data_dirs(deployment: Deployment, member: str) -> list[Path]:
    """Return all of the member's data directories, including unused ones but excluding symlinks."""

    def owner_of(path: Path) -> str:
        """Return the member that owns a directory. Member names can contain dots, so the longest match wins."""
        return max(
            (one.name for one in deployment.members if is_data_dir_name(one.name, path.name)), key=len, default=""
        )

    found = deployment.member(member).data_dir.parent.glob("*")
    return sorted(path for path in found if owner_of(path) == member and path.is_dir() and not path.is_symlink())


def measure_usage(directory: Path) -> DirectoryUsage:
    """Return the usage of all files under the directory. Sparse files count with their allocated size."""
    stats, changed_at = [], 0.0
    with contextlib.suppress(FileNotFoundError):  # the directory may be moved during the scan
        changed_at = directory.stat().st_mtime
        for path in directory.rglob("*"):
            with contextlib.suppress(FileNotFoundError):  # a running member may delete files during the scan
                if path.is_file():
                    stats.append(path.stat())
    size, times = sum(min(stat.st_size, stat.st_blocks * 512) for stat in stats), [stat.st_mtime for stat in stats]
    return DirectoryUsage(len(stats), size, max([changed_at, *times]), min(times, default=None))
