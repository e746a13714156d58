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

from drillyard.emulator.host.http import HttpRequest, HttpResponse
from drillyard.emulator.pd.routes.answers import (
    NOT_BOOTSTRAPPED,
    V1,
    HttpRefused,
    HttpRoute,
    Routes,
    answer_json,
    bad_count,
    bad_input,
    internal_error,
    read_object,
    read_texts_by_name,
    signed_number,
)
from drillyard.emulator.pd.routes.go import NoJson, json_of, wrong_field, wrong_kind
from drillyard.emulator.placement import config, views
from drillyard.emulator.placement.cluster import ClusterState
from drillyard.emulator.placement.rules import KEPT_AS, RuleBook, default_rule, following, replication_mistake
from drillyard.emulator.placement.sections import ITEMS, SettingRefused, may_be_temporary, mistake_in
from drillyard.emulator.placement.settings import LEGAL_LEVELS, READERS, PlacementSettings, changed_placing
from drillyard.emulator.placement.stores import parse_version
from drillyard.emulator.placement.views import Json
from drillyard.wire import drillpb, metapb

SECTIONS = ("schedule", "replication", "pd-server", "replication-mode", "keyspace", "micro-service")
OWN = ("cluster-version", "log.level")  # settings that are handled outside `SECTIONS`
UPDATED = "The config is updated."
CLEAN_UP = "need to clean up TTL first for"
MAJORITY: Json = {"mode": "majority", "dr-auto-sync": {"label_key": "", "state": "", "acid_consistent": False}}


class ConfigRoutes(Routes):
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
                HttpRoute(method, f"{V1}/replication_mode/status", cluster_handler=lambda *_: answer_json(MAJORITY))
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
        name = f"pd-{platform.node()}"
        client, peer = "http://127.0.0.1:2379", "http://127.0.0.1:2380"
        data_dir = str(Path(f"default.{name}").resolve())
        options = config.PdOptions(name, data_dir, client, client, peer, peer, f"{name}={peer}", log_level="")
        document = config.document(config.CurrentSettings(options, dict), ClusterState())
        document["schedule"] |= {"max-merge-region-keys": 0, "schedulers-payload": None}
        document["label-property"] = None
        return answer_json(document)

    def _get_section(self, section: str) -> HttpResponse:
        return answer_json(config.section(section, self._member.settings, self._cluster))

    def _get_label_property(self, request: HttpRequest) -> HttpResponse:
        return answer_json(config.label_properties(self._cluster))

    def _get_cluster_version(self, request: HttpRequest) -> HttpResponse:
        return answer_json(self._cluster.cluster_version)

    def _get_cluster(self, request: HttpRequest) -> HttpResponse:
        return answer_json(
            {"id": self._member.cluster_id, "max_peer_count": self._member.settings.agreed().max_replicas}
        )

    def _get_cluster_status(self, request: HttpRequest) -> HttpResponse:
        cluster = self._cluster
        status: Json = {"raft_bootstrap_time": views.ZERO_TIME, "is_initialized": False, "replication_status": ""}
        if cluster.bootstrapped:
            status["raft_bootstrap_time"] = views.timestamp(cluster.bootstrapped_at_ns)
            status["is_initialized"] = self._is_initialized(cluster)
        return answer_json(status)

    def _is_initialized(self, cluster: ClusterState) -> bool:
        """True if the first region has been split, or if it has all its voters and no pending peers."""
        region = cluster.regions.find(b"")
        if len(cluster.regions) > 1 or region is None:
            return region is not None
        report = self._member.leadership.reports.regions.get(region.id) if self._member.leadership is not None else None
        voters = sum(1 for peer in region.peers if peer.role == metapb.Voter)
        return voters >= self._member.settings.replicas() and report is not None and not report.request.pending_peers

    def _get_config(self, request: HttpRequest) -> HttpResponse:
        return answer_json(config.document(self._member.settings, self._cluster))

    # ---- updates ----

    async def _set_config(self, request: HttpRequest) -> HttpResponse:
        """Update settings from any section. All values are validated first, so an invalid request changes nothing."""
        wanted = _object(request)
        if request.first("ttlSecond"):
            return await self._set_for_a_while(wanted, request.first("ttlSecond"))
        try:
            named = {self._place_of(key): value for key, value in wanted.items()}
            changes = self._new({name: value for name, value in named.items() if name not in OWN})
        except SettingRefused as refused:
            return answer_json(str(refused), 400)
        mistake = _version_mistake(named.get("cluster-version", "0.0.0")) or _level_mistake(
            named.get("log.level", "info")
        )
        if mistake := mistake or self._mistake_in(changes):
            return answer_json(mistake, 400)
        for name in OWN:
            if name in named:
                await self._change_own(name, named[name])
        await self._keep(changes)
        return answer_json(UPDATED)

    async def _set_for_a_while(self, wanted: Mapping[str, Json], seconds: str) -> HttpResponse:
        """Set configuration values that expire after a TTL.

        Import and restore tools use this to suspend balancing, and keep renewing the values until they finish.
        """
        span = signed_number(seconds)
        if span is None:
            return bad_count(seconds)
        unknown = next((key for key in wanted if not may_be_temporary(key)), None)
        if unknown is not None:
            return answer_json(f"unsupported ttl config {unknown}", 400)
        await self._keep_for_a_while(wanted, span)
        return answer_json(UPDATED)

    async def _set_section(self, request: HttpRequest, section: str) -> HttpResponse:
        """Update settings in one section. Unknown keys are ignored, as in real PD."""
        wanted = _object(request) if section == "schedule" else read_object(request, "config.ReplicationConfig")
        named = {f"{section}.{key}": value for key, value in wanted.items()}
        for name in named:
            if self._member.settings.is_temporary(name):
                return answer_json(f"{CLEAN_UP} {name}", 400)
        changes: dict[str, Json] = {}
        for key, value in wanted.items():
            item = ITEMS.get(f"{section}.{key}")
            if item is None or value is None:
                continue
            try:
                changes[f"{section}.{key}"] = item.read(value)
            except SettingRefused as refused:
                if not refused.kind:
                    return internal_error(str(refused))
                return bad_input(str(refused), wrong_field(request.body, key, value, refused.kind, item.structure))
        if mistake := self._mistake_in(changes):
            return answer_json(mistake, 500)
        await self._keep(changes)
        return answer_json(UPDATED)

    def _place_of(self, key: str) -> str:
        """Resolve a setting's key, with or without its section, to its full name.

        Raises `SettingRefused` if unknown.
        """
        if "." not in key:
            document = config.document(self._member.settings, self._cluster)
            short = next((name for name in ITEMS if name.endswith(f".{key}")), "")
            found = key if key in document else short or _tag_of(document, key)
            if not found:
                raise SettingRefused(f"config item {key} not found")
            key = found
        section, _, rest = key.partition(".")
        if section == "log" and key != "log.level":
            raise SettingRefused("only support changing log level")
        if section in OWN or key in OWN:
            return section if section in OWN else key
        if section not in SECTIONS:
            raise SettingRefused(f"config prefix {section} not found")
        if section == "replication-mode":
            if not rest:
                raise SettingRefused(f"cannot update config prefix {section}")
            return key
        return f"{section}.{key.rpartition('.')[2]}"

    def _new(self, wanted: Mapping[str, Json]) -> dict[str, Json]:
        """Decode the requested settings and return only the changed values. Raises `SettingRefused` if invalid."""
        decoded = self._decoded(wanted)
        document = config.document(self._member.settings, self._cluster)
        return {name: value for name, value in decoded.items() if _at(document, name) != value}

    def _decoded(self, wanted: Mapping[str, Json]) -> dict[str, Json]:
        """Convert the requested settings to their stored form, skipping nulls and unchanged read-only items.

        Raises `SettingRefused` if a setting is invalid.
        """
        changes = {}
        for name, value in wanted.items():
            if self._member.settings.is_temporary(name):
                raise SettingRefused(f"{CLEAN_UP} {name}")
            section, _, item = name.partition(".")
            if name == "schedule.schedulers-payload":  # PD reports this value but never stores it
                continue
            if name in ITEMS:
                if value is not None:
                    changes[name] = ITEMS[name].read(value)
                continue
            now = config.section(section, self._member.settings, self._cluster)
            if item not in now:
                raise SettingRefused(f"config item {f'[{item}]' if section == 'replication-mode' else item} not found")
            if now[item] != value:
                raise SettingRefused(f"config item {name} cannot be changed as a whole in the emulator")
        return changes

    def _mistake_in(self, changes: Mapping[str, Json]) -> str:
        """Validate the configuration that `changes` would produce. Return PD's error message, or "" if it is valid."""
        if any(name.startswith("replication.") for name in changes) and not self._cluster.bootstrapped:
            return NOT_BOOTSTRAPPED
        urls = frozenset(url for member in self._cluster.members.values() for url in member.client_urls)
        for section in dict.fromkeys(name.partition(".")[0] for name in changes):
            own = {name.partition(".")[2]: value for name, value in changes.items() if name.startswith(f"{section}.")}
            now = config.section(section, self._member.settings, self._cluster)
            if mistake := mistake_in(section, now | own, urls):
                return mistake
        before = self._member.settings.agreed()
        book = RuleBook.of(self._cluster.settings, before)
        return replication_mistake(book, before, self._after(before, changes))

    def _after(self, before: PlacementSettings, changes: Mapping[str, Json]) -> PlacementSettings:
        return changed_placing(
            before, {name: READERS[name](value) for name, value in changes.items() if name in READERS}
        )

    async def _keep(self, changes: Mapping[str, Json]) -> None:
        before = self._member.settings.agreed()
        book, after = RuleBook.of(self._cluster.settings, before), self._after(before, changes)
        await self._keep_settings(changes)
        if after.enable_placement_rules and default_rule(before) != default_rule(after):
            kept = following(book, after).to_json()
            await self._settle(drillpb.PdCommand(setting=drillpb.PdSetting(key=KEPT_AS, value=kept)))

    async def _keep_settings(self, changes: Mapping[str, Json]) -> None:
        for name, value in changes.items():
            await self._settle(drillpb.PdCommand(setting=drillpb.PdSetting(key=name, value=json.dumps(value))))

    async def _change_own(self, name: str, value: str) -> None:
        """Set the log level or the cluster version, which are stored separately from the other settings."""
        if name == "log.level":
            self._member.set_log_level(value)
        else:
            await self._settle(drillpb.PdCommand(cluster_version=value.removeprefix("v")))

    async def _set_cluster_version(self, request: HttpRequest) -> HttpResponse:
        version = read_object(request).get("cluster-version")
        if version is None:
            return bad_input("not set cluster-version")
        if mistake := _version_mistake(version):
            return internal_error(mistake)
        await self._change_own("cluster-version", version)
        return answer_json("The cluster version is updated.")

    async def _set_replication_mode(self, request: HttpRequest) -> HttpResponse:
        wanted = read_object(request, "config.ReplicationModeConfig")
        inner = wanted.pop("dr-auto-sync", None)
        named = {f"replication-mode.{key}": value for key, value in wanted.items()}
        if isinstance(inner, dict):
            named |= {f"replication-mode.dr-auto-sync.{key}": value for key, value in inner.items()}
        try:
            changes = {name: ITEMS[name].read(value) for name, value in named.items() if name in ITEMS}
        except SettingRefused as refused:
            return bad_input(str(refused)) if refused.kind else internal_error(str(refused))
        if mistake := self._mistake_in(changes):
            return answer_json(mistake, 500)
        await self._keep(changes)
        return answer_json("The replication mode config is updated.")

    async def _set_label_property(self, request: HttpRequest) -> HttpResponse:
        wanted = read_texts_by_name(request)
        action, kind = wanted.get("action", ""), wanted.get("type", "")
        if action not in ("set", "delete"):
            return answer_json(f"unknown action {action}", 500)
        label = {"key": wanted.get("label-key", ""), "value": wanted.get("label-value", "")}
        known = config.label_properties(self._cluster)
        others = [each for each in known.get(kind, []) if each != label]
        changed = known | {kind: [*others, label] if action == "set" else others}
        kept = json.dumps({name: labels for name, labels in sorted(changed.items()) if labels})
        await self._settle(drillpb.PdCommand(setting=drillpb.PdSetting(key=config.LABEL_PROPERTY, value=kept)))
        return answer_json(UPDATED)


def _at(document: Json, name: str) -> Json:
    """Look up a dotted path in the configuration document."""
    for part in name.split("."):
        document = document.get(part) if isinstance(document, dict) else None
    return document


def _tag_of(document: Json, key: str) -> str:
    """Search the document for `key` and return its dotted path, or "" if it is not found."""
    for name, value in document.items():
        if name == key:
            return key
        if isinstance(value, dict) and (path := _tag_of(value, key)):
            return f"{name}.{path}"
    return ""


def _object(request: HttpRequest) -> dict[str, Json]:
    """Parse the request body as a settings object. Like real PD, report errors as a bare JSON string."""
    try:
        wanted = json_of(request.body)
    except NoJson as error:
        raise HttpRefused(answer_json(error.mistake.message, 400)) from error
    if wanted is not None and not isinstance(wanted, dict):
        raise HttpRefused(answer_json(wrong_kind(wanted), 400))
    return wanted or {}


def _version_mistake(value: Json) -> str:
    if not isinstance(value, str):
        return f"input value {json.dumps(value)} is illegal"
    if value and parse_version(value) is not None:
        return ""
    mistake = f"{value} is not in dotted-tri format"
    return f"[PD:semver:ErrSemverNewVersion]{mistake}: {mistake}"


def _level_mistake(value: Json) -> str:
    if not isinstance(value, str):
        return f"input value {json.dumps(value)} is illegal"
    return "" if value.lower() in LEGAL_LEVELS else f"log level {value} is illegal"
