"""Reads and changes of one command of a transaction. A draft is applied as a whole or not at all."""

from __future__ import annotations

from msgspec import Struct, field

from drillyard.emulator.store.mvcc import (
    Lock,
    TxnRecord,
    WriteRecord,
    encode_lock,
    encode_write,
    fate_of,
    lock_on,
    versioned,
)
from drillyard.emulator.store.state import ColumnFamily, ReadableState

RULES = 1
"""The revision of the rules. Log entries keep theirs, because some replicas have applied them before an upgrade.

1: a check of secondary locks collapses the rollback before its own; a one-phase commit accepts its asynchronous locks.
"""


class Released(Struct, frozen=True):
    """A lock that is gone; requests may wait for it. A `commit_ts` of 0: the transaction was rolled back."""

    key: bytes
    start_ts: int
    commit_ts: int


class Draft(Struct):
    reading: ReadableState
    start_ts: int
    read_ts: int = 0  # the highest timestamp that the leader had read at when the command was proposed
    rules: int = RULES
    edits: list[tuple[ColumnFamily, bytes, bytes | None]] = field(default_factory=list)
    released: list[Released] = field(default_factory=list)
    newly_locked: list[bytes] = field(default_factory=list)  # keys that had no lock, and get a pessimistic one

    def clear(self) -> None:
        self.newly_locked.clear()
        self.edits.clear()
        self.released.clear()

    def own_lock(self, key: bytes) -> Lock | None:
        lock = lock_on(self.reading, key)
        return lock if lock is not None and lock.start_ts == self.start_ts else None

    def fate(self, key: bytes) -> TxnRecord:
        return fate_of(self.reading, key, self.start_ts)

    def put_lock(self, key: bytes, lock: Lock) -> None:
        self.edits.append((ColumnFamily.LOCK, key, encode_lock(lock)))

    def release(self, key: bytes, commit_ts: int = 0) -> None:
        self.edits.append((ColumnFamily.LOCK, key, None))
        self.released.append(Released(key, self.start_ts, commit_ts))

    def put_write(self, key: bytes, commit_ts: int, write: WriteRecord) -> None:
        self.edits.append((ColumnFamily.WRITE, versioned(key, commit_ts), encode_write(write)))

    def delete_write(self, key: bytes, commit_ts: int) -> None:
        self.edits.append((ColumnFamily.WRITE, versioned(key, commit_ts), None))

    def put_value(self, key: bytes, value: bytes) -> None:
        self.edits.append((ColumnFamily.DEFAULT, versioned(key, self.start_ts), value))

    def delete_value(self, key: bytes, start_ts: int) -> None:
        self.edits.append((ColumnFamily.DEFAULT, versioned(key, start_ts), None))
