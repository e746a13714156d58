"""Exports the leader's scheduling settings, store limits and scheduler states under real PD's metric names."""

from __future__ import annotations

from collections import Counter
from typing import TYPE_CHECKING

from drillyard.emulator.host.metrics import Registry
from drillyard.wire import metapb

if TYPE_CHECKING:
    from drillyard.emulator.pd.leadership import PdLeadership

SETTINGS = (  # the settings in real PD's pd_config_status metric that the emulator implements
    *("leader_schedule_limit", "region_schedule_limit", "merge_schedule_limit", "replica_schedule_limit"),
    *("hot_region_schedule_limit", "hot_region_cache_hits_threshold", "max_replicas", "max_snapshot_count"),
    *("max_pending_peer_count", "max_merge_region_size", "merge_key_limit"),
    *("low_space_ratio", "tolerant_size_ratio"),
    *("enable_make_up_replica", "enable_remove_down_replica"),
    *("enable_remove_extra_replica", "enable_replace_offline_replica"),
)
LABEL_OVERRIDES = {"enable_make_up_replica": "enable-makeup-replica", "merge_key_limit": "max-merge-region-keys"}


class SettingsMetrics:
    def __init__(self, registry: Registry) -> None:
        gauge = registry.gauge
        self._settings = gauge("pd_config_status", "Status of the scheduling configurations.", ("type",))
        self._limits = gauge("pd_cluster_store_limit", "Store limit in operations per minute.", ("store", "type"))
        self._labels = gauge("pd_cluster_placement_status", "Number of stores per label value.", ("type", "name"))
        self._schedulers = gauge("pd_scheduler_status", "Whether a scheduler is allowed to run.", ("kind", "type"))
        self._cluster = gauge("pd_cluster_metadata", "Cluster ID, reported in the type label.", ("type",))

    def clear(self) -> None:
        for family in (self._settings, self._limits, self._labels, self._schedulers, self._cluster):
            family.clear()

    def update(self, leadership: PdLeadership) -> None:
        cluster, settings = leadership.consensus.cluster, leadership.settings.placement_settings()
        self._cluster.labels(f"cluster{cluster.cluster_id}").set(0)
        for field in SETTINGS:
            self._settings.labels(LABEL_OVERRIDES.get(field, field.replace("_", "-"))).set(
                float(getattr(settings, field))
            )
        found: Counter[str] = Counter()
        for store_id, store in sorted(cluster.stores.items()):
            if store.state == metapb.Tombstone:
                continue
            profile = cluster.store_records.profile(store_id)
            self._limits.labels(store_id, "add-peer").set(profile.add_peer)
            self._limits.labels(store_id, "remove-peer").set(profile.remove_peer)
            values = {label.key: label.value for label in store.labels}
            found.update(f"{key}:{values.get(key) or 'unknown'}" for key in settings.location_labels)
        for name, count in found.items():
            self._labels.labels("label", name).set(count)
        schedulers = leadership.placement.schedulers
        for name in schedulers.all:
            is_paused = schedulers.active_pause(name, leadership.clock.now_ns()) is not None
            self._schedulers.labels(name, "allow").set(int(not is_paused))
