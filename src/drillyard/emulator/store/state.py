"""The store's interface to user data: three column families, each sorted by key.

RawKV uses the "default" family. Transactions keep values in "default", locks in "lock", and commit and rollback
records in "write" (see `mvcc`). A region owns its key range in all three families. Writes are immediately visible to
gets and scans.

Tests and simulations use `MemoryState`. A running member overlays the current write batch on its storage engine.
"""

from __future__ import annotations

from bisect import bisect_left, insort
from collections.abc import Mapping
from enum import IntEnum
from typing import Protocol

from msgspec import Struct

Pair = tuple[bytes, bytes]


class ColumnFamily(IntEnum):
    """A column family. The values are part of the on-disk format."""

    DEFAULT = 0
    LOCK = 1
    WRITE = 2

    __hash__ = int.__hash__  # faster than Enum.__hash__, which is implemented in Python


FAMILIES = tuple(ColumnFamily)
FAMILY_NAMES: Mapping[str, ColumnFamily] = {"": ColumnFamily.DEFAULT} | {
    family.name.lower(): family for family in ColumnFamily
}


class Span(Struct, frozen=True):
    """The key range [start, end) in one column family. An empty `end` means the end of the key space."""

    start: bytes
    end: bytes
    family: ColumnFamily = ColumnFamily.DEFAULT

    def contains(self, key: bytes) -> bool:
        return key >= self.start and (not self.end or key < self.end)


class ReadableState(Protocol):
    """Read-only access to key-value data. Storage snapshots also implement this protocol."""

    def get(self, key: bytes, family: ColumnFamily = ColumnFamily.DEFAULT) -> bytes | None: ...
    def scan(self, span: Span, limit: int, reverse: bool = False) -> list[Pair]:
        """Return up to `limit` pairs from the start of the span, or backwards from its end if `reverse` is set."""


class WritableState(ReadableState, Protocol):
    def put(self, key: bytes, value: bytes, family: ColumnFamily = ColumnFamily.DEFAULT) -> None: ...
    def delete(self, key: bytes, family: ColumnFamily = ColumnFamily.DEFAULT) -> None: ...
    def delete_range(self, span: Span) -> None: ...


class MemoryState:
    """An in-memory `WritableState` for tests and simulations."""

    def __init__(self) -> None:
        self.pairs: dict[ColumnFamily, dict[bytes, bytes]] = {family: {} for family in FAMILIES}
        self._keys: dict[ColumnFamily, list[bytes]] = {family: [] for family in FAMILIES}

    def get(self, key: bytes, family: ColumnFamily = ColumnFamily.DEFAULT) -> bytes | None:
        return self.pairs[family].get(key)

    def scan(self, span: Span, limit: int, reverse: bool = False) -> list[Pair]:
        pairs = self.pairs[span.family]
        first, last = self._index_range(span)
        if reverse:
            chosen = self._keys[span.family][max(first, last - limit) : last][::-1]
        else:
            chosen = self._keys[span.family][first : min(last, first + limit)]
        return [(key, pairs[key]) for key in chosen]

    def put(self, key: bytes, value: bytes, family: ColumnFamily = ColumnFamily.DEFAULT) -> None:
        if key not in self.pairs[family]:
            insort(self._keys[family], key)
        self.pairs[family][key] = value

    def delete(self, key: bytes, family: ColumnFamily = ColumnFamily.DEFAULT) -> None:
        if self.pairs[family].pop(key, None) is not None:
            keys = self._keys[family]
            del keys[bisect_left(keys, key)]

    def delete_range(self, span: Span) -> None:
        first, last = self._index_range(span)
        for key in self._keys[span.family][first:last]:
            del self.pairs[span.family][key]
        del self._keys[span.family][first:last]

    def _index_range(self, span: Span) -> tuple[int, int]:
        keys = self._keys[span.family]
        first = bisect_left(keys, span.start)
        return first, max(first, bisect_left(keys, span.end) if span.end else len(keys))
