"""PD's configuration: startup options, runtime changes, and the JSON document served at `/config`.

Field names, order and formatting match PD 8.1, including the booleans that PD writes as strings. `PdOptions` and
`CurrentSettings` hold the settings that affect the emulator. Other settings are only displayed, with their configured
value or the real default. Runtime changes come from the replicated state, so all members report the same values.

Command-line flags and the configuration file are parsed in `emulator.pd.server`.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import Any

from msgspec import Struct
from msgspec.structs import replace

from drillyard.emulator.placement.cluster import ClusterState
from drillyard.emulator.placement.config_schema import CONFIG_FIELDS
from drillyard.emulator.placement.etcd.store import EtcdRange
from drillyard.emulator.placement.etcd_keys import TTL_CONFIG_PREFIX
from drillyard.emulator.placement.rules import PLACEMENT_RULES_KEY, PlacementRuleSet
from drillyard.emulator.placement.scheduler_settings import scheduler_kind, schedulers_payload
from drillyard.emulator.placement.schedulers import DEFAULT_SCHEDULERS, configured_schedulers
from drillyard.emulator.placement.settings import (
    SECOND_NS,
    SETTING_PARSERS,
    PlacementSettings,
    apply_replicated_settings,
    format_go_duration,
    parse_duration,
)
from drillyard.emulator.placement.views import format_byte_size
from drillyard.wire import metapb

Json = Any
# Configuration sections that are replicated, and so are the same on every member.
REPLICATED_SECTIONS = {name.partition(".")[0] for name in CONFIG_FIELDS} | {"cluster-version", "label-property"}
# Configuration file keys that have a different name in the `/config` response.
RENAMED_FILE_KEYS = {"enable-prevote": "PreVote", "auto-compaction-retention": "auto-compaction-retention-v2"}
# Settings that `/config` omits when they have these values.
OMITTED_VALUES: Mapping[str, tuple[Json, ...]] = {
    "halt-scheduling": ("false",),
    "trace-region-flow": ("false",),
    "max-movable-hot-peer-size": (0,),
    "store-limit-version": ("",),
}
LABEL_PROPERTY = "label-property"  # key of the label properties in the replicated settings
# Scheduler types that cannot be derived from the scheduler's name.
SCHEDULER_TYPES = {"balance-hot-region-scheduler": "hot-region"}
MAX_REQUEST_BYTES = 150 << 20  # etcd's request size limit, as configured by PD
QUOTA_BYTES = 8 << 30


class PdOptions(Struct, frozen=True):
    """The startup options of one PD member."""

    name: str
    data_dir: str
    client_urls: str
    advertise_client_urls: str
    peer_urls: str
    advertise_peer_urls: str
    initial_cluster: str
    initial_cluster_token: str = "pd-cluster"  # noqa: S105  # the word is PD's; it is no secret
    cacert_path: str = ""
    cert_path: str = ""
    key_path: str = ""
    log_file: str = ""
    log_level: str = "info"
    lease_s: int = 3
    tick_ns: int = 500 * 10**6
    election_ns: int = 3 * SECOND_NS
    heartbeat_ns: int = 0  # Raft heartbeat interval; 0 means every tick
    placing: PlacementSettings = PlacementSettings()
    join: str = ""
    force_new_cluster: bool = False
    without_effect: tuple[str, ...] = ()  # valid configuration file keys that the emulator ignores
    priority_check_s: float = 60.0
    max_request_bytes: int = MAX_REQUEST_BYTES
    quota_bytes: int = QUOTA_BYTES
    keyspaces: tuple[str, ...] = ()  # keyspaces to create at bootstrap
    # Display-only settings from the configuration file, keyed by full name and formatted for `/config`.
    shown: Mapping[str, Json] = {}


class CurrentSettings:
    """PD's effective settings: the startup options, overridden by replicated and temporary (TTL) changes."""

    def __init__(
        self,
        options: PdOptions,
        changed: Callable[[], Mapping[str, str]],
        temporary: Callable[[], Mapping[str, str]] = dict,
    ) -> None:
        self.options = options
        self.log_level = options.log_level  # per member, not replicated
        self._get_replicated = changed
        self._get_temporary = temporary
        self._cached_from: tuple[Mapping[str, str], Mapping[str, str]] = ({}, {})  # replicated and temporary changes
        self._cached_settings = options.placing

    def placement_settings(self) -> PlacementSettings:
        """Return the effective settings. The same object is returned until a setting changes."""
        replicated, temporary = sources = self._get_replicated(), self._get_temporary()
        if sources != self._cached_from:
            changed = {**replicated, **dict(self._temporary_overrides())}
            self._cached_settings = self._apply_placement_rule(apply_replicated_settings(self.options.placing, changed))
            self._cached_from = dict(replicated), dict(temporary)
        return self._cached_settings

    def _apply_placement_rule(self, placing: PlacementSettings) -> PlacementSettings:
        """Return the settings with their replication values taken from the placement rule.

        This applies only if placement rules are enabled and there is a single rule, which places voters for all keys.
        """
        kept = self._get_replicated()
        rule = (
            PlacementRuleSet.from_settings(kept, placing).sole_voter_rule
            if PLACEMENT_RULES_KEY in kept and placing.enable_placement_rules
            else None
        )
        if rule is None:
            return placing
        return replace(
            placing,
            max_replicas=rule["count"],
            location_labels=tuple(rule.get("location_labels", ())),
            isolation_level=rule.get("isolation_level", ""),
            constraints=tuple(rule.get("label_constraints", ())),
        )

    def persistent_settings(self) -> PlacementSettings:
        """Return the settings as `/config` reports them, without temporary (TTL) overrides."""
        return apply_replicated_settings(self.options.placing, dict(self._get_replicated()))

    def is_temporary(self, name: str) -> bool:
        return name in self._get_temporary()

    def _temporary_overrides(self) -> list[tuple[str, str]]:
        """Return the temporary (TTL) settings, which override all others. As in PD, invalid values are skipped."""
        found = []
        for name, text in self._get_temporary().items():
            with suppress(KeyError, ValueError):
                SETTING_PARSERS[name](json.loads(text))
                found.append((name, text))
        return found

    def with_configured_values(self, section: str, usual: Json) -> Json:
        """Return a `/config` section, with values from the configuration file or from clients overriding `usual`."""
        prefix = f"{section}."
        kept = {name: json.loads(text) for name, text in self._get_replicated().items() if name in CONFIG_FIELDS}
        values = {**self.options.shown, **kept}
        own = {
            name.removeprefix(prefix): value
            for name, value in values.items()
            if name.startswith(prefix) and name in CONFIG_FIELDS and name not in SETTING_PARSERS
        }
        changed = usual | {name: value for name, value in own.items() if "." not in name}
        return {
            name: value
            for name, value in changed.items()
            if name not in OMITTED_VALUES or value not in OMITTED_VALUES[name]
        }

    def max_store_down_time_ns(self) -> int:
        return self.placement_settings().max_store_down_time

    def max_replicas(self) -> int:
        return self.placement_settings().max_replicas


# ---- the /config response ----


def _format_bool(is_on: bool) -> str:
    return "true" if is_on else "false"


def store_limits(cluster: ClusterState) -> dict[int, Json]:
    """Return the add-peer and remove-peer limits (per minute) of all stores except tombstones."""
    living = [store.id for store in cluster.stores.values() if store.state != metapb.Tombstone]
    profiles = [cluster.store_records.profile(store_id) for store_id in sorted(living)]
    return {
        profile.store_id: {"add-peer": profile.add_peer, "remove-peer": profile.remove_peer} for profile in profiles
    }


def render_schedulers(cluster: ClusterState) -> Json:
    """Return the `schedulers-v2` list: the default and added schedulers, with their arguments.

    A default scheduler that was removed is listed as disabled.
    """
    there = configured_schedulers(cluster.settings)
    shown = []
    for name in dict.fromkeys((*DEFAULT_SCHEDULERS, *there)):
        kind = SCHEDULER_TYPES.get(name, scheduler_kind(name).removesuffix("-scheduler"))
        state = there.get(name) or {}
        stores = state.get("args") or list(state.get("store-id-ranges", {})) or None
        shown.append({"type": kind, "args": stores, "disable": name not in there, "args-payload": ""})
    return shown


def schedule_section(settings: CurrentSettings, cluster: ClusterState) -> Json:
    limits = {str(store_id): limit for store_id, limit in store_limits(cluster).items()}
    now = settings.persistent_settings()
    document = {
        "max-snapshot-count": now.max_snapshot_count,
        "max-pending-peer-count": now.max_pending_peer_count,
        "max-merge-region-size": now.max_merge_region_size,
        "max-merge-region-keys": now.merge_key_limit,
        "split-merge-interval": format_go_duration(now.split_merge_interval),
        "switch-witness-interval": "1h0m0s",
        "enable-one-way-merge": _format_bool(now.enable_one_way_merge),
        "enable-cross-table-merge": _format_bool(now.enable_cross_table_merge),
        "patrol-region-interval": format_go_duration(now.patrol_region_interval),
        "max-store-down-time": format_go_duration(now.max_store_down_time),
        "max-store-preparing-time": "48h0m0s",
        "leader-schedule-limit": now.leader_schedule_limit,
        "leader-schedule-policy": now.leader_schedule_policy,
        "region-schedule-limit": now.region_schedule_limit,
        "witness-schedule-limit": 4,
        "replica-schedule-limit": now.replica_schedule_limit,
        "merge-schedule-limit": now.merge_schedule_limit,
        "hot-region-schedule-limit": now.hot_region_schedule_limit,
        "hot-region-cache-hits-threshold": now.hot_region_cache_hits_threshold,
        "store-limit": limits,
        "tolerant-size-ratio": now.tolerant_size_ratio,
        "low-space-ratio": now.low_space_ratio,
        "high-space-ratio": 0.7,
        "region-score-formula-version": "v2",
        "scheduler-max-waiting-operator": 5,
        "enable-remove-down-replica": _format_bool(now.enable_remove_down_replica),
        "enable-replace-offline-replica": _format_bool(now.enable_replace_offline_replica),
        "enable-make-up-replica": _format_bool(now.enable_make_up_replica),
        "enable-remove-extra-replica": _format_bool(now.enable_remove_extra_replica),
        "enable-location-replacement": _format_bool(now.enable_location_replacement),
        "enable-debug-metrics": "false",
        "enable-joint-consensus": _format_bool(now.enable_joint_consensus),
        "enable-tikv-split-region": "true",
        "enable-heartbeat-breakdown-metrics": "true",
        "schedulers-v2": render_schedulers(cluster),
        "schedulers-payload": None,
        "hot-regions-write-interval": "10m0s",
        "hot-regions-reserved-days": 7,
        "max-movable-hot-peer-size": 512,
        "enable-diagnostic": "true",
        "enable-witness": "false",
        "slow-store-evicting-affected-store-ratio-threshold": 0.3,
        "store-limit-version": "v1",
        "halt-scheduling": _format_bool(now.halt_scheduling),
    }
    return settings.with_configured_values("schedule", document)


def replication_section(settings: CurrentSettings) -> Json:
    now = settings.persistent_settings()
    document = {
        "max-replicas": now.max_replicas,
        "location-labels": ",".join(now.location_labels),
        "strictly-match-label": _format_bool(now.strictly_match_label),
        "enable-placement-rules": _format_bool(now.enable_placement_rules),
        "enable-placement-rules-cache": "false",
        "isolation-level": now.isolation_level,
    }
    return settings.with_configured_values("replication", document)


def replication_mode_section(settings: CurrentSettings) -> Json:
    mode = settings.with_configured_values("replication-mode", _REPLICATION_MODE)
    return mode | {
        "dr-auto-sync": settings.with_configured_values("replication-mode.dr-auto-sync", mode["dr-auto-sync"])
    }


def keyspace_section(settings: CurrentSettings) -> Json:
    return settings.with_configured_values(
        "keyspace", {"pre-alloc": list(settings.options.keyspaces) or None} | _KEYSPACE
    )


def render_section(name: str, settings: CurrentSettings, cluster: ClusterState) -> Json:
    """Return the named `/config` section, which must be a section that can be changed at run time."""
    if name == "schedule":
        return schedule_section(settings, cluster)
    made = {
        "replication": replication_section,
        "replication-mode": replication_mode_section,
        "keyspace": keyspace_section,
    }
    if name in made:
        return made[name](settings)
    return settings.with_configured_values(name, {"pd-server": _PD_SERVER, "micro-service": _MICRO_SERVICE}[name])


def label_properties(cluster: ClusterState) -> Json:
    """Return the label properties, which map a restriction such as `reject-leader` to a list of store labels."""
    return json.loads(cluster.settings[LABEL_PROPERTY]) if LABEL_PROPERTY in cluster.settings else {}


def initial_label_properties(options: PdOptions) -> Json:
    """Return the label properties set in the configuration file."""
    prefix = f"{LABEL_PROPERTY}."
    return {name.removeprefix(prefix): value for name, value in options.shown.items() if name.startswith(prefix)}


_TTL_CONFIG_RANGE = EtcdRange(TTL_CONFIG_PREFIX, TTL_CONFIG_PREFIX[:-1] + b"0")


def temporary_settings(cluster: ClusterState) -> dict[str, str]:
    """Return the temporary (TTL) settings by full name. Each is stored as an etcd key with a lease."""
    if not (pairs := cluster.etcd.store.range(_TTL_CONFIG_RANGE)):
        return {}
    return {
        pair.key[len(TTL_CONFIG_PREFIX) :].decode(errors="replace"): pair.value.decode(errors="replace")
        for pair in pairs
    }


def stores_rejecting_leaders(cluster: ClusterState) -> frozenset[int]:
    """Return the ids of the stores that have a label with the `reject-leader` property."""
    labels = [(each["key"], each["value"]) for each in label_properties(cluster).get("reject-leader", [])]
    if not labels:
        return frozenset()
    return frozenset(
        store.id
        for store in cluster.stores.values()
        if any((label.key, label.value) in labels for label in store.labels)
    )


_MICRO_SERVICE: Json = {"enable-scheduling-fallback": "true"}
_KEYSPACE: Json = {
    "wait-region-split": True,
    "wait-region-split-timeout": "30s",
    "check-region-split-interval": "50ms",
}
_PD_SERVER: Json = {
    "use-region-storage": "true",
    "max-gap-reset-ts": "24h0m0s",
    "key-type": "table",
    "runtime-services": "",
    "metric-storage": "",
    "dashboard-address": "auto",
    "flow-round-by-digit": 3,
    "min-resolved-ts-persistence-interval": "1s",
    "server-memory-limit": 0,
    "server-memory-limit-gc-trigger": 0.7,
    "enable-gogc-tuner": "false",
    "gc-tuner-threshold": 0.6,
    "block-safe-point-v1": "false",
}
_REPLICATION_MODE: Json = {
    "replication-mode": "majority",
    "dr-auto-sync": {
        "label-key": "",
        "primary": "",
        "dr": "",
        "primary-replicas": 0,
        "dr-replicas": 0,
        "wait-store-timeout": "1m0s",
        "wait-recover-timeout": "0s",
        "pause-region-split": "false",
    },
}
_SECURITY: Json = {
    "cacert-path": "",
    "cert-path": "",
    "key-path": "",
    "cert-allowed-cn": None,
    "SSLCABytes": None,
    "SSLCertBytes": None,
    "SSLKEYBytes": None,
    "redact-info-log": False,
    "encryption": {
        "data-encryption-method": "plaintext",
        "data-key-rotation-period": "168h0m0s",
        "master-key": {"type": "plaintext", "key-id": "", "region": "", "endpoint": "", "path": ""},
    },
}
_DASHBOARD: Json = {
    "tidb-cacert-path": "",
    "tidb-cert-path": "",
    "tidb-key-path": "",
    "public-path-prefix": "",
    "internal-proxy": False,
    "enable-telemetry": False,
    "enable-experimental": False,
}
_CONTROLLER: Json = {
    "degraded-mode-wait-duration": "0s",
    "ltb-max-wait-duration": "30s",
    "request-unit": {
        "read-base-cost": 0.125,
        "read-per-batch-base-cost": 0.5,
        "read-cost-per-byte": 0.0000152587890625,
        "write-base-cost": 1,
        "write-per-batch-base-cost": 1,
        "write-cost-per-byte": 0.0009765625,
        "read-cpu-ms-cost": 0.3333333333333333,
    },
    "enable-controller-trace-log": "false",
}


def _log_section(settings: CurrentSettings) -> Json:
    return {
        "level": settings.log_level,
        "format": "text",
        "disable-timestamp": False,
        "file": {"filename": settings.options.log_file, "max-size": 0, "max-days": 0, "max-backups": 0},
        "development": False,
        "disable-caller": False,
        "disable-stacktrace": False,
        "disable-error-verbose": True,
        "sampling": None,
        "error-output-path": "",
    }


def render_config(settings: CurrentSettings, cluster: ClusterState) -> Json:
    """Build the full `/config` response."""
    options = settings.options
    shown = {
        "client-urls": options.client_urls,
        "peer-urls": options.peer_urls,
        "advertise-client-urls": options.advertise_client_urls,
        "advertise-peer-urls": options.advertise_peer_urls,
        "name": options.name,
        "data-dir": options.data_dir,
        "force-new-cluster": options.force_new_cluster,
        "enable-grpc-gateway": True,
        "initial-cluster": options.initial_cluster,
        "initial-cluster-state": "existing" if options.join else "new",
        "initial-cluster-token": options.initial_cluster_token,
        "join": options.join,
        "lease": options.lease_s,
        "log": _log_section(settings),
        "max-concurrent-tso-proxy-streamings": 5000,
        "tso-proxy-recv-from-client-timeout": "1h0m0s",
        "tso-save-interval": "3s",
        "tso-update-physical-interval": "50ms",
        "enable-local-tso": False,
        "metric": {"job": options.name, "address": "", "interval": "15s"},
        "schedule": schedule_section(settings, cluster)
        | {
            "schedulers-payload": schedulers_payload(configured_schedulers(cluster.settings))
            if cluster.bootstrapped
            else {}
        },
        "replication": replication_section(settings),
        "pd-server": render_section("pd-server", settings, cluster),
        "cluster-version": cluster.cluster_version,
        "labels": {},
        "quota-backend-bytes": format_byte_size(options.quota_bytes),
        "auto-compaction-mode": "periodic",
        "auto-compaction-retention-v2": "1h",
        "TickInterval": format_go_duration(options.tick_ns),
        "ElectionInterval": format_go_duration(options.election_ns),
        "PreVote": True,
        "max-request-bytes": options.max_request_bytes,
        "security": _SECURITY
        | {"cacert-path": options.cacert_path, "cert-path": options.cert_path, "key-path": options.key_path},
        "label-property": label_properties(cluster) or initial_label_properties(options),
        "WarningMsgs": None,
        "DisableStrictReconfigCheck": False,
        "HeartbeatStreamBindInterval": "1m0s",
        "LeaderPriorityCheckInterval": format_go_duration(round(options.priority_check_s * SECOND_NS)),
        "dashboard": _DASHBOARD,
        "replication-mode": replication_mode_section(settings),
        "keyspace": keyspace_section(settings),
        "micro-service": render_section("micro-service", settings, cluster),
        "controller": _CONTROLLER,
    }
    elsewhere = {
        RENAMED_FILE_KEYS.get(name, name): value
        for name, value in options.shown.items()
        if name.partition(".")[0] not in REPLICATED_SECTIONS
    }
    return _with_file_values(shown, elsewhere)


def _with_file_values(shown: Json, values: Mapping[str, Json]) -> Json:
    """Return a copy of the `/config` document `shown` with the configuration file's settings applied.

    `values` holds those settings, keyed by dotted name.
    """
    for name, value in values.items():
        table, _, rest = name.partition(".")
        if rest and isinstance(shown.get(table), dict):
            shown = shown | {table: _with_file_values(shown[table], {rest: value})}
        elif not rest and (table in shown or not shown):
            shown = shown | {table: _format_like_default(shown.get(table), value)}
    return shown


def _format_like_default(usual: Json, value: Json) -> Json:
    """Format a setting's value as PD does, using its default value (`usual`) to determine the format.

    Some booleans become strings, and durations are normalised to Go's format.
    """
    if isinstance(usual, str) and isinstance(value, bool):
        return _format_bool(value)
    if isinstance(usual, str) and isinstance(value, str) and (span := parse_duration(value)) is not None:
        return format_go_duration(span)
    return value
