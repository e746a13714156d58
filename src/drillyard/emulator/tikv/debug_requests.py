"""Handlers for administrative and debugging requests: range destruction, MVCC and lock inspection, health feedback.

- `UnsafeDestroyRange`, which TiDB sends after dropping a table, bypasses Raft and affects only this store, as in
  TiKV. The caller must send it to every store and ensure that the range is no longer in use.
- A region's MVCC versions and locks are read like any other data, from the leader or through a follower read.
- `BroadcastTxnStatus` is accepted and ignored, because it is only an optimisation.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any, TypeVar

from google.protobuf.message import Message

from drillyard.emulator.host.logs import Logger
from drillyard.emulator.host.storage import Batch
from drillyard.emulator.store import region_sizes
from drillyard.emulator.store.error_texts import key_outside_region_error
from drillyard.emulator.store.farm_hash import fingerprint64
from drillyard.emulator.store.key_errors import lock_info
from drillyard.emulator.store.mvcc import (
    MAX_TS,
    LockKind,
    MvccCorruption,
    WriteKind,
    decode_lock,
    decode_user_key,
    decode_write,
    iter_versions,
    load_lock,
    split_versioned_key,
)
from drillyard.emulator.store.state import FAMILIES, ColumnFamily, ReadableState, Span
from drillyard.emulator.tikv.engine import Engine
from drillyard.emulator.tikv.lock_waits import LockWaitManager
from drillyard.emulator.tikv.records import data_range, from_storage_key
from drillyard.emulator.tikv.region_access import RegionAccess, RegionRequestError
from drillyard.system import environment
from drillyard.wire import debugpb, keys, kvrpcpb

SLICE_RECORDS = 256
_AFTER_ALL_VERSIONS = b"\xff" * 9  # a suffix that sorts after every version of a key

LOCK_OPS = {
    LockKind.PUT: kvrpcpb.Op.Put,
    LockKind.DELETE: kvrpcpb.Op.Del,
    LockKind.LOCK: kvrpcpb.Op.Lock,
    LockKind.PESSIMISTIC: kvrpcpb.Op.PessimisticLock,
}
WRITE_OPS = {
    WriteKind.PUT: kvrpcpb.Op.Put,
    WriteKind.DELETE: kvrpcpb.Op.Del,
    WriteKind.LOCK: kvrpcpb.Op.Lock,
    WriteKind.ROLLBACK: kvrpcpb.Op.Rollback,
}

Response = TypeVar("Response", bound=Message)


class DebugRequests:
    def __init__(self, engine: Engine, access: RegionAccess, waits: LockWaitManager, log: Logger) -> None:
        self._engine = engine
        self._access = access
        self._waits = waits
        self._log = log
        self.slow_score: Callable[[], int] = lambda: 1
        self._feedback_sequence = int(environment.now())

    # ---- store-wide requests ----

    async def unsafe_destroy_range(
        self, request: kvrpcpb.UnsafeDestroyRangeRequest
    ) -> kvrpcpb.UnsafeDestroyRangeResponse:
        if not request.start_key or not request.end_key:
            return kvrpcpb.UnsafeDestroyRangeResponse(error="a range to destroy needs a start and an end")
        low, high = keys.encode(request.start_key), keys.encode(request.end_key)
        batch, storage = Batch(), self._engine.storage
        for family in FAMILIES:
            batch.delete_range(*data_range(Span(low, high, family)))
        storage.write(batch)
        await storage.wait_durable()
        region_sizes.invalidate_region_sizes(self._engine.store.replicas)
        self._log.info("unsafe destroy range", start_key=low.hex().upper(), end_key=high.hex().upper())
        return kvrpcpb.UnsafeDestroyRangeResponse()

    async def compact(self, request: debugpb.CompactRequest) -> debugpb.CompactResponse:
        """Compact the whole store, regardless of the requested range or column family."""
        await self._engine.storage.compact()
        self._log.info("Debugger finishes manual compact", db=debugpb.DB.Name(request.db), cf=request.cf)
        return debugpb.CompactResponse()

    async def physical_scan_lock(self, request: kvrpcpb.PhysicalScanLockRequest) -> kvrpcpb.PhysicalScanLockResponse:
        """Scan the locks of all local replicas, including followers."""
        try:
            return await self._scan_local_locks(request)
        except MvccCorruption as corruption:  # RawKV can write arbitrary bytes to the lock column family
            return kvrpcpb.PhysicalScanLockResponse(error=str(corruption))

    async def _scan_local_locks(self, request: kvrpcpb.PhysicalScanLockRequest) -> kvrpcpb.PhysicalScanLockResponse:
        answer, storage = kvrpcpb.PhysicalScanLockResponse(), self._engine.storage
        low, high = data_range(Span(keys.encode(request.start_key), b"", ColumnFamily.LOCK))
        limit = request.limit or 1 << 32
        while len(answer.locks) < limit:
            found = storage.scan(low, high, SLICE_RECORDS, may_stop=True)
            for place, record in found:
                lock = decode_lock(record)
                if lock.start_ts <= request.max_ts and len(answer.locks) < limit:
                    answer.locks.append(lock_info(from_storage_key(place), lock))
            if len(found) < SLICE_RECORDS:
                break
            low = found[-1][0] + b"\0"
            await asyncio.sleep(0)
        return answer

    async def lock_wait_info(self, request: kvrpcpb.GetLockWaitInfoRequest) -> kvrpcpb.GetLockWaitInfoResponse:
        answer = kvrpcpb.GetLockWaitInfoResponse()
        for waiter in self._waits.waiters():
            key = decode_user_key(waiter.key)
            answer.entries.add(
                txn=waiter.start_ts,
                wait_for_txn=waiter.holder_ts,
                key=key,
                key_hash=fingerprint64(key),
                resource_group_tag=waiter.tag,
            )
        return answer

    async def health_feedback(self, request: kvrpcpb.GetHealthFeedbackRequest) -> kvrpcpb.GetHealthFeedbackResponse:
        return kvrpcpb.GetHealthFeedbackResponse(health_feedback=self.next_health_feedback())

    def next_health_feedback(self) -> kvrpcpb.HealthFeedback:
        """Build a health feedback message with the next sequence number.

        Sequence numbers must keep increasing across store restarts, because clients ignore feedback with a lower
        number than they have already seen.
        """
        self._feedback_sequence += 1
        store_id = self._engine.identity.store_id
        return kvrpcpb.HealthFeedback(
            store_id=store_id, feedback_seq_no=self._feedback_sequence, slow_score=self.slow_score()
        )

    async def broadcast_txn_status(
        self, request: kvrpcpb.BroadcastTxnStatusRequest
    ) -> kvrpcpb.BroadcastTxnStatusResponse:
        return kvrpcpb.BroadcastTxnStatusResponse()

    # ---- MVCC inspection ----

    async def mvcc_by_key(self, request: kvrpcpb.MvccGetByKeyRequest) -> kvrpcpb.MvccGetByKeyResponse:
        async def fill_response(answer: kvrpcpb.MvccGetByKeyResponse) -> None:
            key = keys.encode(request.key)
            async with self._access.open_live_reader(request.context) as (region, reading):
                if region.has_key(key):
                    answer.info.CopyFrom(mvcc_info(reading, key))
                else:
                    answer.error = key_outside_region_error(key, region.id, region.start, region.end)

        return await _build_response(kvrpcpb.MvccGetByKeyResponse(), fill_response)

    async def mvcc_by_start_ts(self, request: kvrpcpb.MvccGetByStartTsRequest) -> kvrpcpb.MvccGetByStartTsResponse:
        """Find the first key in the region that has a write record for the transaction `start_ts`.

        The response lists the key's versions up to that write record.
        """

        async def fill_response(answer: kvrpcpb.MvccGetByStartTsResponse) -> None:
            async with self._access.open_live_reader(request.context) as (region, reading):
                span = Span(region.start, region.end, ColumnFamily.WRITE)
                while found := reading.scan(span, SLICE_RECORDS):
                    for place, record in found:
                        if decode_write(record).start_ts == request.start_ts:
                            key, commit_ts = split_versioned_key(place)
                            answer.key = decode_user_key(key)
                            answer.info.CopyFrom(mvcc_info(reading, key, commit_ts))
                            return
                    span = Span(found[-1][0] + b"\0", region.end, ColumnFamily.WRITE)
                    await asyncio.sleep(0)
            answer.info.SetInParent()

        return await _build_response(kvrpcpb.MvccGetByStartTsResponse(), fill_response)


def mvcc_info(reading: ReadableState, key: bytes, newest: int = MAX_TS) -> kvrpcpb.MvccInfo:
    """Return a key's lock, write records and values, newest first."""
    info, lock = kvrpcpb.MvccInfo(), load_lock(reading, key)
    if lock is not None:
        info.lock.type, info.lock.start_ts = LOCK_OPS[lock.kind], lock.start_ts
        info.lock.primary, info.lock.short_value = lock.primary, lock.short_value or b""
    for version in iter_versions(reading, key, newest):
        write = version.write
        info.writes.add(
            type=WRITE_OPS[write.kind],
            start_ts=write.start_ts,
            commit_ts=version.commit_ts,
            short_value=write.short_value or b"",
        )
    for place, value in reading.scan(Span(key, key + _AFTER_ALL_VERSIONS, ColumnFamily.DEFAULT), 1 << 32):
        info.values.add(start_ts=split_versioned_key(place)[1], value=value)
    return info


async def _build_response(answer: Response, work: Callable[[Any], Awaitable[None]]) -> Response:
    try:
        await work(answer)
    except RegionRequestError as rejected:
        answer.Clear()
        answer.region_error.CopyFrom(rejected.error)  # type: ignore[attr-defined]
    except MvccCorruption as damaged:
        answer.Clear()
        answer.error = str(damaged)  # type: ignore[attr-defined]
    return answer
