"""Test that a region that needed no repair is skipped by the checkers only until something relevant changes."""

import pytest
from placement_world import World

from drillyard.emulator.placement.checkers import ReplicaChecker
from drillyard.emulator.placement.rules import PLACEMENT_RULES_KEY, PlacementRuleSet, default_rule
from drillyard.emulator.placement.settings import PlacementSettings
from drillyard.wire import drillpb, metapb

REGIONS = 2
NO_BALANCING = {"region-schedule-limit": 0, "leader-schedule-limit": 0}
REPAIR_S = 90


@pytest.fixture
def world(monkeypatch):
    """A cluster whose regions are on stores 1 to 3 and are being skipped. Store 4 is empty."""
    world = World(1, 4, NO_BALANCING | {"location-labels": "zone", "max-store-down-time": "2m"})
    world.bootstrap(REGIONS, size=1, voters=3)
    for store_id, rack in zip(world.stores, "abbc", strict=True):
        world.label(store_id, zone=f"z{store_id}", rack=rack)
    world.run(15)
    with monkeypatch.context() as patch:
        patch.setattr(ReplicaChecker, "check", lambda *_: pytest.fail("an unchanged region was checked again"))
        world.run(15)
    assert stores_in_use(world) == {1, 2, 3}
    return world


def stores_in_use(world):
    return {store_id for store_id, peers in world.counts().items() if peers}


def change_default_rule(world, **fields):
    rule = default_rule(PlacementSettings(location_labels=("zone",))) | fields
    rules = PlacementRuleSet.from_settings({}, PlacementSettings()).with_change(lambda new: new.put(rule), now_s=0)
    world.apply(drillpb.PdCommand(setting=drillpb.PdSetting(key=PLACEMENT_RULES_KEY, value=rules.to_json())))


def restart_in_zone(world, store_id, zone):
    labels = [metapb.StoreLabel(key="zone", value=zone)]
    store = metapb.Store(id=store_id, address=f"s{store_id}", version="8.1.0", labels=labels)
    world.apply(drillpb.PdCommand(put_store=store))


CHANGES = {
    "offline store": lambda world: world.apply(
        drillpb.PdCommand(remove_store=drillpb.PdStoreRemoval(store_id=3, replicas=3))
    ),
    "store labels": lambda world: world.label(3, zone="z2"),
    "store labels at restart": lambda world: restart_in_zone(world, 3, "z2"),
    "location-labels": lambda world: world.set({"location-labels": "rack"}),
    "max-replicas": lambda world: world.set({"max-replicas": 4}),
    "rule count": lambda world: change_default_rule(world, count=4),
    "rule constraint": lambda world: change_default_rule(
        world, label_constraints=[{"key": "zone", "op": "notIn", "values": ["z3"]}]
    ),
}


@pytest.mark.parametrize("change", CHANGES.values(), ids=CHANGES)
def test_the_patrol_repairs_skipped_regions_after_a_change(world, change):
    change(world)
    world.run(2)
    assert world.orders
    world.run(REPAIR_S)
    assert world.counts()[4] == REGIONS


@pytest.mark.parametrize("change", CHANGES.values(), ids=CHANGES)
def test_a_heartbeat_starts_the_repair_without_the_patrol(world, change):
    change(world)
    region = next(iter(world.regions.values()))
    world.report(region)
    assert list(world.coordinator.placement.controller.running) == [region.meta.id]


def test_down_peers_are_replaced_once_their_store_is_down(world):
    world.kill(3)
    world.run(60)
    assert all(report.request.down_peers for report in world.coordinator.reports.regions.values())
    assert stores_in_use(world) == {1, 2, 3}
    world.run(60 + REPAIR_S)
    assert stores_in_use(world) == {1, 2, 4}


def test_a_region_that_loses_a_peer_is_repaired(world):
    region = next(iter(world.regions.values()))
    del region.meta.peers[-1]
    region.meta.region_epoch.conf_ver += 1
    world.run(REPAIR_S)
    assert world.find_problems(3) == []


@pytest.mark.parametrize("change", CHANGES.values(), ids=CHANGES)
def test_a_repair_without_a_target_store_is_retried(world, change):
    world.kill(4)
    world.run(30)
    change(world)
    world.run(15)
    assert world.counts()[4] == 0
    world.revive(4)
    world.run(REPAIR_S)
    assert world.counts()[4] == REGIONS


def test_skipped_regions_are_merged_after_the_split_merge_interval(world):
    world.set({"split-merge-interval": "1m"})
    world.run(15)
    assert len(world.regions) == REGIONS
    world.run(REPAIR_S)
    assert len(world.regions) == 1
