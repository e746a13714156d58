"""A replica: one region's peer on one store, built on a Raft node.

A replica turns requests into log entries and reads, and tracks them until they complete. The functions in `ready`,
`applying`, `envelopes`, `reports` and `proposals` operate on its fields.

- A write fails with `NotLeader` only if it was never proposed. When leadership is lost, pending proposals fail with
  `StaleCommand`, because they may still be applied. Aborted reads fail with `NotLeader`, because they have no side
  effects.
- Reads are confirmed in batches with a read index. They are served once that index is applied, if the key range is
  unchanged. A leader with a valid lease skips the confirmation (see `lease`).
- A replica produces no `Ready` while it is installing a snapshot.
- A replica does no I/O and uses a clock only for its lease. Each request has an opaque *ticket*, which the I/O layer
  uses to deliver the response.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable, Mapping

from drillyard.emulator.raft import Raft
from drillyard.emulator.raft.types import (
    LogEntry,
    Message,
    MessageKind,
    ProposalDropped,
)
from drillyard.emulator.store.commands import (
    Proposal,
    RegionSizeEstimate,
    Write,
    encode_compaction,
    encode_write,
    first_key_outside_region,
)
from drillyard.emulator.store.errors import (
    EpochNotMatch,
    KeyNotInRegion,
    NotLeader,
    ProposalInMergingMode,
    RaftEntryTooLarge,
    ReadIndexNotReady,
    RegionError,
    RegionNotFound,
    ServerIsBusy,
)
from drillyard.emulator.store.lease import LeaderLease, lease_disabling_clock
from drillyard.emulator.store.messages import (
    Envelope,
    NewReplica,
    Outbox,
    PendingMerge,
    ReadPermit,
    RequestContext,
)
from drillyard.emulator.store.peer_tracking import (
    HibernationState,
    PeerContactTracker,
    active_peers,
    log_compaction_index,
)
from drillyard.emulator.store.read_queue import ReadQueue
from drillyard.emulator.store.region import (
    Peer,
    Region,
)
from drillyard.emulator.store.settings import StoreSettings
from drillyard.emulator.store.transactions import TxnExecution
from drillyard.emulator.store.write_queue import WriteQueue

_SNAPSHOT = MessageKind.SNAPSHOT  # cached, because enum member lookup is ten times slower on Python 3.11


class Replica:
    __slots__ = (
        "_lease",
        "_read_tick",
        "asked_to_merge",
        "backlog",
        "compact_to",
        "compaction_asked",
        "execution",
        "extra",
        "growth",
        "has_led",
        "has_reported_down",
        "has_reported_pending",
        "incoming",
        "is_destroyed",
        "is_held",
        "is_installing",
        "is_new",
        "is_record_due",
        "known_peers",
        "leaderless_ticks",
        "made",
        "me",
        "merged",
        "merging",
        "raft",
        "reads",
        "region",
        "reported",
        "rest",
        "settings",
        "watch",
        "writes",
    )

    def __init__(
        self,
        region: Region,
        peer: Peer,
        raft: Raft,
        settings: StoreSettings,
        now: Callable[[], float] = lease_disabling_clock,
    ) -> None:
        self.region = region
        self.me = peer
        self.raft = raft
        self.settings = settings
        self.growth = RegionSizeEstimate()
        self.rest = HibernationState()
        self.is_destroyed = False
        self.is_installing = False
        self.merging: PendingMerge | None = None
        self.watch = PeerContactTracker()
        self.leaderless_ticks = 0
        self.writes = WriteQueue()
        self._lease = LeaderLease(now)
        self.reads = ReadQueue(self._lease)
        self._read_tick: int | None = None  # tick of the last read
        self.asked_to_merge: tuple[int, int] = (0, 0)  # (source region id, tick) of the last CommitMerge proposal
        self.compaction_asked = 0
        # State used by the `ready` and `envelopes` modules:
        self.has_led = False  # whether this replica was the leader when its output was last processed
        self.is_record_due = not region.is_initialized
        self.is_new = False  # created empty by unsafe recovery and not yet persisted
        self.incoming: Region | None = None  # region metadata from a received snapshot
        self.extra: list[Envelope] = []  # outgoing messages that the Raft node did not generate
        self.known_peers: dict[int, Peer] = {}
        # State used by the `applying` module:
        self.backlog: deque[LogEntry] = deque()  # entries that are committed but not yet applied
        # the partly executed transaction command at the head of the backlog
        self.execution: TxnExecution | None = None
        self.is_held = False  # a CommitMerge is waiting for the local source replica to apply PrepareMerge
        self.compact_to = 0
        self.made: list[NewReplica] = []  # replicas created by a split
        self.merged: list[tuple[Region, int]] = []
        # State used by the `reports` module:
        self.reported: object = None
        self.has_reported_down = False
        self.has_reported_pending = False  # the last report had pending peers, so PD is waiting for an update

    # ---- requests ----

    @property
    def is_leader(self) -> bool:
        return self.raft.is_leader

    @property
    def has_pending_snapshot(self) -> bool:
        """True if a snapshot has been received but its installation has not started."""
        return self.incoming is not None

    @property
    def leader(self) -> Peer | None:
        return self.region.peer(self.raft.leader) if self.raft.leader else None

    def write(self, ticket: object, context: RequestContext, command: Proposal) -> RegionError | None:
        """Queue a write and return None, or return a region error if the write is rejected without being proposed.

        The outcome of a queued write is delivered later, together with `ticket`.
        """
        if context.version != self.region.epoch.version:
            return EpochNotMatch((self.region,))
        if self.merging is not None:
            return ProposalInMergingMode(self.region.id)
        foreign = first_key_outside_region(command, self.region)
        if foreign is not None:
            return KeyNotInRegion(foreign, self.region)
        data = encode_write(command, self.region)
        if len(data) > self.settings.max_entry_bytes:
            return RaftEntryTooLarge(self.region.id, len(data))
        if self.writes.size + len(data) > self.settings.max_pending_bytes and not self.writes.is_empty:
            return ServerIsBusy("too many writes are waiting to be applied", backoff_ms=100)
        try:
            self.writes.add(self.raft, ticket, data, may_share=isinstance(command, Write))
        except ProposalDropped:
            return self._not_leader_error()
        return None

    def propose_batched_writes(self, box: Outbox) -> None:
        try:
            self.writes.propose(self.raft)
        except ProposalDropped:
            box.answers += self.writes.reject_batched(self._not_leader_error())

    def _not_leader_error(self) -> NotLeader:
        """Build a `NotLeader` error.

        During a leader transfer the error has no leader hint, because the transferee may not have taken over yet.
        """
        return NotLeader(self.region.id, None if self.is_leader else self.leader)

    @property
    def has_lease(self) -> bool:
        return self._lease.is_valid(self.raft)

    def is_readable(self, context: RequestContext) -> bool:
        """True if a read can be served immediately: the lease is valid and all committed entries are applied.

        Each call counts as a read for `was_read_recently`.
        """
        raft = self.raft
        self._read_tick = self.watch.ticks
        is_current = context.version == self.region.epoch.version and self.merging is None
        return is_current and self._lease.is_valid(raft) and raft.applied >= raft.commit

    def read(self, ticket: object, context: RequestContext) -> ReadPermit | RegionError | None:
        """Start a read. Return its outcome, or None if the read was queued and will complete later."""
        if context.version != self.region.epoch.version:
            return EpochNotMatch((self.region,))
        if self.merging is not None:
            return ReadIndexNotReady(self.region.id, "the region is being merged into another one")
        if self.is_readable(context):
            return ReadPermit(self.region, self.raft.commit)
        if self.has_lease:
            self.reads.add_with_index(ticket, context.version, self.raft.commit)
        else:
            self.reads.add(ticket, context.version)
        return None

    def read_at(self, ticket: object, context: RequestContext, index: int) -> RegionError | None:
        """Queue a replica read. It completes once this replica has applied `index`, the leader's read index."""
        if context.version != self.region.epoch.version:
            return EpochNotMatch((self.region,))
        self.reads.add_with_index(ticket, context.version, index)
        return None

    def active_peer_ids(self) -> set[int]:
        """Return the ids of the peers that are responsive and need no snapshot, including this peer."""
        return active_peers(self.raft, self.watch, self.settings.raft.election_ticks)

    # ---- time and messages ----

    def tick(self) -> None:
        raft, watch = self.raft, self.watch
        watch.ticks += 1
        raft.tick()
        self.leaderless_ticks = 0 if raft.leader else self.leaderless_ticks + 1
        if raft.is_leader:
            self.rest.unused_ticks += 1
            if watch.ticks % self.settings.log_gc_ticks == 0:
                self.propose_log_compaction()
        if raft.leader == 0 and watch.ticks % (2 * self.settings.raft.election_ticks) == 0:
            self._probe_for_removal()

    def _probe_for_removal(self) -> None:
        """Probe the other peers to find out whether this leaderless replica has been removed from the region.

        A peer that knows of the removal responds to any message with a removal notice. A voter gets this notice when
        it requests votes, but a learner never requests votes. The probe is therefore a heartbeat reply with term 0,
        which Raft ignores.
        """
        others = {peer.id: peer for peer in (*self.region.peers, *self.known_peers.values()) if peer.id != self.me.id}
        for peer in others.values():
            sign = Message(MessageKind.HEARTBEAT_REPLY, self.me.id, peer.id, 0)
            self.extra.append(Envelope(self.region.id, self.region.epoch, self.me, peer, sign))

    def step(self, envelope: Envelope) -> None:
        assert envelope.message is not None
        self.watch.on_contact(envelope.sender.id)
        self.known_peers[envelope.sender.id] = envelope.sender
        if envelope.message.kind is _SNAPSHOT:
            self.incoming = envelope.region
        self.raft.step(envelope.message)

    @property
    def was_read_recently(self) -> bool:
        """True if the replica was read recently enough for its lease to be worth renewing.

        With each renewal, the followers promise not to vote for a while. Renewals stop early so that these promises
        expire before the region can hibernate.
        """
        if self._read_tick is None:
            return False
        options = self.settings.raft
        return self.watch.ticks - self._read_tick < options.election_ticks - options.vote_refusal_ticks

    def accept_heartbeat(self, envelope: Envelope, *, promises: bool) -> bool:
        """Try to handle a batched heartbeat on the fast path.

        Return False, without changing anything, if it must be handled as an ordinary Raft message.
        """
        if envelope.to.id != self.me.id or envelope.epoch != self.region.epoch or envelope.message is None:
            return False
        if self.rest.is_asleep or self.is_installing or self.is_destroyed:
            return False
        return self.raft.accept_heartbeat(envelope.message, promises=promises)

    def on_heartbeat_accepted(self, peer_id: int, term: int, asked_at: float | None) -> None:
        raft = self.raft
        if raft.is_leader and raft.term == term:
            self.watch.on_contact(peer_id)
            raft.on_heartbeat_accepted(peer_id)
            if asked_at is not None:
                self._lease.on_heartbeat_ack(raft, peer_id, asked_at, self.settings.lease_s)

    def destroy(self, box: Outbox) -> None:
        self.is_destroyed = True
        self.fail_all(box, RegionNotFound(self.region.id))

    @property
    def is_idle(self) -> bool:
        """True if the replica has no pending requests, output or state changes. Its Raft node is not checked."""
        is_waited_for = not (self.writes.is_empty and self.reads.is_empty)
        has_something = self.is_record_due or self.extra or self.made or self.backlog or self.has_led != self.is_leader
        is_changing = self.is_installing or self.is_destroyed or self.has_pending_snapshot or self.merging is not None
        return not (is_waited_for or has_something or is_changing or self.raft.failed)

    def propose_log_compaction(self) -> None:
        target = 0 if self.merging is not None else log_compaction_index(self.raft, self.watch, self.settings)
        if target <= self.compaction_asked:
            return
        try:
            self.raft.propose(encode_compaction(target, self.region), is_urgent=False)
        except ProposalDropped:
            return
        self.compaction_asked = target

    # ---- output ----

    def has_ready(self) -> bool:
        if self.is_destroyed or self.is_installing:
            return False
        raft = self.raft
        return raft.has_ready() or bool(
            self.writes.gathered
            or self.is_record_due
            or self.extra
            or self.has_led != raft.is_leader
            or self.reads.has_work(raft)
            or (self.backlog and not self.is_held)
        )

    def resume_applying(self) -> None:
        """Allow entries that were blocked by a merge to be retried."""
        self.is_held = False

    def on_snapshot_installed(self, number: int) -> None:
        self.is_installing = False
        self.raft.mark_persisted(number)

    def fail_all(self, box: Outbox, error: RegionError) -> None:
        box.answers += self.writes.fail(error)
        box.answers += self.reads.fail(error)


def live_replicas(replicas: Mapping[int, Replica]) -> Iterable[Replica]:
    return (replica for replica in replicas.values() if not replica.is_destroyed)
