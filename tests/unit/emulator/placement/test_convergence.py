"""Test that scheduling converges after random store failures, lost or late steps and PD leader changes.

After the faults end, every region must be fully replicated, leaders and peers must be balanced, and no scheduling
operator may remain. After that, PD must not move anything.
"""

from __future__ import annotations

from collections.abc import Callable

import placement_world
import pytest
from placement_world import FaultPercentages, V, World

from drillyard.emulator.placement import checkers, placement
from drillyard.emulator.placement.builder import OperatorBuilder
from drillyard.emulator.placement.checkers import RegionCheckContext, ReplicaChecker
from drillyard.emulator.placement.cluster_view import RegionView, StoreView
from drillyard.emulator.placement.controller import OperatorController
from drillyard.emulator.placement.coordinator import LeadershipStart
from drillyard.emulator.placement.operators import OperatorKind, OperatorState, PlacementOperator, build_merge_operators
from drillyard.emulator.placement.rule_fit import RuleFit, StoreSelector
from drillyard.emulator.placement.schedulers import StoreComparison
from drillyard.emulator.placement.steps import AddLearner, LeaveJoint, OperatorInfluence, RemovePeer

SEEDS = range(12)
REPLICAS = (1, 3, 3, 3, 5)
LEADER_GAP = 10  # the largest allowed difference in leader counts: PD's tolerance of 5 for each store


class NotConverged(AssertionError):
    """The cluster did not converge."""


def run_with_faults(seed: int) -> tuple[World, int]:
    """Run a random cluster under faults for two minutes. Return it with its replica count."""
    random = World(seed, 1).random_below
    replicas = REPLICAS[random.below(len(REPLICAS))]
    stores = max(replicas, 3 + random.below(4))
    size = (1, 3, 30)[random.below(3)]
    interval = ("1h", "20s")[random.below(2)]  # the delay before small regions are merged
    settings: dict[str, object] = {
        "max-replicas": replicas,
        "max-store-down-time": "60s",
        "split-merge-interval": interval,
    }
    if random.below(4) == 0:
        settings["enable-joint-consensus"] = "false"
    if random.below(4) == 0:
        settings["enable-placement-rules"] = "false"
    if random.below(4) == 0:
        settings["location-labels"] = "zone"
    world = World(seed, stores, settings)
    world.bootstrap(1 + random.below(30), size)
    for store_id in world.stores:
        world.label(store_id, zone=f"z{store_id % 3}")
    world.faults = FaultPercentages(lost_steps=30, lost_beats=20, late_steps=50)
    for _ in range(12):
        world.run(10)
        inject_fault(world, replicas)
    return world, replicas


def inject_fault(world: World, replicas: int) -> None:
    kind = world.random_below.below(6)
    alive = [store.id for store in world.stores.values() if store.is_alive]
    dead = [store.id for store in world.stores.values() if not store.is_alive]
    if kind == 0 and len(alive) > max(1, replicas // 2 + 1):
        world.kill(alive[world.random_below.below(len(alive))])
    elif kind == 1 and dead:
        world.revive(dead[0])
    elif kind == 2:
        world.lead()
    elif kind == 3:
        regions = sorted(world.regions)
        region = world.regions[regions[world.random_below.below(len(regions))]]
        key = (region.meta.start_key or b"a") + b"%d" % world.random_below.below(10)
        if not region.meta.end_key or key < region.meta.end_key:
            world.split(region, key)
    elif kind == 4 and world.random_below.below(2):
        evicted: dict[str, dict[str, list[str]]] = {"store-id-ranges": {str(alive[0]): []}}
        world.set({"scheduler.evict-leader-scheduler": evicted if world.random_below.below(2) else None})
    elif kind == 4:
        world.set({"max-replicas": max(1, min(replicas, len(alive)) - 2 * world.random_below.below(2))})


def heal(world: World, replicas: int) -> None:
    """End all faults and run until PD has sent no step for 45 seconds, or a time limit passes."""
    world.faults = FaultPercentages()
    world.set({"max-replicas": replicas, "scheduler.evict-leader-scheduler": None})
    for store in world.stores.values():
        if not store.is_alive:
            world.revive(store.id)
    quiet = 0
    for _ in range(50):
        before = len(world.orders)
        world.run(15)
        quiet = 0 if len(world.orders) > before else quiet + 1
        if quiet == 3:
            break


def zones(store_ids: set[int]) -> set[int]:
    """Return the zones of the stores, as labelled by `run_with_faults`."""
    return {store_id % 3 for store_id in store_ids}


def check_converged(world: World, replicas: int) -> None:
    if problems := world.find_problems(replicas):
        raise NotConverged(f"not healed: {problems[:3]}")
    leaders = world.leaders()
    for region in world.regions.values():
        mine = region.peer(region.leader)
        assert mine is not None
        for peer in region.meta.peers:
            if leaders[mine.store_id] - leaders[peer.store_id] > LEADER_GAP and peer.role == V:
                raise NotConverged(f"leaders are not in balance: {leaders}")
    sizes = dict.fromkeys(world.stores, 0)
    for region in world.regions.values():
        for peer in region.meta.peers:
            sizes[peer.store_id] += region.size
    is_labelled = bool(world.coordinator.settings.placement_settings().location_labels)
    average = sum(region.size for region in world.regions.values()) / len(world.regions)
    for region in world.regions.values():
        held = {peer.store_id for peer in region.meta.peers}
        for source in held:
            for target in set(sizes) - held:
                may_move = not is_labelled or len(zones(held - {source} | {target})) >= len(zones(held))
                if may_move and sizes[source] - sizes[target] > 2 * (average + region.size) + 2:
                    raise NotConverged(f"regions are not in balance: {sizes}")
    before = len(world.orders)
    world.run(60)
    if len(world.orders) > before:
        raise NotConverged(f"PD is still scheduling: {world.orders[-1]}")


def run_seed(seed: int) -> None:
    world, replicas = run_with_faults(seed)
    heal(world, replicas)
    check_converged(world, replicas)


@pytest.mark.parametrize("seed", SEEDS)
def test_scheduling_converges(seed: int) -> None:
    run_seed(seed)


# ---- planted bugs, which the same simulation must detect ----

Patch = Callable[[pytest.MonkeyPatch], None]


def learners_count_as_voters(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(RuleFit, "learners", property(lambda self: []))


def orphans_stay(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(ReplicaChecker, "_remove_orphan_peer", lambda self, check, counted: None)


def learners_are_promoted_before_they_caught_up(patch: pytest.MonkeyPatch) -> None:
    def is_finished(self: AddLearner, region: RegionView) -> bool:
        peer = region.learner_on(self.store_id)
        return peer is not None and peer.id == self.peer_id

    patch.setattr(AddLearner, "is_finished", is_finished)


def leaders_do_not_hand_over(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(OperatorBuilder, "_add_leader_transfer", lambda self, target: None)
    patch.setattr(RemovePeer, "failure_reason", lambda self, region, stores: "")
    patch.setattr(LeaveJoint, "failure_reason", lambda self, region, stores: "")


def balance_without_tolerance(patch: pytest.MonkeyPatch) -> None:
    def should_move(self: StoreComparison, source: StoreView, target: StoreView) -> bool:
        return self.score(source) >= self.score(target)

    patch.setattr(StoreComparison, "should_move", should_move)


def balance_by_what_reports_say_alone(patch: pytest.MonkeyPatch) -> None:
    """Ignore moves in progress and remove the store limits, so that too many peers go to the emptiest store."""
    patch.setattr(OperatorController, "influence", lambda self, cluster_view, with_done=False: OperatorInfluence())
    patch.setattr(StoreSelector, "can_add_peer_now", lambda self, store: True)
    patch.setattr(StoreSelector, "can_remove_peer_now", lambda self, store: True)
    patch.setattr(OperatorController, "_fits_limits", lambda self, cluster_view, operators: True)
    patch.setattr(StoreComparison, "_tolerance", lambda self: 0)


def merges_without_aligning(patch: pytest.MonkeyPatch) -> None:
    def merge(
        desc: str, check: RegionCheckContext, target: RegionView, kind: OperatorKind
    ) -> tuple[PlacementOperator, PlacementOperator]:
        return build_merge_operators(desc, check.region, target, kind, ())

    patch.setattr(checkers, "plan_merge", merge)


def operators_of_merged_regions_stay(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(OperatorController, "_cancel_for_missing_region", lambda self, operator, now_ns: None)

    def remove(
        self: OperatorController,
        operator: PlacementOperator,
        status: OperatorState,
        reason: str,
        now_ns: int,
        **_: bool,
    ) -> None:
        self._remove_from_running(operator)
        self._end_operator(operator, status, reason, now_ns)

    patch.setattr(OperatorController, "_remove", remove)


def ids_from_the_beginning(patch: pytest.MonkeyPatch) -> None:
    """Make every PD leader allocate the same IDs as the first leader."""
    patch.setattr(
        placement_world,
        "read_leadership_start",
        lambda outcome, cluster: LeadershipStart(outcome.value, outcome.value, (1, 1001), outcome.answer),
    )


def a_joint_state_is_left_alone(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(placement, "check_joint_state", lambda check: None)


BUGS: list[Patch] = [
    learners_count_as_voters,
    orphans_stay,
    learners_are_promoted_before_they_caught_up,
    leaders_do_not_hand_over,
    balance_without_tolerance,
    balance_by_what_reports_say_alone,
    merges_without_aligning,
    operators_of_merged_regions_stay,
    ids_from_the_beginning,
    a_joint_state_is_left_alone,
]


@pytest.mark.parametrize("bug", BUGS, ids=lambda bug: bug.__name__)
def test_a_planted_bug_is_found(bug: Patch, monkeypatch: pytest.MonkeyPatch) -> None:
    bug(monkeypatch)
    for seed in range(30):
        try:
            run_seed(seed)
        except AssertionError:
            return
    pytest.fail("none of the 30 seeds detected the bug")
