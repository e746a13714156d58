"""HTTP routes for resource groups and controller settings, under /resource-manager/api/v1.

Groups are stored, but their limits are not enforced. The protobuf messages are imported lazily, because few clusters
use resource groups.
"""

from __future__ import annotations

import json
from collections.abc import Sequence
from typing import TYPE_CHECKING

from drillyard.emulator.host.http import HttpRequest, HttpResponse
from drillyard.emulator.pd.routes.answers import HttpRefused, HttpRoute, Routes
from drillyard.emulator.pd.routes.go import NoJson, json_of, wrong_kind
from drillyard.emulator.placement import etcd_keys
from drillyard.emulator.placement.etcd.store import EtcdRange
from drillyard.emulator.placement.sections import SettingLocation, SettingRefused
from drillyard.emulator.placement.views import Json, go_json
from drillyard.wire import drillpb, etcdserverpb

if TYPE_CHECKING:
    from drillyard.wire import resource_manager as pb

ROOT = "/resource-manager/api/v1/config"
TYPE = "application/json; charset=utf-8"
DONE = "Success!"
NOT_FOUND = "resource group not found"
CONTROLLER = {
    "degraded-mode-wait-duration": SettingLocation("ControllerConfig", "degraded-mode-wait-duration", "duration"),
    "ltb-max-wait-duration": SettingLocation("ControllerConfig", "ltb-max-wait-duration", "duration"),
    "enable-controller-trace-log": SettingLocation("ControllerConfig", "enable-controller-trace-log", "flag"),
}


class ResourceGroupRoutes(Routes):
    def routes(self) -> Sequence[HttpRoute]:
        return (
            HttpRoute("GET", f"{ROOT}/groups", self._get_all),
            HttpRoute("GET", f"{ROOT}/group/{{name}}", self._get),
            HttpRoute("POST", f"{ROOT}/group", self._add),
            HttpRoute("PUT", f"{ROOT}/group", self._change),
            HttpRoute("DELETE", f"{ROOT}/group/{{name}}", self._delete),
            HttpRoute("GET", f"{ROOT}/controller", lambda _: _answer(self._controller())),
            HttpRoute("POST", f"{ROOT}/controller", self._set_controller),
        )

    def _groups(self) -> dict[str, pb.ResourceGroup]:
        from drillyard.emulator.pd.services.resource_groups import groups_of

        prefix = etcd_keys.RESOURCE_GROUPS
        return groups_of(self._cluster.etcd.store.range(EtcdRange(prefix, prefix[:-1] + b"0")))

    def _get_all(self, request: HttpRequest) -> HttpResponse:
        from drillyard.emulator.pd.services.resource_groups import view

        return _answer([view(group) for _, group in sorted(self._groups().items())])

    def _get(self, request: HttpRequest) -> HttpResponse:
        from drillyard.emulator.pd.services.resource_groups import view

        group = self._groups().get(request.params["name"])
        return _text(f"{NOT_FOUND}null", 404) if group is None else _answer(view(group))

    # ---- updates ----

    def _read(self, request: HttpRequest) -> pb.ResourceGroup:
        from google.protobuf import json_format

        from drillyard.wire import resource_manager as messages

        try:
            given = _object(request, "resource_manager.ResourceGroup")
            return json_format.ParseDict(given, messages.ResourceGroup(), ignore_unknown_fields=True)
        except json_format.ParseError as error:
            raise HttpRefused(_text(str(error), 400)) from error

    async def _put(self, key: bytes, value: bytes) -> HttpResponse:
        put = etcdserverpb.PutRequest(key=key, value=value).SerializeToString()
        await self._settle(drillpb.PdCommand(etcd=drillpb.EtcdCommand(put=put)))
        return _text(DONE)

    async def _add(self, request: HttpRequest) -> HttpResponse:
        from drillyard.emulator.pd.services.resource_groups import GroupRefused, check_new, key_of

        try:
            group = check_new(self._read(request))
        except GroupRefused as refused:
            return _text(str(refused), 500)
        return await self._put(key_of(group.name), group.SerializeToString())

    async def _change(self, request: HttpRequest) -> HttpResponse:
        from drillyard.emulator.pd.services.resource_groups import GroupRefused, key_of, patched

        wanted = self._read(request)
        try:
            group = patched(self._groups().get(wanted.name), wanted)
        except GroupRefused as refused:
            return _text(str(refused), 500)
        return await self._put(key_of(group.name), group.SerializeToString())

    async def _delete(self, request: HttpRequest) -> HttpResponse:
        from drillyard.emulator.pd.services.resource_groups import RESERVED, RESERVED_STAYS, key_of

        name = request.params["name"]
        if name == RESERVED:
            return _text(f"{RESERVED_STAYS}{DONE}", 404)
        deletion = etcdserverpb.DeleteRangeRequest(key=key_of(name)).SerializeToString()
        await self._settle(drillpb.PdCommand(etcd=drillpb.EtcdCommand(delete_range=deletion)))
        return _text(DONE)

    # ---- settings for the client-side resource controller ----

    def _controller(self) -> Json:
        key, usual = etcd_keys.RESOURCE_CONTROLLER
        kept = self._cluster.etcd.store.get(key)
        return json.loads(usual if kept is None else kept.value)

    async def _set_controller(self, request: HttpRequest) -> HttpResponse:
        config = self._controller()
        try:
            for key, value in _object(request, "map[string]interface {}").items():
                name = key.rpartition(".")[2]
                if name in config["request-unit"]:
                    config["request-unit"][name] = SettingLocation("RequestUnitConfig", name, "float64").read(value)
                elif name in CONTROLLER:
                    config[name] = CONTROLLER[name].read(value)
                else:
                    return _text(f"config item {key} not found", 400)
        except SettingRefused as refused:
            return _text(str(refused), 400)
        return await self._put(etcd_keys.RESOURCE_CONTROLLER[0], json.dumps(config, separators=(",", ":")).encode())


def _object(request: HttpRequest, wanted: str) -> Json:
    try:
        value = json_of(request.body)
    except NoJson as error:
        raise HttpRefused(_text(error.mistake.message, 400)) from error
    if not isinstance(value, dict):
        raise HttpRefused(_text(wrong_kind(value, wanted), 400))
    return value


def _answer(value: Json) -> HttpResponse:
    return HttpResponse(200, go_json(value, indent=4).rstrip(b"\n"), TYPE)


def _text(text: str, status: int = 200) -> HttpResponse:
    return HttpResponse(status, text.encode(), "text/plain; charset=utf-8")
