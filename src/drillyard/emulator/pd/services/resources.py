"""The ResourceManager gRPC service.

Clients fetch the resource groups and then request tokens. The emulator stores the groups but enforces no limits, so
every token request is granted in full.
"""

from __future__ import annotations

from collections.abc import Callable

from drillyard.emulator.pd.member import PdMember
from drillyard.emulator.pd.services.base import NOT_LEADER
from drillyard.emulator.pd.services.etcd_access import EtcdAccess, prefix_range_end
from drillyard.emulator.pd.services.resource_groups import (
    CANNOT_DELETE_RESERVED,
    RESERVED_GROUP,
    GroupRefused,
    decode_groups,
    group_key,
    validate_group_update,
    validate_new_group,
)
from drillyard.emulator.placement import etcd_keys
from drillyard.emulator.placement.etcd.store import EtcdRange
from drillyard.wire import drillpb, etcdserverpb
from drillyard.wire import resource_manager as pb
from drillyard.wire.resource_manager_services import RESOURCEMANAGER
from drillyard.wire.rpc import Handlers, RpcError, ServerStream, Status

SUCCESS_MESSAGE = "Success!"
TokenStream = ServerStream[pb.TokenBucketsRequest, pb.TokenBucketsResponse]


class ResourceService:
    def __init__(self, member: PdMember, keys: EtcdAccess) -> None:
        self._member = member
        self._keys = keys

    def handlers(self) -> Handlers:
        return {
            RESOURCEMANAGER.ListResourceGroups: self.list,
            RESOURCEMANAGER.GetResourceGroup: self.get,
            RESOURCEMANAGER.AcquireTokenBuckets: self.acquire_tokens,
            RESOURCEMANAGER.AddResourceGroup: self.add,
            RESOURCEMANAGER.ModifyResourceGroup: self.modify,
            RESOURCEMANAGER.DeleteResourceGroup: self.delete,
        }

    def _load_groups(self) -> dict[str, pb.ResourceGroup]:
        if self._member.leadership is None:
            raise RpcError(Status.UNAVAILABLE, NOT_LEADER)
        prefix = etcd_keys.RESOURCE_GROUPS
        return decode_groups(self._keys.store.range(EtcdRange(prefix, prefix_range_end(prefix))))

    async def list(self, request: pb.ListResourceGroupsRequest) -> pb.ListResourceGroupsResponse:
        return pb.ListResourceGroupsResponse(groups=self._load_groups().values())

    async def get(self, request: pb.GetResourceGroupRequest) -> pb.GetResourceGroupResponse:
        group = self._load_groups().get(request.resource_group_name)
        if group is None:
            raise RpcError(Status.UNKNOWN, "resource group not found")
        return pb.GetResourceGroupResponse(group=group)

    async def acquire_tokens(self, stream: TokenStream) -> None:
        async for request in stream:
            groups = self._load_groups()
            granted = [
                pb.TokenBucketResponse(
                    resource_group_name=each.resource_group_name,
                    granted_r_u_tokens=[_grant_tokens(item) for item in each.ru_items.request_r_u],
                )
                for each in request.requests
                if each.resource_group_name in groups and not each.is_background
            ]
            await stream.send(pb.TokenBucketsResponse(responses=granted))

    async def add(self, request: pb.PutResourceGroupRequest) -> pb.PutResourceGroupResponse:
        self._load_groups()  # raises an error unless this member is the leader
        return await self._put(lambda: validate_new_group(request.group))

    async def modify(self, request: pb.PutResourceGroupRequest) -> pb.PutResourceGroupResponse:
        known = self._load_groups().get(request.group.name)
        return await self._put(lambda: validate_group_update(known, request.group))

    async def _put(self, made: Callable[[], pb.ResourceGroup]) -> pb.PutResourceGroupResponse:
        try:
            group = made()
        except GroupRefused as refused:
            raise RpcError(Status.UNKNOWN, str(refused)) from refused
        put = etcdserverpb.PutRequest(key=group_key(group.name), value=group.SerializeToString())
        await self._keys.submit(drillpb.EtcdCommand(put=put.SerializeToString()))
        return pb.PutResourceGroupResponse(body=SUCCESS_MESSAGE)

    async def delete(self, request: pb.DeleteResourceGroupRequest) -> pb.DeleteResourceGroupResponse:
        self._load_groups()
        if request.resource_group_name == RESERVED_GROUP:
            raise RpcError(Status.UNKNOWN, CANNOT_DELETE_RESERVED)
        deletion = etcdserverpb.DeleteRangeRequest(key=group_key(request.resource_group_name))
        await self._keys.submit(drillpb.EtcdCommand(delete_range=deletion.SerializeToString()))
        return pb.DeleteResourceGroupResponse(body=SUCCESS_MESSAGE)


def _grant_tokens(item: pb.RequestUnitItem) -> pb.GrantedRUTokenBucket:
    bucket = pb.TokenBucket(settings=pb.TokenLimitSettings(burst_limit=-1), tokens=item.value)
    return pb.GrantedRUTokenBucket(type=item.type, granted_tokens=bucket)
