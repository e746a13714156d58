"""The Raft state machine for one node: elections, log replication and the `Ready` interface.

Raft keeps a log identical on several nodes. Time is divided into *terms*. Each term has at most one leader, because a
node votes once per term and a leader needs a majority. Only the leader appends entries and replicates them. An entry
is *committed* once a majority has persisted it, and every node applies committed entries in the same order. A new
leader has every committed entry, because voters reject candidates whose log is behind their own, and every majority
includes a voter that has the entry.

The I/O layer drives the state machine by calling `tick` as time passes, `step` for each incoming message, and methods
such as `propose` for local requests. The state machine never blocks, sends or writes. Instead, `ready` returns the
work that the I/O layer must do (see `Ready`).

**Durability.** Granted votes and append acknowledgements must survive a power cut, so these messages are *deferred*
until their Ready is durable. All other messages are sent immediately. This includes the leader's appends, because the
leader counts its own copy only after persisting it. A candidate also requests votes immediately, but cannot win until
its vote for itself is durable. Otherwise a power cut could let it lead the same term twice, with different entries.

**Elections.** A follower that has no leader for a randomised timeout starts with a pre-vote. A pre-vote changes no
node's term, so a partitioned node does not disrupt the group when it rejoins. A node that has heard from its leader
within the minimum election timeout ignores candidates, except during a leader transfer (`forced`). In turn, a leader
steps down when it gets no responses from a quorum.

**Membership.** A change takes effect when the I/O layer applies its entry (`apply_change`). Three rules make this
safe. A change is proposed only after the previous change has been applied. A node does not campaign while it has a
committed but unapplied change. Every append carries the commit index, so a node that holds a change knows that the
previous change is committed.

**Leases.** A node that acknowledges a read batch promises not to vote for another node for `vote_refusal_ticks`,
except during a leader transfer. The I/O layer, which has a clock, may then let the leader serve reads locally for a
period that ends before the promise expires (`can_serve_lease_reads`). A restarted node may still be bound by a
promise from before the restart (`RestoredRaftState.promised`).

**Force leader.** When a majority of voters is permanently lost, the I/O layer can mark them as failed
(`campaign_as_force_leader`). This node then needs only a majority of the remaining voters to win elections and
commit. This gives up Raft's safety guarantee: entries that only the failed nodes held are lost, even if they were
committed. Reads still need a quorum of the full configuration.

Clocks, follower reads, snapshot creation and transfer, and proposal limits are left to the I/O layer.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping

from drillyard.emulator.raft.configuration import (
    VoteResult,
    all_voters,
    apply_configuration_change,
    exclude_failed_voters,
    is_joint,
    tally_votes,
)
from drillyard.emulator.raft.events import ElectionEvent, ElectionStep
from drillyard.emulator.raft.leadership import Leadership
from drillyard.emulator.raft.log import EntryLog
from drillyard.emulator.raft.progress import Progress
from drillyard.emulator.raft.types import (
    Configuration,
    ConfigurationChange,
    HardState,
    LogEntry,
    Message,
    MessageKind,
    RaftInvariantError,
    RaftNotLeader,
    RaftOptions,
    RaftRole,
    ReadState,
    Ready,
    RestoredRaftState,
    SnapshotMeta,
)

_FROM_LEADER = frozenset({MessageKind.APPEND, MessageKind.HEARTBEAT, MessageKind.SNAPSHOT})


class Raft:
    """One node of a Raft group.

    `random_below(n)` must return a number in 0..n-1. It is used to randomise election timeouts.
    """

    __slots__ = (
        "_aborted_reads",
        "_deferred",
        "_delivered_index",
        "_elapsed",
        "_handlers",
        "_installing",
        "_leadership",
        "_log",
        "_messages",
        "_options",
        "_promised_ticks",
        "_random_below",
        "_reads",
        "_ready_number",
        "_reported_leader",
        "_reported_role",
        "_self_vote_ready_number",
        "_snapshot",
        "_timeout",
        "_vote",
        "_votes",
        "_written_hard_state",
        "applied",
        "configuration",
        "failed",
        "is_leader",
        "leader",
        "node",
        "on_election",
        "role",
        "term",
    )

    def __init__(
        self, node: int, restored: RestoredRaftState, options: RaftOptions, random_below: Callable[[int], int]
    ) -> None:
        state = restored.hard_state
        self.node = node
        self.on_election: Callable[[ElectionEvent], None] | None = None
        self.term = state.term
        self.role, self.is_leader = RaftRole.FOLLOWER, False
        self.leader = 0
        self.configuration = restored.configuration
        self.failed: frozenset[int] = frozenset()
        self.applied = max(restored.applied, restored.snapshot_index)
        commit = max(state.commit, self.applied)
        self._log = EntryLog(restored.snapshot_index, restored.snapshot_term, restored.entries, commit)
        self._options = options
        self._random_below = random_below
        self._vote = state.vote
        self._votes: dict[int, bool] = {}
        self._self_vote_ready_number = 0  # number of the Ready that persists this candidate's vote for itself
        self._leadership: Leadership | None = None
        self._elapsed = 0  # ticks since the leader's last message, or since the last election began
        self._timeout = 0
        self._promised_ticks = restored.promised  # ticks until this node may vote for a new leader
        self._randomise_election_timeout()
        self._messages: list[Message] = []
        self._deferred: list[Message] = []
        self._reads: list[ReadState] = []
        self._aborted_reads: list[bytes] = []
        self._snapshot: SnapshotMeta | None = None  # to be returned in the next Ready
        self._installing: tuple[int, int] | None = None  # (Ready, index) of a snapshot that is not yet durable
        self._delivered_index = self.applied  # index of the last entry returned in `Ready.committed`
        self._ready_number = restored.number
        self._written_hard_state = state
        self._reported_role = self.role
        self._reported_leader = self.leader
        self._handlers: dict[MessageKind, Callable[[Message], None]] = {
            MessageKind.PRE_VOTE: self._on_vote_request,
            MessageKind.PRE_VOTE_REPLY: self._on_vote_reply,
            MessageKind.VOTE: self._on_vote_request,
            MessageKind.VOTE_REPLY: self._on_vote_reply,
            MessageKind.APPEND: self._on_append,
            MessageKind.APPEND_REPLY: self._on_append_reply,
            MessageKind.HEARTBEAT: self._on_heartbeat,
            MessageKind.HEARTBEAT_REPLY: self._on_heartbeat_reply,
            MessageKind.SNAPSHOT: self._on_snapshot,
            MessageKind.TIMEOUT_NOW: self._on_timeout_now,
        }

    # ---- state accessors ---------------------------------------------------------------------------------------

    @property
    def commit(self) -> int:
        return self._log.commit

    @property
    def first_index(self) -> int:
        return self._log.first_index

    @property
    def last_index(self) -> int:
        return self._log.last_index

    @property
    def durable_index(self) -> int:
        """The index of the last entry that this node has persisted."""
        return self._log.stable

    @property
    def voted_for(self) -> int:
        """The candidate that this node voted for in the current term, or 0 if it has not voted."""
        return self._vote

    @property
    def log_bytes(self) -> int:
        return self._log.bytes

    @property
    def transferee(self) -> int:
        return self._leadership.transferee if self._leadership is not None else 0

    @property
    def hard_state(self) -> HardState:
        """The current term, vote and commit index, which may not be durable yet."""
        return HardState(self.term, self._vote, self._log.commit)

    @property
    def promised_ticks(self) -> int:
        """The number of ticks until this node may vote for a new leader."""
        return self._promised_ticks

    @property
    def ready_number(self) -> int:
        """The sequence number of the most recent Ready."""
        return self._ready_number

    def term_at(self, index: int) -> int | None:
        return self._log.term_at(index)

    def entries(self, start: int, end: int) -> tuple[LogEntry, ...]:
        """Return the available entries from `start` to `end` inclusive, or no entries if `start` is compacted."""
        if start < self._log.first_index:
            return ()
        return self._log.slice(start, min(end, self._log.last_index), 1 << 62)

    @property
    def is_settled(self) -> bool:
        """True if this node has no work to do until a new request arrives.

        The leader must be known, and the whole log must be committed, persisted and applied. A leader must also have
        no read or leader transfer in progress. Followers may still be lagging (see `progress`).
        """
        log = self._log
        return (
            self.leader != 0
            and log.last_index == log.commit == log.stable == self.applied
            and not is_joint(self.configuration)
            and self._snapshot is None
            and self._installing is None
            and (self._leadership is None or self._leadership.is_settled)
        )

    def progress(self) -> Mapping[int, Progress]:
        """Return the replication progress of every member, including the leader. Empty unless this node leads."""
        return self._leadership.progress if self._leadership is not None else {}

    def snapshot_meta(self) -> SnapshotMeta:
        """Return the metadata for a snapshot of the applied state.

        Do not call this between `apply_change` and `applied_to`.
        """
        term = self._log.term_at(self.applied)
        if term is None:
            raise RaftInvariantError(f"entry {self.applied} is applied, but a newer snapshot is being installed")
        return SnapshotMeta(self.applied, term, self.configuration)

    def reconfigure(self, options: RaftOptions) -> None:
        """Replace the options. An election timeout that is already running keeps its length."""
        self._options = options
        if self._leadership is not None:
            self._leadership.reconfigure(options)

    # ---- requests from the I/O layer ---------------------------------------------------------------------------

    def campaign(self) -> None:
        """Start an election without waiting for the election timeout."""
        if self.role is not RaftRole.LEADER and self._may_campaign() and not self._promised_ticks:
            self._start_pre_vote()

    def campaign_as_force_leader(self, nodes: frozenset[int]) -> None:
        """Step down and campaign as a force leader, excluding `nodes` from the quorum.

        To restore the normal quorum, pass an empty set or restart the node.
        """
        self.failed = nodes
        self._become_follower(self.term, 0)
        self.campaign()

    def propose(self, data: bytes, *, is_urgent: bool = True) -> tuple[int, int]:
        """Append an entry and return its (term, index).

        The proposal succeeded if `Ready.committed` later contains an entry with this term and index. If the entry at
        this index has a different term, the proposal was lost. Unless `is_urgent` is set, followers learn of the
        commit only with the next append or heartbeat.
        """
        entry = self._require_leadership().propose(data, is_urgent=is_urgent)
        return entry.term, entry.index

    def propose_change(self, change: ConfigurationChange, data: bytes = b"") -> tuple[int, int]:
        entry = self._require_leadership().propose_change(change, data, self.applied)
        return entry.term, entry.index

    def apply_change(self, change: ConfigurationChange) -> Configuration:
        """Apply a committed membership change. To reject the change instead, skip this call on every node."""
        try:
            self.configuration = apply_configuration_change(self.configuration, change)
        except ValueError as reason:  # the leader validated the change against this same configuration
            raise RaftInvariantError(f"a committed membership change is invalid: {reason}") from None
        has_vote = self.node in all_voters(self._quorum_configuration())
        if self._leadership is not None:
            self._leadership.switch_configuration(self.configuration)
            if not has_vote:
                self._leadership.flush()  # announce the commit so that the remaining voters elect a leader
                self._become_follower(self.term, 0)
        elif not has_vote and self.role is not RaftRole.FOLLOWER:
            self._become_follower(self.term, 0)
        return self.configuration

    def read_index(self, context: bytes) -> None:
        """Request a linearizable read. `context` is returned later in `Ready.reads` or `Ready.aborted_reads`."""
        self._require_leadership().request_read_index(context)

    def announce_commit(self, index: int) -> None:
        """If this node leads, notify the followers as soon as the entries up to `index` are committed."""
        if self._leadership is not None:
            self._leadership.announce_commit(index)

    @property
    def can_serve_lease_reads(self) -> bool:
        """True if this node leads and may serve reads under a lease.

        A lease is unsafe once the leader has sent TIMEOUT_NOW, because the transfer target can then win an election
        at any time.
        """
        return self._leadership is not None and not self._leadership.has_handed_over

    @property
    def has_read_in_flight(self) -> bool:
        """True if a read batch is in flight, so that new reads must wait for the next batch."""
        return self._leadership is not None and self._leadership.has_read_in_flight

    def transfer_leader(self, to: int) -> None:
        """Transfer leadership to node `to`.

        Proposals are rejected until the transfer completes or an election timeout passes.
        """
        self._require_leadership().transfer(to)

    def report_unreachable(self, node: int) -> None:
        """Report that a message to `node` was lost."""
        if self._leadership is not None:
            self._leadership.report_unreachable(node)

    def report_snapshot(self, node: int, ok: bool) -> None:
        """Report whether a snapshot reached `node`. Must be called for every outgoing SNAPSHOT message."""
        if self._leadership is not None:
            self._leadership.report_snapshot(node, ok)

    def append_committed_entries(self, entries: tuple[LogEntry, ...]) -> None:
        """Append entries that the group has already committed, and commit them locally.

        Use this for entries that did not come from the leader. The local log must match the group's log up to the
        first of these entries.
        """
        log = self._log
        fresh = tuple(entry for entry in entries if entry.index > log.commit)
        if not fresh:
            return
        before = fresh[0].index - 1
        if not log.maybe_append(before, log.term_at(before) or 0, fresh):
            raise RaftInvariantError(f"committed entries begin at {before + 1}, but this log ends at {log.last_index}")
        log.commit_to(fresh[-1].index)

    def compact(self, index: int) -> None:
        """Discard the entries up to `index`. Followers that still need them will receive a snapshot."""
        if index > self.applied:
            raise ValueError(f"entry {index} is not applied yet: the applied index is {self.applied}")
        self._log.compact(index)

    def _require_leadership(self) -> Leadership:
        if self._leadership is None:
            raise RaftNotLeader(self.leader)
        return self._leadership

    # ---- time --------------------------------------------------------------------------------------------------

    def tick(self) -> None:
        if self._promised_ticks:
            self._promised_ticks -= 1
        if self._leadership is not None:
            if not self._leadership.tick():
                self._emit_election_event(ElectionStep.QUORUM_LOST)
                self._become_follower(self.term, 0)
            return
        self._elapsed += 1
        if self._elapsed >= self._timeout and not self._promised_ticks:
            if self._may_campaign():
                self._start_pre_vote()
            else:
                self._elapsed = 0
                self.leader = 0

    def times_out_within(self, ticks: int) -> bool:
        """True if the election timeout expires within this many ticks, unless the leader sends a message."""
        return self._elapsed + ticks >= self._timeout and self._leadership is None and self._promised_ticks <= ticks

    def resume(self, silence: int, *, has_request: bool = False) -> None:
        """Resume after a period without ticks. `silence` is the number of ticks since the leader's last message.

        A leader gets a full election timeout to reach a quorum. It sends heartbeats immediately, unless it
        `has_request` and is about to contact the followers anyway.
        """
        if self._leadership is not None:
            self._leadership.resume(sends_heartbeats=not has_request)
        else:
            self._elapsed = max(self._elapsed, silence)

    def shorten_lease_promise(self, ticks: int) -> None:
        """Shorten the period in which this node refuses to vote because of the leader's lease.

        `ticks` is the time that is known to have passed without calls to `tick`.
        """
        self._promised_ticks = max(0, self._promised_ticks - ticks)

    def suspect_leader(self, patience: int) -> None:
        """Treat the leader as dead: accept vote requests from now on, and campaign after `patience` ticks."""
        if self.role is RaftRole.FOLLOWER:
            self._elapsed = max(self._elapsed, self._options.election_ticks)
            self._timeout = self._elapsed + max(1, patience)

    def _randomise_election_timeout(self) -> None:
        """Pick a random election timeout, which makes split votes unlikely."""
        self._timeout = self._options.election_ticks + self._random_below(self._options.election_ticks)

    # ---- roles -------------------------------------------------------------------------------------------------

    def _emit_election_event(self, step: ElectionStep, message: Message | None = None) -> None:
        if self.on_election is not None:
            state = (self.node, self.role, self.term, self._vote, self._log.last_term, self._log.last_index)
            votes = tuple([granted for voter, granted in self._votes.items() if voter != self.node])
            lease_ticks = max(self._promised_ticks, self._options.election_ticks - self._elapsed)
            self.on_election(ElectionEvent(step, message, *state, all_voters(self.configuration), votes, lease_ticks))

    def _become_follower(self, term: int, leader: int) -> None:
        is_change = term != self.term or self.role is not RaftRole.FOLLOWER
        if term != self.term:
            self.term, self._vote = term, 0
        if self._leadership is not None:
            self._reads += self._leadership.confirmed
            self._aborted_reads += self._leadership.unconfirmed_reads()
            self._leadership = None
        self.role, self.is_leader = RaftRole.FOLLOWER, False
        self.leader = leader
        self._elapsed = 0
        self._randomise_election_timeout()
        if is_change:
            self._emit_election_event(ElectionStep.NEW_ROLE)

    def _quorum_configuration(self) -> Configuration:
        return exclude_failed_voters(self.configuration, self.failed, self.node)

    def _may_campaign(self) -> bool:
        """True if this node is a voter with no pending snapshot and no committed but unapplied membership change."""
        return (
            self.node in all_voters(self._quorum_configuration())
            and self._snapshot is None
            and self._installing is None
            and not self._log.has_change(self.applied + 1, self._log.commit)
        )

    def _start_pre_vote(self) -> None:
        """Start a pre-vote for the next term, without incrementing the current term."""
        self._emit_election_event(ElectionStep.STARTED)
        if self.failed:  # a force leader skips the pre-vote, so that a rival without a quorum cannot block it
            self._start_election(forced=False)
            return
        self._become_candidate(RaftRole.PRE_CANDIDATE)
        self._request_votes(MessageKind.PRE_VOTE, self.term + 1, forced=False)
        self._count_vote(self.node, granted=True)

    def _start_election(self, *, forced: bool) -> None:
        """Start a new term and request votes. This node's own vote counts only once it is durable."""
        self.term += 1
        self._vote = self.node
        self._self_vote_ready_number = 0
        self._become_candidate(RaftRole.CANDIDATE)
        self._request_votes(MessageKind.VOTE, self.term, forced=forced)

    def _become_candidate(self, role: RaftRole) -> None:
        self.role = role
        self.leader = 0
        self._votes = {}
        self._elapsed = 0
        self._randomise_election_timeout()
        self._emit_election_event(ElectionStep.NEW_ROLE)

    def _request_votes(self, kind: MessageKind, term: int, *, forced: bool) -> None:
        index, log_term = self._log.last_index, self._log.last_term
        for node in all_voters(self.configuration):
            if node != self.node:
                self._messages.append(Message(kind, self.node, node, term, index, log_term, forced=forced))
        if len(all_voters(self.configuration)) > 1:
            self._emit_election_event(ElectionStep.VOTES_REQUESTED)

    def _count_vote(self, voter: int, *, granted: bool) -> None:
        self._votes.setdefault(voter, granted)
        outcome = tally_votes(self._quorum_configuration(), self._votes)
        if outcome is VoteResult.LOST:
            self._become_follower(self.term, 0)
        elif outcome is VoteResult.WON and self.node in self._votes:
            if self.role is RaftRole.PRE_CANDIDATE:
                self._start_election(forced=False)
            else:
                self._become_leader()

    def _become_leader(self) -> None:
        self.role, self.is_leader = RaftRole.LEADER, True
        self.leader = self.node
        self._elapsed = 0
        self._leadership = Leadership((self.node, self.term), self._log, self._options, self._queue_message)
        self._leadership.start_term(self.configuration, self.failed)
        self._emit_election_event(ElectionStep.NEW_ROLE)

    def _queue_message(self, message: Message) -> None:
        self._messages.append(message)

    # ---- messages ----------------------------------------------------------------------------------------------

    def step(self, message: Message) -> None:
        """Process a message from another node. Messages may be lost, duplicated, delayed or reordered."""
        if message.sender in self.failed:
            return
        if message.term > self.term:
            if not self._handle_higher_term(message):
                return
        elif message.term < self.term:
            self._reject_stale_term(message)
            return
        self._handlers[message.kind](message)

    def _handle_higher_term(self, message: Message) -> bool:
        """Become a follower in the message's higher term. Return False if the message must be ignored instead.

        Pre-vote requests and granted pre-votes leave the term unchanged.
        """
        kind = message.kind
        if kind in (MessageKind.VOTE, MessageKind.PRE_VOTE):
            if not message.forced and (self._promised_ticks or self._has_recent_leader()):
                self._emit_election_event(ElectionStep.VOTE_IGNORED, message)
                return False
            if kind is MessageKind.PRE_VOTE:
                return True
        elif kind is MessageKind.PRE_VOTE_REPLY and not message.reject:
            return True  # a granted pre-vote carries the proposed term, not the sender's term
        self._emit_election_event(ElectionStep.HIGHER_TERM, message)
        self._become_follower(message.term, message.sender if kind in _FROM_LEADER else 0)
        return True

    def _has_recent_leader(self) -> bool:
        return self.leader != 0 and self._elapsed < self._options.election_ticks

    def _reject_stale_term(self, message: Message) -> None:
        """Reject a message from a leader or pre-candidate whose term is stale.

        The rejection includes the current term, which the sender might otherwise never learn.
        """
        if message.kind in _FROM_LEADER:
            self._messages.append(Message(MessageKind.APPEND_REPLY, self.node, message.sender, self.term, reject=True))
        elif message.kind is MessageKind.PRE_VOTE:
            self._emit_election_event(ElectionStep.VOTE_REJECTED, message)
            self._reject_vote(MessageKind.PRE_VOTE_REPLY, message.sender)

    def _on_vote_request(self, message: Message) -> None:
        if self._promised_ticks and not message.forced:
            self._emit_election_event(ElectionStep.VOTE_IGNORED, message)
            return
        is_real = message.kind is MessageKind.VOTE
        is_free = self._vote == message.sender or (self._vote == 0 and self.leader == 0)
        if not is_real:
            is_free = (is_free or message.term > self.term) and not self._wins_pre_vote_tie(message)
        is_granted = is_free and self._log.is_up_to_date(message.index, message.log_term)
        kind = MessageKind.VOTE_REPLY if is_real else MessageKind.PRE_VOTE_REPLY
        self._emit_election_event(ElectionStep.VOTE_CAST if is_granted else ElectionStep.VOTE_REJECTED, message)
        if not is_granted:
            self._reject_vote(kind, message.sender)
        elif not is_real:
            self._messages.append(Message(kind, self.node, message.sender, message.term))
        else:
            self._vote = message.sender
            self._elapsed = 0
            self._deferred.append(Message(kind, self.node, message.sender, self.term))

    def _wins_pre_vote_tie(self, rival: Message) -> bool:
        """True if this node takes precedence over a rival that started a pre-vote at the same time.

        If both became candidates, they would split the vote, so the higher node ID wins when the logs are equal. This
        applies only for half an election timeout, because this node's messages may not be reaching the rival.
        """
        is_fresh = self.role is RaftRole.PRE_CANDIDATE and 2 * self._elapsed < self._options.election_ticks
        is_equal = (rival.index, rival.log_term) == (self._log.last_index, self._log.last_term)
        return is_fresh and is_equal and self.node > rival.sender

    def _reject_vote(self, kind: MessageKind, candidate: int) -> None:
        """Send a vote rejection that carries this node's commit index (see `_commit_from_vote_rejection`)."""
        commit = self._log.commit
        log_term = self._log.term_at(commit) or 0
        self._messages.append(
            Message(kind, self.node, candidate, self.term, log_term=log_term, commit=commit, reject=True)
        )

    def _commit_from_vote_rejection(self, message: Message) -> None:
        """Adopt the commit index from a vote rejection, if the local log contains the committed entry.

        Without this, a group can get stuck after a membership change. Suppose that the leader removes itself and
        crashes before the only remaining voter learns that the change is committed. That voter still needs the old
        leader's vote. The old leader has the longer log, so it refuses to grant the vote. It cannot campaign either,
        because it is no longer a voter.
        """
        log = self._log
        if message.commit > log.commit and message.log_term and log.term_at(message.commit) == message.log_term:
            log.commit_to(message.commit)
            if self.role is not RaftRole.FOLLOWER and not self._may_campaign():
                self._become_follower(self.term, 0)

    def _on_vote_reply(self, message: Message) -> None:
        if message.reject and self._leadership is None:
            self._commit_from_vote_rejection(message)
        if message.kind is MessageKind.VOTE_REPLY:
            if self.role is RaftRole.CANDIDATE:
                self._count_vote_reply(message)
        elif self.role is RaftRole.PRE_CANDIDATE and (message.reject or message.term == self.term + 1):
            self._count_vote_reply(message)

    def _count_vote_reply(self, reply: Message) -> None:
        granted = self._votes.setdefault(reply.sender, not reply.reject)
        self._emit_election_event(ElectionStep.VOTE_RECEIVED, reply)
        self._count_vote(reply.sender, granted=granted)

    def _on_leader_contact(self, leader: int) -> None:
        if self.is_leader or self.leader not in (0, leader):
            raise RaftInvariantError(f"term {self.term} has two leaders: {self.leader} and {leader}")
        if self.leader != leader or self.role is not RaftRole.FOLLOWER:
            self._become_follower(self.term, leader)
        self._elapsed = 0

    def _on_append(self, message: Message) -> None:
        self._on_leader_contact(message.sender)
        log = self._log
        if message.index < log.commit:  # entries up to `commit` always match, and may have been compacted
            self._acknowledge(message.sender, log.commit)
        elif log.maybe_append(message.index, message.log_term, message.entries):
            last = message.index + len(message.entries)
            log.commit_to(min(message.commit, last))
            self._acknowledge(message.sender, last)
        else:
            hint_index, hint_term = log.find_conflict_by_term(message.index, message.log_term)
            self._messages.append(
                Message(
                    MessageKind.APPEND_REPLY,
                    self.node,
                    message.sender,
                    self.term,
                    message.index,
                    reject=True,
                    hint_index=hint_index,
                    hint_term=hint_term,
                )
            )

    def _acknowledge(self, leader: int, index: int) -> None:
        self._deferred.append(Message(MessageKind.APPEND_REPLY, self.node, leader, self.term, index))

    def _on_heartbeat(self, message: Message) -> None:
        self._on_leader_contact(message.sender)
        self._log.commit_to(message.commit)
        if message.context:
            self._promised_ticks = self._options.vote_refusal_ticks
        self._messages.append(
            Message(MessageKind.HEARTBEAT_REPLY, self.node, message.sender, self.term, context=message.context)
        )

    def _on_snapshot(self, message: Message) -> None:
        self._on_leader_contact(message.sender)
        meta = message.snapshot
        if meta is None:
            raise ValueError("a SNAPSHOT message must have its snapshot filled in before it is passed to step()")
        log = self._log
        if meta.index <= log.commit:
            self._acknowledge(message.sender, log.commit)
            return
        if log.term_at(meta.index) == meta.term:
            log.commit_to(meta.index)  # the log already covers the snapshot, so there is nothing to install
        else:
            log.restore(meta.index, meta.term)
            self.configuration = meta.configuration
            self._snapshot = meta
            self._delivered_index = meta.index
        self._acknowledge(message.sender, meta.index)

    def _on_timeout_now(self, message: Message) -> None:
        if self.role is RaftRole.FOLLOWER and self._may_campaign():
            self._emit_election_event(ElectionStep.HANDED_OVER, message)
            self._emit_election_event(ElectionStep.STARTED)
            self._start_election(forced=True)

    def _on_append_reply(self, message: Message) -> None:
        if self._leadership is not None:
            self._leadership.on_append_reply(message)

    def _on_heartbeat_reply(self, message: Message) -> None:
        if self._leadership is not None:
            self._leadership.on_heartbeat_reply(message.sender, message.context)

    # ---- shortcuts for heartbeats, which are too frequent to need a Ready each ---------------------------------

    def take_heartbeats(self) -> list[Message]:
        """Return the leader's heartbeats directly, bypassing Ready.

        As long as this is called once per heartbeat interval, `tick` sends no heartbeats of its own.
        """
        return self._require_leadership().take_heartbeats()

    def take_messages(self) -> list[Message]:
        """Return the messages that need not wait for the disk, bypassing Ready."""
        messages, self._messages = self._messages, []
        return messages

    def accept_heartbeat(self, message: Message, *, promises: bool) -> bool:
        """Process a plain heartbeat from the current leader, leaving the response to the caller.

        Return False if the message must be passed to `step` instead.
        """
        is_known = message.term == self.term and message.sender == self.leader and not self.is_leader
        if not is_known or message.context:
            return False
        self._elapsed = 0
        self._log.commit_to(message.commit)
        if promises:
            self._promised_ticks = self._options.vote_refusal_ticks
        return True

    def on_heartbeat_accepted(self, node: int) -> None:
        """Record that `node` has acknowledged a batched heartbeat from this leader in the current term."""
        self._require_leadership().on_heartbeat_reply(node)

    @property
    def has_committed_in_term(self) -> bool:
        """True if this node is the leader and has committed an entry in its current term."""
        return self._leadership is not None and self._leadership.has_committed_in_term()

    # ---- the Ready interface -----------------------------------------------------------------------------------

    def has_ready(self) -> bool:
        """True if `ready` has work to return. The checks are inlined because this is a hot path."""
        log = self._log
        return bool(
            self._messages
            or self._deferred
            or (self._delivered_index < log.commit and self._delivered_index < log.stable)
            or log.unsaved <= log.last_index
            or self._snapshot is not None
            or (self._leadership is not None and self._leadership.has_pending_work())
            or self._reads
            or self._aborted_reads
            or self._reported_leader != self.leader
            or self._reported_role is not self.role
            or self._written_hard_state.term != self.term
            or self._written_hard_state.vote != self._vote
        )

    def ready(self) -> Ready:
        """Return all pending work. May be called again before the previous Ready is durable or applied."""
        self._ready_number += 1
        if self._leadership is not None:
            self._leadership.flush()
            self._reads += self._leadership.confirmed
            self._leadership.confirmed = []
        snapshot, self._snapshot = self._snapshot, None
        entries = self._log.take_unsaved()
        hard_state = self._hard_state_to_write(writes_anyway=bool(entries) or snapshot is not None)
        if hard_state is not None or entries or snapshot is not None:
            self._log.record_write_batch(self._ready_number)
        if snapshot is not None:
            self._installing = (self._ready_number, snapshot.index)
        if not self.leader and self.role is RaftRole.CANDIDATE and not self._self_vote_ready_number:
            self._self_vote_ready_number = self._ready_number
        if self._deferred and not self._log.has_pending_writes:  # no write is in flight, so there is no need to defer
            self._messages += self._deferred
            self._deferred = []
        self._reported_role, self._reported_leader = self.role, self.leader
        return self._build_ready(hard_state, snapshot, entries)

    def _max_applicable_index(self) -> int:
        """Return the highest index that may be applied, which must be both committed and persisted locally.

        This ensures that a node's applied state is never ahead of its log after a restart.
        """
        return min(self._log.commit, self._log.stable)

    def _build_ready(
        self, hard_state: HardState | None, snapshot: SnapshotMeta | None, entries: tuple[LogEntry, ...]
    ) -> Ready:
        log = self._log
        end = self._max_applicable_index()
        committed = (
            log.slice(self._delivered_index + 1, end, self._options.max_committed_bytes)
            if self._delivered_index < end
            else ()
        )
        self._delivered_index += len(committed)
        ready = Ready(
            self._ready_number,
            hard_state,
            snapshot,
            entries,
            tuple(self._messages),
            tuple(self._deferred),
            committed,
            tuple(self._reads),
            tuple(self._aborted_reads),
            self.leader,
            self.role,
        )
        self._messages, self._deferred, self._reads, self._aborted_reads = [], [], [], []
        return ready

    def _hard_state_to_write(self, *, writes_anyway: bool) -> HardState | None:
        written, commit = self._written_hard_state, self._log.commit
        if (
            written.term == self.term
            and written.vote == self._vote
            and not (writes_anyway and written.commit != commit)
        ):
            return None
        self._written_hard_state = HardState(self.term, self._vote, commit)
        return self._written_hard_state

    def mark_persisted(self, number: int) -> None:
        """Record that the writes of every Ready up to `number` are durable."""
        self._log.mark_persisted(number)
        if self._installing is not None and self._installing[0] <= number:
            self.applied = max(self.applied, self._installing[1])
            self._installing = None
        if self._leadership is not None:
            self._leadership.on_persisted()
        elif not self.leader and self.role is RaftRole.CANDIDATE and 0 < self._self_vote_ready_number <= number:
            self._count_vote(self.node, granted=True)

    def applied_to(self, index: int) -> None:
        """Record that every committed entry up to `index` has been applied."""
        if index > self._delivered_index:
            raise ValueError(
                f"entry {index} has not been delivered in a Ready: the last delivered is {self._delivered_index}"
            )
        self.applied = max(self.applied, index)
