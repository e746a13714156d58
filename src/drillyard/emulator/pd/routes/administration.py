"""Administrative HTTP routes: the log level, support for restore tools, and audit and rate-limit settings.

A log level change applies only to this member and lasts until the process exits.
"""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence

from drillyard.emulator.host.http import HttpRequest, HttpResponse, error_response
from drillyard.emulator.pd.leadership import PdLeadership
from drillyard.emulator.pd.routes.base import (
    V1,
    HttpRoute,
    RouteGroup,
    invalid_uint_message,
    invalid_uint_response,
    json_response,
    parse_uint,
    read_object,
    text_response,
)
from drillyard.emulator.pd.routes.go_errors import InvalidJson, parse_json, unmarshal_error_message
from drillyard.emulator.placement import config, etcd_keys
from drillyard.emulator.placement.config_schema import GoConfigField, SettingRefused, parse_go_duration
from drillyard.emulator.placement.etcd.errors import NO_SPACE
from drillyard.emulator.placement.settings import VALID_LOG_LEVELS
from drillyard.emulator.placement.timestamps import LOGICAL_BITS, LOGICAL_END, TsoTimestamp
from drillyard.emulator.placement.views import Json
from drillyard.wire import drillpb, etcdserverpb

NO_METRICS = "metric storage doesn't set"
NO_PLUGINS = "{} plugin is disabled, please `PLUGIN=1 $(MAKE) pd-server` first"
UNLIMITED_GAP_MS = 1 << 62
BOOLEAN_SETTING = GoConfigField("", "", "flag")
MIDDLEWARE: Json = {  # default settings; the emulator does not enforce rate limits
    "audit": {"enable-audit": "true"},
    "rate-limit": {"enable-rate-limit": "true", "limiter-config": {}},
    "grpc-rate-limit": {"enable-grpc-rate-limit": "true", "grpc-limiter-config": {}},
}


def is_audit_enabled(settings: Mapping[str, str]) -> bool:
    """True if audit logging is enabled."""
    return json.loads(settings.get("audit.enable-audit", '"true"')) in ("true", True)


class AdminRoutes(RouteGroup):
    def routes(self) -> Sequence[HttpRoute]:
        mark = f"{V1}/admin/cluster/markers/snapshot-recovering"
        return (
            HttpRoute("POST", f"{V1}/admin/log", self._set_log_level),
            HttpRoute("GET", mark, lambda _: json_response({"marked": self._is_recovering})),
            HttpRoute(
                "POST",
                mark,
                lambda _: self._update_recovery_marker(drillpb.EtcdCommand(put=self._put_marker_request())),
            ),
            HttpRoute(
                "DELETE",
                mark,
                lambda _: self._update_recovery_marker(drillpb.EtcdCommand(delete_range=self._delete_marker_request())),
            ),
            HttpRoute("POST", f"{V1}/admin/base-alloc-id", self._set_base_alloc_id),
            HttpRoute("POST", f"{V1}/admin/reset-ts", self._reset_timestamp),
            HttpRoute("POST", f"{V1}/admin/persist-file/{{name}}", _reject_persist_file),
            HttpRoute("DELETE", f"{V1}/admin/cache/region/{{id}}", cluster_handler=self._evict_region),
            HttpRoute("DELETE", f"{V1}/admin/cache/regions", cluster_handler=_evict_all_regions),
            HttpRoute("DELETE", f"{V1}/admin/storage/region/{{id}}", cluster_handler=self._delete_region),
            HttpRoute("POST", f"{V1}/plugin", lambda _: _plugin_disabled_response("load")),
            HttpRoute("DELETE", f"{V1}/plugin", lambda _: _plugin_disabled_response("unload")),
            HttpRoute(
                "POST", f"{V1}/tso/allocator/transfer/{{name}}", lambda _: json_response("dcLocation is undefined", 400)
            ),
            HttpRoute("GET", f"{V1}/service-middleware/config", lambda _: json_response(self._middleware_config())),
            HttpRoute("POST", f"{V1}/service-middleware/config", self._set_middleware),
            *(
                HttpRoute(method, f"{V1}/metric/{query}", lambda _: error_response(NO_METRICS, 500))
                for method in ("GET", "POST")
                for query in ("query", "query_range")
            ),
        )

    def _set_log_level(self, request: HttpRequest) -> HttpResponse:
        try:
            level = parse_json(request.body)
        except InvalidJson as error:
            return json_response(error.mistake.message, 400)
        if not isinstance(level, str):
            return json_response(unmarshal_error_message(level, "string"), 400)
        if level.lower() not in VALID_LOG_LEVELS:
            return json_response(f"log level {level} is illegal", 400)
        self._member.set_log_level(level.lower())
        return json_response("The log level is updated.")

    # ---- routes used when restoring a backup ----

    @property
    def _is_recovering(self) -> bool:
        return self._cluster.etcd.store.get(etcd_keys.recovering_mark(self._member.cluster_id)) is not None

    def _put_marker_request(self) -> bytes:
        key = etcd_keys.recovering_mark(self._member.cluster_id)
        return etcdserverpb.PutRequest(key=key, value=b"on").SerializeToString()

    def _delete_marker_request(self) -> bytes:
        key = etcd_keys.recovering_mark(self._member.cluster_id)
        return etcdserverpb.DeleteRangeRequest(key=key).SerializeToString()

    async def _update_recovery_marker(self, command: drillpb.EtcdCommand) -> HttpResponse:
        await self._submit_command(drillpb.PdCommand(etcd=command))
        return text_response("")

    async def _set_base_alloc_id(self, request: HttpRequest) -> HttpResponse:
        text = read_object(request).get("id")
        if not isinstance(text, str) or not text:
            return text_response("invalid id value", 400)
        first = parse_uint(text)
        if first is None:
            return text_response(invalid_uint_message(text), 400)
        if not self._is_recovering:
            return text_response("can only recover alloc id when recovering mark marked", 403)
        if (missing := first - self._cluster.ids_end + 1) > 0:
            await self._submit_command(drillpb.PdCommand(allot_ids=missing))
        return text_response("")

    async def _reset_timestamp(self, request: HttpRequest) -> HttpResponse:
        wanted = read_object(request)
        text, may_be_smaller = wanted.get("tso"), wanted.get("force-use-larger", False)
        timestamp = parse_uint(text) if isinstance(text, str) else None
        if timestamp is None:
            return json_response("invalid tso value", 400)
        if not isinstance(may_be_smaller, bool):
            return json_response("invalid force-use-larger value", 400)
        leadership = self._member.leadership
        if leadership is None:
            return json_response("[PD:server:ErrServerNotStarted]server not started", 500)
        gap = config.render_section("pd-server", self._member.settings, self._cluster)["max-gap-reset-ts"]
        most_ms = UNLIMITED_GAP_MS if may_be_smaller else parse_go_duration(gap) // 10**6
        stamp = TsoTimestamp(timestamp >> LOGICAL_BITS, timestamp % LOGICAL_END)
        refusal = await leadership.reset_timestamp(stamp, most_ms)
        if refusal == NO_SPACE:
            return json_response(refusal, 403)
        if refusal and not may_be_smaller:
            reset = "[PD:tso:ErrResetUserTimestamp]reset user timestamp failed"
            return json_response(f"{reset}, {refusal}", 403)
        return json_response("Reset ts successfully.")

    # ---- region cache eviction (a no-op, since heartbeats would refill the cache) ----

    def _evict_region(self, request: HttpRequest, leadership: PdLeadership) -> HttpResponse:
        if parse_uint(request.params["id"]) is None:
            return invalid_uint_response(request.params["id"])
        return json_response("The region is removed from server cache.")

    def _delete_region(self, request: HttpRequest, leadership: PdLeadership) -> HttpResponse:
        region_id = parse_uint(request.params["id"])
        if region_id is None:
            return invalid_uint_response(request.params["id"])
        if self._cluster.regions.get(region_id) is None:
            return json_response("failed to get target region from cache", 400)
        return json_response("The region is removed from server cache and region meta storage.")

    # ---- middleware settings (rate limits are stored but not enforced) ----

    def _middleware_config(self) -> Json:
        kept = self._cluster.settings
        return {
            name: {item: json.loads(kept.get(f"{name}.{item}", json.dumps(value))) for item, value in items.items()}
            for name, items in MIDDLEWARE.items()
        }

    async def _set_middleware(self, request: HttpRequest) -> HttpResponse:
        try:
            wanted = parse_json(request.body)
            if not isinstance(wanted, dict):
                return json_response(unmarshal_error_message(wanted), 400)
            changes = {_resolve_middleware_key(key): BOOLEAN_SETTING.parse(value) for key, value in wanted.items()}
        except InvalidJson as error:
            return json_response(error.mistake.message, 400)
        except SettingRefused as refused:
            return json_response(str(refused), 400)
        for name, value in changes.items():
            await self._submit_command(drillpb.PdCommand(setting=drillpb.PdSetting(key=name, value=json.dumps(value))))
        return json_response("The service-middleware config is updated.")


def _resolve_middleware_key(key: str) -> str:
    """Resolve an `enable-*` key, with or without its section, to its full name. Raises `SettingRefused` if unknown."""
    section, dot, item = key.rpartition(".")
    if dot and section.partition(".")[0] not in MIDDLEWARE:
        raise SettingRefused(f"config prefix {section.partition('.')[0]} not found")
    for name in [section.partition(".")[0]] if dot else MIDDLEWARE:
        if item in MIDDLEWARE[name] and item.startswith("enable-"):
            return f"{name}.{item}"
    raise SettingRefused(f"config item {item} not found")


def _plugin_disabled_response(action: str) -> HttpResponse:
    return HttpResponse(501, NO_PLUGINS.format(action).encode(), "text/plain; charset=utf-8")


def _reject_persist_file(request: HttpRequest) -> HttpResponse:
    """Reject a persist-file request. Real PD uses this route only for replication modes that are not emulated."""
    try:
        parse_json(request.body)
    except InvalidJson:
        return text_response("body should be json format", 400)
    return text_response("Invalid file name", 500)


def _evict_all_regions(request: HttpRequest, leadership: PdLeadership) -> HttpResponse:
    return json_response("All regions are removed from server cache.")
