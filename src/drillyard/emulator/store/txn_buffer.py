"""Buffer for the changes that one transaction command makes. The changes are applied atomically."""

from __future__ import annotations

from msgspec import Struct, field

from drillyard.emulator.store.mvcc import (
    Lock,
    TxnRecord,
    WriteRecord,
    encode_lock,
    encode_write,
    find_txn_record,
    load_lock,
    versioned_key,
)
from drillyard.emulator.store.state import ColumnFamily, ReadableState

TXN_RULES_REVISION = 1
"""The current revision of the transaction semantics.

Each log entry records its revision, so that replicas apply the entry in the same way before and after an upgrade. In
revision 1, CheckSecondaryLocks collapses the preceding rollback record, and a one-phase commit accepts async-commit
locks left by its own transaction.
"""


class ReleasedLock(Struct, frozen=True):
    """A released lock, used to wake the requests waiting for it. `commit_ts` is 0 after a rollback."""

    key: bytes
    start_ts: int
    commit_ts: int


class TxnBuffer(Struct):
    reading: ReadableState
    start_ts: int
    read_ts: int = 0  # the leader's highest read timestamp when the command was proposed
    rules: int = TXN_RULES_REVISION
    edits: list[tuple[ColumnFamily, bytes, bytes | None]] = field(default_factory=list)
    released: list[ReleasedLock] = field(default_factory=list)
    newly_locked: list[bytes] = field(default_factory=list)  # previously unlocked keys that get a pessimistic lock

    def clear(self) -> None:
        self.newly_locked.clear()
        self.edits.clear()
        self.released.clear()

    def own_lock(self, key: bytes) -> Lock | None:
        lock = load_lock(self.reading, key)
        return lock if lock is not None and lock.start_ts == self.start_ts else None

    def txn_record(self, key: bytes) -> TxnRecord:
        return find_txn_record(self.reading, key, self.start_ts)

    def put_lock(self, key: bytes, lock: Lock) -> None:
        self.edits.append((ColumnFamily.LOCK, key, encode_lock(lock)))

    def release_lock(self, key: bytes, commit_ts: int = 0) -> None:
        self.edits.append((ColumnFamily.LOCK, key, None))
        self.released.append(ReleasedLock(key, self.start_ts, commit_ts))

    def put_write(self, key: bytes, commit_ts: int, write: WriteRecord) -> None:
        self.edits.append((ColumnFamily.WRITE, versioned_key(key, commit_ts), encode_write(write)))

    def delete_write(self, key: bytes, commit_ts: int) -> None:
        self.edits.append((ColumnFamily.WRITE, versioned_key(key, commit_ts), None))

    def put_value(self, key: bytes, value: bytes) -> None:
        self.edits.append((ColumnFamily.DEFAULT, versioned_key(key, self.start_ts), value))

    def delete_value(self, key: bytes, start_ts: int) -> None:
        self.edits.append((ColumnFamily.DEFAULT, versioned_key(key, start_ts), None))
