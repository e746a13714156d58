"""Pessimistic locks, which a transaction acquires before prewrite. They block writers but not readers.

A lock request fails with a write conflict if the key was committed after its `for_update_ts`. If the request forces
the lock (`accepts_conflict`), it succeeds instead and returns the newest value with its timestamp.

A forced request may arrive after its transaction has committed and lock the key again. A pessimistic lock therefore
does not prove that its transaction is still running, and `lock_resolution` checks the write records first.
"""

from __future__ import annotations

from msgspec import Struct
from msgspec.structs import replace

from drillyard.emulator.store.error_texts import mvcc_error
from drillyard.emulator.store.mvcc import (
    Lock,
    LockKind,
    Version,
    decode_user_key,
    has_value_at,
    load_lock,
    newest_put_or_delete,
    newest_version,
    value_at,
)
from drillyard.emulator.store.prewrite import check_not_exists, lock_type_mismatch_error
from drillyard.emulator.store.txn_buffer import TxnBuffer
from drillyard.emulator.store.txn_errors import (
    AlreadyExists,
    ConflictReason,
    KeyIsLocked,
    TxnAbortError,
    TxnRejected,
    WriteConflict,
)


class PessimisticLockOptions(Struct, frozen=True):
    """The parameters shared by all keys in a pessimistic lock request."""

    primary: bytes
    ttl_ms: int
    for_update_ts: int
    min_commit_ts: int = 0
    returns_values: bool = False
    checks_existence: bool = False
    only_if_exists: bool = False
    accepts_conflict: bool = False


class PessimisticLockResult(Struct, frozen=True):
    """The result of locking one key.

    `value` is None if the key does not exist. If the request only checks existence, an existing key has an empty
    value.
    """

    value: bytes | None = None
    conflict_ts: int = 0


def acquire_pessimistic_lock(
    draft: TxnBuffer, txn: PessimisticLockOptions, key: bytes, *, needs_absence: bool = False
) -> PessimisticLockResult:
    if txn.only_if_exists and not txn.returns_values:
        raise TxnRejected(_abort_error("LockIfExistsFailed", draft, key))
    present = load_lock(draft.reading, key)
    if present is not None:
        return _reacquire_lock(draft, txn, key, present, needs_absence=needs_absence)
    newest = newest_version(draft.reading, key)
    for_update_ts, conflict_ts, value = txn.for_update_ts, 0, None
    if newest is not None:
        if newest.commit_ts > for_update_ts:
            if not txn.accepts_conflict:
                raise _write_conflict_error(draft, txn, key, newest)
            conflict_ts = for_update_ts = newest.commit_ts
        if draft.txn_record(key).is_rolled_back:
            raise TxnRejected(_abort_error("PessimisticLockRolledBack", draft, key))
        if needs_absence:
            _check_absence(draft, txn, key, newest)
        value = _value_to_return(draft, txn, key, for_update_ts, conflict_ts)
    if value is not None or not txn.only_if_exists:
        draft.put_lock(key, _build_lock(draft, txn, for_update_ts))
        draft.newly_locked.append(key)
    elif conflict_ts and newest is not None:
        raise _write_conflict_error(draft, txn, key, newest)
    return PessimisticLockResult(value, conflict_ts)


def _reacquire_lock(
    draft: TxnBuffer, txn: PessimisticLockOptions, key: bytes, present: Lock, *, needs_absence: bool
) -> PessimisticLockResult:
    if present.start_ts != draft.start_ts:
        raise TxnRejected(KeyIsLocked(key, present))
    if present.kind is not LockKind.PESSIMISTIC:
        raise TxnRejected(lock_type_mismatch_error(draft, key, is_pessimistic=False))
    for_update_ts, conflict_ts = txn.for_update_ts, 0
    if txn.accepts_conflict and for_update_ts < present.for_update_ts:
        conflict_ts = for_update_ts = present.for_update_ts
    if needs_absence:
        newest = newest_put_or_delete(draft.reading, key, for_update_ts)
        if newest is not None:
            _check_absence(draft, txn, key, newest)
    value = _value_to_return(draft, txn, key, for_update_ts, conflict_ts)
    if for_update_ts > present.for_update_ts:
        draft.put_lock(key, replace(_build_lock(draft, txn, for_update_ts), rollbacks=present.rollbacks))
    return PessimisticLockResult(value, conflict_ts)


def _abort_error(name: str, draft: TxnBuffer, key: bytes) -> TxnAbortError:
    return TxnAbortError(mvcc_error(name, start_ts=draft.start_ts, key=decode_user_key(key)))


def _write_conflict_error(draft: TxnBuffer, txn: PessimisticLockOptions, key: bytes, newest: Version) -> TxnRejected:
    starts, commits, reason = newest.write.start_ts, newest.commit_ts, ConflictReason.PESSIMISTIC_RETRY
    return TxnRejected(WriteConflict(key, draft.start_ts, starts, commits, txn.primary, reason))


def _check_absence(draft: TxnBuffer, txn: PessimisticLockOptions, key: bytes, newest: Version) -> None:
    """Check that the key does not exist.

    If the key was written after the client read it, report a write conflict so that the client repeats the read.
    """
    try:
        check_not_exists(draft, key, newest)
    except TxnRejected as refused:
        if isinstance(refused.reason, AlreadyExists) and newest.commit_ts > txn.for_update_ts:
            raise _write_conflict_error(draft, txn, key, newest) from refused
        raise


def _build_lock(draft: TxnBuffer, txn: PessimisticLockOptions, for_update_ts: int) -> Lock:
    return Lock(
        LockKind.PESSIMISTIC,
        txn.primary,
        draft.start_ts,
        txn.ttl_ms,
        for_update_ts=for_update_ts,
        min_commit_ts=txn.min_commit_ts,
    )


def _value_to_return(
    draft: TxnBuffer, txn: PessimisticLockOptions, key: bytes, at: int, conflict_ts: int
) -> bytes | None:
    if txn.returns_values or conflict_ts:
        return value_at(draft.reading, key, at)
    if txn.checks_existence:
        return b"" if has_value_at(draft.reading, key, at) else None
    return None


def roll_back_pessimistic_lock(draft: TxnBuffer, key: bytes, for_update_ts: int) -> None:
    """Release the transaction's pessimistic lock, unless it was reacquired with a newer `for_update_ts`."""
    lock = draft.own_lock(key)
    if lock is not None and lock.kind is LockKind.PESSIMISTIC and lock.for_update_ts <= for_update_ts:
        draft.release_lock(key)
