"""Prewrite: the first phase of a commit, for one key at a time, and how the whole request ends.

Each key of a request is checked first (`check`). When all of them may be written, `finish` writes them, in one of three
ways:

- Two phases: a lock on each key, with the value under it. The client commits the primary in a second request.
- Asynchronous commit: the same locks, but the transaction is committed as soon as all its keys are prewritten. The
  client may report success then. The primary's lock lists the other keys, so that anybody can find out later.
- One phase: no locks at all; the commit records are written at once. Only for transactions of a single request.

In the last two ways the store chooses the commit timestamp. It has to be above every timestamp at which a key may have
been read without this transaction: the draft's `read_ts` is the highest one that the leader had served when the command
was proposed. If a key does not allow that (`max_commit_ts`, or an earlier try that fell back), the whole request falls
back to two phases, which the client learns from a timestamp of 0.
"""

from __future__ import annotations

from collections.abc import Iterator
from enum import Enum

from msgspec import Struct, field
from msgspec.structs import replace

from drillyard.emulator.store.draft import Draft
from drillyard.emulator.store.error_texts import mvcc_error
from drillyard.emulator.store.mvcc import (
    SHORT_VALUE_BYTES,
    Lock,
    LockKind,
    Version,
    WriteKind,
    WriteRecord,
    has_value_at,
    lock_on,
    newest_change,
    plain_of,
    versions,
)
from drillyard.emulator.store.refusals import (
    Aborted,
    AlreadyExists,
    AssertionFailed,
    ConflictReason,
    KeyIsLocked,
    LockLoss,
    PessimisticLockNotFound,
    TxnRefused,
    WriteConflict,
)

SLICE_KEYS = 64  # after which a long request lets others have the processor


class Op(Enum):
    PUT = "put"
    DELETE = "delete"
    LOCK = "lock"
    INSERT = "insert"  # a put of a key that must not exist
    CHECK_NOT_EXISTS = "check not exists"  # writes nothing at all

    @property
    def needs_absence(self) -> bool:
        return self in (Op.INSERT, Op.CHECK_NOT_EXISTS)


_LOCK_OF = {Op.PUT: LockKind.PUT, Op.INSERT: LockKind.PUT, Op.DELETE: LockKind.DELETE, Op.LOCK: LockKind.LOCK}
_WRITE_OF = {LockKind.PUT: WriteKind.PUT, LockKind.DELETE: WriteKind.DELETE, LockKind.LOCK: WriteKind.LOCK}


class PessimisticCheck(Enum):
    """The check in the prewrite of a pessimistic transaction. The numbers are those of PessimisticAction."""

    NOTHING = 0  # the key was not locked before, and needs no check: an index entry under a locked row
    OWN_LOCK = 1  # the key must still have this transaction's pessimistic lock
    CONSTRAINTS = 2  # as if it were optimistic


class AssertionLevel(Enum):
    OFF = 0
    FAST = 1  # where the record is read anyway
    STRICT = 2


class CommitProtocol(Enum):
    """How the transaction is committed."""

    TWO_PHASES = "two phases"
    ASYNC = "asynchronous"
    ONE_PHASE = "one phase"


class Prewrite(Struct, frozen=True):
    """The common values of all keys of one request."""

    primary: bytes
    ttl_ms: int
    txn_size: int = 0
    for_update_ts: int = 0
    min_commit_ts: int = 0
    skips_checks: bool = False
    is_retry: bool = False
    assertion_level: AssertionLevel = AssertionLevel.OFF
    way: CommitProtocol = CommitProtocol.TWO_PHASES
    is_async: bool = False  # may be set with ONE_PHASE, too
    secondaries: tuple[bytes, ...] = ()
    max_commit_ts: int = 0  # 0: no limit

    @property
    def is_pessimistic(self) -> bool:
        return self.for_update_ts != 0


class Mutation(Struct, frozen=True):
    op: Op
    key: bytes
    value: bytes = b""
    check: PessimisticCheck = PessimisticCheck.NOTHING
    must_exist: bool | None = None  # an assertion of the client about what it expects to be there
    expected_for_update_ts: int | None = None


class Prewritten(Struct, frozen=True):
    """The result of a whole request: timestamps of 0 where the transaction needs a second phase."""

    min_commit_ts: int = 0
    one_pc_commit_ts: int = 0
    locked: tuple[KeyIsLocked, ...] = ()  # other transactions' locks; then nothing was written


class _Checked(Struct):
    """The keys of a request that may be written, as far as they are known."""

    writes: list[tuple[Mutation, Lock, bool]] = field(default_factory=list)  # the bool: over a pessimistic lock
    repeated: list[Lock] = field(default_factory=list)  # locks that an earlier try of this request has left
    locked: list[KeyIsLocked] = field(default_factory=list)
    broken_assertion: TxnRefused | None = None
    has_reads: bool = False  # keys that are only checked and get no lock


def prewrite(draft: Draft, txn: Prewrite, mutations: Iterator[Mutation]) -> Iterator[Prewritten | None]:
    """Gives None after each slice of keys, and the result at last. Raises `TxnRefused` if nothing may be written."""
    checked = _Checked()
    for number, mutation in enumerate(mutations, 1):
        try:
            _check(draft, txn, mutation, checked)
        except TxnRefused as refused:
            committed = _ended_before(draft, txn, mutation.key, refused)
            if committed is not None:
                yield committed
                return
            if isinstance(refused.reason, KeyIsLocked):
                checked.locked.append(refused.reason)
            elif isinstance(refused.reason, AssertionFailed):  # any other error explains more
                checked.broken_assertion = checked.broken_assertion or refused
            else:
                raise
        if number % SLICE_KEYS == 0:
            yield None
    if checked.broken_assertion is not None:
        raise checked.broken_assertion
    result = _finish(draft, txn, checked)
    if checked.locked:  # TiKV still answers with the timestamp that the other keys would have got
        draft.clear()
        has_others = checked.writes or checked.repeated or checked.has_reads
        result = Prewritten(result.min_commit_ts if has_others else 0, locked=tuple(checked.locked))
    yield result


def _ended_before(draft: Draft, txn: Prewrite, key: bytes, refused: TxnRefused) -> Prewritten | None:
    """A late or repeated request may come after its transaction was committed: that is a success, not a conflict."""
    reason = refused.reason
    is_newer = isinstance(reason, WriteConflict) and reason.conflict_commit_ts > reason.start_ts
    if is_newer or isinstance(reason, KeyIsLocked | PessimisticLockNotFound):
        return _committed_before(draft, txn, key)
    return None


def _committed_before(draft: Draft, txn: Prewrite, key: bytes) -> Prewritten | None:
    fate = draft.fate(key)
    if not fate.is_committed or fate.version is None:
        return None
    draft.clear()
    return _prewritten(txn, fate.version.commit_ts)


def _prewritten(txn: Prewrite, commit_ts: int) -> Prewritten:
    return Prewritten(commit_ts if txn.is_async else 0, commit_ts if txn.way is CommitProtocol.ONE_PHASE else 0)


# ---- one key ----


def _check(draft: Draft, txn: Prewrite, mutation: Mutation, checked: _Checked) -> None:
    if txn.is_pessimistic and mutation.op is Op.CHECK_NOT_EXISTS:
        raise TxnRefused(Aborted("cannot handle checkNotExists in pessimistic prewrite"))
    present = lock_on(draft.reading, mutation.key)
    if present is not None and present.start_ts != draft.start_ts:
        _refuse_foreign_lock(draft, txn, mutation, present)
    if present is not None and present.kind is not LockKind.PESSIMISTIC:
        checked.repeated.append(present)
        return
    read: tuple[Version | None, ...] = ()
    if present is None and mutation.check is PessimisticCheck.OWN_LOCK:
        read = (_check_unchanged(draft, mutation),)
    else:
        _check_own_lock(draft, txn, mutation, present)
        if not _skips_checks(txn, mutation):
            read = (_check_newest(draft, txn, mutation),)
    _check_assertion(draft, txn, mutation, read)
    if mutation.op is Op.CHECK_NOT_EXISTS:
        checked.has_reads = True
    else:
        checked.writes.append((mutation, _lock_for(draft, txn, mutation, present), present is not None))


def _refuse_foreign_lock(draft: Draft, txn: Prewrite, mutation: Mutation, present: Lock) -> None:
    if mutation.check is PessimisticCheck.OWN_LOCK:
        raise TxnRefused(PessimisticLockNotFound(mutation.key, draft.start_ts, LockLoss.TAKEN))
    if txn.is_pessimistic:  # conflicts were settled when it took its locks: clients resolve this lock at once
        present = replace(present, ttl_ms=0)
    raise TxnRefused(KeyIsLocked(mutation.key, present))


def _check_own_lock(draft: Draft, txn: Prewrite, mutation: Mutation, present: Lock | None) -> None:
    if present is None:
        return
    if not txn.is_pessimistic:
        raise TxnRefused(lock_type_not_match(draft, mutation.key, is_pessimistic=True))
    expected = mutation.expected_for_update_ts
    if expected is not None and present.for_update_ts != expected:
        raise TxnRefused(PessimisticLockNotFound(mutation.key, draft.start_ts, LockLoss.RENEWED))


def _check_unchanged(draft: Draft, mutation: Mutation) -> Version | None:
    """A pessimistic lock can be lost. If nobody has written the key since the start, it makes no difference."""
    newest = next(versions(draft.reading, mutation.key), None)
    if newest is not None and newest.commit_ts >= draft.start_ts:
        raise TxnRefused(PessimisticLockNotFound(mutation.key, draft.start_ts, LockLoss.KEY_CHANGED))
    return newest


def _skips_checks(txn: Prewrite, mutation: Mutation) -> bool:
    if not txn.is_pessimistic:
        return txn.skips_checks
    if mutation.check is PessimisticCheck.OWN_LOCK:
        return True
    return mutation.check is PessimisticCheck.NOTHING and not txn.is_retry  # a retry may come after the commit


def _check_newest(draft: Draft, txn: Prewrite, mutation: Mutation) -> Version | None:
    """The newest record that counts. Raises `TxnRefused` if it is a conflict."""
    for newest in versions(draft.reading, mutation.key):
        write = newest.write
        if newest.commit_ts == draft.start_ts and write.is_rollback_of_itself:
            raise _conflict(draft, txn, mutation, newest, ConflictReason.SELF_ROLLED_BACK)
        if not txn.is_pessimistic and newest.commit_ts > draft.start_ts:
            raise _conflict(draft, txn, mutation, newest, ConflictReason.OPTIMISTIC)
        if txn.is_pessimistic:
            if mutation.check is PessimisticCheck.CONSTRAINTS and newest.commit_ts > draft.start_ts:
                raise _conflict(draft, txn, mutation, newest, ConflictReason.LAZY_UNIQUENESS_CHECK)
            if newest.commit_ts > txn.for_update_ts:
                if write.kind is WriteKind.ROLLBACK:
                    continue  # others may be rolled back here although the row is locked
                raise TxnRefused(PessimisticLockNotFound(mutation.key, draft.start_ts, LockLoss.OTHER_KEY_CHANGED))
        if mutation.op.needs_absence:
            check_absence(draft, mutation.key, newest)
        return newest
    return None


def _conflict(draft: Draft, txn: Prewrite, mutation: Mutation, newest: Version, reason: ConflictReason) -> TxnRefused:
    starts, commits = newest.write.start_ts, newest.commit_ts
    return TxnRefused(WriteConflict(mutation.key, draft.start_ts, starts, commits, txn.primary, reason))


def check_absence(draft: Draft, key: bytes, newest: Version) -> None:
    kind = newest.write.kind
    if kind is WriteKind.DELETE:
        return
    if kind is WriteKind.PUT or has_value_at(draft.reading, key, newest.commit_ts - 1):
        raise TxnRefused(AlreadyExists(key))


def _check_assertion(draft: Draft, txn: Prewrite, mutation: Mutation, read: tuple[Version | None, ...]) -> None:
    """`read` has the newest record if it was searched for."""
    level = txn.assertion_level
    if mutation.must_exist is None or level is AssertionLevel.OFF or (level is AssertionLevel.FAST and not read):
        return
    version = read[0] if read else None
    if not read or (version is not None and version.write.kind in (WriteKind.LOCK, WriteKind.ROLLBACK)):
        version = newest_change(draft.reading, mutation.key)
        if version is not None and version.write.kind is WriteKind.DELETE:
            version = None
    exists = version is not None and version.write.kind is WriteKind.PUT
    if exists == mutation.must_exist:
        return
    if _skips_checks(txn, mutation):
        _check_newest(draft, txn, mutation)  # a conflict explains it better than a broken assertion
    starts, commits = (version.write.start_ts, version.commit_ts) if version is not None else (0, 0)
    raise TxnRefused(AssertionFailed(mutation.key, draft.start_ts, mutation.must_exist, starts, commits))


def _lock_for(draft: Draft, txn: Prewrite, mutation: Mutation, present: Lock | None) -> Lock:
    short = None
    if mutation.op in (Op.PUT, Op.INSERT):
        if len(mutation.value) <= SHORT_VALUE_BYTES:
            short = mutation.value
        else:
            draft.put_value(mutation.key, mutation.value)
    lock = Lock(
        _LOCK_OF[mutation.op],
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
    return replace(  # keep what heartbeats and readers have made of the pessimistic lock
        lock,
        ttl_ms=max(lock.ttl_ms, present.ttl_ms),
        for_update_ts=max(lock.for_update_ts, present.for_update_ts),
        min_commit_ts=max(lock.min_commit_ts, present.min_commit_ts),
        rollbacks=present.rollbacks,
    )


# ---- the whole request ----


def _finish(draft: Draft, txn: Prewrite, checked: _Checked) -> Prewritten:
    if txn.way is CommitProtocol.TWO_PHASES:
        return _put_locks(draft, checked)
    for mutation, lock, _ in checked.writes:
        if txn.max_commit_ts and _least_commit_ts(draft, txn, lock) > txn.max_commit_ts:
            return _committed_before(draft, txn, mutation.key) or _put_locks(draft, checked)
    if not all(lock.is_async for lock in checked.repeated):
        return _put_locks(draft, checked)  # an earlier try fell back
    if txn.way is CommitProtocol.ONE_PHASE:
        if checked.repeated and draft.rules < 1:
            return _put_locks(draft, checked)
        return _commit_at_once(draft, txn, checked)
    return _put_async_locks(draft, txn, checked)


def _put_locks(draft: Draft, checked: _Checked) -> Prewritten:
    for mutation, lock, _ in checked.writes:
        draft.put_lock(mutation.key, lock)
    return Prewritten()


def _put_async_locks(draft: Draft, txn: Prewrite, checked: _Checked) -> Prewritten:
    """The answer is what the locks say, also where an earlier try has left them: others commit by them."""
    commit_ts = max((lock.min_commit_ts for lock in checked.repeated), default=0)
    if checked.has_reads:
        commit_ts = max(commit_ts, txn.min_commit_ts, draft.start_ts + 1)
    for mutation, lock, _ in checked.writes:
        least = _least_commit_ts(draft, txn, lock)
        commit_ts = max(commit_ts, least)
        secondaries = txn.secondaries if plain_of(mutation.key) == txn.primary else ()
        draft.put_lock(mutation.key, replace(lock, min_commit_ts=least, is_async=True, secondaries=secondaries))
    return _prewritten(txn, commit_ts)


def _commit_at_once(draft: Draft, txn: Prewrite, checked: _Checked) -> Prewritten:
    least = (_least_commit_ts(draft, txn, lock) for _, lock, _ in checked.writes)
    commit_ts = max(txn.min_commit_ts, draft.start_ts + 1, *least, *(lock.min_commit_ts for lock in checked.repeated))
    for mutation, lock, is_locked in checked.writes:
        draft.put_write(mutation.key, commit_ts, WriteRecord(_WRITE_OF[lock.kind], draft.start_ts, lock.short_value))
        if is_locked:
            draft.release(mutation.key, commit_ts)
    return _prewritten(txn, commit_ts)


def _least_commit_ts(draft: Draft, txn: Prewrite, lock: Lock) -> int:
    """Above every timestamp at which the key may have been read without this transaction."""
    return max(lock.min_commit_ts, draft.read_ts + 1, draft.start_ts + 1, txn.for_update_ts + 1)


def lock_type_not_match(draft: Draft, key: bytes, *, is_pessimistic: bool) -> Aborted:
    text = mvcc_error("LockTypeNotMatch", start_ts=draft.start_ts, key=plain_of(key), pessimistic=is_pessimistic)
    return Aborted(text)
