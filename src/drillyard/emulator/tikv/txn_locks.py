"""Handles pessimistic lock requests. A request that is blocked by another transaction waits on the leader.

The wait lasts up to the client's timeout, capped by `pessimistic-txn.wait-for-lock-timeout`. On timeout, the client
receives the blocking lock and can check whether its owner is alive. If the lock is released in time, a request in
force-lock mode acquires it immediately. Other requests get a write conflict, because their reads may be stale.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable

from drillyard.emulator.store.farm_hash import fingerprint64
from drillyard.emulator.store.key_errors import key_error
from drillyard.emulator.store.lock_waiting import WaitCycle, WaitForEdge
from drillyard.emulator.store.messages import Outcome
from drillyard.emulator.store.transactions import TxnCommandResult, is_force_lock
from drillyard.emulator.store.txn_errors import ConflictReason, WriteConflict
from drillyard.emulator.tikv.lock_waits import LockWait, LockWaitManager
from drillyard.emulator.tikv.txn_responses import TxnResponder, check_key_sizes
from drillyard.wire import keys, kvrpcpb

Propose = Callable[[kvrpcpb.PessimisticLockRequest, Callable[[Outcome], None]], Awaitable[TxnCommandResult]]


class TxnLocks:
    def __init__(self, waits: LockWaitManager, answers: TxnResponder, propose: Propose) -> None:
        self._waits = waits
        self._responder = answers
        self._propose = propose
        self._loop = asyncio.get_running_loop()

    async def lock(self, request: kvrpcpb.PessimisticLockRequest) -> kvrpcpb.PessimisticLockResponse:
        async def fill_response(answer: kvrpcpb.PessimisticLockResponse) -> None:
            check_key_sizes(request.mutations)
            deadline_s = self._loop.time() + self._waits.timeout_s(request.wait_timeout)
            has_waited = False
            while True:
                outcome, waiting = await self._lock_or_wait(request, deadline_s)
                answer.CopyFrom(outcome.answer)
                if waiting is None or not await self._wait(request, answer, waiting):
                    break
                has_waited = True
            if is_force_lock(request) and answer.errors and (has_waited or outcome.blocked is not None):
                # Once the request has been blocked, errors are reported per key rather than for the whole request.
                answer.results.add(type=kvrpcpb.PessimisticLockKeyResultType.LockResultFailed)

        return await self._responder.build_response(request, kvrpcpb.PessimisticLockResponse(), fill_response)

    async def _lock_or_wait(
        self, request: kvrpcpb.PessimisticLockRequest, deadline_s: float
    ) -> tuple[TxnCommandResult, LockWait | None]:
        waiting: list[LockWait] = []
        is_connected = True  # false once the client has disconnected

        def on_outcome(outcome: Outcome) -> None:
            blocked = outcome.blocked if isinstance(outcome, TxnCommandResult) else None
            if is_connected and blocked is not None and self._loop.time() < deadline_s:
                tag = request.context.resource_group_tag
                waiting.append(self._waits.register_wait(request.start_version, blocked, deadline_s, tag))

        try:
            outcome = await self._propose(request, on_outcome)
        except BaseException:  # the client disconnected, so nothing else would remove the wait
            is_connected = False
            for begun in waiting:
                self._waits.remove_wait(begun)
            raise
        return outcome, waiting[0] if waiting else None

    async def _wait(
        self, request: kvrpcpb.PessimisticLockRequest, answer: kvrpcpb.PessimisticLockResponse, waiting: LockWait
    ) -> bool:
        """Wait for the blocking lock, and return True if the request should be proposed again.

        Only force-lock requests are retried here. Other requests get an error, and the client decides whether to
        retry.
        """
        end = await self._waits.wait_for_outcome(waiting, request.context, may_deadlock=not request.is_first_lock)
        if end is None:
            return False  # timed out; the response already contains the blocking lock
        if isinstance(end, WaitCycle):
            answer.Clear()
            answer.errors.append(_deadlock_error(end, waiting))
            return False
        if is_force_lock(request):
            return True
        answer.Clear()
        reason = WriteConflict(
            end.key,
            request.start_version,
            end.start_ts,
            end.commit_ts,
            request.primary_lock,
            ConflictReason.PESSIMISTIC_RETRY,
        )
        answer.errors.append(key_error(reason))
        return False


def _deadlock_error(circle: WaitCycle, waiting: LockWait) -> kvrpcpb.KeyError:
    waiter = waiting.waiter
    plain = keys.decode(waiter.key)[0]
    error = kvrpcpb.KeyError()
    deadlock = error.deadlock
    deadlock.lock_ts, deadlock.lock_key, deadlock.deadlock_key = waiter.holder_ts, plain, circle.waits[-1].key
    deadlock.deadlock_key_hash = fingerprint64(circle.waits[-1].key)
    for wait in (*circle.waits, WaitForEdge(waiter.start_ts, waiter.holder_ts, plain, waiter.tag)):
        deadlock.wait_chain.add(
            txn=wait.txn,
            wait_for_txn=wait.holder,
            key=wait.key,
            key_hash=fingerprint64(wait.key),
            resource_group_tag=wait.tag,
        )
    return error
