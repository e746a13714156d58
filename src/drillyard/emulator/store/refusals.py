"""Why the command of a transaction is refused: one value for each kind of error that clients distinguish."""

from __future__ import annotations

from enum import Enum

from msgspec import Struct

from drillyard.emulator.store.mvcc import Lock


class KeyIsLocked(Struct, frozen=True):
    key: bytes
    lock: Lock


class ConflictReason(Enum):
    """The numbers are those of kvrpcpb.WriteConflict.Reason."""

    OPTIMISTIC = 1
    PESSIMISTIC_RETRY = 2
    SELF_ROLLED_BACK = 3
    RC_CHECK_TS = 4
    LAZY_UNIQUENESS_CHECK = 5


class WriteConflict(Struct, frozen=True):
    """Another transaction has committed since, or this one was rolled back."""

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
    """The lock to commit is gone: the transaction was rolled back. Clients retry the whole transaction."""

    key: bytes
    start_ts: int
    commit_ts: int


class LockLoss(Enum):
    """How it is known that a pessimistic lock is lost, in TiKV's words."""

    TAKEN = "LockTsMismatch"  # another transaction has the key
    RENEWED = "LockForUpdateTsMismatch"
    KEY_CHANGED = "LockMissingAmendFail"
    OTHER_KEY_CHANGED = "NonLockKeyConflict"  # one without a lock of its own, like an index entry


class PessimisticLockNotFound(Struct, frozen=True):
    """The prewrite relies on a pessimistic lock that is lost, and the key may have changed since."""

    key: bytes
    start_ts: int
    loss: LockLoss


class Aborted(Struct, frozen=True):
    """Everything that has no error field of its own: clients give up."""

    text: str


Reason = (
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
    | Aborted
)


class TxnRefused(Exception):
    def __init__(self, reason: Reason) -> None:
        super().__init__(str(reason))
        self.reason = reason
