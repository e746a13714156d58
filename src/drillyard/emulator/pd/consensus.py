"""Runs a PD member's Raft node.

This module connects the I/O-free `ReplicationDriver` state machine to the disk, the network and the clock, and gives
callers futures to await. It does not serve clients or make scheduling decisions.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator, Callable, Coroutine, Iterable
from functools import partial
from typing import Any

from msgspec import Struct

from drillyard.emulator.host import raft_codec
from drillyard.emulator.host.logs import Logger
from drillyard.emulator.host.peers import Transport
from drillyard.emulator.host.storage import SLOW_SYNC_S, Batch, RaftLog, Storage
from drillyard.emulator.pd import snapshots
from drillyard.emulator.pd.raft_logging import PdElectionLog
from drillyard.emulator.placement.cluster import ClusterState
from drillyard.emulator.placement.outcomes import CommandOutcome
from drillyard.emulator.placement.replication import ReplicationDriver, SnapshotPolicy
from drillyard.emulator.raft import Raft
from drillyard.emulator.raft.configuration import all_voters
from drillyard.emulator.raft.types import (
    Configuration,
    ConfigurationChange,
    LogEntry,
    MemberChange,
    Message,
    MessageKind,
    ProposalDropped,
    RaftInvariantError,
    RaftNotLeader,
    RaftOptions,
    RaftRole,
    Ready,
    RestoredRaftState,
    SnapshotMeta,
)
from drillyard.wire import drillpb
from drillyard.wire.rpc import MAX_MESSAGE

GROUP = 0
SNAPSHOT_EVERY = 1000
RETAINED_LOG_ENTRIES = 200
CHUNK_BYTES = 1 << 19
MAX_COMMAND_BYTES = MAX_MESSAGE - (2 << 20)  # an entry too large to send would block all later entries
BOOT_CAMPAIGN_EVERY_S = 0.03
RESIGN_S = 1.0
RESEND_LARGE_S = 3.0
LEADERSHIP_MESSAGE_KINDS = frozenset(
    (MessageKind.PRE_VOTE, MessageKind.VOTE, MessageKind.APPEND, MessageKind.HEARTBEAT, MessageKind.SNAPSHOT)
)


class PdRaftConfig(Struct, frozen=True):
    """A PD member's Raft configuration: its ID, the initial members and the timing options."""

    member_id: int
    first_members: tuple[int, ...]
    is_first: bool  # if true, the member starts an election immediately on startup
    tick_s: float
    options: RaftOptions


class PdRaftNode:
    def __init__(self, config: PdRaftConfig, storage: Storage, random_below: Callable[[int], int], log: Logger) -> None:
        self._config = config
        self._storage = storage
        self._log = log
        self._raft_log = RaftLog(storage, GROUP)
        self._batch = Batch()
        self.introduced: dict[int, drillpb.PdMember] = {}
        meta, cluster, restored = self._restore()
        self._raft = Raft(config.member_id, restored, config.options, random_below)
        self._elections = PdElectionLog(log, config.member_id)
        self._raft.on_election = self._elections.write
        self._replication = ReplicationDriver(
            self._raft, (meta, cluster), SnapshotPolicy(SNAPSHOT_EVERY, RETAINED_LOG_ENTRIES), self
        )
        self.is_new = self._raft.last_index == 0
        self._transport: Transport | None = None
        self._pending_confirmations: dict[asyncio.Future[None], bool] = {}  # the value is `reads_state`
        self._ready_scheduled = False
        self._tasks: set[asyncio.Task[None]] = set()
        self._last_contact_at: dict[int, float] = {}
        self._heartbeat_sent_at: dict[int, float] = {}  # member ID -> send time of the unacknowledged heartbeat
        # member ID -> (term, index) and send time of the last large append
        self._large_appends: dict[int, tuple[tuple[int, int], float]] = {}
        self._closed = False
        self._loop = asyncio.get_running_loop()
        self._transfer_finished = asyncio.Event()
        self._has_had_leader = asyncio.Event()
        self.on_change: Callable[[], None] = lambda: None  # called when the role, leader or term changes
        self.on_apply: Callable[[], None] = lambda: None
        # Called when this member applies a command that carries a request ID (its `ticket`).
        self.on_outcome: Callable[[CommandOutcome], None] = lambda outcome: None
        # Called after a snapshot is installed. `on_outcome` is not called for the entries that the snapshot covers.
        self.on_install: Callable[[], None] = lambda: None
        self.on_round_trip: Callable[[int, float], None] = lambda member_id, seconds: None
        self.on_broken: Callable[[Exception], None] = _raise
        self.on_tick: Callable[[float], None] = lambda late_s: None

    # ---- state and proposals ----

    @property
    def cluster(self) -> ClusterState:
        return self._replication.cluster

    @property
    def is_leader(self) -> bool:
        return self._raft.is_leader

    @property
    def term(self) -> int:
        return self._raft.term

    @property
    def leader(self) -> int:
        """The current leader's ID, or 0 if this member knows of no leader."""
        return self._raft.leader

    @property
    def voters(self) -> frozenset[int]:
        """The IDs of the voting members, as of the last locally applied entry."""
        return all_voters(self._raft.configuration)

    def active_members(self) -> frozenset[int]:
        """Return this member and the voters it has heard from within the election timeout.

        The result is only meaningful on the leader.
        """
        since = self._loop.time() - self._config.tick_s * self._config.options.election_ticks
        recent = {member_id for member_id, at in self._last_contact_at.items() if at >= since}
        return frozenset(recent & self.voters | {self._config.member_id})

    @property
    def applied_index(self) -> int:
        return self._raft.applied

    @property
    def commit_index(self) -> int:
        return self._raft.commit

    def submit(self, command: drillpb.PdCommand) -> asyncio.Future[CommandOutcome]:
        """Propose a command and return a future for its outcome.

        The future may fail with `RaftNotLeader`, `ProposalDropped` or `UndeterminedOutcome`.
        """
        return self._submit(command, None)

    def change_members(self, change: MemberChange, command: drillpb.PdCommand) -> asyncio.Future[CommandOutcome]:
        """Like `submit`, but also propose a Raft membership change in the same log entry."""
        return self._submit(command, ConfigurationChange((change,)))

    def _submit(self, command: drillpb.PdCommand, change: ConfigurationChange | None) -> asyncio.Future[CommandOutcome]:
        future: asyncio.Future[CommandOutcome] = self._loop.create_future()
        data = command.SerializeToString()
        try:
            if len(data) > MAX_COMMAND_BYTES:
                raise ProposalDropped(f"request is too large: {len(data)} bytes, the limit is {MAX_COMMAND_BYTES}")
            self._replication.propose(data, change, partial(_resolve_future, future))
        except ProposalDropped as error:
            _resolve_future(future, error)
        return future

    async def confirm_leadership(self, *, reads_state: bool = True) -> None:
        """Wait until a quorum confirms that this member was the leader at some point after the call.

        Raises `RaftNotLeader` if leadership cannot be confirmed.
        """
        if not self.is_leader:
            raise RaftNotLeader(self.leader)
        future: asyncio.Future[None] = self._loop.create_future()
        if not self._pending_confirmations:
            self._loop.call_soon(self._request_confirmation)
        self._pending_confirmations[future] = reads_state
        await future

    # ---- lifecycle ----

    def start(self, transport: Transport) -> None:
        self._transport = transport
        self._schedule_tick()
        if self._config.is_first:
            self._spawn(self._campaign_at_startup())
        self.wake()

    async def resign(self) -> None:
        """Try to transfer leadership to the most up-to-date follower before a graceful shutdown.

        Gives up after `RESIGN_S` seconds. Unreachable followers are skipped, so stopping all members at once is not
        delayed.
        """
        matches = [(progress.match, member_id) for member_id, progress in self._raft.progress().items()]
        loop = asyncio.get_running_loop()
        end = loop.time() + RESIGN_S
        for _, member_id in sorted(matches, reverse=True):
            if self.is_leader and member_id in self.active_members() - {self._config.member_id}:
                with contextlib.suppress(ProposalDropped):
                    await self.transfer_leadership(member_id, end - loop.time())

    async def transfer_leadership(self, member_id: int, within_s: float) -> bool:
        """Transfer leadership to another member and return True on success.

        Returns False if the transfer times out or the target is unreachable. Raises `ProposalDropped` if Raft rejects
        the transfer.
        """
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(within_s):
                await self._wait_for_slow_fsync()
                self._transfer_finished.clear()
                self._raft.transfer_leader(member_id)
                self.wake()
                await self._transfer_finished.wait()
        return not self.is_leader

    async def _wait_for_slow_fsync(self) -> None:
        """Wait for a slow fsync to finish, because etcd handles no requests while it is blocked on the disk."""
        while self._storage.sync_elapsed_s > SLOW_SYNC_S:  # noqa: ASYNC110
            await asyncio.sleep(self._config.tick_s)

    def stop_raft(self) -> None:
        """Stop sending and receiving Raft messages. The member's state remains readable."""
        if not self._closed:
            self._closed = True
            for task in self._tasks:
                task.cancel()
            self._replication.close()
            self._resolve_confirmations(self._pending_confirmations, False)

    def close(self) -> None:
        self.stop_raft()

    def deliver(self, envelope: bytes, state: bytes = b"") -> None:
        """Handle a Raft message from another member. `state` is the snapshot data, if any."""
        if self._closed:
            return
        message = raft_codec.unpack_message(envelope)
        if (
            message.kind in LEADERSHIP_MESSAGE_KINDS
            and message.sender in self.cluster.removed_members
            and message.sender != self.leader
        ):
            return  # forcibly removed members may still be running as a separate Raft group
        now = self._loop.time()
        self._last_contact_at[message.sender] = now
        if message.kind is MessageKind.HEARTBEAT_REPLY and message.sender in self._heartbeat_sent_at:
            self.on_round_trip(message.sender, now - self._heartbeat_sent_at.pop(message.sender))
        try:
            self._replication.step(message, state)
        except RaftInvariantError as error:
            self.on_broken(error)

    async def deliver_snapshot(self, envelope: bytes, chunks: AsyncIterator[bytes]) -> None:
        """Receive all chunks of a snapshot, then handle its Raft message."""
        self.deliver(envelope, b"".join([chunk async for chunk in chunks]))

    def report_unreachable(self, member_id: int) -> None:
        if not self._closed:
            self._last_contact_at.pop(member_id, None)
            self._heartbeat_sent_at.pop(member_id, None)
            if member_id == self._raft.transferee:
                self._transfer_finished.set()
            self._raft.report_unreachable(member_id)
            self.wake()

    # ---- timers ----

    def _schedule_tick(self) -> None:
        due = self._loop.time() + self._config.options.heartbeat_ticks * self._config.tick_s
        self._loop.call_at(due, self._tick, due)

    def _tick(self, due: float) -> None:
        """Advance the Raft clock once per heartbeat interval.

        Ticks missed while the process was paused are not replayed, because they would trigger an election
        immediately.

        All ticks of an interval are delivered in one batch, since Raft has nothing to send between heartbeats. An
        election timeout may therefore fire slightly early or late, but is correct on average.
        """
        if not self._closed:
            self.on_tick(self._loop.time() - due)
            self._replication.tick(self._config.options.heartbeat_ticks)
            self._schedule_tick()

    async def _campaign_at_startup(self) -> None:
        """Start elections repeatedly until there is a leader, since the other members may not be listening yet.

        A member that already has a Raft log gives up after one election timeout. By then the other members start
        elections of their own.
        """
        loop = asyncio.get_running_loop()
        end = loop.time() + self._config.tick_s * self._config.options.election_ticks
        while not self._has_had_leader.is_set() and (self._raft.last_index == 0 or loop.time() < end):
            # a candidate still has votes in flight
            if self.leader == 0 and self._raft.role is not RaftRole.CANDIDATE:
                self._raft.campaign()
                self.wake()
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(BOOT_CAMPAIGN_EVERY_S):
                    await self._has_had_leader.wait()

    # ---- Raft Ready loop ----

    def wake(self) -> None:
        if not self._ready_scheduled and not self._closed:
            self._ready_scheduled = True
            self._loop.call_soon(self._process_ready)

    def _process_ready(self) -> None:
        self._ready_scheduled = False
        if self._transport is None:  # not started yet; `start` wakes the node again
            return
        self._transport.expect_flush()
        try:
            self._replication.process_ready()
        finally:
            self._transport.flush()

    # ---- I/O callbacks for `ReplicationDriver` ----

    def put_log(self, ready: Ready) -> None:
        self._raft_log.stage(self._batch, ready)

    def compact_log(self, upto: int) -> None:
        self._raft_log.compact(self._batch, upto)

    def put_snapshot(self, meta: SnapshotMeta, cluster: ClusterState, *, is_installed: bool) -> None:
        (snapshots.replace if is_installed else snapshots.save)(self._batch, meta, cluster)

    def end_batch(self) -> None:
        batch, self._batch = self._batch, Batch()
        self._storage.write(batch)

    def when_durable(self, call: Callable[[], None]) -> None:
        self._storage.when_durable(call)

    def entry_applied(self, entry: LogEntry, outcome: CommandOutcome) -> None:
        if outcome.ticket:
            self.on_outcome(outcome)

    def state_advanced(self) -> None:
        self.on_apply()

    def snapshot_installed(self, meta: SnapshotMeta) -> None:
        self._log.info("installed a snapshot from another member", index=meta.index, term=meta.term)
        self.on_install()

    def role_changed(self) -> None:
        self._elections.on_leader(self.leader, self.term)
        gathering, self._pending_confirmations = self._pending_confirmations, {}
        self._resolve_confirmations(gathering, False)
        if not self.is_leader:
            self._transfer_finished.set()
        if self.leader:
            self._has_had_leader.set()
        self.on_change()

    def send(self, message: Message) -> None:
        assert self._transport is not None
        if message.kind is MessageKind.HEARTBEAT:
            self._heartbeat_sent_at.setdefault(message.to, self._loop.time())
        if not (message.entries and self._is_duplicate_large_append(message)):
            self._transport.send(message.to, raft_codec.pack_message(message))

    def _is_duplicate_large_append(self, message: Message) -> bool:
        """True if the message repeats a large append that was sent recently.

        While Raft is probing a follower's log, it resends the same append on every heartbeat. Resending a large
        append so frequently would delay heartbeats enough to trigger an election.
        """
        if len(message.entries[0].data) <= self._config.options.max_append_bytes:
            return False
        now, position = self._loop.time(), (message.term, message.index)
        last, sent_at = self._large_appends.get(message.to, (None, 0.0))
        if position == last and now - sent_at < RESEND_LARGE_S:
            return True
        self._large_appends[message.to] = (position, now)
        return False

    def send_snapshot(self, message: Message, state: bytes) -> None:
        self._spawn(self._send_snapshot(message, state))

    # ---- leadership confirmation ----

    def _request_confirmation(self) -> None:
        answers, self._pending_confirmations = self._pending_confirmations, {}
        if answers and not self._closed:
            resolve = partial(self._resolve_confirmations, answers)
            self._replication.confirm_leadership(resolve, reads_state=any(answers.values()))

    def _resolve_confirmations(self, answers: Iterable[asyncio.Future[None]], leads: bool) -> None:
        for answer in answers:
            if answer.done():
                continue
            if leads:
                answer.set_result(None)
            else:
                _resolve_future(answer, RaftNotLeader(self.leader))

    # ---- sending snapshots ----

    async def _send_snapshot(self, message: Message, data: bytes) -> None:
        assert self._transport is not None

        async def chunks() -> AsyncIterator[bytes]:
            for place in range(0, max(1, len(data)), CHUNK_BYTES):
                yield data[place : place + CHUNK_BYTES]

        try:
            await self._transport.send_snapshot(message.to, raft_codec.pack_message(message), chunks())
            self._replication.report_snapshot(message.to, True)
        except Exception as error:
            self._log.warn("failed to send a snapshot", to=message.to, error=str(error))
            self._replication.report_snapshot(message.to, False)

    # ---- restoring state from disk ----

    def _restore(self) -> tuple[SnapshotMeta, ClusterState, RestoredRaftState]:
        loaded = self._raft_log.load()
        empty_snapshot = SnapshotMeta(0, 0, Configuration(frozenset(self._config.first_members))), ClusterState()
        meta, cluster = snapshots.load(self._storage) or empty_snapshot
        self._collect_member_records(loaded.entries)
        restored = RestoredRaftState(
            configuration=meta.configuration,
            hard_state=loaded.hard_state,
            snapshot_index=loaded.snapshot_index,
            snapshot_term=loaded.snapshot_term,
            entries=loaded.entries,
            applied=meta.index,
        )
        return meta, cluster, restored

    def _collect_member_records(self, entries: tuple[LogEntry, ...]) -> None:
        """Collect the member records published in the log, including those in uncommitted entries.

        Even an uncommitted record shows which data directory the member started with.
        """
        for entry in entries:
            command = drillpb.PdCommand.FromString(entry.data)
            if command.WhichOneof("kind") == "publish":
                self.introduced[command.publish.id] = command.publish

    def _spawn(self, work: Coroutine[Any, Any, None]) -> None:
        task = self._loop.create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)


def _raise(error: Exception) -> None:
    raise error


def _resolve_future(answer: asyncio.Future[Any], outcome: object) -> None:
    if answer.done():
        return
    if isinstance(outcome, Exception):
        answer.set_exception(outcome)
        answer.exception()  # mark the exception as retrieved, in case the future is never awaited
    else:
        answer.set_result(outcome)
