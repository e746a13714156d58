"""The ResourceManager gRPC service.

Clients fetch the resource groups and then request tokens. The emulator stores the groups but enforces no limits, so
every token request is granted in full.
"""

from __future__ import annotations

from collections.abc import Callable

from drillyard.emulator.pd.member import PdMember
from drillyard.emulator.pd.services.base import NOT_LEADER
from drillyard.emulator.pd.services.resource_groups import (
    RESERVED,
    RESERVED_STAYS,
    GroupRefused,
    check_new,
    groups_of,
    key_of,
    patched,
)
from drillyard.emulator.pd.services.shared import Keys, after
from drillyard.emulator.placement import etcd_keys
from drillyard.emulator.placement.etcd.store import EtcdRange
from drillyard.wire import drillpb, etcdserverpb
from drillyard.wire import resource_manager as pb
from drillyard.wire.resource_manager_services import RESOURCEMANAGER
from drillyard.wire.rpc import Handlers, RpcError, ServerStream, Status

DONE = "Success!"
TokenStream = ServerStream[pb.TokenBucketsRequest, pb.TokenBucketsResponse]


class ResourceService:
    def __init__(self, member: PdMember, keys: Keys) -> None:
        self._member = member
        self._keys = keys

    def handlers(self) -> Handlers:
        return {
            RESOURCEMANAGER.ListResourceGroups: self.list,
            RESOURCEMANAGER.GetResourceGroup: self.get,
            RESOURCEMANAGER.AcquireTokenBuckets: self.acquire,
            RESOURCEMANAGER.AddResourceGroup: self.add,
            RESOURCEMANAGER.ModifyResourceGroup: self.modify,
            RESOURCEMANAGER.DeleteResourceGroup: self.delete,
        }

    def _groups(self) -> dict[str, pb.ResourceGroup]:
        if self._member.leadership is None:
            raise RpcError(Status.UNAVAILABLE, NOT_LEADER)
        prefix = etcd_keys.RESOURCE_GROUPS
        return groups_of(self._keys.store.range(EtcdRange(prefix, after(prefix))))

    async def list(self, request: pb.ListResourceGroupsRequest) -> pb.ListResourceGroupsResponse:
        return pb.ListResourceGroupsResponse(groups=self._groups().values())

    async def get(self, request: pb.GetResourceGroupRequest) -> pb.GetResourceGroupResponse:
        group = self._groups().get(request.resource_group_name)
        if group is None:
            raise RpcError(Status.UNKNOWN, "resource group not found")
        return pb.GetResourceGroupResponse(group=group)

    async def acquire(self, stream: TokenStream) -> None:
        async for request in stream:
            groups = self._groups()
            granted = [
                pb.TokenBucketResponse(
                    resource_group_name=each.resource_group_name,
                    granted_r_u_tokens=[_grant(item) for item in each.ru_items.request_r_u],
                )
                for each in request.requests
                if each.resource_group_name in groups and not each.is_background
            ]
            await stream.send(pb.TokenBucketsResponse(responses=granted))

    async def add(self, request: pb.PutResourceGroupRequest) -> pb.PutResourceGroupResponse:
        self._groups()  # raises an error unless this member is the leader
        return await self._put(lambda: check_new(request.group))

    async def modify(self, request: pb.PutResourceGroupRequest) -> pb.PutResourceGroupResponse:
        known = self._groups().get(request.group.name)
        return await self._put(lambda: patched(known, request.group))

    async def _put(self, made: Callable[[], pb.ResourceGroup]) -> pb.PutResourceGroupResponse:
        try:
            group = made()
        except GroupRefused as refused:
            raise RpcError(Status.UNKNOWN, str(refused)) from refused
        put = etcdserverpb.PutRequest(key=key_of(group.name), value=group.SerializeToString())
        await self._keys.submit(drillpb.EtcdCommand(put=put.SerializeToString()))
        return pb.PutResourceGroupResponse(body=DONE)

    async def delete(self, request: pb.DeleteResourceGroupRequest) -> pb.DeleteResourceGroupResponse:
        self._groups()
        if request.resource_group_name == RESERVED:
            raise RpcError(Status.UNKNOWN, RESERVED_STAYS)
        deletion = etcdserverpb.DeleteRangeRequest(key=key_of(request.resource_group_name))
        await self._keys.submit(drillpb.EtcdCommand(delete_range=deletion.SerializeToString()))
        return pb.DeleteResourceGroupResponse(body=DONE)


def _grant(item: pb.RequestUnitItem) -> pb.GrantedRUTokenBucket:
    bucket = pb.TokenBucket(settings=pb.TokenLimitSettings(burst_limit=-1), tokens=item.value)
    return pb.GrantedRUTokenBucket(type=item.type, granted_tokens=bucket)
