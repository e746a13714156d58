"""TiKV's variant of the Percolator transaction protocol: commit and rollback of a single key.

A client gets a start timestamp from PD, reads at that timestamp and buffers its writes. To commit, it picks one key
as the *primary* and *prewrites* every key, which stores the value under a lock that points to the primary. Once it
holds all the locks, it gets a commit timestamp and commits the primary, which replaces the lock with a commit record.
This is the transaction's commit point. The other keys are committed later, by the same client or by any client that
encounters their locks. `prewrite` describes the two faster commit protocols.

A client that encounters a lock checks the primary. If the primary is committed, the client commits the lock too. If
the primary lock has outlived its TTL, the client rolls it back and leaves a rollback record, which makes any delayed
prewrite or commit of that transaction fail. Otherwise the client waits.

A *pessimistic* transaction locks keys before it knows what it will write (see `pessimistic_locks`), and its prewrite
converts those locks to normal locks. Its `for_update_ts` is the timestamp of the newest commit that it may have seen.

- Each function reads the key's lock and write records, and then either buffers edits in `draft` or raises
  `TxnRejected`. The edits are applied atomically.
- Any command may be duplicated or delayed. A duplicate succeeds without changing anything, and a delayed command
  finds the commit or rollback record.
- A rollback record may be replaced by a later one on the same key (see `collapse_previous_rollback`) unless it is
  protected. Rollbacks of a primary are protected, as are rollbacks caused by another client's cleanup or status
  check.
- If a transaction's start timestamp equals another's commit timestamp, their records would collide. The commit record
  is then flagged with `has_overlapped_rollback`.
- Physical time comes from the request, so every replica reaches the same result.

All keys in this module are encoded. See `lock_waiting` for lock waits and `reads` for reads.
"""

from __future__ import annotations

from msgspec.structs import replace

from drillyard.emulator.store.mvcc import (
    Lock,
    LockKind,
    TxnRecord,
    WriteKind,
    WriteRecord,
    decode_user_key,
    load_lock,
    make_rollback_record,
    newest_version,
    physical_ms,
)
from drillyard.emulator.store.txn_buffer import TxnBuffer
from drillyard.emulator.store.txn_errors import (
    AlreadyCommitted,
    CommitTsExpired,
    KeyIsLocked,
    TxnLockNotFound,
    TxnRejected,
)

_WRITE_KIND_BY_LOCK_KIND = {
    LockKind.PUT: WriteKind.PUT,
    LockKind.DELETE: WriteKind.DELETE,
    LockKind.LOCK: WriteKind.LOCK,
}


# ---- commit ----


def commit(draft: TxnBuffer, key: bytes, commit_ts: int) -> None:
    """Commit the key by replacing the transaction's lock with a commit record."""
    lock = draft.own_lock(key)
    if lock is None:
        if not draft.txn_record(key).is_committed:
            raise TxnRejected(TxnLockNotFound(key, draft.start_ts, commit_ts))
        return  # a duplicate request, or another client has already resolved the lock
    if commit_ts < lock.min_commit_ts:
        raise TxnRejected(CommitTsExpired(key, draft.start_ts, commit_ts, lock.min_commit_ts))
    if lock.kind is LockKind.PESSIMISTIC:
        # The transaction never wrote this key, or a delayed request locked it again after the commit. Only release
        # the lock, because a new write record could overwrite the real commit record.
        draft.release_lock(key)
        return
    is_overlapped = commit_ts in lock.rollbacks
    write = WriteRecord(
        _WRITE_KIND_BY_LOCK_KIND[lock.kind], draft.start_ts, lock.short_value, has_overlapped_rollback=is_overlapped
    )
    draft.put_write(key, commit_ts, write)
    draft.release_lock(key, commit_ts)


# ---- rollback ----


def roll_back(draft: TxnBuffer, key: bytes, *, current_ts: int = 0, is_protected: bool = False) -> None:
    """Roll back the transaction on this key, even if it never locked the key.

    If `current_ts` is given, an existing lock is rolled back only if it has expired by then.
    """
    present = load_lock(draft.reading, key)
    if present is not None and present.start_ts == draft.start_ts:
        if current_ts and not has_expired(present, current_ts):
            raise TxnRejected(KeyIsLocked(key, present))
        roll_back_lock(draft, key, present, collapses=not is_protected)
        return
    record = draft.txn_record(key)
    if record.is_committed:
        assert record.version is not None
        raise TxnRejected(AlreadyCommitted(key, draft.start_ts, record.version.commit_ts))
    if not record.is_rolled_back:
        roll_back_missing_lock(draft, key, present, is_protected=is_protected)


def has_expired(lock: Lock, current_ts: int) -> bool:
    return physical_ms(lock.start_ts) + lock.ttl_ms < physical_ms(current_ts)


def roll_back_lock(draft: TxnBuffer, key: bytes, lock: Lock, *, collapses: bool) -> None:
    record = draft.txn_record(key)
    if not record.is_rolled_back and not record.is_committed:
        if lock.kind is LockKind.PUT and lock.short_value is None:
            draft.delete_value(key, lock.start_ts)
        _write_rollback(draft, key, record, is_protected=decode_user_key(key) == lock.primary)
        if collapses:
            collapse_previous_rollback(draft, key)
    draft.release_lock(key)


def roll_back_missing_lock(draft: TxnBuffer, key: bytes, foreign: Lock | None, *, is_protected: bool) -> None:
    """Write a rollback record for a key that the transaction has not locked, so that a delayed prewrite fails."""
    record = draft.txn_record(key)
    if not is_protected:
        collapse_previous_rollback(draft, key)
    if is_protected and record.covered is None and foreign is not None and _may_commit_at(foreign, draft.start_ts):
        # If the lock holder commits at exactly this timestamp, its commit record must preserve the rollback.
        draft.put_lock(key, replace(foreign, rollbacks=(*foreign.rollbacks, draft.start_ts)))
    _write_rollback(draft, key, record, is_protected=is_protected)


def _may_commit_at(lock: Lock, ts: int) -> bool:
    return lock.start_ts < ts and lock.min_commit_ts <= ts


def _write_rollback(draft: TxnBuffer, key: bytes, fate: TxnRecord, *, is_protected: bool) -> None:
    if fate.covered is None:
        draft.put_write(key, draft.start_ts, make_rollback_record(draft.start_ts, is_protected=is_protected))
    elif is_protected:  # another transaction's commit record already occupies this timestamp
        draft.put_write(key, draft.start_ts, replace(fate.covered.write, has_overlapped_rollback=True))


def collapse_previous_rollback(draft: TxnBuffer, key: bytes) -> None:
    """Delete the preceding rollback record unless it is protected, so that failed attempts do not slow down reads."""
    before = newest_version(draft.reading, key, draft.start_ts - 1)
    if before is not None and before.write.kind is WriteKind.ROLLBACK and not before.write.is_protected:
        draft.delete_write(key, before.commit_ts)
