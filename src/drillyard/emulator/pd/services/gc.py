"""gRPC methods for PD 9.0's GC state API and PD 8.1's per-keyspace safe points.

Keyspaces without keyspace-level GC share the cluster-wide safe points.
"""

from __future__ import annotations

from typing import Any

from drillyard.emulator.pd.leadership import PdLeadership
from drillyard.emulator.pd.services.base import PdServiceBase
from drillyard.emulator.placement.etcd_keys import MAX_KEYSPACES, NO_KEYSPACE
from drillyard.emulator.placement.keyspaces import KeyspaceRefused
from drillyard.emulator.placement.outcomes import CommandRefused, Refusal
from drillyard.emulator.placement.safe_points import FOREVER_S, GC_WORKER, ServiceSafePoint
from drillyard.wire import drillpb, pdpb
from drillyard.wire import pdpb_late as pb
from drillyard.wire.method import Method
from drillyard.wire.pdpb_late_services import LATEPD
from drillyard.wire.rpc import Handlers

MAX_TTL_S = FOREVER_S // 10**9  # Go's maximum duration; a longer TTL never expires
KEYSPACE_LEVEL_GC = ("gc_management_type", "keyspace_level")  # the config entry that enables keyspace-level GC


class GcService(PdServiceBase):
    def handlers(self) -> Handlers:
        served: dict[Method[Any, Any], Any] = {
            LATEPD.GetGCState: self.get_state,
            LATEPD.GetAllKeyspacesGCStates: self.get_all_states,
            LATEPD.AdvanceTxnSafePoint: self.advance_txn_safe_point,
            LATEPD.AdvanceGCSafePoint: self.advance_gc_safe_point,
            LATEPD.SetGCBarrier: self.set_barrier,
            LATEPD.DeleteGCBarrier: self.delete_barrier,
            LATEPD.SetGlobalGCBarrier: self.set_global_barrier,
            LATEPD.DeleteGlobalGCBarrier: self.delete_global_barrier,
            LATEPD.GetGCSafePointV2: self.get_safe_point,
            LATEPD.UpdateGCSafePointV2: self.update_safe_point,
            LATEPD.UpdateServiceSafePointV2: self.update_service_safe_point,
            LATEPD.GetAllGCSafePointV2: self.get_all_safe_points,
        }
        return {method: self._leader_only_handler(method, handle) for method, handle in served.items()}

    # ---- queries ----

    async def get_state(self, leadership: PdLeadership, request: pb.GetGCStateRequest) -> pb.GetGCStateResponse:
        await self._await_as_leader(leadership.consensus.confirm_leadership())
        owner = self._resolve_gc_scope(_requested_keyspace_id(request))
        state = self._build_gc_state(owner, _now_s(leadership), with_barriers=not request.exclude_gc_barriers)
        response = pb.GetGCStateResponse(gc_state=state)
        if request.include_global_gc_barriers:
            response.global_gc_barriers.barriers.extend(self._global_barriers(leadership))
        return response

    async def get_all_states(
        self, leadership: PdLeadership, request: pb.GetAllKeyspacesGCStatesRequest
    ) -> pb.GetAllKeyspacesGCStatesResponse:
        await self._await_as_leader(leadership.consensus.confirm_leadership())
        with_barriers = not request.exclude_gc_barriers
        states = [self._build_gc_state(NO_KEYSPACE, _now_s(leadership), with_barriers=with_barriers)]
        for keyspace in self._cluster.keyspaces.range():
            if keyspace.state != 0:
                continue
            if _has_keyspace_level_gc(keyspace):
                states.append(self._build_gc_state(keyspace.id, _now_s(leadership), with_barriers=with_barriers))
            else:
                states.append(pb.GCState(keyspace_scope=pb.KeyspaceScope(keyspace_id=keyspace.id)))
        barriers = [] if request.exclude_global_gc_barriers else self._global_barriers(leadership)
        return pb.GetAllKeyspacesGCStatesResponse(gc_states=states, global_gc_barriers=barriers)

    def _build_gc_state(self, keyspace_id: int, now_s: int, *, with_barriers: bool) -> pb.GCState:
        points = self._cluster.safe_points(keyspace_id)
        return pb.GCState(
            keyspace_scope=pb.KeyspaceScope(keyspace_id=keyspace_id),
            is_keyspace_level_gc=keyspace_id != NO_KEYSPACE,
            txn_safe_point=points.txn_safe_point,
            gc_safe_point=points.gc_safe_point,
            gc_barriers=[_barrier_info(barrier, now_s) for barrier in points.barriers] if with_barriers else [],
        )

    def _global_barriers(self, leadership: PdLeadership) -> list[pb.GCBarrierInfo]:
        return [_barrier_info(barrier, _now_s(leadership)) for barrier in self._cluster.safe_points().global_barriers]

    def _resolve_gc_scope(self, keyspace_id: int, *, is_collector: bool = False) -> int:
        """Return the keyspace's ID if it has its own GC safe points, or `NO_KEYSPACE` if it shares the cluster's.

        If `is_collector` is true, a keyspace that shares the cluster's safe points is rejected instead.
        """
        if keyspace_id >= MAX_KEYSPACES:
            return NO_KEYSPACE
        try:
            keyspace = self._cluster.keyspaces.get(keyspace_id)
        except KeyspaceRefused as error:
            raise _gc_error(f"[PD:keyspace:ErrKeyspaceNotFound]{error}") from error
        if _has_keyspace_level_gc(keyspace):
            return keyspace_id
        if is_collector:
            raise _gc_error(
                f"[PD:gc:ErrGCOnInvalidKeyspace]trying to manage GC in keyspace {keyspace.name} (id: {keyspace_id}) "
                "where keyspace level GC is not enabled"
            )
        return NO_KEYSPACE

    # ---- updates ----

    async def _submit_gc_command(self, leadership: PdLeadership, keyspace_id: int, **kind: Any) -> Any:
        command = drillpb.PdGcCommand(keyspace_id=keyspace_id, now_s=_now_s(leadership), **kind)
        return (await self._submit_command(leadership, drillpb.PdCommand(gc=command))).answer

    async def advance_txn_safe_point(self, leadership: PdLeadership, request: pb.AdvanceTxnSafePointRequest) -> Any:
        owner = self._resolve_gc_scope(_requested_keyspace_id(request), is_collector=True)
        done = await self._submit_gc_command(leadership, owner, advance_txn=request.target)
        return pb.AdvanceTxnSafePointResponse(
            old_txn_safe_point=done.old, new_txn_safe_point=done.new, blocker_description=done.blocker
        )

    async def advance_gc_safe_point(self, leadership: PdLeadership, request: pb.AdvanceGCSafePointRequest) -> Any:
        owner = self._resolve_gc_scope(_requested_keyspace_id(request), is_collector=True)
        done = await self._submit_gc_command(leadership, owner, advance_gc=request.target)
        return pb.AdvanceGCSafePointResponse(old_gc_safe_point=done.old, new_gc_safe_point=done.new)

    async def set_barrier(self, leadership: PdLeadership, request: pb.SetGCBarrierRequest) -> Any:
        barrier = _parse_barrier(leadership, request)
        done = await self._submit_gc_command(
            leadership, self._resolve_gc_scope(_requested_keyspace_id(request)), set_barrier=barrier
        )
        return pb.SetGCBarrierResponse(new_barrier_info=_barrier_info(done, _now_s(leadership)))

    async def delete_barrier(self, leadership: PdLeadership, request: pb.DeleteGCBarrierRequest) -> Any:
        _check_barrier_id(request.barrier_id)
        done = await self._submit_gc_command(
            leadership, self._resolve_gc_scope(_requested_keyspace_id(request)), delete_barrier=request.barrier_id
        )
        return pb.DeleteGCBarrierResponse(deleted_barrier_info=done and _barrier_info(done, _now_s(leadership)))

    async def set_global_barrier(self, leadership: PdLeadership, request: pb.SetGlobalGCBarrierRequest) -> Any:
        done = await self._submit_gc_command(
            leadership, NO_KEYSPACE, set_global_barrier=_parse_barrier(leadership, request)
        )
        return pb.SetGlobalGCBarrierResponse(new_barrier_info=_barrier_info(done, _now_s(leadership)))

    async def delete_global_barrier(self, leadership: PdLeadership, request: pb.DeleteGlobalGCBarrierRequest) -> Any:
        _check_barrier_id(request.barrier_id)
        done = await self._submit_gc_command(leadership, NO_KEYSPACE, delete_global_barrier=request.barrier_id)
        return pb.DeleteGlobalGCBarrierResponse(deleted_barrier_info=done and _barrier_info(done, _now_s(leadership)))

    # ---- per-keyspace safe points (PD 8.1) ----

    async def get_safe_point(self, leadership: PdLeadership, request: pb.GetGCSafePointV2Request) -> Any:
        await self._await_as_leader(leadership.consensus.confirm_leadership())
        points = self._cluster.safe_points(self._resolve_gc_scope(request.keyspace_id))
        return pb.GetGCSafePointV2Response(safe_point=points.gc_safe_point)

    async def update_safe_point(self, leadership: PdLeadership, request: pb.UpdateGCSafePointV2Request) -> Any:
        done = await self._submit_gc_command(
            leadership, self._resolve_gc_scope(request.keyspace_id), raise_gc=request.safe_point
        )
        return pb.UpdateGCSafePointV2Response(new_safe_point=done.new)

    async def update_service_safe_point(
        self, leadership: PdLeadership, request: pb.UpdateServiceSafePointV2Request
    ) -> Any:
        now_s = _now_s(leadership)
        wanted = drillpb.PdServiceSafePoint(
            service_id=request.service_id.decode("utf-8", "backslashreplace"),
            expires_s=min(now_s + request.ttl, FOREVER_S) if request.ttl > 0 else 0,
            safe_point=request.safe_point,
        )
        lowest = await self._submit_gc_command(
            leadership, self._resolve_gc_scope(request.keyspace_id), update_service=wanted
        )
        return pb.UpdateServiceSafePointV2Response(
            service_id=lowest.service_id.encode(), ttl=lowest.expired_at - now_s, min_safe_point=lowest.safe_point
        )

    async def get_all_safe_points(self, leadership: PdLeadership, request: pb.GetAllGCSafePointV2Request) -> Any:
        await self._await_as_leader(leadership.consensus.confirm_leadership())
        own = [each.id for each in self._cluster.keyspaces.range() if each.state == 0 and _has_keyspace_level_gc(each)]
        points = [
            pb.GCSafePointV2(keyspace_id=each, gc_safe_point=self._cluster.safe_points(each).gc_safe_point)
            for each in own
        ]
        return pb.GetAllGCSafePointV2Response(gc_safe_points=points, revision=self._cluster.etcd.store.revision)


def _now_s(leadership: PdLeadership) -> int:
    return leadership.clock.now_ns() // 10**9


def _gc_error(message: str) -> CommandRefused:
    return CommandRefused(Refusal(pdpb.UNKNOWN, message))


def _has_keyspace_level_gc(keyspace: drillpb.PdKeyspace) -> bool:
    name, value = KEYSPACE_LEVEL_GC
    return keyspace.config.get(name) == value


def _requested_keyspace_id(request: Any) -> int:
    return request.keyspace_scope.keyspace_id if request.HasField("keyspace_scope") else NO_KEYSPACE


def _parse_barrier(leadership: PdLeadership, request: Any) -> drillpb.PdServiceSafePoint:
    _check_barrier_id(request.barrier_id)
    if request.ttl_seconds <= 0:
        raise _gc_error(f"[PD:common:ErrInvalidArgument]invalid argument for ttl: {request.ttl_seconds}s")
    # The + 1 rounds the current time up to a whole second.
    expires_s = min(_now_s(leadership) + 1 + request.ttl_seconds, FOREVER_S)
    if request.ttl_seconds >= MAX_TTL_S:
        expires_s = FOREVER_S
    return drillpb.PdServiceSafePoint(service_id=request.barrier_id, expires_s=expires_s, safe_point=request.barrier_ts)


def _check_barrier_id(barrier_id: str) -> None:
    if not barrier_id:
        raise _gc_error("[PD:common:ErrInvalidArgument]invalid argument for barrierID: ")
    if barrier_id == GC_WORKER:
        raise _gc_error(
            f"[PD:gc:ErrReservedGCBarrierID]trying to set a GC barrier with a barrier ID that is reserved: {barrier_id}"
        )


def _barrier_info(barrier: ServiceSafePoint, now_s: int) -> pb.GCBarrierInfo:
    ttl_s = FOREVER_S if barrier.expired_at == FOREVER_S else max(0, barrier.expired_at - now_s - 1)
    return pb.GCBarrierInfo(barrier_id=barrier.service_id, barrier_ts=barrier.safe_point, ttl_seconds=ttl_s)
