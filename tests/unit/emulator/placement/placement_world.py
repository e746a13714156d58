"""A seeded cluster simulation without Raft, which runs the PD leader's real scheduling code on virtual time.

Each region has a single shared state: its peers, its leader and the peers that are still catching up. PD's steps can
be lost or delayed. As on a real store, a step is applied only if it reaches the region's leader and its epoch is
still current.
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from dataclasses import dataclass, field

from drillyard.emulator.placement.cluster import ClusterState
from drillyard.emulator.placement.config import CurrentSettings, PdOptions
from drillyard.emulator.placement.coordinator import (
    Coordinator,
    LeaderCandidate,
    StoreResponse,
    build_lead_command,
    read_leadership_start,
)
from drillyard.emulator.placement.settings import SETTING_PARSERS
from drillyard.emulator.random_numbers import RandomNumbers
from drillyard.wire import drillpb, eraftpb, metapb, pdpb

SECOND_NS = 10**9
MIB = 1 << 20
GIB = 1 << 30
STORE_BEAT_NS = 5 * SECOND_NS
REGION_BEAT_NS = 10 * SECOND_NS
V, L, IN, OUT = metapb.Voter, metapb.Learner, metapb.IncomingVoter, metapb.DemotingVoter


@dataclass(slots=True)
class Region:
    meta: metapb.Region
    leader: int  # peer ID
    size: int
    term: int = 6
    beat_ns: int = 0
    pending: dict[int, int] = field(default_factory=dict)  # peer -> when it will have caught up

    def peer(self, peer_id: int) -> metapb.Peer | None:
        return next((peer for peer in self.meta.peers if peer.id == peer_id), None)


@dataclass(slots=True)
class Store:
    id: int
    silent_since: int = -1  # -1 while the store is alive
    beat_ns: int = 0
    slow_score: int = 1

    @property
    def is_alive(self) -> bool:
        return self.silent_since < 0


@dataclass(frozen=True, slots=True)
class FaultPercentages:
    """Fault probabilities, in percent."""

    lost_steps: int = 0
    lost_beats: int = 0
    late_steps: int = 0


class World:
    def __init__(self, seed: int, stores: int, settings: Mapping[str, object] | None = None) -> None:
        self.random_below = RandomNumbers(seed)
        self.now_ns = 10**18
        self.cluster = ClusterState()
        self.stores = {store_id: Store(store_id) for store_id in range(1, stores + 1)}
        self.regions: dict[int, Region] = {}
        self.faults = FaultPercentages()
        self.orders: list[str] = []  # the text of every step that PD has sent
        self._late: list[tuple[int, StoreResponse]] = []
        self._term = 0
        self._seen_peers: set[int] = set()
        self.set({"patrol-region-interval": "1s", **(settings or {})})
        self.coordinator = self.lead()

    # ---- PD ----

    def lead(self) -> Coordinator:
        """Start a new PD leader that knows only the replicated state."""
        self._term += 1
        self._late.clear()
        command = build_lead_command(LeaderCandidate(1, 7), self._term, self.now_ns // 10**6)
        start = read_leadership_start(self.cluster.apply(command.SerializeToString()), self.cluster)
        settings = CurrentSettings(PdOptions("pd0", "", "", "", "", "", ""), lambda: self.cluster.settings)
        for region in self.regions.values():
            region.beat_ns = 0
        for store in self.stores.values():
            store.beat_ns = 0
        self.coordinator = Coordinator(self.cluster, settings, start.ids)
        return self.coordinator

    def apply(self, command: drillpb.PdCommand) -> None:
        outcome = self.cluster.apply(command.SerializeToString())
        assert outcome.refusal is None, outcome.refusal

    def set(self, values: Mapping[str, object]) -> None:
        for key, value in values.items():
            own = (name for name in SETTING_PARSERS if name.endswith(f".{key}"))
            name = key if key.startswith("scheduler.") else next(own)
            self.apply(drillpb.PdCommand(setting=drillpb.PdSetting(key=name, value=json.dumps(value))))

    # ---- setup ----

    def bootstrap(self, cuts: int, size: int, voters: int = 1) -> None:
        """Divide the key space into `cuts` regions of equal size, with peers on the first `voters` stores."""
        metas: list[metapb.Region] = []
        edges = [b"", *(b"k%04d" % place for place in range(1, cuts)), b""]
        for place in range(cuts):
            ids = [self.take_id() for _ in range(voters + 1)]
            peers = [metapb.Peer(id=peer, store_id=store) for store, peer in enumerate(ids[1:], 1)]
            epoch = metapb.RegionEpoch(version=cuts, conf_ver=voters)
            meta = metapb.Region(
                id=ids[0], start_key=edges[place], end_key=edges[place + 1], region_epoch=epoch, peers=peers
            )
            metas.append(meta)
            self.regions[meta.id] = Region(meta, ids[1], size)
            self._seen_peers.update(ids[1:])
        first = drillpb.PdBootstrap(store=self._meta(1), region=metas[0])
        self.apply(drillpb.PdCommand(bootstrap=first))
        for store_id in self.stores:
            self.apply(drillpb.PdCommand(put_store=self._meta(store_id)))

    def _meta(self, store_id: int) -> metapb.Store:
        return metapb.Store(id=store_id, address=f"s{store_id}", version="8.1.0")

    def add_store(self, store_id: int) -> None:
        self.stores[store_id] = Store(store_id)
        self.apply(drillpb.PdCommand(put_store=self._meta(store_id)))

    def label(self, store_id: int, **labels: str) -> None:
        pairs = [metapb.StoreLabel(key=key, value=value) for key, value in labels.items()]
        self.apply(drillpb.PdCommand(label_store=drillpb.PdStoreLabels(store_id=store_id, labels=pairs)))

    def take_id(self) -> int:
        taken = self.coordinator.allocate_id()
        if not taken:
            self._drive()
            taken = self.coordinator.allocate_id()
        assert taken
        return taken

    # ---- time ----

    def run(self, seconds: float, step_ns: int = SECOND_NS // 2) -> None:
        end = self.now_ns + int(seconds * SECOND_NS)
        while self.now_ns < end:
            self.step(step_ns)

    def step(self, step_ns: int) -> None:
        self.now_ns += step_ns
        for store in self.stores.values():
            if (
                store.is_alive
                and self.now_ns - store.beat_ns >= STORE_BEAT_NS
                and not self._happens(self.faults.lost_beats)
            ):
                store.beat_ns = self.now_ns
                self._beat(store)
        for region in list(self.regions.values()):
            self._tick_region(region)
        due = [send for at_ns, send in self._late if at_ns <= self.now_ns]
        self._late = [(at_ns, send) for at_ns, send in self._late if at_ns > self.now_ns]
        for send in due:
            self._apply_step(send)
        while self.coordinator.tick(self.now_ns):
            self._drive()
        self._drive()

    def _happens(self, percent: int) -> bool:
        return self.random_below.below(100) < percent

    def _beat(self, store: Store) -> None:
        meta = self.cluster.stores.get(store.id)
        if meta is None or meta.state == metapb.Tombstone:
            return
        held = [
            region for region in self.regions.values() if any(peer.store_id == store.id for peer in region.meta.peers)
        ]
        stats = pdpb.StoreStats(
            store_id=store.id,
            capacity=1000 * GIB,
            available=1000 * GIB - sum(region.size for region in held) * MIB,
            region_count=len(held),
            slow_score=store.slow_score,
        )
        assert self.coordinator.on_store_heartbeat(stats, self.now_ns) is None
        self._drive()

    def _drive(self) -> None:
        """Apply the coordinator's proposals and queue its messages until it has no more output."""
        while (output := self.coordinator.take_output()).proposals or output.sends:
            for proposal in output.proposals:
                outcome = self.cluster.apply(proposal.command.SerializeToString())
                self.coordinator.on_proposal_applied(proposal, outcome, self.now_ns)
            for send in output.sends:
                if send.response.HasField("header") and send.response.header.HasField("error"):
                    continue
                self.orders.append(str(send.response))
                if self._happens(self.faults.lost_steps):
                    continue
                delay_ns = self.random_below.below(3 * SECOND_NS) if self._happens(self.faults.late_steps) else 0
                self._late.append((self.now_ns + delay_ns, send))

    # ---- regions ----

    def _tick_region(self, region: Region) -> None:
        region.pending = {peer: at_ns for peer, at_ns in region.pending.items() if at_ns > self.now_ns}
        leader = region.peer(region.leader)
        if leader is None or not self.stores[leader.store_id].is_alive:
            self._elect(region)
        elif self.now_ns - region.beat_ns >= REGION_BEAT_NS and not self._happens(self.faults.lost_beats):
            self.report(region)

    def _elect(self, region: Region) -> None:
        voting = [peer for peer in region.meta.peers if peer.role != L]
        alive = [peer for peer in voting if self.stores[peer.store_id].is_alive]
        able = [peer for peer in alive if peer.id not in region.pending]
        if able and 2 * len(alive) > len(voting):
            region.leader = able[self.random_below.below(len(able))].id
            region.term += 1
            self.report(region)

    def report(self, region: Region) -> None:
        """Send a region heartbeat to PD, if the region has a live leader."""
        region.beat_ns = self.now_ns
        leader = region.peer(region.leader)
        if leader is None or not self.stores[leader.store_id].is_alive:
            return
        meta = metapb.Region()
        meta.CopyFrom(region.meta)
        dead = [peer for peer in meta.peers if not self.stores[peer.store_id].is_alive]
        down = [
            pdpb.PeerStats(peer=peer, down_seconds=(self.now_ns - self.stores[peer.store_id].silent_since) // SECOND_NS)
            for peer in dead
        ]
        request = pdpb.RegionHeartbeatRequest(
            region=meta,
            leader=leader,
            term=region.term,
            approximate_size=region.size * MIB,
            approximate_keys=region.size * 1000,
            down_peers=[stats for stats in down if stats.down_seconds >= 30],
            pending_peers=[peer for peer in meta.peers if peer.id in region.pending or peer in dead],
        )
        self.coordinator.on_region_heartbeat(request, self.now_ns)
        self._drive()

    # ---- steps ----

    def _apply_step(self, send: StoreResponse) -> None:
        order = send.response
        region = self.regions.get(order.region_id)
        if region is None or order.region_epoch != region.meta.region_epoch or order.target_peer.id != region.leader:
            return
        store = self.stores.get(send.store_id)
        if store is None or not store.is_alive or not self._has_quorum(region):
            return
        kind = [name for name in ("change_peer_v2", "transfer_leader", "split_region", "merge") if order.HasField(name)]
        getattr(self, f"_{kind[0]}")(region, order)

    def _has_quorum(self, region: Region) -> bool:
        voting = [peer for peer in region.meta.peers if peer.role != L]
        return 2 * sum(1 for peer in voting if self.stores[peer.store_id].is_alive) > len(voting)

    def _change_peer_v2(self, region: Region, order: pdpb.RegionHeartbeatResponse) -> None:
        changes = list(order.change_peer_v2.changes)
        peers = {peer.id: peer for peer in region.meta.peers}
        is_joint = any(peer.role in (IN, OUT) for peer in peers.values())
        if not changes:
            moved = [peer for peer in peers.values() if peer.role in (IN, OUT)]
            if peers[region.leader].role == OUT:
                return  # no store demotes its leader
            for peer in moved:
                peer.role = V if peer.role == IN else L
            region.meta.region_epoch.conf_ver += len(moved)
        elif is_joint:
            return
        else:
            for change in changes:
                self._change(region, change, joint=len(changes) > 1)
            region.meta.region_epoch.conf_ver += len(changes)
        self.report(region)

    def _change(self, region: Region, change: pdpb.ChangePeer, *, joint: bool) -> None:
        peer, known = change.peer, region.peer(change.peer.id)
        on_store = next((each for each in region.meta.peers if each.store_id == peer.store_id), None)
        if change.change_type == eraftpb.RemoveNode:
            assert known is not None, "PD removed a peer that does not exist"
            assert known.id != region.leader, "PD removed a leader"
            region.meta.peers.remove(known)
            region.pending.pop(known.id, None)
            return
        if known is None:
            assert change.change_type == eraftpb.AddLearnerNode, "PD added a voter that was not a learner first"
            assert on_store is None, "two peers on one store"
            assert peer.id not in self._seen_peers, "an id was given to two peers"
            self._seen_peers.add(peer.id)
            region.meta.peers.add(id=peer.id, store_id=peer.store_id, role=L)
            region.pending[peer.id] = self.now_ns + self.random_below.below(4 * SECOND_NS)
        elif change.change_type == eraftpb.AddNode:
            assert known.role == L, "PD promoted a peer that is not a learner"
            assert peer.id not in region.pending, "PD promoted a learner that has not caught up"
            known.role = IN if joint else V
        else:
            assert joint or known.id != region.leader, "PD demoted a leader"
            known.role = OUT if joint else L

    def _transfer_leader(self, region: Region, order: pdpb.RegionHeartbeatResponse) -> None:
        for peer in order.transfer_leader.peers or [order.transfer_leader.peer]:
            known = region.peer(peer.id)
            alive = known is not None and self.stores[known.store_id].is_alive and known.id not in region.pending
            if known is not None and alive and known.role in (V, IN):
                region.leader = known.id
                region.term += 1
                self.report(region)
                return

    def _split_region(self, region: Region, order: pdpb.RegionHeartbeatResponse) -> None:
        keys = [key for key in order.split_region.keys if region.meta.start_key < key]
        keys = keys or [(region.meta.start_key or b"a") + b"m"]
        self.split(region, keys[0])

    def split(self, region: Region, key: bytes) -> None:
        meta = region.meta
        assert not meta.end_key or key < meta.end_key
        ids = [self.take_id() for _ in range(1 + len(meta.peers))]
        self.coordinator.placement.record_split([meta.id, ids[0]], self.now_ns)
        left = metapb.Region()
        left.CopyFrom(meta)
        left.id, left.end_key = ids[0], key
        for peer, peer_id in zip(left.peers, ids[1:], strict=True):
            peer.id = peer_id
        self._seen_peers.update(ids[1:])
        meta.region_epoch.version += 1
        left.region_epoch.version += 1
        meta.start_key = key
        places = [peer.id for peer in meta.peers]
        size = max(1, region.size // 2)
        region.size = max(1, region.size - size)
        new = Region(left, left.peers[places.index(region.leader)].id, size)
        self.regions[left.id] = new
        self.report(new)
        self.report(region)

    def _merge(self, region: Region, order: pdpb.RegionHeartbeatResponse) -> None:
        target = self.regions.get(order.merge.target.id)
        if target is None or target.meta.region_epoch != order.merge.target.region_epoch:
            return
        mine = {peer.store_id: peer.role for peer in region.meta.peers}
        assert mine == {peer.store_id: peer.role for peer in target.meta.peers}, (
            "PD merged regions whose peers are not on the same stores"
        )
        if region.pending or target.pending or not self._has_quorum(target):
            return
        if region.meta.end_key and region.meta.end_key == target.meta.start_key:
            target.meta.start_key = region.meta.start_key
        else:
            assert target.meta.end_key == region.meta.start_key
            target.meta.end_key = region.meta.end_key
        version = max(region.meta.region_epoch.version, target.meta.region_epoch.version) + 1
        target.meta.region_epoch.version = version
        target.size += region.size
        del self.regions[region.meta.id]
        self.report(target)

    # ---- faults and checks ----

    def kill(self, store_id: int) -> None:
        self.stores[store_id].silent_since = self.now_ns

    def revive(self, store_id: int) -> None:
        self.stores[store_id].silent_since = -1
        self.stores[store_id].beat_ns = 0

    def counts(self) -> dict[int, int]:
        """Return the number of peers on each store."""
        found = dict.fromkeys(self.stores, 0)
        for region in self.regions.values():
            for peer in region.meta.peers:
                found[peer.store_id] += 1
        return found

    def leaders(self) -> dict[int, int]:
        found = dict.fromkeys(self.stores, 0)
        for region in self.regions.values():
            leader = region.peer(region.leader)
            assert leader is not None
            found[leader.store_id] += 1
        return found

    def find_problems(self, replicas: int) -> list[str]:
        """Describe every key range gap, unhealthy region and unfinished scheduling operator."""
        found: list[str] = []
        reached = b""
        for region in sorted(self.regions.values(), key=lambda each: each.meta.start_key):
            meta = region.meta
            if meta.start_key != reached:
                found.append(f"nothing covers {reached!r} to {meta.start_key!r}")
            reached = meta.end_key
            if [peer.role for peer in meta.peers] != [V] * replicas:
                found.append(f"region {meta.id} has {[(peer.store_id, peer.role) for peer in meta.peers]}")
            dead = [peer.store_id for peer in meta.peers if not self.stores[peer.store_id].is_alive]
            if dead or region.pending:
                found.append(f"region {meta.id} is not healthy: {dead} {region.pending}")
        if reached:
            found.append(f"nothing covers {reached!r} to the end")
        for region_id, operator in self.coordinator.placement.controller.running.items():
            found.append(f"region {region_id} is still being worked on: {operator.desc}")
        return found
