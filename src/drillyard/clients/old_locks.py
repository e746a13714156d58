"""Find the locks of old transactions, and roll back transactions whose clients are known to be dead.

The primary key is rolled back first, regardless of its lock's TTL, and then the secondary keys. If the primary has
been committed in the meantime, normal lock resolution commits the secondaries. Async-commit transactions are skipped,
because their clients may already have been told that the commit succeeded.
"""

from __future__ import annotations

import asyncio
from collections import defaultdict
from collections.abc import Iterable, Sequence

from drillyard.clients import calls
from drillyard.clients.region_requests import RequestEffect, RequestNotApplied, RetryBackoff
from drillyard.clients.timestamps import LOGICAL_BITS
from drillyard.clients.txn import TxnClient
from drillyard.clients.txn_locks import error_text
from drillyard.wire import keys, kvrpcpb

SCAN_BATCH_SIZE = 1000
SAMPLED_LOCKS_PER_REGION, SAMPLED_TRANSACTIONS, CONCURRENT_SCANS = 64, 16, 16


async def find_old_locks(client: TxnClient, older_s: float) -> list[kvrpcpb.LockInfo]:
    """Return the locks of all transactions that started at least `older_s` seconds ago, in key order."""
    oldest = await _timestamp_before(client, older_s)
    at, found = b"", list[kvrpcpb.LockInfo]()
    while oldest > 0:
        locks, end = await _scan_lock_batch(client, at, oldest)
        found += locks
        if len(locks) == SCAN_BATCH_SIZE:
            at = found[-1].key + b"\0"
        elif end:
            at = keys.first_key_at_or_after(end)
        else:
            break
    return found


async def sample_old_locks(client: TxnClient, older_s: float, region_starts: Iterable[bytes]) -> list[kvrpcpb.LockInfo]:
    """Return a bounded number of old locks from these regions, and the primary locks of their transactions.

    The transactions whose locks have the longest TTL are chosen, because expired locks block nobody.
    """
    oldest, slots = await _timestamp_before(client, older_s), asyncio.Semaphore(CONCURRENT_SCANS)

    async def scan(key: bytes, limit: int) -> Sequence[kvrpcpb.LockInfo]:
        async with slots:
            return (await _scan_lock_batch(client, key, oldest, limit))[0]

    async def scan_each(starts: Iterable[bytes], limit: int) -> list[kvrpcpb.LockInfo]:
        scans = [asyncio.create_task(scan(key, limit)) for key in starts]
        try:
            return [lock for locks in await asyncio.gather(*scans) for lock in locks]
        finally:
            for task in scans:
                task.cancel()

    found = await scan_each(map(keys.first_key_at_or_after, region_starts), SAMPLED_LOCKS_PER_REGION)
    primaries = {lock.lock_version: lock.primary_lock for lock in sorted(found, key=lambda lock: -lock.lock_ttl)}
    chosen = list(primaries)[:SAMPLED_TRANSACTIONS]
    found += await scan_each((primaries[start_ts] for start_ts in chosen), 1)
    return [lock for lock in found if lock.lock_version in chosen]


async def _timestamp_before(client: TxnClient, seconds: float) -> int:
    return await client.timestamps.get(client.new_deadline()) - (int(seconds * 1000) << LOGICAL_BITS)


async def _scan_lock_batch(
    client: TxnClient, at: bytes, oldest: int, limit: int = SCAN_BATCH_SIZE
) -> tuple[Sequence[kvrpcpb.LockInfo], bytes]:
    """Scan one batch of locks from key `at` within its region. Return the locks and the region's end key."""
    until = client.new_deadline()
    pauses = RetryBackoff(until)
    while True:
        request = kvrpcpb.ScanLockRequest(start_key=at, max_version=oldest, limit=limit)
        try:
            route = await client.requests.find_route(at)
            answer = await client.requests.send_once(route, "scan_lock", request, until)
            if answer.HasField("error"):  # usually caused by a lock that is still being written
                raise RequestNotApplied(calls.STATUS, f"{route.address}: {error_text(answer.error)}")
            return answer.locks, route.end
        except RequestNotApplied as failure:
            if failure.is_final or not await pauses.wait():
                raise


async def roll_back_transactions(client: TxnClient, locks: Iterable[kvrpcpb.LockInfo]) -> None:
    """Remove these locks and roll their transactions back."""
    transactions = defaultdict(list)
    for lock in locks:
        if not lock.use_async_commit:
            transactions[lock.lock_version, lock.primary_lock].append(lock)
    await asyncio.gather(*(_roll_back_transaction(client, *each, mine) for each, mine in transactions.items()))


async def _roll_back_transaction(
    client: TxnClient, start_ts: int, primary: bytes, locks: list[kvrpcpb.LockInfo]
) -> None:
    until = client.new_deadline()

    async def roll_back(wanted: list[bytes]) -> bool:
        answers = await client.requests.send_per_region(
            wanted,
            "batch_rollback",
            lambda some: kvrpcpb.BatchRollbackRequest(start_version=start_ts, keys=some),
            until,
            RequestEffect.IDEMPOTENT,
        )
        return not any(answer.HasField("error") for answer in answers)

    if not (await roll_back([primary]) and await roll_back([lock.key for lock in locks])):
        await client.locks.resolve(locks, 0, until)
