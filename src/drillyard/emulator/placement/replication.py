"""Drives a PD member's Raft node: persists entries, sends messages, applies commands and responds, in a safe order.

This module does no I/O, so the server (`consensus`) and the simulation can share it.

A command succeeds only after a quorum has persisted it and this member has applied it. If the member loses leadership
before the outcome is known, the command fails with `UndeterminedOutcome`. Leadership is confirmed with a read index
round, which shows that the member was still the leader after the request arrived.

The whole state is held in memory. A restart rebuilds it from the latest snapshot and the log on disk.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Protocol

from msgspec import Struct
from msgspec.structs import replace

from drillyard.emulator.placement.cluster import ClusterState
from drillyard.emulator.placement.outcomes import CommandOutcome
from drillyard.emulator.raft import Raft
from drillyard.emulator.raft.types import (
    ConfigurationChange,
    LogEntry,
    Message,
    MessageKind,
    ProposalDropped,
    RaftNotLeader,
    RaftRole,
    Ready,
    SnapshotMeta,
)
from drillyard.wire import drillpb


class UndeterminedOutcome(Exception):
    """The command may or may not take effect, because leadership was lost while it was in flight."""


ProposalCallback = Callable[[CommandOutcome | RaftNotLeader | UndeterminedOutcome], None]
LeadershipCallback = Callable[[bool], None]


class ReplicationHost(Protocol):
    """The disk, network and event loop interface that `ReplicationDriver` uses.

    Tests provide a simulated implementation.
    """

    def wake(self) -> None:
        """Schedule a call to `process_ready`."""

    # Disk writes, which are batched until `end_batch`:
    def put_log(self, ready: Ready) -> None: ...
    def compact_log(self, upto: int) -> None: ...
    def put_snapshot(self, meta: SnapshotMeta, cluster: ClusterState, *, is_installed: bool) -> None:
        """Add a snapshot to the write batch. `is_installed` is True if the snapshot came from another member."""

    def end_batch(self) -> None: ...
    def when_durable(self, call: Callable[[], None]) -> None: ...

    def send(self, message: Message) -> None: ...
    def send_snapshot(self, message: Message, state: bytes) -> None:
        """Send a snapshot to another member.

        The host must call `ReplicationDriver.report_snapshot` when the transfer succeeds or fails.
        """

    # Notifications:
    def entry_applied(self, entry: LogEntry, outcome: CommandOutcome) -> None: ...
    def state_advanced(self) -> None:
        """Called after entries have been applied or a snapshot has been installed."""

    def snapshot_installed(self, meta: SnapshotMeta) -> None: ...
    def role_changed(self) -> None:
        """Called when this member's role, the leader or the term changes."""


class SnapshotPolicy(Struct, frozen=True):
    snapshot_every: int  # number of applied entries between snapshots
    log_kept: int  # number of entries kept before a snapshot, so that slightly lagging members can catch up
    log_bytes: int = 64 << 20  # the in-memory log is compacted as soon as it exceeds this size


class ReplicationDriver:
    def __init__(
        self,
        raft: Raft,
        state: tuple[SnapshotMeta, ClusterState],
        policy: SnapshotPolicy,
        surroundings: ReplicationHost,
    ) -> None:
        self.raft = raft
        self.cluster = state[1]
        self._snapshot = state[0]
        self.policy = policy
        self._host = surroundings
        self._proposals: dict[int, tuple[int, ProposalCallback]] = {}  # log index -> (term, callback)
        self._confirmations: dict[bytes, LeadershipCallback] = {}
        self._confirmed: list[tuple[int, bytes]] = []  # confirmed reads waiting for their read index to be applied
        self._rounds = 0
        self._incoming_snapshots: dict[tuple[int, int], bytes] = {}  # (index, term) -> received snapshot data
        self._last_role_state = (raft.role, raft.leader, raft.term)
        self._is_closed = False

    @property
    def is_leader(self) -> bool:
        return self.raft.role is RaftRole.LEADER

    # ---- inputs ----

    def propose(self, data: bytes, change: ConfigurationChange | None, settled: ProposalCallback) -> None:
        """Propose a command, and call `settled` with its outcome.

        Raise `ProposalDropped` if Raft does not accept it.
        """
        term, index = self.raft.propose(data) if change is None else self.raft.propose_change(change, data)
        self._proposals[index] = (term, settled)
        self._host.wake()

    def confirm_leadership(self, confirmed: LeadershipCallback, *, reads_state: bool = True) -> None:
        """Confirm leadership with a read index round, then call `confirmed` with the result.

        True means that this member was the leader at some point after this call. With `reads_state`, the result
        also waits until all committed entries have been applied, which takes long on a slow disk.
        """
        self._rounds += 1
        context = self._rounds.to_bytes(8, "big") + bytes([reads_state])
        try:
            self.raft.read_index(context)
        except ProposalDropped:
            confirmed(False)
            return
        self._confirmations[context] = confirmed
        self._host.wake()

    def step(self, message: Message, state: bytes = b"") -> None:
        """Handle a Raft message from another member. For a snapshot message, `state` is the serialised state."""
        if message.snapshot is not None:
            self._incoming_snapshots[message.snapshot.index, message.snapshot.term] = state
        self.raft.step(message)
        if message.kind is MessageKind.HEARTBEAT:
            self._send_without_ready()
        if self.raft.has_ready() or self._incoming_snapshots:
            self._host.wake()

    def tick(self, count: int) -> None:
        for _ in range(count):
            self.raft.tick()
        if self.raft.is_leader:
            self._send_without_ready()
        if self.raft.has_ready():
            self._host.wake()

    def _send_without_ready(self) -> None:
        for message in self.raft.take_messages():
            self._send(message)

    def report_snapshot(self, member_id: int, has_arrived: bool) -> None:
        self.raft.report_snapshot(member_id, has_arrived)
        self._host.wake()

    def close(self) -> None:
        """Stop taking part in Raft and fail all pending requests. The state remains readable."""
        self._is_closed = True
        self._fail_all()

    # ---- the Raft Ready loop ----

    def process_ready(self) -> None:
        """Process all pending Raft `Ready` batches, and notify the host of any role change."""
        while not self._is_closed and self.raft.has_ready():
            self._handle_ready(self.raft.ready())
        self._incoming_snapshots.clear()  # discard the data of snapshots that Raft ignored
        seen = (self.raft.role, self.raft.leader, self.raft.term)
        if seen != self._last_role_state:
            if not self.is_leader or seen[2] != self._last_role_state[2]:
                self._fail_all()
            self._last_role_state = seen
            self._host.role_changed()

    def _handle_ready(self, ready: Ready) -> None:
        surroundings = self._host
        if ready.must_persist:
            if ready.snapshot is not None:
                self._install_snapshot(ready.snapshot)
            surroundings.put_log(ready)
            surroundings.end_batch()
        for message in ready.messages:
            self._send(message)
        if ready.waits_for_disk:
            surroundings.when_durable(partial(self._on_persisted, ready))
        for entry in ready.committed:
            self._apply(entry)
        if ready.committed:
            self.raft.applied_to(ready.committed[-1].index)
            self._compact(is_due=any(entry.change is not None for entry in ready.committed))
            surroundings.state_advanced()
        if ready.reads or self._confirmed:
            self._confirmed.extend((read.index if read.context[-1] else 0, read.context) for read in ready.reads)
            self._resolve_applied_reads()
        for context in ready.aborted_reads:
            self._resolve_confirmation(context, False)

    def _on_persisted(self, ready: Ready) -> None:
        if self._is_closed:
            return
        self.raft.mark_persisted(ready.number)
        for message in ready.deferred:
            self._send(message)
        self._host.wake()

    def _apply(self, entry: LogEntry) -> None:
        if entry.change is not None:
            self.raft.apply_change(entry.change)
        outcome = self.cluster.apply(entry.data) if entry.data else CommandOutcome()
        self._host.entry_applied(entry, outcome)
        term, settled = self._proposals.pop(entry.index, (0, None))
        if settled is not None:
            # A different term means that another leader overwrote the entry, so the command was never applied.
            settled(outcome if term == entry.term else RaftNotLeader(self.raft.leader))

    def _resolve_applied_reads(self) -> None:
        ripe = [context for index, context in self._confirmed if index <= self.raft.applied]
        if ripe:
            self._confirmed = [each for each in self._confirmed if each[0] > self.raft.applied]
            for context in ripe:
                self._resolve_confirmation(context, True)

    def _resolve_confirmation(self, context: bytes, leads: bool) -> None:
        confirmed = self._confirmations.pop(context, None)
        if confirmed is not None:
            confirmed(leads)

    def _fail_all(self) -> None:
        proposals, self._proposals = self._proposals, {}
        for _, settled in proposals.values():
            settled(UndeterminedOutcome("leadership was lost before the command's outcome was known"))
        confirmations, self._confirmations, self._confirmed = self._confirmations, {}, []
        for confirmed in confirmations.values():
            confirmed(False)

    # ---- snapshots ----

    def _send(self, message: Message) -> None:
        if message.kind is not MessageKind.SNAPSHOT:
            self._host.send(message)
            return
        # Capture the metadata and the state together, so that both refer to the same log index.
        complete = replace(message, snapshot=self.raft.snapshot_meta())
        self._host.send_snapshot(complete, self.cluster.to_message().SerializeToString())

    def _install_snapshot(self, meta: SnapshotMeta) -> None:
        self.cluster = ClusterState.from_message(
            drillpb.PdState.FromString(self._incoming_snapshots[meta.index, meta.term])
        )
        self._snapshot = meta
        self._host.put_snapshot(meta, self.cluster, is_installed=True)
        self._host.snapshot_installed(meta)
        self._host.state_advanced()

    def _compact(self, *, is_due: bool) -> None:
        """Write a snapshot and truncate the log in one batch, if `SnapshotPolicy` requires it or `is_due` is set.

        `is_due` is set after a membership change. If a member's removal were recorded only in the log, that member
        would count towards the quorum again after a restart.
        """
        is_large = self.raft.log_bytes > self.policy.log_bytes
        if not (is_due or is_large) and self.raft.applied - self._snapshot.index < self.policy.snapshot_every:
            return
        self._snapshot = self.raft.snapshot_meta()
        self._host.put_snapshot(self._snapshot, self.cluster, is_installed=False)
        upto = self._snapshot.index - (0 if is_large else self.policy.log_kept)
        if upto >= self.raft.first_index:
            self._host.compact_log(upto)
            self.raft.compact(upto)
        self._host.end_batch()
