"""HTTP routes for PD's configuration and the cluster status.

Changed settings are replicated even if the emulator ignores them, so that GET /config reports them. The exception is
the log level, which is local to each member. Error messages and status codes match real PD's, which vary from route
to route.
"""

from __future__ import annotations

import json
import platform
from collections.abc import Mapping, Sequence
from pathlib import Path

from drillyard.emulator.host import standard_host
from drillyard.emulator.host.http import HttpRequest, HttpResponse
from drillyard.emulator.pd.routes.base import (
    NOT_BOOTSTRAPPED,
    V1,
    HttpRefused,
    HttpRoute,
    RouteGroup,
    bad_input_response,
    internal_error,
    invalid_int_response,
    json_response,
    parse_int,
    read_object,
    read_string_map,
)
from drillyard.emulator.pd.routes.go_errors import (
    InvalidJson,
    parse_json,
    unmarshal_error_details,
    unmarshal_error_message,
)
from drillyard.emulator.placement import config, views
from drillyard.emulator.placement.cluster import ClusterState
from drillyard.emulator.placement.config_schema import CONFIG_FIELDS, SettingRefused, find_section_error, supports_ttl
from drillyard.emulator.placement.rules import (
    PLACEMENT_RULES_KEY,
    PlacementRuleSet,
    default_rule,
    find_replication_change_error,
    sync_default_rule,
)
from drillyard.emulator.placement.settings import (
    SETTING_PARSERS,
    VALID_LOG_LEVELS,
    PlacementSettings,
    override_settings,
)
from drillyard.emulator.placement.stores import parse_version
from drillyard.emulator.placement.views import Json
from drillyard.wire import drillpb, metapb

SECTIONS = ("schedule", "replication", "pd-server", "replication-mode", "keyspace", "micro-service")
STANDALONE_SETTINGS = ("cluster-version", "log.level")  # settings that are handled outside `SECTIONS`
UPDATED = "The config is updated."
TTL_CONFLICT_PREFIX = "need to clean up TTL first for"
MAJORITY_MODE_STATUS: Json = {
    "mode": "majority",
    "dr-auto-sync": {"label_key": "", "state": "", "acid_consistent": False},
}


class ConfigRoutes(RouteGroup):
    def routes(self) -> Sequence[HttpRoute]:
        return (
            HttpRoute("GET", f"{V1}/cluster", self._get_cluster),
            *(HttpRoute(method, f"{V1}/cluster/status", self._get_cluster_status) for method in ("GET", "POST")),
            HttpRoute("GET", f"{V1}/config", self._get_config),
            HttpRoute("GET", f"{V1}/config/default", self._get_default),
            HttpRoute("GET", f"{V1}/config/schedule", lambda request: self._get_section("schedule")),
            HttpRoute("GET", f"{V1}/config/replicate", lambda request: self._get_section("replication")),
            HttpRoute("GET", f"{V1}/config/pd-server", lambda request: self._get_section("pd-server")),
            HttpRoute("GET", f"{V1}/config/label-property", self._get_label_property),
            HttpRoute("GET", f"{V1}/config/cluster-version", self._get_cluster_version),
            HttpRoute("GET", f"{V1}/config/replication-mode", lambda request: self._get_section("replication-mode")),
            *(
                HttpRoute(
                    method,
                    f"{V1}/replication_mode/status",
                    cluster_handler=lambda *_: json_response(MAJORITY_MODE_STATUS),
                )
                for method in ("GET", "POST")
            ),
            HttpRoute("POST", f"{V1}/config", self._set_config),
            HttpRoute("POST", f"{V1}/config/schedule", lambda request: self._set_section(request, "schedule")),
            HttpRoute("POST", f"{V1}/config/replicate", lambda request: self._set_section(request, "replication")),
            HttpRoute("POST", f"{V1}/config/cluster-version", self._set_cluster_version),
            HttpRoute("POST", f"{V1}/config/replication-mode", self._set_replication_mode),
            HttpRoute("POST", f"{V1}/config/label-property", self._set_label_property),
        )

    def _get_default(self, request: HttpRequest) -> HttpResponse:
        """Return the default configuration, without the values that PD fills in at startup."""
        host, directory = (
            (standard_host.NAME, Path("/")) if standard_host.is_active() else (platform.node(), Path.cwd())
        )
        name = f"pd-{host}"
        client, peer = "http://127.0.0.1:2379", "http://127.0.0.1:2380"
        data_dir = str(directory / f"default.{name}")
        options = config.PdOptions(name, data_dir, client, client, peer, peer, f"{name}={peer}", log_level="")
        document = config.render_config(config.CurrentSettings(options, dict), ClusterState())
        document["schedule"] |= {"max-merge-region-keys": 0, "schedulers-payload": None}
        document["label-property"] = None
        return json_response(document)

    def _get_section(self, section: str) -> HttpResponse:
        return json_response(config.render_section(section, self._member.settings, self._cluster))

    def _get_label_property(self, request: HttpRequest) -> HttpResponse:
        return json_response(config.label_properties(self._cluster))

    def _get_cluster_version(self, request: HttpRequest) -> HttpResponse:
        return json_response(self._cluster.cluster_version)

    def _get_cluster(self, request: HttpRequest) -> HttpResponse:
        return json_response(
            {"id": self._member.cluster_id, "max_peer_count": self._member.settings.persistent_settings().max_replicas}
        )

    def _get_cluster_status(self, request: HttpRequest) -> HttpResponse:
        cluster = self._cluster
        status: Json = {"raft_bootstrap_time": views.ZERO_TIME, "is_initialized": False, "replication_status": ""}
        if cluster.bootstrapped:
            status["raft_bootstrap_time"] = views.format_rfc3339(cluster.bootstrapped_at_ns)
            status["is_initialized"] = self._is_initialized(cluster)
        return json_response(status)

    def _is_initialized(self, cluster: ClusterState) -> bool:
        """True if the first region has been split, or if it has all its voters and no pending peers."""
        region = cluster.regions.find(b"")
        if len(cluster.regions) > 1 or region is None:
            return region is not None
        report = (
            self._member.leadership.heartbeat_cache.regions.get(region.id)
            if self._member.leadership is not None
            else None
        )
        voters = sum(1 for peer in region.peers if peer.role == metapb.Voter)
        return (
            voters >= self._member.settings.max_replicas() and report is not None and not report.request.pending_peers
        )

    def _get_config(self, request: HttpRequest) -> HttpResponse:
        return json_response(config.render_config(self._member.settings, self._cluster))

    # ---- updates ----

    async def _set_config(self, request: HttpRequest) -> HttpResponse:
        """Update settings from any section. All values are validated first, so an invalid request changes nothing."""
        wanted = _read_settings_body(request)
        if request.query_param("ttlSecond"):
            return await self._set_ttl_config(wanted, request.query_param("ttlSecond"))
        try:
            named = {self._resolve_setting_name(key): value for key, value in wanted.items()}
            changes = self._changed_settings(
                {name: value for name, value in named.items() if name not in STANDALONE_SETTINGS}
            )
        except SettingRefused as refused:
            return json_response(str(refused), 400)
        mistake = _validate_version(named.get("cluster-version", "0.0.0")) or _validate_log_level(
            named.get("log.level", "info")
        )
        if mistake := mistake or self._validate_changes(changes):
            return json_response(mistake, 400)
        for name in STANDALONE_SETTINGS:
            if name in named:
                await self._set_standalone_setting(name, named[name])
        await self._commit_changes(changes)
        return json_response(UPDATED)

    async def _set_ttl_config(self, wanted: Mapping[str, Json], seconds: str) -> HttpResponse:
        """Set configuration values that expire after a TTL.

        Import and restore tools use this to suspend balancing, and keep renewing the values until they finish.
        """
        span = parse_int(seconds)
        if span is None:
            return invalid_int_response(seconds)
        unknown = next((key for key in wanted if not supports_ttl(key)), None)
        if unknown is not None:
            return json_response(f"unsupported ttl config {unknown}", 400)
        await self._save_ttl_settings(wanted, span)
        return json_response(UPDATED)

    async def _set_section(self, request: HttpRequest, section: str) -> HttpResponse:
        """Update settings in one section. Unknown keys are ignored, as in real PD."""
        wanted = (
            _read_settings_body(request) if section == "schedule" else read_object(request, "config.ReplicationConfig")
        )
        named = {f"{section}.{key}": value for key, value in wanted.items()}
        for name in named:
            if self._member.settings.is_temporary(name):
                return json_response(f"{TTL_CONFLICT_PREFIX} {name}", 400)
        changes: dict[str, Json] = {}
        for key, value in wanted.items():
            item = CONFIG_FIELDS.get(f"{section}.{key}")
            if item is None or value is None:
                continue
            try:
                changes[f"{section}.{key}"] = item.parse(value)
            except SettingRefused as refused:
                if not refused.kind:
                    return internal_error(str(refused))
                return bad_input_response(
                    str(refused), unmarshal_error_details(request.body, key, value, refused.kind, item.structure)
                )
        if mistake := self._validate_changes(changes):
            return json_response(mistake, 500)
        await self._commit_changes(changes)
        return json_response(UPDATED)

    def _resolve_setting_name(self, key: str) -> str:
        """Resolve a setting's key, with or without its section, to its full name.

        Raises `SettingRefused` if unknown.
        """
        if "." not in key:
            document = config.render_config(self._member.settings, self._cluster)
            short = next((name for name in CONFIG_FIELDS if name.endswith(f".{key}")), "")
            found = key if key in document else short or _find_key_path(document, key)
            if not found:
                raise SettingRefused(f"config item {key} not found")
            key = found
        section, _, rest = key.partition(".")
        if section == "log" and key != "log.level":
            raise SettingRefused("only support changing log level")
        if section in STANDALONE_SETTINGS or key in STANDALONE_SETTINGS:
            return section if section in STANDALONE_SETTINGS else key
        if section not in SECTIONS:
            raise SettingRefused(f"config prefix {section} not found")
        if section == "replication-mode":
            if not rest:
                raise SettingRefused(f"cannot update config prefix {section}")
            return key
        return f"{section}.{key.rpartition('.')[2]}"

    def _changed_settings(self, wanted: Mapping[str, Json]) -> dict[str, Json]:
        """Decode the requested settings and return only the changed values. Raises `SettingRefused` if invalid."""
        decoded = self._decode_settings(wanted)
        document = config.render_config(self._member.settings, self._cluster)
        return {name: value for name, value in decoded.items() if _get_by_path(document, name) != value}

    def _decode_settings(self, wanted: Mapping[str, Json]) -> dict[str, Json]:
        """Convert the requested settings to their stored form, skipping nulls and unchanged read-only items.

        Raises `SettingRefused` if a setting is invalid.
        """
        changes = {}
        for name, value in wanted.items():
            if self._member.settings.is_temporary(name):
                raise SettingRefused(f"{TTL_CONFLICT_PREFIX} {name}")
            section, _, item = name.partition(".")
            if name == "schedule.schedulers-payload":  # PD reports this value but never stores it
                continue
            if name in CONFIG_FIELDS:
                if value is not None:
                    changes[name] = CONFIG_FIELDS[name].parse(value)
                continue
            now = config.render_section(section, self._member.settings, self._cluster)
            if item not in now:
                raise SettingRefused(f"config item {f'[{item}]' if section == 'replication-mode' else item} not found")
            if now[item] != value:
                raise SettingRefused(f"config item {name} cannot be changed as a whole in the emulator")
        return changes

    def _validate_changes(self, changes: Mapping[str, Json]) -> str:
        """Validate the configuration that `changes` would produce. Return PD's error message, or "" if it is valid."""
        if any(name.startswith("replication.") for name in changes) and not self._cluster.bootstrapped:
            return NOT_BOOTSTRAPPED
        urls = frozenset(url for member in self._cluster.members.values() for url in member.client_urls)
        for section in dict.fromkeys(name.partition(".")[0] for name in changes):
            own = {name.partition(".")[2]: value for name, value in changes.items() if name.startswith(f"{section}.")}
            now = config.render_section(section, self._member.settings, self._cluster)
            if mistake := find_section_error(section, now | own, urls):
                return mistake
        before = self._member.settings.persistent_settings()
        book = PlacementRuleSet.from_settings(self._cluster.settings, before)
        return find_replication_change_error(book, before, self._settings_with_changes(before, changes))

    def _settings_with_changes(self, before: PlacementSettings, changes: Mapping[str, Json]) -> PlacementSettings:
        return override_settings(
            before, {name: SETTING_PARSERS[name](value) for name, value in changes.items() if name in SETTING_PARSERS}
        )

    async def _commit_changes(self, changes: Mapping[str, Json]) -> None:
        before = self._member.settings.persistent_settings()
        book, after = (
            PlacementRuleSet.from_settings(self._cluster.settings, before),
            self._settings_with_changes(before, changes),
        )
        await self._save_settings(changes)
        if after.enable_placement_rules and default_rule(before) != default_rule(after):
            kept = sync_default_rule(book, after).to_json()
            await self._submit_command(
                drillpb.PdCommand(setting=drillpb.PdSetting(key=PLACEMENT_RULES_KEY, value=kept))
            )

    async def _save_settings(self, changes: Mapping[str, Json]) -> None:
        for name, value in changes.items():
            await self._submit_command(drillpb.PdCommand(setting=drillpb.PdSetting(key=name, value=json.dumps(value))))

    async def _set_standalone_setting(self, name: str, value: str) -> None:
        """Set the log level or the cluster version, which are stored separately from the other settings."""
        if name == "log.level":
            self._member.set_log_level(value)
        else:
            await self._submit_command(drillpb.PdCommand(cluster_version=value.removeprefix("v")))

    async def _set_cluster_version(self, request: HttpRequest) -> HttpResponse:
        version = read_object(request).get("cluster-version")
        if version is None:
            return bad_input_response("not set cluster-version")
        if mistake := _validate_version(version):
            return internal_error(mistake)
        await self._set_standalone_setting("cluster-version", version)
        return json_response("The cluster version is updated.")

    async def _set_replication_mode(self, request: HttpRequest) -> HttpResponse:
        wanted = read_object(request, "config.ReplicationModeConfig")
        inner = wanted.pop("dr-auto-sync", None)
        named = {f"replication-mode.{key}": value for key, value in wanted.items()}
        if isinstance(inner, dict):
            named |= {f"replication-mode.dr-auto-sync.{key}": value for key, value in inner.items()}
        try:
            changes = {name: CONFIG_FIELDS[name].parse(value) for name, value in named.items() if name in CONFIG_FIELDS}
        except SettingRefused as refused:
            return bad_input_response(str(refused)) if refused.kind else internal_error(str(refused))
        if mistake := self._validate_changes(changes):
            return json_response(mistake, 500)
        await self._commit_changes(changes)
        return json_response("The replication mode config is updated.")

    async def _set_label_property(self, request: HttpRequest) -> HttpResponse:
        wanted = read_string_map(request)
        action, kind = wanted.get("action", ""), wanted.get("type", "")
        if action not in ("set", "delete"):
            return json_response(f"unknown action {action}", 500)
        label = {"key": wanted.get("label-key", ""), "value": wanted.get("label-value", "")}
        known = config.label_properties(self._cluster)
        others = [each for each in known.get(kind, []) if each != label]
        changed = known | {kind: [*others, label] if action == "set" else others}
        kept = json.dumps({name: labels for name, labels in sorted(changed.items()) if labels})
        await self._submit_command(drillpb.PdCommand(setting=drillpb.PdSetting(key=config.LABEL_PROPERTY, value=kept)))
        return json_response(UPDATED)


def _get_by_path(document: Json, name: str) -> Json:
    """Look up a dotted path in the configuration document."""
    for part in name.split("."):
        document = document.get(part) if isinstance(document, dict) else None
    return document


def _find_key_path(document: Json, key: str) -> str:
    """Search the document for `key` and return its dotted path, or "" if it is not found."""
    for name, value in document.items():
        if name == key:
            return key
        if isinstance(value, dict) and (path := _find_key_path(value, key)):
            return f"{name}.{path}"
    return ""


def _read_settings_body(request: HttpRequest) -> dict[str, Json]:
    """Parse the request body as a settings object. Like real PD, report errors as a bare JSON string."""
    try:
        wanted = parse_json(request.body)
    except InvalidJson as error:
        raise HttpRefused(json_response(error.mistake.message, 400)) from error
    if wanted is not None and not isinstance(wanted, dict):
        raise HttpRefused(json_response(unmarshal_error_message(wanted), 400))
    return wanted or {}


def _validate_version(value: Json) -> str:
    if not isinstance(value, str):
        return f"input value {json.dumps(value)} is illegal"
    if value and parse_version(value) is not None:
        return ""
    mistake = f"{value} is not in dotted-tri format"
    return f"[PD:semver:ErrSemverNewVersion]{mistake}: {mistake}"


def _validate_log_level(value: Json) -> str:
    if not isinstance(value, str):
        return f"input value {json.dumps(value)} is illegal"
    return "" if value.lower() in VALID_LOG_LEVELS else f"log level {value} is illegal"
