"""Store records in PD's replicated state: registration, life cycle, labels, weights and limits.

A store is *Up* after it registers (`put`), *Offline* while it is being removed (`remove`), and a *Tombstone* once it
holds no regions. An Offline store can return to Up. Tombstone is final: the id is never reused, and the record
remains until it is deleted. A store declared physically destroyed cannot return, and its address can be reused
immediately.

This module has no access to regions or settings, so region and replica counts are passed as arguments. A rejected
command changes nothing and returns the real PD's error message. The `checkers` module moves regions off Offline
stores.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Sequence

from drillyard.emulator.placement.go_text import go_text
from drillyard.emulator.placement.outcomes import DONE, CommandOutcome, Refusal, refuse
from drillyard.wire import drillpb, metapb, pdpb

DEFAULT_STORE_LIMIT = 15.0  # default store limit, in peer additions or removals per minute
UNLIMITED_RATE = 1e8
TOMBSTONE_KEPT_NS = 30 * 24 * 3600 * 10**9
Version = tuple[int, int, int]

_LABEL_KEY = r"^[$]?[A-Za-z0-9]([-A-Za-z0-9_./]*[A-Za-z0-9])?$"
_LABEL_VALUE = r"^[-A-Za-z0-9_./]*$"


class StoreRecords:
    def __init__(self) -> None:
        self.metas: dict[int, metapb.Store] = {}
        self._profiles: dict[int, drillpb.PdStoreProfile] = {}

    # ---- queries ----

    def profile(self, store_id: int) -> drillpb.PdStoreProfile:
        return self._profiles.get(store_id) or drillpb.PdStoreProfile(
            store_id=store_id,
            leader_weight=1,
            region_weight=1,
            add_peer=DEFAULT_STORE_LIMIT,
            remove_peer=DEFAULT_STORE_LIMIT,
        )

    def profiles(self) -> list[drillpb.PdStoreProfile]:
        """Return the profiles of the stores whose weights or limits have been changed."""
        return list(self._profiles.values())

    def load(self, metas: Iterable[metapb.Store], profiles: Iterable[drillpb.PdStoreProfile]) -> None:
        self.metas.update({store.id: store for store in metas})
        self._profiles.update({profile.store_id: profile for profile in profiles})

    def lowest_version(self) -> tuple[Version, str]:
        """Return the lowest version among non-tombstone stores, both parsed and as text."""
        living = [store for store in self.metas.values() if store.state != metapb.Tombstone]
        versions = [(parse_version(store.version) or (0, 0, 0), store.version) for store in living]
        return min(versions, default=((0, 0, 0), ""))

    # ---- registration ----

    def put(self, store: metapb.Store, cluster_version: str) -> CommandOutcome:
        known = self.metas.get(store.id)
        if known is not None and known.state == metapb.Tombstone:
            return CommandOutcome(refusal=Refusal(pdpb.STORE_TOMBSTONE, "store is tombstone"))
        if store.id == 0:
            return refuse(f"invalid put store {go_text(store)}")
        version = parse_version(store.version)
        if version is None:
            mistake = f"{store.version} is not in dotted-tri format"
            version_error = f"[PD:semver:ErrSemverNewVersion]{mistake}: {mistake}"
            return refuse(f"invalid put store {go_text(store)}, error: {version_error}")
        if not is_compatible(parse_version(cluster_version) or (0, 0, 0), version):
            return refuse(f"version should compatible with version  {cluster_version}, got {store.version}")
        for other in self.metas.values():
            if other.id != store.id and other.address == store.address and _reserves_address(other):
                return refuse(f"duplicated store address: {go_text(store)}, already registered by {go_text(other)}")
        self.upsert(store)
        return DONE

    def upsert(self, store: metapb.Store) -> None:
        """Insert or update a store's record without validation, preserving the fields that PD manages."""
        known = self.metas.get(store.id)
        taken = metapb.Store()
        taken.CopyFrom(store)
        taken.state = metapb.Up
        taken.node_state = metapb.Preparing
        if known is not None:
            taken.state, taken.node_state = known.state, known.node_state
            taken.physically_destroyed = known.physically_destroyed
            taken.last_heartbeat = known.last_heartbeat
            labels = merged_labels(known.labels, store.labels)
            del taken.labels[:]
            taken.labels.extend(labels)
        self.metas[store.id] = taken

    def record_heartbeat(self, store_id: int, at_ns: int) -> CommandOutcome:
        store = self.metas.get(store_id)
        if store is None:
            return refuse(f"store {store_id} not found")
        store.last_heartbeat = max(store.last_heartbeat, at_ns)
        if store.node_state == metapb.Preparing:
            store.node_state = metapb.Serving
        return DONE

    # ---- removal ----

    def remove(self, removal: drillpb.PdStoreRemoval) -> CommandOutcome:
        """Mark a store Offline, unless that would leave fewer Up stores than the replica count."""
        store = self.metas.get(removal.store_id)
        if store is None:
            return _no_such_store(removal.store_id)
        if store.state == metapb.Offline and store.physically_destroyed == removal.physically_destroyed:
            return DONE
        if store.state == metapb.Tombstone:
            return refuse(f"[PD:core:ErrStoreRemoved]store {store.id} has been removed")
        if store.physically_destroyed:
            return _store_destroyed_error(store.id)
        if store.state == metapb.Up and not removal.physically_destroyed:
            left = sum(1 for meta in self.metas.values() if meta.state == metapb.Up) - 1
            if left < removal.replicas:
                return refuse(
                    f"[PD:core:ErrStoresNotEnough]can not remove store {store.id} since the number of up stores would "
                    f"be {left} while need {removal.replicas}"
                )
        store.state, store.node_state = metapb.Offline, metapb.Removing
        store.physically_destroyed = removal.physically_destroyed
        profile = self.profile(store.id)
        if not profile.HasField("former_remove_peer"):
            profile.former_remove_peer = profile.remove_peer
        profile.remove_peer = UNLIMITED_RATE  # drain the store as fast as the other stores can accept its peers
        self._profiles[store.id] = profile
        return DONE

    def cancel_removal(self, store_id: int) -> CommandOutcome:
        """Cancel a store's removal, changing it from Offline back to Up."""
        store = self.metas.get(store_id)
        if store is None:
            return _no_such_store(store_id)
        if store.state == metapb.Tombstone:
            return refuse(f"[PD:core:ErrStoreRemoved]store {store_id} has been removed")
        if store.physically_destroyed:
            return _store_destroyed_error(store_id)
        if store.state == metapb.Offline:
            store.state, store.node_state = metapb.Up, metapb.Serving
            profile = self.profile(store_id)
            if profile.HasField("former_remove_peer"):
                profile.remove_peer = profile.former_remove_peer
                profile.ClearField("former_remove_peer")
                self._profiles[store_id] = profile
        return DONE

    def tombstone(self, store_id: int, regions: int) -> CommandOutcome:
        """Turn an Offline store that has no regions into a tombstone."""
        store = self.metas.get(store_id)
        if store is None:
            return _no_such_store(store_id)
        if store.state == metapb.Up:
            return refuse("[PD:cluster:ErrStoreIsUp]store is still up, please remove store gracefully")
        if regions:
            return refuse(f"store {store_id} still holds {regions} {'region' if regions == 1 else 'regions'}")
        return self.force_tombstone(store_id)

    def force_tombstone(self, store_id: int) -> CommandOutcome:
        """Turn a store into a tombstone even if it still holds regions, as unsafe recovery requires."""
        store = self.metas.get(store_id)
        if store is None:
            return _no_such_store(store_id)
        store.state, store.node_state = metapb.Tombstone, metapb.Removed
        self._profiles.pop(store_id, None)
        return DONE

    def delete_tombstone(self, store_id: int, regions: int) -> CommandOutcome:
        """Delete a tombstone's record, unless a region still has a peer on that store."""
        store = self.metas.get(store_id)
        if store is not None and store.state == metapb.Tombstone:
            if regions:
                return refuse(f"failed stores: {store_id}")
            self.drop(store_id)
        return DONE

    def drop(self, store_id: int) -> None:
        """Delete a store's record and profile unconditionally."""
        del self.metas[store_id]
        self._profiles.pop(store_id, None)

    # ---- labels, weights and limits ----

    def set_labels(self, wanted: drillpb.PdStoreLabels) -> CommandOutcome:
        store = self.metas.get(wanted.store_id)
        if store is None:
            return refuse(f"[PD:cluster:ErrInvalidStoreID]invalid store id {wanted.store_id}, not found")
        del store.labels[:]
        store.labels.extend(wanted.labels)
        return DONE

    def set_weight(self, wanted: drillpb.PdStoreWeight) -> CommandOutcome:
        if wanted.store_id not in self.metas:
            return _no_such_store(wanted.store_id)
        profile = self.profile(wanted.store_id)
        profile.leader_weight, profile.region_weight = wanted.leader, wanted.region
        self._profiles[wanted.store_id] = profile
        return DONE

    def set_limit(self, wanted: drillpb.PdStoreLimit) -> CommandOutcome:
        if wanted.store_id not in self.metas:
            return _no_such_store(wanted.store_id)
        profile = self.profile(wanted.store_id)
        if wanted.add_peer:
            profile.add_peer = wanted.rate
        if wanted.remove_peer:
            profile.remove_peer = wanted.rate
        self._profiles[wanted.store_id] = profile
        return DONE


def merged_labels(known: Iterable[metapb.StoreLabel], new: Iterable[metapb.StoreLabel]) -> list[metapb.StoreLabel]:
    """Merge `new` labels into `known`. Keys are case-insensitive, and an empty value deletes the label."""
    merged: dict[str, metapb.StoreLabel] = {}
    for label in (*known, *new):
        kept = merged.get(label.key.lower())
        merged[label.key.lower()] = metapb.StoreLabel(
            key=kept.key if kept is not None else label.key, value=label.value
        )
    return [label for label in merged.values() if label.value]


def find_label_format_error(labels: Iterable[metapb.StoreLabel]) -> str:
    """Return PD's error message for the first malformed label, or an empty string if all are valid."""
    for label in labels:
        for text, form in ((label.key, _LABEL_KEY), (label.value, _LABEL_VALUE)):
            if re.match(form, text) is None:
                return f'{text} does not match format "{form}"'
    return ""


def find_strict_label_error(labels: Sequence[metapb.StoreLabel], location_labels: Sequence[str]) -> str:
    """Return PD's error message if the labels violate `strictly-match-label`, or an empty string otherwise."""
    given = {label.key.lower(): label.value for label in labels}
    for key in location_labels:
        if not given.get(key.lower()):
            return f"label configuration is incorrect, need to specify the key: {key} "
    for label in labels:
        if label.key not in location_labels:
            return f"key matching the label was not found in the PD, store label key: {label.key} "
    return ""


def parse_version(text: str) -> Version | None:
    """Parse a version into (major, minor, patch), or return None if it is invalid.

    Pre-release and build suffixes are ignored. An empty string means 1.0.0.
    """
    if not text:
        return (1, 0, 0)
    parts = text.removeprefix("v").partition("-")[0].partition("+")[0].split(".")
    if len(parts) != 3 or not all(part.isascii() and part.isdigit() for part in parts):
        return None
    return int(parts[0]), int(parts[1]), int(parts[2])


def is_compatible(cluster: Version, store: Version) -> bool:
    """True if the store's version is newer than the cluster version, or has the same major and minor numbers."""
    return store > cluster or store[:2] == cluster[:2]


def _no_such_store(store_id: int) -> CommandOutcome:
    return refuse(f"[PD:core:ErrStoreNotFound]store {store_id} not found")


def _store_destroyed_error(store_id: int) -> CommandOutcome:
    return refuse(f"[PD:core:ErrStoreDestroyed]store {store_id} has been physically destroyed")


def _reserves_address(store: metapb.Store) -> bool:
    return store.state != metapb.Tombstone and not store.physically_destroyed
