"""The plans that PD sends to a store during unsafe recovery, and the replica states that the store reports."""

from __future__ import annotations

from msgspec import Struct

from drillyard.emulator.raft.types import HardState
from drillyard.emulator.store.region import Region
from drillyard.emulator.store.replica import Replica
from drillyard.wire import drillpb


class ForceLeaderPlan(Struct, frozen=True):
    """An unsafe recovery plan that makes this store the force leader of the given regions.

    Replicas that are already force leaders keep that role.
    """

    step: int
    failed_stores: frozenset[int] = frozenset()
    regions: tuple[int, ...] = ()


class RepairPlan(Struct, frozen=True):
    """An unsafe recovery plan that creates replicas, destroys replicas and demotes failed voters.

    The plan may be empty. It always ends force leadership for all replicas on the store.
    """

    step: int
    creates: tuple[Region, ...] = ()
    tombstones: tuple[int, ...] = ()
    demotes: tuple[tuple[int, frozenset[int]], ...] = ()  # (region id, ids of its failed peers)


class ReplicaState(Struct, frozen=True):
    region: Region
    hard_state: HardState
    last_index: int
    is_force_leader: bool
    has_commit_merge: bool  # the log has an unapplied CommitMerge


def replica_state(replica: Replica) -> ReplicaState:
    raft = replica.raft
    waiting = (entry for entry in raft.entries(raft.applied + 1, raft.last_index) if entry.data)
    has_commit_merge = any(drillpb.Command.FromString(entry.data).HasField("commit_merge") for entry in waiting)
    return ReplicaState(replica.region, raft.hard_state, raft.last_index, is_force_leader(replica), has_commit_merge)


def is_force_leader(replica: Replica) -> bool:
    return bool(replica.raft.failed) and replica.is_leader and not replica.is_destroyed
