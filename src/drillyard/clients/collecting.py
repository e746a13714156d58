"""Garbage collection as its clients drive it: the safe points of services, and one round of the collector.

Rules: the safe point never passes that of a service. Locks before it are resolved first, because their transactions'
records may be dropped then. The stores drop old versions when they see the new safe point.
"""

from __future__ import annotations

from dataclasses import dataclass

from drillyard.clients.old_locks import old_locks
from drillyard.clients.region_requests import NotDone
from drillyard.clients.timestamps import LOGICAL_BITS
from drillyard.clients.txn import TxnClient
from drillyard.wire import pdpb
from drillyard.wire.services import PD

COLLECTOR = "gc_worker"
FOREVER_S = (1 << 63) - 1


@dataclass(frozen=True, slots=True)
class OldestNeed:
    """The service with the lowest safe point."""

    service: str
    safe_point: int


async def timestamp_before(client: TxnClient, seconds: float) -> int:
    return max(0, await client.timestamps.get(client.until()) - (int(seconds * 1000) << LOGICAL_BITS))


async def hold(client: TxnClient, service: str, safe_point: int, ttl_s: int) -> OldestNeed:
    """Keep the versions from this timestamp on, for so long; 0 gives them up. PD takes none below the lowest."""
    request = pdpb.UpdateServiceGCSafePointRequest(service_id=service.encode(), TTL=ttl_s, safe_point=safe_point)
    answer = await client.requests.pd.call(PD.UpdateServiceGCSafePoint, request)
    return OldestNeed(answer.service_id.decode(errors="replace"), answer.min_safe_point)


async def collect(client: TxnClient, keep_s: float) -> OldestNeed:
    """Move the safe point up to so long ago, or to what a service needs."""
    wanted = await timestamp_before(client, keep_s)
    oldest = await hold(client, COLLECTOR, wanted, FOREVER_S)
    safe_point = min(wanted, oldest.safe_point)
    locks = [lock for lock in await old_locks(client, keep_s) if lock.lock_version <= safe_point]
    if (await client.locks.resolve(locks, 0, client.until())).wait_s:
        raise NotDone("locked", "a transaction from before the safe point is still alive")
    moved = await client.requests.pd.call(PD.UpdateGCSafePoint, pdpb.UpdateGCSafePointRequest(safe_point=safe_point))
    return OldestNeed(oldest.service, moved.new_safe_point)
