"""Builds the plan for each stage of an unsafe recovery. Each function returns None if its stage has no work."""

from __future__ import annotations

from collections.abc import Callable, Set

from msgspec import Struct, field

from drillyard.emulator.placement.cluster import describe_region
from drillyard.emulator.placement.recovery.survivors import SurvivingReplicas
from drillyard.wire import metapb, pdpb


class CannotRecover(Exception):
    """Recovery cannot continue because the store reports contradict each other."""


class StagePlan(Struct):
    """The per-store plans for one recovery stage.

    A store with no work receives an empty plan, which makes it exit force leader mode and send a report.
    """

    stores: dict[int, pdpb.RecoveryPlan] = field(default_factory=dict)
    affected: list[metapb.Region] = field(default_factory=list)

    def for_store(self, store_id: int) -> pdpb.RecoveryPlan:
        return self.stores.setdefault(store_id, pdpb.RecoveryPlan())


def plan_force_leaders(
    survivors: SurvivingReplicas, named: Set[int], *, only_merging: bool = False
) -> StagePlan | None:
    """For each region that has lost quorum, choose a surviving replica to lead without an election (a force leader).

    With `only_merging`, include only the targets of unfinished merges. They must be recovered first, because a merge
    target supplies the last log entries of its source region. A force leader in the source region would write a
    conflicting entry at the same index.
    """
    plan = StagePlan()
    for region in survivors.regions_without_quorum():
        replicas = survivors.replicas_of(region)
        is_merging = any(replica.report.has_commit_merge for replica in replicas)
        if survivors.find_force_leader(region) is not None or (only_merging and not is_merging):
            continue
        leader = max(replicas, key=lambda replica: replica.leader_rank)
        forced = plan.for_store(leader.store_id).force_leader
        forced.enter_force_leaders.append(region.id)
        failed = {peer.store_id for peer in survivors.failed_peers(leader.region)}
        forced.failed_stores[:] = sorted({*forced.failed_stores, *named, *failed})
        plan.affected.append(leader.region)
    if not plan.stores:
        return None
    for store_id in survivors.stores:
        plan.for_store(store_id).force_leader.SetInParent()  # a store keeps its force leaders only if this field is set
    return plan


def plan_demote_voters(survivors: SurvivingReplicas) -> StagePlan | None:
    """Plan to demote the failed voters, and to tombstone outdated replicas whose region has no quorum."""
    plan = StagePlan()
    for region in survivors.regions_without_quorum():
        if (leader := survivors.find_force_leader(region)) is not None:
            failed = [] if survivors.can_elect_after_joint(leader.region) else survivors.failed_peers(leader.region)
            plan.for_store(leader.store_id).demotes.add(region_id=region.id, failed_voters=failed)
            plan.affected.append(leader.region)
    for outdated in survivors.outdated_replicas():
        if not survivors.can_elect(outdated.region):
            plan.for_store(outdated.store_id).tombstones.append(outdated.region.id)
            plan.affected.append(outdated.region)
    return plan if plan.stores else None


def plan_create_regions(survivors: SurvivingReplicas, take_id: Callable[[], int]) -> StagePlan | None:
    """Plan an empty region for each key range that has no surviving replica.

    If `take_id` runs out of ids, the remaining ranges wait for the next round. Raise `CannotRecover` if a new region
    would overlap an outdated replica.
    """
    holes = list(survivors.key_range_gaps())
    plan, outdated = StagePlan(), [replica.region for replica in survivors.outdated_replicas() if replica.region.peers]
    for hole in holes:
        region = metapb.Region(id=take_id(), start_key=hole.start, end_key=hole.end)
        region.region_epoch.version = region.region_epoch.conf_ver = 1
        peer = region.peers.add(id=take_id(), store_id=hole.store_id)
        for other in outdated:
            if (not hole.end or other.start_key < hole.end) and (not other.end_key or hole.start < other.end_key):
                raise CannotRecover(
                    f"Find overlap peer {describe_region(other)} with newly created empty region "
                    f"{describe_region(region)}"
                )
        if region.id and peer.id:
            plan.for_store(hole.store_id).creates.append(region)
            plan.affected.append(region)
    return plan if holes else None


def plan_exit_force_leaders(survivors: SurvivingReplicas) -> StagePlan | None:
    return StagePlan() if any(replica.report.is_force_leader for replica in survivors.all) else None
