"""Client-driven MVCC garbage collection: set service safe points and run a GC round.

A round takes these steps, in the order that clients rely on:

1. Choose a safe point that passes neither a registered transaction nor a service safe point.
2. Resolve older locks, because GC may delete the transaction records that lock resolution needs.
3. Save the safe point in etcd. Clients that have seen it fail older reads instead of returning incomplete results.
4. Advance PD's GC safe point. Stores delete old versions once they see it.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import Any

from drillyard.clients import etcd
from drillyard.clients.old_locks import find_old_locks
from drillyard.clients.region_requests import RequestNotApplied
from drillyard.clients.timestamps import LOGICAL_BITS
from drillyard.clients.txn import TxnClient
from drillyard.wire import pdpb
from drillyard.wire.services import PD

GC_WORKER_SERVICE = "gc_worker"
FOREVER_S = (1 << 63) - 1
RUNNING_TRANSACTION = "a running transaction"

EtcdRequest = Callable[[str, object], Awaitable[dict[str, Any]]]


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


async def announce_safe_point(client: TxnClient, request_etcd: EtcdRequest, keep_s: float) -> MinServiceSafePoint:
    """Take steps 1 to 3 for a safe point `keep_s` seconds ago. Return the safe point and what determined it."""
    wanted = MinServiceSafePoint(GC_WORKER_SERVICE, await timestamp_before(client, keep_s))
    for start_ts in etcd.decimal_values(await request_etcd("kv/range", etcd.prefix_range(etcd.MIN_START_TS_PREFIX))):
        if 0 < start_ts <= wanted.safe_point:
            wanted = MinServiceSafePoint(RUNNING_TRANSACTION, start_ts - 1)
    oldest = await set_service_safe_point(client, GC_WORKER_SERVICE, wanted.safe_point, FOREVER_S)
    chosen = MinServiceSafePoint(
        wanted.service if oldest.service == GC_WORKER_SERVICE else oldest.service,
        min(wanted.safe_point, oldest.safe_point),
    )
    locks = [lock for lock in await find_old_locks(client, keep_s) if lock.lock_version <= chosen.safe_point]
    if (await client.locks.resolve(locks, 0, client.new_deadline())).wait_s:
        raise RequestNotApplied("locked", "a transaction that started before the safe point is still running")
    await _save_safe_point(request_etcd, chosen.safe_point)
    return chosen


async def _save_safe_point(request_etcd: EtcdRequest, safe_point: int) -> None:
    """Save the safe point for clients, unless they already have a later one, and mark it as Drillyard's."""
    key, own_key, value = map(etcd.encode_base64, (etcd.SAVED_SAFE_POINT_KEY, etcd.OWN_SAFE_POINT_KEY, str(safe_point)))
    saved = await request_etcd("kv/range", {"key": key})
    if any(known > safe_point for known in etcd.decimal_values(saved)):
        return
    revision = (saved.get("kvs") or [{}])[0].get("mod_revision", 0)
    is_unchanged = {"key": key, "target": "MOD", "result": "EQUAL", "mod_revision": revision}
    writes = [{"request_put": {"key": one, "value": value}} for one in (key, own_key)]
    if not (await request_etcd("kv/txn", {"compare": [is_unchanged], "success": writes})).get("succeeded"):
        raise RequestNotApplied("conflict", "another garbage collector is running")


async def advance_gc_safe_point(client: TxnClient, safe_point: int) -> int:
    """Take step 4, and return PD's GC safe point, which never moves back."""
    moved = await client.requests.pd.call(PD.UpdateGCSafePoint, pdpb.UpdateGCSafePointRequest(safe_point=safe_point))
    return int(moved.new_safe_point)
