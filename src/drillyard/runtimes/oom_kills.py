"""Record simulated out-of-memory kills as marker files, since the kernel has no record of them."""

from __future__ import annotations

from pathlib import Path

from drillyard.system import markers


def _marker_path(directory: Path, member: str, pid: int | None) -> Path:
    return directory / "oom" / f"{member}-{pid}"


def record_kill(directory: Path, member: str, pid: int | None) -> None:
    """Mark a process as OOM-killed, in the given cluster directory. Call this before sending the signal."""
    markers.create(_marker_path(directory, member, pid))


def was_oom_killed(directory: Path, member: str, pid: int | None) -> bool:
    return markers.exists(_marker_path(directory, member, pid))
