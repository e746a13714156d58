"""Range scans over RocksDB, on the current data or on a snapshot.

A deleted key leaves a tombstone until RocksDB compacts the files that contain it, and a cursor has to skip each
tombstone. This module limits that cost:

- A cursor has an upper bound, so tombstones after its range cost nothing.
- A cursor has no lower bound, because rocksdict's `set_iterate_lower_bound` actually sets the upper bound. A reverse
  scan can therefore hit tombstones before its range. If there are too many, the scan reads the rest of the range
  forwards.
- A cursor raises `TooManyTombstones` instead of skipping more than `max_marks` consecutive tombstones. The caller can
  then compact the range and retry (see `Storage.read_with_compaction`). The range in the exception extends to the
  cursor's upper bound, even if the scan ends earlier. A shorter range might miss the tombstones, and the retries
  would never end.
- Single keys are read with point lookups, which are not affected by the tombstones of other keys.

rocksdict's snapshots only work for point lookups; their iterators see current data. `StorageSnapshot` therefore
combines a snapshot for point lookups with one iterator, which sees the data as of its creation.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Any, NoReturn

import rocksdict
from msgspec import Struct

Pair = tuple[bytes, bytes]

_WALK_PAIRS = 64  # `walk` reads in batches limited by this count and by `_WALK_BYTES`
_WALK_BYTES = 256 << 10


class TooManyTombstones(Exception):
    """Raised when a scan hits more consecutive tombstones than it is allowed to skip."""

    def __init__(self, start: bytes, end: bytes | None, reverse: bool) -> None:
        super().__init__(f"too many tombstones starting at key {start.hex().upper()}")
        self.start = start
        self.end = end
        self.reverse = reverse


class CursorRange(Struct, frozen=True):
    start: bytes
    end: bytes | None
    limit: int
    reverse: bool = False
    max_bytes: int = 1 << 62  # the scan stops once the values read add up to this size


class Cursor:
    """A RocksDB iterator over the keys below `end`. Any thread may use it, but only one at a time."""

    __slots__ = ("_bounds", "_end", "_raw")

    def __init__(self, database: Any, end: bytes | None, max_marks: int = 0) -> None:
        self._bounds = bounds = rocksdict.ReadOptions()
        self._end = end  # RocksDB keeps a pointer to these bytes
        if end is not None:
            bounds.set_iterate_upper_bound(end)
        if max_marks:
            bounds.set_max_skippable_internal_keys(max_marks)
        self._raw = database.iter(bounds)

    def read(self, wanted: CursorRange, *, keys_only: bool = False) -> list[Pair]:
        raw = self._raw
        found: list[Pair] = []
        start, end, limit = wanted.start, wanted.end, wanted.limit
        if limit <= 0 or (end is not None and start >= end):
            return found
        if not wanted.reverse:
            raw.seek(start)
        elif end is None:
            raw.seek_to_last()
        else:
            raw.seek_for_prev(end)
            if raw.valid() and raw.key() == end:
                raw.prev()
        step = raw.prev if wanted.reverse else raw.next
        room = wanted.max_bytes
        while raw.valid():
            key = raw.key()
            if key < start or (end is not None and key >= end):
                return found
            value = b"" if keys_only else raw.value()
            found.append((key, value))
            room -= len(value)
            if len(found) >= limit or room <= 0:
                return found  # do not advance again: that might have to skip many tombstones
            step()
        try:
            raw.status()
        except Exception as error:  # rocksdict raises bare Exception
            if "Result incomplete" not in str(error):
                raise
            edge = found[-1][0] if found else None
            if wanted.reverse:
                return found + self._finish_reverse_scan(start, edge or end, keys_only=keys_only)
            raise TooManyTombstones(edge + b"\0" if edge else start, self._end, reverse=False) from None
        return found

    def _finish_reverse_scan(self, start: bytes, end: bytes | None, *, keys_only: bool) -> list[Pair]:
        """Finish a reverse scan that hit the tombstone limit, by reading the remaining range forwards.

        This helps when the tombstones lie before `start`, in which case at most one key is left to read. If more keys
        are left, raise `TooManyTombstones`.
        """
        rest = self.read(CursorRange(start, end, 2), keys_only=keys_only)
        if len(rest) > 1:
            raise TooManyTombstones(start, end, reverse=True)
        return rest


class StorageSnapshot:
    """A point-in-time view of the storage.

    Close it after use, because RocksDB cannot discard data that an open snapshot can see. Any thread may read it, but
    only one at a time.
    """

    def __init__(
        self, database: Any, failed: Callable[[Exception], NoReturn], end: bytes | None = None, max_marks: int = 0
    ) -> None:
        self._cursor: Any = Cursor(database, end, max_marks)
        self._snapshot = database.snapshot()
        self._on_error = failed

    def get(self, key: bytes) -> bytes | None:
        try:
            value: bytes = self._snapshot[key]
        except Exception as error:  # rocksdict raises bare Exception, even for a missing key
            if str(error) != "key not found":
                self._on_error(error)
            return None
        return value

    def scan(
        self, start: bytes, end: bytes | None, limit: int, *, reverse: bool = False, keys_only: bool = False
    ) -> list[Pair]:
        """Return up to `limit` pairs in [start, end), descending if `reverse`. An `end` of None is unbounded."""
        return self._read(CursorRange(start, end, limit, reverse), keys_only=keys_only)

    def _read(self, wanted: CursorRange, *, keys_only: bool = False) -> list[Pair]:
        try:
            pairs: list[Pair] = self._cursor.read(wanted, keys_only=keys_only)
        except TooManyTombstones:
            raise
        except Exception as error:  # rocksdict raises bare Exception
            self._on_error(error)
        return pairs

    def walk(self, start: bytes, end: bytes | None) -> Iterator[Pair]:
        """Lazily yield all pairs in [start, end), so that the caller can decide when to pause."""
        while pairs := self._read(CursorRange(start, end, _WALK_PAIRS, max_bytes=_WALK_BYTES)):
            yield from pairs
            start = pairs[-1][0] + b"\0"

    def close(self) -> None:
        self._cursor = self._snapshot = None
