"""Errors for rejected transaction commands, with one class for each error that clients distinguish."""

from __future__ import annotations

from enum import Enum

from msgspec import Struct

from drillyard.emulator.store.mvcc import Lock


class KeyIsLocked(Struct, frozen=True):
    key: bytes
    lock: Lock


class ConflictReason(Enum):
    """The cause of a write conflict. The values match kvrpcpb.WriteConflict.Reason."""

    OPTIMISTIC = 1
    PESSIMISTIC_RETRY = 2
    SELF_ROLLED_BACK = 3
    RC_CHECK_TS = 4
    LAZY_UNIQUENESS_CHECK = 5


class WriteConflict(Struct, frozen=True):
    """Another transaction has committed a newer version of the key, or this transaction was rolled back."""

    key: bytes
    start_ts: int
    conflict_start_ts: int
    conflict_commit_ts: int
    primary: bytes
    reason: ConflictReason


class AlreadyExists(Struct, frozen=True):
    key: bytes


class AssertionFailed(Struct, frozen=True):
    key: bytes
    start_ts: int
    must_exist: bool
    existing_start_ts: int
    existing_commit_ts: int


class CommitTsExpired(Struct, frozen=True):
    key: bytes
    start_ts: int
    commit_ts: int
    min_commit_ts: int


class TxnNotFound(Struct, frozen=True):
    key: bytes
    start_ts: int


class PrimaryMismatch(Struct, frozen=True):
    key: bytes
    lock: Lock


class AlreadyCommitted(Struct, frozen=True):
    key: bytes
    start_ts: int
    commit_ts: int


class TxnLockNotFound(Struct, frozen=True):
    """A commit found no lock because the transaction was rolled back. Clients retry the whole transaction."""

    key: bytes
    start_ts: int
    commit_ts: int


class LockNotFoundReason(Enum):
    """The reason why a pessimistic lock was not found. The values are TiKV's names."""

    TAKEN = "LockTsMismatch"  # another transaction holds the lock
    RENEWED = "LockForUpdateTsMismatch"
    KEY_CHANGED = "LockMissingAmendFail"
    OTHER_KEY_CHANGED = "NonLockKeyConflict"  # conflict on a key that was never locked, such as an index entry


class PessimisticLockNotFound(Struct, frozen=True):
    """The prewrite relies on a pessimistic lock that was lost, so the key may have changed."""

    key: bytes
    start_ts: int
    loss: LockNotFoundReason


class TxnAbortError(Struct, frozen=True):
    """An error that has no dedicated protobuf field. Clients abort the transaction."""

    text: str


TxnErrorReason = (
    KeyIsLocked
    | WriteConflict
    | AlreadyExists
    | AssertionFailed
    | CommitTsExpired
    | TxnNotFound
    | PrimaryMismatch
    | AlreadyCommitted
    | TxnLockNotFound
    | PessimisticLockNotFound
    | TxnAbortError
)


class TxnRejected(Exception):
    def __init__(self, reason: TxnErrorReason) -> None:
        super().__init__(str(reason))
        self.reason = reason
