"""The record of runs that were killed for their memory, where no kernel keeps one: an empty file for each."""

from __future__ import annotations

from pathlib import Path


def _path(directory: Path, member: str, pid: int | None) -> Path:
    return directory / "oom" / f"{member}-{pid}"


def note(directory: Path, member: str, pid: int | None) -> None:
    """Before the kill. `directory` is the deployment's."""
    path = _path(directory, member, pid)
    path.parent.mkdir(mode=0o700, exist_ok=True)
    path.touch()


def is_noted(directory: Path, member: str, pid: int | None) -> bool:
    return _path(directory, member, pid).exists()
