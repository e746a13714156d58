"""Validate the context of each client request and route it to the right replica."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import TypeVar

from drillyard.emulator.store.commands import Proposal
from drillyard.emulator.store.errors import (
    EpochNotMatch,
    MismatchPeerId,
    NotLeader,
    ProposalInMergingMode,
    ReadIndexNotReady,
    RecoveryInProgress,
    RegionError,
    RegionNotFound,
    StaleCommand,
    StoreNotMatch,
)
from drillyard.emulator.store.hibernation import HibernationManager
from drillyard.emulator.store.messages import (
    ReadPermit,
    RequestContext,
)
from drillyard.emulator.store.region import Epoch, Peer, Region
from drillyard.emulator.store.replica import Replica

Result = TypeVar("Result")


class RequestRouter:
    """Routes client requests to a store's replicas.

    The store supplies `touched` and `mark_if_due`, which schedule a replica for processing.
    """

    def __init__(
        self,
        store_id: int,
        replicas: Mapping[int, Replica],
        hibernation: HibernationManager,
        touched: dict[int, None],
        mark_if_due: Callable[[Replica], None],
    ) -> None:
        self._store_id = store_id
        self._replicas = replicas
        self._hibernation = hibernation
        self._touched = touched
        self._mark_if_due = mark_if_due

    def write(self, ticket: object, context: RequestContext, command: Proposal) -> RegionError | None:
        """Queue a write and return None. `Store.ready` delivers its outcome later.

        If an error is returned instead, nothing was proposed.
        """
        replica = self._replica_for(context)
        if not isinstance(replica, Replica):
            return replica
        error = replica.write(ticket, context, command)
        if error is None:
            self._hibernation.wake(replica, has_work=True)
            self._touched[context.region_id] = None
        return self.with_adjacent_regions(error)

    def read(self, ticket: object, context: RequestContext) -> ReadPermit | RegionError | None:
        """Start a read. Return its outcome, or None if `Store.ready` will deliver the outcome later."""
        replica = self._replica_for(context)
        if not isinstance(replica, Replica):
            return replica
        outcome = replica.read(ticket, context)
        if outcome is None:
            self._touched[context.region_id] = None
        elif not isinstance(outcome, ReadPermit):
            return self.with_adjacent_regions(outcome)
        self._hibernation.wake(replica, has_work=True)
        return outcome

    def region_if_readable(self, context: RequestContext) -> Region | None:
        """Return the region if it can be read immediately, or None if the caller must use `read` instead."""
        replica = self._replica_for(context)
        if not isinstance(replica, Replica) or not replica.is_readable(context):
            return None
        self._hibernation.wake(replica, has_work=True)
        return replica.region

    def read_at(self, ticket: object, context: RequestContext, index: int) -> RegionError | None:
        """Queue a read on the local replica, which may be a follower. It completes once `index` is applied."""
        replica = self._replica_for(context, may_follow=True)
        if not isinstance(replica, Replica):
            return replica
        error = replica.read_at(ticket, context, index)
        self._mark_if_due(replica)
        return self.with_adjacent_regions(error)

    def leader_for(self, context: RequestContext) -> Peer | RegionError:
        """Return the leader from which a follower read must request its read index."""
        replica = self._replica_for(context, may_follow=True)
        if not isinstance(replica, Replica):
            return replica
        return replica.leader or NotLeader(context.region_id)

    def context_error(self, context: RequestContext) -> RegionError | None:
        """Return the error that a request with this context would get now, or None."""
        replica = self._replica_for(context)
        if not isinstance(replica, Replica):
            return replica
        if context.version != replica.region.epoch.version:
            return self.with_adjacent_regions(EpochNotMatch((replica.region,)))
        return None

    def missing_data_error(self, region: Region) -> RegionError | None:
        """Return an error if this version of the region is no longer fully readable on this store, or else None."""
        replica = self._replicas.get(region.id)
        if replica is None or replica.is_destroyed:
            return RegionNotFound(region.id)
        if replica.is_installing:
            return ReadIndexNotReady(region.id, "a snapshot is being installed")
        if replica.region.epoch.version != region.epoch.version:
            return self.with_adjacent_regions(EpochNotMatch((replica.region,)))
        return None

    def check_admin_request(self, context: RequestContext, conf_ver: int) -> Region | RegionError:
        """Validate a request that modifies a region.

        Return the region if this store leads it and the epoch matches.
        """
        replica = self._replica_for(context)
        if not isinstance(replica, Replica):
            return replica
        if replica.region.epoch != Epoch(context.version, conf_ver):
            return self.with_adjacent_regions(EpochNotMatch((replica.region,)))
        return replica.region if replica.merging is None else ProposalInMergingMode(context.region_id)

    def _replica_for(self, context: RequestContext, *, may_follow: bool = False) -> Replica | RegionError:
        if context.store_id != self._store_id:
            return StoreNotMatch(context.store_id, self._store_id)
        replica = self._replicas.get(context.region_id)
        if replica is None or replica.is_destroyed:
            return RegionNotFound(context.region_id)
        if replica.raft.failed:
            return RecoveryInProgress(context.region_id)
        if not replica.raft.is_leader and not may_follow:
            return NotLeader(context.region_id, replica.leader)
        if context.peer_id != replica.me.id:
            return MismatchPeerId(context.peer_id, replica.me.id)
        if context.term and replica.raft.term > context.term + 1:
            return StaleCommand()
        return replica

    def with_adjacent_regions(self, outcome: Result) -> Result | EpochNotMatch:
        """Add the adjacent local regions to an `EpochNotMatch` error, and return any other outcome unchanged.

        This tells the client which regions have taken over parts of the old key range.
        """
        if not isinstance(outcome, EpochNotMatch):
            return outcome
        known = {region.id for region in outcome.regions}
        others = (replica.region for region_id, replica in self._replicas.items() if region_id not in known)
        near = tuple(region for region in others if _is_adjacent(region, outcome.regions[0]))
        return EpochNotMatch(outcome.regions + near)


def _is_adjacent(region: Region, other: Region) -> bool:
    if not region.is_initialized:
        return False
    return bool(region.end and region.end == other.start) or bool(other.end and other.end == region.start)
