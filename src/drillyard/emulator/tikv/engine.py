"""Drives the `Store` state machine and performs its I/O: disk writes, peer messages, snapshots and responses.

- The engine works in *turns*. Each turn processes the regions that have pending work, in the order that
  `store.execution` defines.
- A request's completion callback is its *ticket*. A turn's writes are visible by the time a ticket is called. The
  ticket must read immediately or take a storage snapshot.
- The event loop is never blocked for more than a few milliseconds. A large backlog of entries is applied over several
  turns, and snapshots are generated and installed in chunks.
- A storage failure or a violated Raft invariant stops the engine and makes the member exit.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator, Callable, Coroutine, Mapping
from functools import partial

from msgspec import Struct
from msgspec.structs import replace

from drillyard.emulator.host.logs import Logger
from drillyard.emulator.host.peers import Transport
from drillyard.emulator.host.raft_codec import pack_message
from drillyard.emulator.host.storage import Batch, Storage, StorageFailed, StorageSnapshot
from drillyard.emulator.raft.types import RaftInvariantError, RestoredRaftState
from drillyard.emulator.store.commands import Proposal, needs_disk_space
from drillyard.emulator.store.errors import DiskFull, RegionError
from drillyard.emulator.store.execution import ReadyExecutor, write_initial_region_state
from drillyard.emulator.store.messages import (
    Envelope,
    NewReplica,
    Outcome,
    PendingMerge,
    ReadPermit,
    RegionReady,
    RequestContext,
)
from drillyard.emulator.store.new_regions import INITIAL_HARD_STATE
from drillyard.emulator.store.region import Region, raft_configuration
from drillyard.emulator.store.settings import StoreSettings
from drillyard.emulator.store.steps import PeerValidity, RegionStep
from drillyard.emulator.store.store import RestoredReplica, Store, StoreMessage, StoreReady
from drillyard.emulator.tikv.nominal_data import NominalData
from drillyard.emulator.tikv.raft_logging import RegionElectionLog
from drillyard.emulator.tikv.records import (
    BOOTSTRAP_REGION_KEY,
    INCOMING_SNAPSHOT_PREFIX,
    INSTALLING,
    NORMAL,
    REPLICA_PREFIX,
    TOMBSTONE,
    applied_key,
    incoming_snapshot_range,
    merge_state_from_record,
    pack_region,
    pack_replica,
    region_from_record,
    replica_key,
    unpack_envelope,
    unpack_region,
)
from drillyard.emulator.tikv.snapshots import RegionSnapshotReceiver, generate_snapshot_parts, install_staged_snapshot
from drillyard.emulator.tikv.storage_batch import StorageBatch
from drillyard.system import environment
from drillyard.wire import drillpb, metapb
from drillyard.wire.rpc import RpcError, Status

Ticket = Callable[[Outcome], None]

_FATAL_ERRORS = (RaftInvariantError, StorageFailed, AssertionError, ValueError)
MAX_TURN_S = 0.004
MAX_OUTGOING_SNAPSHOTS = 16  # limit on outgoing snapshots, because each one prevents storage files from being deleted
REPLICA_SCAN_BATCH_SIZE = 64  # replica records per scan at start-up
MAX_REMEMBERED_SNAPSHOT_ERRORS = 64
DISK_FULL_LOG_INTERVAL_S = 20.0  # minimum interval between warnings about snapshots rejected for lack of space
MIN_FREE_BYTES_FOR_APPEND = 16 << 20  # a follower with less free space drops appends, to avoid a storage failure


class StoreIds(Struct, frozen=True):
    cluster_id: int
    store_id: int


class Engine:
    def __init__(
        self, identity: StoreIds, storage: Storage, transport: Transport, settings: StoreSettings, log: Logger
    ) -> None:
        self.identity = identity
        self.storage = storage
        self.nominal = NominalData()
        self.on_reports_due: Callable[[set[int]], None] = lambda due: None
        self.on_split: Callable[[tuple[Region, ...], bool], None] = lambda regions, leads: None
        self.on_snapshot: Callable[[str, str, int], None] = lambda kind, status, size: None
        self.on_broken: Callable[[Exception], None] = lambda error: None
        self.on_tick: Callable[[float], None] = lambda late_s: None
        self.on_ticked: Callable[[float], None] = lambda took_s: None
        self.on_turn: Callable[[float], None] = lambda took_s: None
        self.on_applied: Callable[[float], None] = lambda took_s: None  # called after log entries have been applied
        self.turn_began = 0.0
        self._log = log
        self._transport = transport
        self._settings = settings
        self._batch = StorageBatch(storage)
        self._is_woken = False
        self._is_stopped = False
        self._tasks: set[asyncio.Task[None]] = set()
        self._installing: dict[int, asyncio.Task[None]] = {}
        self._outgoing_snapshots = 0
        self._no_room_logged_at = -DISK_FULL_LOG_INTERVAL_S
        self._snapshot_errors: dict[int, str] = {}  # peer ID -> last snapshot send error, oldest first
        self._loop = asyncio.get_running_loop()
        # The event loop's clock is unsuitable: it does not advance within an iteration, even if the process is paused.
        self._now = environment.current().monotonic
        self._snapshots = RegionSnapshotReceiver(storage)
        self.store: Store

    # ---- start-up ----

    async def load(self, random_below: Callable[[int], int], read_s: float = 0.0) -> None:
        """Restore all replicas from disk. `read_s` is an artificial delay for reading each region's log.

        As in TiKV, nothing is logged until all the logs have been read.
        """
        began = self._now()
        tombstones: dict[int, int] = {}
        living: list[tuple[Region, int, PendingMerge | None]] = []
        async for record in self._replica_records():
            region = region_from_record(record)
            if record.state == TOMBSTONE:
                tombstones[region.id] = record.peer_id
                continue
            if record.state == INSTALLING:
                await self._install_snapshot(region, record.peer_id)
            living.append((region, record.peer_id, merge_state_from_record(record)))
        leftover = Batch()
        leftover.delete_range(INCOMING_SNAPSHOT_PREFIX, _prefix_end(INCOMING_SNAPSHOT_PREFIX))
        self.storage.write(leftover)
        self.store = Store(self.identity.store_id, self._settings, random_below, tombstones, self._now)
        self.store.on_election = RegionElectionLog(self._log).write
        self._execution = ReadyExecutor(self.store, self._batch, self)
        await asyncio.sleep(read_s * len(living))
        self._log.info(f"Recovering raft logs takes {self._now() - began:.3f}s")
        for region, peer_id, merging in living:
            await asyncio.sleep(0)
            self._log.info("create peer", region_id=region.id, peer_id=peer_id)
            loaded = self._batch.raft_log(region.id).load()
            restored = RestoredRaftState(
                raft_configuration(region),
                loaded.hard_state,
                loaded.snapshot_index,
                loaded.snapshot_term,
                loaded.entries,
                self._load_applied_index(region.id),
            )
            self.store.restore_replica(RestoredReplica(region, peer_id, restored, merging))
        self.wake()

    async def _replica_records(self) -> AsyncIterator[drillpb.ReplicaRecord]:
        """Yield the stored record of every replica, letting other tasks run between batches."""
        cursor, end = REPLICA_PREFIX, _prefix_end(REPLICA_PREFIX)
        while found := self.storage.scan(cursor, end, REPLICA_SCAN_BATCH_SIZE):
            for _, packed in found:
                yield drillpb.ReplicaRecord.FromString(packed)
            cursor = found[-1][0] + b"\0"
            await asyncio.sleep(0)

    async def write_first_region(self, region: Region) -> None:
        """Persist the cluster's first region. This must happen before the bootstrap request is sent to PD."""
        mine = region.peer_on(self.identity.store_id)
        assert mine is not None
        write_initial_region_state(self._batch, NewReplica(region, mine.id, INITIAL_HARD_STATE))
        self._batch.batch.put(BOOTSTRAP_REGION_KEY, pack_region(region).SerializeToString())
        self._batch.end_batch()
        await self.storage.wait_durable()

    def unconfirmed_first_region(self) -> Region | None:
        """Return the persisted first region if PD has not yet accepted or rejected it."""
        packed = self.storage.get(BOOTSTRAP_REGION_KEY)
        return unpack_region(metapb.Region.FromString(packed)) if packed is not None else None

    async def finish_bootstrap(self, region: Region, taken: bool) -> None:
        """Finish bootstrapping: keep the first region if PD accepted it (`taken`), and delete it otherwise.

        Deleting the region is safe because it has never served requests.
        """
        self._batch.batch.delete(BOOTSTRAP_REGION_KEY)
        if not taken:
            self._batch.delete_region_records(region.id)
        self._batch.end_batch()
        await self.storage.wait_durable()

    def _load_applied_index(self, region_id: int) -> int:
        packed = self.storage.get(applied_key(region_id))
        return drillpb.AppliedRecord.FromString(packed).index if packed is not None else 0

    # ---- client requests and scheduling steps ----

    def write(self, ticket: Ticket, context: RequestContext, command: Proposal) -> RegionError | None:
        """Propose a write. Return a region error if it is rejected, or None if `ticket` will be called later."""
        if self.storage.is_almost_full() and (self.storage.is_full() or needs_disk_space(command)):
            full = DiskFull(self.identity.store_id, f"{self.storage.available_bytes >> 20} MiB are left on the disk")
            return self.store.requests.context_error(context) or full  # routing errors take precedence
        error = self.store.requests.write(ticket, context, command)
        self.wake()
        return error

    def read(self, ticket: Ticket, context: RequestContext) -> ReadPermit | RegionError | None:
        """Start a read. Return a `ReadPermit` if it can be served now, or a region error if it is rejected.

        Otherwise return None. The callback `ticket` then receives the outcome later.
        """
        outcome = self.store.requests.read(ticket, context)
        if self.store.has_ready:
            self.wake()
        return outcome

    def readable_region(self, context: RequestContext) -> Region | None:
        region = self.store.requests.region_if_readable(context)
        if self.store.has_ready:
            self.wake()
        return region

    def read_at(self, ticket: Ticket, context: RequestContext, index: int) -> RegionError | None:
        error = self.store.requests.read_at(ticket, context, index)
        self.wake()
        return error

    def announce_commit(self, region_id: int, index: int) -> None:
        self.store.announce_commit(region_id, index)
        self.wake()

    def apply_scheduling_step(self, step: RegionStep) -> str:
        reason = self.store.apply_scheduling_step(step)
        self.wake()
        return reason

    def reconfigure(self, settings: StoreSettings) -> None:
        """Apply new settings, which take effect from the next tick."""
        self._settings = settings
        self.store.reconfigure(settings)

    def validate_peer(
        self, region_id: int, peer_id: int, known: Mapping[int, Region], covering: Region | None
    ) -> PeerValidity:
        verdict = self.store.validate_peer(region_id, peer_id, known, covering)
        self.wake()
        return verdict

    def snapshot_counts(self) -> tuple[int, int, int]:
        """Return the numbers of snapshots being sent, received and installed."""
        return self._outgoing_snapshots, self._snapshots.snapshot_count, len(self._installing)

    # ---- running ----

    async def tick_forever(self) -> None:
        """Tick the store at the configured interval. Ticks that were missed during a pause are skipped.

        Unless an election is about to start, the store wakes once per heartbeat interval and runs all of that
        interval's ticks together.
        """
        self._schedule_ticks(1, self._loop.time())
        try:
            await self._loop.create_future()
        finally:
            self._tick_timer.cancel()

    def _schedule_ticks(self, count: int, last_due: float) -> None:
        """Set the timer for the next `count` ticks.

        A late timer catches up by at most one tick. Otherwise a follower's promise not to vote, which is counted in
        ticks, could run out before the leader's lease (see `RaftOptions.vote_refusal_ticks`).
        """
        tick_s = self._settings.tick_ms / 1000
        due = max(last_due, self._loop.time() - tick_s) + count * tick_s
        self._tick_timer = self._loop.call_at(due, self._run_ticks, count, due)

    def _run_ticks(self, count: int, due: float) -> None:
        began = self._loop.time()
        self.on_tick(began - due)
        self._call_guarded(self.store.tick, count)
        self.on_ticked(self._loop.time() - began)
        self._schedule_ticks(self.store.ticks_until_work, due)

    def wake(self) -> None:
        """Schedule processing of pending work for the next event loop iteration. Repeated calls are coalesced."""
        if not self._is_woken and not self._is_stopped:
            self._is_woken = True
            self._loop.call_soon(self._process_ready)

    def stop(self) -> None:
        self._is_stopped = True
        for task in self._tasks:
            task.cancel()

    def deliver(self, packed: bytes) -> None:
        """Decode and process a message from another store. Raises `MalformedRecord`."""
        envelope = unpack_envelope(packed)
        is_append = type(envelope) is Envelope and envelope.message is not None and envelope.message.entries
        if not is_append or self.storage.available_bytes >= MIN_FREE_BYTES_FOR_APPEND:
            self._step(envelope)

    async def receive_snapshot(self, packed: bytes, chunks: AsyncIterator[bytes]) -> None:
        """Receive a snapshot from another store, and wait until the replica has accepted or rejected it."""
        envelope = unpack_envelope(packed)
        if not isinstance(envelope, Envelope):
            raise RpcError(Status.INVALID_ARGUMENT, "a snapshot must be attached to a single-region message")
        await self.nominal.receive_snapshot()
        region_id = envelope.region_id
        if region_id in self._installing or self.store.has_new_snapshot(region_id):
            raise RpcError(Status.ABORTED, f"a snapshot of region {region_id} is being installed")
        if self.storage.is_almost_full():
            now = asyncio.get_running_loop().time()
            if now - self._no_room_logged_at >= DISK_FULL_LOG_INTERVAL_S:
                self._no_room_logged_at = now
                left = f"{self.storage.available_bytes >> 20}MiB"
                self._log.warn("the disk is almost full, no snapshot is taken", region_id=region_id, available=left)
            raise RpcError(Status.RESOURCE_EXHAUSTED, "the store has no room for a snapshot")
        region = await self._snapshots.receive(region_id, chunks)
        if not _matches_snapshot(envelope, region):
            self._snapshots.drop(region_id)
            raise RpcError(Status.INVALID_ARGUMENT, "the message does not match the attached snapshot")
        self._step(replace(envelope, region=region))
        self._process_ready()
        # A busy engine may need several event loop iterations to reach this region, so wait until it has processed
        # the snapshot.
        while self.store.has_new_snapshot(region_id) and not self._is_stopped:  # noqa: ASYNC110
            await asyncio.sleep(0)
        if region_id not in self._installing:
            self._snapshots.drop(region_id)  # the replica did not need the snapshot

    def report_unreachable(self, store_id: int) -> None:
        self._call_guarded(lambda: self.store.report_unreachable(store_id))

    def _step(self, message: Envelope | StoreMessage) -> None:
        """Pass a message to the store. `_call_guarded` is inlined, because this is the engine's most frequent call."""
        if self._is_stopped:
            return
        store = self.store
        try:
            for answer in store.step(message) if isinstance(message, Envelope) else store.on_message(message):
                self.send(answer)
        except _FATAL_ERRORS as error:
            self._stop_with_error(error)
        if not self._is_woken and store.has_output:
            self.wake()

    def _call_guarded(self, call: Callable[..., object], *arguments: object) -> None:
        """Call into the store, and stop the member if the call raises a fatal error."""
        if self._is_stopped:
            return
        try:
            call(*arguments)
        except _FATAL_ERRORS as error:
            self._stop_with_error(error)
            return
        if not self._is_woken and self.store.has_output:
            self.wake()

    def _stop_with_error(self, error: Exception) -> None:
        self.stop()
        self.on_broken(error)

    # ---- processing pending work ----

    def _process_ready(self) -> None:
        self._is_woken = False
        if self._is_stopped:
            return
        store = self.store
        self._transport.expect_flush()
        try:
            if store.has_ready:
                self._process_regions()
            else:
                self.on_turn(0.0)
            if not store.has_output:
                return
            for message in store.take_messages():
                self._transport.send(message.to, pack_message(message))
        except _FATAL_ERRORS as error:
            self._stop_with_error(error)
            return
        finally:
            self._transport.flush()
        if due := store.take_regions_to_report():
            self.on_reports_due(due)

    def _process_regions(self) -> None:
        began = self.turn_began = self._now()
        applied, store = 0, self.store
        for store_ready in store.ready(self._batch):
            self._execution.stage(store_ready)
            applied |= store_ready.work.applied
            if self._now() >= began + MAX_TURN_S:  # time is up, so let other tasks run
                break
        self._execution.finish()
        took_s = self._now() - began
        self.on_turn(took_s)
        if applied:
            self.on_applied(took_s)
        if store.has_ready:
            self.wake()

    # ---- callbacks for `ReadyExecutor` ----

    def on_written(self, store_ready: StoreReady) -> None:
        work = store_ready.work
        if work.made:
            replica = self.store.replicas.get(work.region.id)
            leads = replica is not None and replica.is_leader
            self.on_split((*(made.region for made in work.made), work.region), leads)
        for note in store_ready.notes:
            self._log.info(note)

    def when_durable(self, call: Callable[[], None]) -> None:
        self.storage.when_durable(partial(self._call_guarded, call))

    def send(self, envelope: Envelope) -> None:
        self._transport.send(envelope.to.store_id, pack_message(envelope))

    def send_snapshot(self, envelope: Envelope) -> None:
        """Send a snapshot in the background. If too many are in flight, report a failure so that Raft retries."""
        if self._outgoing_snapshots >= MAX_OUTGOING_SNAPSHOTS:
            region_id, peer_id = envelope.region_id, envelope.to.id
            self._loop.call_soon(
                lambda: self._call_guarded(lambda: self.store.report_snapshot(region_id, peer_id, ok=False))
            )
            return
        self._outgoing_snapshots += 1
        self._spawn_task(self._send_snapshot(envelope, self.storage.view()))

    async def _send_snapshot(self, envelope: Envelope, view: StorageSnapshot) -> None:
        assert envelope.region is not None
        region_id, peer = envelope.region_id, envelope.to
        packed = pack_message(replace(envelope, region=None))
        size, ok = 0, False

        async def stream_parts(region: Region) -> AsyncIterator[bytes]:
            nonlocal size
            async with contextlib.aclosing(generate_snapshot_parts(region, view)) as walk:
                async for part in walk:
                    size += len(part)
                    yield part

        try:
            await self._transport.send_snapshot(peer.store_id, packed, stream_parts(envelope.region))
            ok = True
            self.nominal.count_snapshot()
            self._snapshot_errors.pop(peer.id, None)
            self._log.info("snapshot sent", region_id=region_id, to_peer_id=peer.id)
        except RpcError as error:
            if self._snapshot_errors.get(peer.id) != str(error):  # Raft retries often, so log each error only once
                self._snapshot_errors.pop(peer.id, None)
                self._snapshot_errors[peer.id] = str(error)
                if (
                    len(self._snapshot_errors) > MAX_REMEMBERED_SNAPSHOT_ERRORS
                ):  # evicting an entry only risks a duplicate log line
                    del self._snapshot_errors[next(iter(self._snapshot_errors))]
                self._log.warn("failed to send snapshot", region_id=region_id, to_peer_id=peer.id, err=error)
        finally:
            self._outgoing_snapshots -= 1
            view.close()
        self.on_snapshot("generate", "success" if ok else "fail", size)
        self._call_guarded(lambda: self.store.report_snapshot(region_id, peer.id, ok))

    def install_snapshot(self, work: RegionReady, done: Callable[[], None]) -> None:
        async def install() -> None:
            try:
                await self.storage.wait_durable()
                await self._install_snapshot(work.region, work.peer_id)
            except StorageFailed as error:
                self._stop_with_error(error)
                return
            del self._installing[work.region.id]
            self.on_snapshot("apply", "success", 0)
            self._log.info("snapshot installed", region_id=work.region.id, index=work.applied)
            self._call_guarded(done)

        self._installing[work.region.id] = self._spawn_task(install())

    async def _install_snapshot(self, region: Region, peer_id: int) -> None:
        """Move a received snapshot from the staging area into the region's key range.

        The replica record stays INSTALLING until the move is complete, so a crash causes the move to be repeated.
        """
        await install_staged_snapshot(self.storage, region)
        batch = Batch()
        batch.delete_range(*incoming_snapshot_range(region.id))
        batch.put(replica_key(region.id), pack_replica(region, peer_id, NORMAL))
        self.storage.write(batch)
        await self.storage.wait_durable()

    # ---- utilities ----

    def _spawn_task(self, work: Coroutine[None, None, None]) -> asyncio.Task[None]:
        task = self._loop.create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        return task


def _matches_snapshot(envelope: Envelope, region: Region) -> bool:
    """True if the message has snapshot metadata whose Raft configuration matches the region's peers."""
    snapshot = envelope.message.snapshot if envelope.message is not None else None
    return snapshot is not None and snapshot.configuration == raft_configuration(region)


def _prefix_end(prefix: bytes) -> bytes:
    """Return the smallest key that sorts after every key with this prefix."""
    return prefix[:-1] + bytes([prefix[-1] + 1])
