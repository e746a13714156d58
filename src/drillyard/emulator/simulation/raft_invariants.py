"""Checks Raft's safety properties across all members of a group.

The checker records every log entry, commit, vote and leader. It raises `InvariantViolation` as soon as a property is
violated, long before a client could notice.
"""

from __future__ import annotations

from drillyard.emulator.raft import Configuration, LogEntry, Message, Raft, SnapshotMeta
from drillyard.emulator.simulation.world import InvariantViolation


class RaftInvariantChecker:
    """Observes all nodes of a Raft group and checks Raft's safety properties."""

    def __init__(self) -> None:
        self._leaders: dict[int, int] = {}  # term -> leader
        self._votes: dict[tuple[int, int], int] = {}  # (term, voter) -> candidate
        # (index, term) -> (previous term, entry)
        self._entries: dict[tuple[int, int], tuple[int | None, LogEntry]] = {}
        self._committed: dict[int, tuple[LogEntry, int]] = {}  # index -> (entry, term in which it was first applied)
        self._configurations: dict[int, Configuration] = {}  # log index of a membership change -> its result
        self.last_decided = 0

    @property
    def election_count(self) -> int:
        return len(self._leaders)

    def check_leader(self, raft: Raft) -> bool:
        """Check election safety and leader completeness. Return True if the leader is new.

        Leader completeness means that the leader's log contains every entry committed in an earlier term.
        """
        known = self._leaders.setdefault(raft.term, 0)
        if known not in (0, raft.node):
            raise InvariantViolation("election safety", f"{known} and {raft.node} both lead term {raft.term}")
        if known:
            return False
        self._leaders[raft.term] = raft.node
        for index in range(raft.first_index, self.last_decided + 1):
            entry, by = self._committed.get(index, (None, raft.term))
            if by < raft.term and entry is not None and raft.term_at(index) != entry.term:
                raise InvariantViolation("leader completeness", f"{raft.node} leads term {raft.term} without {entry}")
        return True

    def check_vote(self, message: Message) -> None:
        known = self._votes.setdefault((message.term, message.sender), message.to)
        if known != message.to:
            raise InvariantViolation(
                "one vote a term", f"{message.sender} voted for both {known} and {message.to} in term {message.term}"
            )

    def check_log_matching(self, raft: Raft, entries: tuple[LogEntry, ...]) -> None:
        """Check Raft's log matching property.

        Entries with the same index and term must be equal, and the entries before them must have the same term. By
        induction, the logs are then identical up to that index.
        """
        before = raft.term_at(entries[0].index - 1)
        for entry in entries:
            known_before, known = self._entries.setdefault((entry.index, entry.term), (before, entry))
            if known != entry or (before is not None and known_before is not None and known_before != before):
                raise InvariantViolation("log matching", f"{raft.node} has {entry}, but another node has {known}")
            before = entry.term

    def check_installed_snapshot(self, raft: Raft, snapshot: SnapshotMeta, applied: int) -> None:
        if snapshot.index < applied:
            raise InvariantViolation(
                "state machine safety", f"{raft.node} went back from {applied} to {snapshot.index}"
            )

    def check_applied_entry(self, raft: Raft, entry: LogEntry) -> None:
        known, _ = self._committed.setdefault(entry.index, (entry, raft.term))
        if known != entry:
            raise InvariantViolation(
                "state machine safety", f"{raft.node} applied {entry}, but another node applied {known}"
            )
        self.last_decided = max(self.last_decided, entry.index)
        if entry.change is not None and self._configurations.setdefault(entry.index, raft.configuration) != (
            raft.configuration
        ):
            raise InvariantViolation(
                "state machine safety", f"{raft.node} disagrees about the membership at index {entry.index}"
            )
