"""A model of client-go's lock resolver (`txnkv/txnlock`).

`Version.OLD` is 2.0.7 and `Version.NEW` is the latest version. The old version handles abandoned pessimistic locks
and the locks of small transactions key by key. The new version handles them together for each region.
"""

from __future__ import annotations

import asyncio
import contextlib
from enum import Enum
from typing import Any

from msgspec import Struct

from drillyard.wire import kvrpcpb
from drillyard.wire.services import TIKV
from transactions.routing import (
    REGION_MISS,
    TXN_NOT_FOUND,
    Backoffer,
    GaveUp,
    Location,
    RegionCache,
    Sender,
)

MAX_TS = (1 << 64) - 1
LITE_BELOW = 16  # a transaction with fewer keys in the region is resolved by key
LOW_RESOLUTION_S = 2.0
Action = kvrpcpb.Action


class Version(Enum):
    OLD = "2.0.7"
    NEW = "newest"


class Unexpected(Exception):
    """The store sent a response that the protocol does not allow at this point."""


class PrimaryMismatch(Exception):
    pass


class TxnNotFound(Exception):
    pass


class NotAsync(Exception):
    """A secondary lock is not an async commit lock, so the transaction has fallen back to two-phase commit."""


class Status(Struct):
    ttl: int = 0
    commit_ts: int = 0
    action: int = Action.NoAction
    primary: Any = None

    @property
    def is_committed(self) -> bool:
        return self.commit_ts > 0

    @property
    def is_rolled_back(self) -> bool:
        ends = (Action.NoAction, Action.LockNotExistRollback, Action.TTLExpireRollback)
        return self.ttl == 0 and self.commit_ts == 0 and self.action in ends

    @property
    def is_determined(self) -> bool:
        return self.is_committed or self.is_rolled_back


class Resolved(Struct):
    """The result of resolving locks: how long to wait, and which transactions to ignore or to read as committed."""

    wait_ms: int = 0
    ignored: set[int] = set()
    accessed: set[int] = set()


def physical(ts: int) -> int:
    return ts >> 18


class LockResolver:
    def __init__(self, cache: RegionCache, version: Version, timeout_s: float) -> None:
        self.cache = cache
        self.version = version
        self.timeout_s = timeout_s
        self._loop = cache.process.loop
        self._known: dict[int, Status] = {}
        self._low_ts = 0
        self._low_at = -LOW_RESOLUTION_S

    # ---- time ----

    async def low_timestamp(self) -> int:
        """Return a cached timestamp up to two seconds old, which client-go uses to check lock expiry."""
        if self._loop.time() - self._low_at >= LOW_RESOLUTION_S:
            self.saw(await self.cache.pd.timestamp())
        return self._low_ts

    def saw(self, ts: int) -> None:
        if ts > self._low_ts:
            self._low_ts, self._low_at = ts, self._loop.time()

    async def _until_expired_ms(self, start_ts: int, ttl: int) -> int:
        return physical(start_ts) + ttl - physical(await self.low_timestamp())

    # ---- resolving ----

    async def resolve(
        self, backoffer: Backoffer, caller_ts: int, locks: list[Any], *, for_read: bool = False, lite: bool = False
    ) -> Resolved:
        work = Resolving(self, backoffer, caller_ts, for_read, lite)
        return await work.run(locks)

    def background(self, work: Any) -> None:
        """Resolve locks in the background. Readers neither wait for the result nor see failures."""
        self.cache.process.run(_quietly(work))

    async def send(self, backoffer: Backoffer, method: Any, request: Any, location: Location) -> Any:
        return await Sender(self.cache, self.timeout_s).send(backoffer, method, request, location)

    # ---- the primary ----

    async def status_of(self, backoffer: Backoffer, lock: Any, caller_ts: int, force_sync: bool) -> Status:
        current_ts = MAX_TS if lock.lock_ttl == 0 else await self.low_timestamp()
        is_pessimistic = lock.lock_type == kvrpcpb.Op.PessimisticLock
        rolls_back = False
        while True:
            try:
                return await self.check(
                    backoffer, lock, caller_ts, current_ts, rolls_back=rolls_back, force_sync=force_sync
                )
            except TxnNotFound:
                if await self._until_expired_ms(lock.lock_version, lock.lock_ttl) <= 0:
                    rolls_back = True
                    continue
                if is_pessimistic:
                    return Status(ttl=lock.lock_ttl)
                await backoffer.wait(TXN_NOT_FOUND)

    async def check(
        self, backoffer: Backoffer, lock: Any, caller_ts: int, current_ts: int, *, rolls_back: bool, force_sync: bool
    ) -> Status:
        start_ts = lock.lock_version
        if start_ts in self._known:
            return self._known[start_ts]
        is_pessimistic = lock.lock_type == kvrpcpb.Op.PessimisticLock
        request = kvrpcpb.CheckTxnStatusRequest(
            primary_key=lock.primary_lock,
            lock_ts=start_ts,
            caller_start_ts=caller_ts,
            current_ts=current_ts,
            rollback_if_not_exist=rolls_back,
            force_sync_commit=force_sync,
            resolving_pessimistic_lock=is_pessimistic,
            verify_is_primary=self.version is Version.NEW,
        )
        while True:
            location = await self.cache.locate(backoffer, lock.primary_lock)
            answer = await self.send(backoffer, TIKV.KvCheckTxnStatus, request, location)
            if not answer.HasField("region_error"):
                break
            await backoffer.wait(REGION_MISS)
        if answer.HasField("error"):
            if answer.error.HasField("txn_not_found"):
                raise TxnNotFound
            if answer.error.HasField("primary_mismatch") and is_pessimistic:
                raise PrimaryMismatch
            raise Unexpected(f"check of {start_ts}: {answer.error}")
        return await self._status_in(answer, start_ts, force_sync)

    async def _status_in(self, answer: Any, start_ts: int, force_sync: bool) -> Status:
        status = Status(action=answer.action, primary=answer.lock_info if answer.HasField("lock_info") else None)
        is_async = status.primary is not None and status.primary.use_async_commit and not force_sync
        if self.version is Version.OLD and is_async:
            if await self._until_expired_ms(start_ts, answer.lock_ttl) > 0:
                status.ttl = answer.lock_ttl
        elif answer.lock_ttl:
            status.ttl = answer.lock_ttl
        else:
            status.commit_ts = answer.commit_version
            if status.is_determined:
                self.remember(start_ts, status)
        return status

    def remember(self, start_ts: int, status: Status) -> None:
        """Cache a transaction's final status. Raise on a contradiction, where client-go would panic."""
        known = self._known.setdefault(start_ts, status)
        if (known.is_committed, known.commit_ts) != (status.is_committed, status.commit_ts):
            raise Unexpected(f"transaction {start_ts} was {known} and is {status}")


class Resolving:
    """The state of one `resolve` call, which avoids resolving the same locks twice."""

    def __init__(
        self, resolver: LockResolver, backoffer: Backoffer, caller_ts: int, for_read: bool, lite: bool
    ) -> None:
        self._resolver = resolver
        self._backoffer = backoffer
        self._caller_ts = caller_ts
        self._for_read = for_read
        self._lite = lite
        self._cleaned: dict[int, set[Any]] = {}
        self._released: dict[int, set[Any]] = {}
        self._together: dict[int, tuple[Any, list[bytes], Status]] = {}

    async def run(self, locks: list[Any]) -> Resolved:
        result = Resolved(0, set(), set())
        waits = []
        for lock in locks:
            status = await self._resolve(lock, force_sync=False)
            start_ts = lock.lock_version
            if not self._for_read:
                if status.ttl:
                    waits.append(await self._resolver._until_expired_ms(start_ts, status.ttl))
                continue
            is_later = status.is_committed and status.commit_ts > self._caller_ts
            if status.action == Action.MinCommitTSPushed or status.is_rolled_back or is_later:
                result.ignored.add(start_ts)
            elif status.is_committed:
                result.accessed.add(start_ts)
            else:
                waits.append(await self._resolver._until_expired_ms(start_ts, status.ttl))
        for lock, keys, status in self._together.values():
            await self._finish(self._resolve_keys(lock, keys, status))
        result.wait_ms = max(0, min(waits, default=0))
        return result

    async def _finish(self, work: Any) -> None:
        if self._for_read:
            self._resolver.background(work)
        else:
            await work

    async def _resolve(self, lock: Any, *, force_sync: bool) -> Status:
        resolver, start_ts = self._resolver, lock.lock_version
        is_pessimistic = lock.lock_type == kvrpcpb.Op.PessimisticLock
        try:
            status = await resolver.status_of(self._backoffer, lock, self._caller_ts, force_sync)
        except PrimaryMismatch:
            status = Status()
        is_async = status.primary is not None and status.primary.use_async_commit and not force_sync
        if is_async and resolver.version is Version.NEW:
            is_async = await resolver._until_expired_ms(start_ts, status.ttl) <= 0
        if status.ttl and not (is_async and resolver.version is Version.NEW):
            return status
        if is_async:
            if start_ts in self._cleaned:
                return status
            self._cleaned[start_ts] = set()
            try:
                return await self._resolve_async(lock, status)
            except NotAsync:
                return await self._resolve(lock, force_sync=True)
        cleaned = self._cleaned.setdefault(start_ts, set())
        if is_pessimistic:
            await self.release(lock, is_whole=resolver.version is Version.NEW and not self._for_read)
        elif self._lite or lock.txn_size < LITE_BELOW:
            if resolver.version is Version.NEW:
                self._together.setdefault(start_ts, (lock, [], status))[1].append(lock.key)
            else:
                await self._finish(self._resolve_one(lock, status, set()))
        else:
            await self._finish(self._resolve_one(lock, status, set() if self._for_read else cleaned))
        return status

    # ---- asynchronous commits ----

    async def _resolve_async(self, lock: Any, status: Status) -> Status:
        """Resolve an async commit transaction.

        It is committed if all secondary locks exist. Otherwise, the status of a key without a lock decides.
        """
        resolver, start_ts = self._resolver, lock.lock_version
        if status.is_determined and resolver.version is Version.NEW and status.ttl == 0:
            keys = [*status.primary.secondaries, lock.primary_lock]
        else:
            found = Secondaries(status.primary.min_commit_ts)
            await self.check_secondaries(start_ts, list(status.primary.secondaries), found)
            status = Status(commit_ts=found.commit_ts, action=status.action, primary=status.primary)
            if status.is_determined:
                resolver.remember(start_ts, status)
            keys = [*found.keys, lock.primary_lock]
        await self._finish(self._resolve_keys(lock, keys, status))
        return status

    async def check_secondaries(self, start_ts: int, keys: list[bytes], found: Secondaries) -> None:
        resolver = self._resolver
        groups = await resolver.cache.group(self._backoffer, sorted(keys))
        await _together(self._check_group(start_ts, location, group, found) for location, group in groups)

    async def _check_group(self, start_ts: int, location: Location, keys: list[bytes], found: Secondaries) -> None:
        resolver = self._resolver
        request = kvrpcpb.CheckSecondaryLocksRequest(keys=keys, start_version=start_ts)
        answer = await resolver.send(self._backoffer, TIKV.KvCheckSecondaryLocks, request, location)
        if answer.HasField("region_error"):
            await self._backoffer.wait(REGION_MISS)
            await self.check_secondaries(start_ts, keys, found)
            return
        if answer.HasField("error"):
            raise Unexpected(f"secondaries of {start_ts}: {answer.error}")
        found.add(answer, len(keys), start_ts)

    # ---- requests ----

    async def _resolve_keys(self, lock: Any, keys: list[bytes], status: Status) -> None:
        for location, group in await self._resolver.cache.group(self._backoffer, sorted(set(keys))):
            await self._resolve_group(lock, location, group, status)

    async def _resolve_group(self, lock: Any, location: Location, keys: list[bytes], status: Status) -> None:
        request = kvrpcpb.ResolveLockRequest(
            start_version=lock.lock_version, commit_version=status.commit_ts, keys=keys
        )
        answer = await self._resolver.send(self._backoffer, TIKV.KvResolveLock, request, location)
        if answer.HasField("region_error"):
            await self._backoffer.wait(REGION_MISS)
            await self._resolve_keys(lock, keys, status)
        elif answer.HasField("error"):
            raise Unexpected(f"resolving {lock.lock_version} as {status}: {answer.error}")

    async def _resolve_one(self, lock: Any, status: Status, cleaned: set[Any]) -> None:
        """Resolve this lock or, for a large transaction, all of its locks in the region."""
        is_lite = self._lite or lock.txn_size < LITE_BELOW
        if is_lite and lock.key == lock.primary_lock:
            return
        while True:
            location = await self._resolver.cache.locate(self._backoffer, lock.key)
            if location.id in cleaned:
                return
            request = kvrpcpb.ResolveLockRequest(
                start_version=lock.lock_version, commit_version=status.commit_ts, keys=[lock.key] if is_lite else []
            )
            answer = await self._resolver.send(self._backoffer, TIKV.KvResolveLock, request, location)
            if answer.HasField("region_error"):
                await self._backoffer.wait(REGION_MISS)
                continue
            if answer.HasField("error"):
                raise Unexpected(f"resolving {lock.lock_version} as {status}: {answer.error}")
            if not is_lite:
                cleaned.add(location.id)
            return

    async def release(self, lock: Any, *, is_whole: bool) -> None:
        """Roll back an abandoned pessimistic lock or, with `is_whole`, all of the transaction's in the region."""
        if lock.key == lock.primary_lock:
            return
        released = self._released.setdefault(lock.lock_version, set())
        while True:
            location = await self._resolver.cache.locate(self._backoffer, lock.key)
            if is_whole and location.id in released:
                return
            request = kvrpcpb.PessimisticRollbackRequest(
                start_version=lock.lock_version,
                for_update_ts=lock.lock_for_update_ts or MAX_TS,
                keys=[] if is_whole else [lock.key],
            )
            answer = await self._resolver.send(self._backoffer, TIKV.KVPessimisticRollback, request, location)
            if answer.HasField("region_error"):
                await self._backoffer.wait(REGION_MISS)
                continue
            if answer.errors:
                raise Unexpected(f"pessimistic rollback of {lock.lock_version}: {answer.errors[0]}")
            released.add(location.id)
            return


class Secondaries:
    def __init__(self, commit_ts: int) -> None:
        self.commit_ts = commit_ts
        self.keys: list[bytes] = []
        self._is_missing = False

    def add(self, answer: Any, expected: int, start_ts: int) -> None:
        if len(answer.locks) < expected:
            if not self._is_missing:
                if answer.commit_ts and answer.commit_ts < self.commit_ts:
                    raise Unexpected(f"{start_ts} is committed at {answer.commit_ts}, before {self.commit_ts}")
                self.commit_ts = answer.commit_ts
            self._is_missing = True
            if self.commit_ts != answer.commit_ts:
                raise Unexpected(f"{start_ts} is committed at {self.commit_ts} and at {answer.commit_ts}")
            return
        for lock in answer.locks:
            if not lock.use_async_commit:
                raise NotAsync
            if not self._is_missing:
                self.commit_ts = max(self.commit_ts, lock.min_commit_ts)
            self.keys.append(lock.key)


async def _together(works: Any) -> None:
    """Run the coroutines concurrently, and raise the first failure once all have finished."""
    results = await asyncio.gather(*works, return_exceptions=True)
    for result in results:
        if isinstance(result, BaseException):
            raise result


async def _quietly(work: Any) -> None:
    with contextlib.suppress(GaveUp):
        await work
