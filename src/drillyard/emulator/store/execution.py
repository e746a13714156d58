"""Perform the I/O for a store's replicas in a safe order. Both servers and simulations use this module.

1. Write the changes of all regions in one batch, which is atomic across a power failure.
2. Send messages, and take snapshots of the data just written.
3. Once the batch is durable, send the deferred messages (votes and acknowledgements) and notify the replicas.
4. Respond to requests.

Reads and snapshots must access a region's data before another region takes over the key range. The batch is therefore
written early when a region has reads or snapshots, or when its metadata changes.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Protocol, cast

from drillyard.emulator.raft.types import Ready, SnapshotMeta
from drillyard.emulator.store.messages import Envelope, NewReplica, Outcome, PendingMerge, RegionReady
from drillyard.emulator.store.new_regions import INITIAL_HARD_STATE, initial_raft_state
from drillyard.emulator.store.region import Region, region_spans
from drillyard.emulator.store.state import WritableState
from drillyard.emulator.store.store import Store, StoreReady


class RegionBatch(WritableState, Protocol):
    """The current write batch, which holds Raft logs, region metadata and user data."""

    def put_log(self, region_id: int, ready: Ready) -> None: ...
    def compact_log(self, region_id: int, upto: int) -> None: ...
    def put_applied(self, region_id: int, index: int) -> None: ...
    def put_replica(
        self, region: Region, peer_id: int, merging: PendingMerge | None = None, *, is_installing: bool = False
    ) -> None: ...
    def put_tombstone(self, region: Region, peer_id: int) -> None:
        """Mark the replica as permanently destroyed and delete its Raft log. Its user data is not deleted."""

    def end_batch(self, *, lazily: bool = False) -> None: ...


class ExecutionHost(Protocol):
    """The disk, network and clock that a store uses. They are real in a server and simulated in tests."""

    def on_written(self, store_ready: StoreReady) -> None:
        """Notify observers that the batch has been written. It is not yet durable."""

    def send(self, envelope: Envelope) -> None: ...
    def send_snapshot(self, envelope: Envelope) -> None:
        """Take a snapshot of the region's current data and send it."""

    def when_durable(self, call: Callable[[], None]) -> None:
        """Invoke `call` once all earlier writes are durable."""

    def install_snapshot(self, work: RegionReady, done: Callable[[], None]) -> None:
        """Install a received snapshot once the write batch is durable.

        `done` is called when the snapshot's data is durable too.
        """


class ReadyExecutor:
    def __init__(self, store: Store, batch: RegionBatch, surroundings: ExecutionHost) -> None:
        self._store = store
        self._batch = batch
        self._host = surroundings
        self._staged: list[StoreReady] = []
        self._needs_sync = False  # applied entries need no fsync, because they can be replayed from the Raft log

    def stage(self, store_ready: StoreReady) -> None:
        """Add one region's work to the batch. Call `finish` before using the store for anything else."""
        work = store_ready.work
        self.write(work)
        self._staged.append(store_ready)
        if work.has_reads or work.snapshots or work.has_record:
            self.finish()

    def finish(self) -> None:
        if not self._staged:
            return
        staged, self._staged, host = self._staged, [], self._host
        self._batch.end_batch(lazily=not self._needs_sync)
        self._needs_sync = False
        waiting: list[RegionReady] = []
        for store_ready in staged:
            work = store_ready.work
            host.on_written(store_ready)
            for envelope in work.messages:
                host.send(envelope)
            for envelope in work.snapshots:
                host.send_snapshot(envelope)
            if work.ready is not None and work.ready.waits_for_disk and not work.install:
                waiting.append(work)
        if waiting:
            host.when_durable(partial(self.on_persisted, waiting))
        for store_ready in staged:
            if store_ready.work.install:
                host.install_snapshot(store_ready.work, partial(self.on_installed, store_ready.work))
            for ticket, outcome in store_ready.answers:
                cast("Callable[[Outcome], None]", ticket)(outcome)

    def write(self, work: RegionReady) -> None:
        batch, region_id = self._batch, work.region.id
        if work.destroyed:
            for span in region_spans(work.region) if work.region.is_initialized else ():
                batch.delete_range(span)
            batch.put_tombstone(work.region, work.peer_id)
        else:
            if work.is_new:
                write_initial_region_state(batch, NewReplica(work.region, work.peer_id, INITIAL_HARD_STATE))
            if work.ready is not None and work.ready.must_persist:
                batch.put_log(region_id, work.ready)
                self._needs_sync = True
            if work.compact_to:
                batch.compact_log(region_id, work.compact_to)
            if work.has_record:
                batch.put_replica(work.region, work.peer_id, work.merging, is_installing=work.install)
            if work.applied:
                batch.put_applied(region_id, work.applied)
        for made in work.made:  # needed even if the replica applied its own removal right after the split
            write_initial_region_state(batch, made)
        for source, peer_id in work.merged:
            batch.put_tombstone(source, peer_id)
        self._needs_sync |= work.has_record

    def on_persisted(self, waiting: list[RegionReady]) -> None:
        for work in waiting:
            assert work.ready is not None
            self._send_deferred(work)
            self._store.on_persisted(work.region.id, work.peer_id, work.ready.number)

    def on_installed(self, work: RegionReady) -> None:
        assert work.ready is not None
        self._send_deferred(work)
        self._store.on_snapshot_installed(work.region.id, work.peer_id, work.ready.number)

    def _send_deferred(self, work: RegionReady) -> None:
        for envelope in work.deferred:
            self._host.send(envelope)


def write_initial_region_state(batch: RegionBatch, made: NewReplica) -> None:
    """Write the initial Raft state and metadata of a new region."""
    region = made.region
    start = initial_raft_state(region, made.state)
    meta = SnapshotMeta(start.snapshot_index, start.snapshot_term, start.configuration)
    batch.put_log(region.id, Ready(0, hard_state=start.hard_state, snapshot=meta))
    batch.put_replica(region, made.peer_id)
    batch.put_applied(region.id, start.applied)
