"""Checks safety invariants across all stores and PDs of a simulated cluster.

These invariants must hold at all times:

- A region has at most one leader per term.
- A given region version has the same key range on every store, and the newest ranges cover the key space without gaps
  or overlaps.
- Regions on the same store do not overlap.
- Replicas with the same applied index have the same data and region metadata.
- A peer id permanently identifies one replica of one region on one store.
- A removed or destroyed peer never comes back, and a peer is never destroyed while it still belongs to its region.
- Timestamps are unique. Once a client has received a timestamp, every later request gets a higher timestamp.
- No id is allocated twice.
- In PD, region epochs never decrease, regions do not overlap, and all members have the same state after the same
  command.

Client histories are checked for linearizability separately, after the run.
"""

from __future__ import annotations

from collections.abc import Iterable
from itertools import pairwise

from drillyard.emulator.placement.cluster import ClusterState
from drillyard.emulator.simulation.world import InvariantViolation
from drillyard.emulator.store.region import Region
from drillyard.emulator.store.state import Pair

PD_COMPARISON_INTERVAL = 8  # comparing PD states is expensive, so only do it once per this many commands


class ClusterInvariantChecker:
    def __init__(self) -> None:
        self._leaders: dict[tuple[int, int], int] = {}  # (region id, term) -> leader's peer id
        self._ranges: dict[tuple[int, int], tuple[bytes, bytes]] = {}  # (region id, version) -> key range
        self._current_regions: dict[int, Region] = {}
        self._newest: dict[int, Region] = {}  # region id -> the region with the highest conf_ver applied so far
        self._removed_peers: set[int] = set()  # ids of peers that were removed from their region
        self._peer_locations: dict[int, tuple[int, int]] = {}  # peer id -> (region id, store id)
        self._states: dict[tuple[int, int], tuple[Region, tuple[Pair, ...]]] = {}  # keyed by (region id, index)
        self._dead: dict[tuple[int, int], int] = {}  # (store id, region id) -> highest destroyed peer id
        self._stamps: set[tuple[int, int]] = set()
        self.last_stamp = (0, 0)
        self._ids: set[int] = set()
        self._pd_states: dict[int, bytes] = {}
        self._pd_epochs: dict[int, tuple[int, int]] = {}
        self._pd_index = 0
        self.elections = 0
        self.splits = self.merges = self.moves = 0

    # ---- stores ----

    def check_leader(self, region_id: int, term: int, peer_id: int) -> bool:
        """Check that the region has no other leader in this term. Return True if the leader is new."""
        known = self._leaders.setdefault((region_id, term), peer_id)
        if known != peer_id:
            raise InvariantViolation(
                "one leader a term", f"{known} and {peer_id} both lead region {region_id} in term {term}"
            )
        if len(self._leaders) == self.elections:
            return False
        self.elections = len(self._leaders)
        return True

    def check_regions(self, regions: tuple[Region, ...]) -> None:
        """Check and record the regions that changed when a store applied one log entry."""
        is_new = False
        for region in regions:
            if not region.is_initialized:
                continue
            self._check_peers(region)
            bounds = (region.start, region.end)
            key = (region.id, region.epoch.version)
            known = self._ranges.setdefault(key, bounds)
            if known != bounds:
                raise InvariantViolation(
                    "one range a version", f"region {key} has the range {bounds} on one store and {known} on another"
                )
            newest = self._current_regions.get(region.id)
            if newest is None or newest.epoch.version < region.epoch.version:
                is_new |= self._record_range(region)
        if is_new:
            self.splits += len(regions) > 1
            self._check_key_coverage()

    def _check_peers(self, region: Region) -> None:
        newest = self._newest.get(region.id)
        if newest is not None and newest.epoch.conf_ver >= region.epoch.conf_ver:
            return
        self._newest[region.id] = region
        self.moves += 1
        if newest is not None:
            self._removed_peers.update({peer.id for peer in newest.peers} - {peer.id for peer in region.peers})
        for peer in region.peers:
            if peer.id in self._removed_peers:
                raise InvariantViolation(
                    "who left a region does not come back", f"{peer.id} is a peer of {region} again"
                )
            home = (region.id, peer.store_id)
            if self._peer_locations.setdefault(peer.id, home) != home:
                raise InvariantViolation(
                    "a peer id names one replica",
                    f"peer {peer.id} is at (region, store) {home} and also at {self._peer_locations[peer.id]}",
                )

    def _record_range(self, region: Region) -> bool:
        """Record a region's key range, replacing any older regions that overlap it.

        Return False if `region` is out of date.
        """
        covered = [tile for tile in self._current_regions.values() if tile.id != region.id and tile.overlaps(region)]
        if any(tile.epoch.version >= region.epoch.version for tile in covered):
            if region.id in self._current_regions:
                newer = max(covered, key=lambda tile: tile.epoch.version)
                raise InvariantViolation("ranges tile the key space", f"{region} covers {newer}, which is not older")
            return False  # a lagging store reported a region that has since been merged or split
        self.merges += bool(covered) and region.id in self._current_regions
        for tile in covered:
            del self._current_regions[tile.id]
        self._current_regions[region.id] = region
        return True

    def _check_key_coverage(self) -> None:
        tiles = sorted(self._current_regions.values(), key=lambda tile: tile.start)
        reached = b""
        for place, tile in enumerate(tiles):
            if tile.start != reached or (not tile.end and place + 1 < len(tiles)):
                raise InvariantViolation(
                    "ranges tile the key space", f"gap or overlap at key {reached!r}: the next region is {tile}"
                )
            reached = tile.end
        if reached:
            raise InvariantViolation("ranges tile the key space", f"no region starts at key {reached!r}")

    def check_no_overlap(self, store_id: int, regions: Iterable[Region]) -> None:
        """Check that a store's regions do not overlap. Called whenever one of their ranges changes."""
        ordered = sorted((region for region in regions if region.is_initialized), key=lambda region: region.start)
        for left, right in pairwise(ordered):
            if left.overlaps(right):
                raise InvariantViolation("no overlap on a store", f"store {store_id} holds {left} and {right}")

    def check_replica_state(self, applied: int, region: Region, pairs: tuple[Pair, ...]) -> None:
        known = self._states.setdefault((region.id, applied), (region, pairs))
        if known[0] != region:
            raise InvariantViolation(
                "equal replicas", f"after entry {applied}, one replica has {region} and another has {known[0]}"
            )
        if known[1] != pairs:
            lost = set(known[1]) ^ set(pairs)
            raise InvariantViolation(
                "equal replicas", f"region {region.id} differs after entry {applied} in {sorted(lost)}"
            )

    def check_not_destroyed(self, store_id: int, region_id: int, peer_id: int) -> None:
        """Check that a peer that writes to disk was not destroyed earlier."""
        if peer_id <= self._dead.get((store_id, region_id), 0):
            raise InvariantViolation(
                "a destroyed peer stays dead", f"peer {peer_id} of region {region_id} reappeared on store {store_id}"
            )

    def check_safe_to_destroy(self, region_id: int, peer_id: int) -> None:
        """Check that a peer that is about to be destroyed no longer belongs to its region."""
        newest = self._newest.get(region_id)
        if newest is not None and region_id in self._current_regions and newest.peer(peer_id) is not None:
            raise InvariantViolation("no living peer is destroyed", f"{peer_id} is still a peer of {newest}")

    def record_destroyed(self, store_id: int, region_id: int, peer_id: int) -> None:
        """Record that a peer was destroyed and that its tombstone is durable."""
        key = (store_id, region_id)
        self._dead[key] = max(self._dead.get(key, 0), peer_id)

    @property
    def current_regions(self) -> dict[int, Region]:
        return self._current_regions

    # ---- PD ----

    def check_unique_id(self, given: int) -> None:
        if given in self._ids:
            raise InvariantViolation("no id is given twice", f"id {given} was already allocated")
        self._ids.add(given)

    def check_timestamp(self, stamp: tuple[int, int], floor: tuple[int, int]) -> None:
        """Check that the timestamp `stamp` is unique and greater than `floor`.

        `floor` is the highest timestamp that any client had received when `stamp` was requested.
        """
        if stamp in self._stamps:
            raise InvariantViolation("timestamps rise", f"{stamp} was issued twice")
        if stamp <= floor:
            raise InvariantViolation("timestamps rise", f"{stamp} was issued after {floor} had been received")
        self._stamps.add(stamp)

    def record_received_timestamp(self, stamp: tuple[int, int]) -> None:
        """Record that a client received a timestamp. All later requests must get a higher one."""
        self.last_stamp = max(self.last_stamp, stamp)

    def check_pd_state(self, member: str, index: int, cluster: ClusterState) -> None:
        """Check a PD member's state after it has applied the command at `index`."""
        if index % PD_COMPARISON_INTERVAL == 0:
            state = cluster.to_message().SerializeToString()
            if self._pd_states.setdefault(index, state) != state:
                raise InvariantViolation("PD's members agree", f"{member} differs after command {index}")
        if index <= self._pd_index:
            return
        self._pd_index = index
        reached, last = b"", None
        for region in cluster.regions:
            epoch = (region.region_epoch.version, region.region_epoch.conf_ver)
            known = self._pd_epochs.get(region.id, epoch)
            if epoch[0] < known[0] or epoch[1] < known[1]:
                raise InvariantViolation(
                    "PD never goes back", f"the epoch of region {region.id} went from {known} back to {epoch}"
                )
            self._pd_epochs[region.id] = epoch
            if last is not None and (not reached or region.start_key < reached):
                raise InvariantViolation("PD's regions do not overlap", f"regions {last} and {region.id} overlap")
            reached, last = region.end_key, region.id
