"""Real stores and replicas on top of fake Raft groups.

A fake group gives Raft's guarantees and no more. Entries commit in order after a delay. On a leader change, a prefix
of the proposed entries survives and the new leader applies it first. The rest is dropped, and clients of the old
leader do not learn which entries survived. A deposed leader may not find out for a while.

All stores share one state, so each command is applied only once. This is three times as fast as real Raft nodes.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any

from msgspec.structs import replace

from drillyard.emulator.raft.progress import Progress
from drillyard.emulator.raft.types import LogEntry, ProposalDropped, RaftNotLeader, RaftRole, ReadState, Ready
from drillyard.emulator.simulation.event_loop import Process
from drillyard.emulator.simulation.memory_storage import MemoryStorage
from drillyard.emulator.simulation.world import MILLISECOND_US, World
from drillyard.emulator.store.region import Peer, Region
from drillyard.emulator.store.replica import Replica
from drillyard.emulator.store.settings import StoreSettings
from drillyard.emulator.store.state import WritableState
from drillyard.emulator.store.store import RestoredReplica, Store
from drillyard.emulator.tikv.engine import StoreIds


class Node:
    """A fake Raft node with the part of the interface that `store.replica` uses."""

    def __init__(self, group: Group, peer_id: int) -> None:
        self.group = group
        self.node = peer_id
        self.role = RaftRole.FOLLOWER
        self.leader = 0
        self.term = group.term
        self.applied = 0
        self.has_read_in_flight = False
        self.can_serve_lease_reads = False  # every read uses a read index request
        self.ready_number = self.transferee = 0
        self.failed: frozenset[int] = frozenset()
        self.committed: list[LogEntry] = []
        self.reads: list[ReadState] = []
        self.aborted: list[bytes] = []
        self.asked: list[bytes] = []
        self.is_deposed = False  # True until the replica has processed the loss of leadership
        self.wake: Callable[[], None] = lambda: None

    @property
    def is_leader(self) -> bool:
        return self.role is RaftRole.LEADER

    def propose(self, data: bytes, *, is_urgent: bool = True) -> tuple[int, int]:
        self._check_leads()
        return self.group.propose(self, data)

    def read_index(self, context: bytes) -> None:
        self._check_leads()
        self.asked.append(context)
        self.group.plan(self)

    def _check_leads(self) -> None:
        if self.role is not RaftRole.LEADER:
            raise RaftNotLeader(self.leader)
        if self.group.is_moving and self.group.lead is self:
            raise ProposalDropped("a leader transfer is in progress")

    def campaign(self) -> None:
        """Start an election. After a split, this is called on the store that led the parent region."""
        self.group.elect_soon(self.node)

    def has_ready(self) -> bool:
        return bool(self.committed or self.reads or self.aborted or self.is_deposed)

    def ready(self) -> Ready:
        ready = Ready(
            0,
            committed=tuple(self.committed),
            reads=tuple(self.reads),
            aborted_reads=tuple(self.aborted),
            leader=self.leader,
            role=self.role,
        )
        self.committed, self.reads, self.aborted, self.is_deposed = [], [], [], False
        return ready

    def applied_to(self, index: int) -> None:
        self.applied = index

    first_index = 1

    def progress(self) -> dict[int, Progress]:
        """Return dummy progress for the store's reports, which are discarded because the group reports to PD itself."""
        return dict.fromkeys(self.group.nodes, Progress(0, 1, 1))


class Group:
    """One region's Raft group."""

    def __init__(self, regions: Regions, region: Region) -> None:
        self.region = region
        self.term = 5
        self.lead: Node | None = None
        self.nodes: dict[int, Node] = {}
        self.is_moving = False
        self._world = regions.world
        self._regions = regions
        self._last = 5
        self._log: list[LogEntry] = []  # proposed by the leader and not committed
        self._inherited: list[LogEntry] = []  # surviving entries for the next leader
        self._is_planned = False
        self._opening = 0  # the entry that the leader has to commit before it may serve reads

    # ---- requests from nodes ----

    def propose(self, node: Node, data: bytes) -> tuple[int, int]:
        if node is not self.lead:
            return node.term, 1 << 60  # an entry from a deposed leader is discarded
        self._last += 1
        self._log.append(LogEntry(node.term, self._last, data))
        self.plan(node)
        return node.term, self._last

    def plan(self, node: Node) -> None:
        if node is self.lead and not self._is_planned:
            self._is_planned = True
            self._world.schedule(self._regions.draw_round_us(), partial(self._commit, node))

    def _commit(self, node: Node) -> None:
        """Complete a replication round: confirm reads, and commit some or all of the proposed entries."""
        self._is_planned = False
        if node is not self.lead:
            return
        log, random = self._log, self._world.random
        count = len(log) if random.with_probability(800) else random.below(len(log) + 1)
        node.committed += log[:count]
        del log[:count]
        index = node.committed[-1].index if node.committed else node.applied
        if index >= self._opening:
            node.reads += [ReadState(context, index) for context in node.asked]
            node.asked.clear()
        node.wake()
        if log:
            self.plan(node)

    # ---- leadership ----

    def depose(self, *, knows_it_after_us: int = 0) -> None:
        """Depose the leader, which finds out after the given delay."""
        old, self.lead, self.is_moving = self.lead, None, False
        if old is None:
            return
        survivors = self._world.random.below(len(self._log) + 1)
        self._inherited = old.committed + self._log[:survivors]
        old.committed = []
        self._log = []
        self._world.schedule(knows_it_after_us, partial(self._step_down, old))

    def _step_down(self, node: Node) -> None:
        if node is self.lead or node.role is not RaftRole.LEADER:
            return
        node.role, node.is_deposed = RaftRole.FOLLOWER, True
        node.leader = self.lead.node if self.lead is not None else 0
        node.term = self.term
        node.aborted += node.asked + [read.context for read in node.reads]
        node.asked, node.reads = [], []
        node.wake()

    def expel(self, *, after_us: int) -> None:
        """Isolate the leader and replace it with a new peer. Its store finds out after `after_us` microseconds."""
        old = self.lead
        if old is None:
            return
        self.depose(knows_it_after_us=1 << 60)
        peer = self.region.peer(old.node)
        assert peer is not None
        del self.nodes[old.node]
        successor = replace(peer, id=self._regions.new_id())
        peers = tuple(successor if other.id == peer.id else other for other in self.region.peers)
        epoch = replace(self.region.epoch, conf_ver=self.region.epoch.conf_ver + 2)
        self.region = replace(self.region, peers=peers, epoch=epoch)
        self._world.schedule(after_us, partial(self._regions.destroy_peer, peer, self))

    def elect(self, peer_id: int) -> None:
        """Elect the peer. If it is unavailable or has not stepped down yet, retry with a random peer."""
        if self.lead is not None:
            return
        peer = self.region.peer(peer_id)
        node = self.nodes.get(peer_id)
        if peer is None or node is None or peer.store_id not in self._regions.stores:
            node = None  # its store is down
        if node is None or node.role is RaftRole.LEADER or node.is_deposed:
            self.elect_soon(self._world.random.pick(self.region.peers).id)
            return
        self.term += 1
        self._last = self._inherited[-1].index if self._inherited else self._last
        self.lead = node
        node.role, node.leader, node.term = RaftRole.LEADER, peer_id, self.term
        self._last += 1
        self._opening = self._last
        self._log = [*self._inherited, LogEntry(self.term, self._last)]
        self._inherited = []
        self._regions.hand_over(self, node)
        self.plan(node)
        for other in self.nodes.values():
            if other is not node:
                self._world.schedule(self._world.random.below(20 * MILLISECOND_US), partial(self._hear, other, node))
        self._regions.report(self)

    def elect_soon(self, peer_id: int) -> None:
        self._world.schedule(self._regions.draw_round_us(), partial(self.elect, peer_id))

    def _hear(self, node: Node, leader: Node) -> None:
        if leader is self.lead and node.role is not RaftRole.LEADER:
            node.leader, node.term = leader.node, self.term


class RegionStore(Store):
    """A real store whose replicas use fake Raft nodes."""

    def __init__(self, store_id: int, regions: Regions, wake: Callable[[], None]) -> None:
        super().__init__(store_id, regions.settings, regions.world.random.below)
        self._regions = regions
        self._wake_engine = wake

    def restore_replica(self, found: RestoredReplica) -> Replica:
        """Create the group and replica for a region, including a region that was just split off."""
        region = found.region
        self._regions.add(region)
        return self.replicas[region.id]

    def join(self, group: Group) -> Replica:
        peer = group.region.peer_on(self.id)
        assert peer is not None
        node = Node(group, peer.id)
        node.wake = partial(self._wake, group.region.id)
        node.leader = group.lead.node if group.lead is not None else 0
        group.nodes[peer.id] = node
        replica = Replica(group.region, peer, node, self.settings)  # type: ignore[arg-type]
        self.replicas[group.region.id] = replica
        return replica

    def _wake(self, region_id: int) -> None:
        self._touched[region_id] = None
        self._wake_engine()


class Regions:
    """The registry of all Raft groups and running stores."""

    def __init__(self, world: World, storage: MemoryStorage, pairs: WritableState) -> None:
        self.world = world
        self.storage = storage
        self.pairs = pairs
        self.settings = StoreSettings()
        self.groups: dict[int, Group] = {}
        self.stores: dict[int, RegionStore] = {}
        self.round_us = 2 * MILLISECOND_US
        self.new_id: Callable[[], int] = lambda: 0
        self.on_report: Callable[[Region, Peer | None], None] = lambda region, leader: None

    def draw_round_us(self) -> int:
        random = self.world.random
        span = self.round_us * (20 if random.with_probability(20) else 1)
        return 50 + random.below(span)

    def add(self, region: Region) -> Group:
        group = self.groups[region.id] = Group(self, region)
        for store_id, store in self.stores.items():
            if region.peer_on(store_id) is not None:
                store.join(group)
        return group

    def hand_over(self, group: Group, node: Node) -> None:
        """Bring the new leader's region metadata up to date."""
        peer = group.region.peer(node.node)
        assert peer is not None
        replica = self.stores[peer.store_id].replicas[group.region.id]
        replica.region = group.region

    def applied(self, region: Region) -> None:
        """Propagate a region change that the leader has applied to PD and the followers."""
        group = self.groups[region.id]
        if region.epoch <= group.region.epoch:
            return  # the region is unchanged, or this is a removed peer's stale copy
        group.region = region
        self.report(group)
        for store in self.stores.values():
            self.world.schedule(self.world.random.below(20 * MILLISECOND_US), partial(self._follow, store, region))

    @staticmethod
    def _follow(store: RegionStore, region: Region) -> None:
        """Apply a region change on a follower."""
        replica = store.replicas.get(region.id)
        if replica is not None and replica.region.epoch < region.epoch:
            replica.region = region

    def destroy_peer(self, peer: Peer, group: Group) -> None:
        """Destroy a removed peer's replica, and add its replacement shortly afterwards."""
        store = self.stores.get(peer.store_id)
        replica = store.replicas.get(group.region.id) if store is not None else None
        if store is None or replica is None or replica.me.id != peer.id:
            return
        store._destroy(replica)
        store._wake(group.region.id)
        self.world.schedule(20 * MILLISECOND_US, partial(self._rejoin, store, group))

    def _rejoin(self, store: RegionStore, group: Group) -> None:
        if self.stores.get(store.id) is store and group.region.id not in store.replicas:
            store.join(group)

    def report(self, group: Group) -> None:
        leader = group.region.peer(group.lead.node) if group.lead is not None else None
        self.on_report(group.region, leader)


class RegionEngine:
    """A replacement for `tikv.engine.Engine` that uses the fake Raft groups."""

    def __init__(self, regions: Regions, process: Process, identity: StoreIds) -> None:
        self.identity = identity
        self.storage = regions.storage
        self.store = RegionStore(identity.store_id, regions, self.wake)
        self.on_split: Callable[[tuple[Region, ...], bool], None] = lambda made, leads: None
        self.turn_began = 0.0
        self._regions = regions
        self._loop = process.loop
        self._is_woken = False
        regions.stores[identity.store_id] = self.store
        for group in regions.groups.values():
            if group.region.peer_on(identity.store_id) is not None:
                self.store.join(group)

    def write(self, ticket: Any, context: Any, command: Any) -> Any:
        error = self.store.requests.write(ticket, context, command)
        self.wake()
        return error

    def read(self, ticket: Any, context: Any) -> Any:
        error = self.store.requests.read(ticket, context)
        self.wake()
        return error

    def read_at(self, ticket: Any, context: Any, index: int) -> Any:
        error = self.store.requests.read_at(ticket, context, index)
        self.wake()
        return error

    def announce_commit(self, region_id: int, index: int) -> None:
        """Do nothing, because all replicas share one state and none can lag."""

    def apply_scheduling_step(self, step: Any) -> str:
        reason = self.store.apply_scheduling_step(step)
        self.wake()
        return reason

    def wake(self) -> None:
        if not self._is_woken:
            self._is_woken = True
            self._loop.call_soon(self._turn)

    def _turn(self) -> None:
        self._is_woken = False
        for said in self.store.ready(self._regions.pairs):
            self.turn_began = self._loop.time()
            region = said.work.region
            self._regions.applied(region)
            for ticket, outcome in said.answers:
                ticket(outcome)  # type: ignore[operator]
        self.store.take_regions_to_report()
        if self.store.has_ready:
            self.wake()
