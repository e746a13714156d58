"""Generates YCSB keys, and values that make every write unique.

A record is stored as a single value, with its fields separated by newlines. Each write puts a new 12-character marker
(the run ID and a sequence number) in the field that it changes, so the result of a read identifies the write that it
saw. The rest of the value is printable filler. Histories store only a `digest` of each value, with 0 for a missing
record.
"""

from __future__ import annotations

from collections.abc import Callable
from hashlib import blake2b
from typing import Literal

from drillyard.load.distributions import LoadRandom, Zipfian, fnv64
from drillyard.load.properties import MIN_VALUE_BYTES, WorkloadProperties

ABSENT = 0
_POOL_BYTES = 1 << 16
_TO_PRINTABLE = bytes(33 + byte % 94 for byte in range(256))


def digest(value: bytes | None) -> int:
    if value is None:
        return ABSENT
    return int.from_bytes(blake2b(value, digest_size=8).digest(), "little") or 1


class RecordGenerator:
    """Generates the keys and values for one load. The `run` ID distinguishes its values from those of other loads."""

    def __init__(self, core: WorkloadProperties, chance: LoadRandom, run: int) -> None:
        self._prefix = f"{core.table}:{core.keyprefix}".encode(errors="backslashreplace")
        self.hash_order: Literal["little", "big"] = "little"
        self._is_hashed = core.insertorder == "hashed"
        self._padding = core.zeropadding
        self._fields = core.fieldcount
        self._writes_all = core.writeallfields or core.fieldcount == 1
        self._length = _make_field_length_chooser(core)
        self._rng = chance
        self._run = b"%04x" % (run & 0xFFFF)
        self._written = 0
        self._pool = chance.randrange(1 << 8 * _POOL_BYTES).to_bytes(_POOL_BYTES).translate(_TO_PRINTABLE)

    @property
    def writes_all_fields(self) -> bool:
        """True if an update overwrites the whole record, and so does not need to read it first."""
        return self._writes_all

    @property
    def key_range(self) -> tuple[bytes, bytes]:
        """The (start, end) key range that contains all records."""
        return self._prefix, self._prefix + b"\xff"

    def record_id(self, record: int) -> int:
        """Return the record's ID: the numeric part of its key, which also identifies it in the history."""
        return fnv64(record, self.hash_order) if self._is_hashed else record

    def key(self, name: int) -> bytes:
        return self._prefix + str(name).zfill(self._padding).encode()

    def parse_record_id(self, key: bytes) -> int | None:
        """Extract the record ID from a key. Return None if the key does not belong to this workload."""
        digits = key[len(self._prefix) :][-20:]
        return int(digits) if digits.isdigit() and int(digits) < 1 << 64 and self.key(int(digits)) == key else None

    def new_value(self) -> bytes:
        """Generate a value for a complete record."""
        marked = self._unique_field()
        return b"\n".join([marked, *(self._filler(self._length(self._rng)) for _ in range(self._fields - 1))])

    def updated_value(self, value: bytes | None) -> bytes:
        """Return `value` with one field changed, or a new record if it is None or updates write all fields."""
        if value is None or self._writes_all:
            return self.new_value()
        parts = value.split(b"\n")
        parts[self._rng.randrange(len(parts))] = self._unique_field()
        return b"\n".join(parts)

    def _unique_field(self) -> bytes:
        self._written += 1
        mark = self._run + b"%08x" % self._written
        return mark + self._filler(self._length(self._rng) - MIN_VALUE_BYTES)

    def _filler(self, size: int) -> bytes:
        start = int(self._rng.random() * _POOL_BYTES)
        text = self._pool[start : start + size]
        if len(text) == size:
            return text
        whole, rest = divmod(size - len(text), _POOL_BYTES)
        return text + self._pool * whole + self._pool[:rest]


def _make_field_length_chooser(core: WorkloadProperties) -> Callable[[LoadRandom], int]:
    most = max(core.fieldlength, MIN_VALUE_BYTES)
    least = min(most, max(core.minfieldlength, MIN_VALUE_BYTES))
    if core.fieldlengthdistribution == "uniform":
        return lambda chance: least + chance.randrange(most - least + 1)
    if core.fieldlengthdistribution == "zipfian":
        ranks = Zipfian(most - least + 1)
        return lambda chance: least + ranks.draw(chance)
    return lambda chance: most
