"""The Keyspace gRPC service. Only the leader serves it, and it is available before bootstrap."""

from __future__ import annotations

from typing import Any

from drillyard.emulator.pd.leadership import PdLeadership
from drillyard.emulator.pd.services.base import PdServiceBase
from drillyard.emulator.pd.services.etcd_access import prefix_range_end
from drillyard.emulator.pd.services.etcd_watch import watch_keys
from drillyard.emulator.placement import etcd_keys
from drillyard.emulator.placement.keyspaces import EXISTS, NOT_FOUND, KeyspaceRefused
from drillyard.wire import drillpb, etcdserverpb, pdpb
from drillyard.wire import keyspacepb as pb
from drillyard.wire.keyspacepb_services import KEYSPACE
from drillyard.wire.rpc import Handlers, ServerStream

ERROR_TYPES = {EXISTS: pdpb.DUPLICATED_ENTRY, NOT_FOUND: pdpb.ENTRY_NOT_FOUND}
WatchStream = ServerStream[pb.WatchKeyspacesRequest, pb.WatchKeyspacesResponse]


class KeyspaceService(PdServiceBase):
    def handlers(self) -> Handlers:
        return {
            KEYSPACE.LoadKeyspace: self.load,
            KEYSPACE.LoadKeyspaceByID: self.load_by_id,
            KEYSPACE.LookupKeyspace: self.look_up,
            KEYSPACE.GetAllKeyspaces: self.get_all,
            KEYSPACE.UpdateKeyspaceState: self.update_state,
            KEYSPACE.WatchKeyspaces: self.watch,
        }

    async def _confirm_leadership(self, request: Any) -> PdLeadership:
        leadership = self._require_leader(request)
        await self._await_as_leader(leadership.consensus.confirm_leadership())
        return leadership

    async def load(self, request: pb.LoadKeyspaceRequest) -> pb.LoadKeyspaceResponse:
        await self._confirm_leadership(request)
        try:
            found = self._cluster.keyspaces.get_by_name(request.name)
        except KeyspaceRefused as error:
            return pb.LoadKeyspaceResponse(header=self._error_header(str(error)))
        return pb.LoadKeyspaceResponse(header=self._header(), keyspace=_to_keyspace_meta(found))

    async def load_by_id(self, request: pb.LoadKeyspaceByIDRequest) -> pb.LoadKeyspaceResponse:
        await self._confirm_leadership(request)
        try:
            found = self._cluster.keyspaces.get(request.id)
        except KeyspaceRefused as error:
            return pb.LoadKeyspaceResponse(header=self._error_header(str(error)))
        return pb.LoadKeyspaceResponse(header=self._header(), keyspace=_to_keyspace_meta(found))

    async def look_up(self, request: pb.LookupKeyspaceRequest) -> pb.LookupKeyspaceResponse:
        await self._confirm_leadership(request)
        try:
            found = [_to_keyspace_meta(self._cluster.keyspaces.get_by_name(request.name))]
        except KeyspaceRefused as error:
            return pb.LookupKeyspaceResponse(header=self._error_header(str(error)))
        return pb.LookupKeyspaceResponse(header=self._header(), keyspaces=found)

    async def get_all(self, request: pb.GetAllKeyspacesRequest) -> pb.GetAllKeyspacesResponse:
        await self._confirm_leadership(request)
        try:
            found = self._cluster.keyspaces.range(request.start_id, request.limit)
        except KeyspaceRefused as error:
            return pb.GetAllKeyspacesResponse(header=self._error_header(str(error)))
        return pb.GetAllKeyspacesResponse(header=self._header(), keyspaces=map(_to_keyspace_meta, found))

    async def update_state(self, request: pb.UpdateKeyspaceStateRequest) -> pb.UpdateKeyspaceStateResponse:
        leadership = await self._confirm_leadership(request)
        try:
            name = self._cluster.keyspaces.get(request.id).name
        except KeyspaceRefused as error:
            return pb.UpdateKeyspaceStateResponse(header=self._error_header(str(error)))
        now_s = leadership.clock.now_ns() // 10**9
        command = drillpb.PdKeyspaceCommand(name=name, state=request.state, now_s=now_s)
        outcome = await self._await_as_leader(leadership.consensus.submit(drillpb.PdCommand(keyspace=command)))
        if outcome.refusal is not None:
            return pb.UpdateKeyspaceStateResponse(header=self._error_header(outcome.refusal.message))
        return pb.UpdateKeyspaceStateResponse(header=self._header(), keyspace=_to_keyspace_meta(outcome.answer))

    async def watch(self, stream: WatchStream) -> None:
        """Send all existing keyspaces, then stream each keyspace that changes."""
        request = await stream.recv()
        if request is None:
            return
        await self._confirm_leadership(request)
        prefix = etcd_keys.keyspaces(self._member.cluster_id)
        wanted = etcdserverpb.WatchCreateRequest(
            key=prefix,
            range_end=prefix_range_end(prefix),
            start_revision=self._cluster.etcd.store.revision + 1,
            filters=[etcdserverpb.WatchCreateRequest.NODELETE],
        )
        known = map(_to_keyspace_meta, self._cluster.keyspaces.range())
        await stream.send(pb.WatchKeyspacesResponse(header=self._header(), keyspaces=known))
        async for response in watch_keys(self._member, wanted):
            changed = [pb.KeyspaceMeta.FromString(event.kv.value) for event in response.events]
            await stream.send(pb.WatchKeyspacesResponse(header=self._header(), keyspaces=changed))

    def _error_header(self, message: str) -> pdpb.ResponseHeader:
        error = pdpb.Error(type=ERROR_TYPES.get(message, pdpb.UNKNOWN), message=message)
        return pdpb.ResponseHeader(cluster_id=self._member.cluster_id, error=error)


def _to_keyspace_meta(keyspace: drillpb.PdKeyspace) -> pb.KeyspaceMeta:
    meta = pb.KeyspaceMeta.FromString(keyspace.SerializeToString())
    meta.id = keyspace.id  # mark the field as present even if the ID is 0
    return meta
