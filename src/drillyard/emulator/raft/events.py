"""The steps of an election, as values for a log. Nothing is decided by them."""

from __future__ import annotations

from enum import Enum, auto

from msgspec import Struct

from drillyard.emulator.raft.types import Message, RaftRole


class ElectionStep(Enum):
    STARTED = auto()
    NEW_ROLE = auto()
    VOTES_REQUESTED = auto()
    QUORUM_LOST = auto()
    # These have a message:
    VOTE_CAST = auto()
    VOTE_REJECTED = auto()
    VOTE_IGNORED = auto()
    VOTE_RECEIVED = auto()
    HIGHER_TERM = auto()
    HANDED_OVER = auto()


class ElectionEvent(Struct, frozen=True):
    """A step, and the state of the node at that moment."""

    step: ElectionStep
    message: Message | None
    node: int
    role: RaftRole
    term: int
    vote: int
    log_term: int
    log_index: int
    electors: frozenset[int]
    votes: tuple[bool, ...]  # that a candidate has counted, without its own
    lease_ticks: int  # for so long it ignores candidates

    @property
    def others(self) -> list[int]:
        return sorted(self.electors - {self.node})

    @property
    def approvals(self) -> int:
        return 1 + self.votes.count(True)

    @property
    def rejections(self) -> int:
        return self.votes.count(False)
