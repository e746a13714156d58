"""Fault injection for a simulated cluster, and a scheduler that sends random changes to the stores.

Faults are injected at random times and at *failpoints*. A member hits a failpoint when it starts a risky operation
(an election, a scheduling step or a snapshot installation), and may then be crashed, stalled or partitioned. Each
seed favours some kinds of fault and omits others, because one fault can mask a bug that another would expose. Healing
the cluster removes all faults.

The random scheduler sends splits, merges, peer moves, leader transfers and peer removals, based on PD's current or
stale view of a region. The steps do not have to be sensible.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial

from drillyard.emulator.raft.types import ChangeKind
from drillyard.emulator.simulation.clients import KEYS, SimulatedClient
from drillyard.emulator.simulation.members import SimulatedCluster
from drillyard.emulator.simulation.pds import SimulatedPd
from drillyard.emulator.simulation.shared_state import TICK_US
from drillyard.emulator.simulation.stores import SimulatedStore
from drillyard.emulator.simulation.world import MILLISECOND_US, SECOND_US, SimulatedMember
from drillyard.emulator.store.commands import unpack_peer
from drillyard.emulator.store.region import Peer, PeerChange, Region, RegionPeerRole
from drillyard.emulator.store.steps import ChangePeers, Merge, RegionStep, Split, TransferLeader
from drillyard.emulator.tikv.records import unpack_region

Server = SimulatedPd | SimulatedStore
KINDS = ("split", "split", "split", "merge", "merge", "transfer", "move", "move", "add", "remove", "promote")


class FaultInjector:
    def __init__(
        self,
        shared: SimulatedCluster,
        clients: list[SimulatedClient],
        wanted: tuple[str, ...] | None = None,
        steps: tuple[str, ...] = KINDS,
    ) -> None:
        """Create an injector that uses a random mix of faults, or only the faults listed in `wanted`.

        Each fault is named after its method, without the leading underscore.
        """
        self._shared = shared
        self._world = shared.world
        self._clients = clients
        self._scheduler = RandomScheduler(shared, steps)
        drawn = self._choose_fault_mix()
        self._kinds = drawn if wanted is None else tuple(getattr(self, f"_{name}") for name in wanted)
        self.crashes = 0
        self.lost_batches = 0
        self._world.failpoint = self._on_failpoint

    @property
    def scheduling_step_count(self) -> int:
        return self._scheduler.steps

    def start(self) -> None:
        self._world.schedule(self._delay_us(), self._inject)
        self._scheduler.start()

    def _choose_fault_mix(self) -> tuple[Callable[[], None], ...]:
        random = self._world.random
        kinds = (
            *(self._cut_in_two, self._isolate, self._cut_one_way, self._reconnect),
            *(self._crash_store, self._crash_pd, self._crash_leader, self._stall, self._restart),
            *(self._isolate_leader, self._stall_leader, self._strand_leader, self._jump_clock, self._move_pd_leader),
        )
        drawn = tuple(kind for kind in kinds for _ in range(random.pick((0, 0, 1, 3))))
        if random.with_probability(200):
            drawn = (*drawn, self._cut_power)
        return (*drawn, self._reconnect, self._restart)

    def _delay_us(self) -> int:
        return (1 + self._world.random.below(2 * self._world.fault_rates.fault_every_ms)) * MILLISECOND_US

    def _inject(self) -> None:
        if not self._world.in_fault_phase:
            return
        self._world.random.pick(self._kinds)()
        self._world.schedule(self._delay_us(), self._inject)

    def _on_failpoint(self, occasion: str, member: SimulatedMember) -> None:
        world = self._world
        if not world.in_fault_phase or not world.random.with_probability(world.fault_rates.failpoint):
            return
        delay_us = world.random.below(world.random.pick((1, 3_000, TICK_US)))
        world.schedule(delay_us, lambda: self._inject_at_failpoint(occasion, member))

    def _inject_at_failpoint(self, occasion: str, member: SimulatedMember) -> None:
        if not self._world.in_fault_phase or not isinstance(member, SimulatedPd | SimulatedStore):
            return
        self._world.log(f"failpoint at the {occasion}")
        kind = self._world.random.below(4)
        if kind == 0:
            self._crash(member)
        elif kind == 1:
            self._stall_member(member)
        elif kind == 2:
            self._partition([member, *self._random_subset(self._clients)])
        else:
            self._partition([member, *self._random_subset(self._all_members())])

    # ---- network faults ----

    def _servers(self) -> list[Server]:
        return [*self._shared.pds.values(), *self._shared.stores]

    def _all_members(self) -> list[SimulatedMember]:
        return [*self._servers(), *self._clients]

    def _random_subset(self, members: Sequence[SimulatedMember]) -> list[SimulatedMember]:
        return [member for member in members if self._world.random.with_probability(500)]

    def _partition(self, side: list[SimulatedMember]) -> None:
        network = self._shared.network
        network.reconnect()
        others = [member for member in self._all_members() if member not in side]
        network.cut(side, others)
        self._world.log(f"partitioned from the rest: {', '.join(map(str, side)) or 'nobody'}")
        if self._world.random.with_probability(800):
            self._world.schedule((1 + self._world.random.below(22)) * TICK_US, self._reconnect)

    def _cut_in_two(self) -> None:
        self._partition([member for member in self._all_members() if self._world.random.with_probability(500)])

    def _isolate(self) -> None:
        self._partition([self._world.random.pick(self._servers()), *self._random_subset(self._clients)])

    def _isolate_leader(self) -> None:
        """Isolate a leader together with some clients, which keep sending requests to it."""
        leader = self._random_leader()
        if leader is not None:
            self._partition([leader, *self._random_subset(self._clients)])

    def _strand_leader(self) -> None:
        """Start a leader transfer, then isolate the old leader and some clients from the rest of the cluster.

        The old leader is cut off before it learns the result of the transfer.
        """
        store = self._world.random.pick(self._shared.stores)
        led = [each for each in store.store.replicas.values() if each.is_leader] if store.store is not None else []
        if not led:
            return
        replica = self._world.random.pick(led)
        others = [peer for peer in replica.region.peers if peer.id != replica.me.id]
        if others:
            to = TransferLeader(self._world.random.pick(others))
            store.apply_scheduling_step(RegionStep(replica.region.id, replica.region.epoch, replica.me.id, to))
            stranded = [store, *self._random_subset(self._clients)]
            self._world.schedule(self._world.random.below(3 * MILLISECOND_US), partial(self._partition, stranded))

    def _cut_one_way(self) -> None:
        one, other = self._world.random.pick(self._servers()), self._world.random.pick(self._servers())
        if one is not other:
            self._world.log(f"{other} receives nothing from {one}")
            self._shared.network.cut([one], [other], both_ways=False)

    def _reconnect(self) -> None:
        self._shared.network.reconnect()

    # ---- member faults ----

    def _crash_store(self) -> None:
        self._crash(self._world.random.pick(self._shared.stores))

    def _crash_pd(self) -> None:
        self._crash(self._world.random.pick(list(self._shared.pds.values())))

    def _crash_leader(self) -> None:
        leader = self._random_leader()
        if leader is not None:
            self._crash(leader)

    def _stall_leader(self) -> None:
        """Pause a leader, so that it still considers itself the leader when it resumes."""
        leader = self._random_leader()
        if leader is not None:
            self._stall_member(leader)

    def _random_leader(self) -> Server | None:
        """Pick the PD leader or a store that leads a region. Return None if there are no leaders."""
        pds: list[Server] = [pd for pd in self._shared.pds.values() if pd.is_up and pd.leader_state is not None]
        stores: list[Server] = [store for store in self._shared.stores if store.leads_any_region]
        leaders = pds if not stores or self._world.random.with_probability(300) else stores
        return self._world.random.pick(leaders) if leaders else None

    def _crash(self, member: Server) -> None:
        if not member.is_up:
            return
        self.crashes += 1
        lost = member.crash()
        self.lost_batches += lost
        self._world.log(f"{member} crashes, {lost} batches are lost")
        if self._world.random.with_probability(850):
            self._world.schedule(self._world.random.below(20) * TICK_US, lambda: self._start(member))

    def _start(self, member: Server) -> None:
        if not member.is_up:
            self._world.log(f"{member} starts")
            member.start()

    def _cut_power(self) -> None:
        self._world.log("power cut")
        for member in self._servers():
            if member.is_up:
                self.crashes += 1
                self.lost_batches += member.crash()
            member.start()

    def _restart(self) -> None:
        down = [member for member in self._servers() if not member.is_up]
        if down:
            self._start(self._world.random.pick(down))

    def _stall(self) -> None:
        self._stall_member(self._world.random.pick(self._servers()))

    def _stall_member(self, member: Server) -> None:
        if member.is_up:
            for_us = (2 + self._world.random.below(22)) * TICK_US
            self._world.log(f"{member} stalls for {for_us // MILLISECOND_US} ms")
            member.stall(for_us)

    def _jump_clock(self) -> None:
        pd = self._world.random.pick(list(self._shared.pds.values()))
        pd.offset_us += self._world.random.between(-8, 8) * SECOND_US // 2
        self._world.log(f"the clock of {pd} is off by {pd.offset_us / SECOND_US:+} s")

    def _move_pd_leader(self) -> None:
        pd_leader = self._shared.pd_leader()
        if pd_leader is not None:
            pd_leader.transfer_leader(self._world.random.pick(sorted(self._shared.pds)))

    def heal(self) -> None:
        """Remove all partitions, resume stalled members and restart crashed ones."""
        self._shared.network.reconnect()
        for member in self._servers():
            member.wakes_us = 0
            if not member.is_up:
                member.start()


class RandomScheduler:
    """Sends random scheduling steps to the stores, based on PD's current or stale view of the regions."""

    def __init__(self, shared: SimulatedCluster, kinds: tuple[str, ...]) -> None:
        self._shared = shared
        self._kinds = kinds
        self._random = shared.world.random
        self._recent_regions: list[tuple[Region, Peer]] = []  # recent (region, leader) pairs from PD, newest last
        self._every_ms = shared.world.random.pick((80, 250, 1_000))
        self.steps = 0

    def start(self) -> None:
        world = self._shared.world
        if world.in_fault_phase:
            self._send_random_step()
            world.schedule((1 + self._random.below(2 * self._every_ms)) * MILLISECOND_US, self.start)

    def _send_random_step(self) -> None:
        self._refresh_regions()
        if not self._recent_regions:
            return
        recent = self._recent_regions[-4:] if self._random.with_probability(900) else self._recent_regions
        region, leader = self._random.pick(recent)
        action = self._random_action(region, leader)
        store = self._shared.store(leader.store_id)
        pd_leader = self._shared.pd_leader()
        if action is None or store is None or pd_leader is None:
            return
        self.steps += 1
        step = RegionStep(region.id, region.epoch, leader.id, action)
        for _ in range(self._random.pick((1, 1, 1, 2))):
            self._shared.network.send(pd_leader, store, partial(self._deliver_step, store, step))

    @staticmethod
    def _deliver_step(store: SimulatedStore, step: RegionStep) -> None:
        store.apply_scheduling_step(step)

    def _refresh_regions(self) -> None:
        pd_leader = self._shared.pd_leader()
        if pd_leader is None or pd_leader.leader_state is None:
            return
        reports = pd_leader.leader_state.coordinator.reports
        for meta in pd_leader.cluster.regions:
            leader = reports.leader_of(meta)
            if leader is not None:
                self._recent_regions.append((unpack_region(meta), unpack_peer(leader)))
        del self._recent_regions[:-40]

    def _random_action(self, region: Region, leader: Peer) -> ChangePeers | TransferLeader | Split | Merge | None:
        kind = self._random.pick(self._kinds)
        if kind == "merge":
            near = [
                other for other, _ in self._recent_regions if other.id != region.id and _are_neighbours(region, other)
            ]
            return Merge(near[-1]) if near else None
        if region.is_joint and kind not in ("split", "transfer"):
            return ChangePeers(())
        if kind == "split":
            inside = [key for key in KEYS if region.has_key(key) and key > region.start]
            if self._random.with_probability(200):
                return Split(())  # with no keys given, the store splits the region in the middle
            return Split((self._random.pick(inside),)) if inside else None
        if kind == "transfer":
            return TransferLeader(self._random.pick(region.peers))
        return self._random_peer_change(kind, region, leader)

    def _random_peer_change(self, kind: str, region: Region, leader: Peer) -> ChangePeers | None:
        others = [peer for peer in region.peers if peer.id != leader.id]
        learners = [peer for peer in others if peer.role is RegionPeerRole.LEARNER]
        if kind == "promote":
            if not learners:
                return None
            return ChangePeers((PeerChange(ChangeKind.ADD_VOTER, self._random.pick(learners)),))
        if kind == "remove":
            # If a region has only two voters, never remove a voter directly. (PD demotes the voter to a learner
            # first.) The removed voter could be destroyed before the remaining voter has persisted the change. After
            # a power loss, the remaining voter would then wait forever for the destroyed peer's vote.
            leaving = learners if len(region.peers) - len(learners) == 2 else others
            return ChangePeers((PeerChange(ChangeKind.REMOVE, self._random.pick(leaving)),)) if leaving else None
        if kind == "move" and learners and len(others) > len(learners):
            demoted = self._random.pick([peer for peer in others if peer.role is RegionPeerRole.VOTER] or others)
            joining = self._random.pick(learners)
            return ChangePeers((PeerChange(ChangeKind.ADD_VOTER, joining), PeerChange(ChangeKind.ADD_LEARNER, demoted)))
        held = {peer.store_id for peer in region.peers}
        free = [store.store_id for store in self._shared.stores if store.store_id and store.store_id not in held]
        pd_leader = self._shared.pd_leader()
        ids = pd_leader.allocate_ids(1) if free and pd_leader is not None else ()
        if not ids:
            return None
        peer = Peer(ids[0], self._random.pick(free), RegionPeerRole.LEARNER)
        return ChangePeers((PeerChange(ChangeKind.ADD_LEARNER, peer),))


def _are_neighbours(one: Region, other: Region) -> bool:
    return bool(one.end and one.end == other.start) or bool(other.end and other.end == one.start)
