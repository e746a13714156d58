"""The requests of other clients about a transaction: find out its state, end it, and delete old versions.

A client that meets a lock asks for the state of its primary (`check_txn_status`) and then resolves the lock by the
answer. The primary decides alone, and checking it can decide it: an expired lock is rolled back, and where there is
neither a lock nor a record, a protected rollback is written, so that the answer stays true. An asynchronous commit is
decided by all its keys: the client asks for the others too (`check_secondary_locks`). Garbage collection keeps, at and
below a safe point, one version of each key: the one that a reader at the safe point sees.

Rules: those of `percolator`. Locks at or below the safe point must have been resolved before garbage is collected; a
key that still has one is left alone.
"""

from __future__ import annotations

from enum import Enum

from msgspec import Struct
from msgspec.structs import replace

from drillyard.emulator.store.draft import Draft
from drillyard.emulator.store.mvcc import (
    MAX_TS,
    Lock,
    LockKind,
    TxnRecord,
    WriteKind,
    lock_on,
    plain_of,
    versions,
)
from drillyard.emulator.store.percolator import collapse, commit, forbid, has_expired, roll_back, roll_back_lock
from drillyard.emulator.store.refusals import AlreadyCommitted, PrimaryMismatch, TxnNotFound, TxnRefused

# ---- the state of a transaction ----


class TxnStatusAction(Enum):
    """The result of a check. The numbers are those of kvrpcpb.Action."""

    NONE = 0
    TTL_EXPIRE_ROLLBACK = 1
    LOCK_NOT_EXIST_ROLLBACK = 2
    MIN_COMMIT_TS_PUSHED = 3
    TTL_EXPIRE_PESSIMISTIC_ROLLBACK = 4
    LOCK_NOT_EXIST_DO_NOTHING = 5


class TxnStatus(Struct, frozen=True):
    """Alive while it has a lock; else committed at `commit_ts`, or rolled back if that is 0."""

    lock: Lock | None = None
    commit_ts: int = 0
    action: TxnStatusAction = TxnStatusAction.NONE


class StatusCheck(Struct, frozen=True):
    caller_start_ts: int
    current_ts: int
    rolls_back_if_missing: bool = False
    resolves_pessimistic_lock: bool = False
    verifies_primary: bool = False
    forces_two_phases: bool = False  # the client knows that an asynchronous commit fell back


def check_txn_status(draft: Draft, key: bytes, check: StatusCheck) -> TxnStatus:
    present = lock_on(draft.reading, key)
    if present is None or present.start_ts != draft.start_ts:
        return _check_missing(draft, key, present, check)
    if check.verifies_primary and plain_of(key) != present.primary:
        if check.resolves_pessimistic_lock or present.kind is not LockKind.PESSIMISTIC:
            raise TxnRefused(PrimaryMismatch(key, present))
        # A prewritten lock names this key as the primary, so this is the right one, and its lock is of an earlier try.
        status = _check_missing(draft, key, None, check)
        draft.release(key)
        return status
    if present.is_async and not check.forces_two_phases:
        return TxnStatus(present)  # its secondaries decide
    if present.kind is LockKind.PESSIMISTIC:
        ended = _status_of(draft.fate(key))
        if ended is not None:
            draft.release(key)  # taken by a late request
            return ended
    if has_expired(present, check.current_ts):
        if check.resolves_pessimistic_lock and present.kind is LockKind.PESSIMISTIC:
            draft.release(key)
            return TxnStatus(action=TxnStatusAction.TTL_EXPIRE_PESSIMISTIC_ROLLBACK)
        roll_back_lock(draft, key, present, collapses=True)
        return TxnStatus(action=TxnStatusAction.TTL_EXPIRE_ROLLBACK)
    return _push(draft, key, present, check)


def _status_of(fate: TxnRecord) -> TxnStatus | None:
    """None: nothing is recorded."""
    if fate.is_committed:
        assert fate.version is not None
        return TxnStatus(commit_ts=fate.version.commit_ts)
    return TxnStatus() if fate.is_rolled_back else None


def _push(draft: Draft, key: bytes, lock: Lock, check: StatusCheck) -> TxnStatus:
    """A reader need not wait for a transaction that can only commit after it. 0: its client does not allow that."""
    caller = check.caller_start_ts
    if lock.min_commit_ts and caller != MAX_TS and caller >= lock.min_commit_ts:
        lock = replace(lock, min_commit_ts=max(caller + 1, check.current_ts))
        draft.put_lock(key, lock)
    is_pushed = caller == MAX_TS or 0 < caller < lock.min_commit_ts
    return TxnStatus(lock, action=TxnStatusAction.MIN_COMMIT_TS_PUSHED if is_pushed else TxnStatusAction.NONE)


def _check_missing(draft: Draft, key: bytes, foreign: Lock | None, check: StatusCheck) -> TxnStatus:
    ended = _status_of(draft.fate(key))
    if ended is not None:
        return ended
    if not check.rolls_back_if_missing:
        raise TxnRefused(TxnNotFound(key, draft.start_ts))
    if check.resolves_pessimistic_lock:
        return TxnStatus(action=TxnStatusAction.LOCK_NOT_EXIST_DO_NOTHING)
    forbid(draft, key, foreign, is_protected=True)
    return TxnStatus(action=TxnStatusAction.LOCK_NOT_EXIST_ROLLBACK)


def heart_beat(draft: Draft, key: bytes, advised_ttl_ms: int) -> int:
    """Lets the primary's lock live longer; the answer is how long it does."""
    lock = draft.own_lock(key)
    if lock is None:
        raise TxnRefused(TxnNotFound(key, draft.start_ts))
    if advised_ttl_ms > lock.ttl_ms:
        draft.put_lock(key, replace(lock, ttl_ms=advised_ttl_ms))
    return max(lock.ttl_ms, advised_ttl_ms)


class Secondaries(Struct, frozen=True):
    """All the locks, or a commit, or (with neither) a rollback."""

    locks: tuple[tuple[bytes, Lock], ...] = ()
    commit_ts: int = 0


def check_secondary_locks(draft: Draft, keys: tuple[bytes, ...]) -> Secondaries:
    """Whether all of these keys were prewritten; a key that was not is never going to be."""
    locks: list[tuple[bytes, Lock]] = []
    for key in keys:
        present = lock_on(draft.reading, key)
        is_own = present is not None and present.start_ts == draft.start_ts
        if present is not None and is_own and present.kind is not LockKind.PESSIMISTIC:
            locks.append((key, present))
            continue
        if is_own:
            draft.release(key)
        ended = _status_of(draft.fate(key))
        if ended is None:
            forbid(draft, key, None if is_own else present, is_protected=True)
            if draft.rules >= 1:
                collapse(draft, key)
        return Secondaries(commit_ts=ended.commit_ts if ended is not None else 0)
    return Secondaries(tuple(locks))


# ---- resolving ----


def resolve(draft: Draft, key: bytes, commit_ts: int) -> None:
    """Ends the transaction on a key whose lock somebody has met: commits it, or with 0 rolls it back."""
    if commit_ts:
        commit(draft, key, commit_ts)
    else:
        roll_back(draft, key)


def resolve_if_locked(draft: Draft, key: bytes, commit_ts: int) -> None:
    """The same for a lock that was found by a scan and may be gone by now."""
    if draft.own_lock(key) is not None:
        resolve(draft, key, commit_ts)


def clean_up(draft: Draft, key: bytes, current_ts: int) -> int:
    """Rolls back a transaction whose lock has expired; a commit that was there before is the answer instead."""
    try:
        roll_back(draft, key, current_ts=current_ts, is_protected=True)
    except TxnRefused as refused:
        if isinstance(refused.reason, AlreadyCommitted):
            return refused.reason.commit_ts
        raise
    return 0


# ---- garbage ----


def collect_garbage(draft: Draft, key: bytes, safe_point: int) -> None:
    """Drops what no reader at or after the safe point can see."""
    lock = lock_on(draft.reading, key)
    if lock is not None and lock.start_ts <= safe_point:
        return
    is_covered = False
    for version in versions(draft.reading, key, safe_point):
        write = version.write
        if not is_covered and write.kind is WriteKind.PUT:
            is_covered = True
            continue
        is_covered = is_covered or write.kind is WriteKind.DELETE
        draft.delete_write(key, version.commit_ts)
        if write.kind is WriteKind.PUT and write.short_value is None:
            draft.delete_value(key, write.start_ts)
