"""Reading ranges of a RocksDB: now, or as they were at one moment.

A deleted key leaves a mark until RocksDB compacts the files that hold it, and a cursor steps over each mark. Rules:
- A cursor ends where its range ends, so marks behind the range cost nothing.
- A cursor has no lower bound: rocksdict's `set_iterate_lower_bound` sets the upper one. So a backward read can meet
  marks before its range. When they stop it, it reads the rest of its range forwards.
- A cursor with `max_marks` steps over no more of them in a row and raises `TooManyMarks`. What is to be done then is
  decided by the storage's caller: compact the range (`Storage.past_marks`) and read again. The range of the error
  must hold the marks, or this never ends. So it reaches to the cursor's end, also when the read ends earlier.
- Single keys are read by point reads, which check the key's own marks only.
- rocksdict's own snapshots serve point reads; their iterators show the present. So a view has both: a snapshot for its
  keys, and one iterator, which shows the moment in which it was made.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Any, NoReturn

import rocksdict
from msgspec import Struct

Pair = tuple[bytes, bytes]

_WALK_PAIRS = 64  # read at a time, and no more after so many bytes
_WALK_BYTES = 256 << 10


class TooManyMarks(Exception):
    """The range begins, or goes on, with more deletion marks than the reader steps over."""

    def __init__(self, start: bytes, end: bytes | None, reverse: bool) -> None:
        super().__init__(f"too many deletion marks from {start.hex().upper()} on")
        self.start = start
        self.end = end
        self.reverse = reverse


class Range(Struct, frozen=True):
    start: bytes
    end: bytes | None
    limit: int
    reverse: bool = False
    max_bytes: int = 1 << 62  # of values; the pair that reaches it is the last


class Cursor:
    """One iterator over the keys before `end`. It may be read on any thread, on one at a time."""

    __slots__ = ("_bounds", "_end", "_raw")

    def __init__(self, database: Any, end: bytes | None, max_marks: int = 0) -> None:
        self._bounds = bounds = rocksdict.ReadOptions()
        self._end = end  # RocksDB keeps a pointer to these bytes
        if end is not None:
            bounds.set_iterate_upper_bound(end)
        if max_marks:
            bounds.set_max_skippable_internal_keys(max_marks)
        self._raw = database.iter(bounds)

    def read(self, wanted: Range, *, keys_only: bool = False) -> list[Pair]:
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
                return found  # without a step further: it might have to pass many marks
            step()
        try:
            raw.status()
        except Exception as error:  # rocksdict raises bare Exception
            if "Result incomplete" not in str(error):
                raise
            edge = found[-1][0] if found else None
            if wanted.reverse:
                return found + self._only_pair(start, edge or end, keys_only=keys_only)
            raise TooManyMarks(edge + b"\0" if edge else start, self._end, reverse=False) from None
        return found

    def _only_pair(self, start: bytes, end: bytes | None, *, keys_only: bool) -> list[Pair]:
        """The rest of a backward read that marks have stopped. If they lie before it, it has at most one pair."""
        rest = self.read(Range(start, end, 2), keys_only=keys_only)
        if len(rest) > 1:
            raise TooManyMarks(start, end, reverse=True)
        return rest


class StorageSnapshot:
    """The storage as it was at one moment. Close it: it keeps RocksDB from dropping what it shows.

    It may be read on another thread than the loop's, but on one thread at a time.
    """

    def __init__(
        self, database: Any, failed: Callable[[Exception], NoReturn], end: bytes | None = None, max_marks: int = 0
    ) -> None:
        self._cursor: Any = Cursor(database, end, max_marks)
        self._snapshot = database.snapshot()
        self._failed = failed

    def get(self, key: bytes) -> bytes | None:
        try:
            value: bytes = self._snapshot[key]
        except Exception as error:  # rocksdict raises bare Exception, also for a key that is not there
            if str(error) != "key not found":
                self._failed(error)
            return None
        return value

    def scan(
        self, start: bytes, end: bytes | None, limit: int, *, reverse: bool = False, keys_only: bool = False
    ) -> list[Pair]:
        """Up to `limit` pairs with start <= key < end (None: no end), from the end backwards if `reverse`."""
        return self._read(Range(start, end, limit, reverse), keys_only=keys_only)

    def _read(self, wanted: Range, *, keys_only: bool = False) -> list[Pair]:
        try:
            pairs: list[Pair] = self._cursor.read(wanted, keys_only=keys_only)
        except TooManyMarks:
            raise
        except Exception as error:  # rocksdict raises bare Exception
            self._failed(error)
        return pairs

    def walk(self, start: bytes, end: bytes | None) -> Iterator[Pair]:
        """All pairs with start <= key < end, read as they are asked for: the caller decides where a slice ends."""
        while pairs := self._read(Range(start, end, _WALK_PAIRS, max_bytes=_WALK_BYTES)):
            yield from pairs
            start = pairs[-1][0] + b"\0"

    def close(self) -> None:
        self._cursor = self._snapshot = None
