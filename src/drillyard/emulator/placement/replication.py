"""How a PD member takes part in its Raft group: the order of writing, sending, applying and answering.

Pure; the server (`consensus`) and the simulation share it.

Rules: a command is answered after it was applied here, which is after a quorum has it on disk. A command whose fate is
not known, because leadership was lost in between, is answered with `Undetermined`, never with success. A confirmation
proves by a round of messages that this member still led after it was asked for. The whole state is in memory; on disk
are the log and now and then a snapshot, from which a restart replays.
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


class Undetermined(Exception):
    """The command may or may not have been carried out: leadership was lost before its place in the log was settled."""


Settled = Callable[[CommandOutcome | RaftNotLeader | Undetermined], None]
Confirmed = Callable[[bool], None]


class ReplicationHost(Protocol):
    """Disk, network and time around the replication: real in a server, simulated in tests."""

    def wake(self) -> None:
        """Call `pump` soon."""

    # The open batch, and the disk:
    def put_log(self, ready: Ready) -> None: ...
    def compact_log(self, upto: int) -> None: ...
    def put_snapshot(self, meta: SnapshotMeta, cluster: ClusterState, *, is_installed: bool) -> None:
        """`is_installed`: the state is another member's, and not what the last snapshot here has become."""

    def end_batch(self) -> None: ...
    def when_durable(self, call: Callable[[], None]) -> None: ...

    def send(self, message: Message) -> None: ...
    def send_snapshot(self, message: Message, state: bytes) -> None:
        """`Replication.report_snapshot` is to be called when it has arrived or is lost."""

    # For those who watch:
    def entry_applied(self, entry: LogEntry, outcome: CommandOutcome) -> None: ...
    def advanced(self) -> None:
        """Some entries were applied, or a snapshot was installed."""

    def installed(self, meta: SnapshotMeta) -> None: ...
    def role_changed(self) -> None:
        """This member's role, the leader or the term."""


class SnapshotPolicy(Struct, frozen=True):
    snapshot_every: int  # applied entries
    log_kept: int  # entries kept behind a snapshot, for members that lag a little
    log_bytes: int = 64 << 20  # the log is in memory: a larger one is forgotten at once


class Replication:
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
        self._surroundings = surroundings
        self._proposals: dict[int, tuple[int, Settled]] = {}  # by index, with the term
        self._confirmations: dict[bytes, Confirmed] = {}
        self._confirmed: list[tuple[int, bytes]] = []  # waiting for their index to be applied
        self._rounds = 0
        self._incoming: dict[tuple[int, int], bytes] = {}  # states that came with snapshots
        self._seen = (raft.role, raft.leader, raft.term)
        self._is_closed = False

    @property
    def leads(self) -> bool:
        return self.raft.role is RaftRole.LEADER

    # ---- what comes in ----

    def propose(self, data: bytes, change: ConfigurationChange | None, settled: Settled) -> None:
        """Raises ProposalDropped if it did not get into the log."""
        term, index = self.raft.propose(data) if change is None else self.raft.propose_change(change, data)
        self._proposals[index] = (term, settled)
        self._surroundings.wake()

    def confirm(self, confirmed: Confirmed) -> None:
        """Reports whether this member led at some moment after this call."""
        self._rounds += 1
        context = self._rounds.to_bytes(8, "big")
        try:
            self.raft.read_index(context)
        except ProposalDropped:
            confirmed(False)
            return
        self._confirmations[context] = confirmed
        self._surroundings.wake()

    def step(self, message: Message, state: bytes = b"") -> None:
        """A message of another member; with a snapshot comes the state that it stands for."""
        if message.snapshot is not None:
            self._incoming[message.snapshot.index, message.snapshot.term] = state
        self.raft.step(message)
        self._surroundings.wake()

    def report_snapshot(self, member_id: int, has_arrived: bool) -> None:
        self.raft.report_snapshot(member_id, has_arrived)
        self._surroundings.wake()

    def close(self) -> None:
        """This member neither speaks nor listens any more. What it knows can be read."""
        self._is_closed = True
        self._fail_all()

    # ---- the cycle of Readys ----

    def pump(self) -> None:
        """Carries out all that is due."""
        while not self._is_closed and self.raft.has_ready():
            self._carry_out(self.raft.ready())
        self._incoming.clear()  # of snapshots that were not wanted any more
        seen = (self.raft.role, self.raft.leader, self.raft.term)
        if seen != self._seen:
            if not self.leads or seen[2] != self._seen[2]:
                self._fail_all()
            self._seen = seen
            self._surroundings.role_changed()

    def _carry_out(self, ready: Ready) -> None:
        surroundings = self._surroundings
        if ready.must_persist:
            if ready.snapshot is not None:
                self._install(ready.snapshot)
            surroundings.put_log(ready)
            surroundings.end_batch()
        for message in ready.messages:
            self._send(message)
        if ready.waits_for_disk:
            surroundings.when_durable(partial(self._persisted, ready))
        for entry in ready.committed:
            self._apply(entry)
        if ready.committed:
            self.raft.applied_to(ready.committed[-1].index)
            self._compact(is_due=any(entry.change is not None for entry in ready.committed))
            surroundings.advanced()
        self._confirmed.extend((read.index, read.context) for read in ready.reads)
        self._answer_confirmed()
        for context in ready.aborted_reads:
            self._answer(context, False)

    def _persisted(self, ready: Ready) -> None:
        if self._is_closed:
            return
        self.raft.persisted(ready.number)
        for message in ready.deferred:
            self._send(message)
        self._surroundings.wake()

    def _apply(self, entry: LogEntry) -> None:
        if entry.change is not None:
            self.raft.apply_change(entry.change)
        outcome = self.cluster.apply(entry.data) if entry.data else CommandOutcome()
        self._surroundings.entry_applied(entry, outcome)
        term, settled = self._proposals.pop(entry.index, (0, None))
        if settled is not None:
            # Another leader's entry took its place: then it never happened.
            settled(outcome if term == entry.term else RaftNotLeader(self.raft.leader))

    def _answer_confirmed(self) -> None:
        ripe = [context for index, context in self._confirmed if index <= self.raft.applied]
        if ripe:
            self._confirmed = [each for each in self._confirmed if each[0] > self.raft.applied]
            for context in ripe:
                self._answer(context, True)

    def _answer(self, context: bytes, leads: bool) -> None:
        confirmed = self._confirmations.pop(context, None)
        if confirmed is not None:
            confirmed(leads)

    def _fail_all(self) -> None:
        proposals, self._proposals = self._proposals, {}
        for _, settled in proposals.values():
            settled(Undetermined("leadership was lost before the command was settled"))
        confirmations, self._confirmations, self._confirmed = self._confirmations, {}, []
        for confirmed in confirmations.values():
            confirmed(False)

    # ---- snapshots ----

    def _send(self, message: Message) -> None:
        if message.kind is not MessageKind.SNAPSHOT:
            self._surroundings.send(message)
            return
        # Both now, so that state and meta are of the same entry.
        complete = replace(message, snapshot=self.raft.snapshot_meta())
        self._surroundings.send_snapshot(complete, self.cluster.to_message().SerializeToString())

    def _install(self, meta: SnapshotMeta) -> None:
        self.cluster = ClusterState.from_message(drillpb.PdState.FromString(self._incoming[meta.index, meta.term]))
        self._snapshot = meta
        self._surroundings.put_snapshot(meta, self.cluster, is_installed=True)
        self._surroundings.installed(meta)
        self._surroundings.advanced()

    def _compact(self, *, is_due: bool) -> None:
        """Now and then writes the state down and forgets the log that led to it: both in one batch.

        It is due after a change of members: a removed member would still count for the quorum after a restart, as long
        as only the log shows its removal.
        """
        is_large = self.raft.log_bytes > self.policy.log_bytes
        if not (is_due or is_large) and self.raft.applied - self._snapshot.index < self.policy.snapshot_every:
            return
        self._snapshot = self.raft.snapshot_meta()
        self._surroundings.put_snapshot(self._snapshot, self.cluster, is_installed=False)
        upto = self._snapshot.index - (0 if is_large else self.policy.log_kept)
        if upto >= self.raft.first_index:
            self._surroundings.compact_log(upto)
            self.raft.compact(upto)
        self._surroundings.end_batch()
