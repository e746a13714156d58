"""Records as stored in TiKV: YCSB's keys, and values that make each write unique. PURE.

A record is one value: its fields, with a newline between two. Each write puts a new mark into the field that it changes
(12 characters: which run, which write), so that no two writes ever write the same value, and what a read returns names
the write that it saw. The rest is printable filler. `digest` is the short form of a value that histories keep; 0 is the
value of a record that is not there.
"""

from __future__ import annotations

from collections.abc import Callable
from hashlib import blake2b
from typing import Literal

from drillyard.load.distributions import Chance, Zipfian, fnv64
from drillyard.load.properties import LEAST_VALUE_BYTES, WorkloadProperties

ABSENT = 0
_POOL_BYTES = 1 << 16


def digest(value: bytes | None) -> int:
    if value is None:
        return ABSENT
    return int.from_bytes(blake2b(value, digest_size=8).digest(), "little") or 1


class Records:
    """Keys and values of one load. `run` keeps its values apart from those of other runs."""

    def __init__(self, core: WorkloadProperties, chance: Chance, run: int) -> None:
        self._prefix = f"{core.table}:{core.keyprefix}".encode(errors="backslashreplace")
        self.hash_order: Literal["little", "big"] = "little"
        self._is_hashed = core.insertorder == "hashed"
        self._padding = core.zeropadding
        self._fields = core.fieldcount
        self._writes_all = core.writeallfields or core.fieldcount == 1
        self._length = _length_of(core)
        self._chance = chance
        self._run = b"%04x" % (run & 0xFFFF)
        self._written = 0
        self._pool = bytes(33 + chance.randrange(94) for _ in range(_POOL_BYTES))

    @property
    def writes_all(self) -> bool:
        """Whether an update needs to know nothing of the record."""
        return self._writes_all

    @property
    def range(self) -> tuple[bytes, bytes]:
        """Where all keys are: from here up to there."""
        return self._prefix, self._prefix + b"\xff"

    def name(self, record: int) -> int:
        """The number in the record's key, which identifies it in a history."""
        return fnv64(record, self.hash_order) if self._is_hashed else record

    def key(self, name: int) -> bytes:
        return self._prefix + str(name).zfill(self._padding).encode()

    def name_in(self, key: bytes) -> int | None:
        """None for another program's key."""
        digits = key[len(self._prefix) :][-20:]
        return int(digits) if digits.isdigit() and int(digits) < 1 << 64 and self.key(int(digits)) == key else None

    def new(self) -> bytes:
        """A whole record."""
        marked = self._marked()
        return b"\n".join([marked, *(self._filler(self._length(self._chance)) for _ in range(self._fields - 1))])

    def changed(self, value: bytes | None) -> bytes:
        """The record with one field changed, or a new one if it was not there."""
        if value is None or self._writes_all:
            return self.new()
        parts = value.split(b"\n")
        parts[self._chance.randrange(len(parts))] = self._marked()
        return b"\n".join(parts)

    def _marked(self) -> bytes:
        self._written += 1
        mark = self._run + b"%08x" % self._written
        return mark + self._filler(self._length(self._chance) - LEAST_VALUE_BYTES)

    def _filler(self, size: int) -> bytes:
        start = self._chance.randrange(_POOL_BYTES)
        text = self._pool[start : start + size]
        whole, rest = divmod(size - len(text), _POOL_BYTES)
        return text + self._pool * whole + self._pool[:rest]


def _length_of(core: WorkloadProperties) -> Callable[[Chance], int]:
    most = max(core.fieldlength, LEAST_VALUE_BYTES)
    least = min(most, max(core.minfieldlength, LEAST_VALUE_BYTES))
    if core.fieldlengthdistribution == "uniform":
        return lambda chance: least + chance.randrange(most - least + 1)
    if core.fieldlengthdistribution == "zipfian":
        ranks = Zipfian(most - least + 1)
        return lambda chance: least + ranks.draw(chance)
    return lambda chance: most
