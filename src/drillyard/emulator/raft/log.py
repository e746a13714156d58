"""One node's copy of the Raft log, with its commit and persistence state.

    compacted │ kept in memory ........................................... │
              │ first                stable                commit     last │
    ──────────┼─────────────────────────┼────────────────────┼────────────┤

Four indices divide the log. Entries up to `commit` have been persisted by a majority and are final. Entries up to
`stable` have been persisted by *this* node. Either index may be ahead of the other. Entries from `unsaved` onwards have
not been passed to the I/O layer yet. Entries before `first` have been compacted into a snapshot. Only the last
compacted index and term are kept, because the next append is checked against them.

The rest of the package relies on these invariants:

- Terms never decrease along the log, so binary search can find the point where two logs diverge.
- If two logs hold an entry with the same index and term, they are identical up to that entry (log matching). An append
  therefore carries the index and term of the preceding entry, and is rejected unless they match.
- A committed entry is never overwritten. An attempt to do so raises `RaftInvariantError`.

Writes are asynchronous. Several batches may be in flight, and a later batch may overwrite entries from an earlier one.
The log records the last index that each batch makes durable. Overwriting entries lowers this index for the earlier
batches, because the entries that they wrote are no longer in the log.
"""

from __future__ import annotations

from bisect import bisect_right
from collections import deque
from collections.abc import Sequence

from drillyard.emulator.raft.types import LogEntry, RaftInvariantError

ENTRY_OVERHEAD_BYTES = 64  # estimated object and encoding overhead per entry, counted towards size limits


def entry_size(entry: LogEntry) -> int:
    return len(entry.data) + ENTRY_OVERHEAD_BYTES


class EntryLog:
    """The uncompacted part of a Raft log. All indices are absolute log indices."""

    __slots__ = (
        "_compacted_index",
        "_compacted_term",
        "_entries",
        "_pending_writes",
        "bytes",
        "commit",
        "last_index",
        "stable",
        "unsaved",
    )

    def __init__(self, before: int, before_term: int, entries: Sequence[LogEntry], commit: int) -> None:
        self._compacted_index = before  # the last compacted index, and its term
        self._compacted_term = before_term
        self._entries: list[LogEntry] = list(entries)
        self._pending_writes: deque[list[int]] = deque()  # in-flight writes, as [batch number, last index in the batch]
        self.bytes = sum(map(entry_size, self._entries))
        self.commit = commit
        self.last_index = before + len(self._entries)
        self.stable = self.last_index
        self.unsaved = self.last_index + 1
        if commit < before or commit > self.last_index:
            raise RaftInvariantError(
                f"the log spans {before}..{self.last_index}, yet {commit} is known to be committed"
            )

    # ---- reading -----------------------------------------------------------------------------------------------

    @property
    def first_index(self) -> int:
        return self._compacted_index + 1

    @property
    def last_term(self) -> int:
        return self._entries[-1].term if self._entries else self._compacted_term

    def term_at(self, index: int) -> int | None:
        """Return the term of the entry at `index`, or None if the entry is compacted or beyond the end of the log."""
        place = index - self._compacted_index - 1
        if 0 <= place < len(self._entries):
            return self._entries[place].term
        return self._compacted_term if place == -1 else None

    def is_up_to_date(self, index: int, term: int) -> bool:
        """True if a log that ends with (`index`, `term`) is at least as up to date as this log.

        The higher last term wins, then the longer log. A committed entry is stored on a majority, so a candidate that
        lacks the entry fails this check on at least one voter of every quorum.
        """
        return (term, index) >= (self.last_term, self.last_index)

    def find_conflict_by_term(self, index: int, term: int) -> tuple[int, int]:
        """Return (index, term) of the last entry at or before `index` whose term is at most `term`.

        A follower sends the result as a hint when it rejects an append, and the leader repeats the search in its own
        log. Each round trip then skips whole terms instead of a single entry. The returned term is 0 if it is no
        longer known.
        """
        end = min(index, self.last_index) - self._compacted_index
        if end < 0:
            return index, 0
        place = bisect_right(self._entries, term, 0, end, key=_term_of)
        if place:
            return self._compacted_index + place, self._entries[place - 1].term
        return self._compacted_index, self._compacted_term if self._compacted_term <= term else 0

    def slice(self, start: int, end: int, max_bytes: int) -> tuple[LogEntry, ...]:
        """Return the entries from `start` to `end` inclusive, limited to `max_bytes` in total.

        The first entry is returned even if it exceeds the limit.
        """
        first, stop = start - self._compacted_index - 1, end - self._compacted_index
        if first >= stop:
            return ()
        entries = self._entries
        room = max_bytes
        for place in range(first, stop):
            room -= len(entries[place].data) + ENTRY_OVERHEAD_BYTES
            if room < 0 and place > first:
                stop = place
                break
        return tuple(entries[first:stop])

    def has_change(self, start: int, end: int) -> bool:
        """True if the entries from `start` to `end` inclusive contain a membership change."""
        return any(
            entry.change is not None
            for entry in self._entries[start - self._compacted_index - 1 : end - self._compacted_index]
        )

    # ---- appending ---------------------------------------------------------------------------------------------

    def append(self, entry: LogEntry) -> None:
        """Append a new entry on the leader, which never overwrites its own log."""
        self._entries.append(entry)
        self.last_index += 1
        self.bytes += len(entry.data) + ENTRY_OVERHEAD_BYTES

    def maybe_append(self, index: int, term: int, entries: tuple[LogEntry, ...]) -> bool:
        """Append the leader's `entries` after entry (`index`, `term`). Return False if this log lacks that entry.

        The log is truncated only on a conflict. The local log may extend beyond the last entry of a delayed or
        duplicated message, and truncating after that entry would drop entries that have already been acknowledged.
        """
        if self.term_at(index) != term:
            return False
        last = self.last_index
        if index < last:
            fresh = 0
            while fresh < len(entries) and self.term_at(index + 1 + fresh) == entries[fresh].term:
                fresh += 1
            entries = entries[fresh:]
            if entries and entries[0].index <= last:
                self._truncate_from(entries[0].index)
        self._entries.extend(entries)
        self.last_index += len(entries)
        for entry in entries:
            self.bytes += len(entry.data) + ENTRY_OVERHEAD_BYTES
        return True

    def commit_to(self, index: int) -> bool:
        """Advance the commit index to `index`. Return False if that entry was already committed."""
        if index <= self.commit:
            return False
        if index > self.last_index:
            raise RaftInvariantError(
                f"entry {index} is committed, but this log ends at {self.last_index}: data was lost"
            )
        self.commit = index
        return True

    def _truncate_from(self, index: int) -> None:
        if index <= self.commit:
            raise RaftInvariantError(f"cannot overwrite entry {index}: entry {self.commit} is committed")
        place = index - self._compacted_index - 1
        self.bytes -= sum(map(entry_size, self._entries[place:]))
        del self._entries[place:]
        self.last_index = index - 1
        self._mark_unpersisted_from(index)
        self.unsaved = min(self.unsaved, index)

    # ---- persistence -------------------------------------------------------------------------------------------

    @property
    def has_pending_writes(self) -> bool:
        """True if a write batch is still in flight."""
        return bool(self._pending_writes)

    def take_unsaved(self) -> tuple[LogEntry, ...]:
        """Return the entries that have not been passed to the I/O layer yet, and advance `unsaved` past them."""
        place = self.unsaved - self._compacted_index - 1
        self.unsaved = self.last_index + 1
        return tuple(self._entries[place:]) if place < len(self._entries) else ()

    def record_write_batch(self, number: int) -> None:
        """Record that all entries returned by `take_unsaved` so far become durable with write batch `number`."""
        self._pending_writes.append([number, self.unsaved - 1])

    def mark_persisted(self, number: int) -> None:
        """Record that every write batch up to `number` is durable."""
        while self._pending_writes and self._pending_writes[0][0] <= number:
            self.stable = max(self.stable, self._pending_writes.popleft()[1])

    def _mark_unpersisted_from(self, index: int) -> None:
        self.stable = min(self.stable, index - 1)
        for mark in self._pending_writes:
            mark[1] = min(mark[1], index - 1)

    # ---- snapshots ---------------------------------------------------------------------------------------------

    def restore(self, index: int, term: int) -> None:
        """Reset the log to a snapshot at (`index`, `term`). The next write batch makes the snapshot durable."""
        self._compacted_index, self._compacted_term = index, term
        self._entries = []
        self.last_index = index
        self.bytes = 0
        self.commit = index
        self.unsaved = index + 1
        self._mark_unpersisted_from(index)  # batches already in flight must not mark the new log as durable

    def compact(self, index: int) -> None:
        """Discard the entries up to and including `index`."""
        if index <= self._compacted_index:
            return
        place = index - self._compacted_index
        term = self._entries[place - 1].term
        self.bytes -= sum(map(entry_size, self._entries[:place]))
        del self._entries[:place]
        self._compacted_index, self._compacted_term = index, term


def _term_of(entry: LogEntry) -> int:
    return entry.term
