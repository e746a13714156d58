"""PURE: which old versions may be collected, and who keeps them from it.

Three kinds of points in time, each for one keyspace with its own collection or for all others together:

- the *transactions' safe point*: no transaction may start before it any more. Clients read it as a key of etcd.
- the *GC safe point*: versions that only earlier reads need may be removed. It never passes the one above.
- *barriers*: a service needs what was there at some moment, for a while. They stop the transactions' safe point. Older
  clients call them service safe points, and the collector itself is one of those ("gc_worker").

Rules: all of it is in etcd's keys, as in the real PD; who calls ends the revision. Two generations of methods work on
the same points: the older one (`raise_gc`, `update_service`) as PD 8.1, the newer one as PD 9.0.
"""

from __future__ import annotations

from collections.abc import Iterator
from datetime import UTC, datetime
from typing import TypeVar

import msgspec
from msgspec import Struct

from drillyard.emulator.placement import etcd_keys
from drillyard.emulator.placement.etcd.store import EtcdRange, EtcdStore
from drillyard.emulator.placement.etcd_keys import NO_KEYSPACE
from drillyard.wire import drillpb

GC_WORKER = "gc_worker"
FOREVER_S = (1 << 63) - 1
Kept = TypeVar("Kept")


class ServiceSafePoint(Struct, frozen=True):
    """A service safe point or barrier, with the names that it has in its key."""

    service_id: str
    expired_at: int = FOREVER_S
    safe_point: int = 0

    @classmethod
    def of(cls, wanted: drillpb.PdServiceSafePoint) -> ServiceSafePoint:
        return cls(wanted.service_id, wanted.expires_s, wanted.safe_point)

    @property
    def text(self) -> str:
        """As PD describes what stops it."""
        at = self.expired_at
        until = "<nil>" if at == FOREVER_S else f"{datetime.fromtimestamp(at, UTC):%Y-%m-%d %H:%M:%S} +0000 UTC"
        return (
            f"GCBarrier {{ BarrierID: {quoted(self.service_id)}, BarrierTS: {self.safe_point}, "
            f"ExpirationTime: {quoted(until)} }}"
        )


class SafePointAdvance(Struct, frozen=True):
    old: int
    new: int
    blocker: str = ""  # what stopped it before it was as far as asked


class BadSafePoint(Exception):
    """A change that the rules between the points do not allow, in PD's words."""


class SafePoints:
    def __init__(self, store: EtcdStore, cluster_id: int, keyspace_id: int = NO_KEYSPACE) -> None:
        self._store = store
        self._cluster_id = cluster_id
        self._keyspace_id = keyspace_id
        self._gc_key = etcd_keys.gc_safe_point(cluster_id, keyspace_id)
        self._txn_key = etcd_keys.txn_safe_point(keyspace_id)
        self._services = etcd_keys.barriers(cluster_id, keyspace_id)

    def apply(self, command: drillpb.PdGcCommand) -> SafePointAdvance | ServiceSafePoint | None:
        """Raises `BadSafePoint` before anything was changed."""
        match command.WhichOneof("kind"):
            case "advance_txn":
                return self.advance_txn(command.advance_txn, command.now_s)
            case "advance_gc":
                return self.advance_gc(command.advance_gc)
            case "set_barrier":
                return self.set_barrier(ServiceSafePoint.of(command.set_barrier))
            case "delete_barrier":
                return self.delete_barrier(command.delete_barrier)
            case "set_global_barrier":
                return self.set_global_barrier(ServiceSafePoint.of(command.set_global_barrier))
            case "delete_global_barrier":
                return self.delete_global_barrier(command.delete_global_barrier)
            case "raise_gc":
                return SafePointAdvance(self.gc, self.raise_gc(command.raise_gc))
            case "update_service":
                return self.update_service(ServiceSafePoint.of(command.update_service), command.now_s)
            case _:
                return None

    # ---- reading ----

    @property
    def gc(self) -> int:
        value = self._value(self._gc_key)
        if self._keyspace_id != NO_KEYSPACE:
            found = _decoded(value, _KeyspaceSafePoint)
            return found.safe_point if found is not None else 0
        try:
            return int(value, 16)
        except ValueError:
            return 0

    @property
    def txn(self) -> int:
        """The transaction safe point, at least the GC safe point: collected versions cannot be read."""
        return max(_number(self._value(self._txn_key)), self.gc)

    @property
    def services(self) -> list[ServiceSafePoint]:
        """In the order of their names, also those that have expired."""
        found = [_decoded(each.value, ServiceSafePoint) for each in self._store.range(_below(self._services))]
        return [each for each in found if each is not None]

    @property
    def barriers(self) -> list[ServiceSafePoint]:
        return [each for each in self.services if each.service_id != GC_WORKER]

    def _value(self, key: bytes) -> bytes:
        kept = self._store.get(key)
        return b"" if kept is None else kept.value

    # ---- as PD 8.1 ----

    def raise_gc(self, target: int) -> int:
        known = self.gc
        if target > known:
            self._put_gc(target)
        return max(target, known)

    def update_service(self, wanted: ServiceSafePoint, now_s: int) -> ServiceSafePoint:
        """Keeps what a service still needs; one that would fall behind the lowest is not taken in. The lowest of all.

        The collector itself is such a service from the first time on: without it nothing may be collected.
        """
        if self._store.get(self._services + GC_WORKER.encode()) is None:
            self.put_service(ServiceSafePoint(GC_WORKER))
        for service in self.services:
            if service.expired_at < now_s:
                self.remove_service(service.service_id)
        if wanted.expired_at <= now_s:
            self.remove_service(wanted.service_id)
        elif wanted.safe_point >= self._lowest().safe_point:
            self.put_service(wanted)
        return self._lowest()

    def remove_service(self, service_id: str) -> None:
        self._store.delete(EtcdRange.of(self._services + service_id.encode(), b""))

    def _lowest(self) -> ServiceSafePoint:
        return min(self.services, key=lambda each: each.safe_point, default=ServiceSafePoint(GC_WORKER))

    # ---- as PD 9.0 ----

    def advance_txn(self, target: int, now_s: int) -> SafePointAdvance:
        """As far as the target, or as what stops it."""
        known = self.txn
        if target < known:
            raise BadSafePoint(
                "[PD:gc:ErrDecreasingTxnSafePoint]trying to update txn safe point to a smaller value, "
                f"current value: {known}, given: {target}"
            )
        lowest, blocker = target, ""
        for barrier in self.barriers:
            if barrier.expired_at < now_s:
                self.remove_service(barrier.service_id)
            elif barrier.safe_point < lowest:
                lowest, blocker = barrier.safe_point, barrier.text
        prefix = etcd_keys.min_start_ts(self._keyspace_id)
        for kept in self._store.range(_below(prefix)):
            if 0 < (start_ts := _number(kept.value)) < lowest:
                owner = quoted(kept.key[len(prefix) :].decode("utf-8", "replace"))
                lowest, blocker = start_ts, f"TiDBMinStartTS {{ Key: {owner}, MinStartTS: {max(known, start_ts)} }}"
        for each in self.global_barriers:
            if each.expired_at < now_s:
                self.delete_global_barrier(each.service_id)
            elif each.safe_point < lowest:
                lowest, blocker = each.safe_point, f"Global{each.text}"
        new = max(known, lowest)
        self._store.put(self._txn_key, str(new).encode())
        if self._store.get(self._services + GC_WORKER.encode()) is not None:
            self.put_service(ServiceSafePoint(GC_WORKER, safe_point=new))
        return SafePointAdvance(known, new, blocker)

    def advance_gc(self, target: int) -> SafePointAdvance:
        known, limit = self.gc, self.txn
        if target < known:
            raise BadSafePoint(
                "[PD:gc:ErrDecreasingGCSafePoint]trying to update GC safe point to a smaller value, "
                f"current value: {known}, given: {target}"
            )
        if target > limit:
            raise BadSafePoint(
                "[PD:gc:ErrGCSafePointExceedsTxnSafePoint]trying to update GC safe point to a too large value that "
                f"exceeds the txn safe point, current value: {known}, given: {target}, current txn safe point: {limit}"
            )
        self._put_gc(target)
        return SafePointAdvance(known, target)

    def set_barrier(self, barrier: ServiceSafePoint) -> ServiceSafePoint:
        if barrier.safe_point < (limit := self.txn):
            raise BadSafePoint(
                "[PD:gc:ErrGCBarrierTSBehindTxnSafePoint]trying to set a GC barrier on ts "
                f"{barrier.safe_point} which is already behind the txn safe point {limit}"
            )
        self.put_service(barrier)
        return barrier

    def delete_barrier(self, barrier_id: str) -> ServiceSafePoint | None:
        found = next((each for each in self.barriers if each.service_id == barrier_id), None)
        self.remove_service(barrier_id)
        return found

    def _put_gc(self, safe_point: int) -> None:
        text = f"{safe_point:x}".encode()
        if self._keyspace_id != NO_KEYSPACE:
            text = msgspec.json.encode(_KeyspaceSafePoint(self._keyspace_id, safe_point))
        self._store.put(self._gc_key, text)

    def put_service(self, service: ServiceSafePoint) -> None:
        self._store.put(self._services + service.service_id.encode(), msgspec.json.encode(service))

    # ---- barriers that stop all keyspaces ----

    @property
    def global_barriers(self) -> list[ServiceSafePoint]:
        kept = self._store.range(_below(etcd_keys.global_barriers(self._cluster_id)))
        found = [_decoded(each.value, _GlobalBarrier) for each in kept]
        return [
            ServiceSafePoint(each.barrier_id, each.expiration_time or FOREVER_S, each.barrier_ts)
            for each in found
            if each
        ]

    def set_global_barrier(self, barrier: ServiceSafePoint) -> ServiceSafePoint:
        owner, limit = max(self._txn_safe_points(), key=lambda each: each[1])
        if barrier.safe_point < limit:
            raise BadSafePoint(
                f"[PD:gc:ErrGlobalGCBarrierTSBehindTxnSafePoint]trying to set a global GC barrier on ts "
                f"{barrier.safe_point} which is already behind the txn safe point {limit} of keyspace {owner}"
            )
        expires = 0 if barrier.expired_at == FOREVER_S else barrier.expired_at
        kept = _GlobalBarrier(barrier.service_id, barrier.safe_point, expires)
        self._store.put(self._global_key(barrier.service_id), msgspec.json.encode(kept))
        return barrier

    def delete_global_barrier(self, barrier_id: str) -> ServiceSafePoint | None:
        found = next((each for each in self.global_barriers if each.service_id == barrier_id), None)
        self._store.delete(EtcdRange.of(self._global_key(barrier_id), b""))
        return found

    def _global_key(self, barrier_id: str) -> bytes:
        return etcd_keys.global_barriers(self._cluster_id) + barrier_id.encode()

    def _txn_safe_points(self) -> Iterator[tuple[str, int]]:
        """Of all keyspaces that have their own, and of the others together."""
        yield "<null_keyspace>", SafePoints(self._store, self._cluster_id).txn
        for each in self._store.range(_below(etcd_keys.TIDB_KEYSPACES)):
            keyspace_id = _number(each.key[len(etcd_keys.TIDB_KEYSPACES) :].partition(b"/")[0])
            if each.key == etcd_keys.txn_safe_point(keyspace_id):
                yield f"{{ id: {keyspace_id} }}", _number(each.value)


class _KeyspaceSafePoint(Struct, frozen=True):
    keyspace_id: int
    safe_point: int


class _GlobalBarrier(Struct, frozen=True):
    """Forever is 0 here."""

    barrier_id: str
    barrier_ts: int
    expiration_time: int


def quoted(text: str) -> str:
    return msgspec.json.encode(text).decode()


def _below(prefix: bytes) -> EtcdRange:
    return EtcdRange(prefix, prefix[:-1] + bytes([prefix[-1] + 1]))


def _number(text: bytes) -> int:
    return int(text) if text.isdigit() else 0


def _decoded(value: bytes, kind: type[Kept]) -> Kept | None:
    """None for what is not of this kind: clients can write anything."""
    try:
        return msgspec.json.decode(value, type=kind)
    except msgspec.DecodeError:
        return None
