"""A model of client-go's transactions (`txnkv/transaction`, `txnkv/txnsnapshot`), for 2.0.7 and the latest version.

A `GoClient` represents one program that uses the library. `GoTxn.commit` returns a timestamp, or raises
`Undetermined` or `Failed`. When its retries run out, client-go also reports ambiguous responses such as StaleCommand
as failures. In that case `Failed.is_certain` is False.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Callable, Coroutine
from typing import Any

from msgspec import Struct

from drillyard.emulator.simulation.event_loop import Process
from drillyard.wire import errorpb, keys, kvrpcpb
from drillyard.wire.services import TIKV
from transactions.cluster import Cluster
from transactions.locks import MAX_TS, LockResolver, Unexpected, Version, physical
from transactions.routing import (
    REGION_MISS,
    TXN_LOCK,
    TXN_LOCK_FAST,
    Backoffer,
    GaveUp,
    Location,
    RegionCache,
    Sender,
)

Op = kvrpcpb.Op
NO_WAIT = -1
SAFE_WINDOW_MS = 2000
FORCE = kvrpcpb.PessimisticLockWakeUpMode.WakeUpModeForceLock
RESULT = kvrpcpb.PessimisticLockKeyResultType


class Undetermined(Exception):
    """The transaction may or may not have committed."""


class Failed(Exception):
    """The transaction is not committed."""

    def __init__(self, reason: object, *, is_certain: bool = True) -> None:
        super().__init__(str(reason))
        self.is_certain = is_certain


class Conflict(Exception):
    """A pessimistic lock conflicted with a newer commit, so the statement must be retried."""


class NotLocked(Exception):
    """A pessimistic lock request timed out or would have deadlocked."""


class Options(Struct, frozen=True):
    """Client settings. The simulation usually chooses shorter times than these defaults."""

    version: Version = Version.NEW
    is_pessimistic: bool = False
    async_commit: bool = False
    one_pc: bool = False
    is_linearizable: bool = True
    lock_ttl_ms: int = 3000
    managed_ttl_ms: int = 20_000
    batch_bytes: int = 16 << 10
    timeout_s: float = 30.0
    patience_ms: int = 40_000
    aggressive: bool = False  # fair locking: single keys are locked by force


class Mutation(Struct):
    op: int
    key: bytes
    value: bytes = b""
    is_locked: bool = False  # True if the key has a pessimistic lock


class Batch(Struct):
    location: Location
    mutations: list[Mutation]
    is_primary: bool = False


class GoClient:
    """The state that all transactions of one program share."""

    def __init__(self, process: Process, cluster: Cluster, options: Options) -> None:
        self.process = process
        self.options = options
        self.cache = RegionCache(process, cluster)
        self.locks = LockResolver(self.cache, options.version, options.timeout_s)

    async def timestamp(self) -> int:
        ts = await self.cache.pd.timestamp()
        self.locks.saw(ts)
        return ts

    def backoffer(self, budget_ms: int = 20_000) -> Backoffer:
        return Backoffer(self.process, min(budget_ms, self.options.patience_ms))

    async def begin(self, **options: Any) -> GoTxn:
        return GoTxn(self, await self.timestamp())

    def snapshot(self, at: int) -> Snapshot:
        return Snapshot(self, at)


class Snapshot:
    """Reads at one timestamp. For single keys, MAX_TS reads the latest version."""

    def __init__(self, client: GoClient, at: int) -> None:
        self.at = at
        self._client = client
        self._resolved: set[int] = set()
        self._committed: set[int] = set()

    def _context(self) -> kvrpcpb.Context:
        return kvrpcpb.Context(resolved_locks=sorted(self._resolved), committed_locks=sorted(self._committed))

    async def get(self, key: bytes, backoffer: Backoffer | None = None) -> bytes | None:
        client = self._client
        backoffer = backoffer or client.backoffer()
        first_lock = 0
        while True:
            location = await client.cache.locate(backoffer, key)
            request = kvrpcpb.GetRequest(key=key, version=self.at, context=self._context())
            answer = await Sender(client.cache, client.options.timeout_s).send(backoffer, TIKV.KvGet, request, location)
            if answer.HasField("region_error"):
                await _wait_for_region(backoffer, answer.region_error)
                continue
            if not answer.HasField("error"):
                return None if answer.not_found else answer.value
            lock = _lock_in(answer.error)
            if not first_lock:
                first_lock = lock.lock_version
            elif self.at == MAX_TS and lock.lock_version != first_lock:
                self._resolved.add(lock.lock_version)
                continue
            await self._resolve(backoffer, [lock], lite=True)

    async def _resolve(self, backoffer: Backoffer, locks: list[Any], *, lite: bool = False) -> None:
        result = await self._client.locks.resolve(backoffer, self.at, locks, for_read=True, lite=lite)
        self._resolved |= result.ignored
        self._committed |= result.accessed
        if result.wait_ms > 0:
            await backoffer.wait(TXN_LOCK_FAST, result.wait_ms)

    async def batch_get(self, keys: list[bytes], backoffer: Backoffer | None = None) -> dict[bytes, bytes]:
        backoffer = backoffer or self._client.backoffer()
        found: dict[bytes, bytes] = {}
        groups = await self._client.cache.group(backoffer, sorted(keys))
        await gather([self._get_group(backoffer, location, group, found) for location, group in groups])
        return found

    async def _get_group(
        self, backoffer: Backoffer, location: Location, pending: list[bytes], found: dict[bytes, bytes]
    ) -> None:
        client = self._client
        while pending:
            request = kvrpcpb.BatchGetRequest(keys=pending, version=self.at, context=self._context())
            sender = Sender(client.cache, client.options.timeout_s)
            answer = await sender.send(backoffer, TIKV.KvBatchGet, request, location)
            if answer.HasField("region_error"):
                await _wait_for_region(backoffer, answer.region_error)
                found |= await self.batch_get(pending, backoffer)
                return
            if answer.HasField("error"):
                await self._resolve(backoffer, [_lock_in(answer.error)])
                continue
            locks = []
            for pair in answer.pairs:
                if pair.HasField("error"):
                    locks.append(_lock_in(pair.error))
                else:
                    found[pair.key] = pair.value
            pending = [lock.key for lock in locks]
            if locks:
                await self._resolve(backoffer, locks)

    async def scan(self, start: bytes, end: bytes, batch: int = 256) -> dict[bytes, bytes]:
        client = self._client
        found: dict[bytes, bytes] = {}
        cursor: bytes | None = start
        while cursor is not None and cursor < end:
            backoffer = client.backoffer()
            location = await client.cache.locate(backoffer, cursor)
            stop = min(end, _plain(location.end) or end)
            request = kvrpcpb.ScanRequest(
                start_key=cursor, end_key=stop, limit=batch, version=self.at, context=self._context()
            )
            sender = Sender(client.cache, client.options.timeout_s)
            answer = await sender.send(backoffer, TIKV.KvScan, request, location)
            if answer.HasField("region_error"):
                await _wait_for_region(backoffer, answer.region_error)
                continue
            key = b""
            for pair in answer.pairs:
                key, value = pair.key, pair.value
                if pair.HasField("error"):
                    key = _lock_in(pair.error).key
                    value = await self.get(key, backoffer)
                if value:
                    found[key] = value
            cursor = key + b"\0" if len(answer.pairs) >= batch else stop
        return found


class GoTxn:
    def __init__(self, client: GoClient, start_ts: int) -> None:
        self.start_ts = start_ts
        self.for_update_ts = 0
        self.primary = b""
        self.way = ""  # the commit protocol that was used; empty for two-phase commit
        self.locked: dict[bytes, int] = {}  # key -> the lock's for_update_ts, or 0 if it is not checked
        self.buffer: dict[bytes, Mutation] = {}
        self.snapshot = client.snapshot(start_ts)
        self._client = client
        self._options = client.options
        self._began_s = client.process.loop.time()
        self._heartbeat: asyncio.Task[None] | None = None

    # ---- writing into the buffer ----

    def put(self, key: bytes, value: bytes) -> None:
        self.buffer[key] = Mutation(Op.Put, key, value)

    def delete(self, key: bytes) -> None:
        self.buffer[key] = Mutation(Op.Del, key)

    @property
    def _elapsed_ms(self) -> int:
        return int((self._client.process.loop.time() - self._began_s) * 1000)

    # ---- pessimistic locks ----

    async def lock(self, keys: list[bytes], wait_ms: int) -> dict[bytes, bytes | None]:
        """Lock the keys for a new statement and return their latest values."""
        self.for_update_ts = max(self.for_update_ts, await self._client.timestamp())
        wanted = sorted(set(keys))
        had_primary = bool(self.primary)
        self.primary = self.primary or wanted[0]
        is_forced = self._options.aggressive and len(wanted) == 1
        locking = _Locking(self, wait_ms, is_forced, is_first=not self.locked and len(wanted) == 1)
        try:
            await locking.run(self._client.backoffer(), wanted)
        except Exception as error:
            if len(wanted) > 1 or not isinstance(error, Conflict):
                ts = max(self.for_update_ts, locking.conflict_ts)
                self._client.process.run(quietly(self._roll_back_locks(wanted, ts)))
            if not had_primary:
                self.primary = b""
                self._stop_heartbeat()
            raise
        for key in wanted:
            self.locked[key] = max(self.for_update_ts, locking.conflict_ts) if is_forced else 0
        self.for_update_ts = max(self.for_update_ts, locking.conflict_ts)
        return locking.values

    async def _roll_back_locks(self, keys: list[bytes], for_update_ts: int) -> None:
        client = self._client
        backoffer = client.backoffer()
        for location, group in await client.cache.group(backoffer, sorted(keys)):
            request = kvrpcpb.PessimisticRollbackRequest(
                start_version=self.start_ts, for_update_ts=for_update_ts, keys=group
            )
            sender = Sender(client.cache, self._options.timeout_s)
            answer = await sender.send(backoffer, TIKV.KVPessimisticRollback, request, location)
            if answer.HasField("region_error"):
                await backoffer.wait(REGION_MISS)
                await self._roll_back_locks(group, for_update_ts)

    async def roll_back(self) -> None:
        self._stop_heartbeat()
        if self.locked:
            await self._roll_back_locks(list(self.locked), self.for_update_ts)

    # ---- keeping the primary's lock alive ----

    def keep_alive(self) -> None:
        if self._heartbeat is None:
            self._heartbeat = self._client.process.run(self._beat(self.primary))

    def _stop_heartbeat(self) -> None:
        if self._heartbeat is not None:
            self._heartbeat.cancel()
            self._heartbeat = None

    async def _beat(self, primary: bytes) -> None:
        client, failures = self._client, 0
        while failures <= 10:
            await asyncio.sleep(self._options.managed_ttl_ms / 2000)
            now = await client.timestamp()
            ttl = physical(now) - physical(self.start_ts) + self._options.managed_ttl_ms
            request = kvrpcpb.TxnHeartBeatRequest(
                primary_lock=primary, start_version=self.start_ts, advise_lock_ttl=ttl
            )
            backoffer = client.backoffer()
            try:
                while True:
                    location = await client.cache.locate(backoffer, primary)
                    sender = Sender(client.cache, self._options.timeout_s)
                    answer = await sender.send(backoffer, TIKV.KvTxnHeartBeat, request, location)
                    if not answer.HasField("region_error"):
                        break
                    await _wait_for_region(backoffer, answer.region_error)
            except GaveUp:
                failures += 1
                continue
            if answer.HasField("error"):
                return
            failures = 0

    # ---- commit ----

    async def commit(self) -> int:
        mutations = sorted(self.buffer.values(), key=lambda mutation: mutation.key)
        for key in sorted(set(self.locked) - set(self.buffer)):
            mutations.append(Mutation(Op.Lock, key))
        mutations.sort(key=lambda mutation: mutation.key)
        for mutation in mutations:
            mutation.is_locked = mutation.key in self.locked
        if not mutations:
            return 0
        committer = _Committer(self, self._client, mutations)
        try:
            return await committer.run()
        finally:
            self._stop_heartbeat()


class _Locking:
    """One statement's pessimistic locks."""

    def __init__(self, txn: GoTxn, wait_ms: int, is_forced: bool, *, is_first: bool) -> None:
        self.values: dict[bytes, bytes | None] = {}
        self.conflict_ts = 0
        self._txn = txn
        self._client = txn._client
        self._wait_ms = wait_ms
        self._is_forced = is_forced
        self._is_first = is_first
        self._until_s = self._client.process.loop.time() + wait_ms / 1000

    async def run(self, backoffer: Backoffer, keys: list[bytes]) -> None:
        """Lock the keys in the primary's region first, then the others concurrently."""
        groups = await self._client.cache.group(backoffer, keys)
        first = [group for group in groups if self._txn.primary in group[1]]
        others = [group for group in groups if self._txn.primary not in group[1]]
        for part in (first, others):
            await gather([self._lock_group(backoffer, location, group) for location, group in part])

    async def _lock_group(self, backoffer: Backoffer, location: Location, keys: list[bytes]) -> None:
        txn, client, options = self._txn, self._client, self._txn._options
        request = kvrpcpb.PessimisticLockRequest(
            mutations=[kvrpcpb.Mutation(op=Op.PessimisticLock, key=key) for key in keys],
            primary_lock=txn.primary,
            start_version=txn.start_ts,
            for_update_ts=txn.for_update_ts,
            is_first_lock=self._is_first,
            return_values=True,
            min_commit_ts=txn.for_update_ts + 1,
            wake_up_mode=FORCE if self._is_forced else 0,
        )
        while True:
            left_ms = int((self._until_s - client.process.loop.time()) * 1000)
            request.wait_timeout = left_ms if left_ms > 0 else NO_WAIT
            request.lock_ttl = txn._elapsed_ms + options.managed_ttl_ms
            answer = await Sender(client.cache, options.timeout_s).send(
                backoffer, TIKV.KvPessimisticLock, request, location
            )
            if answer.HasField("region_error"):
                await _wait_for_region(backoffer, answer.region_error)
                await self.run(backoffer, keys)
                return
            if not answer.errors:
                self._take(answer, keys)
                if txn.primary in keys:
                    txn.keep_alive()
                return
            locks = [_lock_in(error) for error in answer.errors]
            if self._is_forced and not any(result.type == RESULT.LockResultFailed for result in answer.results):
                raise Unexpected(f"a forced lock failed without a LockResultFailed result: {answer}")
            result = await client.locks.resolve(backoffer, 0, locks)
            if result.wait_ms > 0 and client.process.loop.time() >= self._until_s:
                raise NotLocked("timeout")

    def _take(self, answer: Any, keys: list[bytes]) -> None:
        if not self._is_forced:
            if answer.results:
                raise Unexpected("results for locks that are not forced")
            for key, value, is_missing in zip(keys, answer.values, answer.not_founds, strict=True):
                self.values[key] = None if is_missing else value
            return
        if len(answer.results) != 1:
            raise Unexpected(f"{len(answer.results)} results for one forced lock")
        result = answer.results[0]
        if result.type == RESULT.LockResultFailed:
            raise Unexpected("a forced lock failed without an error")
        self.conflict_ts = max(self.conflict_ts, result.locked_with_conflict_ts)
        self.values[keys[0]] = result.value if result.existence else None


class _Committer:
    """Commits one transaction with one-phase, async or two-phase commit."""

    def __init__(self, txn: GoTxn, client: GoClient, mutations: list[Mutation]) -> None:
        self._txn = txn
        self._client = client
        self._options = client.options
        self._mutations = mutations
        self._primary = txn.primary or mutations[0].key
        self._is_async = self._options.async_commit and len(mutations) <= 256
        self._is_one_pc = self._options.one_pc
        self._min_commit_ts = 0
        self._max_commit_ts = 0
        self._one_pc_ts = 0
        self._commit_ts = 0
        self._is_committed = False
        self._is_undetermined = False
        self._may_be_done = False
        self._is_cancelled = False
        self._region_sizes: dict[int, int] = {}
        self._ttl = self._options.lock_ttl_ms + txn._elapsed_ms

    async def run(self) -> int:
        try:
            return await self._execute()
        except Undetermined:
            raise
        except (GaveUp, Conflict, Unexpected, Failed) as error:
            if self._is_committed and not isinstance(error, Unexpected):
                return self._commit_ts  # the primary is committed, so the secondaries will be too
            if self._is_undetermined:
                raise Undetermined(str(error)) from error
            if isinstance(error, Unexpected):
                raise
            self._client.process.run(quietly(self._clean_up()))
            raise Failed(repr(error), is_certain=not self._may_be_done) from error

    async def _execute(self) -> int:
        client = self._client
        if self._is_async or self._is_one_pc:
            if self._options.is_linearizable:
                self._min_commit_ts = await client.timestamp() + 1
            now = (self._txn._elapsed_ms << 18) + self._txn.start_ts
            self._max_commit_ts = now + (SAFE_WINDOW_MS << 18)
        backoffer = client.backoffer(40_000)
        await self._prewrite(backoffer, self._mutations, is_retry=False, had_retries=False)
        if self._is_one_pc:
            if not self._one_pc_ts:
                raise Unexpected("a one-phase commit returned no timestamp")
            self._txn.way = "one phase"
            return self._one_pc_ts
        if self._is_async:
            self._commit_ts = self._min_commit_ts
            self._txn.way = "asynchronously"
            client.process.run(quietly(self._commit(client.backoffer(41_000), self._mutations, is_retry=False)))
            return self._commit_ts
        self._commit_ts = await client.timestamp()
        await self._commit(client.backoffer(40_000), self._mutations, is_retry=False)
        return self._commit_ts

    async def _batches(self, backoffer: Backoffer, mutations: list[Mutation], *, with_values: bool) -> list[Batch]:
        """Group the mutations by region and then by size, with the primary's batch first."""
        batches: list[Batch] = []
        for location, group in await self._client.cache.group(backoffer, mutations, lambda one: one.key):
            if with_values:
                self._region_sizes[location.region.id] = len(group)
            size = self._options.batch_bytes
            for mutation in group:
                if size >= self._options.batch_bytes:
                    batches.append(Batch(location, []))
                    size = 0
                batches[-1].mutations.append(mutation)
                batches[-1].is_primary |= mutation.key == self._primary
                size += len(mutation.key) + (len(mutation.value) if with_values else 0)
        batches.sort(key=lambda batch: not batch.is_primary)
        return batches

    # ---- prewrite ----

    async def _prewrite(
        self, backoffer: Backoffer, mutations: list[Mutation], *, is_retry: bool, had_retries: bool
    ) -> None:
        batches = await self._batches(backoffer, mutations, with_values=True)
        if len(batches) > 1:
            self._is_one_pc = False
        works = [self._prewrite_batch(backoffer, batch, is_retry, had_retries) for batch in batches]
        await gather(works, on_failure=self._cancel)

    def _cancel(self) -> None:
        self._is_cancelled = True

    def _prewrite_request(self, batch: Batch, *, is_retry: bool) -> kvrpcpb.PrewriteRequest:
        txn = self._txn
        floor = txn.for_update_ts or txn.start_ts
        ttl = self._ttl
        if self._is_async and self._options.is_pessimistic:
            ttl = max(ttl, physical(self._max_commit_ts) - physical(txn.start_ts) + 1)
        request = kvrpcpb.PrewriteRequest(
            mutations=[kvrpcpb.Mutation(op=one.op, key=one.key, value=one.value) for one in batch.mutations],
            primary_lock=self._primary,
            start_version=txn.start_ts,
            lock_ttl=ttl,
            for_update_ts=txn.for_update_ts,
            txn_size=MAX_TS if is_retry else self._region_sizes[batch.location.region.id],
            min_commit_ts=max(self._min_commit_ts, floor + 1),
            max_commit_ts=self._max_commit_ts,
            try_one_pc=self._is_one_pc,
            use_async_commit=self._is_async,
        )
        actions = kvrpcpb.PrewriteRequest.PessimisticAction
        for place, one in enumerate(batch.mutations):
            request.pessimistic_actions.append(
                actions.DO_PESSIMISTIC_CHECK if one.is_locked else actions.SKIP_PESSIMISTIC_CHECK
            )
            expected = txn.locked.get(one.key)
            if expected:
                request.for_update_ts_constraints.add(index=place, expected_for_update_ts=expected)
        if self._is_async and batch.is_primary:
            request.secondaries.extend(one.key for one in self._mutations if one.key != self._primary)
        return request

    async def _prewrite_batch(self, backoffer: Backoffer, batch: Batch, is_retry: bool, had_retries: bool) -> None:
        client = self._client
        request = self._prewrite_request(batch, is_retry=is_retry)
        sender = Sender(client.cache, self._options.timeout_s)
        try:
            while True:
                before = sender.attempts
                answer = await sender.send(backoffer, TIKV.KvPrewrite, request, batch.location, is_retry=had_retries)
                had_retries |= sender.attempts > before + 1
                if answer.HasField("region_error"):
                    if answer.region_error.HasField("undetermined_result") and (self._is_async or self._is_one_pc):
                        raise Undetermined("prewrite")
                    await _wait_for_region(backoffer, answer.region_error)
                    mutations = list(batch.mutations)
                    location = await client.cache.locate(backoffer, mutations[0].key)
                    if location.has(mutations[-1].key):
                        batch.location = location
                        continue
                    await self._prewrite(backoffer, mutations, is_retry=True, had_retries=had_retries)
                    sender.lost = sender.may_be_done = False
                    return
                if not answer.errors:
                    sender.lost = False
                    self._take_prewritten(answer)
                    return
                await self._meet_locks(backoffer, answer)
        finally:
            if (self._is_async or self._is_one_pc) and not self._is_cancelled:
                self._is_undetermined |= sender.lost
                self._may_be_done |= sender.may_be_done

    async def _meet_locks(self, backoffer: Backoffer, answer: Any) -> None:
        locks = [_lock_in(error) for error in answer.errors]
        for lock in locks:
            if lock.lock_version > self._txn.start_ts and not self._options.is_pessimistic:
                raise Conflict(f"lock of {lock.lock_version}")
        result = await self._client.locks.resolve(backoffer, self._txn.start_ts, locks)
        if result.wait_ms > 0:
            await backoffer.wait(TXN_LOCK, result.wait_ms)

    def _take_prewritten(self, answer: Any) -> None:
        if self._is_one_pc:
            if answer.one_pc_commit_ts:
                if self._one_pc_ts:
                    raise Unexpected("committed in one phase twice")
                self._one_pc_ts = answer.one_pc_commit_ts
            else:
                if answer.min_commit_ts:
                    raise Unexpected("min_commit_ts is set after a fallback from one-phase commit")
                self._is_one_pc = self._is_async = False
            return
        if answer.one_pc_commit_ts:
            raise Unexpected("the store used one-phase commit although it was not requested")
        if self._is_async:
            if answer.min_commit_ts:
                self._min_commit_ts = max(self._min_commit_ts, answer.min_commit_ts)
            else:
                self._is_async = False

    # ---- commit ----

    async def _commit(self, backoffer: Backoffer, mutations: list[Mutation], *, is_retry: bool) -> None:
        batches = await self._batches(backoffer, mutations, with_values=False)
        if batches[0].is_primary and not self._is_async:
            await self._commit_batch(backoffer, batches.pop(0))
            if not batches:
                return
        others = gather([self._commit_batch(backoffer, batch) for batch in batches])
        if is_retry or self._is_async:
            await others
        else:
            self._client.process.run(quietly(others))

    async def _commit_batch(self, backoffer: Backoffer, batch: Batch) -> None:
        client, decides = self._client, batch.is_primary and not self._is_async
        request = kvrpcpb.CommitRequest(
            start_version=self._txn.start_ts,
            commit_version=self._commit_ts,
            keys=[one.key for one in batch.mutations],
        )
        sender = Sender(client.cache, self._options.timeout_s)
        while True:
            try:
                answer = await sender.send(backoffer, TIKV.KvCommit, request, batch.location)
            finally:
                if decides:
                    self._is_undetermined |= sender.lost
                    self._may_be_done |= sender.may_be_done
            if answer.HasField("region_error"):
                if answer.region_error.HasField("undetermined_result") and decides:
                    raise Undetermined("commit")
                await _wait_for_region(backoffer, answer.region_error)
                location = await client.cache.locate(backoffer, batch.mutations[0].key)
                if not location.has(batch.mutations[-1].key):
                    await self._commit(backoffer, batch.mutations, is_retry=True)
                    return
                batch.location = location
                continue
            if decides:
                self._is_undetermined = self._may_be_done = False
            if not answer.HasField("error"):
                self._is_committed = True
                return
            if not answer.error.HasField("commit_ts_expired"):
                if decides:
                    raise Failed(answer.error)
                raise Unexpected(f"commit of {self._txn.start_ts} after its primary: {answer.error}")
            expired = answer.error.commit_ts_expired
            if self._options.version is Version.NEW and not (batch.is_primary and expired.key == self._primary):
                raise Unexpected(f"commit_ts_expired for {expired.key!r}, which is not the primary")
            self._commit_ts = request.commit_version = await client.timestamp()

    # ---- clean up ----

    async def _clean_up(self) -> None:
        if not self._is_one_pc:
            await self._clean_keys(self._client.backoffer(), self._mutations)
        elif self._options.is_pessimistic:
            await self._txn._roll_back_locks([one.key for one in self._mutations], self._txn.for_update_ts)

    async def _clean_keys(self, backoffer: Backoffer, mutations: list[Mutation]) -> None:
        batches = await self._batches(backoffer, mutations, with_values=False)
        if batches[0].is_primary:
            await self._clean_batch(backoffer, batches.pop(0))
        await gather([self._clean_batch(backoffer, batch) for batch in batches])

    async def _clean_batch(self, backoffer: Backoffer, batch: Batch) -> None:
        client = self._client
        request = kvrpcpb.BatchRollbackRequest(
            start_version=self._txn.start_ts, keys=[one.key for one in batch.mutations]
        )
        sender = Sender(client.cache, self._options.timeout_s)
        answer = await sender.send(backoffer, TIKV.KvBatchRollback, request, batch.location)
        if answer.HasField("region_error"):
            await backoffer.wait(REGION_MISS)
            await self._clean_keys(backoffer, batch.mutations)


# ---- helpers ----


async def _wait_for_region(backoffer: Backoffer, error: errorpb.Error) -> None:
    """Back off, unless the error is an EpochNotMatch that includes the current regions."""
    if not error.epoch_not_match.current_regions:
        await backoffer.wait(REGION_MISS)


def _lock_in(error: kvrpcpb.KeyError) -> kvrpcpb.LockInfo:
    if error.HasField("locked"):
        return error.locked
    if error.HasField("deadlock"):
        raise NotLocked("deadlock")
    if error.HasField("conflict"):
        raise Conflict(str(error.conflict.reason))
    raise Failed(error)


def _plain(encoded: bytes) -> bytes:
    return keys.decode(encoded)[0] if encoded else b""


async def quietly(work: Coroutine[Any, Any, Any]) -> None:
    """Run background work and ignore its failures, which client-go only logs."""
    with contextlib.suppress(GaveUp, Failed, Conflict, NotLocked):
        await work


async def gather(works: list[Coroutine[Any, Any, Any]], on_failure: Callable[[], None] | None = None) -> None:
    """Run the coroutines concurrently, and raise the first failure once all have finished.

    If `on_failure` is given, a failure calls it and cancels the remaining coroutines.
    """
    if len(works) == 1:
        await works[0]
        return
    loop = asyncio.get_running_loop()
    tasks = [loop.create_task(work) for work in works]
    failure: BaseException | None = None
    pending: set[asyncio.Task[Any]] = set(tasks)
    try:
        while pending:
            done, pending = await asyncio.wait(pending, return_when=asyncio.FIRST_COMPLETED)
            for task in tasks:  # not `done`, because set order is not deterministic
                if task not in done or task.cancelled() or task.exception() is None:
                    continue
                if failure is None or isinstance(task.exception(), Undetermined):
                    failure = task.exception()
                if on_failure is not None:
                    on_failure()
                    for other in tasks:
                        other.cancel()
    finally:
        for task in tasks:
            task.cancel()
    if failure is not None:
        raise failure
