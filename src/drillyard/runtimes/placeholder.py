"""Simulate disk usage with a sparse file, which a store counts as used space.

TiKV adds the length of every file in its `snap` directory to its usage, but does not treat `del_range*` files as
snapshots. This module also runs as a script in a sidecar (arguments: DATA_DIR BYTES), so it imports only the standard
library.
"""

from __future__ import annotations

import errno
import sys
from pathlib import Path

SPARSE_TEST_BYTES = 8 << 20


def file_path(data_dir: Path) -> Path:
    return data_dir / "snap" / "del_range_placeholder"


def resize(data_dir: Path, size: int) -> None:
    """Set the placeholder's size, or delete it if `size` is 0. Raises OSError if sparse files are not supported."""
    path = file_path(data_dir)
    if not size:
        path.unlink(missing_ok=True)
        return
    path.parent.mkdir(exist_ok=True)
    with path.open("wb") as file:
        file.truncate(SPARSE_TEST_BYTES)
        if path.stat().st_blocks * 512 >= SPARSE_TEST_BYTES // 2:
            path.unlink()
            raise OSError(errno.ENOTSUP, "the file system does not support sparse files", str(path))
        file.truncate(size)


if __name__ == "__main__":
    resize(Path(sys.argv[1]), int(sys.argv[2]))
