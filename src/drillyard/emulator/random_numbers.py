"""A seeded pseudo-random generator whose output is the same in every Python version, so runs are reproducible.

The numbers are generated in blocks by hashing the seed with SHAKE-128. A simulation draws about a thousand numbers
per simulated second, and hashing is cheaper than running a generator written in Python.
"""

from __future__ import annotations

from hashlib import shake_128
from struct import Struct

_BLOCK = Struct("<128Q")


class RandomNumbers:
    __slots__ = ("_blocks", "_numbers", "_seed")

    def __init__(self, seed: int) -> None:
        self._seed = seed
        self._blocks = 0
        self._numbers: list[int] = []

    def below(self, n: int) -> int:
        if not self._numbers:
            self._generate_block()
        return self._numbers.pop() % n

    def _generate_block(self) -> None:
        self._blocks += 1
        block = shake_128(b"%d/%d" % (self._seed, self._blocks)).digest(_BLOCK.size)
        self._numbers += _BLOCK.unpack(block)
