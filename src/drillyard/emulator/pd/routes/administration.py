"""Administrative HTTP routes: the log level, support for restore tools, and audit and rate-limit settings.

A log level change applies only to this member and lasts until the process exits.
"""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence

from drillyard.emulator.host.http import HttpRequest, HttpResponse, error_response
from drillyard.emulator.pd.leadership import PdLeadership
from drillyard.emulator.pd.routes.answers import (
    V1,
    HttpRoute,
    Routes,
    answer_json,
    answer_text,
    bad_number,
    not_a_number,
    number,
    read_object,
)
from drillyard.emulator.pd.routes.go import NoJson, json_of, wrong_kind
from drillyard.emulator.placement import config, etcd_keys
from drillyard.emulator.placement.etcd.errors import NO_SPACE
from drillyard.emulator.placement.sections import SettingLocation, SettingRefused, read_duration
from drillyard.emulator.placement.settings import LEGAL_LEVELS
from drillyard.emulator.placement.timestamps import LOGICAL_BITS, LOGICAL_END, Stamp
from drillyard.emulator.placement.views import Json
from drillyard.wire import drillpb, etcdserverpb

NO_METRICS = "metric storage doesn't set"
NO_PLUGINS = "{} plugin is disabled, please `PLUGIN=1 $(MAKE) pd-server` first"
MOST_MS = 1 << 62
SWITCH = SettingLocation("", "", "flag")
MIDDLEWARE: Json = {  # default settings; the emulator does not enforce rate limits
    "audit": {"enable-audit": "true"},
    "rate-limit": {"enable-rate-limit": "true", "limiter-config": {}},
    "grpc-rate-limit": {"enable-grpc-rate-limit": "true", "grpc-limiter-config": {}},
}


def is_audited(settings: Mapping[str, str]) -> bool:
    """True if audit logging is enabled."""
    return json.loads(settings.get("audit.enable-audit", '"true"')) in ("true", True)


class AdminRoutes(Routes):
    def routes(self) -> Sequence[HttpRoute]:
        mark = f"{V1}/admin/cluster/markers/snapshot-recovering"
        return (
            HttpRoute("POST", f"{V1}/admin/log", self._set_log_level),
            HttpRoute("GET", mark, lambda _: answer_json({"marked": self._is_recovering})),
            HttpRoute("POST", mark, lambda _: self._mark(drillpb.EtcdCommand(put=self._put_mark()))),
            HttpRoute("DELETE", mark, lambda _: self._mark(drillpb.EtcdCommand(delete_range=self._delete_mark()))),
            HttpRoute("POST", f"{V1}/admin/base-alloc-id", self._raise_ids),
            HttpRoute("POST", f"{V1}/admin/reset-ts", self._reset_timestamp),
            HttpRoute("POST", f"{V1}/admin/persist-file/{{name}}", _refuse_file),
            HttpRoute("DELETE", f"{V1}/admin/cache/region/{{id}}", cluster_handler=self._forget_region),
            HttpRoute("DELETE", f"{V1}/admin/cache/regions", cluster_handler=_forget_regions),
            HttpRoute("DELETE", f"{V1}/admin/storage/region/{{id}}", cluster_handler=self._delete_region),
            HttpRoute("POST", f"{V1}/plugin", lambda _: _no_plugin("load")),
            HttpRoute("DELETE", f"{V1}/plugin", lambda _: _no_plugin("unload")),
            HttpRoute(
                "POST", f"{V1}/tso/allocator/transfer/{{name}}", lambda _: answer_json("dcLocation is undefined", 400)
            ),
            HttpRoute("GET", f"{V1}/service-middleware/config", lambda _: answer_json(self._middleware())),
            HttpRoute("POST", f"{V1}/service-middleware/config", self._set_middleware),
            *(
                HttpRoute(method, f"{V1}/metric/{query}", lambda _: error_response(NO_METRICS, 500))
                for method in ("GET", "POST")
                for query in ("query", "query_range")
            ),
        )

    def _set_log_level(self, request: HttpRequest) -> HttpResponse:
        try:
            level = json_of(request.body)
        except NoJson as error:
            return answer_json(error.mistake.message, 400)
        if not isinstance(level, str):
            return answer_json(wrong_kind(level, "string"), 400)
        if level.lower() not in LEGAL_LEVELS:
            return answer_json(f"log level {level} is illegal", 400)
        self._member.set_log_level(level.lower())
        return answer_json("The log level is updated.")

    # ---- routes used when restoring a backup ----

    @property
    def _is_recovering(self) -> bool:
        return self._cluster.etcd.store.get(etcd_keys.recovering_mark(self._member.cluster_id)) is not None

    def _put_mark(self) -> bytes:
        key = etcd_keys.recovering_mark(self._member.cluster_id)
        return etcdserverpb.PutRequest(key=key, value=b"on").SerializeToString()

    def _delete_mark(self) -> bytes:
        key = etcd_keys.recovering_mark(self._member.cluster_id)
        return etcdserverpb.DeleteRangeRequest(key=key).SerializeToString()

    async def _mark(self, command: drillpb.EtcdCommand) -> HttpResponse:
        await self._settle(drillpb.PdCommand(etcd=command))
        return answer_text("")

    async def _raise_ids(self, request: HttpRequest) -> HttpResponse:
        text = read_object(request).get("id")
        if not isinstance(text, str) or not text:
            return answer_text("invalid id value", 400)
        first = number(text)
        if first is None:
            return answer_text(not_a_number(text), 400)
        if not self._is_recovering:
            return answer_text("can only recover alloc id when recovering mark marked", 403)
        if (missing := first - self._cluster.ids_end + 1) > 0:
            await self._settle(drillpb.PdCommand(allot_ids=missing))
        return answer_text("")

    async def _reset_timestamp(self, request: HttpRequest) -> HttpResponse:
        wanted = read_object(request)
        text, may_be_smaller = wanted.get("tso"), wanted.get("force-use-larger", False)
        timestamp = number(text) if isinstance(text, str) else None
        if timestamp is None:
            return answer_json("invalid tso value", 400)
        if not isinstance(may_be_smaller, bool):
            return answer_json("invalid force-use-larger value", 400)
        leadership = self._member.leadership
        if leadership is None:
            return answer_json("[PD:server:ErrServerNotStarted]server not started", 500)
        gap = config.section("pd-server", self._member.settings, self._cluster)["max-gap-reset-ts"]
        most_ms = MOST_MS if may_be_smaller else read_duration(gap) // 10**6
        stamp = Stamp(timestamp >> LOGICAL_BITS, timestamp % LOGICAL_END)
        refusal = await leadership.reset_timestamp(stamp, most_ms)
        if refusal == NO_SPACE:
            return answer_json(refusal, 403)
        if refusal and not may_be_smaller:
            reset = "[PD:tso:ErrResetUserTimestamp]reset user timestamp failed"
            return answer_json(f"{reset}, {refusal}", 403)
        return answer_json("Reset ts successfully.")

    # ---- region cache eviction (a no-op, since heartbeats would refill the cache) ----

    def _forget_region(self, request: HttpRequest, leadership: PdLeadership) -> HttpResponse:
        if number(request.params["id"]) is None:
            return bad_number(request.params["id"])
        return answer_json("The region is removed from server cache.")

    def _delete_region(self, request: HttpRequest, leadership: PdLeadership) -> HttpResponse:
        region_id = number(request.params["id"])
        if region_id is None:
            return bad_number(request.params["id"])
        if self._cluster.regions.get(region_id) is None:
            return answer_json("failed to get target region from cache", 400)
        return answer_json("The region is removed from server cache and region meta storage.")

    # ---- middleware settings (rate limits are stored but not enforced) ----

    def _middleware(self) -> Json:
        kept = self._cluster.settings
        return {
            name: {item: json.loads(kept.get(f"{name}.{item}", json.dumps(value))) for item, value in items.items()}
            for name, items in MIDDLEWARE.items()
        }

    async def _set_middleware(self, request: HttpRequest) -> HttpResponse:
        try:
            wanted = json_of(request.body)
            if not isinstance(wanted, dict):
                return answer_json(wrong_kind(wanted), 400)
            changes = {_switch_of(key): SWITCH.read(value) for key, value in wanted.items()}
        except NoJson as error:
            return answer_json(error.mistake.message, 400)
        except SettingRefused as refused:
            return answer_json(str(refused), 400)
        for name, value in changes.items():
            await self._settle(drillpb.PdCommand(setting=drillpb.PdSetting(key=name, value=json.dumps(value))))
        return answer_json("The service-middleware config is updated.")


def _switch_of(key: str) -> str:
    """Resolve an `enable-*` key, with or without its section, to its full name. Raises `SettingRefused` if unknown."""
    section, dot, item = key.rpartition(".")
    if dot and section.partition(".")[0] not in MIDDLEWARE:
        raise SettingRefused(f"config prefix {section.partition('.')[0]} not found")
    for name in [section.partition(".")[0]] if dot else MIDDLEWARE:
        if item in MIDDLEWARE[name] and item.startswith("enable-"):
            return f"{name}.{item}"
    raise SettingRefused(f"config item {item} not found")


def _no_plugin(action: str) -> HttpResponse:
    return HttpResponse(501, NO_PLUGINS.format(action).encode(), "text/plain; charset=utf-8")


def _refuse_file(request: HttpRequest) -> HttpResponse:
    """Reject a persist-file request. Real PD uses this route only for replication modes that are not emulated."""
    try:
        json_of(request.body)
    except NoJson:
        return answer_text("body should be json format", 400)
    return answer_text("Invalid file name", 500)


def _forget_regions(request: HttpRequest, leadership: PdLeadership) -> HttpResponse:
    return answer_json("All regions are removed from server cache.")
