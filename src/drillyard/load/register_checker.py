"""A fast linearizability checker for read/write histories in which every written value is unique.

`consistency.linearizability` searches for a valid order, which costs about 50 microseconds per operation. No search
is needed if each value identifies its write (Gibbons and Korach, "Testing shared memories", 1997). The operations on
one value are contiguous in any valid order, so only two times matter for each value: the earliest return and the
latest call. If the earliest return precedes the latest call, the key must have held that value for the whole interval
between them. A key's history is linearizable if and only if:

- no read returned a value before the write of that value was called,
- the intervals of different values do not overlap, and
- no value has to take effect entirely within another value's interval.

Each key may have one initial value that predates the history. Operations can be added in any order, and reads use no
extra memory.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterable, Iterator
from itertools import pairwise

from drillyard.load import history
from drillyard.load.history import Entry

_NEVER = 1 << 64


class _ValueTimes:
    """Timing summary of all operations that wrote or read one particular value of a key."""

    __slots__ = ("first_return", "is_seen", "last_call", "written")

    def __init__(self) -> None:
        self.written = -1  # call time of the write, or -1 if the write is not in this history
        self.first_return = _NEVER
        self.last_call = -1
        self.is_seen = False  # True if the write was acknowledged or the value was read


class RegisterChecker:
    def __init__(self) -> None:
        self._keys: dict[int, dict[int, _ValueTimes]] = {}

    def add(self, entry: Entry) -> None:
        kind, called, returned, key, written = entry
        if kind == history.FAILED:
            return
        values = self._keys.get(key)
        if values is None:
            values = self._keys[key] = {}
        value = values.get(written)
        if value is None:
            value = values[written] = _ValueTimes()
        if called > value.last_call:
            value.last_call = called
        if kind == history.WRITTEN or kind == history.UNKNOWN:
            value.written = called
        if kind != history.UNKNOWN:
            value.is_seen = True
            if returned < value.first_return:
                value.first_return = returned

    def non_linearizable_keys(self) -> Iterator[int]:
        """Yield the keys whose history is not linearizable."""
        return (key for key, values in self._keys.items() if not _is_linearizable(values.values()))


def is_linearizable(entries: Iterable[Entry]) -> bool:
    registers = RegisterChecker()
    for entry in entries:
        registers.add(entry)
    return not any(True for _ in registers.non_linearizable_keys())


def _is_linearizable(values: Iterable[_ValueTimes]) -> bool:
    seen = [value for value in values if value.is_seen]
    former = [value for value in seen if value.written < 0]
    if len(former) > 1 or any(value.first_return < value.written for value in seen):
        return False
    for value in former:
        value.first_return = -1  # an initial value was present before the first call
    holding = sorted((each.first_return, each.last_call) for each in seen if each.first_return < each.last_call)
    if any(later[0] < earlier[1] for earlier, later in pairwise(holding)):
        return False
    for value in seen:
        if value.first_return >= value.last_call:
            at = bisect_left(holding, (value.last_call, -1)) - 1
            if at >= 0 and value.first_return < holding[at][1]:
                return False
    return True
