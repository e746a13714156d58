"""Queue of pending read-index reads.

A read waits for the next heartbeat round, then for a quorum to confirm the round, and then for its read index to be
applied. All reads that arrive between two rounds share the next one. A confirmed round renews the leader lease.

A read is rejected if its round can no longer be confirmed, or if the region's key range has changed in the meantime.
"""

from __future__ import annotations

from bisect import insort
from collections import deque

from msgspec import Struct

from drillyard.emulator.raft import Raft
from drillyard.emulator.raft.types import RaftNotLeader, Ready
from drillyard.emulator.store.errors import EpochNotMatch, RegionError
from drillyard.emulator.store.lease import LeaderLease
from drillyard.emulator.store.messages import ReadPermit, TicketOutcome
from drillyard.emulator.store.region import Region


class _PendingRead(Struct, frozen=True):
    ticket: object
    version: int


class _ReadIndexRound(Struct, frozen=True):
    reads: list[_PendingRead]
    term: int
    asked_at: float


class ReadQueue:
    __slots__ = ("_confirmed", "_in_flight", "_lease", "_queued", "_round_count")

    def __init__(self, lease: LeaderLease) -> None:
        self._lease = lease
        self._queued: list[_PendingRead] = []
        self._in_flight: dict[bytes, _ReadIndexRound] = {}
        self._confirmed: deque[tuple[int, list[_PendingRead]]] = deque()
        self._round_count = 0

    def has_work(self, raft: Raft) -> bool:
        """True if a read-index round can start or a read can be served."""
        if self._queued and not raft.has_read_in_flight:
            return True
        return self.is_due(raft.applied) if self._confirmed else False

    @property
    def is_empty(self) -> bool:
        return not (self._queued or self._in_flight or self._confirmed)

    def add(self, ticket: object, version: int) -> None:
        self._queued.append(_PendingRead(ticket, version))

    def add_with_index(self, ticket: object, version: int, index: int) -> None:
        """Queue a read whose read index is already known. It completes once `index` is applied."""
        insort(self._confirmed, (index, [_PendingRead(ticket, version)]), key=_index_of)

    def is_due(self, applied: int) -> bool:
        return bool(self._confirmed) and self._confirmed[0][0] <= applied

    def request_read_index(self, raft: Raft, refusal: RegionError) -> list[TicketOutcome]:
        if not self._queued:
            return []
        reads, self._queued = self._queued, []
        self._round_count += 1
        context = self._round_count.to_bytes(8, "big")
        asked_at = self._lease.now()
        try:
            raft.read_index(context)
        except RaftNotLeader:
            return [(read.ticket, refusal) for read in reads]
        self._in_flight[context] = _ReadIndexRound(reads, raft.term, asked_at)
        return []

    def confirm(self, ready: Ready, refusal: RegionError, lease_s: float) -> list[TicketOutcome]:
        answers: list[TicketOutcome] = []
        for context in ready.aborted_reads:
            asked = self._in_flight.pop(context, None)
            answers += [(read.ticket, refusal) for read in asked.reads] if asked is not None else ()
        for confirmed in ready.reads:
            asked = self._in_flight.pop(confirmed.context, None)
            if asked is not None:
                self._lease.renew(asked.term, asked.asked_at, lease_s)
                insort(self._confirmed, (confirmed.index, asked.reads), key=_index_of)
        return answers

    def complete_applied(self, applied: int, region: Region) -> list[TicketOutcome]:
        answers: list[TicketOutcome] = []
        while self.is_due(applied):
            index, reads = self._confirmed.popleft()
            readable, stale = ReadPermit(region, index), EpochNotMatch((region,))
            answers += [(read.ticket, readable if read.version == region.epoch.version else stale) for read in reads]
        return answers

    def fail(self, error: RegionError) -> list[TicketOutcome]:
        """Fail all pending reads with `error`. This is called when the replica is destroyed."""
        waiting = [*self._queued, *(read for asked in self._in_flight.values() for read in asked.reads)]
        waiting += [read for _, reads in self._confirmed for read in reads]
        self._queued = []
        self._in_flight.clear()
        self._confirmed.clear()
        return [(read.ticket, error) for read in waiting]


def _index_of(confirmed: tuple[int, list[_PendingRead]]) -> int:
    return confirmed[0]
