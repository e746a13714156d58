"""Tells whether a full disk explains a failure, and names the directory that needs space."""

from __future__ import annotations

import shutil
import tempfile
from pathlib import Path

from drillyard.errors import OutOfDiskSpace

# A failed trial deletes its cluster, so a disk that was full during the trial has this much space again afterwards.
MIN_FREE_BYTES = 64 << 20


def check_space_for_trials(home: Path) -> None:
    """Raise OutOfDiskSpace if the Drillyard home directory or the temporary directory is (nearly) full."""
    for directory, variable in ((home, "DRILLYARD_HOME"), (Path(tempfile.gettempdir()), "TMPDIR")):
        if directory.is_dir() and (free := shutil.disk_usage(directory).free) < MIN_FREE_BYTES:
            raise OutOfDiskSpace(
                f"the disk that holds {directory} is full ({free >> 20} MiB free)",
                f"free some space there, or set {variable} to a directory on another disk",
            )
