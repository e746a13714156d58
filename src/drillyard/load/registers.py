"""Is a long history of reads and writes linearizable? Fast, for histories in which no value is written twice. PURE.

`consistency.linearizability` searches for an order, which costs 50 microseconds an operation. Where each value names its write,
no search is needed (Gibbons and Korach, "Testing shared memories", 1997). All operations on one value stand together
in any order, so only two times of each value matter: the first return and the last call among its operations. If the
first return comes before the last call, the value must have held from one to the other. A key's history is
linearizable exactly when

- no value was read by an operation that returned before the value's write was called,
- no two values must have held at the same time, and
- no value had all its operations while another must have held.

One value of a key may come from before the history. Operations may be added in any order, and reads take no memory.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterable, Iterator
from itertools import pairwise

from drillyard.load import history
from drillyard.load.history import Entry

_NEVER = 1 << 64


class _Value:
    """The operations on one value of one key."""

    __slots__ = ("first_return", "is_seen", "last_call", "written")

    def __init__(self) -> None:
        self.written = -1  # when its write was called; -1: not in this history
        self.first_return = _NEVER
        self.last_call = -1
        self.is_seen = False  # it certainly was there: a write of unknown outcome is, if somebody read it


class Registers:
    def __init__(self) -> None:
        self._keys: dict[int, dict[int, _Value]] = {}

    def add(self, entry: Entry) -> None:
        kind, called, returned, key, written = entry
        if kind == history.FAILED:
            return
        values = self._keys.get(key)
        if values is None:
            values = self._keys[key] = {}
        value = values.get(written)
        if value is None:
            value = values[written] = _Value()
        if called > value.last_call:
            value.last_call = called
        if kind == history.WRITTEN or kind == history.UNKNOWN:
            value.written = called
        if kind != history.UNKNOWN:
            value.is_seen = True
            if returned < value.first_return:
                value.first_return = returned

    def wrong(self) -> Iterator[int]:
        """The keys whose operations fit no order."""
        return (key for key, values in self._keys.items() if not _is_linearizable(values.values()))


def is_linearizable(entries: Iterable[Entry]) -> bool:
    registers = Registers()
    for entry in entries:
        registers.add(entry)
    return not any(True for _ in registers.wrong())


def _is_linearizable(values: Iterable[_Value]) -> bool:
    seen = [value for value in values if value.is_seen]
    former = [value for value in seen if value.written < 0]
    if len(former) > 1 or any(value.first_return < value.written for value in seen):
        return False
    for value in former:
        value.first_return = -1  # it held before anything was called
    holding = sorted((each.first_return, each.last_call) for each in seen if each.first_return < each.last_call)
    if any(later[0] < earlier[1] for earlier, later in pairwise(holding)):
        return False
    for value in seen:
        if value.first_return >= value.last_call:
            at = bisect_left(holding, (value.last_call, -1)) - 1
            if at >= 0 and value.first_return < holding[at][1]:
                return False
    return True
