"""Resolve locks left by other transactions.

The primary key determines a transaction's status: committed, rolled back or still running. Checking the status also
rolls back an expired transaction. The conflicting lock is then committed or removed accordingly. A reader may ignore
the lock of a running transaction that can only commit after the reader's timestamp.

With async commit, the primary alone does not determine the status. Once the TTL has expired, all keys are checked. If
every key was prewritten, the transaction is committed at their highest `min_commit_ts`.

Lock resolution is idempotent, and several clients may run it concurrently.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Iterable
from dataclasses import dataclass, field

from drillyard.clients.region_requests import RegionRequestSender, RequestEffect, RequestNotApplied
from drillyard.clients.timestamps import TimestampClient, physical_ms
from drillyard.wire import kvrpcpb

MAX_TS = (1 << 64) - 1
PAUSE_S = 0.02  # delay before rechecking the lock of a running transaction
LONGEST_PAUSE_S, TRIES_PER_BACKOFF_STEP, MAX_TRACKED_TXNS = 0.5, 5, 64
_ROLLED_BACK = 0


@dataclass(slots=True)
class LockResolution:
    """How long to wait before retrying, and the transactions whose locks a reader may ignore."""

    wait_s: float = 0.0
    passed: set[int] = field(default_factory=set)


class AsyncCommitFallback(Exception):
    """An async-commit transaction has fallen back to two-phase commit."""


class LockResolver:
    def __init__(self, requests: RegionRequestSender, timestamps: TimestampClient) -> None:
        self._requests = requests
        self._timestamps = timestamps
        self._conflict_counts: Counter[int] = Counter()

    async def resolve(self, locks: Iterable[kvrpcpb.LockInfo], reader_ts: int, until: float) -> LockResolution:
        """Resolve the locks of finished or expired transactions.

        `reader_ts` is the read timestamp, or 0 for a writer.
        """
        resolution = LockResolution()
        groups: dict[object, list[kvrpcpb.LockInfo]] = {}  # locks for which the status check is the same
        for lock in locks:
            groups.setdefault((lock.lock_version, lock.primary_lock, lock.lock_ttl, _is_pessimistic(lock)), []).append(
                lock
            )
        for group in groups.values():
            commit_ts = await self._find_commit_ts(group[0], reader_ts, until, resolution)
            if commit_ts is not None:
                await self._remove(group, commit_ts, until)
        return resolution

    async def _find_commit_ts(
        self, lock: kvrpcpb.LockInfo, reader_ts: int, until: float, met: LockResolution
    ) -> int | None:
        """Return the transaction's commit timestamp, 0 if it was rolled back, or None if it is still running."""
        now = await self._timestamps.get(until)
        status = await self._check_txn_status(lock, reader_ts, now, until)
        if status is None:
            met.wait_s = PAUSE_S
            return None
        if not status.lock_ttl:
            return status.commit_version
        primary = status.lock_info
        if primary.use_async_commit and _has_expired(lock.lock_version, status.lock_ttl, now):
            try:
                return await self._resolve_async_commit(lock, primary, until)
            except AsyncCommitFallback:
                status = await self._check_txn_status(lock, reader_ts, now, until, is_two_phase=True)
                if status is not None and not status.lock_ttl:
                    return status.commit_version
        if status is not None and status.action == kvrpcpb.Action.MinCommitTSPushed and reader_ts:
            met.passed.add(lock.lock_version)
        else:
            met.wait_s = self._next_retry_delay(lock.lock_version)
        return None

    def _next_retry_delay(self, transaction: int) -> float:
        """Return the retry delay, which grows with the number of conflicts with this transaction."""
        self._conflict_counts[transaction] += 1
        if len(self._conflict_counts) > MAX_TRACKED_TXNS:
            del self._conflict_counts[next(iter(self._conflict_counts))]
        return min(LONGEST_PAUSE_S, PAUSE_S * (1 + self._conflict_counts[transaction] // TRIES_PER_BACKOFF_STEP))

    async def _check_txn_status(
        self, lock: kvrpcpb.LockInfo, reader_ts: int, now: int, until: float, *, is_two_phase: bool = False
    ) -> kvrpcpb.CheckTxnStatusResponse | None:
        """Query the transaction's status at its primary key.

        Return None if the primary has neither a lock nor a record, because its prewrite may still be in flight.
        """
        request = kvrpcpb.CheckTxnStatusRequest(
            primary_key=lock.primary_lock,
            lock_ts=lock.lock_version,
            caller_start_ts=reader_ts,
            # a TTL of 0 means that the lock must be removed immediately
            current_ts=now if lock.lock_ttl else MAX_TS,
            rollback_if_not_exist=_has_expired(lock.lock_version, lock.lock_ttl, now),
            force_sync_commit=is_two_phase,
            resolving_pessimistic_lock=_is_pessimistic(lock),
            verify_is_primary=True,
        )
        answer = await self._requests.send(
            lock.primary_lock, "check_txn_status", request, until, RequestEffect.IDEMPOTENT
        )
        if answer.error.HasField("txn_not_found"):
            return None
        if answer.error.HasField("primary_mismatch") and _is_pessimistic(lock):
            # the lock refers to the wrong primary, so treat it as rolled back
            return kvrpcpb.CheckTxnStatusResponse()
        if answer.HasField("error"):
            raise RequestNotApplied(
                "check-txn-status", f"cannot check transaction {lock.lock_version}: {error_text(answer.error)}"
            )
        status: kvrpcpb.CheckTxnStatusResponse = answer
        return status

    async def _resolve_async_commit(self, lock: kvrpcpb.LockInfo, primary: kvrpcpb.LockInfo, until: float) -> int:
        commit_ts = primary.min_commit_ts
        for answer in await self._requests.send_per_region(
            primary.secondaries,
            "check_secondary_locks",
            lambda keys: kvrpcpb.CheckSecondaryLocksRequest(keys=keys, start_version=lock.lock_version),
            until,
            RequestEffect.IDEMPOTENT,
        ):
            if answer.HasField("error"):
                raise RequestNotApplied("check-secondary-locks", error_text(answer.error))
            if not answer.locks or answer.commit_ts:
                commit_ts = answer.commit_ts  # the transaction has already been committed or rolled back
                break
            if not all(other.use_async_commit for other in answer.locks):
                raise AsyncCommitFallback
            commit_ts = max(commit_ts, *(other.min_commit_ts for other in answer.locks))
        await self._resolve(lock, [primary.key or lock.primary_lock, *primary.secondaries], commit_ts, until)
        return commit_ts

    async def _remove(self, locks: list[kvrpcpb.LockInfo], commit_ts: int, until: float) -> None:
        if not _is_pessimistic(locks[0]):
            await self._resolve(locks[0], [lock.key for lock in locks], commit_ts, until)
            return
        for lock in locks:
            request = kvrpcpb.PessimisticRollbackRequest(
                start_version=lock.lock_version, for_update_ts=lock.lock_for_update_ts or MAX_TS, keys=[lock.key]
            )
            await self._requests.send(lock.key, "pessimistic_rollback", request, until, RequestEffect.IDEMPOTENT)

    async def _resolve(self, lock: kvrpcpb.LockInfo, keys: list[bytes], commit_ts: int, until: float) -> None:
        for answer in await self._requests.send_per_region(
            keys,
            "resolve_lock",
            lambda some: kvrpcpb.ResolveLockRequest(
                start_version=lock.lock_version, commit_version=commit_ts, keys=some
            ),
            until,
            RequestEffect.IDEMPOTENT,
        ):
            if answer.HasField("error"):
                raise RequestNotApplied("resolve-lock", error_text(answer.error))


async def sleep_within_deadline(wait_s: float, until: float) -> None:
    """Sleep for `wait_s` seconds, but not past the deadline `until`."""
    await asyncio.sleep(max(0.0, min(wait_s, until - asyncio.get_running_loop().time())))


def error_text(error: kvrpcpb.KeyError) -> str:
    """Return a human-readable description of a key error."""
    field = next((field.name for field, _ in error.ListFields()), "an empty error")
    return error.abort or error.retryable or field.replace("_", " ")


def _is_pessimistic(lock: kvrpcpb.LockInfo) -> bool:
    return lock.lock_type == kvrpcpb.Op.PessimisticLock


def _has_expired(start_ts: int, ttl_ms: int, now: int) -> bool:
    return physical_ms(start_ts) + ttl_ms <= physical_ms(now)
