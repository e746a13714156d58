"""Percolator, as TiKV does it: how transactions work here, and what a commit and a rollback do to one key.

The protocol in short. A client takes a timestamp from PD, reads as of it, and gathers its writes. To commit, it picks
one key as the *primary* and *prewrites* every key: the value goes in, under a lock that names the primary. When all
locks are held it takes a second timestamp and *commits the primary*: its lock is replaced by a record of the commit.
That is the moment at which the transaction is decided; the other keys are committed afterwards, by the client or by
anybody who meets their locks. A client that meets a lock checks its primary. If there is a record of the commit, the
lock is committed too. If the primary's lock is older than its time to live, the transaction is rolled back there, and
a rollback record is written, so that a late prewrite or commit of the same transaction fails. Otherwise it waits.
`prewrite` explains the two shorter ways to commit.

A *pessimistic* transaction locks keys before it knows what to write (`pessimistic_locks`). Its prewrite turns these
locks into real ones. The newest commit that it may have seen is its `for_update_ts`.

Rules:
- Each function reads the key's lock and records, and either adds edits to the draft or raises `TxnRefused`. A draft is
  applied as a whole or not at all.
- Every command may come twice, or late: a repeated one changes nothing and succeeds, a late one meets the record.
- A record of a rollback may be dropped in favour of a later one on the same key (`collapse`) unless it is protected:
  that of a primary, and one that another client caused by `cleanup` or by a check, stay.
- A transaction that began exactly when another one committed shares the place of its rollback with that commit's
  record, which is then marked (`has_overlapped_rollback`).
- Physical time comes in the requests, so each replica decides the same.

Keys are in their encoded form here. Waiting for locks is not done here (`lock_waiting`), nor reading (`reads`).
"""

from __future__ import annotations

from msgspec.structs import replace

from drillyard.emulator.store.draft import Draft
from drillyard.emulator.store.mvcc import (
    Lock,
    LockKind,
    TxnRecord,
    WriteKind,
    WriteRecord,
    lock_on,
    newest_version,
    physical_ms,
    plain_of,
    rollback_of,
)
from drillyard.emulator.store.refusals import (
    AlreadyCommitted,
    CommitTsExpired,
    KeyIsLocked,
    TxnLockNotFound,
    TxnRefused,
)

_WRITE_OF = {LockKind.PUT: WriteKind.PUT, LockKind.DELETE: WriteKind.DELETE, LockKind.LOCK: WriteKind.LOCK}


# ---- commit ----


def commit(draft: Draft, key: bytes, commit_ts: int) -> None:
    """Replaces the lock by a record."""
    lock = draft.own_lock(key)
    if lock is None:
        if not draft.fate(key).is_committed:
            raise TxnRefused(TxnLockNotFound(key, draft.start_ts, commit_ts))
        return  # it came before, or another client has resolved the lock
    if commit_ts < lock.min_commit_ts:
        raise TxnRefused(CommitTsExpired(key, draft.start_ts, commit_ts, lock.min_commit_ts))
    if lock.kind is LockKind.PESSIMISTIC:
        # Left over on a key that the transaction did not write in the end, or taken again by a late request after the
        # commit: then a record of it would replace the one of the commit.
        draft.release(key)
        return
    is_overlapped = commit_ts in lock.rollbacks
    write = WriteRecord(_WRITE_OF[lock.kind], draft.start_ts, lock.short_value, has_overlapped_rollback=is_overlapped)
    draft.put_write(key, commit_ts, write)
    draft.release(key, commit_ts)


# ---- rollback ----


def roll_back(draft: Draft, key: bytes, *, current_ts: int = 0, is_protected: bool = False) -> None:
    """Ends the transaction on the key, whether it ever came there or not. With a time: only if its lock has expired."""
    present = lock_on(draft.reading, key)
    if present is not None and present.start_ts == draft.start_ts:
        if current_ts and not has_expired(present, current_ts):
            raise TxnRefused(KeyIsLocked(key, present))
        roll_back_lock(draft, key, present, collapses=not is_protected)
        return
    fate = draft.fate(key)
    if fate.is_committed:
        assert fate.version is not None
        raise TxnRefused(AlreadyCommitted(key, draft.start_ts, fate.version.commit_ts))
    if not fate.is_rolled_back:
        forbid(draft, key, present, is_protected=is_protected)


def has_expired(lock: Lock, current_ts: int) -> bool:
    return physical_ms(lock.start_ts) + lock.ttl_ms < physical_ms(current_ts)


def roll_back_lock(draft: Draft, key: bytes, lock: Lock, *, collapses: bool) -> None:
    fate = draft.fate(key)
    if not fate.is_rolled_back and not fate.is_committed:
        if lock.kind is LockKind.PUT and lock.short_value is None:
            draft.delete_value(key, lock.start_ts)
        _write_rollback(draft, key, fate, is_protected=plain_of(key) == lock.primary)
        if collapses:
            collapse(draft, key)
    draft.release(key)


def forbid(draft: Draft, key: bytes, foreign: Lock | None, *, is_protected: bool) -> None:
    """Writes a rollback where the transaction has never been, so that its late prewrite fails."""
    fate = draft.fate(key)
    if not is_protected:
        collapse(draft, key)
    if is_protected and fate.covered is None and foreign is not None and _may_commit_at(foreign, draft.start_ts):
        # If the holder of the lock commits at exactly this timestamp, its record has to carry the rollback too.
        draft.put_lock(key, replace(foreign, rollbacks=(*foreign.rollbacks, draft.start_ts)))
    _write_rollback(draft, key, fate, is_protected=is_protected)


def _may_commit_at(lock: Lock, ts: int) -> bool:
    return lock.start_ts < ts and lock.min_commit_ts <= ts


def _write_rollback(draft: Draft, key: bytes, fate: TxnRecord, *, is_protected: bool) -> None:
    if fate.covered is None:
        draft.put_write(key, draft.start_ts, rollback_of(draft.start_ts, is_protected=is_protected))
    elif is_protected:  # the place is taken by another's commit
        draft.put_write(key, draft.start_ts, replace(fate.covered.write, has_overlapped_rollback=True))


def collapse(draft: Draft, key: bytes) -> None:
    """Drops the rollback before this one: records of many failed attempts would slow down every reader."""
    before = newest_version(draft.reading, key, draft.start_ts - 1)
    if before is not None and before.write.kind is WriteKind.ROLLBACK and not before.write.is_protected:
        draft.delete_write(key, before.commit_ts)
