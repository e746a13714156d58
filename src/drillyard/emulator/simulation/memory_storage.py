"""An in-memory storage with the read interface of `emulator.host.storage`: ordered keys and snapshot views.

Views are copy-on-write. Creating one is free, and each later write saves the old value in all open views.
"""

from __future__ import annotations

from bisect import bisect_left, insort
from collections.abc import Awaitable, Callable
from typing import TypeVar

from drillyard.emulator.store.state import ColumnFamily, Pair, Span
from drillyard.emulator.tikv.records import data_range, from_storage_key, to_storage_key

Value = TypeVar("Value")


class MemoryView:
    def __init__(self, storage: MemoryStorage) -> None:
        self._storage = storage
        self.before: dict[bytes, bytes | None] = {}  # old values of the keys written since the view was created

    def get(self, place: bytes) -> bytes | None:
        return self.before[place] if place in self.before else self._storage.get(place)

    def scan(self, start: bytes, end: bytes | None, limit: int, *, reverse: bool = False) -> list[Pair]:
        before = self.before
        if not before:
            return self._storage.scan(start, end, limit, reverse=reverse)
        found = self._storage.scan(start, end, limit + len(before), reverse=reverse)
        shown = {place: value for place, value in found if place not in before}
        shown |= {
            place: value
            for place, value in before.items()
            if value is not None and start <= place and (end is None or place < end)
        }
        return sorted(shown.items(), reverse=reverse)[:limit]

    def close(self) -> None:
        self._storage.views.pop(id(self), None)


class MemoryStorage:
    def __init__(self) -> None:
        self.changes = 0  # number of writes so far
        self.views: dict[int, MemoryView] = {}
        self._values: dict[bytes, bytes] = {}
        self._sorted_keys: list[bytes] = []

    def get(self, place: bytes) -> bytes | None:
        return self._values.get(place)

    def scan(
        self, start: bytes, end: bytes | None, limit: int, *, reverse: bool = False, may_stop: bool = False
    ) -> list[Pair]:
        places, values = self._sorted_keys, self._values
        first = bisect_left(places, start)
        last = len(places) if end is None else max(first, bisect_left(places, end))
        chosen = places[max(first, last - limit) : last][::-1] if reverse else places[first : min(last, first + limit)]
        return [(place, values[place]) for place in chosen]

    async def read_with_compaction(self, read: Callable[..., Awaitable[Value]], *arguments: object) -> Value:
        """Call `read` once. This storage has no tombstones, so it never needs to compact and retry."""
        return await read(*arguments)

    def view(self, end: bytes | None = None, *, reverse: bool = False, may_stop: bool = False) -> MemoryView:
        view = MemoryView(self)
        self.views[id(view)] = view
        return view

    def put(self, place: bytes, value: bytes | None) -> None:
        """Set a key, or delete it if `value` is None."""
        self.changes += 1
        before = self._values.get(place)
        for view in self.views.values():
            view.before.setdefault(place, before)
        if value is None:
            if before is not None:
                del self._values[place]
                del self._sorted_keys[bisect_left(self._sorted_keys, place)]
            return
        if before is None:
            insort(self._sorted_keys, place)
        self._values[place] = value

    def is_almost_full(self) -> bool:
        return False


class MemoryStorageAdapter:
    """Adapts a `MemoryStorage` to the interface through which the store reads and writes user data."""

    def __init__(self, storage: MemoryStorage) -> None:
        self._storage = storage

    def get(self, key: bytes, family: ColumnFamily = ColumnFamily.DEFAULT) -> bytes | None:
        return self._storage.get(to_storage_key(key, family))

    def scan(self, span: Span, limit: int, reverse: bool = False) -> list[Pair]:
        pairs = self._storage.scan(*data_range(span), limit, reverse=reverse)
        return [(from_storage_key(place), value) for place, value in pairs]

    def put(self, key: bytes, value: bytes, family: ColumnFamily = ColumnFamily.DEFAULT) -> None:
        self._storage.put(to_storage_key(key, family), value)

    def delete(self, key: bytes, family: ColumnFamily = ColumnFamily.DEFAULT) -> None:
        self._storage.put(to_storage_key(key, family), None)

    def delete_range(self, span: Span) -> None:
        for place, _ in self._storage.scan(*data_range(span), 1 << 62):
            self._storage.put(place, None)
