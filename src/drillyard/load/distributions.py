"""Which record is asked for next: YCSB's distributions. PURE.

Each distribution draws record numbers with a `Chance`, which is all the randomness it has: the same seed gives the same
numbers. `newest` is the highest record that is there, which grows while a load inserts.

Zipfian ranks follow Gray and others, "Quickly generating billion-record synthetic databases" (SIGMOD 1994), with YCSB's
constant 0.99: rank 0 has probability 1 / zeta(n), rank 1 has 1 / (2 ** 0.99 * zeta(n)), all others come close to their
definition. As in YCSB, `zipfian` requests are scrambled: a rank of ten billion is hashed onto the records, so that the
popular ones are spread over the key space.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from typing import Literal, Protocol

THETA = 0.99
SCRAMBLED_RANKS = 10_000_000_001  # YCSB draws ranks from 0 to ten billion, both included

_FNV_OFFSET = 0xCBF29CE484222325
_FNV_PRIME = 1099511628211
_MASK = (1 << 64) - 1
_HEAD = 64  # terms of zeta that are added up; the rest is an integral with corrections
_HEAD_SUM = math.fsum(i**-THETA for i in range(1, _HEAD + 1))

Draw = Callable[["Chance", int], int]  # a record's number, from chance and the newest record


class Chance(Protocol):
    """The part of `random.Random` that is used."""

    def random(self) -> float: ...

    def randrange(self, stop: int, /) -> int: ...


def zeta(count: int) -> float:
    """The sum of 1 / i ** THETA for i from 1 to `count`. Beyond the first terms it comes from the formula of Euler and
    Maclaurin, which is exact to nine digits here, and as fast for ten billion as for a hundred."""
    if count <= _HEAD:
        return math.fsum(i**-THETA for i in range(1, count + 1))
    integral: float = (count ** (1 - THETA) - _HEAD ** (1 - THETA)) / (1 - THETA)
    ends: float = (count**-THETA - _HEAD**-THETA) / 2
    slopes = THETA / 12 * (_HEAD ** (-THETA - 1) - count ** (-THETA - 1))
    return math.fsum((_HEAD_SUM, integral, ends, slopes))


def fnv64(number: int, order: Literal["little", "big"] = "little") -> int:
    """YCSB's hash of a number: FNV-1a over its eight bytes, without its sign. go-ycsb's order is `big`."""
    hashed = _FNV_OFFSET
    for octet in number.to_bytes(8, order):
        hashed = (hashed ^ octet) * _FNV_PRIME & _MASK
    return hashed if hashed < 1 << 63 else (1 << 64) - hashed


class Zipfian:
    """Ranks from 0, the most popular, to `count` - 1."""

    def __init__(self, count: int) -> None:
        self._two = 1 + 0.5**THETA
        self.resize(count)

    def resize(self, count: int) -> None:
        self.count = count
        self._zeta = zeta(count)
        self._eta = (1 - (2 / count) ** (1 - THETA)) / (1 - self._two / self._zeta) if count > 2 else 0.0

    def draw(self, chance: Chance) -> int:
        part = chance.random()
        reached = part * self._zeta
        if reached < 1 or self.count == 1:
            return 0
        if reached < self._two or self.count == 2:
            return 1
        return min(self.count - 1, int(self.count * (self._eta * part - self._eta + 1) ** (1 / (1 - THETA))))


def uniform(first: int, count: int) -> Draw:
    return lambda chance, newest: first + chance.randrange(count)


def zipfian(first: int, count: int) -> Draw:
    """Popular records anywhere. `count` has room for records that a load inserts: more room later would make other
    records popular."""
    ranks = Zipfian(SCRAMBLED_RANKS)
    return lambda chance, newest: first + fnv64(ranks.draw(chance)) % count


def latest(first: int) -> Draw:
    """The newest record is the most popular."""
    ranks = Zipfian(1)

    def draw(chance: Chance, newest: int) -> int:
        if ranks.count != newest - first + 1:
            ranks.resize(newest - first + 1)
        return newest - ranks.draw(chance)

    return draw


def hotspot(first: int, count: int, data_fraction: float, operation_fraction: float) -> Draw:
    """`operation_fraction` of the requests go to the first `data_fraction` of the records."""
    hot = min(count, int(count * data_fraction))

    def draw(chance: Chance, newest: int) -> int:
        if hot and (hot == count or chance.random() < operation_fraction):
            return first + chance.randrange(hot)
        return first + hot + chance.randrange(count - hot)

    return draw


def sequential(first: int, count: int) -> Draw:
    """One record after the other, again and again."""
    asked = 0

    def draw(chance: Chance, newest: int) -> int:
        nonlocal asked
        asked += 1
        return first + (asked - 1) % count

    return draw


def exponential(first: int, count: int, percentile: float, fraction: float) -> Draw:
    """`percentile` percent of the requests go to the newest `fraction` of the records."""
    rate = -math.log(1 - percentile / 100) / (count * fraction)

    def draw(chance: Chance, newest: int) -> int:
        while True:
            record = newest - int(-math.log(1 - chance.random()) / rate)
            if record >= first:
                return record

    return draw
