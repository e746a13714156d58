"""HTTP routes for resource groups and controller settings, under /resource-manager/api/v1.

Groups are stored, but their limits are not enforced. The protobuf messages are imported lazily, because few clusters
use resource groups.
"""

from __future__ import annotations

import json
from collections.abc import Sequence
from typing import TYPE_CHECKING

from drillyard.emulator.host.http import HttpRequest, HttpResponse
from drillyard.emulator.pd.routes.base import HttpRefused, HttpRoute, RouteGroup
from drillyard.emulator.pd.routes.go_errors import InvalidJson, parse_json, unmarshal_error_message
from drillyard.emulator.placement import etcd_keys
from drillyard.emulator.placement.config_schema import GoConfigField, SettingRefused
from drillyard.emulator.placement.etcd.store import EtcdRange
from drillyard.emulator.placement.views import Json, go_json
from drillyard.wire import drillpb, etcdserverpb

if TYPE_CHECKING:
    from drillyard.wire import resource_manager as pb

ROOT = "/resource-manager/api/v1/config"
CONTENT_TYPE = "application/json; charset=utf-8"
SUCCESS_MESSAGE = "Success!"
NOT_FOUND = "resource group not found"
CONTROLLER_SETTINGS = {
    "degraded-mode-wait-duration": GoConfigField("ControllerConfig", "degraded-mode-wait-duration", "duration"),
    "ltb-max-wait-duration": GoConfigField("ControllerConfig", "ltb-max-wait-duration", "duration"),
    "enable-controller-trace-log": GoConfigField("ControllerConfig", "enable-controller-trace-log", "flag"),
}


class ResourceGroupRoutes(RouteGroup):
    def routes(self) -> Sequence[HttpRoute]:
        return (
            HttpRoute("GET", f"{ROOT}/groups", self._get_all),
            HttpRoute("GET", f"{ROOT}/group/{{name}}", self._get),
            HttpRoute("POST", f"{ROOT}/group", self._add),
            HttpRoute("PUT", f"{ROOT}/group", self._update_group),
            HttpRoute("DELETE", f"{ROOT}/group/{{name}}", self._delete),
            HttpRoute("GET", f"{ROOT}/controller", lambda _: _json_response(self._controller_config())),
            HttpRoute("POST", f"{ROOT}/controller", self._set_controller),
        )

    def _load_groups(self) -> dict[str, pb.ResourceGroup]:
        from drillyard.emulator.pd.services.resource_groups import decode_groups

        prefix = etcd_keys.RESOURCE_GROUPS
        return decode_groups(self._cluster.etcd.store.range(EtcdRange(prefix, prefix[:-1] + b"0")))

    def _get_all(self, request: HttpRequest) -> HttpResponse:
        from drillyard.emulator.pd.services.resource_groups import format_group

        return _json_response([format_group(group) for _, group in sorted(self._load_groups().items())])

    def _get(self, request: HttpRequest) -> HttpResponse:
        from drillyard.emulator.pd.services.resource_groups import format_group

        group = self._load_groups().get(request.params["name"])
        return _text_response(f"{NOT_FOUND}null", 404) if group is None else _json_response(format_group(group))

    # ---- updates ----

    def _parse_group(self, request: HttpRequest) -> pb.ResourceGroup:
        from google.protobuf import json_format

        from drillyard.wire import resource_manager as messages

        try:
            given = _read_json_object(request, "resource_manager.ResourceGroup")
            return json_format.ParseDict(given, messages.ResourceGroup(), ignore_unknown_fields=True)
        except json_format.ParseError as error:
            raise HttpRefused(_text_response(str(error), 400)) from error

    async def _put(self, key: bytes, value: bytes) -> HttpResponse:
        put = etcdserverpb.PutRequest(key=key, value=value).SerializeToString()
        await self._submit_command(drillpb.PdCommand(etcd=drillpb.EtcdCommand(put=put)))
        return _text_response(SUCCESS_MESSAGE)

    async def _add(self, request: HttpRequest) -> HttpResponse:
        from drillyard.emulator.pd.services.resource_groups import GroupRefused, group_key, validate_new_group

        try:
            group = validate_new_group(self._parse_group(request))
        except GroupRefused as refused:
            return _text_response(str(refused), 500)
        return await self._put(group_key(group.name), group.SerializeToString())

    async def _update_group(self, request: HttpRequest) -> HttpResponse:
        from drillyard.emulator.pd.services.resource_groups import GroupRefused, group_key, validate_group_update

        wanted = self._parse_group(request)
        try:
            group = validate_group_update(self._load_groups().get(wanted.name), wanted)
        except GroupRefused as refused:
            return _text_response(str(refused), 500)
        return await self._put(group_key(group.name), group.SerializeToString())

    async def _delete(self, request: HttpRequest) -> HttpResponse:
        from drillyard.emulator.pd.services.resource_groups import CANNOT_DELETE_RESERVED, RESERVED_GROUP, group_key

        name = request.params["name"]
        if name == RESERVED_GROUP:
            return _text_response(f"{CANNOT_DELETE_RESERVED}{SUCCESS_MESSAGE}", 404)
        deletion = etcdserverpb.DeleteRangeRequest(key=group_key(name)).SerializeToString()
        await self._submit_command(drillpb.PdCommand(etcd=drillpb.EtcdCommand(delete_range=deletion)))
        return _text_response(SUCCESS_MESSAGE)

    # ---- settings for the client-side resource controller ----

    def _controller_config(self) -> Json:
        key, usual = etcd_keys.RESOURCE_CONTROLLER
        kept = self._cluster.etcd.store.get(key)
        return json.loads(usual if kept is None else kept.value)

    async def _set_controller(self, request: HttpRequest) -> HttpResponse:
        config = self._controller_config()
        try:
            for key, value in _read_json_object(request, "map[string]interface {}").items():
                name = key.rpartition(".")[2]
                if name in config["request-unit"]:
                    config["request-unit"][name] = GoConfigField("RequestUnitConfig", name, "float64").parse(value)
                elif name in CONTROLLER_SETTINGS:
                    config[name] = CONTROLLER_SETTINGS[name].parse(value)
                else:
                    return _text_response(f"config item {key} not found", 400)
        except SettingRefused as refused:
            return _text_response(str(refused), 400)
        return await self._put(etcd_keys.RESOURCE_CONTROLLER[0], json.dumps(config, separators=(",", ":")).encode())


def _read_json_object(request: HttpRequest, wanted: str) -> Json:
    try:
        value = parse_json(request.body)
    except InvalidJson as error:
        raise HttpRefused(_text_response(error.mistake.message, 400)) from error
    if not isinstance(value, dict):
        raise HttpRefused(_text_response(unmarshal_error_message(value, wanted), 400))
    return value


def _json_response(value: Json) -> HttpResponse:
    return HttpResponse(200, go_json(value, indent=4).rstrip(b"\n"), CONTENT_TYPE)


def _text_response(text: str, status: int = 200) -> HttpResponse:
    return HttpResponse(status, text.encode(), "text/plain; charset=utf-8")
