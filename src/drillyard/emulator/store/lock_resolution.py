"""Transaction status checks, lock resolution and MVCC garbage collection.

A client that encounters a lock queries the status of the lock's primary key (`check_txn_status`) and resolves the
lock accordingly. The check itself can decide the outcome. An expired primary lock is rolled back. If the primary has
neither a lock nor a write record, a protected rollback is written so that the transaction can never commit. The
outcome of an async commit depends on all its keys, so the client also calls `check_secondary_locks`.

Garbage collection keeps the version of each key that is visible at the safe point, and deletes all older versions.
Locks at or before the safe point must be resolved first, and keys that still have such a lock are skipped.

The rules listed in `percolator` apply here too.
"""

from __future__ import annotations

from enum import Enum

from msgspec import Struct
from msgspec.structs import replace

from drillyard.emulator.store.mvcc import (
    MAX_TS,
    Lock,
    LockKind,
    TxnRecord,
    WriteKind,
    decode_user_key,
    iter_versions,
    load_lock,
)
from drillyard.emulator.store.percolator import (
    collapse_previous_rollback,
    commit,
    has_expired,
    roll_back,
    roll_back_lock,
    roll_back_missing_lock,
)
from drillyard.emulator.store.txn_buffer import TxnBuffer
from drillyard.emulator.store.txn_errors import AlreadyCommitted, PrimaryMismatch, TxnNotFound, TxnRejected

# ---- transaction status ----


class TxnStatusAction(Enum):
    """The action that a status check took. The values match kvrpcpb.Action."""

    NONE = 0
    TTL_EXPIRE_ROLLBACK = 1
    LOCK_NOT_EXIST_ROLLBACK = 2
    MIN_COMMIT_TS_PUSHED = 3
    TTL_EXPIRE_PESSIMISTIC_ROLLBACK = 4
    LOCK_NOT_EXIST_DO_NOTHING = 5


class TxnStatus(Struct, frozen=True):
    """A transaction's status: running if `lock` is set, committed if `commit_ts` is set, and otherwise rolled back."""

    lock: Lock | None = None
    commit_ts: int = 0
    action: TxnStatusAction = TxnStatusAction.NONE


class TxnStatusOptions(Struct, frozen=True):
    caller_start_ts: int
    current_ts: int
    rolls_back_if_missing: bool = False
    resolves_pessimistic_lock: bool = False
    verifies_primary: bool = False
    forces_two_phases: bool = False  # the client knows that the async commit fell back to two-phase commit


def check_txn_status(draft: TxnBuffer, key: bytes, check: TxnStatusOptions) -> TxnStatus:
    present = load_lock(draft.reading, key)
    if present is None or present.start_ts != draft.start_ts:
        return _check_missing_lock(draft, key, present, check)
    if check.verifies_primary and decode_user_key(key) != present.primary:
        if check.resolves_pessimistic_lock or present.kind is not LockKind.PESSIMISTIC:
            raise TxnRejected(PrimaryMismatch(key, present))
        # The client found a prewrite lock that names this key as the primary, so the request is valid. The
        # pessimistic lock on this key is left over from an earlier attempt.
        status = _check_missing_lock(draft, key, None, check)
        draft.release_lock(key)
        return status
    if present.is_async and not check.forces_two_phases:
        return TxnStatus(present)  # the outcome depends on the secondary locks
    if present.kind is LockKind.PESSIMISTIC:
        ended = _status_from_record(draft.txn_record(key))
        if ended is not None:
            draft.release_lock(key)  # the lock was acquired by a delayed request
            return ended
    if has_expired(present, check.current_ts):
        if check.resolves_pessimistic_lock and present.kind is LockKind.PESSIMISTIC:
            draft.release_lock(key)
            return TxnStatus(action=TxnStatusAction.TTL_EXPIRE_PESSIMISTIC_ROLLBACK)
        roll_back_lock(draft, key, present, collapses=True)
        return TxnStatus(action=TxnStatusAction.TTL_EXPIRE_ROLLBACK)
    return _push_min_commit_ts(draft, key, present, check)


def _status_from_record(fate: TxnRecord) -> TxnStatus | None:
    """Convert a commit or rollback record to a status. Return None if there is neither."""
    if fate.is_committed:
        assert fate.version is not None
        return TxnStatus(commit_ts=fate.version.commit_ts)
    return TxnStatus() if fate.is_rolled_back else None


def _push_min_commit_ts(draft: TxnBuffer, key: bytes, lock: Lock, check: TxnStatusOptions) -> TxnStatus:
    """Push the lock's `min_commit_ts` past the reader's timestamp, so that the reader does not have to wait.

    A `min_commit_ts` of 0 means that the lock's owner does not allow pushing.
    """
    caller = check.caller_start_ts
    if lock.min_commit_ts and caller != MAX_TS and caller >= lock.min_commit_ts:
        lock = replace(lock, min_commit_ts=max(caller + 1, check.current_ts))
        draft.put_lock(key, lock)
    is_pushed = caller == MAX_TS or 0 < caller < lock.min_commit_ts
    return TxnStatus(lock, action=TxnStatusAction.MIN_COMMIT_TS_PUSHED if is_pushed else TxnStatusAction.NONE)


def _check_missing_lock(draft: TxnBuffer, key: bytes, foreign: Lock | None, check: TxnStatusOptions) -> TxnStatus:
    ended = _status_from_record(draft.txn_record(key))
    if ended is not None:
        return ended
    if not check.rolls_back_if_missing:
        raise TxnRejected(TxnNotFound(key, draft.start_ts))
    if check.resolves_pessimistic_lock:
        return TxnStatus(action=TxnStatusAction.LOCK_NOT_EXIST_DO_NOTHING)
    roll_back_missing_lock(draft, key, foreign, is_protected=True)
    return TxnStatus(action=TxnStatusAction.LOCK_NOT_EXIST_ROLLBACK)


def extend_lock_ttl(draft: TxnBuffer, key: bytes, advised_ttl_ms: int) -> int:
    """Extend the primary lock's TTL and return the resulting TTL in milliseconds."""
    lock = draft.own_lock(key)
    if lock is None:
        raise TxnRejected(TxnNotFound(key, draft.start_ts))
    if advised_ttl_ms > lock.ttl_ms:
        draft.put_lock(key, replace(lock, ttl_ms=advised_ttl_ms))
    return max(lock.ttl_ms, advised_ttl_ms)


class SecondaryLocksStatus(Struct, frozen=True):
    """The result of CheckSecondaryLocks.

    It holds the locks if every key is still locked, or the commit timestamp if the transaction has committed. Both
    are empty if the transaction was rolled back.
    """

    locks: tuple[tuple[bytes, Lock], ...] = ()
    commit_ts: int = 0


def check_secondary_locks(draft: TxnBuffer, keys: tuple[bytes, ...]) -> SecondaryLocksStatus:
    """Check whether all the keys were prewritten.

    The first key that is neither prewritten nor committed is rolled back, so that a delayed prewrite cannot succeed.
    """
    locks: list[tuple[bytes, Lock]] = []
    for key in keys:
        present = load_lock(draft.reading, key)
        is_own = present is not None and present.start_ts == draft.start_ts
        if present is not None and is_own and present.kind is not LockKind.PESSIMISTIC:
            locks.append((key, present))
            continue
        if is_own:
            draft.release_lock(key)
        ended = _status_from_record(draft.txn_record(key))
        if ended is None:
            roll_back_missing_lock(draft, key, None if is_own else present, is_protected=True)
            if draft.rules >= 1:
                collapse_previous_rollback(draft, key)
        return SecondaryLocksStatus(commit_ts=ended.commit_ts if ended is not None else 0)
    return SecondaryLocksStatus(tuple(locks))


# ---- lock resolution ----


def resolve(draft: TxnBuffer, key: bytes, commit_ts: int) -> None:
    """Resolve the transaction's lock on the key: commit it, or roll it back if `commit_ts` is 0."""
    if commit_ts:
        commit(draft, key, commit_ts)
    else:
        roll_back(draft, key)


def resolve_if_locked(draft: TxnBuffer, key: bytes, commit_ts: int) -> None:
    """Resolve a lock that a scan found, unless it has been released since."""
    if draft.own_lock(key) is not None:
        resolve(draft, key, commit_ts)


def clean_up(draft: TxnBuffer, key: bytes, current_ts: int) -> int:
    """Roll back a transaction whose lock has expired. Return 0, or the commit timestamp if it already committed."""
    try:
        roll_back(draft, key, current_ts=current_ts, is_protected=True)
    except TxnRejected as refused:
        if isinstance(refused.reason, AlreadyCommitted):
            return refused.reason.commit_ts
        raise
    return 0


# ---- garbage collection ----


def collect_garbage(draft: TxnBuffer, key: bytes, safe_point: int) -> None:
    """Delete the key's versions that are invisible to all readers at or after the safe point."""
    lock = load_lock(draft.reading, key)
    if lock is not None and lock.start_ts <= safe_point:
        return
    is_covered = False
    for version in iter_versions(draft.reading, key, safe_point):
        write = version.write
        if not is_covered and write.kind is WriteKind.PUT:
            is_covered = True
            continue
        is_covered = is_covered or write.kind is WriteKind.DELETE
        draft.delete_write(key, version.commit_ts)
        if write.kind is WriteKind.PUT and write.short_value is None:
            draft.delete_value(key, write.start_ts)
