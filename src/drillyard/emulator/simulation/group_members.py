"""A member of PD's Raft group that runs the production `ReplicationDriver` on a simulated disk, network and clock.

The simulation therefore tests the real order of writing, syncing, sending and applying. Subclasses add clients and
invariant checks.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from functools import partial

from drillyard.emulator.placement.cluster import ClusterState
from drillyard.emulator.placement.outcomes import CommandOutcome
from drillyard.emulator.placement.replication import ReplicationDriver, SnapshotPolicy
from drillyard.emulator.raft import Raft
from drillyard.emulator.raft.types import (
    Configuration,
    LogEntry,
    Message,
    ProposalDropped,
    RaftInvariantError,
    RaftOptions,
    Ready,
    SnapshotMeta,
)
from drillyard.emulator.simulation.disks import SimulatedDisk, Syncer
from drillyard.emulator.simulation.network import SimulatedNetwork
from drillyard.emulator.simulation.world import InvariantViolation, SimulatedMember
from drillyard.wire import drillpb

GROUP = 0


class GroupMember(SimulatedMember):
    core: type[Raft] = Raft

    def __init__(
        self, name: str, number: int, network: SimulatedNetwork, group: Mapping[int, GroupMember], tick_us: int
    ) -> None:
        super().__init__(name, number, network.world)
        self.number = number
        self.disk = SimulatedDisk()
        self._network = network
        self._group = group
        self._tick_us = tick_us

    # ---- lifecycle ----

    def load(self, founders: Configuration, options: RaftOptions, policy: SnapshotPolicy) -> None:
        """Start the member from the state on its disk."""
        self.mark_started()
        meta, cluster = SnapshotMeta(0, 0, founders), ClusterState()
        kept = self.disk.record("snapshot")
        if kept is not None:
            meta, state = kept
            cluster = ClusterState.from_message(drillpb.PdState.FromString(state))
        restored = self.disk.raft_log(GROUP).to_restored(meta.configuration, meta.index)
        self.raft = self.core(self.number, restored, options, self.world.random.below)
        self.replication = ReplicationDriver(self.raft, (meta, cluster), policy, self)
        self._syncer = Syncer(self, self.disk)
        self._is_woken = False
        self.call_later(self.world.random.below(self._tick_us), self._tick)

    def crash(self) -> int:
        """Crash the member and return the number of unsynced batches that were lost."""
        self.mark_stopped()
        return self.disk.cut_power(self.world.random)

    @property
    def cluster(self) -> ClusterState:
        return self.replication.cluster

    def _tick(self) -> None:
        self.call_later(self._tick_us - 500 + self.world.random.below(1000), self._tick)
        self.replication.tick(1)

    def transfer_leader(self, to: int) -> None:
        try:
            self.raft.transfer_leader(to)
        except ProposalDropped:
            return
        self.wake()

    def step(self, message: Message, state: bytes = b"") -> None:
        self.replication.step(message, state)

    def _process_ready(self) -> None:
        self._is_woken = False
        try:
            self.replication.process_ready()
        except RaftInvariantError as broken:
            raise InvariantViolation("a member stopped itself", f"{self}: {broken}") from broken
        self._syncer.start_sync()

    # ---- callbacks from `ReplicationDriver` ----

    def wake(self) -> None:
        if not self._is_woken and self.raft.has_ready():
            self._is_woken = True
            self.call_soon(self._process_ready)

    def put_log(self, ready: Ready) -> None:
        self.disk.put_log(GROUP, ready)

    def compact_log(self, upto: int) -> None:
        self.disk.compact_log(GROUP, upto)

    def put_snapshot(self, meta: SnapshotMeta, cluster: ClusterState, *, is_installed: bool) -> None:
        self.disk.put_record("snapshot", 0, (meta, cluster.to_message().SerializeToString()))

    def end_batch(self) -> None:
        self.disk.end_batch()

    def when_durable(self, call: Callable[[], None]) -> None:
        self._syncer.when_durable(call)

    def send(self, message: Message) -> None:
        to = self._group[message.to]
        self._network.send(self, to, partial(to.step, message))

    def send_snapshot(self, message: Message, state: bytes) -> None:
        to = self._group[message.to]

        def deliver() -> bool:
            to.step(message, state)
            return True

        self._network.transfer(self, to, deliver, partial(self.replication.report_snapshot, message.to))

    def entry_applied(self, entry: LogEntry, outcome: CommandOutcome) -> None:
        """Hook for subclasses, called after an entry has been applied."""

    def state_advanced(self) -> None:
        """Do nothing, because no simulated code waits for replication progress."""

    def snapshot_installed(self, meta: SnapshotMeta) -> None:
        self.world.log(f"{self} installs a PD snapshot at index {meta.index}")

    def role_changed(self) -> None:
        """Hook for subclasses, called when the member's Raft role changes."""
