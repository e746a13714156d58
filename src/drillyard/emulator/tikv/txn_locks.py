"""Pessimistic locks as clients ask for them: a request that meets another transaction's lock waits on the leader.

Rules: it waits as long as the client allows, and never longer than `pessimistic-txn.wait-for-lock-timeout`: then the
client gets the lock that is in the way, and can find out whether its owner is alive. When the lock is released, a
client that forces its locks gets them at once; others get a conflict, because what they have read may be old.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable

from drillyard.emulator.store.farm_hash import fingerprint64
from drillyard.emulator.store.key_errors import key_error
from drillyard.emulator.store.lock_waiting import Wait, WaitCycle
from drillyard.emulator.store.messages import Outcome
from drillyard.emulator.store.refusals import ConflictReason, WriteConflict
from drillyard.emulator.store.transactions import Transacted, is_forced
from drillyard.emulator.tikv.lock_waits import LockWait, LockWaits
from drillyard.emulator.tikv.txn_answers import TxnAnswers, check_key_sizes
from drillyard.wire import keys, kvrpcpb

Propose = Callable[[kvrpcpb.PessimisticLockRequest, Callable[[Outcome], None]], Awaitable[Transacted]]


class TxnLocks:
    def __init__(self, waits: LockWaits, answers: TxnAnswers, propose: Propose) -> None:
        self._waits = waits
        self._answers = answers
        self._propose = propose
        self._loop = asyncio.get_running_loop()

    async def lock(self, request: kvrpcpb.PessimisticLockRequest) -> kvrpcpb.PessimisticLockResponse:
        async def work(answer: kvrpcpb.PessimisticLockResponse) -> None:
            check_key_sizes(request.mutations)
            deadline_s = self._loop.time() + self._waits.timeout_s(request.wait_timeout)
            has_waited = False
            while True:
                outcome, waiting = await self._lock_or_wait(request, deadline_s)
                answer.CopyFrom(outcome.answer)
                if waiting is None or not await self._wait(request, answer, waiting):
                    break
                has_waited = True
            if is_forced(request) and answer.errors and (has_waited or outcome.blocked is not None):
                # The errors of waiting, and all that come after it, belong to a key; others to the request.
                answer.results.add(type=kvrpcpb.PessimisticLockKeyResultType.LockResultFailed)

        return await self._answers.answered(request, kvrpcpb.PessimisticLockResponse(), work)

    async def _lock_or_wait(
        self, request: kvrpcpb.PessimisticLockRequest, deadline_s: float
    ) -> tuple[Transacted, LockWait | None]:
        waiting: list[LockWait] = []
        is_connected = True  # the client

        def ended(outcome: Outcome) -> None:
            blocked = outcome.blocked if isinstance(outcome, Transacted) else None
            if is_connected and blocked is not None and self._loop.time() < deadline_s:
                tag = request.context.resource_group_tag
                waiting.append(self._waits.begin(request.start_version, blocked, deadline_s, tag))

        try:
            outcome = await self._propose(request, ended)
        except BaseException:  # the client has gone: nothing is going to end the wait
            is_connected = False
            for begun in waiting:
                self._waits.give_up(begun)
            raise
        return outcome, waiting[0] if waiting else None

    async def _wait(
        self, request: kvrpcpb.PessimisticLockRequest, answer: kvrpcpb.PessimisticLockResponse, waiting: LockWait
    ) -> bool:
        """Whether to try again. A client that does not force its locks decides that itself."""
        end = await self._waits.end(waiting, request.context, may_deadlock=not request.is_first_lock)
        if end is None:
            return False  # the lock that is still in the way is the answer
        if isinstance(end, WaitCycle):
            answer.Clear()
            answer.errors.append(_deadlock_error(end, waiting))
            return False
        if is_forced(request):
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
    for wait in (*circle.waits, Wait(waiter.start_ts, waiter.holder_ts, plain, waiter.tag)):
        deadlock.wait_chain.add(
            txn=wait.txn,
            wait_for_txn=wait.holder,
            key=wait.key,
            key_hash=fingerprint64(wait.key),
            resource_group_tag=wait.tag,
        )
    return error
