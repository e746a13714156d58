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
from drillyard.emulator.store.messages import Answer, Readable
from drillyard.emulator.store.region import Region


class _Read(Struct, frozen=True):
    ticket: object
    version: int


class _Round(Struct, frozen=True):
    reads: list[_Read]
    term: int
    asked_at: float


class ReadQueue:
    __slots__ = ("_asked", "_asks", "_confirmed", "_lease", "_unasked")

    def __init__(self, lease: LeaderLease) -> None:
        self._lease = lease
        self._unasked: list[_Read] = []
        self._asked: dict[bytes, _Round] = {}
        self._confirmed: deque[tuple[int, list[_Read]]] = deque()
        self._asks = 0

    def has_work(self, raft: Raft) -> bool:
        """True if a read-index round can start or a read can be served."""
        return bool((self._unasked and not raft.is_reading) or (self._confirmed and self.is_due(raft.applied)))

    @property
    def is_empty(self) -> bool:
        return not (self._unasked or self._asked or self._confirmed)

    def add(self, ticket: object, version: int) -> None:
        self._unasked.append(_Read(ticket, version))

    def add_at(self, ticket: object, version: int, index: int) -> None:
        """Queue a read whose read index is already known. It completes once `index` is applied."""
        insort(self._confirmed, (index, [_Read(ticket, version)]), key=_index_of)

    def is_due(self, applied: int) -> bool:
        return bool(self._confirmed) and self._confirmed[0][0] <= applied

    def ask(self, raft: Raft, refusal: RegionError) -> list[Answer]:
        if not self._unasked:
            return []
        reads, self._unasked = self._unasked, []
        self._asks += 1
        context = self._asks.to_bytes(8, "big")
        asked_at = self._lease.now()
        try:
            raft.read_index(context)
        except RaftNotLeader:
            return [(read.ticket, refusal) for read in reads]
        self._asked[context] = _Round(reads, raft.term, asked_at)
        return []

    def confirm(self, ready: Ready, refusal: RegionError, lease_s: float) -> list[Answer]:
        answers: list[Answer] = []
        for context in ready.aborted_reads:
            asked = self._asked.pop(context, None)
            answers += [(read.ticket, refusal) for read in asked.reads] if asked is not None else ()
        for confirmed in ready.reads:
            asked = self._asked.pop(confirmed.context, None)
            if asked is not None:
                self._lease.renew(asked.term, asked.asked_at, lease_s)
                insort(self._confirmed, (confirmed.index, asked.reads), key=_index_of)
        return answers

    def settle(self, applied: int, region: Region) -> list[Answer]:
        answers: list[Answer] = []
        stale = EpochNotMatch((region,))
        while self.is_due(applied):
            index, reads = self._confirmed.popleft()
            readable = Readable(region, index)
            answers += [(read.ticket, readable if read.version == region.epoch.version else stale) for read in reads]
        return answers

    def fail(self, error: RegionError) -> list[Answer]:
        """Fail all pending reads with `error`. This is called when the replica is destroyed."""
        waiting = [*self._unasked, *(read for asked in self._asked.values() for read in asked.reads)]
        waiting += [read for _, reads in self._confirmed for read in reads]
        self._unasked = []
        self._asked.clear()
        self._confirmed.clear()
        return [(read.ticket, error) for read in waiting]


def _index_of(confirmed: tuple[int, list[_Read]]) -> int:
    return confirmed[0]
