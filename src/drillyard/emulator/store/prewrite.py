"""Prewrite, the first phase of a commit.

Every key in the request is checked first. If all checks pass, the keys are written using one of three protocols:

- Two-phase commit (2PC) locks each key and stores its value. The client commits the primary in a second request.
- Async commit writes the same locks, but the transaction counts as committed once all its keys are prewritten, and
  the client may then report success. The primary lock lists the secondary keys, so that any client can determine the
  outcome later.
- One-phase commit (1PC) writes the commit records directly, without locks. The transaction must fit in one request.

For async commit and 1PC, the store chooses the commit timestamp. The commit must come after every read that did not
see the transaction. The store therefore chooses a timestamp above `read_ts`, the leader's highest read timestamp when
the command was proposed. The whole request falls back to 2PC if the commit timestamp would exceed `max_commit_ts`, or
if an earlier attempt fell back. A timestamp of 0 in the response signals the fallback.
"""

from __future__ import annotations

from collections.abc import Iterator
from enum import Enum

from msgspec import Struct, field
from msgspec.structs import replace

from drillyard.emulator.store.error_texts import mvcc_error
from drillyard.emulator.store.mvcc import (
    SHORT_VALUE_BYTES,
    Lock,
    LockKind,
    Version,
    WriteKind,
    WriteRecord,
    decode_user_key,
    has_value_at,
    iter_versions,
    load_lock,
    newest_put_or_delete,
)
from drillyard.emulator.store.txn_buffer import TxnBuffer
from drillyard.emulator.store.txn_errors import (
    AlreadyExists,
    AssertionFailed,
    ConflictReason,
    KeyIsLocked,
    LockNotFoundReason,
    PessimisticLockNotFound,
    TxnAbortError,
    TxnRejected,
    WriteConflict,
)

KEYS_PER_SLICE = 64  # a large request yields to other work after this many keys


class MutationOp(Enum):
    PUT = "put"
    DELETE = "delete"
    LOCK = "lock"
    INSERT = "insert"  # a put that fails if the key exists
    CHECK_NOT_EXISTS = "check not exists"  # only checks, and writes nothing

    @property
    def must_not_exist(self) -> bool:
        return self in (MutationOp.INSERT, MutationOp.CHECK_NOT_EXISTS)


_LOCK_KIND_BY_OP = {
    MutationOp.PUT: LockKind.PUT,
    MutationOp.INSERT: LockKind.PUT,
    MutationOp.DELETE: LockKind.DELETE,
    MutationOp.LOCK: LockKind.LOCK,
}
_WRITE_KIND_BY_LOCK_KIND = {
    LockKind.PUT: WriteKind.PUT,
    LockKind.DELETE: WriteKind.DELETE,
    LockKind.LOCK: WriteKind.LOCK,
}


class PessimisticCheck(Enum):
    """The check that a pessimistic prewrite runs on a key. The values match kvrpcpb's PessimisticAction."""

    NOTHING = 0  # the key was not locked and needs no check, e.g. an index entry of a locked row
    OWN_LOCK = 1  # the key must still have this transaction's pessimistic lock
    CONSTRAINTS = 2  # check for conflicts as in an optimistic transaction


class AssertionLevel(Enum):
    OFF = 0
    FAST = 1  # check only if the write record has to be read anyway
    STRICT = 2


class CommitProtocol(Enum):
    """How the transaction is committed."""

    TWO_PHASES = "two phases"
    ASYNC = "asynchronous"
    ONE_PHASE = "one phase"


class PrewriteOptions(Struct, frozen=True):
    """The parameters shared by all keys in a prewrite request."""

    primary: bytes
    ttl_ms: int
    txn_size: int = 0
    for_update_ts: int = 0
    min_commit_ts: int = 0
    skips_checks: bool = False
    is_retry: bool = False
    assertion_level: AssertionLevel = AssertionLevel.OFF
    way: CommitProtocol = CommitProtocol.TWO_PHASES
    is_async: bool = False  # may also be set together with ONE_PHASE
    secondaries: tuple[bytes, ...] = ()
    max_commit_ts: int = 0  # 0 means no limit

    @property
    def is_pessimistic(self) -> bool:
        return self.for_update_ts != 0


class Mutation(Struct, frozen=True):
    op: MutationOp
    key: bytes
    value: bytes = b""
    check: PessimisticCheck = PessimisticCheck.NOTHING
    must_exist: bool | None = None  # the client's assertion about whether the key exists, if any
    expected_for_update_ts: int | None = None


class PrewriteResult(Struct, frozen=True):
    """The result of a prewrite request. Both timestamps are 0 if the transaction needs a second phase."""

    min_commit_ts: int = 0
    one_pc_commit_ts: int = 0
    locked: tuple[KeyIsLocked, ...] = ()  # conflicting locks; if there are any, nothing was written


class _KeyCheckResults(Struct):
    """The accumulated results of checking the keys in a prewrite request."""

    # (mutation, new lock, whether it replaces a pessimistic lock)
    writes: list[tuple[Mutation, Lock, bool]] = field(default_factory=list)
    repeated: list[Lock] = field(default_factory=list)  # locks left by an earlier attempt at this request
    locked: list[KeyIsLocked] = field(default_factory=list)
    broken_assertion: TxnRejected | None = None
    has_reads: bool = False  # some keys are only checked, not locked


def prewrite(draft: TxnBuffer, txn: PrewriteOptions, mutations: Iterator[Mutation]) -> Iterator[PrewriteResult | None]:
    """Prewrite the mutations, yielding None after each batch of keys and then the result.

    Raise `TxnRejected` if the request is rejected.
    """
    checked = _KeyCheckResults()
    for number, mutation in enumerate(mutations, 1):
        try:
            _check_mutation(draft, txn, mutation, checked)
        except TxnRejected as refused:
            committed = _result_if_late_duplicate(draft, txn, mutation.key, refused)
            if committed is not None:
                yield committed
                return
            if isinstance(refused.reason, KeyIsLocked):
                checked.locked.append(refused.reason)
            elif isinstance(refused.reason, AssertionFailed):  # deferred, as other errors are more informative
                checked.broken_assertion = checked.broken_assertion or refused
            else:
                raise
        if number % KEYS_PER_SLICE == 0:
            yield None
    if checked.broken_assertion is not None:
        raise checked.broken_assertion
    result = _write_checked_keys(draft, txn, checked)
    if checked.locked:  # TiKV still returns the min_commit_ts computed for the other keys
        draft.clear()
        has_others = checked.writes or checked.repeated or checked.has_reads
        result = PrewriteResult(result.min_commit_ts if has_others else 0, locked=tuple(checked.locked))
    yield result


def _result_if_late_duplicate(
    draft: TxnBuffer, txn: PrewriteOptions, key: bytes, refused: TxnRejected
) -> PrewriteResult | None:
    """Return a successful result if the prewrite was rejected only because its transaction has already committed.

    This happens with delayed or duplicate requests. Return None for a real conflict.
    """
    reason = refused.reason
    is_newer = isinstance(reason, WriteConflict) and reason.conflict_commit_ts > reason.start_ts
    if is_newer or isinstance(reason, KeyIsLocked | PessimisticLockNotFound):
        return _result_if_committed(draft, txn, key)
    return None


def _result_if_committed(draft: TxnBuffer, txn: PrewriteOptions, key: bytes) -> PrewriteResult | None:
    record = draft.txn_record(key)
    if not record.is_committed or record.version is None:
        return None
    draft.clear()
    return _build_result(txn, record.version.commit_ts)


def _build_result(txn: PrewriteOptions, commit_ts: int) -> PrewriteResult:
    return PrewriteResult(commit_ts if txn.is_async else 0, commit_ts if txn.way is CommitProtocol.ONE_PHASE else 0)


# ---- per-key checks ----


def _check_mutation(draft: TxnBuffer, txn: PrewriteOptions, mutation: Mutation, checked: _KeyCheckResults) -> None:
    if txn.is_pessimistic and mutation.op is MutationOp.CHECK_NOT_EXISTS:
        raise TxnRejected(TxnAbortError("cannot handle checkNotExists in pessimistic prewrite"))
    present = load_lock(draft.reading, mutation.key)
    if present is not None and present.start_ts != draft.start_ts:
        _raise_lock_conflict(draft, txn, mutation, present)
    if present is not None and present.kind is not LockKind.PESSIMISTIC:
        checked.repeated.append(present)
        return
    read: tuple[Version | None, ...] = ()
    if present is None and mutation.check is PessimisticCheck.OWN_LOCK:
        read = (_check_unchanged(draft, mutation),)
    else:
        _check_own_lock(draft, txn, mutation, present)
        if not _skips_checks(txn, mutation):
            read = (_check_write_conflict(draft, txn, mutation),)
    _check_assertion(draft, txn, mutation, read)
    if mutation.op is MutationOp.CHECK_NOT_EXISTS:
        checked.has_reads = True
    else:
        checked.writes.append((mutation, _build_lock(draft, txn, mutation, present), present is not None))


def _raise_lock_conflict(draft: TxnBuffer, txn: PrewriteOptions, mutation: Mutation, present: Lock) -> None:
    if mutation.check is PessimisticCheck.OWN_LOCK:
        raise TxnRejected(PessimisticLockNotFound(mutation.key, draft.start_ts, LockNotFoundReason.TAKEN))
    # A pessimistic transaction settled its conflicts when it acquired its locks. Report a TTL of 0, so that the
    # client resolves the other transaction's lock immediately.
    if txn.is_pessimistic:
        present = replace(present, ttl_ms=0)
    raise TxnRejected(KeyIsLocked(mutation.key, present))


def _check_own_lock(draft: TxnBuffer, txn: PrewriteOptions, mutation: Mutation, present: Lock | None) -> None:
    if present is None:
        return
    if not txn.is_pessimistic:
        raise TxnRejected(lock_type_mismatch_error(draft, mutation.key, is_pessimistic=True))
    expected = mutation.expected_for_update_ts
    if expected is not None and present.for_update_ts != expected:
        raise TxnRejected(PessimisticLockNotFound(mutation.key, draft.start_ts, LockNotFoundReason.RENEWED))


def _check_unchanged(draft: TxnBuffer, mutation: Mutation) -> Version | None:
    """Check that the key has not been written since the transaction started, and return its newest write record.

    This is used when the transaction has lost its pessimistic lock. The loss is harmless if the key is unchanged.
    """
    newest = next(iter_versions(draft.reading, mutation.key), None)
    if newest is not None and newest.commit_ts >= draft.start_ts:
        raise TxnRejected(PessimisticLockNotFound(mutation.key, draft.start_ts, LockNotFoundReason.KEY_CHANGED))
    return newest


def _skips_checks(txn: PrewriteOptions, mutation: Mutation) -> bool:
    if not txn.is_pessimistic:
        return txn.skips_checks
    if mutation.check is PessimisticCheck.OWN_LOCK:
        return True
    return mutation.check is PessimisticCheck.NOTHING and not txn.is_retry  # a retry may arrive after the commit


def _check_write_conflict(draft: TxnBuffer, txn: PrewriteOptions, mutation: Mutation) -> Version | None:
    """Return the key's newest relevant write record, or raise `TxnRejected` if it conflicts with the transaction."""
    for newest in iter_versions(draft.reading, mutation.key):
        write = newest.write
        if newest.commit_ts == draft.start_ts and write.marks_rollback:
            raise _write_conflict_error(draft, txn, mutation, newest, ConflictReason.SELF_ROLLED_BACK)
        if not txn.is_pessimistic and newest.commit_ts > draft.start_ts:
            raise _write_conflict_error(draft, txn, mutation, newest, ConflictReason.OPTIMISTIC)
        if txn.is_pessimistic:
            if mutation.check is PessimisticCheck.CONSTRAINTS and newest.commit_ts > draft.start_ts:
                raise _write_conflict_error(draft, txn, mutation, newest, ConflictReason.LAZY_UNIQUENESS_CHECK)
            if newest.commit_ts > txn.for_update_ts:
                if write.kind is WriteKind.ROLLBACK:
                    continue  # other transactions can leave rollback records even while the row is locked
                raise TxnRejected(
                    PessimisticLockNotFound(mutation.key, draft.start_ts, LockNotFoundReason.OTHER_KEY_CHANGED)
                )
        if mutation.op.must_not_exist:
            check_not_exists(draft, mutation.key, newest)
        return newest
    return None


def _write_conflict_error(
    draft: TxnBuffer, txn: PrewriteOptions, mutation: Mutation, newest: Version, reason: ConflictReason
) -> TxnRejected:
    starts, commits = newest.write.start_ts, newest.commit_ts
    return TxnRejected(WriteConflict(mutation.key, draft.start_ts, starts, commits, txn.primary, reason))


def check_not_exists(draft: TxnBuffer, key: bytes, newest: Version) -> None:
    kind = newest.write.kind
    if kind is WriteKind.DELETE:
        return
    if kind is WriteKind.PUT or has_value_at(draft.reading, key, newest.commit_ts - 1):
        raise TxnRejected(AlreadyExists(key))


def _check_assertion(
    draft: TxnBuffer, txn: PrewriteOptions, mutation: Mutation, read: tuple[Version | None, ...]
) -> None:
    """Check the client's assertion about whether the key exists.

    `read` holds the newest write record if it has already been looked up, and is empty otherwise.
    """
    level = txn.assertion_level
    if mutation.must_exist is None or level is AssertionLevel.OFF or (level is AssertionLevel.FAST and not read):
        return
    version = read[0] if read else None
    if not read or (version is not None and version.write.kind in (WriteKind.LOCK, WriteKind.ROLLBACK)):
        version = newest_put_or_delete(draft.reading, mutation.key)
        if version is not None and version.write.kind is WriteKind.DELETE:
            version = None
    exists = version is not None and version.write.kind is WriteKind.PUT
    if exists == mutation.must_exist:
        return
    if _skips_checks(txn, mutation):
        _check_write_conflict(draft, txn, mutation)  # a write conflict takes precedence over a failed assertion
    starts, commits = (version.write.start_ts, version.commit_ts) if version is not None else (0, 0)
    raise TxnRejected(AssertionFailed(mutation.key, draft.start_ts, mutation.must_exist, starts, commits))


def _build_lock(draft: TxnBuffer, txn: PrewriteOptions, mutation: Mutation, present: Lock | None) -> Lock:
    short = None
    if mutation.op in (MutationOp.PUT, MutationOp.INSERT):
        if len(mutation.value) <= SHORT_VALUE_BYTES:
            short = mutation.value
        else:
            draft.put_value(mutation.key, mutation.value)
    lock = Lock(
        _LOCK_KIND_BY_OP[mutation.op],
        txn.primary,
        draft.start_ts,
        txn.ttl_ms,
        short,
        txn.for_update_ts,
        txn.txn_size,
        txn.min_commit_ts,
    )
    if present is None:
        return lock
    return replace(  # preserve the updates that heartbeats and readers made to the pessimistic lock
        lock,
        ttl_ms=max(lock.ttl_ms, present.ttl_ms),
        for_update_ts=max(lock.for_update_ts, present.for_update_ts),
        min_commit_ts=max(lock.min_commit_ts, present.min_commit_ts),
        rollbacks=present.rollbacks,
    )


# ---- writing locks and commit records ----


def _write_checked_keys(draft: TxnBuffer, txn: PrewriteOptions, checked: _KeyCheckResults) -> PrewriteResult:
    if txn.way is CommitProtocol.TWO_PHASES:
        return _put_locks(draft, checked)
    for mutation, lock, _ in checked.writes:
        if txn.max_commit_ts and _min_commit_ts(draft, txn, lock) > txn.max_commit_ts:
            return _result_if_committed(draft, txn, mutation.key) or _put_locks(draft, checked)
    if not all(lock.is_async for lock in checked.repeated):
        return _put_locks(draft, checked)  # an earlier attempt fell back to two-phase commit
    if txn.way is CommitProtocol.ONE_PHASE:
        if checked.repeated and draft.rules < 1:
            return _put_locks(draft, checked)
        return _commit_one_phase(draft, txn, checked)
    return _put_async_locks(draft, txn, checked)


def _put_locks(draft: TxnBuffer, checked: _KeyCheckResults) -> PrewriteResult:
    for mutation, lock, _ in checked.writes:
        draft.put_lock(mutation.key, lock)
    return PrewriteResult()


def _put_async_locks(draft: TxnBuffer, txn: PrewriteOptions, checked: _KeyCheckResults) -> PrewriteResult:
    """Write the async-commit locks and return their highest `min_commit_ts` in the result.

    Locks left by an earlier attempt count too, because other clients derive the commit timestamp from the locks.
    """
    commit_ts = max((lock.min_commit_ts for lock in checked.repeated), default=0)
    if checked.has_reads:
        commit_ts = max(commit_ts, txn.min_commit_ts, draft.start_ts + 1)
    for mutation, lock, _ in checked.writes:
        least = _min_commit_ts(draft, txn, lock)
        commit_ts = max(commit_ts, least)
        secondaries = txn.secondaries if decode_user_key(mutation.key) == txn.primary else ()
        draft.put_lock(mutation.key, replace(lock, min_commit_ts=least, is_async=True, secondaries=secondaries))
    return _build_result(txn, commit_ts)


def _commit_one_phase(draft: TxnBuffer, txn: PrewriteOptions, checked: _KeyCheckResults) -> PrewriteResult:
    least = (_min_commit_ts(draft, txn, lock) for _, lock, _ in checked.writes)
    commit_ts = max(txn.min_commit_ts, draft.start_ts + 1, *least, *(lock.min_commit_ts for lock in checked.repeated))
    for mutation, lock, is_locked in checked.writes:
        draft.put_write(
            mutation.key, commit_ts, WriteRecord(_WRITE_KIND_BY_LOCK_KIND[lock.kind], draft.start_ts, lock.short_value)
        )
        if is_locked:
            draft.release_lock(mutation.key, commit_ts)
    return _build_result(txn, commit_ts)


def _min_commit_ts(draft: TxnBuffer, txn: PrewriteOptions, lock: Lock) -> int:
    """Return the lowest commit timestamp that is above every read that may have missed this transaction."""
    return max(lock.min_commit_ts, draft.read_ts + 1, draft.start_ts + 1, txn.for_update_ts + 1)


def lock_type_mismatch_error(draft: TxnBuffer, key: bytes, *, is_pessimistic: bool) -> TxnAbortError:
    text = mvcc_error("LockTypeNotMatch", start_ts=draft.start_ts, key=decode_user_key(key), pessimistic=is_pessimistic)
    return TxnAbortError(text)
