"""List the drills in a suite."""

from __future__ import annotations

import os

from drillyard.drills import catalogue


def list_drills(suite: str | os.PathLike[str] | None = None) -> tuple[str, ...]:
    """Return the drills in a built-in suite or a folder, as values to pass to `Yard.drill`.

    A folder's drills are returned as paths. A `Path` always means a folder. Without a suite, all built-in drills except
    shifts and episodes are returned. Raises `Misuse` if the suite is unknown, or if the folder has no drills or an
    invalid one.
    """
    return catalogue.names(f"{os.fspath(suite)}/" if isinstance(suite, os.PathLike) else suite)
