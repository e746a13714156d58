"""Data types for the Raft core: log entries, messages, options and `Ready`.

The core has no files, sockets, clock or random source of its own. The I/O layer performs the work in each `Ready`, in
the documented order, and reports back. Structs marked `array_like` are serialised by position between members, so a
new field must go last and have a default.
"""

from __future__ import annotations

from enum import Enum, IntEnum
from functools import cached_property
from typing import Annotated

from msgspec import Meta, Struct

Uint = Annotated[int, Meta(ge=0)]  # validated when a message from another member is decoded


class RaftRole(Enum):
    FOLLOWER = "follower"
    PRE_CANDIDATE = "pre-candidate"
    CANDIDATE = "candidate"
    LEADER = "leader"


class ChangeKind(IntEnum):
    """The type of a membership change for one node. The values match eraftpb.ConfChangeType."""

    ADD_VOTER = 0  # a new voter, or the promotion of a learner
    REMOVE = 1
    ADD_LEARNER = 2  # a new learner, or the demotion of a voter


class MemberChange(Struct, frozen=True, array_like=True):
    kind: ChangeKind
    node: Uint


class ConfigurationChange(Struct, frozen=True, array_like=True):
    """A membership change, as stored in one log entry.

    If `changes` has one element, the change is applied directly. With two or more elements, the group enters a joint
    configuration. With none, the group leaves the joint configuration.
    """

    changes: tuple[MemberChange, ...] = ()


class Configuration(Struct, frozen=True, array_like=True):
    """A group's voters and learners. `outgoing` is non-empty only in a joint configuration."""

    voters: frozenset[Uint] = frozenset()
    learners: frozenset[Uint] = frozenset()
    outgoing: frozenset[Uint] = frozenset()
    learners_next: frozenset[Uint] = frozenset()  # outgoing voters that become learners when the joint state is left


class LogEntry(Struct, frozen=True, array_like=True):
    """A Raft log entry. `change` is set only for membership changes. `data` is opaque to Raft."""

    term: Uint
    index: Uint
    data: bytes = b""
    change: ConfigurationChange | None = None


class HardState(Struct, frozen=True):
    term: int = 0
    vote: int = 0  # 0 if the node has not voted in this term
    commit: int = 0


class SnapshotMeta(Struct, frozen=True, array_like=True):
    """The index and term of the last entry that a snapshot includes, and the configuration at that index."""

    index: Uint
    term: Uint
    configuration: Configuration


class MessageKind(IntEnum):
    PRE_VOTE = 1
    PRE_VOTE_REPLY = 2
    VOTE = 3
    VOTE_REPLY = 4
    APPEND = 5
    APPEND_REPLY = 6
    HEARTBEAT = 7
    HEARTBEAT_REPLY = 8
    SNAPSHOT = 9
    TIMEOUT_NOW = 10


class Message(Struct, frozen=True, array_like=True):
    """A message between two nodes of a Raft group.

    The core emits SNAPSHOT messages with `snapshot=None`. The sender's I/O layer must then capture the current state,
    fill in `Raft.snapshot_meta()`, transfer the data and call `Raft.report_snapshot`. The receiver passes the message
    to `step` only after all the data has arrived.
    """

    kind: MessageKind
    sender: Uint
    to: Uint
    term: Uint
    # In APPEND, the index just before `entries`. In APPEND_REPLY, the matched or rejected index. In a vote request,
    # the candidate's last log index.
    index: Uint = 0
    log_term: Uint = 0  # the term of the entry at `index`
    commit: Uint = 0
    entries: tuple[LogEntry, ...] = ()
    reject: bool = False
    hint_index: Uint = 0  # in a rejected APPEND_REPLY, the highest index at which the logs may match
    hint_term: Uint = 0
    context: bytes = b""  # in HEARTBEAT and its reply, the number of the read batch to confirm
    forced: bool = False  # in VOTE, marks a leader transfer, which overrides the old leader's lease
    snapshot: SnapshotMeta | None = None


class ReadState(Struct, frozen=True):
    """A confirmed read. The request identified by `context` may be served once entry `index` has been applied."""

    context: bytes
    index: int


class Ready(Struct, frozen=True):
    """A batch of work that the I/O layer must perform, in the following order.

    1. Persist `hard_state`, install `snapshot` (replacing the log and state) and append `entries` (overwriting from
       `entries[0].index` onwards). Write each Ready as one atomic batch, and keep the batches in order.
    2. Send `messages` immediately, without waiting for the disk.
    3. When the writes of this Ready and all earlier ones are durable, call `Raft.mark_persisted(number)` and send
       `deferred`. Skip this step only if the Ready has neither writes nor deferred messages.
    4. Apply `committed` in order, then call `Raft.applied_to(index)`. These entries are already durable locally. For
       a membership change, call `Raft.apply_change` unless the state machine rejects the change. An entry with
       neither data nor a change is a new leader's no-op, and only advances the applied index.
    5. Serve each of `reads` once its index has been applied, and fail `aborted_reads`.

    A new commit index alone does not trigger a write. It is included in `hard_state` with the next write. After a
    restart, the core uses the larger of the persisted commit index and `RestoredRaftState.applied`.
    """

    number: int
    hard_state: HardState | None = None
    snapshot: SnapshotMeta | None = None
    entries: tuple[LogEntry, ...] = ()
    messages: tuple[Message, ...] = ()
    deferred: tuple[Message, ...] = ()
    committed: tuple[LogEntry, ...] = ()
    reads: tuple[ReadState, ...] = ()
    aborted_reads: tuple[bytes, ...] = ()
    leader: int = 0  # 0 if the leader is unknown
    role: RaftRole = RaftRole.FOLLOWER

    @property
    def must_persist(self) -> bool:
        return self.hard_state is not None or self.snapshot is not None or bool(self.entries)

    @property
    def waits_for_disk(self) -> bool:
        """True if this Ready has writes or deferred messages, and therefore needs a call to `Raft.mark_persisted`."""
        return True if self.deferred else self.must_persist


class RestoredRaftState(Struct, frozen=True):
    """The persisted state that a node starts from. A new group needs only a configuration."""

    configuration: Configuration
    hard_state: HardState = HardState()
    snapshot_index: int = 0  # the entry just before the first of `entries`
    snapshot_term: int = 0
    entries: tuple[LogEntry, ...] = ()
    applied: int = 0
    number: int = 0  # last Ready number of the previous instance, so that numbers are never reused
    promised: int = 0  # ticks for which the node must refuse to vote, to honour a lease from before the restart


class RaftOptions(Struct, frozen=True, dict=True):
    """Timeouts and size limits for a Raft node. All times are in ticks."""

    election_ticks: int = 10
    heartbeat_ticks: int = 2
    max_append_bytes: int = 1 << 20  # size limit for one APPEND
    max_inflight: int = 256  # limit on unacknowledged APPENDs per follower
    max_committed_bytes: int = 4 << 20  # size limit for `Ready.committed`

    @cached_property
    def lease_ticks(self) -> int:
        """How long a leader may serve reads locally after a quorum has confirmed its leadership. 0 disables leases."""
        return max(0, (self.election_ticks - self.heartbeat_ticks) // 2)

    @cached_property
    def vote_refusal_ticks(self) -> int:
        """How long a follower refuses to vote for another node after confirming the leader's lease.

        This is longer than the lease because ticks are not evenly spaced. Up to `heartbeat_ticks` ticks can run at
        once, and one tick can run early.
        """
        return self.lease_ticks + self.heartbeat_ticks + 1 if self.lease_ticks else 0


class RaftInvariantError(Exception):
    """A Raft invariant was violated, which means that data was lost or corrupted. The member must stop."""


class ProposalDropped(Exception):
    """The proposal or read was rejected and had no effect."""


class RaftNotLeader(ProposalDropped):
    """This node is not the leader. `leader` is the leader's ID, or 0 if it is unknown."""

    def __init__(self, leader: int) -> None:
        super().__init__(f"not leader; leader is {leader or 'unknown'}")
        self.leader = leader
