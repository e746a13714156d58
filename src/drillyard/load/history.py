"""The load history file, which records the timing and outcome of every operation.

The file is written and read one block at a time. It starts with the line `drillyard load history 1` and a JSON line
that describes the load. The rest consists of 33-byte little-endian entries, in order of completion. Each entry has a
type letter, the call and return times in nanoseconds since the load began, a key and a value.

In YCSB workloads, the key is the numeric part of the record's key, and the value is a digest of the record (0 if the
record is missing). The entry types are:

    g  read
    p  acknowledged write
    u  write with an unknown outcome
    f  write that definitely failed
    e  final read, after the load

In the bank workload, each transaction starts with an entry of type `t` (committed), `v` (unknown outcome) or `e`
(final read). The key field of that entry holds the number of entries that follow: an `r` for each account read and a
`w` for each account written. An account value combines the balance and a write sequence number as `balance * 2 ** 40
+ write`.
"""

from __future__ import annotations

import json
import struct
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any

from drillyard import compat

MAGIC = b"drillyard load history 1\n"
ENTRY = struct.Struct("<cQQQQ")
BLOCK_BYTES = ENTRY.size << 13

READ, WRITTEN, UNKNOWN, FAILED, LAST_READ = b"g", b"p", b"u", b"f", b"e"
COMMITTED, UNDETERMINED, PART_READ, PART_WRITTEN = b"t", b"v", b"r", b"w"

Entry = tuple[bytes, int, int, int, int]


class HistoryWriteFailed(Exception):
    """Writing to the history file failed."""


class HistoryWriter:
    """Writes a history file. All times are in seconds on the same clock as `began`, the load's start time."""

    def __init__(self, path: Path, about: Mapping[str, Any], began: float) -> None:
        self.path = path
        self.began = began
        self.entries = 0
        self._file = path.open("wb")
        self._file.write(MAGIC + json.dumps(about).encode() + b"\n")
        self._block = bytearray()

    def add(self, kind: bytes, called: float, returned: float, key: int, value: int) -> None:
        began = self.began
        self._block += ENTRY.pack(kind, int((called - began) * 1e9), int((returned - began) * 1e9), key, value)
        self.entries += 1
        if len(self._block) >= BLOCK_BYTES:
            self.flush()

    def flush(self) -> None:
        try:
            self._file.write(self._block)
            self._file.flush()
        except OSError as error:
            raise HistoryWriteFailed(f"the history file {self.path} cannot be written: {error.strerror}") from error
        self._block.clear()

    def close(self) -> None:
        if not self._file.closed:
            self.flush()
            self._file.close()


def read_header(path: Path) -> dict[str, Any]:
    """Return the load description from a history file's header. Raises ValueError if it is not a history file."""
    with path.open("rb") as file:
        if file.readline() != MAGIC:
            raise ValueError(f"{path} is not a load history file, or has an unsupported format version")
        found: dict[str, Any] = json.loads(file.readline())
        return found


def read_entries(path: Path) -> Iterator[Entry]:
    """Yield the entries of a history file in order, ignoring a truncated entry at the end."""
    with path.open("rb") as file:
        file.readline()
        file.readline()
        while block := file.read(BLOCK_BYTES):
            yield from ENTRY.iter_unpack(block[: len(block) // ENTRY.size * ENTRY.size])


compat.add_old_names(globals())
