"""Every promise of Raft that can be checked across all members of a group at once.

The witness keeps what any member has ever written, decided, voted or led. It raises a `Violation` as soon as a promise
is broken, long before a client could notice.
"""

from __future__ import annotations

from drillyard.emulator.raft import Configuration, LogEntry, Message, Raft, SnapshotMeta
from drillyard.emulator.simulation.world import Violation


class RaftWitness:
    """Every promise of Raft that can be checked across all nodes at once."""

    def __init__(self) -> None:
        self._leaders: dict[int, int] = {}  # by term
        self._votes: dict[tuple[int, int], int] = {}  # by term and voter
        self._entries: dict[
            tuple[int, int], tuple[int | None, LogEntry]
        ] = {}  # by index and term: the term before, entry
        self._decided: dict[int, tuple[LogEntry, int]] = {}  # by index: the entry, and the term by which it was decided
        self._configurations: dict[int, Configuration] = {}  # by the index of the change
        self.last_decided = 0

    @property
    def elections(self) -> int:
        return len(self._leaders)

    def see_leader(self, raft: Raft) -> bool:
        """Whether this leader is new. Leader completeness: what was decided in an earlier term is in its log."""
        known = self._leaders.setdefault(raft.term, 0)
        if known not in (0, raft.node):
            raise Violation("election safety", f"{known} and {raft.node} both lead term {raft.term}")
        if known:
            return False
        self._leaders[raft.term] = raft.node
        for index in range(raft.first_index, self.last_decided + 1):
            entry, by = self._decided.get(index, (None, raft.term))
            if by < raft.term and entry is not None and raft.term_at(index) != entry.term:
                raise Violation("leader completeness", f"{raft.node} leads term {raft.term} without {entry}")
        return True

    def see_vote(self, message: Message) -> None:
        known = self._votes.setdefault((message.term, message.sender), message.to)
        if known != message.to:
            raise Violation("one vote a term", f"{message.sender} voted for {known} and {message.to}, {message.term}")

    def see_entries(self, raft: Raft, entries: tuple[LogEntry, ...]) -> None:
        """Log matching, by induction: an index and term name one entry, after an entry of one term."""
        before = raft.term_at(entries[0].index - 1)
        for entry in entries:
            known_before, known = self._entries.setdefault((entry.index, entry.term), (before, entry))
            if known != entry or (before is not None and known_before is not None and known_before != before):
                raise Violation("log matching", f"{raft.node} holds {entry} where another holds {known}")
            before = entry.term

    def see_installed(self, raft: Raft, snapshot: SnapshotMeta, applied: int) -> None:
        if snapshot.index < applied:
            raise Violation("state machine safety", f"{raft.node} went back from {applied} to {snapshot.index}")

    def see_applied(self, raft: Raft, entry: LogEntry) -> None:
        known, _ = self._decided.setdefault(entry.index, (entry, raft.term))
        if known != entry:
            raise Violation("state machine safety", f"{raft.node} applied {entry} where another applied {known}")
        self.last_decided = max(self.last_decided, entry.index)
        if entry.change is not None and self._configurations.setdefault(entry.index, raft.configuration) != (
            raft.configuration
        ):
            raise Violation("state machine safety", f"{raft.node} changed to another membership at {entry.index}")
