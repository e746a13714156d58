"""A sparse file that a store counts as used space, and that takes none.

TiKV adds the lengths of all files in its `snap` directory to what it uses. It does not take a file whose name begins
with `del_range` for a snapshot. This is also a program for a side container (DATA_DIR BYTES), so it imports the
standard library only.
"""

from __future__ import annotations

import errno
import sys
from pathlib import Path

TRIAL_BYTES = 8 << 20


def path_in(data_dir: Path) -> Path:
    return data_dir / "snap" / "del_range_placeholder"


def resize(data_dir: Path, size: int) -> None:
    """0 removes it. Raises OSError, also when the file system would allocate the space."""
    path = path_in(data_dir)
    if not size:
        path.unlink(missing_ok=True)
        return
    path.parent.mkdir(exist_ok=True)
    with path.open("wb") as file:
        file.truncate(TRIAL_BYTES)
        if path.stat().st_blocks * 512 >= TRIAL_BYTES // 2:
            path.unlink()
            raise OSError(errno.ENOTSUP, "the file system has no sparse files", str(path))
        file.truncate(size)


if __name__ == "__main__":
    resize(Path(sys.argv[1]), int(sys.argv[2]))
