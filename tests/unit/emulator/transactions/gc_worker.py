"""A model of client-go's garbage collection (`tikv/gc.go`), which resolves old locks before moving the safe point."""

from __future__ import annotations

from typing import Any

from drillyard.wire import keys, kvrpcpb
from drillyard.wire.services import TIKV
from transactions.locks import MAX_TS, NotAsync, PrimaryMismatch, Resolving, Secondaries, Unexpected
from transactions.routing import REGION_MISS, Backoffer, Location

SCAN_LIMIT = 16


class GcWorker:
    """Resolves old locks through a `GoClient`."""

    def __init__(self, client: Any) -> None:
        self._client = client
        self._resolver = client.locks

    async def resolve_before(self, safe_point: int) -> None:
        """Resolve the locks, expired or not, of every transaction that started at or before the safe point."""
        start = b""
        while True:
            backoffer = self._client.backoffer()
            location = await self._client.cache.locate(backoffer, start)
            request = kvrpcpb.ScanLockRequest(start_key=start, max_version=safe_point, limit=SCAN_LIMIT)
            answer = await self._resolver.send(backoffer, TIKV.KvScanLock, request, location)
            if answer.HasField("region_error"):
                await backoffer.wait(REGION_MISS)
                continue
            if answer.HasField("error"):
                raise Unexpected(f"scan of locks: {answer.error}")
            if answer.locks and not await self._resolve_batch(backoffer, location, list(answer.locks)):
                continue
            if len(answer.locks) >= SCAN_LIMIT:
                start = answer.locks[-1].key
            elif not location.end:
                return
            else:
                start = keys.decode(location.end)[0]

    async def _resolve_batch(self, backoffer: Backoffer, location: Location, locks: list[Any]) -> bool:
        """Resolve one region's locks. Return False after a region error."""
        ends: dict[int, int] = {}
        for lock in locks:
            if lock.lock_version in ends:
                continue
            resolving = Resolving(self._resolver, backoffer, 0, for_read=False, lite=False)
            try:
                status = await self._resolver.check(backoffer, lock, 0, MAX_TS, rolls_back=True, force_sync=False)
            except PrimaryMismatch:
                status = None
            if lock.lock_type == kvrpcpb.Op.PessimisticLock:
                await resolving.release(lock, is_whole=False)
                continue
            assert status is not None
            if status.primary is not None and status.primary.use_async_commit:
                found = Secondaries(status.primary.min_commit_ts)
                try:
                    await resolving.check_secondaries(lock.lock_version, list(status.primary.secondaries), found)
                    ends[lock.lock_version] = found.commit_ts
                    continue
                except NotAsync:
                    status = await self._resolver.check(backoffer, lock, 0, MAX_TS, rolls_back=True, force_sync=True)
            if status.ttl:
                raise Unexpected(f"transaction {lock.lock_version} should have been rolled back: {status}")
            ends[lock.lock_version] = status.commit_ts
        if not ends:
            return True
        infos = [kvrpcpb.TxnInfo(txn=start_ts, status=commit_ts) for start_ts, commit_ts in ends.items()]
        request = kvrpcpb.ResolveLockRequest(txn_infos=infos)
        answer = await self._resolver.send(backoffer, TIKV.KvResolveLock, request, location)
        if answer.HasField("region_error"):
            await backoffer.wait(REGION_MISS)
            return False
        if answer.HasField("error"):
            raise Unexpected(f"resolving a batch: {answer.error}")
        return True
