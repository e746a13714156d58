"""Marker files: empty files that record a fact by existing.

On virtual time they exist only in memory. No other process needs them there, and they would tell a trial's operator
about its faults.
"""

from __future__ import annotations

from pathlib import Path

from drillyard.system import environment


def create(path: Path) -> None:
    if hidden := environment.current().hidden_files:
        hidden.markers.add(path)
    else:
        path.parent.mkdir(mode=0o700, exist_ok=True)
        path.touch(mode=0o600)


def remove(path: Path) -> None:
    if hidden := environment.current().hidden_files:
        hidden.markers.discard(path)
    else:
        path.unlink(missing_ok=True)


def exists(path: Path) -> bool:
    hidden = environment.current().hidden_files
    return path in hidden.markers if hidden else path.exists()
