"""A simulated store, which replaces the I/O layer in `emulator.tikv` and runs the store logic on a simulated disk.

The production `store.execution` module determines the order of work. A snapshot is installed in several batches, and
an interrupted installation resumes after a restart. A new store gets its id from PD and bootstraps the first region
if no other store has.

All of the store's state changes are reported to the invariant checker.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from functools import partial

from msgspec.structs import replace

from drillyard.emulator.raft.types import RaftInvariantError, RaftRole
from drillyard.emulator.simulation.disks import INSTALLING, TOMBSTONE, SimulatedDisk, Syncer
from drillyard.emulator.simulation.pds import PdReply, SimulatedPd
from drillyard.emulator.simulation.shared_state import REGION_PERIOD_US, STORE_PERIOD_US, TICK_US, SharedState
from drillyard.emulator.simulation.world import MILLISECOND_US, InvariantViolation, SimulatedMember
from drillyard.emulator.store import region_sizes
from drillyard.emulator.store.batched_heartbeats import HeartbeatReplies
from drillyard.emulator.store.commands import CompareAndSwap, Write, pack_peer
from drillyard.emulator.store.execution import ReadyExecutor, write_initial_region_state
from drillyard.emulator.store.messages import (
    Envelope,
    NewReplica,
    Outcome,
    PendingMerge,
    ReadPermit,
    RegionReady,
    RegionReport,
    RequestContext,
)
from drillyard.emulator.store.new_regions import INITIAL_HARD_STATE, first_region
from drillyard.emulator.store.region import Peer, Region, SplitIds, raft_configuration, region_spans
from drillyard.emulator.store.split_keys import SplitChecker
from drillyard.emulator.store.state import ColumnFamily, Pair, Span
from drillyard.emulator.store.steps import RegionStep, Split
from drillyard.emulator.store.store import RestoredReplica, Store, StoreMessage, StoreReady
from drillyard.emulator.tikv.records import pack_region, unpack_region
from drillyard.emulator.tikv.scheduling_steps import unpack_step
from drillyard.wire import drillpb, metapb, pdpb

RETRY_US = 300 * MILLISECOND_US
SIZE_CHECK_PERIOD_US = 1_000 * MILLISECOND_US
STALE_PEER_CHECK_PERIOD_US = 2_000 * MILLISECOND_US
PAIRS_PER_CHUNK = 3  # key-value pairs per snapshot chunk; small, so that an installation takes many batches
SnapshotChunks = tuple[tuple[tuple[ColumnFamily, bytes, bytes], ...], ...]


class SimulatedStore(SimulatedMember):
    def __init__(
        self, slot: int, shared: SharedState, pds: Mapping[int, SimulatedPd], known: dict[int, SimulatedStore]
    ) -> None:
        super().__init__(f"store{slot}", 10 + slot, shared.world)
        self.disk = SimulatedDisk()
        self.store: Store | None = None
        self.store_id = 0
        self._shared = shared
        self._pds = pds
        self._known = known  # stores that have been assigned an id, keyed by id

    @property
    def leads_any_region(self) -> bool:
        return self.store is not None and any(replica.is_leader for replica in self.store.replicas.values())

    # ---- lifecycle ----

    def start(self) -> None:
        self.mark_started()
        self.store = None
        self._syncer = Syncer(self, self.disk)
        self._is_woken = False
        self._installing: set[int] = set()
        self._arriving: set[int] = set()
        self._splitting: set[int] = set()
        self._pd = self.world.random.pick(sorted(self._pds))
        self._pd_term = 0  # term of the last PD leader that was sent a report of all regions
        self._pd_answered_us = self.world.now_us
        self._set_store_id(self.disk.record("identity") or 0)
        if self.store_id:
            self._bootstrap_or_load()
        else:
            self._request_store_id()

    def crash(self) -> int:
        self.mark_stopped()
        self.store = None
        return self.disk.cut_power(self.world.random)

    def _request_store_id(self) -> None:
        def on_id(answer: PdReply) -> None:
            if self.store_id or not answer.value:
                return
            self._set_store_id(answer.value[0])
            self.disk.put_record("identity", 0, self.store_id)
            self.disk.end_batch()
            self._sync_and_call(self._bootstrap_or_load)

        if not self.store_id:
            self._send_to_pd(lambda pd, reply: pd.on_alloc_ids(1, reply), on_id)
            self.call_later(RETRY_US, self._request_store_id)

    def _set_store_id(self, store_id: int) -> None:
        self._known.pop(self.store_id, None)
        self.store_id = store_id
        if store_id:
            self._known[store_id] = self

    def _bootstrap_or_load(self) -> None:
        """Bootstrap the cluster if necessary, then load the store from disk."""
        if self.disk.record("founded") is not None:
            self._request_bootstrap()
            return

        def on_status(answer: PdReply) -> None:
            if self.store is not None or self.disk.record("founded") is not None:
                return
            if answer.value:
                self._load()
            elif answer.term:
                self._send_to_pd(lambda pd, reply: pd.on_alloc_ids(2, reply), self._create_first_region)

        if self.store is None:
            self._send_to_pd(lambda pd, reply: pd.is_bootstrapped(reply), on_status)
            self.call_later(RETRY_US, self._bootstrap_or_load)

    def _create_first_region(self, answer: PdReply) -> None:
        if self.store is not None or self.disk.record("founded") is not None or not answer.value:
            return
        region = first_region(answer.value[0], Peer(answer.value[1], self.store_id))
        write_initial_region_state(self.disk, NewReplica(region, answer.value[1], INITIAL_HARD_STATE))
        self.disk.put_record("founded", 0, region)
        self.disk.end_batch()
        self._sync_and_call(self._request_bootstrap)

    def _request_bootstrap(self) -> None:
        region: Region | None = self.disk.record("founded")
        if region is None:
            return

        def on_bootstrap_reply(answer: PdReply) -> None:
            if answer.refusal:  # this store's earlier attempt may have succeeded, with the response lost
                self._send_to_pd(lambda pd, reply: pd.locate_region(b"", reply), on_first_region)
            elif answer.term:
                self._finish_bootstrap(region, is_taken=True)

        def on_first_region(answer: PdReply) -> None:
            if answer.value is not None:
                self._finish_bootstrap(region, is_taken=answer.value[0].id == region.id)

        bootstrap = drillpb.PdBootstrap(store=self._store_meta(), region=pack_region(region), now_ns=1)
        command = drillpb.PdCommand(bootstrap=bootstrap)
        self._send_to_pd(lambda pd, reply: pd.submit(command, reply), on_bootstrap_reply)
        self.call_later(RETRY_US, self._request_bootstrap)

    def _finish_bootstrap(self, region: Region, *, is_taken: bool) -> None:
        if self.disk.record("founded") is None:
            return
        self.disk.delete_record("founded", 0)
        if is_taken:
            self._shared.witness.check_regions((region,))
            self.world.log(f"{self} bootstrapped the first region {region.id}")
        else:
            for name in ("log", "replica", "applied"):
                self.disk.delete_record(name, region.id)
        self.disk.end_batch()
        self._sync_and_call(self._load)

    def _store_meta(self) -> metapb.Store:
        return metapb.Store(id=self.store_id, address=f"{self}:20160", version="7.1.0")

    def _load(self) -> None:
        if self.store is not None:
            return
        tombstones: dict[int, int] = {}
        living: list[tuple[Region, int, PendingMerge | None]] = []
        for region_id, (state, region, peer_id, merging) in self.disk.records_named("replica"):
            if state == TOMBSTONE:
                tombstones[region_id] = peer_id
                continue
            if state == INSTALLING:
                self._finish_install(region, peer_id)
            living.append((region, peer_id, merging))
        for number, _ in self.disk.records_named("arriving"):
            self.disk.delete_record("arriving", number)
        self.disk.end_batch()
        store = self.store = Store(
            self.store_id,
            self._shared.store_settings,
            self.world.random.below,
            tombstones,
            lambda: self.world.now_us / 1_000_000,
        )
        self._execution = ReadyExecutor(store, self.disk, self)
        for region, peer_id, merging in living:
            self._shared.witness.check_not_destroyed(self.store_id, region.id, peer_id)
            restored = self.disk.raft_log(region.id).to_restored(
                raft_configuration(region), self.disk.record("applied", region.id) or 0
            )
            store.restore_replica(RestoredReplica(region, peer_id, restored, merging))
        self.wake()
        self.call_later(self.world.random.below(TICK_US), self._tick)
        self.call_later(self.world.random.below(STORE_PERIOD_US), self._send_store_heartbeat)
        self.call_later(self.world.random.below(REGION_PERIOD_US), self._send_all_region_heartbeats)
        self.call_later(SIZE_CHECK_PERIOD_US, self._check_region_sizes)
        self.call_later(STALE_PEER_CHECK_PERIOD_US, self._check_stale_peers)
        command = drillpb.PdCommand(put_store=self._store_meta())
        self._register(command)

    def _register(self, command: drillpb.PdCommand) -> None:
        is_known = False

        def on_reply(answer: PdReply) -> None:
            nonlocal is_known
            is_known = is_known or bool(answer.term)

        def send_until_acknowledged() -> None:
            if not is_known:
                self._send_to_pd(lambda pd, reply: pd.submit(command, reply), on_reply)
                self.call_later(RETRY_US, send_until_acknowledged)

        send_until_acknowledged()

    # ---- periodic work ----

    def _tick(self, count: int = 1) -> None:
        """Run `count` ticks together, and wait for as many as the store allows, as the server does."""
        store = self.store
        assert store is not None
        self._call_store(store.tick, count)
        count = store.ticks_until_work
        self.call_later(count * TICK_US - 500 + self.world.random.below(1000), partial(self._tick, count))

    def _check_region_sizes(self) -> None:
        self.call_later(SIZE_CHECK_PERIOD_US, self._check_region_sizes)
        assert self.store is not None
        limits = self._shared.store_settings.split
        for region in region_sizes.regions_to_measure(self.store.replicas):
            found = self._scan_region(region)
            region_sizes.record_region_size(self.store.replicas, region.id, found.size, found.count)
            cuts = found.split_keys_if_oversized(region) if limits.is_exceeded(found.size, found.count) else ()
            mine = region.peer_on(self.store_id)
            if cuts and mine is not None:
                self.apply_scheduling_step(RegionStep(region.id, region.epoch, mine.id, Split(cuts)))

    def _scan_region(self, region: Region) -> SplitChecker:
        found = SplitChecker(self._shared.store_settings.split)
        for key, value in self.region_data(region):
            found.add_key(key, len(key) + len(value))
        return found

    def _sync_and_call(self, call: Callable[[], object]) -> None:
        self._syncer.when_durable(call)
        self._syncer.start_sync()

    def _call_store(self, call: Callable[..., object], *arguments: object) -> None:
        try:
            call(*arguments)
        except (RaftInvariantError, AssertionError, ValueError) as broken:
            raise InvariantViolation("the store stopped itself", f"{self}: {broken}") from broken
        self.wake()

    # ---- PD ----

    def _send_to_pd(
        self, question: Callable[[SimulatedPd, Callable[[PdReply], None]], None], answered: Callable[[PdReply], None]
    ) -> None:
        """Send a request to the presumed PD leader. A follower replies with a leader hint."""

        def on_answer(answer: PdReply) -> None:
            self._update_pd_leader(answer)
            answered(answer)

        if self.world.now_us - self._pd_answered_us > 3 * RETRY_US:  # no response for a while, so try another PD
            self._pd_answered_us = self.world.now_us
            self._pd = self.world.random.pick(sorted(self._pds))
        pd = self._pds[self._pd]
        self._shared.network.request(self, pd, partial(question, pd), on_answer)

    def _update_pd_leader(self, answer: PdReply) -> None:
        if not answer.term:
            self._pd = answer.leader or self.world.random.pick(sorted(self._pds))
            return
        self._pd_answered_us = self.world.now_us
        if answer.term > self._pd_term:  # a new PD leader has no region heartbeats yet
            self._pd_term = answer.term
            if self.store is not None:
                self._send_region_heartbeats(self._leader_region_ids())

    def _send_store_heartbeat(self) -> None:
        self.call_later(STORE_PERIOD_US, self._send_store_heartbeat)
        assert self.store is not None
        count = sum(replica.region.is_initialized for replica in self.store.replicas.values())
        used = sum(len(key) + len(value) for key, value in self.disk.pairs[ColumnFamily.DEFAULT].items())
        stats = pdpb.StoreStats(
            store_id=self.store_id,
            capacity=1 << 40,
            available=(1 << 40) - used,
            used_size=used,
            region_count=count,
            receiving_snap_count=len(self._arriving),
            applying_snap_count=len(self._installing),
        )
        self._send_to_pd(lambda pd, reply: pd.on_store_heartbeat(stats, reply), lambda answer: None)

    def _leader_region_ids(self) -> set[int]:
        assert self.store is not None
        return {region_id for region_id, replica in self.store.replicas.items() if replica.is_leader}

    def _send_all_region_heartbeats(self) -> None:
        self.call_later(REGION_PERIOD_US, self._send_all_region_heartbeats)
        self._send_region_heartbeats(self._leader_region_ids())

    def _send_region_heartbeats(self, regions: set[int]) -> None:
        assert self.store is not None
        for region_id in sorted(regions):
            report = self.store.build_region_report(region_id)
            if report is not None:
                request = _build_region_heartbeat(report)
                self._send_to_pd(partial(_on_region_heartbeat, request), lambda answer: None)

    def on_pd_response(self, response: pdpb.RegionHeartbeatResponse) -> None:
        step = unpack_step(response)
        if step is not None:
            self.apply_scheduling_step(step)

    def apply_scheduling_step(self, step: RegionStep) -> str:
        store = self.store
        if store is None:
            return "the store is not up yet"
        reason = store.apply_scheduling_step(step)
        self.world.add_to_trace(f"{self} applies {step.region_id} {step.action}: {reason or 'yes'}")
        if not reason:
            self.world.log(f"{self} applies a scheduling step to region {step.region_id}: {step.action}")
            self._failpoint(step.region_id, "step")
        if not reason and isinstance(step.action, Split) and not step.action.parts:
            self._ask_split(step, step.action)
        self.wake()
        return reason

    def _ask_split(self, step: RegionStep, split: Split) -> None:
        assert self.store is not None
        replica = self.store.replicas.get(step.region_id)
        if replica is None or step.region_id in self._splitting:
            return
        if not split.keys:
            split = replace(split, keys=self._scan_region(replica.region).middle_key(replica.region))
        if not split.keys:
            return
        self._splitting.add(step.region_id)
        self.call_later(RETRY_US, lambda: self._splitting.discard(step.region_id))
        meta, count = pack_region(replica.region), len(split.keys)
        width = 1 + len(replica.region.peers)

        def on_ids(answer: PdReply) -> None:
            ids = answer.value
            if self.store is None or not ids:
                return
            parts = tuple(
                SplitIds(ids[place], tuple(ids[place + 1 : place + width])) for place in range(0, count * width, width)
            )
            self.apply_scheduling_step(replace(step, action=replace(split, parts=parts)))

        self._send_to_pd(lambda pd, reply: pd.ask_split(meta, count, reply), on_ids)

    def _check_stale_peers(self) -> None:
        """Check with PD whether replicas that have long been without a leader are stale."""
        self.call_later(STALE_PEER_CHECK_PERIOD_US, self._check_stale_peers)
        assert self.store is not None
        for region, peer_id in self.store.leaderless_replicas():
            ids = tuple(self.store.replicas)
            self._send_to_pd(
                partial(_find_regions, ids, region.start), partial(self._on_stale_peer_reply, region.id, peer_id)
            )

    def _on_stale_peer_reply(self, region_id: int, peer_id: int, answer: PdReply) -> None:
        if self.store is None or answer.value is None:
            return
        metas, found = answer.value
        known = {meta.id: unpack_region(meta) for meta in metas}
        covering = unpack_region(found) if found is not None else None
        store = self.store
        self._call_store(store.validate_peer, region_id, peer_id, known, covering)

    # ---- clients ----

    def write(self, context: RequestContext, command: Write | CompareAndSwap, reply: Callable[[object], None]) -> None:
        if self.store is None:
            return  # the store is not serving yet, so the client gets no response
        error = self.store.requests.write(reply, context, command)
        if error is not None:
            reply(error)
        self.wake()

    def read(
        self,
        context: RequestContext,
        take: Callable[[SimulatedDisk, Region], list[Pair]],
        reply: Callable[[object], None],
    ) -> None:
        if self.store is None:
            return

        def on_outcome(outcome: Outcome) -> None:
            if isinstance(outcome, ReadPermit):
                reply(take(self.disk, outcome.region))
            else:
                reply(outcome)

        answer = self.store.requests.read(on_outcome, context)
        if answer is not None:
            on_outcome(answer)
        self.wake()

    def follower_read(
        self,
        context: RequestContext,
        take: Callable[[SimulatedDisk, Region], list[Pair]],
        reply: Callable[[object], None],
    ) -> None:
        """Serve a follower read: get a read index from the leader, wait until it is applied, then read locally."""
        if self.store is None:
            return
        leader = self.store.requests.leader_for(context)
        if not isinstance(leader, Peer):
            reply(leader)
            return

        def on_outcome(outcome: Outcome) -> None:
            reply(take(self.disk, outcome.region) if isinstance(outcome, ReadPermit) else outcome)

        def on_read_index(outcome: Outcome) -> None:
            if not isinstance(outcome, ReadPermit) or self.store is None:
                reply(outcome)
                return
            error = self.store.requests.read_at(on_outcome, context, outcome.index)
            if error is not None:
                reply(error)
            self.wake()

        asked = self._known.get(leader.store_id)
        if asked is not None:
            place = replace(context, peer_id=leader.id, store_id=leader.store_id)
            self._shared.network.request(self, asked, lambda answer: asked.read_index(place, answer), on_read_index)

    def read_index(self, context: RequestContext, reply: Callable[[object], None]) -> None:
        if self.store is None:
            return

        def on_outcome(outcome: Outcome) -> None:
            if isinstance(outcome, ReadPermit) and self.store is not None:
                self.store.announce_commit(context.region_id, outcome.index)
            reply(outcome)

        answer = self.store.requests.read(on_outcome, context)
        if answer is not None:
            on_outcome(answer)
        self.wake()

    # ---- peers ----

    def on_message(self, envelope: Envelope) -> None:
        if self.store is not None:
            self._call_store(self._step, envelope)

    def _step(self, envelope: Envelope) -> None:
        assert self.store is not None
        for answer in self.store.step(envelope):
            self.send(answer)

    def send(self, envelope: Envelope) -> None:
        if (to := self._known.get(envelope.to.store_id)) is not None:
            self._transmit(to, partial(to.on_message, envelope))

    def _send_to_store(self, message: StoreMessage) -> None:
        if (to := self._known.get(message.to)) is not None:
            self._transmit(to, partial(to.on_store_message, message))

    def _transmit(self, to: SimulatedStore, deliver: Callable[[], None]) -> None:
        """Send a message to another store. A broken connection is only occasionally reported to Raft."""
        is_broken = not self._shared.network.send(self, to, deliver) or not to.is_up
        if is_broken and self.store is not None and self.world.random.with_probability(100):
            self.call_soon(partial(self._call_store, self.store.report_unreachable, to.store_id))

    def on_store_message(self, message: StoreMessage) -> None:
        if self.store is not None:
            self._call_store(self._handle_store_message, self.store, message)

    def _handle_store_message(self, store: Store, message: StoreMessage) -> None:
        for answer in store.on_message(message):
            self.send(answer)
        if isinstance(message, HeartbeatReplies) and message.asked_at is not None:
            for region_id, _, _ in message.followers:
                self._check_leases(region_id)

    def send_snapshot(self, envelope: Envelope) -> None:
        """Capture the region's data now, and deliver it to the peer after a transfer delay."""
        assert envelope.region is not None
        to = self._known.get(envelope.to.store_id)
        region_id, peer_id = envelope.region_id, envelope.to.id
        pairs = [
            (span.family, key, value)
            for span in region_spans(envelope.region)
            for key, value in self.disk.scan(span, 1 << 30)
        ]
        parts = tuple(tuple(pairs[place : place + PAIRS_PER_CHUNK]) for place in range(0, len(pairs), PAIRS_PER_CHUNK))

        def on_transfer_done(ok: bool) -> None:
            if self.store is not None:
                store = self.store
                self._call_store(store.report_snapshot, region_id, peer_id, ok)

        if to is None:
            self.call_later(RETRY_US, lambda: on_transfer_done(False))
            return
        self._shared.network.transfer(self, to, lambda: to.receive_snapshot(envelope, parts), on_transfer_done)

    def receive_snapshot(self, envelope: Envelope, parts: SnapshotChunks) -> bool:
        region_id = envelope.region_id
        if self.store is None or region_id in self._installing:
            return False
        for number, part in enumerate(parts):
            self.disk.put_record("arriving", region_id * 1000 + number, part)
            self.disk.end_batch()
        self._call_store(self._step, envelope)
        self._process_ready()
        if region_id not in self._installing:
            self._drop_snapshot_chunks(region_id)
            self.disk.end_batch()
        return True

    def _drop_snapshot_chunks(self, region_id: int) -> None:
        for number, _ in self.disk.records_named("arriving"):
            if number // 1000 == region_id:
                self.disk.delete_record("arriving", number)

    def install_snapshot(self, work: RegionReady, done: Callable[[], None]) -> None:
        def begin_install() -> None:
            self._finish_install(work.region, work.peer_id)
            self._sync_and_call(finish_install)

        def finish_install() -> None:
            self._installing.discard(work.region.id)
            self._call_store(done)

        self._installing.add(work.region.id)
        self._failpoint(work.region.id, "installation")
        self._syncer.when_durable(partial(self.call_soon, begin_install))

    def _finish_install(self, region: Region, peer_id: int) -> None:
        """Replace the region's data with the received snapshot chunks, in several batches."""
        for span in region_spans(region):
            self.disk.delete_range(span)
        self.disk.end_batch()
        for number, part in self.disk.records_named("arriving"):
            if number // 1000 == region.id:
                for family, key, value in part:
                    self.disk.put(key, value, family)
                self.disk.end_batch()
        self._drop_snapshot_chunks(region.id)
        self.disk.put_replica(region, peer_id)
        self.disk.end_batch()
        applied = self.disk.record("applied", region.id)
        self._shared.witness.check_replica_state(applied, region, self.region_data(region))

    # ---- processing the store's output ----

    def wake(self) -> None:
        if not self._is_woken and self.store is not None and self.store.has_output:
            self._is_woken = True
            self.call_soon(self._process_ready)

    def _process_ready(self) -> None:
        self._is_woken = False
        store = self.store
        if store is None:
            return
        try:
            for store_ready in store.ready(self.disk):
                self._execution.stage(store_ready)
            self._execution.finish()
        except (RaftInvariantError, AssertionError, ValueError) as broken:
            raise InvariantViolation("the store stopped itself", f"{self}: {broken!r}") from broken
        for message in store.take_messages():
            self._send_to_store(message)
        due = store.take_regions_to_report()
        if due:
            self._send_region_heartbeats(due)
        self._syncer.start_sync()
        self.wake()

    def on_written(self, store_ready: StoreReady) -> None:
        work = store_ready.work
        if work.ready is not None and work.ready.must_persist and self.disk.wanted < self.disk.written:
            raise InvariantViolation("logs are synced", f"{self} wrote the log of region {work.region.id} lazily")
        self._check_invariants(work)
        if work.destroyed or work.merged:
            self._syncer.when_durable(partial(self._record_destroyed_peers, work))
        for note in store_ready.notes:
            self.world.log(f"{self}: {note}")

    def when_durable(self, call: Callable[[], None]) -> None:
        self._syncer.when_durable(partial(self._call_store, call))

    def _record_destroyed_peers(self, work: RegionReady) -> None:
        """Record the destroyed peers, which must not come back."""
        gone = [*work.merged, *([(work.region, work.peer_id)] if work.destroyed else [])]
        for region, peer_id in gone:
            self._shared.witness.record_destroyed(self.store_id, region.id, peer_id)

    # ---- invariant checks ----

    def _check_invariants(self, work: RegionReady) -> None:
        witness, region = self._shared.witness, work.region
        if work.destroyed:
            # This peer may be the first to apply its own removal, so record the new region first.
            witness.check_regions((*(made.region for made in work.made), region))
            witness.check_safe_to_destroy(region.id, work.peer_id)
            self.world.log(f"{self} destroys peer {work.peer_id} of region {region.id}")
            return
        witness.check_not_destroyed(self.store_id, region.id, work.peer_id)
        store = self.store
        assert store is not None
        if work.has_record or work.made:
            witness.check_regions((*(made.region for made in work.made), region))
            witness.check_no_overlap(self.store_id, (replica.region for replica in store.replicas.values()))
            for source, peer_id in work.merged:
                self.world.log(f"{self} merged peer {peer_id} of region {source.id} into region {region.id}")
            if region.is_initialized:
                self.world.log(f"{self} has {_format_region(region)} at index {work.applied}")
        if work.applied and not work.install:
            witness.check_replica_state(work.applied, region, self.region_data(region))
        ready = work.ready
        if ready is not None and ready.role is RaftRole.LEADER:
            replica = store.replicas.get(region.id)
            if (
                replica is not None
                and replica.is_leader
                and witness.check_leader(region.id, replica.raft.term, work.peer_id)
            ):
                self.world.log(f"{self} leads region {region.id} in term {replica.raft.term}")
                self._check_leases(region.id)
                self._failpoint(region.id, "election")

    def _check_leases(self, region_id: int) -> None:
        """Check that no deposed leader holds a lease.

        This detects that a stale read is possible, even if no client happens to read stale data.
        """
        stores = [member.store for member in self._known.values() if member.store is not None]
        leaders = [store.replicas[region_id] for store in stores if store.is_leader_of(region_id)]
        for leader in leaders:
            if leader.has_lease and any(other.raft.term > leader.raft.term for other in leaders):
                raise InvariantViolation(
                    "no lease for a deposed leader", f"peer {leader.me.id} of region {region_id} still holds a lease"
                )

    def region_data(self, region: Region) -> tuple[Pair, ...]:
        return tuple(self.disk.scan(Span(region.start, region.end), 1 << 30))

    def _failpoint(self, region_id: int, occasion: str) -> None:
        self.world.failpoint(f"{occasion} of region {region_id}", self)


def _format_region(region: Region) -> str:
    roles = "VLID"
    peers = " ".join(f"{peer.id}@{peer.store_id}{roles[peer.role]}" for peer in region.peers)
    bounds = f"[{region.start.decode()}, {region.end.decode()})"
    return f"region {region.id} {bounds} {region.epoch.version}/{region.epoch.conf_ver} {peers}"


def _on_region_heartbeat(
    request: pdpb.RegionHeartbeatRequest, pd: SimulatedPd, reply: Callable[[PdReply], None]
) -> None:
    pd.on_region_heartbeat(request, reply)


def _find_regions(ids: tuple[int, ...], key: bytes, pd: SimulatedPd, reply: Callable[[PdReply], None]) -> None:
    pd.find_regions(ids, key, reply)


def _build_region_heartbeat(report: RegionReport) -> pdpb.RegionHeartbeatRequest:
    return pdpb.RegionHeartbeatRequest(
        region=pack_region(report.region),
        leader=pack_peer(report.leader),
        term=report.term,
        down_peers=[pdpb.PeerStats(peer=pack_peer(peer), down_seconds=seconds) for peer, seconds in report.down],
        pending_peers=[pack_peer(peer) for peer in report.pending],
        bytes_written=report.written_bytes,
        keys_written=report.written_keys,
        approximate_size=report.size,
        approximate_keys=report.keys,
    )
