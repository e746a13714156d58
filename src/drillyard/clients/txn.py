"""A client for optimistic and pessimistic TiKV transactions, using Percolator's two-phase commit.

    client = TxnClient(pd_addresses)
    transaction = await client.begin()
    balance = await transaction.get(b"account")
    transaction.put(b"account", b"90")
    outcome = await transaction.commit()      # outcome.result is OK, FAILED or UNKNOWN

Reads see the snapshot at the start timestamp. `lock` reads the latest value and prevents other transactions from
changing it. Beginning, reading and locking raise `CallFailed` on failure.

A commit is `OK` once the primary key is committed, `FAILED` if it definitely never will be, and `UNKNOWN` if the
primary's commit request was sent but no conclusive response arrived in time. Individual requests are idempotent and
may be retried, but a whole transaction never is.

The client sends no transaction heartbeats, so a transaction must finish within `LOCK_TTL_S` of taking its last lock.
After that, any other client may remove its locks. Savepoints, async commit and one-phase commit are not implemented,
although this client can run alongside clients that use them.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Coroutine, Iterable, Sequence
from dataclasses import dataclass
from typing import Any

from drillyard.clients.calls import CallFailed, Dial, OnCall, dial_directly, ignore_call
from drillyard.clients.region_requests import (
    ATTEMPT_TIMEOUT_S,
    ENTRY_TOO_LARGE,
    RegionRequestSender,
    RequestEffect,
    RequestMaybeApplied,
    RequestNotApplied,
    RetryBackoff,
)
from drillyard.clients.tikv import AttemptResult
from drillyard.clients.timestamps import TimestampClient
from drillyard.clients.txn_locks import LockResolver, error_text, sleep_within_deadline
from drillyard.wire import keys, kvrpcpb

LOCK_TTL_S = 10.0
CLEAN_UP_S = 1.0  # timeout for best-effort lock clean-up; other clients resolve any locks that remain
LOCK_WAIT_MS = 1000  # how long a store waits for a lock before it reports the holder


@dataclass(frozen=True, slots=True)
class CommitOutcome:
    result: AttemptResult
    commit_ts: int = 0
    reason: str = ""
    is_final: bool = False  # a retry would fail in the same way

    @classmethod
    def of_failure(cls, failure: CallFailed) -> CommitOutcome:
        return cls(AttemptResult.FAILED, reason=failure.text, is_final=failure.kind == ENTRY_TOO_LARGE)


class TxnClient:
    """A transactional client for the cluster at `pd_addresses`. `timeout_s` applies to each call."""

    def __init__(
        self,
        pd_addresses: Sequence[str],
        *,
        timeout_s: float = 5.0,
        dial: Dial = dial_directly,
        cluster_id: int = 0,
        on_store_call: OnCall = ignore_call,
        on_timestamp_call: OnCall = ignore_call,
        patience_s: float = ATTEMPT_TIMEOUT_S,
    ) -> None:
        self.requests = RegionRequestSender(
            pd_addresses,
            dial=dial,
            encode=keys.encode,
            cluster_id=cluster_id,
            patience_s=patience_s,
            on_call=on_store_call,
        )
        self.timestamps = TimestampClient(self.requests.pd, dial, on_timestamp_call)
        self.locks = LockResolver(self.requests, self.timestamps)
        self._timeout_s = timeout_s
        self._cleanup_tasks: set[asyncio.Task[None]] = set()

    async def wait_for_background_commits(self) -> None:
        """Wait briefly for background commits to finish, then close the client.

        An unfinished commit leaves locks behind that could block other clients.
        """
        if self._cleanup_tasks:
            await asyncio.wait(self._cleanup_tasks, timeout=CLEAN_UP_S)
        self.close()

    def close(self) -> None:
        for task in self._cleanup_tasks:
            task.cancel()
        self.timestamps.close()
        self.requests.close()

    def new_deadline(self) -> float:
        """Return the deadline for a call that starts now."""
        return asyncio.get_running_loop().time() + self._timeout_s

    def run_in_background(self, work: Coroutine[Any, Any, None]) -> None:
        """Run clean-up work in a background task."""
        task = asyncio.get_running_loop().create_task(work)
        self._cleanup_tasks.add(task)
        task.add_done_callback(self._cleanup_tasks.discard)

    async def snapshot(self, version: int | None = None) -> Snapshot:
        """Return a snapshot at `version`, or at the current timestamp by default."""
        return Snapshot(self, await self.timestamps.get(self.new_deadline()) if version is None else version)

    async def begin(self, *, is_pessimistic: bool = False) -> Transaction:
        return Transaction(self, await self.timestamps.get(self.new_deadline()), is_pessimistic)


class Snapshot:
    """A read-only view of all keys at one version."""

    def __init__(self, client: TxnClient, version: int) -> None:
        self.version = version
        self._client = client
        self._ignored_txns: set[int] = set()  # transactions whose locks this snapshot can ignore

    async def get(self, key: bytes) -> bytes | None:
        return (await self.batch_get([key])).get(key)

    async def batch_get(self, wanted: Iterable[bytes]) -> dict[bytes, bytes]:
        """Return the values of the given keys, omitting keys that do not exist."""
        until, found, left = self._client.new_deadline(), dict[bytes, bytes](), list(wanted)
        while left:
            answers = await self._client.requests.send_per_region(left, "batch_get", self._batch_get_request, until)
            left = []
            for answer in answers:
                left += await self._collect_values(answer, found, until)
        return found

    async def scan(self, start: bytes, end: bytes, limit: int) -> list[tuple[bytes, bytes]]:
        """Return up to `limit` pairs in [start, end). An empty `end` means no upper bound."""
        until, found, at = self._client.new_deadline(), dict[bytes, bytes](), start
        pauses = RetryBackoff(until)
        while len(found) < limit:
            route = await self._client.requests.find_route(at)
            stop = keys.decode(route.end)[0] if route.end else b""
            is_last = not stop or (end != b"" and end <= stop)
            request = kvrpcpb.ScanRequest(
                start_key=at, end_key=end if is_last else stop, limit=limit - len(found), version=self.version
            )
            request.context.resolved_locks.extend(self._ignored_txns)
            try:
                answer = await self._client.requests.send_once(route, "scan", request, until)
            except RequestNotApplied as failure:
                if failure.is_final or not await pauses.wait():
                    raise
                continue
            part: dict[bytes, bytes] = {}
            if await self._collect_values(answer, part, until):
                continue  # some keys were locked, so scan the same range again
            found |= part
            if len(found) >= limit or is_last:
                break
            at = stop
        return sorted(found.items())

    def _batch_get_request(self, some: list[bytes]) -> kvrpcpb.BatchGetRequest:
        request = kvrpcpb.BatchGetRequest(keys=some, version=self.version)
        request.context.resolved_locks.extend(self._ignored_txns)
        return request

    async def _collect_values(self, answer: Any, found: dict[bytes, bytes], until: float) -> list[bytes]:
        """Add the response's values to `found` and try to resolve any locks.

        Return the keys that must be read again.
        """
        locked = [pair.error.locked for pair in answer.pairs if pair.error.HasField("locked")]
        if answer.error.HasField("locked") and not locked:
            locked = [answer.error.locked]
        for pair in answer.pairs:
            if not pair.HasField("error"):
                found[pair.key] = pair.value
        if not locked:
            error = answer.error if answer.HasField("error") else None
            error = error or next((pair.error for pair in answer.pairs if pair.HasField("error")), None)
            if error is not None:
                raise RequestNotApplied("read", error_text(error))
            return []
        met = await self._client.locks.resolve(locked, self.version, until)
        self._ignored_txns |= met.passed
        await sleep_within_deadline(met.wait_s, until)
        if asyncio.get_running_loop().time() >= until:
            raise RequestNotApplied("locked", f"{locked[0].key!r} is locked by transaction {locked[0].lock_version}")
        return [lock.key for lock in locked]


class Transaction:
    """A transaction that reads from one snapshot and commits its writes atomically."""

    def __init__(self, client: TxnClient, start_ts: int, is_pessimistic: bool) -> None:
        self.start_ts = start_ts
        self._client = client
        self._snapshot = Snapshot(client, start_ts)
        self._is_pessimistic = is_pessimistic
        self._began = asyncio.get_running_loop().time()
        self._writes: dict[bytes, bytes | None] = {}
        self._locked: set[bytes] = set()
        self._for_update_ts = start_ts
        self._primary = b""

    async def get(self, key: bytes) -> bytes | None:
        return self._writes[key] if key in self._writes else await self._snapshot.get(key)

    async def batch_get(self, wanted: Iterable[bytes]) -> dict[bytes, bytes]:
        """Read keys at the start timestamp, ignoring the transaction's own writes."""
        return await self._snapshot.batch_get(wanted)

    def put(self, key: bytes, value: bytes) -> None:
        self._writes[key] = value

    def delete(self, key: bytes) -> None:
        self._writes[key] = None

    async def lock(self, *wanted: bytes) -> dict[bytes, bytes]:
        """Lock the keys and return their latest values. This requires a pessimistic transaction.

        Keys are locked one at a time, so callers can avoid deadlocks by using a consistent order.
        """
        assert self._is_pessimistic
        until, found = self._client.new_deadline(), dict[bytes, bytes]()
        for key in wanted:
            self._primary = self._primary or key
            value = await self._lock(key, until)
            if value is not None:
                found[key] = value
        return found

    async def _lock(self, key: bytes, until: float) -> bytes | None:
        self._locked.add(key)  # record it first, because a request that times out may still acquire the lock
        while True:
            self._for_update_ts = await self._client.timestamps.get(until)
            request = kvrpcpb.PessimisticLockRequest(
                mutations=[kvrpcpb.Mutation(op=kvrpcpb.Op.PessimisticLock, key=key)],
                primary_lock=self._primary,
                start_version=self.start_ts,
                for_update_ts=self._for_update_ts,
                min_commit_ts=self._for_update_ts + 1,
                lock_ttl=self._ttl_ms(),
                wait_timeout=LOCK_WAIT_MS,
                return_values=True,
                is_first_lock=len(self._locked) == 1,
            )
            answer = await self._client.requests.send(key, "pessimistic_lock", request, until, RequestEffect.IDEMPOTENT)
            if not answer.errors:
                return None if answer.not_founds[0] else answer.values[0]
            error = answer.errors[0]
            if error.HasField("locked"):
                met = await self._client.locks.resolve([error.locked], 0, until)
                await sleep_within_deadline(met.wait_s, until)
            elif not error.HasField("conflict"):  # a write conflict is retried with a newer timestamp
                raise RequestNotApplied("deadlock" if error.HasField("deadlock") else "lock", error_text(error))
            if asyncio.get_running_loop().time() >= until:
                raise RequestNotApplied("locked", f"{key!r} could not be locked in time")

    async def commit(self) -> CommitOutcome:
        """Run the two-phase commit. The outcome is final, but locks may be released after this returns."""
        if not self._writes:
            await self.rollback()
            return CommitOutcome(AttemptResult.OK)
        until = self._client.new_deadline()
        self._primary = self._primary or min(self._writes)
        try:
            await self._prewrite(until)
            commit_ts = await self._client.timestamps.get(until)
        except CallFailed as failure:
            await self.rollback()
            return CommitOutcome.of_failure(failure)
        outcome = await self._commit_primary(commit_ts, until)
        if outcome.result is AttemptResult.OK:
            self._client.run_in_background(self._commit_secondaries(outcome.commit_ts))
        elif outcome.result is AttemptResult.FAILED:
            await self.rollback()
        return outcome

    async def rollback(self) -> None:
        """Abort the transaction and make a brief, best-effort attempt to release its locks."""
        until = asyncio.get_running_loop().time() + CLEAN_UP_S
        requests = self._client.requests
        with contextlib.suppress(CallFailed):
            if self._writes:
                await requests.send_per_region(
                    self._keys(),
                    "batch_rollback",
                    lambda some: kvrpcpb.BatchRollbackRequest(start_version=self.start_ts, keys=some),
                    until,
                    RequestEffect.IDEMPOTENT,
                )
            elif self._locked:
                await requests.send_per_region(
                    self._keys(),
                    "pessimistic_rollback",
                    lambda some: kvrpcpb.PessimisticRollbackRequest(
                        start_version=self.start_ts, for_update_ts=self._for_update_ts, keys=some
                    ),
                    until,
                    RequestEffect.IDEMPOTENT,
                )

    def _keys(self) -> list[bytes]:
        """Return all locked or written keys, with the primary first."""
        return sorted(self._locked | set(self._writes), key=lambda key: (key != self._primary, key))

    def _ttl_ms(self) -> int:
        """Return the TTL for a new lock. TiKV measures a lock's TTL from the start of the transaction."""
        return int(1000 * (asyncio.get_running_loop().time() - self._began + LOCK_TTL_S))

    # --- the two phases ----------------------------------------------------------------------------------------------

    async def _prewrite(self, until: float) -> None:
        left = self._keys()
        while left:
            answers = await self._client.requests.send_per_region(
                left, "prewrite", self._prewrite_request, until, RequestEffect.IDEMPOTENT
            )
            locked = []
            for error in (error for answer in answers for error in answer.errors):
                if not error.HasField("locked"):
                    raise RequestNotApplied("prewrite", error_text(error))
                locked.append(error.locked)
            if not locked:
                return
            met = await self._client.locks.resolve(locked, 0, until)
            await sleep_within_deadline(met.wait_s, until)
            if asyncio.get_running_loop().time() >= until:
                raise RequestNotApplied(
                    "locked", f"{locked[0].key!r} is locked by transaction {locked[0].lock_version}"
                )

    def _prewrite_request(self, some: list[bytes]) -> kvrpcpb.PrewriteRequest:
        checks = kvrpcpb.PrewriteRequest
        return kvrpcpb.PrewriteRequest(
            mutations=[self._mutation(key) for key in some],
            primary_lock=self._primary,
            start_version=self.start_ts,
            lock_ttl=self._ttl_ms(),
            txn_size=len(some),
            min_commit_ts=max(self.start_ts, self._for_update_ts) + 1,
            for_update_ts=self._for_update_ts if self._is_pessimistic else 0,
            pessimistic_actions=[
                checks.DO_PESSIMISTIC_CHECK if key in self._locked else checks.SKIP_PESSIMISTIC_CHECK for key in some
            ]
            if self._is_pessimistic
            else [],
        )

    def _mutation(self, key: bytes) -> kvrpcpb.Mutation:
        if key not in self._writes:
            return kvrpcpb.Mutation(op=kvrpcpb.Op.Lock, key=key)
        value = self._writes[key]
        if value is None:
            return kvrpcpb.Mutation(op=kvrpcpb.Op.Del, key=key)
        return kvrpcpb.Mutation(op=kvrpcpb.Op.Put, key=key, value=value)

    async def _commit_primary(self, commit_ts: int, until: float) -> CommitOutcome:
        while True:
            request = kvrpcpb.CommitRequest(start_version=self.start_ts, keys=[self._primary], commit_version=commit_ts)
            try:
                answer = await self._client.requests.send(
                    self._primary, "commit", request, until, RequestEffect.IDEMPOTENT
                )
                if not answer.HasField("error"):
                    return CommitOutcome(AttemptResult.OK, answer.commit_version or commit_ts)
                # another client has read this key at a later version
                if answer.error.HasField("commit_ts_expired"):
                    commit_ts = await self._client.timestamps.get(until)
                    continue
            except RequestMaybeApplied as failure:
                return CommitOutcome(AttemptResult.UNKNOWN, reason=failure.text)
            except CallFailed as failure:
                return CommitOutcome(AttemptResult.FAILED, reason=failure.text)
            # These errors mean that the lock was removed without being committed.
            is_gone = answer.error.retryable or answer.error.HasField("txn_not_found")
            return CommitOutcome(
                AttemptResult.FAILED if is_gone else AttemptResult.UNKNOWN, reason=error_text(answer.error)
            )

    async def _commit_secondaries(self, commit_ts: int) -> None:
        """Commit the secondary keys. Failures are ignored, because other clients resolve any remaining locks."""
        others = [key for key in self._keys() if key != self._primary]
        with contextlib.suppress(CallFailed):
            await self._client.requests.send_per_region(
                others,
                "commit",
                lambda some: kvrpcpb.CommitRequest(start_version=self.start_ts, keys=some, commit_version=commit_ts),
                self._client.new_deadline(),
                RequestEffect.IDEMPOTENT,
            )
