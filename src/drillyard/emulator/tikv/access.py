"""How requests come at a region: a view of its pairs when they may be read, and the outcome of a command.

Rules: a view is taken when it is certain that this store led the region after the request came. The outcome of a
command is known when it was applied. The region errors of a request are raised as `Rejected`.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from functools import partial
from typing import TypeVar

from msgspec import Struct

from drillyard.emulator.host.metrics import Registry
from drillyard.emulator.host.storage import Storage, StorageSnapshot
from drillyard.emulator.store.commands import Proposal, Swapped, Written
from drillyard.emulator.store.error_texts import outside_region
from drillyard.emulator.store.errors import KeyNotInRegion, NotLeader, RegionError
from drillyard.emulator.store.messages import Context, Outcome, Readable
from drillyard.emulator.store.region import Region
from drillyard.emulator.store.state import ColumnFamily, Pair, Span
from drillyard.emulator.store.transactions import Transacted
from drillyard.emulator.tikv.engine import Engine, Ticket
from drillyard.emulator.tikv.raft_metrics import RaftMetrics
from drillyard.emulator.tikv.records import data_place, data_range, key_at, pack_error
from drillyard.system import environment
from drillyard.wire import errorpb, kvrpcpb

MAX_KEY_BYTES = 8 << 10
MAX_ANSWER_BYTES = 48 << 20  # of keys and values: a message, overhead included, holds 64 MiB

Value = TypeVar("Value")
_APPLIED = (Written, Swapped, Transacted)


class LiveReading:
    """The families of a region as they are at each call.

    Calls without an `await` between them see the same state. A reader that lets the loop run sees a later state
    afterwards, which makes no difference to a read as of a timestamp, and gets `Rejected` when the region is no longer
    here as it was.
    """

    def __init__(self, engine: Engine, region: Region) -> None:
        self._store = engine.store
        self._storage = engine.storage
        self._region = region
        self._checked = engine.storage.changes

    def get(self, key: bytes, family: ColumnFamily = ColumnFamily.DEFAULT) -> bytes | None:
        self._check()
        return self._storage.get(data_place(key, family))

    def scan(self, span: Span, limit: int, reverse: bool = False) -> list[Pair]:
        self._check()
        low, high = data_range(span)
        pairs = self._storage.scan(low, high, limit, reverse=reverse, may_stop=True)
        return [(key_at(place), value) for place, value in pairs]

    def _check(self) -> None:
        if self._checked == self._storage.changes:
            return
        error = self._store.requests.missing(self._region)
        if error is not None:
            raise Rejected(pack_error(error))
        self._checked = self._storage.changes


class FrozenReading:
    """The locks, records and values before `end` as they were when this was made. Close it."""

    def __init__(self, storage: Storage, end: bytes, *, reverse: bool) -> None:
        self._views = {
            family: storage.view(data_range(Span(b"", end, family))[1], reverse=reverse, may_stop=True)
            for family in (ColumnFamily.LOCK, ColumnFamily.WRITE)  # values are read one by one
        }

    def get(self, key: bytes, family: ColumnFamily = ColumnFamily.DEFAULT) -> bytes | None:
        return self._views[ColumnFamily.WRITE].get(data_place(key, family))

    def scan(self, span: Span, limit: int, reverse: bool = False) -> list[Pair]:
        pairs = self._views[span.family].scan(*data_range(span), limit, reverse=reverse)
        return [(key_at(place), value) for place, value in pairs]

    def close(self) -> None:
        for view in self._views.values():
            view.close()


class Rejected(Exception):
    """A region error: the client has to retry elsewhere, or later."""

    def __init__(self, error: errorpb.Error) -> None:
        super().__init__(error.message)
        self.error = error

    @property
    def outside_text(self) -> str | None:
        """For a key outside the region: TiKV's final error for a command that reads the key before it writes."""
        if not self.error.HasField("key_not_in_region"):
            return None
        found = self.error.key_not_in_region
        return outside_region(found.key, found.region_id, found.start_key, found.end_key)


def context_of(context: kvrpcpb.Context) -> Context:
    peer = context.peer
    return Context(context.region_id, context.region_epoch.version, peer.id, peer.store_id, context.term)


class ReadSet(Struct, frozen=True):
    """The encoded keys that a transactional read covers: some keys, or a range. RawKV has no timestamps."""

    at: int = 0
    keys: tuple[bytes, ...] = ()
    start: bytes = b""
    end: bytes = b""


RAW = ReadSet()
_ALL = Span(b"", b"", ColumnFamily.DEFAULT)


class Access:
    def __init__(self, engine: Engine, metrics: RaftMetrics | None = None) -> None:
        self.busy: Callable[[], RegionError | None] = lambda: None  # why no write is taken now
        self._engine = engine
        self._loop = asyncio.get_running_loop()
        self._metrics = metrics or RaftMetrics(Registry())
        self._answered = 0.0  # when those were committed that were answered last
        self.read_index: Callable[[kvrpcpb.Context, ReadSet], Awaitable[int]] = _leaders_only

    # ---- reading ----

    async def read(self, context: kvrpcpb.Context, take: Callable[[Region], Value], reads: ReadSet = RAW) -> Value:
        """The result of `take`, called when the state may be read.

        `reads` matters to a follower that is read itself (`replica_read`, `stale_read`).
        """
        future: asyncio.Future[Value] = self._loop.create_future()
        began, metrics = self._loop.time(), self._metrics.snapshot

        def ticket(outcome: Outcome) -> None:
            if isinstance(outcome, Readable):
                metrics.done(self._loop.time() - began)
            else:
                metrics.failed(outcome)
            if future.done():
                return
            if not isinstance(outcome, Readable):
                future.set_exception(rejection(outcome))
                return
            try:
                future.set_result(take(outcome.region))
            except Exception as error:  # whatever it is, it is for whoever asked, not for the store's turn
                future.set_exception(error)

        outcome: Readable | RegionError | None
        if (context.replica_read or context.stale_read) and not self._engine.store.leads(context.region_id):
            index = await self.read_index(context, reads)
            outcome = self._engine.read_at(ticket, context_of(context), index)
        else:
            outcome = self._engine.read(ticket, context_of(context))
        if outcome is None:
            return await future
        if isinstance(outcome, Readable):
            metrics.done(self._loop.time() - began)
            return take(outcome.region)
        metrics.failed(outcome)
        raise Rejected(pack_error(outcome))

    def is_readable(self, context: kvrpcpb.Context, keys: list[bytes]) -> bool:
        """Whether this store leads the region, and these keys may be read in it at once. Each counts as a request."""
        region = self._engine.readable(context_of(context))
        if region is None or not (region.has_key(min(keys)) and region.has_key(max(keys))):
            return False
        self._metrics.snapshot.done(0.0, len(keys))
        return True

    async def confirm(self, place: Context) -> int:
        """As the leader of a region: the entry that a replica has to have applied to answer a read that came now."""
        future: asyncio.Future[int] = self._loop.create_future()

        def ticket(outcome: Outcome) -> None:
            if future.done():
                return
            if isinstance(outcome, Readable):
                future.set_result(outcome.index)
            else:
                future.set_exception(rejection(outcome))

        outcome = self._engine.read(ticket, place)
        if outcome is None:
            return await future
        if isinstance(outcome, Readable):
            return outcome.index
        raise Rejected(pack_error(outcome))

    @asynccontextmanager
    async def viewing(
        self, context: kvrpcpb.Context, span: Span = _ALL, *, reverse: bool = False
    ) -> AsyncIterator[tuple[Region, StorageSnapshot]]:
        """A view of the region's part of the span, taken when it may be read and closed at the end."""
        taken: list[StorageSnapshot] = []  # who asked may be gone before it learns that the view was taken

        def take(region: Region) -> Region:
            _, end = data_range(Span(*region.clip(span.start, span.end), span.family))
            taken.append(self._engine.storage.view(end, reverse=reverse, may_stop=True))
            return region

        try:
            region = await self.read(context, take)
            yield region, taken[0]
        finally:
            for view in taken:
                view.close()

    @asynccontextmanager
    async def reading(
        self, context: kvrpcpb.Context, reads: ReadSet = RAW
    ) -> AsyncIterator[tuple[Region, LiveReading]]:
        yield await self.read(context, lambda region: (region, LiveReading(self._engine, region)), reads)

    @asynccontextmanager
    async def frozen(
        self, context: kvrpcpb.Context, reads: ReadSet, *, reverse: bool = False
    ) -> AsyncIterator[tuple[Region, FrozenReading]]:
        """For reads that no timestamp keeps from seeing what is committed while they last."""
        taken: list[FrozenReading] = []  # who asked may be gone before it learns of this

        def take(region: Region) -> Region:
            taken.append(FrozenReading(self._engine.storage, region.clip(reads.start, reads.end)[1], reverse=reverse))
            return region

        try:
            yield await self.read(context, take, reads), taken[0]
        finally:
            for reading in taken:
                reading.close()

    # ---- writing ----

    async def propose(
        self,
        context: kvrpcpb.Context,
        command: Proposal,
        on_outcome: Callable[[Outcome], None] = lambda outcome: None,
    ) -> Written | Swapped | Transacted:
        """`on_outcome` is called in the order in which commands are applied, and also when the client has gone."""
        future: asyncio.Future[Written | Swapped | Transacted] = self._loop.create_future()

        def ticket(outcome: Outcome) -> None:
            on_outcome(outcome)
            if future.done():
                return
            if isinstance(outcome, _APPLIED):
                future.set_result(outcome)
            else:
                future.set_exception(rejection(outcome))

        error = self.submit(context, command, ticket)
        if error is not None:
            self._metrics.write.failed(error)
            raise Rejected(pack_error(error))
        return await future

    def submit(
        self, context: kvrpcpb.Context, command: Proposal, ticket: Ticket, requests: int = 1
    ) -> RegionError | None:
        """None: the ticket is called in a later turn of the store. An error: nothing was proposed, or counted."""
        if (busy := self.busy()) is not None:
            return self._engine.store.requests.refusal(context_of(context)) or busy
        measured = partial(self._measure, environment.monotonic(), requests, ticket)
        return self._engine.write(measured, context_of(context), command)

    def _measure(self, began: float, requests: int, ticket: Ticket, outcome: Outcome) -> None:
        if isinstance(outcome, _APPLIED):
            self._metrics.write.done(environment.monotonic() - began, requests)
            if (committed := self._engine.turn_began) != self._answered:
                self._answered = committed
                self._metrics.committed(committed - began)
        else:
            self._metrics.write.failed(outcome, requests)
        ticket(outcome)

    def leader_epoch(self, region_id: int) -> tuple[int, int] | None:
        """The term and the region's version while this store leads the region."""
        replica = self._engine.store.replicas.get(region_id)
        return (replica.raft.term, replica.region.epoch.version) if replica is not None and replica.is_leader else None

    def check_end(self, context: kvrpcpb.Context, end: bytes) -> None:
        """Raises `Rejected` for a range to be deleted that reaches beyond the region.

        A region that has changed since the client located it is left to the engine, which says how it is now.
        """
        replica, epoch = self._engine.store.replicas.get(context.region_id), context.region_epoch
        if replica is None or replica.region.epoch.version != epoch.version or not replica.region.end:
            return
        if not end or end > replica.region.end:
            raise Rejected(pack_error(KeyNotInRegion(end, replica.region)))

    def check(self, context: kvrpcpb.Context) -> None:
        """Raises what a request with this context would be rejected with now."""
        error = self._engine.store.requests.refusal(context_of(context))
        if error is not None:
            raise Rejected(pack_error(error))


async def _leaders_only(context: kvrpcpb.Context, reads: ReadSet) -> int:
    """In the place of `FollowerReads`, where no other store can be asked."""
    raise Rejected(pack_error(NotLeader(context.region_id)))


def rejection(outcome: Outcome) -> Rejected:
    assert not isinstance(outcome, Written | Swapped | Transacted | Readable)
    return Rejected(pack_error(outcome))
