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
from drillyard.emulator.placement.etcd.store import EtcdRange
from drillyard.emulator.placement.etcd_keys import TEMPORARY
from drillyard.emulator.placement.rules import KEPT_AS, RuleBook
from drillyard.emulator.placement.scheduler_settings import kind_of, payload
from drillyard.emulator.placement.schedulers import DEFAULTS, existing
from drillyard.emulator.placement.sections import ITEMS
from drillyard.emulator.placement.settings import (
    READERS,
    SECOND_NS,
    PlacementSettings,
    duration,
    parse_duration,
    placing_of,
)
from drillyard.emulator.placement.views import byte_size
from drillyard.wire import metapb

Json = Any
# Configuration sections that are replicated, and so are the same on every member.
AGREED_ON = {name.partition(".")[0] for name in ITEMS} | {"cluster-version", "label-property"}
# Configuration file keys that have a different name in the `/config` response.
OTHER_NAMES = {"enable-prevote": "PreVote", "auto-compaction-retention": "auto-compaction-retention-v2"}
# Settings that `/config` omits when they have these values.
LEFT_OUT: Mapping[str, tuple[Json, ...]] = {
    "halt-scheduling": ("false",),
    "trace-region-flow": ("false",),
    "max-movable-hot-peer-size": (0,),
    "store-limit-version": ("",),
}
LABEL_PROPERTY = "label-property"  # key of the label properties in the replicated settings
# Scheduler types that cannot be derived from the scheduler's name.
TYPES = {"balance-hot-region-scheduler": "hot-region"}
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
        self._changed = changed
        self._temporary = temporary
        self._seen: tuple[tuple[str, str], ...] = ()
        self._placing = options.placing

    def placing(self) -> PlacementSettings:
        changed = (*self._changed().items(), *self._overriding())
        if changed != self._seen:
            self._seen, self._placing = changed, self._ruled(placing_of(self.options.placing, dict(changed)))
        return self._placing

    def _ruled(self, placing: PlacementSettings) -> PlacementSettings:
        """Override the replication settings with the placement rule, if the emulator schedules by that rule."""
        kept = self._changed()
        rule = RuleBook.of(kept, placing).alone if KEPT_AS in kept and placing.enable_placement_rules else None
        if rule is None:
            return placing
        return replace(
            placing,
            max_replicas=rule["count"],
            location_labels=tuple(rule.get("location_labels", ())),
            isolation_level=rule.get("isolation_level", ""),
            constraints=tuple(rule.get("label_constraints", ())),
        )

    def agreed(self) -> PlacementSettings:
        """Return the settings as `/config` reports them, without temporary (TTL) overrides."""
        return placing_of(self.options.placing, dict(self._changed()))

    def is_temporary(self, name: str) -> bool:
        return name in self._temporary()

    def _overriding(self) -> list[tuple[str, str]]:
        """Return the temporary (TTL) settings, which override all others. As in PD, invalid values are skipped."""
        found = []
        for name, text in self._temporary().items():
            with suppress(KeyError, ValueError):
                READERS[name](json.loads(text))
                found.append((name, text))
        return found

    def shown(self, section: str, usual: Json) -> Json:
        """Return a `/config` section: the values in `usual`, updated with those set in the file or by clients."""
        prefix = f"{section}."
        kept = {name: json.loads(text) for name, text in self._changed().items() if name in ITEMS}
        values = {**self.options.shown, **kept}
        own = {
            name.removeprefix(prefix): value
            for name, value in values.items()
            if name.startswith(prefix) and name in ITEMS and name not in READERS
        }
        changed = usual | {name: value for name, value in own.items() if "." not in name}
        return {name: value for name, value in changed.items() if name not in LEFT_OUT or value not in LEFT_OUT[name]}

    def down_after_ns(self) -> int:
        return self.placing().max_store_down_time

    def replicas(self) -> int:
        return self.placing().max_replicas


# ---- the /config response ----


def _text(is_on: bool) -> str:
    return "true" if is_on else "false"


def store_limits(cluster: ClusterState) -> dict[int, Json]:
    """Return the add-peer and remove-peer limits (per minute) of all stores except tombstones."""
    living = [store.id for store in cluster.stores.values() if store.state != metapb.Tombstone]
    profiles = [cluster.store_records.profile(store_id) for store_id in sorted(living)]
    return {each.store_id: {"add-peer": each.add_peer, "remove-peer": each.remove_peer} for each in profiles}


def schedulers(cluster: ClusterState) -> Json:
    """Return the `schedulers-v2` list: the default and added schedulers, with their arguments.

    A default scheduler that was removed is listed as disabled.
    """
    there = existing(cluster.settings)
    shown = []
    for name in dict.fromkeys((*DEFAULTS, *there)):
        kind = TYPES.get(name, kind_of(name).removesuffix("-scheduler"))
        state = there.get(name) or {}
        stores = state.get("args") or list(state.get("store-id-ranges", {})) or None
        shown.append({"type": kind, "args": stores, "disable": name not in there, "args-payload": ""})
    return shown


def schedule(settings: CurrentSettings, cluster: ClusterState) -> Json:
    limits = {str(store_id): limit for store_id, limit in store_limits(cluster).items()}
    now = settings.agreed()
    document = {
        "max-snapshot-count": now.max_snapshot_count,
        "max-pending-peer-count": now.max_pending_peer_count,
        "max-merge-region-size": now.max_merge_region_size,
        "max-merge-region-keys": now.most_merged_keys,
        "split-merge-interval": duration(now.split_merge_interval),
        "switch-witness-interval": "1h0m0s",
        "enable-one-way-merge": _text(now.enable_one_way_merge),
        "enable-cross-table-merge": _text(now.enable_cross_table_merge),
        "patrol-region-interval": duration(now.patrol_region_interval),
        "max-store-down-time": duration(now.max_store_down_time),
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
        "enable-remove-down-replica": _text(now.enable_remove_down_replica),
        "enable-replace-offline-replica": _text(now.enable_replace_offline_replica),
        "enable-make-up-replica": _text(now.enable_make_up_replica),
        "enable-remove-extra-replica": _text(now.enable_remove_extra_replica),
        "enable-location-replacement": _text(now.enable_location_replacement),
        "enable-debug-metrics": "false",
        "enable-joint-consensus": _text(now.enable_joint_consensus),
        "enable-tikv-split-region": "true",
        "enable-heartbeat-breakdown-metrics": "true",
        "schedulers-v2": schedulers(cluster),
        "schedulers-payload": None,
        "hot-regions-write-interval": "10m0s",
        "hot-regions-reserved-days": 7,
        "max-movable-hot-peer-size": 512,
        "enable-diagnostic": "true",
        "enable-witness": "false",
        "slow-store-evicting-affected-store-ratio-threshold": 0.3,
        "store-limit-version": "v1",
        "halt-scheduling": _text(now.halt_scheduling),
    }
    return settings.shown("schedule", document)


def replication(settings: CurrentSettings) -> Json:
    now = settings.agreed()
    document = {
        "max-replicas": now.max_replicas,
        "location-labels": ",".join(now.location_labels),
        "strictly-match-label": _text(now.strictly_match_label),
        "enable-placement-rules": _text(now.enable_placement_rules),
        "enable-placement-rules-cache": "false",
        "isolation-level": now.isolation_level,
    }
    return settings.shown("replication", document)


def replication_mode(settings: CurrentSettings) -> Json:
    mode = settings.shown("replication-mode", _REPLICATION_MODE)
    return mode | {"dr-auto-sync": settings.shown("replication-mode.dr-auto-sync", mode["dr-auto-sync"])}


def keyspace(settings: CurrentSettings) -> Json:
    return settings.shown("keyspace", {"pre-alloc": list(settings.options.keyspaces) or None} | _KEYSPACE)


def section(name: str, settings: CurrentSettings, cluster: ClusterState) -> Json:
    """Return the named `/config` section, which must be a section that can be changed at run time."""
    if name == "schedule":
        return schedule(settings, cluster)
    made = {"replication": replication, "replication-mode": replication_mode, "keyspace": keyspace}
    if name in made:
        return made[name](settings)
    return settings.shown(name, {"pd-server": _PD_SERVER, "micro-service": _MICRO_SERVICE}[name])


def label_properties(cluster: ClusterState) -> Json:
    """Return the label properties, which map a restriction such as `reject-leader` to a list of store labels."""
    return json.loads(cluster.settings.get(LABEL_PROPERTY, "{}"))


def first_label_properties(options: PdOptions) -> Json:
    """Return the label properties set in the configuration file."""
    prefix = f"{LABEL_PROPERTY}."
    return {name.removeprefix(prefix): value for name, value in options.shown.items() if name.startswith(prefix)}


def temporary_settings(cluster: ClusterState) -> dict[str, str]:
    """Return the temporary (TTL) settings by full name. Each is an etcd key that expires with its lease."""
    pairs = cluster.etcd.store.range(EtcdRange(TEMPORARY, TEMPORARY[:-1] + b"0"))
    return {one.key[len(TEMPORARY) :].decode(errors="replace"): one.value.decode(errors="replace") for one in pairs}


def rejecting_leaders(cluster: ClusterState) -> frozenset[int]:
    """Return the ids of the stores that have a label with the `reject-leader` property."""
    labels = [(each["key"], each["value"]) for each in label_properties(cluster).get("reject-leader", [])]
    if not labels:
        return frozenset()
    return frozenset(
        store.id for store in cluster.stores.values() if any((each.key, each.value) in labels for each in store.labels)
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


def document(settings: CurrentSettings, cluster: ClusterState) -> Json:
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
        "schedule": schedule(settings, cluster)
        | {"schedulers-payload": payload(existing(cluster.settings)) if cluster.bootstrapped else {}},
        "replication": replication(settings),
        "pd-server": section("pd-server", settings, cluster),
        "cluster-version": cluster.cluster_version,
        "labels": {},
        "quota-backend-bytes": byte_size(options.quota_bytes),
        "auto-compaction-mode": "periodic",
        "auto-compaction-retention-v2": "1h",
        "TickInterval": duration(options.tick_ns),
        "ElectionInterval": duration(options.election_ns),
        "PreVote": True,
        "max-request-bytes": options.max_request_bytes,
        "security": _SECURITY
        | {"cacert-path": options.cacert_path, "cert-path": options.cert_path, "key-path": options.key_path},
        "label-property": label_properties(cluster) or first_label_properties(options),
        "WarningMsgs": None,
        "DisableStrictReconfigCheck": False,
        "HeartbeatStreamBindInterval": "1m0s",
        "LeaderPriorityCheckInterval": duration(round(options.priority_check_s * SECOND_NS)),
        "dashboard": _DASHBOARD,
        "replication-mode": replication_mode(settings),
        "keyspace": keyspace(settings),
        "micro-service": section("micro-service", settings, cluster),
        "controller": _CONTROLLER,
    }
    elsewhere = {
        OTHER_NAMES.get(name, name): value
        for name, value in options.shown.items()
        if name.partition(".")[0] not in AGREED_ON
    }
    return _with_file_values(shown, elsewhere)


def _with_file_values(shown: Json, values: Mapping[str, Json]) -> Json:
    """Return a copy of the document `shown` with `values` from the configuration file applied by dotted name."""
    for name, value in values.items():
        table, _, rest = name.partition(".")
        if rest and isinstance(shown.get(table), dict):
            shown = shown | {table: _with_file_values(shown[table], {rest: value})}
        elif not rest and (table in shown or not shown):
            shown = shown | {table: _in_form_of(shown.get(table), value)}
    return shown


def _in_form_of(usual: Json, value: Json) -> Json:
    """Format `value` as PD would for a setting whose default is `usual`.

    Some booleans become strings, and durations are normalised to Go's format.
    """
    if isinstance(usual, str) and isinstance(value, bool):
        return _text(value)
    if isinstance(usual, str) and isinstance(value, str) and (span := parse_duration(value)) is not None:
        return duration(span)
    return value
