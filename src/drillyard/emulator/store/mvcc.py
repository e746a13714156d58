"""MVCC storage format: how locks, commit records and values are laid out in the three column families.

User keys are encoded so that they keep their sort order when a suffix is appended (see `wire.keys`). In this module,
"key" means the encoded key. Timestamp suffixes are inverted, so that newer versions sort first.

    lock     key                   the key's lock, if it has one
    write    key + commit ts       a transaction's outcome for the key: put, delete, lock or rollback
    default  key + start ts        a value that is too long to be inlined in the lock or write record

Records follow TiKV's layout: a type byte, then varints and length-prefixed byte strings, then optional fields that
each start with a one-letter tag. Fields needed only for change data capture or TiDB's resource tags are omitted.

A rollback record is stored at its transaction's start timestamp. If another transaction committed at exactly that
timestamp, its commit record is flagged as an overlapped rollback instead.

Transaction logic is in `percolator`, and visibility rules are in `reads`.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from enum import Enum
from functools import lru_cache

from msgspec import Struct
from msgspec.structs import replace

from drillyard.emulator.store.state import ColumnFamily, ReadableState, Span
from drillyard.wire import keys

MAX_TS = (1 << 64) - 1
SHORT_VALUE_BYTES = 255  # values up to this size are inlined in the lock and the write record
LOGICAL_BITS = 18
FIRST_SCAN_LIMIT = 1  # size of the first scan for write records; one record is usually enough
NEXT_SCAN_LIMIT = 16
_PROTECTED = b"p"
_TS_BYTES = 8
_VARINT = re.compile(rb"[\x80-\xff]{0,9}[\x00-\x7f]")
DECODED_RECORDS = 128  # recently decoded records are cached, because transactions read the same ones repeatedly


class MvccCorruption(Exception):
    """Raised when MVCC data is malformed or incomplete."""


class LockKind(Enum):
    PUT = b"P"
    DELETE = b"D"
    LOCK = b"L"  # blocks other writers without changing the value
    PESSIMISTIC = b"S"  # acquired before the value to write is known


class WriteKind(Enum):
    PUT = b"P"
    DELETE = b"D"
    LOCK = b"L"
    ROLLBACK = b"R"


_LOCK_KINDS = {kind.value: kind for kind in LockKind}
_WRITE_KINDS = {kind.value: kind for kind in WriteKind}
_VALUE_CHANGING_KINDS = (WriteKind.PUT, WriteKind.DELETE)


class Lock(Struct, frozen=True):
    kind: LockKind
    primary: bytes  # the unencoded primary key
    start_ts: int
    ttl_ms: int
    short_value: bytes | None = None
    for_update_ts: int = 0  # non-zero for a pessimistic transaction
    txn_size: int = 0
    min_commit_ts: int = 0
    rollbacks: tuple[int, ...] = ()  # start timestamps of rolled-back transactions; may equal this lock's commit_ts
    is_async: bool = False  # async commit: the transaction is committed once all its keys are prewritten
    secondaries: tuple[bytes, ...] = ()  # the unencoded secondary keys; set only on an async commit's primary lock


class WriteRecord(Struct, frozen=True):
    kind: WriteKind
    start_ts: int
    short_value: bytes | None = None
    has_overlapped_rollback: bool = False

    @property
    def is_protected(self) -> bool:
        """True if this rollback record is protected from being removed by later rollbacks of the same key."""
        return self.kind is WriteKind.ROLLBACK and self.short_value == _PROTECTED

    @property
    def marks_rollback(self) -> bool:
        """True if the record marks a rollback of the transaction that started at the record's timestamp."""
        return self.kind is WriteKind.ROLLBACK or self.has_overlapped_rollback


class Version(Struct, frozen=True):
    commit_ts: int
    write: WriteRecord


class TxnRecord(Struct, frozen=True):
    """A transaction's outcome for one key, according to the write column family.

    `version` is the transaction's own commit or rollback record. If there is no such record, `covered` may hold the
    record of another transaction that committed at exactly this transaction's start timestamp. A flag on that commit
    record can mark this transaction as rolled back.
    """

    version: Version | None = None
    covered: Version | None = None

    @property
    def is_committed(self) -> bool:
        return self.version is not None and self.version.write.kind is not WriteKind.ROLLBACK

    @property
    def is_rolled_back(self) -> bool:
        if self.version is not None:
            return self.version.write.kind is WriteKind.ROLLBACK
        return self.covered is not None and self.covered.write.has_overlapped_rollback


def make_rollback_record(start_ts: int, *, is_protected: bool) -> WriteRecord:
    return WriteRecord(WriteKind.ROLLBACK, start_ts, _PROTECTED if is_protected else None)


def physical_ms(ts: int) -> int:
    return ts >> LOGICAL_BITS


# ---- keys ----


def decode_user_key(key: bytes) -> bytes:
    """Decode an encoded key to the original user key."""
    try:
        plain, rest = keys.decode(key)
    except keys.BadKey as error:
        raise MvccCorruption(str(error)) from error
    if rest:
        raise MvccCorruption(f"key {key.hex()} has {len(rest)} trailing bytes")
    return plain


def versioned_key(key: bytes, ts: int) -> bytes:
    return key + (MAX_TS - ts).to_bytes(_TS_BYTES, "big")


def split_versioned_key(place: bytes) -> tuple[bytes, int]:
    if len(place) <= _TS_BYTES:
        raise MvccCorruption(f"key has no timestamp suffix: {place.hex()}")
    return place[:-_TS_BYTES], MAX_TS - int.from_bytes(place[-_TS_BYTES:], "big")


def versions_span(key: bytes, newest: int, family: ColumnFamily = ColumnFamily.WRITE) -> Span:
    """Return the span that covers the key's versions at or before timestamp `newest`."""
    return Span(versioned_key(key, newest), key + b"\xff" * (_TS_BYTES + 1), family)


# ---- record encoding ----


@lru_cache(maxsize=1024)  # all keys in a transaction encode the same timestamps
def _encode_varint(number: int) -> bytes:
    out = bytearray()
    while number >= 0x80:
        out.append(number & 0x7F | 0x80)
        number >>= 7
    out.append(number)
    return bytes(out)


def encode_lock(lock: Lock) -> bytes:
    out = bytearray(lock.kind.value)
    out += (
        _encode_varint(len(lock.primary)) + lock.primary + _encode_varint(lock.start_ts) + _encode_varint(lock.ttl_ms)
    )
    if lock.short_value is not None:
        out += b"v" + bytes([len(lock.short_value)]) + lock.short_value
    for letter, number in ((b"f", lock.for_update_ts), (b"t", lock.txn_size), (b"c", lock.min_commit_ts)):
        if number:
            out += letter + number.to_bytes(8, "big")
    if lock.is_async:
        out += b"a" + _encode_varint(len(lock.secondaries))
        for secondary in lock.secondaries:
            out += _encode_varint(len(secondary)) + secondary
    if lock.rollbacks:
        out += b"r" + _encode_varint(len(lock.rollbacks))
        for ts in lock.rollbacks:
            out += ts.to_bytes(8, "big")
    return bytes(out)


def encode_write(write: WriteRecord) -> bytes:
    out = bytearray(write.kind.value) + _encode_varint(write.start_ts)
    if write.short_value is not None:
        out += b"v" + bytes([len(write.short_value)]) + write.short_value
    if write.has_overlapped_rollback:
        out += b"R"
    return bytes(out)


@lru_cache(maxsize=1024)
def _decode_varint(varint: bytes) -> int:
    number = 0
    for byte in reversed(varint):
        number = number << 7 | byte & 0x7F
    return number


class _RecordReader:
    """A cursor for decoding a lock or write record."""

    def __init__(self, record: bytes) -> None:
        self._record = record
        self._offset = 1  # skip the type byte

    def read_tag(self) -> bytes:
        """Read the one-letter tag of the next optional field. Return empty bytes at the end of the record."""
        self._offset += 1
        return self._record[self._offset - 1 : self._offset]

    def read_bytes(self, count: int) -> bytes:
        end = self._offset + count
        if end > len(self._record):
            raise MvccCorruption(f"truncated record: {self._record[:64].hex()}")
        taken = self._record[self._offset : end]
        self._offset = end
        return taken

    def read_varint(self) -> int:
        found = _VARINT.match(self._record, self._offset)
        if found is None or (number := _decode_varint(found[0])) > MAX_TS:
            raise MvccCorruption(f"varint is truncated or exceeds 64 bits: {self._record[:64].hex()}")
        self._offset = found.end()
        return number

    def read_uint64(self) -> int:
        return int.from_bytes(self.read_bytes(8), "big")

    def read_short_value(self) -> bytes:
        return self.read_bytes(self.read_bytes(1)[0])


@lru_cache(maxsize=DECODED_RECORDS)
def decode_lock(record: bytes) -> Lock:
    source, kind = _RecordReader(record), _LOCK_KINDS.get(record[:1])
    if kind is None:
        raise MvccCorruption(f"invalid lock record: {record[:64].hex()}")
    lock = Lock(kind, source.read_bytes(source.read_varint()), source.read_varint(), source.read_varint())
    while letter := source.read_tag():
        match letter:
            case b"v":
                lock = replace(lock, short_value=source.read_short_value())
            case b"f":
                lock = replace(lock, for_update_ts=source.read_uint64())
            case b"t":
                lock = replace(lock, txn_size=source.read_uint64())
            case b"c":
                lock = replace(lock, min_commit_ts=source.read_uint64())
            case b"a":
                secondaries = tuple(source.read_bytes(source.read_varint()) for _ in range(source.read_varint()))
                lock = replace(lock, is_async=True, secondaries=secondaries)
            case b"r":
                lock = replace(lock, rollbacks=tuple(source.read_uint64() for _ in range(source.read_varint())))
            case _:
                raise MvccCorruption(f"unknown field {letter!r} in lock record")
    return lock


@lru_cache(maxsize=DECODED_RECORDS)
def decode_write(record: bytes) -> WriteRecord:
    source, kind = _RecordReader(record), _WRITE_KINDS.get(record[:1])
    if kind is None:
        raise MvccCorruption(f"invalid write record: {record[:64].hex()}")
    start_ts, short, covers = source.read_varint(), None, False
    while letter := source.read_tag():
        match letter:
            case b"v":
                short = source.read_short_value()
            case b"R":
                covers = True
            case _:
                raise MvccCorruption(f"unknown field {letter!r} in write record")
    return WriteRecord(kind, start_ts, short, covers)


# ---- reading one key ----


def load_lock(reading: ReadableState, key: bytes) -> Lock | None:
    record = reading.get(key, ColumnFamily.LOCK)
    return None if record is None else decode_lock(record)


def iter_versions(reading: ReadableState, key: bytes, newest: int = MAX_TS) -> Iterator[Version]:
    """Yield the key's write records at or before timestamp `newest`, newest first."""
    span, limit = versions_span(key, newest), FIRST_SCAN_LIMIT
    while True:
        found = reading.scan(span, limit)
        for place, record in found:
            yield Version(split_versioned_key(place)[1], decode_write(record))
        if len(found) < limit:
            return
        span, limit = replace(span, start=found[-1][0] + b"\0"), NEXT_SCAN_LIMIT


def newest_version(reading: ReadableState, key: bytes, at: int = MAX_TS) -> Version | None:
    for place, record in reading.scan(versions_span(key, at), 1):
        return Version(split_versioned_key(place)[1], decode_write(record))
    return None


def newest_put_or_delete(reading: ReadableState, key: bytes, at: int = MAX_TS) -> Version | None:
    """Return the newest put or delete at or before timestamp `at`, skipping lock and rollback records."""
    newest = newest_version(reading, key, at)
    if newest is None or newest.write.kind in _VALUE_CHANGING_KINDS:
        return newest
    return next(
        (version for version in iter_versions(reading, key, at) if version.write.kind in _VALUE_CHANGING_KINDS), None
    )


def load_value(reading: ReadableState, key: bytes, write: WriteRecord) -> bytes | None:
    """Return the value that a write record refers to, or None if the record is not a put."""
    if write.kind is not WriteKind.PUT:
        return None
    return load_long_value(reading, key, write.start_ts) if write.short_value is None else write.short_value


def load_long_value(reading: ReadableState, key: bytes, start_ts: int) -> bytes:
    value = reading.get(versioned_key(key, start_ts), ColumnFamily.DEFAULT)
    if value is None:
        raise MvccCorruption(f"default not found: key {key.hex().upper()} of transaction {start_ts}")
    return value


def value_at(reading: ReadableState, key: bytes, at: int) -> bytes | None:
    version = newest_put_or_delete(reading, key, at)
    return None if version is None else load_value(reading, key, version.write)


def has_value_at(reading: ReadableState, key: bytes, at: int) -> bool:
    version = newest_put_or_delete(reading, key, at)
    return version is not None and version.write.kind is WriteKind.PUT


def find_txn_record(reading: ReadableState, key: bytes, start_ts: int) -> TxnRecord:
    """Find the key's commit or rollback record for the transaction that started at `start_ts`.

    A transaction cannot commit before it starts, so the search stops at `start_ts`.
    """
    for version in iter_versions(reading, key):
        if version.commit_ts < start_ts:
            break
        if version.write.start_ts == start_ts:
            return TxnRecord(version=version)
        if version.commit_ts == start_ts:
            return TxnRecord(covered=version)
    return TxnRecord()
