"""Asynchronous read and write access to regions, for use by request handlers.

A read on the leader waits until this store has confirmed that it is still the leader. A write returns its outcome
once it has been applied. Region errors are raised as `RegionRequestError`.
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
from drillyard.emulator.store.commands import Proposal, SwapResult, WriteApplied
from drillyard.emulator.store.error_texts import key_outside_region_error
from drillyard.emulator.store.errors import KeyNotInRegion, NotLeader, RegionError
from drillyard.emulator.store.messages import Outcome, ReadPermit, RequestContext
from drillyard.emulator.store.region import Region
from drillyard.emulator.store.state import ColumnFamily, Pair, Span
from drillyard.emulator.store.transactions import TxnCommandResult
from drillyard.emulator.tikv.engine import Engine, Ticket
from drillyard.emulator.tikv.raft_metrics import RaftMetrics
from drillyard.emulator.tikv.records import data_range, from_storage_key, pack_error, to_storage_key
from drillyard.system import environment
from drillyard.wire import errorpb, kvrpcpb

MAX_KEY_BYTES = 8 << 10
MAX_RESPONSE_BYTES = 48 << 20  # limit for keys and values, leaving room for overhead in a 64 MiB message

Value = TypeVar("Value")
_APPLIED_OUTCOMES = (WriteApplied, SwapResult, TxnCommandResult)


class LiveRegionReader:
    """Reads a region's column families directly, without a snapshot.

    Calls with no `await` between them see the same state. After an `await` they may see newer data, which does not
    affect an MVCC read at a fixed timestamp. Raises `RegionRequestError` if the region has since changed or left this
    store.
    """

    def __init__(self, engine: Engine, region: Region) -> None:
        self._store = engine.store
        self._storage = engine.storage
        self._region = region
        self._checked = engine.storage.changes

    def get(self, key: bytes, family: ColumnFamily = ColumnFamily.DEFAULT) -> bytes | None:
        self._check_region_unchanged()
        return self._storage.get(to_storage_key(key, family))

    def scan(self, span: Span, limit: int, reverse: bool = False) -> list[Pair]:
        self._check_region_unchanged()
        low, high = data_range(span)
        pairs = self._storage.scan(low, high, limit, reverse=reverse, may_stop=True)
        return [(from_storage_key(place), value) for place, value in pairs]

    def _check_region_unchanged(self) -> None:
        if self._checked == self._storage.changes:
            return
        error = self._store.requests.missing_data_error(self._region)
        if error is not None:
            raise RegionRequestError(pack_error(error))
        self._checked = self._storage.changes


class SnapshotRegionReader:
    """A snapshot of the locks, write records and values for the keys below `end`. The caller must close the reader."""

    def __init__(self, storage: Storage, end: bytes, *, reverse: bool) -> None:
        self._views = {
            family: storage.view(data_range(Span(b"", end, family))[1], reverse=reverse, may_stop=True)
            for family in (ColumnFamily.LOCK, ColumnFamily.WRITE)  # values are never scanned
        }

    def get(self, key: bytes, family: ColumnFamily = ColumnFamily.DEFAULT) -> bytes | None:
        return self._views[ColumnFamily.WRITE].get(to_storage_key(key, family))

    def scan(self, span: Span, limit: int, reverse: bool = False) -> list[Pair]:
        pairs = self._views[span.family].scan(*data_range(span), limit, reverse=reverse)
        return [(from_storage_key(place), value) for place, value in pairs]

    def close(self) -> None:
        for view in self._views.values():
            view.close()


class RegionRequestError(Exception):
    """A region error, which tells the client to retry on another store or later."""

    def __init__(self, error: errorpb.Error) -> None:
        super().__init__(error.message)
        self.error = error

    @property
    def key_not_in_region_text(self) -> str | None:
        """The non-retryable error text for a key outside the region, or None for any other region error.

        TiKV returns this text for commands that read a key before writing it.
        """
        if not self.error.HasField("key_not_in_region"):
            return None
        found = self.error.key_not_in_region
        return key_outside_region_error(found.key, found.region_id, found.start_key, found.end_key)


def unpack_context(context: kvrpcpb.Context) -> RequestContext:
    peer = context.peer
    return RequestContext(context.region_id, context.region_epoch.version, peer.id, peer.store_id, context.term)


class ReadSet(Struct, frozen=True):
    """The timestamp and the encoded keys or key range of a transactional read. Empty for RawKV reads."""

    at: int = 0
    keys: tuple[bytes, ...] = ()
    start: bytes = b""
    end: bytes = b""


RAW_READ_SET = ReadSet()
_FULL_SPAN = Span(b"", b"", ColumnFamily.DEFAULT)


class RegionAccess:
    def __init__(self, engine: Engine, metrics: RaftMetrics | None = None) -> None:
        self._engine = engine
        self._loop = asyncio.get_running_loop()
        self._now = environment.current().monotonic
        self._metrics = metrics or RaftMetrics(Registry())
        self._last_commit_time = 0.0  # commit time of the most recently completed writes
        self.read_index: Callable[[kvrpcpb.Context, ReadSet], Awaitable[int]] = _reject_follower_read

    # ---- reading ----

    async def read(
        self, context: kvrpcpb.Context, take: Callable[[Region], Value], reads: ReadSet = RAW_READ_SET
    ) -> Value:
        """Wait until the region is safe to read, then call `take` and return its result.

        `reads` is used only when a follower serves the request (`replica_read` or `stale_read`).
        """
        future: asyncio.Future[Value] = self._loop.create_future()
        began, metrics = self._loop.time(), self._metrics.snapshot

        def on_result(outcome: Outcome) -> None:
            if isinstance(outcome, ReadPermit):
                metrics.done(self._loop.time() - began)
            else:
                metrics.record_failure(outcome)
            if future.done():
                return
            if not isinstance(outcome, ReadPermit):
                future.set_exception(outcome_to_exception(outcome))
                return
            try:
                future.set_result(take(outcome.region))
            except Exception as error:  # raise in the caller, not in the engine's loop
                future.set_exception(error)

        outcome: ReadPermit | RegionError | None
        if (context.replica_read or context.stale_read) and not self._engine.store.is_leader_of(context.region_id):
            index = await self.read_index(context, reads)
            outcome = self._engine.read_at(on_result, unpack_context(context), index)
        else:
            outcome = self._engine.read(on_result, unpack_context(context))
        if outcome is None:
            return await future
        if isinstance(outcome, ReadPermit):
            metrics.done(self._loop.time() - began)
            return take(outcome.region)
        metrics.record_failure(outcome)
        raise RegionRequestError(pack_error(outcome))

    def is_readable(self, context: kvrpcpb.Context, keys: list[bytes]) -> bool:
        """True if this store leads the region and can read all of `keys` without waiting.

        On success, each key is counted as one request in the metrics.
        """
        region = self._engine.readable_region(unpack_context(context))
        if region is None or not (region.has_key(min(keys)) and region.has_key(max(keys))):
            return False
        self._metrics.snapshot.done(0.0, len(keys))
        return True

    def start_leader_read(self, context: kvrpcpb.Context, keys: list[bytes], ticket: Ticket) -> bool:
        """Start one read for all of `keys`. `ticket` is called with the outcome, and must read immediately.

        Return False, without any effect, unless this store leads the region and the region contains all the keys.
        """
        replica, began = self._engine.store.replicas.get(context.region_id), self._loop.time()
        if replica is None or not replica.is_leader or not all(map(replica.region.has_key, keys)):
            return False

        def on_result(outcome: Outcome) -> None:
            if isinstance(outcome, ReadPermit):
                self._metrics.snapshot.done(self._loop.time() - began, len(keys))
            else:
                self._metrics.snapshot.record_failure(outcome, len(keys))
            ticket(outcome)

        if (outcome := self._engine.read(on_result, unpack_context(context))) is not None:
            on_result(outcome)
        return True

    async def get_leader_read_index(self, place: RequestContext) -> int:
        """Confirm leadership and return the read index, which a replica must apply before serving the read."""
        future: asyncio.Future[int] = self._loop.create_future()

        def on_result(outcome: Outcome) -> None:
            if future.done():
                return
            if isinstance(outcome, ReadPermit):
                future.set_result(outcome.index)
            else:
                future.set_exception(outcome_to_exception(outcome))

        outcome = self._engine.read(on_result, place)
        if outcome is None:
            return await future
        if isinstance(outcome, ReadPermit):
            return outcome.index
        raise RegionRequestError(pack_error(outcome))

    @asynccontextmanager
    async def open_snapshot(
        self, context: kvrpcpb.Context, span: Span = _FULL_SPAN, *, reverse: bool = False
    ) -> AsyncIterator[tuple[Region, StorageSnapshot]]:
        """Wait until the region is safe to read, then yield the region and a storage snapshot.

        The snapshot covers the part of `span` that is inside the region.
        """
        taken: list[StorageSnapshot] = []  # lets us close the snapshot even if the caller is cancelled

        def take_snapshot(region: Region) -> Region:
            _, end = data_range(Span(*region.clip_range(span.start, span.end), span.family))
            taken.append(self._engine.storage.view(end, reverse=reverse, may_stop=True))
            return region

        try:
            region = await self.read(context, take_snapshot)
            yield region, taken[0]
        finally:
            for view in taken:
                view.close()

    @asynccontextmanager
    async def open_live_reader(
        self, context: kvrpcpb.Context, reads: ReadSet = RAW_READ_SET
    ) -> AsyncIterator[tuple[Region, LiveRegionReader]]:
        yield await self.read(context, lambda region: (region, LiveRegionReader(self._engine, region)), reads)

    @asynccontextmanager
    async def open_snapshot_reader(
        self, context: kvrpcpb.Context, reads: ReadSet, *, reverse: bool = False
    ) -> AsyncIterator[tuple[Region, SnapshotRegionReader]]:
        """Yield the region and a reader that uses a storage snapshot.

        Use this for reads that could otherwise see concurrent commits, such as reads of the latest version.
        """
        taken: list[SnapshotRegionReader] = []  # lets us close the reader even if the caller is cancelled

        def take_snapshot(region: Region) -> Region:
            taken.append(
                SnapshotRegionReader(
                    self._engine.storage, region.clip_range(reads.start, reads.end)[1], reverse=reverse
                )
            )
            return region

        try:
            yield await self.read(context, take_snapshot, reads), taken[0]
        finally:
            for reading in taken:
                reading.close()

    # ---- writing ----

    async def propose(
        self,
        context: kvrpcpb.Context,
        command: Proposal,
        on_outcome: Callable[[Outcome], None] = lambda outcome: None,
    ) -> WriteApplied | SwapResult | TxnCommandResult:
        """Propose a command and return its outcome once it has been applied.

        `on_outcome` is called in apply order, even if the client has disconnected.
        """
        future: asyncio.Future[WriteApplied | SwapResult | TxnCommandResult] = self._loop.create_future()

        def on_result(outcome: Outcome) -> None:
            on_outcome(outcome)
            if future.done():
                return
            if isinstance(outcome, _APPLIED_OUTCOMES):
                future.set_result(outcome)
            else:
                future.set_exception(outcome_to_exception(outcome))

        error = self.submit(context, command, on_result)
        if error is not None:
            self._metrics.write.record_failure(error)
            raise RegionRequestError(pack_error(error))
        return await future

    def submit(
        self, context: kvrpcpb.Context, command: Proposal, ticket: Ticket, requests: int = 1
    ) -> RegionError | None:
        """Propose a command without waiting. The engine calls `ticket` later with the outcome.

        If this returns a region error, the command was neither proposed nor counted in the metrics.
        """
        measured = partial(self._record_write_outcome, self._now(), requests, ticket)
        return self._engine.write(measured, unpack_context(context), command)

    def _record_write_outcome(self, began: float, requests: int, ticket: Ticket, outcome: Outcome) -> None:
        if isinstance(outcome, _APPLIED_OUTCOMES):
            self._metrics.write.done(self._now() - began, requests)
            if (committed := self._engine.turn_began) != self._last_commit_time:
                self._last_commit_time = committed
                self._metrics.committed(committed - began)
        else:
            self._metrics.write.record_failure(outcome, requests)
        ticket(outcome)

    def leader_epoch(self, region_id: int) -> tuple[int, int] | None:
        """Return (term, region version), or None if this store does not lead the region."""
        replica = self._engine.store.replicas.get(region_id)
        return (replica.raft.term, replica.region.epoch.version) if replica is not None and replica.is_leader else None

    def check_range_end(self, context: kvrpcpb.Context, end: bytes) -> None:
        """Raise `RegionRequestError` if a range deletion would extend past the end of the region.

        Requests with a stale epoch pass this check, so that the engine can reject them with an error that includes
        the current region.
        """
        replica, epoch = self._engine.store.replicas.get(context.region_id), context.region_epoch
        if replica is None or replica.region.epoch.version != epoch.version or not replica.region.end:
            return
        if not end or end > replica.region.end:
            raise RegionRequestError(pack_error(KeyNotInRegion(end, replica.region)))

    def check_context(self, context: kvrpcpb.Context) -> None:
        """Raise `RegionRequestError` if a request with this context would currently get a region error."""
        error = self._engine.store.requests.context_error(unpack_context(context))
        if error is not None:
            raise RegionRequestError(pack_error(error))


async def _reject_follower_read(context: kvrpcpb.Context, reads: ReadSet) -> int:
    """Reject a follower read. This is the default when no `FollowerReads` is configured."""
    raise RegionRequestError(pack_error(NotLeader(context.region_id)))


def outcome_to_exception(outcome: Outcome) -> RegionRequestError:
    assert not isinstance(outcome, WriteApplied | SwapResult | TxnCommandResult | ReadPermit)
    return RegionRequestError(pack_error(outcome))
