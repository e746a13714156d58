"""The leader's side of Raft: replication, commits, read index and leader transfer.

A `Leadership` object is created when a node wins an election and discarded when it steps down, so no leader state
leaks from one term into the next.

**Commits.** An entry from the leader's current term is committed once a quorum has persisted it. An entry from an
earlier term is never committed by counting replicas, because another leader could still overwrite it (figure 8 of the
Raft paper). It is committed indirectly by the first entry of the current term, which is why a new leader immediately
appends an empty entry. The leader's own copy counts only once it is durable.

**Reads.** A deposed leader may not know that it has been replaced, so its state may be stale. A read is therefore
served only after a quorum has acknowledged a heartbeat that was sent after the read arrived. The commit index at the
time of that heartbeat is the read index. Only one round of heartbeats is in flight at a time, and reads that arrive
meanwhile are batched into the next round. A new leader delays reads until it has committed an entry in its own term,
because its commit index may be out of date until then.

**Batching.** A proposal sends no message by itself. When the I/O layer requests the next Ready, `flush` sends each
follower one append with the accumulated entries. A new commit index gets a separate append only for *urgent* entries:
membership changes, the first entry of a term, and entries that the caller marks as urgent. Otherwise it is
piggybacked on the next append or heartbeat, so a write costs one message per follower instead of two.

Elections, term checks and persistence are handled by `Raft`.
"""

from __future__ import annotations

from collections.abc import Callable

from drillyard.emulator.raft.configuration import (
    all_voters,
    apply_configuration_change,
    exclude_failed_voters,
    has_quorum,
    members,
    quorum_value,
)
from drillyard.emulator.raft.log import EntryLog
from drillyard.emulator.raft.progress import Progress, ProgressState
from drillyard.emulator.raft.types import (
    Configuration,
    ConfigurationChange,
    LogEntry,
    Message,
    MessageKind,
    ProposalDropped,
    RaftOptions,
    ReadState,
)


class Leadership:
    """The state of a leader during one term."""

    __slots__ = (
        "_batch",
        "_change_index",
        "_configuration",
        "_failed",
        "_heartbeat_elapsed",
        "_log",
        "_needs_flush",
        "_node",
        "_options",
        "_quorum_configuration",
        "_quorum_elapsed",
        "_read_batch",
        "_send",
        "_term",
        "_transfer_elapsed",
        "_urgent_index",
        "_waiting_reads",
        "confirmed",
        "has_handed_over",
        "progress",
        "transferee",
    )

    def __init__(
        self, identity: tuple[int, int], log: EntryLog, options: RaftOptions, send: Callable[[Message], None]
    ) -> None:
        self._node, self._term = identity
        self._log = log
        self._options = options
        self._send = send
        self._configuration = self._quorum_configuration = Configuration()
        self._failed: frozenset[int] = frozenset()
        self.progress: dict[int, Progress] = {}
        self.transferee = 0
        self.has_handed_over = False  # TIMEOUT_NOW was sent, so its recipient may campaign at any time
        self.confirmed: list[ReadState] = []  # reads that may be served; drained by `Raft.ready`
        self._waiting_reads: list[bytes] = []  # reads that are waiting for the next batch
        self._batch: tuple[int, list[bytes]] | None = None  # the read batch in flight: (read index, contexts)
        self._read_batch = 0  # the number of the latest batch
        self._change_index = log.last_index  # last entry that may be a membership change
        self._urgent_index = log.last_index  # commits up to this index are announced to followers immediately
        self._heartbeat_elapsed = self._quorum_elapsed = self._transfer_elapsed = 0
        self._needs_flush = True

    def reconfigure(self, options: RaftOptions) -> None:
        self._options = options

    def start_term(self, configuration: Configuration, failed: frozenset[int]) -> None:
        """Start the term by appending an empty entry, which allows entries from earlier terms to be committed."""
        self._failed = failed
        self._set_configuration(configuration)
        self._append(b"", None)

    # ---- proposals ---------------------------------------------------------------------------------------------

    def propose(self, data: bytes, *, is_urgent: bool) -> LogEntry:
        if self.transferee:
            raise ProposalDropped(f"leadership is being transferred to {self.transferee}")
        return self._append(data, None, is_urgent=is_urgent)

    def propose_change(self, change: ConfigurationChange, data: bytes, applied: int) -> LogEntry:
        """Propose a membership change.

        Only one change may be pending, because only consecutive configurations are sure to have overlapping quorums.
        """
        if self.transferee:
            raise ProposalDropped(f"leadership is being transferred to {self.transferee}")
        if self._change_index > applied:
            raise ProposalDropped(f"entry {self._change_index} may change the membership and is not applied yet")
        try:
            apply_configuration_change(self._configuration, change)
        except ValueError as reason:
            raise ProposalDropped(str(reason)) from None
        entry = self._append(data, change)
        self._change_index = entry.index
        return entry

    def _append(self, data: bytes, change: ConfigurationChange | None, *, is_urgent: bool = True) -> LogEntry:
        entry = LogEntry(self._term, self._log.last_index + 1, data, change)
        self._log.append(entry)
        if is_urgent:
            self._urgent_index = entry.index
        self._needs_flush = True
        return entry

    # ---- replication -------------------------------------------------------------------------------------------

    def has_pending_work(self) -> bool:
        if self._needs_flush or self.confirmed:
            return True
        return self._can_start_read_batch() if self._waiting_reads else False

    def flush(self) -> None:
        """Send pending appends and start the next read batch."""
        if self._needs_flush:
            self._needs_flush = False
            for progress in self.progress.values():
                if progress.node != self._node:
                    self._maybe_send_append(progress)
        if self._waiting_reads:
            self._start_read_batch()

    def _maybe_send_append(self, progress: Progress) -> None:
        """Send the follower at most one append, so that a large backlog does not monopolise this node."""
        last = self._log.last_index
        if progress.may_send() and (progress.next <= last or self._must_send_commit(progress)):
            self._send_append(progress)
            if progress.next <= last and progress.may_send():
                self._needs_flush = True

    def _must_send_commit(self, progress: Progress) -> bool:
        """True if the follower needs the new commit index even if there are no entries to send."""
        return progress.sent_commit < self._urgent_index and progress.sent_commit < self._log.commit

    def _send_append(self, progress: Progress) -> None:
        """Send the entries from `progress.next` onwards, or a snapshot if they have been compacted.

        The append may be empty. Its response still reveals the follower's position.
        """
        log = self._log
        before = progress.next - 1
        before_term = log.term_at(before)
        if before_term is None:
            self._send_snapshot(progress)
            return
        entries: tuple[LogEntry, ...] = ()
        if progress.may_send():
            entries = log.slice(progress.next, log.last_index, self._options.max_append_bytes)
        self._send(
            Message(MessageKind.APPEND, self._node, progress.node, self._term, before, before_term, log.commit, entries)
        )
        progress.record_sent(before + len(entries), log.commit)

    def _send_snapshot(self, progress: Progress) -> None:
        progress.begin_snapshot(self._log.first_index - 1)
        if progress.recent_active:
            self._send(Message(MessageKind.SNAPSHOT, self._node, progress.node, self._term))
        else:
            progress.end_snapshot(ok=False)  # the follower may be down; retry when it responds to a heartbeat

    def announce_commit(self, index: int) -> None:
        """Notify the followers as soon as the entries up to `index` are committed."""
        self._urgent_index = max(self._urgent_index, index)
        self._needs_flush = True

    def on_append_reply(self, message: Message) -> None:
        progress = self.progress.get(message.sender)
        if progress is None:
            return
        progress.recent_active = True
        if message.reject:
            hint = message.hint_index
            if message.hint_term:
                hint, _ = self._log.find_conflict_by_term(hint, message.hint_term)
            if progress.record_rejection(message.index, hint):
                self._send_append(progress)
            return
        if not progress.acknowledge(message.index, self._log.first_index):
            return
        if progress.match > self._log.commit:
            self._advance_commit()
        if progress.next <= self._log.last_index or self._must_send_commit(progress):
            self._needs_flush = True
        if progress.node == self.transferee:
            self._maybe_send_timeout_now(progress)

    def on_persisted(self) -> None:
        """Count the leader's newly persisted entries towards the quorum."""
        own = self.progress.get(self._node)
        if own is not None and own.match < self._log.stable:
            own.match = self._log.stable
            own.next = own.match + 1
            self._advance_commit()

    def _advance_commit(self) -> bool:
        """Commit up to the last entry that a quorum has persisted, if that entry is from the current term.

        Return True if the commit index advanced.
        """
        progress = self.progress
        reached = quorum_value(self._quorum_configuration, lambda node: progress[node].match)
        if reached <= self._log.commit or self._log.term_at(reached) != self._term:
            return False
        self._needs_flush = self._needs_flush or self._log.commit < self._urgent_index
        self._log.commit_to(reached)
        return True

    def report_unreachable(self, node: int) -> None:
        if node in self.progress:
            self.progress[node].record_message_loss()

    def report_snapshot(self, node: int, ok: bool) -> None:
        if node in self.progress:
            self.progress[node].end_snapshot(ok)

    # ---- time --------------------------------------------------------------------------------------------------

    def tick(self) -> bool:
        """Advance the timers by one tick. Return False if no quorum has responded for an election timeout.

        The leader must then step down, because it may have been replaced and clients should stop waiting for it. This
        rule also lets voters ignore candidates while they have a leader, without the group getting stuck.
        """
        self._heartbeat_elapsed += 1
        self._quorum_elapsed += 1
        self._transfer_elapsed += 1
        if self.transferee and self._transfer_elapsed >= self._options.election_ticks:
            self.transferee = 0
        if self._quorum_elapsed >= self._options.election_ticks:
            self._quorum_elapsed = 0
            if not self._check_quorum():
                return False
        if self._heartbeat_elapsed >= self._options.heartbeat_ticks:
            for heartbeat in self.take_heartbeats():
                self._send(heartbeat)
            self._heartbeat_elapsed = 0
        return True

    def take_heartbeats(self) -> list[Message]:
        """Return the periodic heartbeats for all followers, and restart the heartbeat timer after the next tick."""
        self._heartbeat_elapsed = -1
        heartbeats = []
        for node, progress in self.progress.items():
            if node != self._node:
                progress.answered = not progress.has_unacknowledged_entries()
                heartbeats.append(self._build_heartbeat(node))
        return heartbeats

    @property
    def is_settled(self) -> bool:
        """True if the leader has committed an entry in this term and has no pending read, transfer or append."""
        nothing = not (self.transferee or self._waiting_reads or self._batch or self.confirmed or self._needs_flush)
        return nothing and self.has_committed_in_term()

    def resume(self, *, sends_heartbeats: bool) -> None:
        """Resume after a period without ticks, and give the followers a full timeout to respond."""
        self._heartbeat_elapsed = self._quorum_elapsed = 0
        for node, progress in self.progress.items():
            progress.recent_active = True
            if sends_heartbeats:
                self._send_heartbeat(node)

    def _check_quorum(self) -> bool:
        active = {self._node}
        for node, progress in self.progress.items():
            if progress.recent_active:
                active.add(node)
            progress.recent_active = False
        return has_quorum(self._quorum_configuration, active)

    def _send_heartbeat(self, node: int) -> None:
        if node != self._node:
            self._send(self._build_heartbeat(node))

    def _build_heartbeat(self, node: int) -> Message:
        """Build a heartbeat for `node`.

        Every heartbeat carries the number of the read batch in flight, so a lost heartbeat needs no separate retry.
        """
        context = self._read_batch.to_bytes(8, "big") if self._batch else b""
        commit = min(self.progress[node].match, self._log.commit)  # never beyond the follower's log
        return Message(MessageKind.HEARTBEAT, self._node, node, self._term, commit=commit, context=context)

    def on_heartbeat_reply(self, node: int, context: bytes = b"") -> None:
        progress = self.progress.get(node)
        if progress is None:
            return
        progress.recent_active = True
        if context:
            batch = int.from_bytes(context, "big")
            progress.acknowledged_reads = max(progress.acknowledged_reads, batch)
            self._confirm_reads()
        if progress.state is ProgressState.PROBE:
            progress.probe_sent = False
            if progress.match < self._log.last_index or progress.sent_commit < self._log.commit:
                self._send_append(progress)
        elif (
            not progress.answered
            and progress.state is ProgressState.REPLICATE
            and progress.has_unacknowledged_entries()
        ):
            progress.answered = True  # retry at most once per heartbeat
            self._send_append(progress)  # appends are unacknowledged, so check whether any were lost

    # ---- reads -------------------------------------------------------------------------------------------------

    def request_read_index(self, context: bytes) -> None:
        self._waiting_reads.append(context)

    @property
    def has_read_in_flight(self) -> bool:
        return self._batch is not None

    def unconfirmed_reads(self) -> list[bytes]:
        """Return the contexts of all reads that have not been confirmed."""
        return (self._batch[1] if self._batch else []) + self._waiting_reads

    def has_committed_in_term(self) -> bool:
        return self._log.term_at(self._log.commit) == self._term

    def _can_start_read_batch(self) -> bool:
        return bool(self._waiting_reads) and self._batch is None and self.has_committed_in_term()

    def _start_read_batch(self) -> None:
        if not self._can_start_read_batch():
            return
        self._read_batch += 1
        self._batch = self._log.commit, self._waiting_reads
        self._waiting_reads = []
        if self._node in self.progress:  # false once the leader has applied its own removal
            self.progress[self._node].acknowledged_reads = self._read_batch
        for node in all_voters(self._configuration):
            self._send_heartbeat(node)
        self._confirm_reads()

    def _confirm_reads(self) -> None:
        progress = self.progress
        if self._batch is None:
            return
        if quorum_value(self._configuration, lambda node: progress[node].acknowledged_reads) >= self._read_batch:
            (index, contexts), self._batch = self._batch, None
            self.confirmed.extend(ReadState(context, index) for context in contexts)

    # ---- leadership transfer -----------------------------------------------------------------------------------

    def transfer(self, to: int) -> None:
        """Transfer leadership to node `to`: bring its log up to date, then send it TIMEOUT_NOW."""
        if to not in all_voters(self._configuration):
            raise ProposalDropped(f"{to} has no vote: leadership cannot be transferred to it")
        if to == self._node:
            self.transferee = 0
            return
        if to != self.transferee:
            self.transferee = to
            self._transfer_elapsed = 0
            self._maybe_send_timeout_now(self.progress[to])

    def _maybe_send_timeout_now(self, progress: Progress) -> None:
        if progress.match == self._log.last_index:
            self.has_handed_over = True
            self._send(Message(MessageKind.TIMEOUT_NOW, self._node, progress.node, self._term))
        elif progress.may_send():
            self._needs_flush = True

    # ---- membership --------------------------------------------------------------------------------------------

    def switch_configuration(self, configuration: Configuration) -> None:
        """Switch to a new configuration, then recheck commits and reads because the quorum may have shrunk."""
        self._set_configuration(configuration)
        if self.transferee not in all_voters(configuration):
            self.transferee = 0
        self._needs_flush = True
        self._advance_commit()
        self._confirm_reads()

    def _set_configuration(self, configuration: Configuration) -> None:
        self._configuration = configuration
        self._quorum_configuration = exclude_failed_voters(configuration, self._failed, self._node)
        staying = members(configuration)
        for node in [node for node in self.progress if node not in staying]:
            if self.progress[node].may_send() and node != self._node:
                self._send_append(self.progress[node])  # notifies a removed node that its removal is committed
            del self.progress[node]
        for node in staying:
            if node not in self.progress:
                progress = Progress(node, self._log.last_index + 1, self._options.max_inflight)
                if node == self._node:
                    progress.match = self._log.stable
                self.progress[node] = progress
