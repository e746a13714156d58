"""YCSB's request distributions, which choose the record for each operation.

A distribution takes all of its randomness from the `LoadRandom` passed to it, so the same seed produces the same
records. `newest` is the highest existing record number, which grows as the load inserts records.

Zipfian ranks follow Gray et al., "Quickly generating billion-record synthetic databases" (SIGMOD 1994), with YCSB's
constant 0.99. Rank 0 has probability 1 / zeta(n), rank 1 has 1 / (2 ** 0.99 * zeta(n)), and the other ranks are
approximated. As in YCSB, `zipfian` is scrambled: it draws one of ten billion ranks and hashes it to a record number,
which spreads the popular records across the key space.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from typing import Literal, Protocol

THETA = 0.99
SCRAMBLED_RANKS = 10_000_000_001  # YCSB draws ranks from 0 to ten billion inclusive

_FNV_OFFSET = 0xCBF29CE484222325
_FNV_PRIME = 1099511628211
_MASK = (1 << 64) - 1
_EXACT_TERMS = 64  # number of zeta terms that are summed directly; the rest are approximated by an integral
_EXACT_TERMS_SUM = math.fsum(i**-THETA for i in range(1, _EXACT_TERMS + 1))

RecordChooser = Callable[["LoadRandom", int], int]  # (random source, newest record number) -> chosen record number


class LoadRandom(Protocol):
    """The subset of `random.Random` that the load generator needs."""

    def random(self) -> float: ...

    def randrange(self, stop: int, /) -> int: ...


def zeta(count: int) -> float:
    """Return the sum of 1 / i ** THETA for i from 1 to `count`.

    The tail is computed with the Euler-Maclaurin formula, which takes constant time and is accurate to nine digits
    here.
    """
    if count <= _EXACT_TERMS:
        return math.fsum(i**-THETA for i in range(1, count + 1))
    integral: float = (count ** (1 - THETA) - _EXACT_TERMS ** (1 - THETA)) / (1 - THETA)
    ends: float = (count**-THETA - _EXACT_TERMS**-THETA) / 2
    slopes = THETA / 12 * (_EXACT_TERMS ** (-THETA - 1) - count ** (-THETA - 1))
    return math.fsum((_EXACT_TERMS_SUM, integral, ends, slopes))


def fnv64(number: int, order: Literal["little", "big"] = "little") -> int:
    """Hash a number as YCSB does: the absolute value of FNV-1a over its eight bytes. go-ycsb uses big-endian order."""
    hashed = _FNV_OFFSET
    for octet in number.to_bytes(8, order):
        hashed = (hashed ^ octet) * _FNV_PRIME & _MASK
    return hashed if hashed < 1 << 63 else (1 << 64) - hashed


class Zipfian:
    """Draws Zipf-distributed ranks from 0 (the most popular) to `count` - 1."""

    def __init__(self, count: int) -> None:
        self._two = 1 + 0.5**THETA
        self.resize(count)

    def resize(self, count: int) -> None:
        self.count = count
        self._zeta = zeta(count)
        self._eta = (1 - (2 / count) ** (1 - THETA)) / (1 - self._two / self._zeta) if count > 2 else 0.0

    def draw(self, chance: LoadRandom) -> int:
        part = chance.random()
        reached = part * self._zeta
        if reached < 1 or self.count == 1:
            return 0
        if reached < self._two or self.count == 2:
            return 1
        return min(self.count - 1, int(self.count * (self._eta * part - self._eta + 1) ** (1 / (1 - THETA))))


def uniform(first: int, count: int) -> RecordChooser:
    return lambda chance, newest: first + chance.randrange(count)


def zipfian(first: int, count: int) -> RecordChooser:
    """Return a scrambled Zipfian distribution, whose popular records are spread across the key space.

    `count` must include the records that the load will insert, because changing it would change which records are
    popular.
    """
    ranks = Zipfian(SCRAMBLED_RANKS)
    return lambda chance, newest: first + fnv64(ranks.draw(chance)) % count


def latest(first: int) -> RecordChooser:
    """Return a Zipfian distribution in which the newest record is the most popular."""
    ranks = Zipfian(1)

    def draw(chance: LoadRandom, newest: int) -> int:
        if ranks.count != newest - first + 1:
            ranks.resize(newest - first + 1)
        return newest - ranks.draw(chance)

    return draw


def hotspot(first: int, count: int, data_fraction: float, operation_fraction: float) -> RecordChooser:
    """Return a distribution that sends `operation_fraction` of requests to the first `data_fraction` of records."""
    hot = min(count, int(count * data_fraction))

    def draw(chance: LoadRandom, newest: int) -> int:
        if hot and (hot == count or chance.random() < operation_fraction):
            return first + chance.randrange(hot)
        return first + hot + chance.randrange(count - hot)

    return draw


def sequential(first: int, count: int) -> RecordChooser:
    """Return a distribution that cycles through the records in order."""
    asked = 0

    def draw(chance: LoadRandom, newest: int) -> int:
        nonlocal asked
        asked += 1
        return first + (asked - 1) % count

    return draw


def exponential(first: int, count: int, percentile: float, fraction: float) -> RecordChooser:
    """Return a distribution that sends `percentile` percent of requests to the newest `fraction` of records."""
    rate = -math.log(1 - percentile / 100) / (count * fraction)

    def draw(chance: LoadRandom, newest: int) -> int:
        while True:
            record = newest - int(-math.log(1 - chance.random()) / rate)
            if record >= first:
                return record

    return draw
