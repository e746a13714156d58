"""Sparse files that look like a store's rotated logs, for the `old-logs` and `growing-logs` faults."""

from __future__ import annotations

import os
import zlib
from collections.abc import Collection
from datetime import UTC, datetime
from pathlib import Path

MAX_FILE_BYTES = 300_000_000  # within TiKV's default `log.file.max-size`
_SHORTFALL_BYTES = 4096  # a log is rotated between two lines, so the sizes differ a little


def file_name(member: str, rotated_at: float) -> str:
    time = datetime.fromtimestamp(rotated_at, UTC)
    return f"{member}-{time:%Y-%m-%dT%H-%M-%S}.{time.microsecond // 1000:03d}.log"


def exact_size(name: str, nominal_bytes: int) -> int:
    return max(0, nominal_bytes - zlib.crc32(name.encode()) % _SHORTFALL_BYTES)


def create(path: Path, nominal_bytes: int) -> None:
    with path.open("wb") as file:
        file.truncate(exact_size(path.name, nominal_bytes))


def count_remaining(folder: Path, names: Collection[str]) -> int:
    """Count the named files that still exist. There can be hundreds, so this reads only the directory."""
    try:
        return len(set(os.listdir(folder)).intersection(names))  # noqa: PTH208  # faster than pathlib
    except FileNotFoundError:
        return 0
