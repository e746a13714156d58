"""Analyses the surviving stores' reports to find the remaining regions, their quorum status and any key range gaps.

A region's metadata is taken from the replica with the newest epoch. Where two regions overlap, the newer region wins
and the older region is entirely outdated. PD's own region table is not used, because it may be newer than every
surviving replica.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping

from msgspec import Struct

from drillyard.emulator.placement.cluster import RegionTree
from drillyard.wire import metapb, pdpb

_INCOMING = (metapb.Voter, metapb.IncomingVoter)
_OUTGOING = (metapb.Voter, metapb.DemotingVoter)


class SurvivingReplica(Struct, frozen=True):
    """A surviving replica, as reported by its store."""

    store_id: int
    report: pdpb.PeerReport

    @property
    def region(self) -> metapb.Region:
        return self.report.region_state.region

    @property
    def epoch(self) -> tuple[int, int]:
        return self.region.region_epoch.version, self.region.region_epoch.conf_ver

    @property
    def leader_rank(self) -> tuple[int, int, int, bool]:
        """Sort key for choosing a force leader: term, last log index, commit index, then voters over learners."""
        raft = self.report.raft_state
        is_voter = any(peer.store_id == self.store_id and peer.role in _INCOMING for peer in self.region.peers)
        return raft.hard_state.term, raft.last_index, raft.hard_state.commit, is_voter


class KeyRangeGap(Struct, frozen=True):
    """A key range that no region covers, and the store on which to create a region for it."""

    start: bytes
    end: bytes
    store_id: int


class SurvivingReplicas:
    def __init__(self, reports: Mapping[int, pdpb.StoreReport], is_failed: Callable[[int], bool]) -> None:
        self.stores = sorted(reports)
        self.all = [
            SurvivingReplica(store_id, report) for store_id in self.stores for report in reports[store_id].peer_reports
        ]
        self.regions = RegionTree()
        self._is_failed = is_failed
        self._by_region: dict[int, list[SurvivingReplica]] = {}
        for survivor in sorted(self.all, key=lambda replica: replica.epoch, reverse=True):
            if survivor.region.peers:
                self._by_region.setdefault(survivor.region.id, []).append(survivor)
        for newest, *_ in self._by_region.values():
            if not self.regions.overlapping(newest.region):
                self.regions.put(newest.region)

    def replicas_of(self, region: metapb.Region) -> list[SurvivingReplica]:
        """Return the region's initialised replicas, newest epoch first."""
        return self._by_region[region.id]

    def find_force_leader(self, region: metapb.Region) -> SurvivingReplica | None:
        return next((replica for replica in self.replicas_of(region) if replica.report.is_force_leader), None)

    def regions_without_quorum(self) -> list[metapb.Region]:
        return [region for region in self.regions if not self.can_elect(region)]

    def outdated_replicas(self) -> list[SurvivingReplica]:
        """Return the replicas of regions that are uninitialised or superseded by a newer overlapping region."""
        return [replica for replica in self.all if self.regions.get(replica.region.id) is None]

    def failed_peers(self, region: metapb.Region) -> list[metapb.Peer]:
        return [peer for peer in region.peers if self._is_failed(peer.store_id)]

    def can_elect(self, region: metapb.Region) -> bool:
        return self._has_majority(region, _INCOMING) and self._has_majority(region, _OUTGOING)

    def can_elect_after_joint(self, region: metapb.Region) -> bool:
        return self._has_majority(region, _INCOMING)

    def _has_majority(self, region: metapb.Region, roles: tuple[int, ...]) -> bool:
        failed = [self._is_failed(peer.store_id) for peer in region.peers if peer.role in roles]
        return 2 * sum(failed) < len(failed)

    def key_range_gaps(self) -> Iterator[KeyRangeGap]:
        covered_to, store_id = b"", self.stores[0]
        for region in self.regions:
            store_id = self.replicas_of(region)[0].store_id
            if region.start_key != covered_to:
                yield KeyRangeGap(covered_to, region.start_key, store_id)
            covered_to = region.end_key
        if covered_to or not self.regions:
            yield KeyRangeGap(covered_to, b"", store_id)
