"""Client-driven MVCC garbage collection: set service safe points and run a GC round.

The GC safe point never advances past a service safe point. Locks older than the new GC safe point are resolved first,
because GC may delete the transaction records that lock resolution needs. Stores delete old versions once they see the
new safe point.
"""

from __future__ import annotations

from dataclasses import dataclass

from drillyard.clients.old_locks import find_old_locks
from drillyard.clients.region_requests import RequestNotApplied
from drillyard.clients.timestamps import LOGICAL_BITS
from drillyard.clients.txn import TxnClient
from drillyard.wire import pdpb
from drillyard.wire.services import PD

GC_WORKER_SERVICE = "gc_worker"
FOREVER_S = (1 << 63) - 1


@dataclass(frozen=True, slots=True)
class MinServiceSafePoint:
    """The service with the lowest safe point."""

    service: str
    safe_point: int


async def timestamp_before(client: TxnClient, seconds: float) -> int:
    return max(0, await client.timestamps.get(client.new_deadline()) - (int(seconds * 1000) << LOGICAL_BITS))


async def set_service_safe_point(client: TxnClient, service: str, safe_point: int, ttl_s: int) -> MinServiceSafePoint:
    """Protect versions from `safe_point` onwards against GC for `ttl_s` seconds. A TTL of 0 removes the protection.

    Return the lowest service safe point. PD ignores a new safe point below that minimum.
    """
    request = pdpb.UpdateServiceGCSafePointRequest(service_id=service.encode(), TTL=ttl_s, safe_point=safe_point)
    answer = await client.requests.pd.call(PD.UpdateServiceGCSafePoint, request)
    return MinServiceSafePoint(answer.service_id.decode(errors="replace"), answer.min_safe_point)


async def advance_gc_safe_point(client: TxnClient, keep_s: float) -> MinServiceSafePoint:
    """Advance the GC safe point to `keep_s` seconds ago, or to the lowest service safe point if that is older."""
    wanted = await timestamp_before(client, keep_s)
    oldest = await set_service_safe_point(client, GC_WORKER_SERVICE, wanted, FOREVER_S)
    safe_point = min(wanted, oldest.safe_point)
    locks = [lock for lock in await find_old_locks(client, keep_s) if lock.lock_version <= safe_point]
    if (await client.locks.resolve(locks, 0, client.new_deadline())).wait_s:
        raise RequestNotApplied("locked", "a transaction that started before the safe point is still running")
    moved = await client.requests.pd.call(PD.UpdateGCSafePoint, pdpb.UpdateGCSafePointRequest(safe_point=safe_point))
    return MinServiceSafePoint(oldest.service, moved.new_safe_point)
