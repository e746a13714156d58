"""PD's global config API, which lets other programs share settings as etcd keys under a path prefix."""

from __future__ import annotations

import posixpath

from drillyard.emulator.pd.member import PdMember
from drillyard.emulator.pd.services.base import PdServiceBase
from drillyard.emulator.pd.services.etcd_access import EtcdAccess, call_etcd, prefix_range_end, wrap_etcd_error
from drillyard.emulator.pd.services.etcd_watch import watch_keys
from drillyard.emulator.placement.etcd.errors import EtcdErrorCode
from drillyard.emulator.placement.etcd.requests import check_txn
from drillyard.emulator.placement.etcd.store import EtcdRange
from drillyard.wire import drillpb, etcdserverpb, mvccpb, pdpb
from drillyard.wire import pdpb_late as pb
from drillyard.wire.pdpb_late_services import LATEPD
from drillyard.wire.rpc import Handlers, RpcError, ServerStream

DEFAULT_PATH = "/global/config/"
WatchStream = ServerStream[pb.WatchGlobalConfigRequest, pb.WatchGlobalConfigResponse]


class GlobalConfigService(PdServiceBase):
    """Handlers for the global config methods. Any member can serve them."""

    def __init__(self, member: PdMember, keys: EtcdAccess) -> None:
        super().__init__(member)
        self._keys = keys

    def handlers(self) -> Handlers:
        return {
            LATEPD.StoreGlobalConfig: self.store,
            LATEPD.LoadGlobalConfig: self.load,
            LATEPD.WatchGlobalConfig: self.watch,
        }

    async def store(self, request: pb.StoreGlobalConfigRequest) -> pb.StoreGlobalConfigResponse:
        """Apply the requested changes atomically."""
        txn = etcdserverpb.TxnRequest()
        for item in request.changes:
            key = _config_key(request.config_path, item.name)
            if item.kind == pb.DELETE:
                txn.success.add().request_delete_range.key = key
            else:
                put = txn.success.add().request_put
                put.key, put.value = key, item.value.encode() or item.payload
        try:
            call_etcd(check_txn, txn)
            await self._keys.submit(drillpb.EtcdCommand(txn=txn.SerializeToString()))
        except RpcError as error:
            raise wrap_etcd_error(error.message) from error
        return pb.StoreGlobalConfigResponse()

    async def load(self, request: pb.LoadGlobalConfigRequest) -> pb.LoadGlobalConfigResponse:
        """Return the named items, or all items under the path if no names are given."""
        store = await self._keys.catch_up()
        if not request.names:
            prefix = (request.config_path or DEFAULT_PATH).encode()
            found = store.range(EtcdRange(prefix, prefix_range_end(prefix)))
            items = [pb.GlobalConfigItem(name=each.key.decode(), payload=each.value) for each in found]
            return pb.LoadGlobalConfigResponse(items=items, revision=store.revision)
        items = []
        for name in request.names:
            kept = store.get(_config_key(request.config_path, name))
            if kept is None:
                error = pdpb.Error(type=pdpb.GLOBAL_CONFIG_NOT_FOUND, message=f"key {name} not found")
                items.append(pb.GlobalConfigItem(name=name, error=error))
            else:
                items.append(pb.GlobalConfigItem(name=name, payload=kept.value))
        return pb.LoadGlobalConfigResponse(items=items)

    async def watch(self, stream: WatchStream) -> None:
        request = await stream.recv()
        if request is None:
            return
        prefix = (request.config_path or DEFAULT_PATH).encode()
        wanted = etcdserverpb.WatchCreateRequest(
            key=prefix, range_end=prefix_range_end(prefix), start_revision=request.revision, prev_kv=True
        )
        stream.send_headers()
        async for response in watch_keys(self._member, wanted):
            if response.canceled:
                message = (
                    f"required watch revision: {request.revision} is smaller than current compact/min revision "
                    f"{response.compact_revision}."
                )
                header = pdpb.ResponseHeader(
                    cluster_id=self._member.cluster_id, error=pdpb.Error(type=pdpb.DATA_COMPACTED, message=message)
                )
                await stream.send(pb.WatchGlobalConfigResponse(header=header))
                raise wrap_etcd_error(EtcdErrorCode.COMPACTED.value[1])
            changes = [_event_to_item(event) for event in response.events]
            await stream.send(pb.WatchGlobalConfigResponse(changes=changes, revision=response.header.revision))


def _config_key(path: str, name: str) -> bytes:
    return posixpath.normpath(f"{path or DEFAULT_PATH}/{name}").encode()


def _event_to_item(event: mvccpb.Event) -> pb.GlobalConfigItem:
    """Convert a watch event to a config item. For a deletion, the payload is the previous value."""
    is_deleted = event.type == mvccpb.Event.DELETE
    payload = event.prev_kv.value if is_deleted else event.kv.value
    return pb.GlobalConfigItem(name=event.kv.key.decode(), payload=payload, kind=pb.DELETE if is_deleted else pb.PUT)
