"""Handlers for transactional reads: Get, BatchGet, Scan and ScanLock.

- Requests carry user keys, which are encoded before they are compared with region boundaries or looked up on disk.
- As in TiKV, a key or scan range outside the region gets a non-retryable error.
- A read is registered with the concurrency manager before it looks at the data.
- Long reads run in batches and let other tasks run in between. Reads of the latest version and reads that ignore
  locks use one storage snapshot for all batches, because they could otherwise see half of a transaction.
"""

from __future__ import annotations

import asyncio
from contextlib import AbstractAsyncContextManager

from drillyard.emulator.store.error_texts import txn_error
from drillyard.emulator.store.key_errors import key_error, lock_info
from drillyard.emulator.store.mvcc import MAX_TS
from drillyard.emulator.store.reads import MvccReader, ScannedPair, ScanOptions, get, scan_locks_slice, scan_slice
from drillyard.emulator.store.region import Region
from drillyard.emulator.store.state import ReadableState, Span
from drillyard.emulator.store.txn_errors import TxnAbortError, TxnRejected
from drillyard.emulator.tikv.concurrency import ConcurrencyManager
from drillyard.emulator.tikv.heartbeats import TrafficCounters
from drillyard.emulator.tikv.region_access import ReadSet, RegionAccess
from drillyard.emulator.tikv.txn_responses import TxnResponder, check_key_in_region, check_response_size, clip_to_region
from drillyard.wire import keys, kvrpcpb

SLICE_KEYS = 128


class TxnReads:
    def __init__(
        self, access: RegionAccess, concurrency: ConcurrencyManager, traffic: TrafficCounters, answers: TxnResponder
    ) -> None:
        self._access = access
        self._concurrency = concurrency
        self._traffic = traffic
        self._responder = answers

    async def get(self, request: kvrpcpb.GetRequest) -> kvrpcpb.GetResponse:
        async def fill_response(answer: kvrpcpb.GetResponse) -> None:
            key = keys.encode(request.key)
            await self._concurrency.before_get((key,), request.version)
            asked = ReadSet(request.version, (key,))
            async with self._access.open_live_reader(request.context, asked) as (region, reading):
                check_key_in_region(region, key)
                found = get(_create_mvcc_reader(reading, request.context, request.version), key)
            answer.not_found = found is None
            if found is not None:
                answer.value = found.value
                answer.commit_ts = found.commit_ts if request.need_commit_ts else 0
                self._count_read(request.key, found.value)

        return await self._responder.build_response(request, kvrpcpb.GetResponse(), fill_response)

    async def batch_get(self, request: kvrpcpb.BatchGetRequest) -> kvrpcpb.BatchGetResponse:
        async def fill_response(answer: kvrpcpb.BatchGetResponse) -> None:
            size = 0
            encoded = [keys.encode(plain) for plain in request.keys]
            await self._concurrency.before_get(encoded, request.version)
            asked = ReadSet(request.version, tuple(encoded))
            async with self._open_reader(request.context, asked) as (region, reading):
                reader = _create_mvcc_reader(reading, request.context, request.version)
                for number, (plain, key) in enumerate(zip(request.keys, encoded, strict=True), 1):
                    try:
                        check_key_in_region(region, key)
                        found = get(reader, key)
                    except TxnRejected as refused:
                        answer.pairs.add(error=key_error(refused.reason))  # the error includes the key
                        continue
                    if found is not None:
                        pair = answer.pairs.add(key=plain, value=found.value)
                        pair.commit_ts = found.commit_ts if request.need_commit_ts else 0
                        self._count_read(plain, found.value)
                        size = check_response_size(size + len(plain) + len(found.value))
                    if number % SLICE_KEYS == 0:
                        await asyncio.sleep(0)

        return await self._responder.build_response(request, kvrpcpb.BatchGetResponse(), fill_response)

    async def scan(self, request: kvrpcpb.ScanRequest) -> kvrpcpb.ScanResponse:
        async def fill_response(answer: kvrpcpb.ScanResponse) -> None:
            # Both forward and reverse scans begin at start_key. An empty start_key does not mean unbounded, so a
            # reverse scan with an empty start_key finds nothing.
            begin, end = keys.encode(request.start_key), keys.encode(request.end_key) if request.end_key else b""
            low, high = (end, begin) if request.reverse else (begin, end)
            size = 0
            await self._concurrency.before_scan(low, high, request.version)
            asked = ReadSet(request.version, (), low, high)
            async with self._open_reader(request.context, asked, reverse=request.reverse) as (region, reading):
                reader = _create_mvcc_reader(reading, request.context, request.version)
                span = _checked_span(region, low, high)
                rows, step = 0, request.sample_step or 1  # sampling returns the first of every `step` keys
                while span is not None and len(answer.pairs) < request.limit:
                    left = (request.limit - len(answer.pairs)) * step
                    part = scan_slice(reader, span, ScanOptions(left, request.reverse, request.key_only))
                    for found in part.found:
                        is_skipped = found.blocked is None and rows % step != 0
                        rows += found.blocked is None
                        if is_skipped or len(answer.pairs) == request.limit:
                            continue
                        self._add_scan_result(answer, found)
                        size = check_response_size(size + len(found.key) + len(found.value))
                    span = part.rest
                    await asyncio.sleep(0)

        return await self._responder.build_response(request, kvrpcpb.ScanResponse(), fill_response)

    def _add_scan_result(self, answer: kvrpcpb.ScanResponse, found: ScannedPair) -> None:
        if found.blocked is not None:
            answer.pairs.add(error=key_error(found.blocked))  # the error includes the key
        else:
            plain = keys.decode(found.key)[0]
            answer.pairs.add(key=plain, value=found.value)
            self._count_read(plain, found.value)

    def _open_reader(
        self, context: kvrpcpb.Context, reads: ReadSet, *, reverse: bool = False
    ) -> AbstractAsyncContextManager[tuple[Region, ReadableState]]:
        """Open a reader. Only latest-version and read-committed reads need a snapshot to be consistent."""
        if reads.at == MAX_TS or context.isolation_level == kvrpcpb.IsolationLevel.RC:
            return self._access.open_snapshot_reader(context, reads, reverse=reverse)
        return self._access.open_live_reader(context, reads)

    def _count_read(self, key: bytes, value: bytes) -> None:
        self._traffic.bytes_read += len(key) + len(value)
        self._traffic.keys_read += 1

    async def scan_lock(self, request: kvrpcpb.ScanLockRequest) -> kvrpcpb.ScanLockResponse:
        async def fill_response(answer: kvrpcpb.ScanLockResponse) -> None:
            limit = request.limit or 1 << 32
            low = keys.encode(request.start_key) if request.start_key else b""
            high = keys.encode(request.end_key) if request.end_key else b""
            await self._concurrency.before_scan(low, high, request.max_version)
            async with self._access.open_live_reader(request.context) as (region, reading):
                span = clip_to_region(region, request.start_key, request.end_key)
                while span is not None and len(answer.locks) < limit:
                    part = scan_locks_slice(reading, span, request.max_version)
                    for key, lock in part.locks[: limit - len(answer.locks)]:
                        answer.locks.append(lock_info(key, lock))
                    span = part.rest
                    await asyncio.sleep(0)

        return await self._responder.build_response(request, kvrpcpb.ScanLockResponse(), fill_response)


def _create_mvcc_reader(reading: ReadableState, context: kvrpcpb.Context, at: int) -> MvccReader:
    level = context.isolation_level
    return MvccReader(
        reading,
        at,
        level == kvrpcpb.IsolationLevel.RC,
        frozenset(context.resolved_locks),
        frozenset(context.committed_locks),
        level == kvrpcpb.IsolationLevel.RCCheckTS,
    )


def _checked_span(region: Region, low: bytes, high: bytes) -> Span | None:
    """Return the span to scan, or None if it is empty. Raise `TxnRejected` if it extends outside the region.

    An empty bound defaults to the region's boundary.
    """
    if (low and region.start and low < region.start) or (high and region.end and high > region.end):
        start, end = (f"Some({list(bound)})" if bound else "None" for bound in (low, high))
        first, last = (f"Some({list(bound)})" for bound in (region.start, region.end))
        text = txn_error("InvalidReqRange", start=start, end=end, lower_bound=first, upper_bound=last)
        raise TxnRejected(TxnAbortError(text))
    low, high = region.clip_range(low, high)
    return None if high and low >= high else Span(low, high)
