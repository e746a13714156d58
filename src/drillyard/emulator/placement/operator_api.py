"""Handles explicit scheduling requests: `pd-ctl operator add`, and scatter and split requests from clients.

Requests are validated in the same order and with the same messages as in the real PD. A rejected request raises
`OperatorRefused` with the matching HTTP status. Admin operators take precedence over automatic scheduling and bypass
the store limits. Names and formats follow the HTTP API, and the gRPC service reuses some of the methods.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import Any

from msgspec import Struct

from drillyard.emulator.placement.builder import OperatorBuilder
from drillyard.emulator.placement.checkers import RegionCheckContext, plan_merge
from drillyard.emulator.placement.cluster_view import ClusterView, RegionView
from drillyard.emulator.placement.operators import (
    OperatorBuildError,
    OperatorKind,
    PlacementOperator,
    build_split_operator,
)
from drillyard.emulator.placement.placement import PlacementScheduler
from drillyard.emulator.placement.rule_fit import is_replicated
from drillyard.emulator.placement.scatter import success_percentage
from drillyard.wire import metapb, pdpb
from drillyard.wire.keys import from_hex

CANNOT_ADD = "[PD:operator:ErrAddOperator]failed to add operator, maybe already have one"
ROLES = {
    "voter": metapb.Voter,
    "leader": metapb.Voter,
    "follower": metapb.Voter,
    "learner": metapb.Learner,
}
POLICIES = {"SCAN": pdpb.SCAN, "APPROXIMATE": pdpb.APPROXIMATE, "USEKEY": pdpb.USEKEY}
Json = Any


class OperatorRefused(Exception):
    """A scheduling request was rejected. Carries PD's error message and the HTTP status."""

    def __init__(self, message: str, status: int = 500) -> None:
        super().__init__(message)
        self.message = message
        self.status = status


class OperatorApi(Struct, frozen=True):
    """Creates scheduling operators on request, based on one cluster view."""

    placement: PlacementScheduler
    cluster_view: ClusterView

    @classmethod
    def from_placement(cls, placement: PlacementScheduler, now_ns: int) -> OperatorApi:
        return cls(placement, placement.cluster_view(now_ns))

    def add(self, wanted: Mapping[str, Json]) -> Json:
        """Handle the body of a `POST /operators` request. Return any response data, or None for plain success."""
        name = wanted.get("name")
        if not isinstance(name, str):
            raise OperatorRefused("missing operator name", 400)
        handler = HANDLERS.get(name)
        if handler is None:
            raise OperatorRefused("unknown operator", 400)
        try:
            return handler(self, wanted)
        except OperatorBuildError as error:
            raise OperatorRefused(str(error)) from error

    # ---- shared validation and lookups ----

    def region(self, region_id: int) -> RegionView:
        region = self.cluster_view.region(region_id)
        if region is None:
            raise OperatorRefused(f"[PD:region:ErrRegionNotFound]region {region_id} not found")
        return region

    def new_region_check(self, region: RegionView) -> RegionCheckContext:
        return self.placement.new_region_check(region, self.cluster_view)

    def new_builder(self, desc: str, region: RegionView, *, may_be_joint: bool = False) -> OperatorBuilder:
        return OperatorBuilder(desc, region, self.new_region_check(region).tools, may_be_joint=may_be_joint)

    def start_operators(self, *operators: PlacementOperator) -> None:
        if not self.placement.controller.add(self.cluster_view, *operators):
            raise OperatorRefused(CANNOT_ADD)

    def validate_target_store(self, store_id: int) -> None:
        """Raise `OperatorRefused` if the target store is a tombstone, unknown or unhealthy."""
        if self.cluster_view.is_tombstone(store_id):
            raise OperatorRefused(f"[PD:core:ErrStoreRemoved]store {store_id} has been removed")
        store = self.cluster_view.store(store_id)
        if store is None:
            raise OperatorRefused(f"[PD:core:ErrStoreNotFound]store {store_id} not found")
        if store.is_unhealthy:
            raise OperatorRefused(f"[PD:core:ErrStoreUnhealthy]store {store_id} is unhealthy")

    # ---- leaders and peers ----

    def transfer_leader(self, wanted: Mapping[str, Json]) -> None:
        region_id = _read_uint(wanted, "region_id", "missing region id")
        store_id = _read_uint(wanted, "to_store_id", "missing store id to transfer leader to")
        region = self.region(region_id)
        if region.voter_on(store_id) is None:
            raise OperatorRefused(f"region has no voter in store {store_id}")
        builder = self.new_builder("admin-transfer-leader", region, may_be_joint=True)
        self.start_operators(builder.set_leader(store_id).build(OperatorKind.ADMIN))

    def transfer_region(self, wanted: Mapping[str, Json]) -> None:
        region_id = _read_uint(wanted, "region_id", "missing region id")
        stores = _read_uint_list(wanted.get("to_store_ids"), "invalid store ids to transfer region to")
        if not stores:
            raise OperatorRefused("missing store ids to transfer region to", 400)
        given = wanted.get("peer_roles")
        roles = given if isinstance(given, list) and len(given) == len(stores) else [""] * len(stores)
        region = self.region(region_id)
        if self.cluster_view.placing.enable_placement_rules and not all(
            isinstance(role, str) and role for role in roles
        ):
            raise OperatorRefused("transfer region without peer role is not supported when placement rules enabled")
        for store_id in stores:
            self.validate_target_store(store_id)
        by_store = {store_id: str(role or "voter") for store_id, role in zip(stores, roles, strict=True)}
        if unknown := [role for role in by_store.values() if role not in ROLES]:
            raise OperatorRefused(f"invalid peer role {unknown[0]}")
        leaders = [store_id for store_id, role in by_store.items() if role == "leader"]
        if len(leaders) > 1:
            raise OperatorRefused("region cannot have multiple leaders")
        if not leaders and "voter" not in by_store.values():
            raise OperatorRefused("region need at least 1 voter or leader")
        builder = self.new_builder("admin-move-region", region)
        builder.set_peers({store_id: ROLES[role] for store_id, role in by_store.items()})
        builder.set_followers(store_id for store_id, role in by_store.items() if role == "follower")
        if leaders:
            builder.set_leader(leaders[0])
        self.start_operators(builder.build(OperatorKind.ADMIN))

    def transfer_peer(self, wanted: Mapping[str, Json]) -> None:
        region_id = _read_uint(wanted, "region_id", "missing region id")
        source = _read_uint(wanted, "from_store_id", "invalid store id to transfer peer from")
        target = _read_uint(wanted, "to_store_id", "invalid store id to transfer peer to")
        region = self.region(region_id)
        peer = region.peer_on(source)
        if peer is None:
            raise OperatorRefused(f"region has no peer in store {source}")
        self.validate_target_store(target)
        self.start_operators(
            self.new_builder("admin-move-peer", region)
            .remove_peer(source)
            .add_peer(target, peer.role)
            .build(OperatorKind.ADMIN)
        )

    def add_peer(self, wanted: Mapping[str, Json]) -> None:
        self._add_peer(wanted, "admin-add-peer", metapb.Voter)

    def add_learner(self, wanted: Mapping[str, Json]) -> None:
        self._add_peer(wanted, "admin-add-learner", metapb.Learner)

    def _add_peer(self, wanted: Mapping[str, Json], desc: str, role: metapb.PeerRole) -> None:
        region_id = _read_uint(wanted, "region_id", "missing region id")
        store_id = _read_uint(wanted, "store_id", "invalid store id to transfer peer to")
        region = self.region(region_id)
        if region.peer_on(store_id) is not None:
            raise OperatorRefused(f"region already has peer in store {store_id}")
        self.validate_target_store(store_id)
        self.start_operators(self.new_builder(desc, region).add_peer(store_id, role).build(OperatorKind.ADMIN))

    def remove_peer(self, wanted: Mapping[str, Json]) -> None:
        region_id = _read_uint(wanted, "region_id", "missing region id")
        store_id = _read_uint(wanted, "store_id", "invalid store id to transfer peer to")
        region = self.region(region_id)
        if region.peer_on(store_id) is None:
            raise OperatorRefused(f"region has no peer in store {store_id}")
        self.start_operators(
            self.new_builder("admin-remove-peer", region).remove_peer(store_id).build(OperatorKind.ADMIN)
        )

    # ---- merge, split and scatter ----

    def merge_region(self, wanted: Mapping[str, Json]) -> None:
        source = self.region(_read_uint(wanted, "source_region_id", "missing region id"))
        target = self.region(_read_uint(wanted, "target_region_id", "invalid target region id to merge to"))
        for region in (source, target):
            if not region.is_healthy or not is_replicated(region, self.cluster_view):
                raise OperatorRefused(f"[PD:region:ErrRegionAbnormalPeer]region {region.id} has abnormal peer")
        follows = source.meta.start_key == target.meta.end_key and source.meta.start_key
        precedes = source.meta.end_key == target.meta.start_key and source.meta.end_key
        if not follows and not precedes:
            raise OperatorRefused("[PD:region:ErrRegionNotAdjacent]two regions are not adjacent")
        self.start_operators(
            *plan_merge("admin-merge-region", self.new_region_check(source), target, OperatorKind.ADMIN)
        )

    def split_region(self, wanted: Mapping[str, Json]) -> None:
        region_id = _read_uint(wanted, "region_id", "missing region id")
        policy = wanted.get("policy")
        if not isinstance(policy, str):
            raise OperatorRefused("missing split policy", 400)
        texts = wanted.get("keys") or []
        if not isinstance(texts, list) or not all(isinstance(each, str) for each in texts):
            raise OperatorRefused("bad format keys", 400)
        region = self.region(region_id)
        chosen = POLICIES.get(policy.upper())
        if chosen is None:
            raise OperatorRefused(f"check policy {policy} is not supported")
        keys: list[bytes] = []
        for text in texts if chosen == pdpb.USEKEY else ():
            try:
                keys.append(from_hex(text))
            except ValueError as error:
                raise OperatorRefused(f"split key {text} is not in hex format") from error
        self.start_operators(build_split_operator("admin-split-region", region, OperatorKind.ADMIN, chosen, keys))

    def scatter_region(self, wanted: Mapping[str, Json]) -> None:
        region = self.region(_read_uint(wanted, "region_id", "missing region id"))
        if self.cluster_view.is_hot(region.id):
            raise OperatorRefused(f"region {region.id} is a hot region")
        self.scatter(region, _read_string(wanted, "group"))

    def scatter_regions(self, wanted: Mapping[str, Json]) -> Json:
        start, end = _read_string(wanted, "start_key"), _read_string(wanted, "end_key")
        if start and end:
            try:
                within = self.cluster_view.regions_in_range(from_hex(start), from_hex(end))
            except ValueError as error:
                return {"processed-percentage": 0, "error": f"encoding/hex: {error}"}
            region_ids: Sequence[int] = [region.id for region in within]
        else:
            region_ids = _read_uint_list(wanted.get("region_ids"), "region_ids is invalid")
        try:
            self.check_scatter(region_ids)
            failed = self.scatter_all(region_ids, _read_string(wanted, "group"))
        except OperatorRefused as refused:
            return {"processed-percentage": 0, "error": refused.message}
        return {"processed-percentage": success_percentage(len(region_ids) - len(failed), len(failed)), "error": ""}

    def scatter(self, region: RegionView, group: str) -> None:
        operator = self.placement.scatterer.scatter(self.new_region_check(region), group)
        if operator is not None:
            self.start_operators(operator)

    def check_scatter(self, region_ids: Sequence[int]) -> None:
        """Validate a scatter request as the real PD does.

        Raise `OperatorRefused` if `region_ids` is empty, or if its only entry is an unknown region.
        """
        if not region_ids:
            raise OperatorRefused("empty region")
        if len(region_ids) == 1 and self.cluster_view.region(region_ids[0]) is None:
            raise OperatorRefused("region not found")

    def scatter_all(self, region_ids: Sequence[int], group: str) -> list[int]:
        """Scatter the regions and return the ids of those that failed. Retrying is left to the caller."""
        failed: list[int] = []
        for region_id in region_ids:
            region = self.cluster_view.region(region_id)
            try:
                if region is None:
                    raise OperatorRefused(f"failed to find region {region_id}")
                self.scatter(region, group)
            except (OperatorRefused, OperatorBuildError):
                failed.append(region_id)
        return failed

    def split_at(self, keys: Sequence[bytes]) -> dict[int, list[bytes]]:
        """Start splitting regions at `keys`. Return {region id: split keys} for the splits that started."""
        by_region: dict[int, list[bytes]] = {}
        for key in sorted(set(keys)):
            found = self.cluster_view.region_for_key(key)
            if found is not None and found.meta.start_key != key and is_replicated(found, self.cluster_view):
                by_region.setdefault(found.id, []).append(key)
        for region_id, mine in list(by_region.items()):
            try:
                operator = build_split_operator(
                    "region-splitter", self.region(region_id), OperatorKind.NONE, pdpb.USEKEY, mine
                )
                self.start_operators(operator)
            except (OperatorRefused, OperatorBuildError):
                del by_region[region_id]
        return by_region


HANDLERS: dict[str, Callable[[OperatorApi, Mapping[str, Json]], Json]] = {
    "transfer-leader": OperatorApi.transfer_leader,
    "transfer-region": OperatorApi.transfer_region,
    "transfer-peer": OperatorApi.transfer_peer,
    "add-peer": OperatorApi.add_peer,
    "add-learner": OperatorApi.add_learner,
    "remove-peer": OperatorApi.remove_peer,
    "merge-region": OperatorApi.merge_region,
    "split-region": OperatorApi.split_region,
    "scatter-region": OperatorApi.scatter_region,
    "scatter-regions": OperatorApi.scatter_regions,
}


def _read_uint(wanted: Mapping[str, Json], key: str, missing: str) -> int:
    """Read an unsigned 64-bit integer from a request body, truncating any fraction."""
    value = wanted.get(key)
    if isinstance(value, bool) or not isinstance(value, int | float) or not 0 <= value < 1 << 64:
        raise OperatorRefused(missing, 400)
    return int(value)


def _read_uint_list(value: Json, invalid: str) -> list[int]:
    if not isinstance(value, list):
        raise OperatorRefused(invalid, 400)
    return [_read_uint({"": each}, "", invalid) for each in value]


def _read_string(wanted: Mapping[str, Json], key: str) -> str:
    value = wanted.get(key)
    return value if isinstance(value, str) else ""
