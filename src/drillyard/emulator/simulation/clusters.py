"""Simulates a whole cluster on virtual time: three PDs, three to five stores, clients and a fault injector.

`simulate(seed)` checks the safety invariants throughout three phases:

1. Startup. The cluster bootstraps without faults.
2. Faults. Messages are lost, delayed and duplicated, and the network is partitioned. Members crash and lose unsynced
   writes, stall, or have their clocks changed. Meanwhile clients send requests, and a random scheduler splits and
   moves regions.
3. Healing. All faults are removed, and the cluster must converge within a time limit.

The cluster has converged when every region has a leader and a full set of voters, the regions cover all keys, PD and
the stores agree on the regions, all replicas of a region hold the same data, no store has a leftover replica, and
every client's requests succeed.

The result includes the client history, which the caller checks for linearizability.
"""

from __future__ import annotations

from msgspec import Struct
from msgspec.structs import replace

from drillyard.emulator.placement.config import PdOptions
from drillyard.emulator.placement.settings import PlacementSettings
from drillyard.emulator.raft.types import RaftInvariantError, RaftOptions
from drillyard.emulator.simulation.clients import KEYS, ClientCall, SimulatedClient
from drillyard.emulator.simulation.faults import KINDS, FaultInjector
from drillyard.emulator.simulation.invariants import ClusterInvariantChecker
from drillyard.emulator.simulation.members import SimulatedCluster
from drillyard.emulator.simulation.network import SimulatedNetwork
from drillyard.emulator.simulation.pds import SimulatedPd
from drillyard.emulator.simulation.shared_state import TICK_US
from drillyard.emulator.simulation.stores import SimulatedStore
from drillyard.emulator.simulation.world import (
    FAULT_FREE,
    MILLISECOND_US,
    SECOND_US,
    FaultRates,
    InvariantViolation,
    World,
)
from drillyard.emulator.store.region import Region, RegionPeerRole
from drillyard.emulator.store.settings import StoreSettings
from drillyard.emulator.store.split_keys import SplitLimits
from drillyard.emulator.tikv.records import unpack_region

__all__ = ["ClientCall", "InvariantViolation", "Simulation", "SimulationResult", "SimulationScale", "simulate"]

PDS = 3
REQUIRED_OPERATIONS = frozenset({"get", "put", "stamp"})


class SimulationScale(Struct, frozen=True):
    """The size and duration of a simulation. Fields left as None are chosen by the seed."""

    stores: int | None = None
    clients: int = 3
    keys: int | None = None
    startup_s: int = 30  # timeout for the startup phase
    fault_phase_s: int = 5
    healing_s: int = 60  # timeout for the cluster to converge after the faults end
    fault_rates: FaultRates | None = None
    faults: tuple[str, ...] | None = None  # names of `FaultInjector` methods, without the leading underscore
    steps: tuple[str, ...] = KINDS  # kinds of scheduling step that `RandomScheduler` may send


class SimulationResult(Struct, frozen=True):
    """The result of a simulation in which all invariants held."""

    seed: int
    trace: str  # a hash of all events; the same seed always produces the same hash
    history: tuple[ClientCall, ...]
    virtual_us: int
    events: int
    messages: int
    stores: int
    regions: int
    elections: int
    splits: int
    merges: int
    moves: int
    steps: int
    crashes: int
    lost_batches: int


def simulate(seed: int, scale: SimulationScale | None = None) -> SimulationResult:
    """Simulate one seed. Any exception is annotated with the seed."""
    return Simulation(seed, scale).run()


class Simulation:
    def __init__(self, seed: int, scale: SimulationScale | None = None) -> None:
        self.scale = scale if scale is not None else SimulationScale()
        self.world = World(seed)
        self.shared = self._create_cluster()
        self._fault_rates = self.scale.fault_rates or self._draw_fault_rates()
        shared = self.shared
        for number in range(1, PDS + 1):
            shared.pds[number] = SimulatedPd(number, shared, shared.pds, shared.send_to_store)
        stores = self.scale.stores or self.world.random.pick((3, 3, 4, 5))
        shared.stores += [SimulatedStore(slot, shared, shared.pds, shared.known) for slot in range(1, stores + 1)]
        self.clients = [SimulatedClient(number, self.shared) for number in range(1, self.scale.clients + 1)]
        self.faults = FaultInjector(self.shared, self.clients, self.scale.faults, self.scale.steps)

    def run(self) -> SimulationResult:
        try:
            try:
                self._run_phases()
            except RaftInvariantError as broken:
                raise InvariantViolation("a member stopped itself", str(broken)) from broken
        except Exception as failure:
            seed, now_us = self.world.seed, self.world.now_us
            failure.add_note(f"seed {seed}, at {now_us / SECOND_US:.3f} s of virtual time")
            raise
        return self._build_result()

    def _run_phases(self) -> None:
        world, scale = self.world, self.scale
        for pd in self.shared.pds.values():
            pd.start()
        for store in self.shared.stores:
            world.schedule(world.random.below(300 * MILLISECOND_US), store.start)
        if not world.run(scale.startup_s * SECOND_US, self._has_started, TICK_US):
            raise InvariantViolation("liveness", "the cluster did not start, even without faults")
        for client in self.clients:
            client.start()
        world.is_busy = True
        world.run(world.now_us + world.random.pick((0, 1_000, 2_500)) * MILLISECOND_US)
        world.log("faults begin")
        world.fault_rates, world.in_fault_phase = self._fault_rates, True
        self.faults.start()
        world.run(world.now_us + scale.fault_phase_s * SECOND_US)
        world.log("the cluster is healed")
        world.fault_rates, world.in_fault_phase, world.is_busy = FAULT_FREE, False, False
        self.faults.heal()
        for client in self.clients:
            client.served.kinds.clear()
        if not world.run(world.now_us + scale.healing_s * SECOND_US, self._has_converged, 5 * TICK_US):
            raise InvariantViolation(
                "liveness", f"after {scale.healing_s} s without faults {self._why_not_converged()}"
            )
        world.log("the cluster has converged")

    def _build_result(self) -> SimulationResult:
        witness = self.shared.witness
        calls = sorted((call for client in self.clients for call in client.calls), key=lambda call: call.called_us)
        return SimulationResult(
            self.world.seed,
            self.world.trace_hash,
            tuple(calls),
            self.world.now_us,
            self.world.processed_event_count,
            self.shared.network.messages,
            len(self.shared.stores),
            len(witness.current_regions),
            witness.elections,
            witness.splits,
            witness.merges,
            witness.moves,
            self.faults.scheduling_step_count,
            self.faults.crashes,
            self.faults.lost_batches,
        )

    # ---- settings chosen by the seed ----

    def _create_cluster(self) -> SimulatedCluster:
        random = self.world.random
        settings = StoreSettings(
            raft=RaftOptions(
                election_ticks=random.pick((4, 6, 10)),
                heartbeat_ticks=random.pick((1, 2)),
                max_append_bytes=random.pick((1, 500, 1 << 20)),
                max_inflight=random.pick((1, 3, 256)),
                max_committed_bytes=random.pick((1, 1, 1 << 20)),
            ),
            tick_ms=TICK_US // MILLISECOND_US,
            max_peer_down_s=random.pick((3, 600)),
            log_gc_ticks=random.pick((3, 10)),
            log_gc_threshold=random.pick((2, 10, 50)),
            log_gc_count_limit=random.pick((10, 100)),
            merge_check_ticks=random.pick((2, 10)),
            leader_missing_ticks=50,
            hibernate=random.with_probability(500),
            split=random.pick((SplitLimits(), SplitLimits(), SplitLimits(split_keys=2, max_keys=5))),
        )
        pd_settings = replace(
            _PD_OPTIONS, placing=PlacementSettings(max_store_down_time=random.pick((4, 30, 1800)) * 10**9)
        )
        pd_raft = RaftOptions(random.pick((4, 6, 10)), 2)
        keys = self.scale.keys or random.pick((2, len(KEYS), len(KEYS)))
        return SimulatedCluster(
            self.world, SimulatedNetwork(self.world), ClusterInvariantChecker(), settings, pd_settings, pd_raft, keys
        )

    def _draw_fault_rates(self) -> FaultRates:
        random = self.world.random
        if random.with_probability(150):
            return replace(FAULT_FREE, fault_every_ms=random.between(100, 800))
        return FaultRates(
            loss=random.pick((0, 5, 30, 150)),
            duplication=random.pick((0, 20, 200)),
            delay_us=random.pick((1_000, 5_000, 30_000)),
            straggling=random.pick((0, 20, 100)),
            fault_every_ms=random.pick((100, 250, 700)),
            failpoint=random.pick((0, 100, 400)),
            turn_us=random.pick((200, 3_000)),
            sync_us=random.pick((500, 8_000, 60_000)),
        )

    # ---- startup and convergence checks ----

    def _has_started(self) -> bool:
        pd_leader = self.shared.pd_leader()
        return (
            pd_leader is not None
            and pd_leader.cluster.bootstrapped
            and all(store.store is not None for store in self.shared.stores)
            and any(
                replica.is_leader
                for store in self.shared.stores
                if store.store
                for replica in store.store.replicas.values()
            )
        )

    def _has_converged(self) -> bool:
        return not self._why_not_converged()

    def _why_not_converged(self) -> str:
        """Describe the first unmet convergence condition, or return "" if the cluster has converged."""
        waiting = [str(client) for client in self.clients if not client.served.kinds >= REQUIRED_OPERATIONS]
        if waiting:
            return f"requests from {', '.join(waiting)} have not succeeded"
        pd_leader = self.shared.pd_leader()
        if pd_leader is None:
            return "PD has no leader"
        if any(pd.raft.applied != pd_leader.raft.applied for pd in self.shared.pds.values()):
            return "the PDs have not all applied the same commands"
        regions = [unpack_region(meta) for meta in pd_leader.cluster.regions]
        return (
            self._find_range_gap(regions)
            or self._find_replica_mismatch(regions)
            or self._find_leftover_replica(regions)
        )

    @staticmethod
    def _find_range_gap(regions: list[Region]) -> str:
        reached = b""
        for place, region in enumerate(regions):
            if region.start != reached or (not region.end and place + 1 < len(regions)):
                return f"PD has no region at key {reached!r}"
            reached = region.end
        return "" if regions and not reached else f"PD has no region at key {reached!r}"

    def _find_replica_mismatch(self, regions: list[Region]) -> str:
        full = min(self.shared.pd_settings.placing.max_replicas, len(self.shared.stores))
        for region in regions:
            if len(region.peers) != full or any(peer.role is not RegionPeerRole.VOTER for peer in region.peers):
                return f"{region} has the wrong number of peers, or a peer that is not a voter"
            states = set()
            leaders = 0
            for peer in region.peers:
                member = self.shared.store(peer.store_id)
                replica = member.store.replicas.get(region.id) if member is not None and member.store else None
                if member is None or replica is None or replica.me.id != peer.id:
                    return f"peer {peer.id} of {region} is not on its store"
                if replace(replica.region, absorbed=()) != region:
                    return f"{member} has {replica.region}, PD has {region}"
                leaders += replica.is_leader
                states.add((replica.raft.applied, member.region_data(region)))
            if leaders != 1 or len(states) != 1:
                return f"{region} has {leaders} leaders and {len(states)} distinct replica states"
        return ""

    def _find_leftover_replica(self, regions: list[Region]) -> str:
        known = {(peer.store_id, region.id) for region in regions for peer in region.peers}
        for member in self.shared.stores:
            if member.store is None:
                return f"{member} is not up"
            for region_id, replica in member.store.replicas.items():
                if (member.store_id, region_id) not in known:
                    return f"{member} still has peer {replica.me.id} of region {region_id}"
        return ""


_PD_OPTIONS = PdOptions(
    name="pd",
    data_dir="",
    client_urls="",
    advertise_client_urls="",
    peer_urls="",
    advertise_peer_urls="",
    initial_cluster="",
)
