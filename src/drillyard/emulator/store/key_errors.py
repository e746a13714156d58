"""Convert transaction errors and locks to the kvrpcpb messages that clients receive."""

from __future__ import annotations

from typing import Any

from drillyard.emulator.store.error_texts import mvcc_error
from drillyard.emulator.store.mvcc import Lock, LockKind, decode_user_key
from drillyard.emulator.store.txn_errors import (
    AlreadyCommitted,
    AlreadyExists,
    AssertionFailed,
    CommitTsExpired,
    KeyIsLocked,
    PessimisticLockNotFound,
    PrimaryMismatch,
    TxnAbortError,
    TxnErrorReason,
    TxnLockNotFound,
    TxnNotFound,
    WriteConflict,
)
from drillyard.wire import kvrpcpb


def add_key_error(answer: Any, reason: TxnErrorReason) -> None:
    """Add the error to a response, using its `errors` list or its single `error` field, whichever it has."""
    if "errors" in answer.DESCRIPTOR.fields_by_name:
        answer.errors.append(key_error(reason))
    else:
        answer.error.CopyFrom(key_error(reason))


_LOCK_OPS = {
    LockKind.PUT: kvrpcpb.Op.Put,
    LockKind.DELETE: kvrpcpb.Op.Del,
    LockKind.LOCK: kvrpcpb.Op.Lock,
    LockKind.PESSIMISTIC: kvrpcpb.Op.PessimisticLock,
}


def lock_info(key: bytes, lock: Lock) -> kvrpcpb.LockInfo:
    return kvrpcpb.LockInfo(
        primary_lock=lock.primary,
        lock_version=lock.start_ts,
        key=decode_user_key(key),
        lock_ttl=lock.ttl_ms,
        txn_size=lock.txn_size,
        lock_type=_LOCK_OPS[lock.kind],
        lock_for_update_ts=lock.for_update_ts,
        min_commit_ts=lock.min_commit_ts,
        use_async_commit=lock.is_async,
        secondaries=lock.secondaries,
    )


def key_error(reason: TxnErrorReason) -> kvrpcpb.KeyError:
    """Convert an error to a kvrpcpb.KeyError. Errors that have no dedicated field are reported as text."""
    match reason:
        case KeyIsLocked(key, lock):
            return kvrpcpb.KeyError(locked=lock_info(key, lock))
        case WriteConflict():
            return _conflict_error(reason)
        case AlreadyExists(key):
            return kvrpcpb.KeyError(already_exist=kvrpcpb.AlreadyExist(key=decode_user_key(key)))
        case AssertionFailed():
            return _assertion_error(reason)
        case CommitTsExpired(key, start_ts, commit_ts, min_commit_ts):
            expired = kvrpcpb.CommitTsExpired(
                start_ts=start_ts, attempted_commit_ts=commit_ts, key=decode_user_key(key), min_commit_ts=min_commit_ts
            )
            return kvrpcpb.KeyError(commit_ts_expired=expired)
        case TxnNotFound(key, start_ts):
            missing = kvrpcpb.TxnNotFound(start_ts=start_ts, primary_key=decode_user_key(key))
            return kvrpcpb.KeyError(txn_not_found=missing)
        case PrimaryMismatch(key, lock):
            return kvrpcpb.KeyError(primary_mismatch=kvrpcpb.PrimaryMismatch(lock_info=lock_info(key, lock)))
        case AlreadyCommitted(key, start_ts, commit_ts):
            text = mvcc_error("Committed", start_ts=start_ts, commit_ts=commit_ts, key=decode_user_key(key))
            return kvrpcpb.KeyError(abort=text)
        case TxnLockNotFound(key, start_ts, commit_ts):
            text = mvcc_error("TxnLockNotFound", start_ts=start_ts, commit_ts=commit_ts, key=decode_user_key(key))
            return kvrpcpb.KeyError(retryable=text)
        case PessimisticLockNotFound(key, start_ts, loss):
            text = mvcc_error("PessimisticLockNotFound", start_ts=start_ts, key=decode_user_key(key), reason=loss.value)
            return kvrpcpb.KeyError(abort=text)
        case TxnAbortError(text):
            return kvrpcpb.KeyError(abort=text)


def _conflict_error(reason: WriteConflict) -> kvrpcpb.KeyError:
    conflict = kvrpcpb.WriteConflict(
        start_ts=reason.start_ts,
        conflict_ts=reason.conflict_start_ts,
        key=decode_user_key(reason.key),
        primary=reason.primary,
        conflict_commit_ts=reason.conflict_commit_ts,
        reason=kvrpcpb.WriteConflict.Reason.Name(reason.reason.value),
    )
    text = mvcc_error(
        "WriteConflict",
        start_ts=reason.start_ts,
        conflict_start_ts=reason.conflict_start_ts,
        conflict_commit_ts=reason.conflict_commit_ts,
        key=conflict.key,
        primary=reason.primary,
        reason=kvrpcpb.WriteConflict.Reason.Name(reason.reason.value),
    )
    return kvrpcpb.KeyError(conflict=conflict, retryable=text)


def _assertion_error(reason: AssertionFailed) -> kvrpcpb.KeyError:
    asserted = kvrpcpb.Assertion.Exist if reason.must_exist else kvrpcpb.Assertion.NotExist
    failed = kvrpcpb.AssertionFailed(
        start_ts=reason.start_ts,
        key=decode_user_key(reason.key),
        assertion=asserted,
        existing_start_ts=reason.existing_start_ts,
        existing_commit_ts=reason.existing_commit_ts,
    )
    return kvrpcpb.KeyError(assertion_failed=failed)
