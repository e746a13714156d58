"""Resolving another transaction's lock: ask its primary, and end the transaction if its client is gone.

Rules: the primary's key decides. Its answer is that the transaction was committed, was rolled back, or is alive; an
expired one is rolled back by the question itself. Then the lock that was met is committed or removed. An asynchronous
commit has no such word: once its time is over, all of its keys are asked, and the transaction is committed if each of
them was prewritten, at the latest of their timestamps. A reader may read past the lock of a live transaction that can
only commit after it.

All of this may be repeated, and be done by several clients at once.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Iterable
from dataclasses import dataclass, field

from drillyard.clients.region_requests import NotDone, RegionRequests, RequestEffect
from drillyard.clients.timestamps import Timestamps, physical_ms
from drillyard.wire import kvrpcpb

MAX_TS = (1 << 64) - 1
PAUSE_S = 0.02  # for a live transaction, before its lock is checked again
LONGEST_PAUSE_S, PATIENT_TRIES, MOST_REMEMBERED = 0.5, 5, 64
_ROLLED_BACK = 0


@dataclass(slots=True)
class LockResolution:
    """The state of the locks: how long to wait before the next attempt, and which transactions a reader may pass."""

    wait_s: float = 0.0
    passed: set[int] = field(default_factory=set)


class TwoPhaseInstead(Exception):
    """The transaction began as an asynchronous commit, and is none any more."""


class LockResolver:
    def __init__(self, requests: RegionRequests, timestamps: Timestamps) -> None:
        self._requests = requests
        self._timestamps = timestamps
        self._met: Counter[int] = Counter()

    async def resolve(self, locks: Iterable[kvrpcpb.LockInfo], reader_ts: int, until: float) -> LockResolution:
        """Remove the locks that can be removed. `reader_ts` is the version that a reader wants, 0 for a writer."""
        met = LockResolution()
        for lock in locks:
            commit_ts = await self._end_of(lock, reader_ts, until, met)
            if commit_ts is not None:
                await self._remove(lock, commit_ts, until)
        return met

    async def _end_of(self, lock: kvrpcpb.LockInfo, reader_ts: int, until: float, met: LockResolution) -> int | None:
        """When the lock's transaction was committed, 0 if it was rolled back, None if it is alive."""
        now = await self._timestamps.get(until)
        status = await self._status(lock, reader_ts, now, until)
        if status is None:
            met.wait_s = PAUSE_S
            return None
        if not status.lock_ttl:
            return status.commit_version
        primary = status.lock_info
        if primary.use_async_commit and _has_expired(lock.lock_version, status.lock_ttl, now):
            try:
                return await self._end_of_async(lock, primary, until)
            except TwoPhaseInstead:
                status = await self._status(lock, reader_ts, now, until, is_two_phase=True)
                if status is not None and not status.lock_ttl:
                    return status.commit_version
        if status is not None and status.action == kvrpcpb.Action.MinCommitTSPushed and reader_ts:
            met.passed.add(lock.lock_version)
        else:
            met.wait_s = self._pause_for(lock.lock_version)
        return None

    def _pause_for(self, transaction: int) -> float:
        """Longer the more often a live transaction was met."""
        self._met[transaction] += 1
        if len(self._met) > MOST_REMEMBERED:
            del self._met[next(iter(self._met))]
        return min(LONGEST_PAUSE_S, PAUSE_S * (1 + self._met[transaction] // PATIENT_TRIES))

    async def _status(
        self, lock: kvrpcpb.LockInfo, reader_ts: int, now: int, until: float, *, is_two_phase: bool = False
    ) -> kvrpcpb.CheckTxnStatusResponse | None:
        """The primary's answer; None while there is neither a lock nor a record, which the client may still write."""
        request = kvrpcpb.CheckTxnStatusRequest(
            primary_key=lock.primary_lock,
            lock_ts=lock.lock_version,
            caller_start_ts=reader_ts,
            current_ts=now if lock.lock_ttl else MAX_TS,  # a lock without a time to live is to be removed at once
            rollback_if_not_exist=_has_expired(lock.lock_version, lock.lock_ttl, now),
            force_sync_commit=is_two_phase,
            resolving_pessimistic_lock=_is_pessimistic(lock),
            verify_is_primary=True,
        )
        answer = await self._requests.ask(
            lock.primary_lock, "check_txn_status", request, until, RequestEffect.IDEMPOTENT
        )
        if answer.error.HasField("txn_not_found"):
            return None
        if answer.error.HasField("primary_mismatch") and _is_pessimistic(lock):
            return kvrpcpb.CheckTxnStatusResponse()  # a lock that points nowhere: it goes
        if answer.HasField("error"):
            raise NotDone(
                "check-txn-status", f"the state of transaction {lock.lock_version}: {error_text(answer.error)}"
            )
        status: kvrpcpb.CheckTxnStatusResponse = answer
        return status

    async def _end_of_async(self, lock: kvrpcpb.LockInfo, primary: kvrpcpb.LockInfo, until: float) -> int:
        commit_ts = primary.min_commit_ts
        for answer in await self._requests.ask_all(
            primary.secondaries,
            "check_secondary_locks",
            lambda keys: kvrpcpb.CheckSecondaryLocksRequest(keys=keys, start_version=lock.lock_version),
            until,
            RequestEffect.IDEMPOTENT,
        ):
            if answer.HasField("error"):
                raise NotDone("check-secondary-locks", error_text(answer.error))
            if not answer.locks or answer.commit_ts:
                commit_ts = answer.commit_ts  # some client has decided before
                break
            if not all(other.use_async_commit for other in answer.locks):
                raise TwoPhaseInstead
            commit_ts = max(commit_ts, *(other.min_commit_ts for other in answer.locks))
        await self._resolve(lock, [primary.key or lock.primary_lock, *primary.secondaries], commit_ts, until)
        return commit_ts

    async def _remove(self, lock: kvrpcpb.LockInfo, commit_ts: int, until: float) -> None:
        if not _is_pessimistic(lock):
            await self._resolve(lock, [lock.key], commit_ts, until)
            return
        request = kvrpcpb.PessimisticRollbackRequest(
            start_version=lock.lock_version, for_update_ts=lock.lock_for_update_ts or MAX_TS, keys=[lock.key]
        )
        await self._requests.ask(lock.key, "pessimistic_rollback", request, until, RequestEffect.IDEMPOTENT)

    async def _resolve(self, lock: kvrpcpb.LockInfo, keys: list[bytes], commit_ts: int, until: float) -> None:
        for answer in await self._requests.ask_all(
            keys,
            "resolve_lock",
            lambda some: kvrpcpb.ResolveLockRequest(
                start_version=lock.lock_version, commit_version=commit_ts, keys=some
            ),
            until,
            RequestEffect.IDEMPOTENT,
        ):
            if answer.HasField("error"):
                raise NotDone("resolve-lock", error_text(answer.error))


async def rest(wait_s: float, until: float) -> None:
    """Wait, but not longer than until then."""
    await asyncio.sleep(max(0.0, min(wait_s, until - asyncio.get_running_loop().time())))


def error_text(error: kvrpcpb.KeyError) -> str:
    """An error about a key, for people."""
    field = next((field.name for field, _ in error.ListFields()), "an empty error")
    return error.abort or error.retryable or field.replace("_", " ")


def _is_pessimistic(lock: kvrpcpb.LockInfo) -> bool:
    return lock.lock_type == kvrpcpb.Op.PessimisticLock


def _has_expired(start_ts: int, ttl_ms: int, now: int) -> bool:
    return physical_ms(start_ts) + ttl_ms <= physical_ms(now)
