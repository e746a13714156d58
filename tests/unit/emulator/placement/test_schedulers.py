"""Test single passes of each PD scheduler and of the region scatterer."""

from __future__ import annotations

from typing import Any

import pytest
from placement_bench import Bench, Health, summarise
from placement_world import World

from drillyard.emulator.placement.operators import OperatorBuildError, PlacementOperator
from drillyard.emulator.placement.schedulers import SCHEDULER_CLASSES, SchedulerManager, configured_schedulers
from drillyard.wire import drillpb, metapb


def filled(leaders: dict[int, int], others: str = "1 2 3", **placing: Any) -> Bench:
    """Return regions on stores 1 to 3, with the given leader count per store. Store 4 is empty."""
    bench = Bench(**placing).stores(1, 2, 3, 4)
    region_id = 10
    for store_id, number in leaders.items():
        for _ in range(number):
            keys = (b"%d" % region_id, b"%d" % (region_id + 1))
            bench.region(region_id, others, Health(leader=store_id), keys=keys)
            region_id += 1
    return bench


def turn(bench: Bench, name: str, args: dict[str, Any] | None = None) -> list[PlacementOperator]:
    context = bench.context()
    scheduler = SCHEDULER_CLASSES[f"{name}-scheduler"](f"{name}-scheduler", args or {})
    context.chooser.unled = scheduler.leader_transfer_blocked_stores()
    return scheduler.run(context) if scheduler.is_due(context) else []


# ---- balance ----


@pytest.mark.parametrize(
    ("leaders", "expected"),
    [
        ({1: 5, 2: 5, 3: 5}, 0),
        ({1: 10, 2: 5, 3: 1}, 0),  # within PD's tolerance of five leaders for each store
        ({1: 12, 2: 5, 3: 1}, 1),  # within the tolerance after one move
        ({1: 30, 2: 0, 3: 0}, 4),  # a batch
    ],
)
def test_leaders(leaders: dict[int, int], expected: int) -> None:
    moved = turn(filled(leaders), "balance-leader")
    assert len(moved) == expected
    for operator in moved:
        assert operator.desc == "balance-leader"
        assert operator.brief.startswith("transfer leader: store 1 to")
        assert operator.kind.text == "leader"


def test_leaders_by_size() -> None:
    bench = filled({1: 4, 2: 4, 3: 4}, leader_schedule_policy="size")
    for region_id in (10, 11, 12, 13):
        bench.region(region_id, "1 2 3", size=200, keys=(b"%d" % region_id, b"%d" % (region_id + 1)))
    assert len(turn(bench, "balance-leader")) > 0


@pytest.mark.parametrize("setting", [{"leader_schedule_limit": 0}, {"tolerant_size_ratio": 20.0}])
def test_settings_that_prevent_leader_balancing(setting: dict[str, Any]) -> None:
    assert turn(filled({1: 30, 2: 0, 3: 0}, **setting), "balance-leader") == []


def test_leaders_are_not_moved_to_a_store_that_is_silent_or_sick() -> None:
    bench = filled({1: 30, 2: 0, 3: 0})
    bench.store(2, silent_s=30)
    bench.store(3, is_busy=True)
    assert turn(bench, "balance-leader") == []


def test_regions_go_to_the_empty_store() -> None:
    (operator,) = turn(filled({1: 4, 2: 4, 3: 4}), "balance-region")
    assert operator.desc == "balance-region"
    assert operator.brief.endswith("to [4]")
    assert operator.kind.text in ("region", "region,leader")


@pytest.mark.parametrize("setting", [{"region_schedule_limit": 0}, {"tolerant_size_ratio": 50.0}, {"max_replicas": 5}])
def test_settings_that_prevent_region_balancing(setting: dict[str, Any]) -> None:
    assert turn(filled({1: 4, 2: 4, 3: 4}, **setting), "balance-region") == []


def test_balancing_preserves_zone_isolation() -> None:
    bench = Bench(location_labels=("zone",))
    bench.stores(1, 2, 3, 4, labels={1: "a", 2: "b", 3: "c", 4: "c"})
    for region_id in range(10, 20):
        bench.region(region_id, "1 2 3", keys=(b"%d" % region_id, b"%d" % (region_id + 1)))
    (operator,) = turn(bench, "balance-region")
    assert operator.brief == "mv peer: store [3] to [4]"


def test_weights() -> None:
    bench = filled({1: 20, 2: 20, 3: 20})
    weight = drillpb.PdStoreWeight(store_id=1, leader=0.1, region=1)
    bench.cluster.apply(drillpb.PdCommand(weigh_store=weight).SerializeToString())
    assert {each.brief.split(" to ")[0] for each in turn(bench, "balance-leader")} == {"transfer leader: store 1"}


# ---- hot regions ----


def run_hot_scheduler(bench: Bench) -> list[PlacementOperator]:
    """Run the hot region scheduler until it moves something. Each pass picks reads or writes at random."""
    for _ in range(8):
        if moved := turn(bench, "balance-hot-region"):
            return moved
    return []


def test_a_hot_leader_goes_to_the_least_loaded_follower() -> None:
    bench = filled({1: 3, 2: 1, 3: 1})
    for region_id, rate in ((10, 5), (11, 4), (13, 2)):
        bench.flow(region_id, rate)
    (operator,) = run_hot_scheduler(bench)
    assert summarise([operator]) == ["transfer-hot-write-leader: transfer leader: store 1 to 3"]
    assert operator.kind.text == "hot-region,leader"
    assert bench.placement.controller.add(bench.cluster_view(), operator)
    for _ in range(4):
        for other in run_hot_scheduler(bench):
            assert other.region_id != operator.region_id, (
                "a region must not be scheduled again while its move is pending"
            )
            assert "leader" not in other.desc, "leaders are even now"


def test_a_hot_peer_moves_to_the_idle_store_when_leaders_are_even() -> None:
    bench = filled({1: 2, 2: 2, 3: 2})
    for region_id in (10, 12, 14):
        bench.flow(region_id, 5)
    (operator,) = run_hot_scheduler(bench)
    assert operator.desc == "move-hot-write-peer"
    assert operator.brief.endswith("to [4]")


def test_one_hot_region_alone_is_left_where_it_is() -> None:
    bench = Bench().stores(1, 2, 3)
    bench.region(7, "1 2 3")
    bench.flow(7, 50)
    assert run_hot_scheduler(bench) == []
    assert bench.cluster_view().is_hot(7)


def test_other_schedulers_skip_hot_regions() -> None:
    bench = filled({1: 30, 2: 0, 3: 0})
    for region_id in range(10, 40):
        bench.flow(region_id, 1)
    assert turn(bench, "balance-leader") == []
    assert turn(bench, "balance-region") == []
    with pytest.raises(OperatorBuildError, match="region 10 is hot"):
        bench.placement.scatterer.scatter(bench.placement.new_region_check(bench.view(10), bench.cluster_view()), "")


# ---- leader eviction and optional schedulers ----


def test_leaders_are_evicted() -> None:
    moved = turn(filled({1: 5, 2: 0, 3: 0}), "evict-leader", {"store-id-ranges": {"1": []}})
    assert len(moved) == 3
    for operator in moved:
        assert operator.brief.startswith("evict leader: from store 1 to one in [2 3], or to ")


def test_nobody_brings_leaders_to_an_evicted_store() -> None:
    bench = filled({1: 0, 2: 30, 3: 0})
    context = bench.context()
    context.chooser.unled = frozenset({1})
    moved = SCHEDULER_CLASSES["balance-leader-scheduler"]("balance-leader-scheduler", {}).run(context)
    assert {each.brief for each in moved} == {"transfer leader: store 2 to 3"}


def test_leaders_are_granted() -> None:
    (operator,) = turn(filled({1: 5, 2: 0, 3: 0}), "grant-leader", {"store-id-ranges": {"3": []}})
    assert summarise([operator]) == ["grant-leader: transfer leader: store 1 to 3"]


@pytest.mark.parametrize(
    ("scores", "evicted"), [({}, []), ({2: 99}, []), ({2: 100}, [2]), ({2: 100, 3: 79}, [2]), ({2: 100, 3: 80}, [])]
)
def test_a_slow_store_is_evicted_if_it_is_the_only_one(scores: dict[int, int], evicted: list[int]) -> None:
    bench, schedulers = filled({1: 3, 2: 3, 3: 3}), SchedulerManager()
    for store_id, score in scores.items():
        bench.store(store_id, slow_score=score)
    schedulers.sync_with_settings({})
    schedulers.run("evict-slow-store-scheduler", bench.context())
    assert [store for change in schedulers.take_changes() for store in change.args["evict-stores"]] == evicted


def test_a_slow_store_has_no_leaders_until_it_has_recovered() -> None:
    world = World(1, 3, {"scheduler.evict-slow-store-scheduler": {"recovery-duration": 200}})
    world.bootstrap(30, 96, voters=3)

    def leads_after(seconds: float, score: int) -> bool:
        world.stores[1].slow_score = score
        world.run(seconds)
        return any(
            peer.id == one.leader and peer.store_id == 1 for one in world.regions.values() for peer in one.meta.peers
        )

    assert leads_after(20, 1)
    assert not leads_after(40, 100)
    world.lead()
    assert not leads_after(60, 1), "the eviction must survive a PD leader change"
    assert not leads_after(160, 2)
    assert leads_after(40, 1)


@pytest.mark.parametrize("name", ["shuffle-leader", "shuffle-region"])
def test_shuffle_schedulers(name: str) -> None:
    assert len(turn(filled({1: 2, 2: 2, 3: 2}), name)) == 1


# ---- scheduler timing and configuration ----


def test_idle_scheduler_backs_off() -> None:
    bench = filled({1: 1, 2: 1, 3: 1})
    scheduler = SCHEDULER_CLASSES["balance-leader-scheduler"]("balance-leader-scheduler", {})
    waits: list[int] = []
    for _ in range(40):
        scheduler.run(bench.context())
        waits.append(scheduler.next_ns - bench.now_ns)
        assert not scheduler.is_due(bench.context())
        bench.now_ns = scheduler.next_ns
    assert waits == sorted(waits)
    assert (waits[0], waits[-1]) == (13 * 10**6, 5 * 10**9)


def test_scheduler_list_comes_from_replicated_settings() -> None:
    defaults = list(configured_schedulers({}))
    assert defaults[:2] == ["balance-region-scheduler", "balance-leader-scheduler"]
    settings = {"scheduler.balance-region-scheduler": "null", "scheduler.shuffle-leader-scheduler": "{}", "x": "1"}
    assert list(configured_schedulers(settings)) == [*defaults[1:], "shuffle-leader-scheduler"]


def test_pause_expires_or_can_be_cancelled() -> None:
    schedulers = SchedulerManager()
    schedulers.sync_with_settings({})
    schedulers.pause("balance-leader-scheduler", 5, 10)
    assert schedulers.active_pause("balance-leader-scheduler", 6) == (5, 5 + 10 * 10**9)
    assert schedulers.active_pause("balance-leader-scheduler", 6 + 10 * 10**9) is None
    schedulers.pause("balance-leader-scheduler", 5, 0)
    assert schedulers.active_pause("balance-leader-scheduler", 6) is None


# ---- scattering ----


def test_a_group_is_spread_evenly() -> None:
    bench = filled({1: 8, 2: 0, 3: 0})
    for region_id in range(10, 18):
        bench.placement.scatterer.scatter(
            bench.placement.new_region_check(bench.view(region_id), bench.cluster_view()), "g"
        )
    group = bench.placement.scatterer._groups["g"]
    assert {store_id: group.peers[store_id] for store_id in (1, 2, 3, 4)} == {1: 6, 2: 6, 3: 6, 4: 6}
    assert {store_id: group.leaders[store_id] for store_id in (1, 2, 3, 4)} == {1: 2, 2: 2, 3: 2, 4: 2}


def test_under_replicated_region_is_not_scattered() -> None:
    bench = Bench().stores(1, 2, 3)
    bench.region(7, "1 2")
    with pytest.raises(OperatorBuildError, match="region 7 is not fully replicated"):
        bench.placement.scatterer.scatter(bench.placement.new_region_check(bench.view(7), bench.cluster_view()), "")


def test_a_region_alone_stays_where_it_is() -> None:
    bench = Bench().stores(1, 2, 3)
    bench.region(7, "1 2 3")
    assert (
        bench.placement.scatterer.scatter(bench.placement.new_region_check(bench.view(7), bench.cluster_view()), "")
        is None
    )
    assert bench.cluster.stores[1].state == metapb.Up
