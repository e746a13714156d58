"""gRPC methods for the cluster configuration, the snapshot recovery marker, and resolved and external timestamps."""

from __future__ import annotations

from typing import Any

from drillyard.emulator.pd.leadership import PdLeadership
from drillyard.emulator.pd.member import PdMember
from drillyard.emulator.pd.services.base import PdServiceBase
from drillyard.emulator.pd.services.etcd_access import EtcdAccess
from drillyard.emulator.placement import etcd_keys
from drillyard.emulator.placement.go_text import go_text
from drillyard.emulator.placement.outcomes import CommandRefused, Refusal
from drillyard.emulator.placement.timestamps import LOGICAL_BITS
from drillyard.wire import drillpb, etcdserverpb, pdpb
from drillyard.wire import pdpb_late as pb
from drillyard.wire.method import Method
from drillyard.wire.pdpb_late_services import LATEPD
from drillyard.wire.rpc import Handlers, RpcError, Status


class ClusterService(PdServiceBase):
    def __init__(self, member: PdMember, keys: EtcdAccess) -> None:
        super().__init__(member)
        self._keys = keys

    def handlers(self) -> Handlers:
        served: dict[Method[Any, Any], Any] = {
            LATEPD.PutClusterConfig: self.put_config,
            LATEPD.ReportMinResolvedTS: self.report_min_resolved_ts,
            LATEPD.GetExternalTimestamp: self.get_external_timestamp,
            LATEPD.SetExternalTimestamp: self.set_external_timestamp,
        }
        return {
            **{method: self._leader_only_handler(method, handle) for method, handle in served.items()},
            LATEPD.IsSnapshotRecovering: self.is_recovering,
        }

    async def is_recovering(self, request: pb.IsSnapshotRecoveringRequest) -> pb.IsSnapshotRecoveringResponse:
        """Report whether a volume restore tool has marked the cluster as recovering.

        Any member can serve this request, even before bootstrap.
        """
        store = await self._keys.catch_up()
        marked = store.get(etcd_keys.recovering_mark(self._member.cluster_id)) is not None
        return pb.IsSnapshotRecoveringResponse(header=self._header(), marked=marked)

    async def put_config(self, leadership: PdLeadership, request: pb.PutClusterConfigRequest) -> Any:
        if request.cluster.id != self._member.cluster_id:
            given = go_text(request.cluster if request.HasField("cluster") else None)
            message = f"invalid cluster {given}, mismatch cluster id {self._member.cluster_id}"
            raise CommandRefused(Refusal(pdpb.UNKNOWN, message))
        await self._put(etcd_keys.cluster(self._member.cluster_id), request.cluster.SerializeToString())
        return pb.PutClusterConfigResponse()

    async def report_min_resolved_ts(self, leadership: PdLeadership, request: pb.ReportMinResolvedTsRequest) -> Any:
        if request.store_id not in self._cluster.stores:
            raise RpcError(Status.UNKNOWN, f"[PD:core:ErrStoreNotFound]store {request.store_id} not found")
        leadership.heartbeat_cache.resolved_ts[request.store_id] = request.min_resolved_ts
        return pb.ReportMinResolvedTsResponse()

    # ---- external timestamp (set by replication tools) ----

    async def get_external_timestamp(self, leadership: PdLeadership, request: pb.GetExternalTimestampRequest) -> Any:
        await self._await_as_leader(leadership.consensus.confirm_leadership())
        return pb.GetExternalTimestampResponse(timestamp=self._read_external_timestamp())

    async def set_external_timestamp(self, leadership: PdLeadership, request: pb.SetExternalTimestampRequest) -> Any:
        """Set the external timestamp. It must increase and must not exceed the current global timestamp."""
        stamp = await self._await_as_leader(leadership.allocate_timestamp(1))
        if request.timestamp > (stamp.physical << LOGICAL_BITS) + stamp.logical:
            raise _invalid_value_error("the external timestamp should not be larger than global ts")
        if request.timestamp <= self._read_external_timestamp():
            raise _invalid_value_error("the external timestamp should be larger than current external timestamp")
        await self._put(etcd_keys.external_timestamp(self._member.cluster_id), f"{request.timestamp:x}".encode())
        return pb.SetExternalTimestampResponse()

    def _read_external_timestamp(self) -> int:
        kept = self._keys.store.get(etcd_keys.external_timestamp(self._member.cluster_id))
        try:
            return 0 if kept is None else int(kept.value, 16)
        except ValueError:
            return 0

    async def _put(self, key: bytes, value: bytes) -> None:
        request = etcdserverpb.PutRequest(key=key, value=value)
        await self._keys.submit(drillpb.EtcdCommand(put=request.SerializeToString()))


def _invalid_value_error(message: str) -> CommandRefused:
    return CommandRefused(Refusal(pdpb.INVALID_VALUE, message))
