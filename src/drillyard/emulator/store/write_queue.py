"""Queue of pending writes, which are either batched for the next log entry or proposed and not yet applied.

- Unconditional writes that arrive together share one log entry, as in TiKV. They were validated against the same key
  range, so they have the same outcome. Their protobuf encodings are concatenated, which yields one command with all
  their mutations.
- Writes are proposed in arrival order.
- A write that is only batched has had no effect. A proposed write may still be applied after its leader is deposed.
"""

from __future__ import annotations

from collections import deque

from msgspec import Struct

from drillyard.emulator.raft import Raft
from drillyard.emulator.raft.types import LogEntry
from drillyard.emulator.store.errors import RegionError, StaleCommand
from drillyard.emulator.store.messages import Outcome, TicketOutcome

MAX_BATCH_BYTES = 16 << 10  # maximum size of a log entry that batches several writes


class _ProposedEntry(Struct, frozen=True):
    term: int
    index: int
    size: int
    tickets: list[object]


class WriteQueue:
    __slots__ = ("_data", "_proposed", "gathered", "size")

    def __init__(self) -> None:
        self.gathered: list[object] = []  # tickets of the batched writes that are not yet proposed
        self.size = 0  # total bytes of all pending writes
        self._data = bytearray()  # the encoded commands of the batched writes
        self._proposed: deque[_ProposedEntry] = deque()

    @property
    def is_empty(self) -> bool:
        return not (self.gathered or self._proposed)

    def add(self, raft: Raft, ticket: object, data: bytes, *, may_share: bool) -> None:
        """Batch or propose a write. If this raises `ProposalDropped`, the write is discarded."""
        if may_share and not raft.transferee and len(data) <= MAX_BATCH_BYTES:
            if len(self._data) + len(data) > MAX_BATCH_BYTES:
                self.propose(raft)
            self._data += data
            self.gathered.append(ticket)
        else:
            self.propose(raft)
            self._proposed.append(_ProposedEntry(*raft.propose(data, is_urgent=False), len(data), [ticket]))
        self.size += len(data)

    def propose(self, raft: Raft) -> None:
        """Propose the batched writes as one entry. If this raises `ProposalDropped`, they stay in the batch."""
        if self.gathered:
            term, index = raft.propose(bytes(self._data), is_urgent=False)
            self._proposed.append(_ProposedEntry(term, index, len(self._data), self.gathered))
            self.gathered = []
            self._data.clear()

    def complete_applied(self, entry: LogEntry, outcome: Outcome, answers: list[TicketOutcome]) -> None:
        """Complete the pending writes up to and including `entry`, and append their outcomes to `answers`."""
        while self._proposed and self._proposed[0].index <= entry.index:
            proposed = self._proposed.popleft()
            self.size -= proposed.size
            result = outcome if proposed.index == entry.index and proposed.term == entry.term else StaleCommand()
            answers += [(ticket, result) for ticket in proposed.tickets]

    def reject_batched(self, error: RegionError) -> list[TicketOutcome]:
        tickets, self.gathered = self.gathered, []
        self.size -= len(self._data)
        self._data.clear()
        return [(ticket, error) for ticket in tickets]

    def fail(self, error: RegionError) -> list[TicketOutcome]:
        answers: list[TicketOutcome] = [(ticket, error) for proposed in self._proposed for ticket in proposed.tickets]
        answers += self.reject_batched(error)
        self._proposed.clear()
        self.size = 0
        return answers
