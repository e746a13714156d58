"""The state and duties of the PD leader during one term.

IDs are allocated from ranges reserved through Raft, and timestamps stay below an upper bound committed through Raft.
A timestamp is issued only after a quorum has confirmed that this member was still the leader when the request
arrived. When leadership is lost, this state is discarded and every store's heartbeat stream is closed.

The `Coordinator` makes the decisions. This module connects it to the clock, the logger, the heartbeat streams and
Raft. The wire protocols are in `grpc` and `http`.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from functools import partial

from msgspec import Struct, field

from drillyard.emulator.host.logs import Logger
from drillyard.emulator.pd import tso_logging
from drillyard.emulator.pd.consensus import PdRaftNode
from drillyard.emulator.pd.maintenance import EtcdMaintenance
from drillyard.emulator.placement.config import CurrentSettings
from drillyard.emulator.placement.coordinator import (
    ID_WINDOW,
    TSO_WINDOW_MS,
    Coordinator,
    CoordinatorOutput,
    LeaderCandidate,
    LeadershipStart,
    Proposal,
    build_lead_command,
    read_leadership_start,
)
from drillyard.emulator.placement.events import PdEventCounters
from drillyard.emulator.placement.heartbeat_cache import HeartbeatCache
from drillyard.emulator.placement.hotspots import HotPeerCache
from drillyard.emulator.placement.outcomes import CommandOutcome, CommandRefused, Refusal
from drillyard.emulator.placement.placement import PlacementScheduler
from drillyard.emulator.placement.store_removal import StoreRemovalTracker
from drillyard.emulator.placement.timestamps import TimestampOracle, TsoTimestamp
from drillyard.emulator.raft.types import RaftNotLeader
from drillyard.wire import drillpb, metapb, pdpb

TSO_RESERVE_MS = 1000
LEASE_LEFT_MS = 2000  # how long real PD's lease typically outlasts the start of a slow save
JET_LAG_MS = 150
TICK_S = 0.2
TSO_UPDATES_PER_TICK = 4  # real PD checks its clock every 50 ms
STORE_STREAM_CAPACITY = 1024  # maximum queued responses per store, as in real PD


class WallClock(Struct, frozen=True):
    """The wall clock, used for times that users and clients see. No safety guarantee depends on it."""

    now_ns: Callable[[], int]
    offset_ns: Callable[[], int] = int

    def now_ms(self) -> int:
        """Return the time including any injected clock offset. Only timestamp allocation sees the offset."""
        return (self.now_ns() + self.offset_ns()) // 10**6


class MemberContext(Struct, frozen=True):
    """A member's settings, clock, logger and event counters."""

    settings: CurrentSettings
    clock: WallClock
    log: Logger
    events: PdEventCounters = field(default_factory=PdEventCounters)


class StoreHeartbeatStream:
    """The queue of outgoing messages on a store's heartbeat stream.

    Messages are dropped if the queue is full, for example because the store is paused. PD resends a scheduling step
    if the region's next heartbeat shows that the step was not executed.
    """

    def __init__(self) -> None:
        self.queue: asyncio.Queue[pdpb.RegionHeartbeatResponse] = asyncio.Queue(STORE_STREAM_CAPACITY)

    def put(self, response: pdpb.RegionHeartbeatResponse) -> bool:
        """Enqueue a response. Return False if the queue is full."""
        if self.queue.full():
            return False
        self.queue.put_nowait(response)
        return True


class PdLeadership:
    def __init__(self, consensus: PdRaftNode, context: MemberContext, start: LeadershipStart) -> None:
        self.consensus = consensus
        self.clock = context.clock
        self.settings = context.settings
        self.coordinator = Coordinator(consensus.cluster, context.settings, start.ids)
        self.events = self.coordinator.events = context.events
        self.events.timestamps["save"] += 1  # the leader's first log entry saved an upper bound for timestamps
        self.ended = asyncio.Event()
        self.upkeep = EtcdMaintenance(consensus, context.settings.options, self.clock.now_ns)
        # Called to make the leader step down when etcd's NOSPACE alarm prevents it from saving the timestamp upper
        # bound.
        self.on_no_space: Callable[[], None] = lambda: None
        self._log = context.log
        self._log_id_range(start.ids[1])
        self._oracle = TimestampOracle(start.first_ms, start.bound_ms)
        self._id_range_proposal: asyncio.Future[CommandOutcome] | None = None
        self._tso_bound_proposal: asyncio.Future[CommandOutcome] | None = None
        self._tso_save_began_ms = 0
        self._store_streams: dict[int, StoreHeartbeatStream] = {}
        self._tick_soon = asyncio.Event()
        self._tick_task = asyncio.get_running_loop().create_task(self._tick_loop())
        self._tick_task.add_done_callback(_report_tick_crash)

    @property
    def heartbeat_cache(self) -> HeartbeatCache:
        return self.coordinator.reports

    @property
    def hot_peers(self) -> dict[str, HotPeerCache]:
        return {"write": self.coordinator.written, "read": self.coordinator.read}

    @property
    def store_removals(self) -> StoreRemovalTracker:
        return self.coordinator.departures

    @property
    def placement(self) -> PlacementScheduler:
        return self.coordinator.placement

    def end(self) -> None:
        self.ended.set()
        self._tick_task.cancel()

    def _raise_if_ended(self) -> None:
        """Raise `RaftNotLeader` if this leadership term has ended, even if the member has since been re-elected."""
        if self.ended.is_set():
            raise RaftNotLeader(self.consensus.leader)

    # ---- coordinator output ----

    def flush_output(self) -> None:
        """Process the coordinator's pending log lines, proposals and store messages.

        Call this after any call that may have changed the coordinator's state.
        """
        output: CoordinatorOutput = self.coordinator.take_output()
        for note in output.notes:
            (self._log.warn if note.is_warning else self._log.info)(note.message, **note.fields)
        for proposal in output.proposals:
            answer = self.consensus.submit(proposal.command)
            if proposal.command.HasField("allot_ids"):
                self._id_range_proposal = answer
            answer.add_done_callback(partial(self._on_proposal_done, proposal))
        for send in output.sends:
            if (store_stream := self._store_streams.get(send.store_id)) is not None:
                status = "ok" if store_stream.put(send.response) else "err"
                self.events.count_message(self.consensus.cluster.stores.get(send.store_id), "push", status)
        if output.wants_tick:
            self._tick_soon.set()

    def _on_proposal_done(self, proposal: Proposal, answer: asyncio.Future[CommandOutcome]) -> None:
        if answer is self._id_range_proposal:
            self._id_range_proposal = None
        if answer.exception() is not None:
            # Losing leadership closes the heartbeat streams, so the stores will report again to the next leader.
            self.coordinator.on_proposal_dropped(proposal)
        elif not self.ended.is_set():
            if proposal.command.HasField("allot_ids"):
                self._log_id_range(answer.result().value)
            self.coordinator.on_proposal_applied(proposal, answer.result(), self.clock.now_ns())
            self.flush_output()

    # ---- ids ----

    async def allocate_ids(self, count: int) -> list[int]:
        """Allocate `count` unique IDs in increasing order. IDs are never reused."""
        taken: list[int] = []
        while len(taken) < count:
            self._raise_if_ended()
            if fresh := self.coordinator.allocate_id():
                taken.append(fresh)
                continue
            self.flush_output()
            if self._id_range_proposal is not None:
                await _wait_for_shared_future(self._id_range_proposal)
        self.flush_output()
        return taken

    def _log_id_range(self, end: int) -> None:
        """Log a newly reserved ID range. The PD recovery procedure reads the highest ID from this log line."""
        window = {"new-end": end - 1, "new-base": end - 1 - ID_WINDOW}
        self._log.info("idAllocator allocates a new id", **window, label="idalloc", **{"check-curr-end": True})

    # ---- timestamps ----

    @property
    def last_physical_ms(self) -> int:
        return self._oracle.physical_ms

    async def allocate_timestamp(self, count: int) -> TsoTimestamp:
        await self.consensus.confirm_leadership(reads_state=False)
        while True:
            self._raise_if_ended()
            now_ms = self.clock.now_ms()
            # As in real PD, only the logical part advances while a new upper bound is being saved.
            is_saving = self._tso_bound_proposal is not None and now_ms - self._tso_save_began_ms < LEASE_LEFT_MS
            stamp = self._oracle.allocate(count, self._tso_save_began_ms if is_saving else now_ms)
            if stamp is None:
                await _wait_for_shared_future(self._extend_tso_bound(now_ms))
                continue
            if stamp.physical <= now_ms and self._oracle.is_near_bound(now_ms, TSO_RESERVE_MS):
                self._extend_tso_bound(now_ms)
            return stamp

    async def reset_timestamp(self, stamp: TsoTimestamp, most_ms: int) -> str:
        """Advance the allocator to a client-supplied timestamp, for example after a restore.

        Returns an error message, or "" on success.
        """
        await self.consensus.confirm_leadership()
        refusal = self._oracle.find_reset_error(stamp, self.clock.now_ms(), most_ms)
        if not refusal:
            bound_ms = stamp.physical + TSO_WINDOW_MS
            outcome = await self.consensus.submit(drillpb.PdCommand(raise_bound_ms=bound_ms))
            if outcome.refusal is not None:
                return outcome.refusal.message
            self._oracle.extend_upper_bound(outcome.value)
            self._oracle.advance_past(stamp)
        return refusal

    def _extend_tso_bound(self, now_ms: int) -> asyncio.Future[CommandOutcome]:
        if self._tso_bound_proposal is None:
            self._tso_save_began_ms = now_ms
            bound_ms = self._oracle.next_bound(now_ms, TSO_WINDOW_MS)
            self._tso_bound_proposal = self.consensus.submit(drillpb.PdCommand(raise_bound_ms=bound_ms))
            self._tso_bound_proposal.add_done_callback(self._on_tso_bound_saved)
        return self._tso_bound_proposal

    def _on_tso_bound_saved(self, answer: asyncio.Future[CommandOutcome]) -> None:
        """Handle the result of saving a new timestamp upper bound.

        Real PD's physical time does not advance during the save, so a slow save is logged as a clock offset.
        """
        self._tso_bound_proposal = None
        if (lag_ms := self.clock.now_ms() - self._tso_save_began_ms) > JET_LAG_MS:
            tso_logging.log_clock_offset(self._log, lag_ms)
        if answer.exception() is not None:
            return
        if answer.result().refusal is None:
            self.events.timestamps["save"] += 1
            self._oracle.extend_upper_bound(answer.result().value)
        elif not self.ended.is_set():
            self.events.timestamps["err_save_update_ts"] += 1
            tso_logging.log_no_space(self._log, self.settings.options.name)
            self.on_no_space()

    def _update_physical_time(self) -> None:
        """Advance the timestamp allocator's physical time, and save its upper bound in the background.

        Real PD does this continuously. The emulator does it only during an injected clock offset or an etcd alarm,
        because the effect cannot be observed at other times.
        """
        now_ms = self.clock.now_ms()
        if self._oracle.physical_ms - now_ms > TSO_WINDOW_MS:  # a smaller gap is normal after a leader change
            self.events.timestamps["system_time_slow"] += TSO_UPDATES_PER_TICK
        if (self.clock.offset_ns() or self.consensus.cluster.etcd.alarms) and not self._oracle.advance(now_ms):
            self._extend_tso_bound(now_ms)

    # ---- stores ----

    def store_state(self, store: metapb.Store) -> str:
        return self.coordinator.store_state(store, self.clock.now_ns())

    def on_store_heartbeat(self, stats: pdpb.StoreStats) -> Refusal | None:
        """Process a store heartbeat. Return the reason if it is rejected, otherwise None."""
        refusal = self.coordinator.on_store_heartbeat(stats, self.clock.now_ns())
        self.flush_output()
        return refusal

    def recovery_plan(self, request: pdpb.StoreHeartbeatRequest) -> pdpb.RecoveryPlan | None:
        if not self.coordinator.is_recovering:
            return None
        plan = self.coordinator.recovery_plan(request, self.clock.now_ns())
        self.flush_output()
        return plan

    def bind_stream(self, store_id: int, store_stream: StoreHeartbeatStream) -> None:
        """Send future messages for the store on this stream, starting with an empty heartbeat acknowledgement."""
        self._store_streams[store_id] = store_stream
        self.events.count_heartbeat(self.consensus.cluster.stores.get(store_id), "bind")
        greeting = pdpb.RegionHeartbeatResponse()
        greeting.header.cluster_id = self.consensus.cluster.cluster_id
        store_stream.put(greeting)

    def count_keep_alive(self, store_stream: StoreHeartbeatStream) -> None:
        for store_id, bound in self._store_streams.items():
            if bound is store_stream:
                self.events.count_message(self.consensus.cluster.stores.get(store_id), "keepalive")

    def unbind_stream(self, store_stream: StoreHeartbeatStream) -> None:
        for store_id in [each for each, bound in self._store_streams.items() if bound is store_stream]:
            del self._store_streams[store_id]

    # ---- regions ----

    def on_region_heartbeat(self, request: pdpb.RegionHeartbeatRequest) -> None:
        """Process a region heartbeat and send any resulting scheduling steps to the region leader's store.

        The caller must first register that store's stream with `bind_stream`.
        """
        self.coordinator.on_region_heartbeat(request, self.clock.now_ns())
        self.flush_output()

    async def _tick_loop(self) -> None:
        """Run the leader's periodic work, yielding to the event loop between batches."""
        while True:
            timer = asyncio.get_running_loop().call_later(TICK_S, self._tick_soon.set)
            await self._tick_soon.wait()
            timer.cancel()
            self._tick_soon.clear()
            self.upkeep.tick()
            self._update_physical_time()
            while self.coordinator.tick(self.clock.now_ns()):
                self.flush_output()
                await asyncio.sleep(0)  # yield to the event loop
            self.flush_output()


async def _wait_for_shared_future(answer: asyncio.Future[CommandOutcome]) -> None:
    """Wait for a shared future and its done callbacks. Cancelling the wait does not cancel the future."""
    await asyncio.shield(answer)
    await asyncio.sleep(0)  # let the done callbacks run, or the caller would spin on the completed future


def _report_tick_crash(task: asyncio.Task[None]) -> None:
    """Report a crash of the tick task. Otherwise the leader would look healthy but never schedule again."""
    if not task.cancelled() and (error := task.exception()) is not None:
        task.get_loop().call_exception_handler({"message": "region scheduling crashed", "exception": error})


async def begin_leadership(consensus: PdRaftNode, clock: WallClock, candidate: LeaderCandidate) -> LeadershipStart:
    """Commit the log entry that makes this member the PD leader.

    Raises an exception if the entry is rejected or the member loses Raft leadership.
    """
    term = consensus.term
    outcome = await consensus.submit(build_lead_command(candidate, term, clock.now_ms()))
    if consensus.term != term:
        raise RaftNotLeader(consensus.leader)
    if outcome.refusal is not None:
        raise CommandRefused(outcome.refusal)
    return read_leadership_start(outcome, consensus.cluster)
