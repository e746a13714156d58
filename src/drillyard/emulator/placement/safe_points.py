"""GC safe points and barriers, which determine when old MVCC versions may be garbage-collected.

There are three kinds of timestamp. A keyspace that runs its own GC has its own set, and all other keyspaces share one
set.

- The *transaction safe point* is the earliest timestamp at which a transaction may start. Clients read it from etcd.
- The *GC safe point* is the earliest timestamp that must stay readable. GC may remove versions that only earlier
  reads would need. This safe point never exceeds the transaction safe point.
- A *barrier* temporarily holds back the transaction safe point for a service that needs old data. The older name for
  a barrier is "service safe point". The garbage collector registers its own barrier ("gc_worker").

As in the real PD, everything is stored in etcd. The caller commits the revision. Two APIs share this data:
`update_gc_safe_point` and `update_service` follow PD 8.1, and the newer methods follow PD 9.0.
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
    """A service safe point or GC barrier. The field names match the JSON that PD stores in etcd."""

    service_id: str
    expired_at: int = FOREVER_S
    safe_point: int = 0

    @classmethod
    def from_message(cls, wanted: drillpb.PdServiceSafePoint) -> ServiceSafePoint:
        return cls(wanted.service_id, wanted.expires_s, wanted.safe_point)

    @property
    def text(self) -> str:
        """The description that PD reports when this barrier blocks the transaction safe point."""
        at = self.expired_at
        until = "<nil>" if at == FOREVER_S else f"{datetime.fromtimestamp(at, UTC):%Y-%m-%d %H:%M:%S} +0000 UTC"
        return (
            f"GCBarrier {{ BarrierID: {json_quote(self.service_id)}, BarrierTS: {self.safe_point}, "
            f"ExpirationTime: {json_quote(until)} }}"
        )


class SafePointAdvance(Struct, frozen=True):
    old: int
    new: int
    blocker: str = ""  # describes the barrier or transaction that held the safe point back, if any


class BadSafePoint(Exception):
    """An update would move a safe point backwards or past its limit. The message matches the real PD's."""


class SafePoints:
    def __init__(self, store: EtcdStore, cluster_id: int, keyspace_id: int = NO_KEYSPACE) -> None:
        self._store = store
        self._cluster_id = cluster_id
        self._keyspace_id = keyspace_id
        self._gc_key = etcd_keys.gc_safe_point(cluster_id, keyspace_id)
        self._txn_key = etcd_keys.txn_safe_point(keyspace_id)
        self._service_prefix = etcd_keys.barriers(cluster_id, keyspace_id)

    def apply(self, command: drillpb.PdGcCommand) -> SafePointAdvance | ServiceSafePoint | None:
        """Apply a GC command. If it is invalid, raise `BadSafePoint` without changing anything."""
        match command.WhichOneof("kind"):
            case "advance_txn":
                return self.advance_txn(command.advance_txn, command.now_s)
            case "advance_gc":
                return self.advance_gc(command.advance_gc)
            case "set_barrier":
                return self.set_barrier(ServiceSafePoint.from_message(command.set_barrier))
            case "delete_barrier":
                return self.delete_barrier(command.delete_barrier)
            case "set_global_barrier":
                return self.set_global_barrier(ServiceSafePoint.from_message(command.set_global_barrier))
            case "delete_global_barrier":
                return self.delete_global_barrier(command.delete_global_barrier)
            case "raise_gc":
                return SafePointAdvance(self.gc_safe_point, self.update_gc_safe_point(command.raise_gc))
            case "update_service":
                return self.update_service(ServiceSafePoint.from_message(command.update_service), command.now_s)
            case _:
                return None

    # ---- reading ----

    @property
    def gc_safe_point(self) -> int:
        value = self._read_value(self._gc_key)
        if self._keyspace_id != NO_KEYSPACE:
            found = _decode_json(value, _KeyspaceSafePoint)
            return found.safe_point if found is not None else 0
        try:
            return int(value, 16)
        except ValueError:
            return 0

    @property
    def txn_safe_point(self) -> int:
        """The transaction safe point. It is never below the GC safe point, since collected versions cannot be read."""
        return max(_parse_decimal(self._read_value(self._txn_key)), self.gc_safe_point)

    @property
    def service_safe_points(self) -> list[ServiceSafePoint]:
        """All service safe points, including expired ones, sorted by service id."""
        found = [
            _decode_json(each.value, ServiceSafePoint)
            for each in self._store.range(_prefix_range(self._service_prefix))
        ]
        return [each for each in found if each is not None]

    @property
    def barriers(self) -> list[ServiceSafePoint]:
        return [service for service in self.service_safe_points if service.service_id != GC_WORKER]

    def _read_value(self, key: bytes) -> bytes:
        kept = self._store.get(key)
        return b"" if kept is None else kept.value

    # ---- PD 8.1 API ----

    def update_gc_safe_point(self, target: int) -> int:
        known = self.gc_safe_point
        if target > known:
            self._put_gc(target)
        return max(target, known)

    def update_service(self, wanted: ServiceSafePoint, now_s: int) -> ServiceSafePoint:
        """Set or remove a service safe point, and return the minimum across all services.

        A safe point below the current minimum is ignored. The first call also registers the service "gc_worker" with
        a safe point of 0, so nothing is collected until the garbage collector advances that safe point.
        """
        if self._store.get(self._service_prefix + GC_WORKER.encode()) is None:
            self.put_service(ServiceSafePoint(GC_WORKER))
        for service in self.service_safe_points:
            if service.expired_at < now_s:
                self.remove_service(service.service_id)
        if wanted.expired_at <= now_s:
            self.remove_service(wanted.service_id)
        elif wanted.safe_point >= self._min_service_safe_point().safe_point:
            self.put_service(wanted)
        return self._min_service_safe_point()

    def remove_service(self, service_id: str) -> None:
        self._store.delete(EtcdRange.from_request(self._service_prefix + service_id.encode(), b""))

    def _min_service_safe_point(self) -> ServiceSafePoint:
        return min(self.service_safe_points, key=lambda each: each.safe_point, default=ServiceSafePoint(GC_WORKER))

    # ---- PD 9.0 API ----

    def advance_txn(self, target: int, now_s: int) -> SafePointAdvance:
        """Advance the transaction safe point to `target`, or as far as barriers and running transactions allow."""
        known = self.txn_safe_point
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
        for kept in self._store.range(_prefix_range(prefix)):
            if 0 < (start_ts := _parse_decimal(kept.value)) < lowest:
                owner = json_quote(kept.key[len(prefix) :].decode("utf-8", "replace"))
                lowest, blocker = start_ts, f"TiDBMinStartTS {{ Key: {owner}, MinStartTS: {max(known, start_ts)} }}"
        for each in self.global_barriers:
            if each.expired_at < now_s:
                self.delete_global_barrier(each.service_id)
            elif each.safe_point < lowest:
                lowest, blocker = each.safe_point, f"Global{each.text}"
        new = max(known, lowest)
        self._store.put(self._txn_key, str(new).encode())
        if self._store.get(self._service_prefix + GC_WORKER.encode()) is not None:
            self.put_service(ServiceSafePoint(GC_WORKER, safe_point=new))
        return SafePointAdvance(known, new, blocker)

    def advance_gc(self, target: int) -> SafePointAdvance:
        known, limit = self.gc_safe_point, self.txn_safe_point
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
        if barrier.safe_point < (limit := self.txn_safe_point):
            raise BadSafePoint(
                "[PD:gc:ErrGCBarrierTSBehindTxnSafePoint]trying to set a GC barrier on ts "
                f"{barrier.safe_point} which is already behind the txn safe point {limit}"
            )
        self.put_service(barrier)
        return barrier

    def delete_barrier(self, barrier_id: str) -> ServiceSafePoint | None:
        found = next((barrier for barrier in self.barriers if barrier.service_id == barrier_id), None)
        self.remove_service(barrier_id)
        return found

    def _put_gc(self, safe_point: int) -> None:
        text = f"{safe_point:x}".encode()
        if self._keyspace_id != NO_KEYSPACE:
            text = msgspec.json.encode(_KeyspaceSafePoint(self._keyspace_id, safe_point))
        self._store.put(self._gc_key, text)

    def put_service(self, service: ServiceSafePoint) -> None:
        self._store.put(self._service_prefix + service.service_id.encode(), msgspec.json.encode(service))

    # ---- global barriers, which apply to all keyspaces ----

    @property
    def global_barriers(self) -> list[ServiceSafePoint]:
        kept = self._store.range(_prefix_range(etcd_keys.global_barriers(self._cluster_id)))
        found = [_decode_json(each.value, _GlobalBarrier) for each in kept]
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
        found = next((barrier for barrier in self.global_barriers if barrier.service_id == barrier_id), None)
        self._store.delete(EtcdRange.from_request(self._global_key(barrier_id), b""))
        return found

    def _global_key(self, barrier_id: str) -> bytes:
        return etcd_keys.global_barriers(self._cluster_id) + barrier_id.encode()

    def _txn_safe_points(self) -> Iterator[tuple[str, int]]:
        """Yield (keyspace description, transaction safe point) for the shared and per-keyspace safe points."""
        yield "<null_keyspace>", SafePoints(self._store, self._cluster_id).txn_safe_point
        for each in self._store.range(_prefix_range(etcd_keys.TIDB_KEYSPACES)):
            keyspace_id = _parse_decimal(each.key[len(etcd_keys.TIDB_KEYSPACES) :].partition(b"/")[0])
            if each.key == etcd_keys.txn_safe_point(keyspace_id):
                yield f"{{ id: {keyspace_id} }}", _parse_decimal(each.value)


class _KeyspaceSafePoint(Struct, frozen=True):
    keyspace_id: int
    safe_point: int


class _GlobalBarrier(Struct, frozen=True):
    """A global GC barrier as stored in etcd. An `expiration_time` of 0 means that it never expires."""

    barrier_id: str
    barrier_ts: int
    expiration_time: int


def json_quote(text: str) -> str:
    return msgspec.json.encode(text).decode()


def _prefix_range(prefix: bytes) -> EtcdRange:
    return EtcdRange(prefix, prefix[:-1] + bytes([prefix[-1] + 1]))


def _parse_decimal(text: bytes) -> int:
    return int(text) if text.isdigit() else 0


def _decode_json(value: bytes, kind: type[Kept]) -> Kept | None:
    """Decode JSON as `kind`, or return None if it is malformed (etcd clients can write arbitrary values)."""
    try:
        return msgspec.json.decode(value, type=kind)
    except msgspec.DecodeError:
        return None
