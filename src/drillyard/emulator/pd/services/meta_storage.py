"""The MetaStorage gRPC service, which gives clients access to etcd keys through the PD leader."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

from drillyard.emulator.pd.member import PdMember
from drillyard.emulator.pd.services.base import NOT_LEADER, PdServiceBase
from drillyard.emulator.pd.services.etcd_access import EtcdAccess, call_etcd, wrap_etcd_error
from drillyard.emulator.pd.services.etcd_watch import watch_keys
from drillyard.emulator.placement.etcd import requests
from drillyard.emulator.placement.etcd.errors import EtcdErrorCode
from drillyard.wire import drillpb, etcdserverpb, mvccpb
from drillyard.wire import meta_storagepb as pb
from drillyard.wire.meta_storagepb_services import METASTORAGE
from drillyard.wire.rpc import Handlers, RpcError, ServerStream, Status

WatchStream = ServerStream[pb.WatchRequest, pb.WatchResponse]


class MetaStorageService(PdServiceBase):
    def __init__(self, member: PdMember, keys: EtcdAccess) -> None:
        super().__init__(member)
        self._keys = keys

    def handlers(self) -> Handlers:
        return {
            METASTORAGE.Get: self.get,
            METASTORAGE.Put: self.put,
            METASTORAGE.Delete: self.delete,
            METASTORAGE.Watch: self.watch,
        }

    def _check_is_leader(self) -> None:
        if self._member.leadership is None:
            raise RpcError(Status.UNAVAILABLE, NOT_LEADER)

    def _revision_header(self, revision: int, error: pb.Error | None = None) -> pb.ResponseHeader:
        return pb.ResponseHeader(cluster_id=self._member.cluster_id, revision=revision, error=error)

    def _error_header(self, error: RpcError) -> pb.ResponseHeader:
        """Build a response header that carries an etcd error."""
        return self._revision_header(0, pb.Error(type=pb.UNKNOWN, message=error.message))

    async def get(self, request: pb.GetRequest) -> pb.GetResponse:
        self._check_is_leader()
        asked = etcdserverpb.RangeRequest(
            key=request.key, range_end=request.range_end, limit=request.limit, revision=request.revision
        )
        try:
            call_etcd(requests.check_range, asked)
            found = call_etcd(requests.range_, await self._keys.catch_up(), asked)
        except RpcError as error:
            return pb.GetResponse(header=self._error_header(error))
        return pb.GetResponse(
            header=self._revision_header(found.header.revision),
            kvs=_strip_revisions(found.kvs),
            more=found.more,
            count=found.count,
        )

    async def put(self, request: pb.PutRequest) -> pb.PutResponse:
        self._check_is_leader()
        asked = etcdserverpb.PutRequest(
            key=request.key, value=request.value, lease=request.lease, prev_kv=request.prev_kv
        )
        try:
            call_etcd(requests.check_put, asked)
            done = await self._keys.submit(drillpb.EtcdCommand(put=asked.SerializeToString()))
        except RpcError as error:
            return pb.PutResponse(header=self._error_header(error))
        previous = _strip_revisions([done.prev_kv])[0] if done.HasField("prev_kv") else None
        return pb.PutResponse(header=self._revision_header(done.header.revision), prev_kv=previous)

    async def delete(self, request: pb.DeleteRequest) -> pb.DeleteResponse:
        self._check_is_leader()
        asked = etcdserverpb.DeleteRangeRequest(key=request.key, range_end=request.range_end, prev_kv=request.prev_kv)
        try:
            call_etcd(requests.check_range, asked)
            done = await self._keys.submit(drillpb.EtcdCommand(delete_range=asked.SerializeToString()))
        except RpcError as error:
            return pb.DeleteResponse(header=self._error_header(error))
        return pb.DeleteResponse(
            header=self._revision_header(done.header.revision), prev_kvs=_strip_revisions(done.prev_kvs)
        )

    async def watch(self, stream: WatchStream) -> None:
        request: Any = await stream.recv()
        self._check_is_leader()
        wanted = etcdserverpb.WatchCreateRequest(
            key=request.key,
            range_end=request.range_end,
            start_revision=request.start_revision,
            prev_kv=request.prev_kv,
        )
        stream.send_headers()
        async for response in watch_keys(self._member, wanted):
            revision = response.header.revision
            if response.canceled:
                compacted = response.compact_revision
                message = response.cancel_reason or (
                    f"required watch revision: {request.start_revision} is smaller than current compact/min revision "
                    f"{compacted}."
                )
                error = pb.Error(type=pb.DATA_COMPACTED if compacted else pb.UNKNOWN, message=message)
                await stream.send(
                    pb.WatchResponse(header=self._revision_header(revision, error), compact_revision=compacted)
                )
                raise wrap_etcd_error(EtcdErrorCode.COMPACTED.value[1])
            await stream.send(pb.WatchResponse(header=self._revision_header(revision), events=response.events))


def _strip_revisions(found: Iterable[mvccpb.KeyValue]) -> list[mvccpb.KeyValue]:
    """Strip everything but keys and values, because unary MetaStorage responses omit per-key revisions."""
    return [mvccpb.KeyValue(key=each.key, value=each.value) for each in found]
