"""Encode transaction requests as Raft commands, execute them and build their responses.

Like a compare-and-swap, a command is evaluated when it is applied. It sees the writes of all earlier entries, every
replica gets the same result, and no latches are needed between checking and writing. Only two parts of concurrency
control live on the leader, outside the log: lock waits (`lock_waiting`) and read timestamps (`concurrency`). Each
command includes the highest read timestamp, because async and one-phase commits must commit after it.

- Requests contain user keys, which this module encodes before use.
- All keys of a command must be in its region, and the command is applied atomically.
- A large command runs in slices so that other work can proceed. Nothing else is applied to its region in between.
- A malformed request or corrupt data produces an error response and never crashes the store.
"""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Iterable, Iterator
from typing import Any

from google.protobuf.message import Message
from msgspec import Struct

from drillyard.emulator.store import lock_resolution, percolator
from drillyard.emulator.store.error_texts import txn_error
from drillyard.emulator.store.key_errors import add_key_error, key_error, lock_info
from drillyard.emulator.store.mvcc import MvccCorruption
from drillyard.emulator.store.pessimistic_locks import (
    PessimisticLockOptions,
    PessimisticLockResult,
    acquire_pessimistic_lock,
    roll_back_pessimistic_lock,
)
from drillyard.emulator.store.prewrite import (
    KEYS_PER_SLICE,
    AssertionLevel,
    CommitProtocol,
    Mutation,
    MutationOp,
    PessimisticCheck,
    PrewriteOptions,
    prewrite,
)
from drillyard.emulator.store.state import WritableState
from drillyard.emulator.store.txn_buffer import TXN_RULES_REVISION, ReleasedLock, TxnBuffer
from drillyard.emulator.store.txn_errors import KeyIsLocked, TxnAbortError, TxnErrorReason, TxnRejected
from drillyard.wire import drillpb, keys, kvrpcpb

Kind = drillpb.Transaction.Kind
WriteCounter = Callable[[bytes, bytes | None], None]


class TxnCommand(Struct, frozen=True):
    """A transaction command that is ready to be proposed. `keys` holds all the encoded keys that it touches."""

    record: drillpb.Transaction
    keys: tuple[bytes, ...]
    may_fill_disk: bool = False  # the client allows this command on an almost full disk, to free space later


class TxnCommandResult(Struct, frozen=True):
    """The outcome of a transaction command. `blocked` is the first conflicting lock that it encountered."""

    answer: Any  # the kvrpcpb response message
    released: tuple[ReleasedLock, ...] = ()
    blocked: KeyIsLocked | None = None
    applied: TxnBuffer | None = None  # None if the command was rejected


CommandSteps = Iterator[Message | TxnCommandResult | None]  # yields None after each slice of keys, then the response


def build_txn_command(kind: Kind, request: Any, *, read_ts: int = 0, is_retry: bool = False) -> TxnCommand:
    """Build the command for a client request, without modifying the request.

    `read_ts` is the leader's highest read timestamp. If it is 0, async commit and one-phase commit are disabled.
    """
    stripped = type(request)()
    stripped.CopyFrom(request)
    stripped.ClearField("context")
    if request.context.is_retry_request or is_retry:
        stripped.context.is_retry_request = True
    record = drillpb.Transaction(
        kind=kind, request=stripped.SerializeToString(), read_ts=read_ts, rules=TXN_RULES_REVISION
    )
    may_fill_disk = request.context.disk_full_opt != kvrpcpb.DiskFullOpt.NotAllowedOnFull
    return TxnCommand(record, tuple(map(keys.encode, _HANDLERS[kind].keys(request))), may_fill_disk)


def build_gc_command(encoded: Iterable[bytes], safe_point: int) -> TxnCommand:
    """Build the command that garbage-collects old versions of the given encoded keys."""
    found = tuple(encoded)
    return TxnCommand(drillpb.Transaction(kind=Kind.COLLECT_GARBAGE, keys=found, safe_point=safe_point), found)


class TxnExecution:
    """The incremental execution of one transaction command."""

    def __init__(self, record: drillpb.Transaction, state: WritableState) -> None:
        self._state = state
        if record.kind == Kind.COLLECT_GARBAGE:
            self.keys = tuple(record.keys)
            self._response: Any = kvrpcpb.GCResponse
            self._draft = TxnBuffer(state, record.safe_point)
            self._steps = _collect_garbage(self._draft, self.keys, record.safe_point)
            return
        rule = _HANDLERS[record.kind]
        request = rule.request.FromString(record.request)
        self.keys = tuple(map(keys.encode, rule.keys(request)))
        self._response = rule.response
        self._draft = TxnBuffer(state, rule.start_ts(request), record.read_ts, record.rules)
        self._steps = rule.apply(self._draft, request)

    def advance(self, count: WriteCounter) -> TxnCommandResult | None:
        """Process the next slice of keys. After the last slice, write all changes and return the outcome."""
        try:
            answer = next(self._steps)
        except TxnRejected as refused:
            blocked = refused.reason if isinstance(refused.reason, KeyIsLocked) else None
            return TxnCommandResult(_error_response(self._response, refused.reason), blocked=blocked)
        except MvccCorruption as damaged:
            return TxnCommandResult(_error_response(self._response, TxnAbortError(f"damaged data: {damaged}")))
        except (ValueError, OverflowError) as error:  # e.g. an unknown op or a negative timestamp
            return TxnCommandResult(_error_response(self._response, TxnAbortError(f"malformed request: {error}")))
        if answer is None:
            return None
        if isinstance(answer, TxnCommandResult):
            return answer
        draft, state = self._draft, self._state
        for family, key, value in draft.edits:
            if value is None:
                state.delete(key, family)
            else:
                state.put(key, value, family)
            count(key, value)
        return TxnCommandResult(answer, tuple(draft.released), applied=draft)


# ---- command handlers ----


def _collect_garbage(draft: TxnBuffer, encoded: tuple[bytes, ...], safe_point: int) -> CommandSteps:
    for number, key in enumerate(encoded, 1):
        with contextlib.suppress(MvccCorruption):  # skip data that is not a valid MVCC record
            lock_resolution.collect_garbage(draft, key, safe_point)
        if number % KEYS_PER_SLICE == 0:
            yield None
    yield kvrpcpb.GCResponse()


def _prewrite(draft: TxnBuffer, request: kvrpcpb.PrewriteRequest) -> CommandSteps:
    way = CommitProtocol.TWO_PHASES
    if draft.read_ts:
        way = (
            CommitProtocol.ONE_PHASE
            if request.try_one_pc
            else CommitProtocol.ASYNC
            if request.use_async_commit
            else way
        )
    txn = PrewriteOptions(
        request.primary_lock,
        request.lock_ttl,
        request.txn_size,
        request.for_update_ts,
        request.min_commit_ts,
        request.skip_constraint_check,
        request.context.is_retry_request,
        AssertionLevel(request.assertion_level),
        way,
        request.use_async_commit,
        tuple(request.secondaries),
        request.max_commit_ts,
    )
    for result in prewrite(draft, txn, _decode_mutations(request)):
        if result is None:
            yield None
        elif result.locked:
            errors = [key_error(locked) for locked in result.locked]
            answer = kvrpcpb.PrewriteResponse(errors=errors, min_commit_ts=result.min_commit_ts)
            yield TxnCommandResult(answer, blocked=result.locked[0])
        else:
            yield kvrpcpb.PrewriteResponse(min_commit_ts=result.min_commit_ts, one_pc_commit_ts=result.one_pc_commit_ts)


def _decode_mutations(request: kvrpcpb.PrewriteRequest) -> Iterator[Mutation]:
    """Yield the request's mutations.

    In a pessimistic prewrite, mutations without an entry in `pessimistic_actions` are skipped.
    """
    if not request.for_update_ts:
        for packed in request.mutations:
            yield _decode_mutation(packed, PessimisticCheck.NOTHING, None)
        return
    count = min(len(request.mutations), len(request.pessimistic_actions))
    expected = {constraint.index: constraint.expected_for_update_ts for constraint in request.for_update_ts_constraints}
    for index in expected:
        if index >= count:
            text = f"for_update_ts constraint set for index {index} while {count} mutations were given"
            raise TxnRejected(TxnAbortError(f"prewrite request invalid: {text}"))
    for number in range(count):
        check = PessimisticCheck(request.pessimistic_actions[number])
        yield _decode_mutation(request.mutations[number], check, expected.get(number))


_OPS = {
    kvrpcpb.Op.Put: MutationOp.PUT,
    kvrpcpb.Op.Del: MutationOp.DELETE,
    kvrpcpb.Op.Lock: MutationOp.LOCK,
    kvrpcpb.Op.Insert: MutationOp.INSERT,
    kvrpcpb.Op.CheckNotExists: MutationOp.CHECK_NOT_EXISTS,
}


def _decode_mutation(packed: kvrpcpb.Mutation, check: PessimisticCheck, expected_for_update_ts: int | None) -> Mutation:
    op = _OPS.get(packed.op)
    if op is None:
        raise TxnRejected(TxnAbortError(f"mutation op {kvrpcpb.Op.Name(packed.op)} cannot be prewritten"))
    must_exist = {kvrpcpb.Assertion.Exist: True, kvrpcpb.Assertion.NotExist: False}.get(packed.assertion)
    return Mutation(op, keys.encode(packed.key), packed.value, check, must_exist, expected_for_update_ts)


def _for_each_key(draft: TxnBuffer, request: Any, do: Callable[[TxnBuffer, bytes], None]) -> Iterator[None]:
    """Call `do` for each key in the request, yielding after each slice of keys."""
    for number, key in enumerate(request.keys, 1):
        do(draft, keys.encode(key))
        if number % KEYS_PER_SLICE == 0:
            yield None


def _commit(draft: TxnBuffer, request: kvrpcpb.CommitRequest) -> CommandSteps:
    commit_ts = request.commit_version
    _check_commit_after_start(request.start_version, commit_ts)
    yield from _for_each_key(draft, request, lambda draft, key: percolator.commit(draft, key, commit_ts))
    yield kvrpcpb.CommitResponse(commit_version=commit_ts)


def _check_commit_after_start(start_ts: int, commit_ts: int) -> None:
    if commit_ts <= start_ts:
        raise TxnRejected(TxnAbortError(txn_error("InvalidTxnTso", start_ts=start_ts, commit_ts=commit_ts)))


def _pessimistic_lock(draft: TxnBuffer, request: kvrpcpb.PessimisticLockRequest) -> CommandSteps:
    forced = is_force_lock(request)
    if forced and len(request.mutations) > 1:
        text = "multiple keys in a single request with allowed_lock_with_conflict set is not allowed"
        raise TxnRejected(TxnAbortError(text))
    txn = PessimisticLockOptions(
        request.primary_lock,
        request.lock_ttl,
        request.for_update_ts,
        request.min_commit_ts,
        request.return_values,
        request.check_existence,
        request.lock_only_if_exists,
        accepts_conflict=forced,
    )
    answer = kvrpcpb.PessimisticLockResponse()
    for number, mutation in enumerate(request.mutations, 1):
        if mutation.op != kvrpcpb.Op.PessimisticLock:
            raise TxnRejected(TxnAbortError(f"mutation op {kvrpcpb.Op.Name(mutation.op)} is not a pessimistic lock"))
        needs_absence = mutation.assertion == kvrpcpb.Assertion.NotExist
        locked = acquire_pessimistic_lock(draft, txn, keys.encode(mutation.key), needs_absence=needs_absence)
        if forced:
            _add_force_lock_result(answer, request, locked)
        else:
            _add_lock_result(answer, request, locked)
        if number % KEYS_PER_SLICE == 0:
            yield None
    yield answer


def is_force_lock(request: kvrpcpb.PessimisticLockRequest) -> bool:
    """True if the request acquires the lock even when the key has newer commits."""
    return request.wake_up_mode == kvrpcpb.PessimisticLockWakeUpMode.WakeUpModeForceLock


def _add_lock_result(
    answer: kvrpcpb.PessimisticLockResponse, request: kvrpcpb.PessimisticLockRequest, locked: PessimisticLockResult
) -> None:
    if request.return_values:
        answer.values.append(locked.value or b"")
    if request.return_values or request.check_existence:
        answer.not_founds.append(locked.value is None)


def _add_force_lock_result(
    answer: kvrpcpb.PessimisticLockResponse, request: kvrpcpb.PessimisticLockRequest, locked: PessimisticLockResult
) -> None:
    types = kvrpcpb.PessimisticLockKeyResultType
    result = answer.results.add(type=types.LockResultNormal)
    if locked.conflict_ts:
        result.type = types.LockResultLockedWithConflict
        result.locked_with_conflict_ts = locked.conflict_ts
    if locked.conflict_ts or request.return_values:
        result.value = locked.value or b""
    if locked.conflict_ts or request.return_values or request.check_existence:
        result.existence = locked.value is not None


def _pessimistic_rollback(draft: TxnBuffer, request: kvrpcpb.PessimisticRollbackRequest) -> CommandSteps:
    yield from _for_each_key(
        draft, request, lambda draft, key: roll_back_pessimistic_lock(draft, key, request.for_update_ts)
    )
    yield kvrpcpb.PessimisticRollbackResponse()


def _batch_rollback(draft: TxnBuffer, request: kvrpcpb.BatchRollbackRequest) -> CommandSteps:
    yield from _for_each_key(draft, request, percolator.roll_back)
    yield kvrpcpb.BatchRollbackResponse()


def _clean_up(draft: TxnBuffer, request: kvrpcpb.CleanupRequest) -> CommandSteps:
    commit_ts = lock_resolution.clean_up(draft, keys.encode(request.key), request.current_ts)
    yield kvrpcpb.CleanupResponse(commit_version=commit_ts)


def _check_txn_status(draft: TxnBuffer, request: kvrpcpb.CheckTxnStatusRequest) -> CommandSteps:
    check = lock_resolution.TxnStatusOptions(
        request.caller_start_ts,
        request.current_ts,
        request.rollback_if_not_exist,
        request.resolving_pessimistic_lock,
        request.verify_is_primary,
        request.force_sync_commit,
    )
    key = keys.encode(request.primary_key)
    status = lock_resolution.check_txn_status(draft, key, check)
    answer = kvrpcpb.CheckTxnStatusResponse(
        commit_version=status.commit_ts, action=kvrpcpb.Action.Name(status.action.value)
    )
    if status.lock is not None:
        answer.lock_ttl = status.lock.ttl_ms
        answer.lock_info.CopyFrom(lock_info(key, status.lock))
        answer.lock_info.key = status.lock.primary  # even if the request was for a different key
    yield answer


def _check_secondary_locks(draft: TxnBuffer, request: kvrpcpb.CheckSecondaryLocksRequest) -> CommandSteps:
    secondaries = lock_resolution.check_secondary_locks(draft, tuple(map(keys.encode, request.keys)))
    locks = [lock_info(key, lock) for key, lock in secondaries.locks]
    yield kvrpcpb.CheckSecondaryLocksResponse(locks=locks, commit_ts=secondaries.commit_ts)


def _resolve_lock(draft: TxnBuffer, request: kvrpcpb.ResolveLockRequest) -> CommandSteps:
    yield from _for_each_key(
        draft, request, lambda draft, key: lock_resolution.resolve(draft, key, request.commit_version)
    )
    yield kvrpcpb.ResolveLockResponse()


def _resolve_scanned_locks(draft: TxnBuffer, request: kvrpcpb.ResolveLockRequest) -> CommandSteps:
    commit_ts = request.commit_version
    if commit_ts:
        _check_commit_after_start(request.start_version, commit_ts)
    yield from _for_each_key(
        draft, request, lambda draft, key: lock_resolution.resolve_if_locked(draft, key, commit_ts)
    )
    yield kvrpcpb.ResolveLockResponse()


def _heart_beat(draft: TxnBuffer, request: kvrpcpb.TxnHeartBeatRequest) -> CommandSteps:
    key = keys.encode(request.primary_lock)
    ttl_ms = lock_resolution.extend_lock_ttl(draft, key, request.advise_lock_ttl)
    yield kvrpcpb.TxnHeartBeatResponse(lock_ttl=ttl_ms)


class _CommandHandler(Struct, frozen=True):
    request: Any
    response: Any
    apply: Callable[[TxnBuffer, Any], CommandSteps]
    keys: Callable[[Any], Iterable[bytes]] = lambda request: request.keys
    start_ts: Callable[[Any], int] = lambda request: int(request.start_version)


def _mutation_keys(request: Any) -> list[bytes]:
    return [mutation.key for mutation in request.mutations]


_HANDLERS: dict[Kind, _CommandHandler] = {
    Kind.PREWRITE: _CommandHandler(kvrpcpb.PrewriteRequest, kvrpcpb.PrewriteResponse, _prewrite, _mutation_keys),
    Kind.COMMIT: _CommandHandler(kvrpcpb.CommitRequest, kvrpcpb.CommitResponse, _commit),
    Kind.PESSIMISTIC_LOCK: _CommandHandler(
        kvrpcpb.PessimisticLockRequest, kvrpcpb.PessimisticLockResponse, _pessimistic_lock, _mutation_keys
    ),
    Kind.PESSIMISTIC_ROLLBACK: _CommandHandler(
        kvrpcpb.PessimisticRollbackRequest, kvrpcpb.PessimisticRollbackResponse, _pessimistic_rollback
    ),
    Kind.BATCH_ROLLBACK: _CommandHandler(kvrpcpb.BatchRollbackRequest, kvrpcpb.BatchRollbackResponse, _batch_rollback),
    Kind.CLEANUP: _CommandHandler(
        kvrpcpb.CleanupRequest, kvrpcpb.CleanupResponse, _clean_up, lambda request: (request.key,)
    ),
    Kind.CHECK_TXN_STATUS: _CommandHandler(
        kvrpcpb.CheckTxnStatusRequest,
        kvrpcpb.CheckTxnStatusResponse,
        _check_txn_status,
        lambda request: (request.primary_key,),
        lambda request: int(request.lock_ts),
    ),
    Kind.CHECK_SECONDARY_LOCKS: _CommandHandler(
        kvrpcpb.CheckSecondaryLocksRequest, kvrpcpb.CheckSecondaryLocksResponse, _check_secondary_locks
    ),
    Kind.RESOLVE_LOCK: _CommandHandler(kvrpcpb.ResolveLockRequest, kvrpcpb.ResolveLockResponse, _resolve_lock),
    Kind.RESOLVE_FOUND: _CommandHandler(
        kvrpcpb.ResolveLockRequest, kvrpcpb.ResolveLockResponse, _resolve_scanned_locks
    ),
    Kind.TXN_HEART_BEAT: _CommandHandler(
        kvrpcpb.TxnHeartBeatRequest,
        kvrpcpb.TxnHeartBeatResponse,
        _heart_beat,
        lambda request: (request.primary_lock,),
    ),
}


# ---- responses ----


def _error_response(response: Any, reason: TxnErrorReason) -> Message:
    answer: Message = response()
    add_key_error(answer, reason)
    return answer
