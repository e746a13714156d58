"""Election events. They are used only for logging and do not affect the protocol."""

from __future__ import annotations

from enum import Enum, auto

from msgspec import Struct

from drillyard.emulator.raft.types import Message, RaftRole


class ElectionStep(Enum):
    STARTED = auto()
    NEW_ROLE = auto()
    VOTES_REQUESTED = auto()
    QUORUM_LOST = auto()
    # Events for the following steps include the message that caused them.
    VOTE_CAST = auto()
    VOTE_REJECTED = auto()
    VOTE_IGNORED = auto()
    VOTE_RECEIVED = auto()
    HIGHER_TERM = auto()
    HANDED_OVER = auto()


class ElectionEvent(Struct, frozen=True):
    """An election step, together with the node's state when the step happened."""

    step: ElectionStep
    message: Message | None
    node: int
    role: RaftRole
    term: int
    vote: int
    log_term: int
    log_index: int
    electors: frozenset[int]
    votes: tuple[bool, ...]  # votes that a candidate has received, excluding its own
    lease_ticks: int  # ticks until the node stops ignoring vote requests

    @property
    def other_voters(self) -> list[int]:
        return sorted(self.electors - {self.node})

    @property
    def approvals(self) -> int:
        return 1 + self.votes.count(True)

    @property
    def rejections(self) -> int:
        return self.votes.count(False)
