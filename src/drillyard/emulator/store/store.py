"""A store: the state machine that manages all replicas on one TiKV member.

The I/O layer feeds in time (`tick`), Raft messages (`step`), client requests (`Store.requests`) and PD's scheduling
steps (`apply_scheduling_step`). It then drains `Store.ready` and reports which writes have become durable. It also
delivers the store-level messages that cover many regions (`take_messages` and `on_message`).

- A replica is created by a message from a peer in its region. Once destroyed, it is never recreated with the same or
  a lower peer id. PD never reuses peer ids, so `tombstones` only needs the highest destroyed id per region.
- A replica is destroyed when it applies its own removal, when a message arrives for a newer peer of the region on
  this store, or when a peer with a newer epoch reports that it was removed.
- Only the leader accepts a scheduling step, and only at the step's exact epoch, because PD resends steps and
  duplicates must have no effect. A rejected step returns a reason and changes nothing.
- A split is an entry in the region's log. Each store that applies it creates replicas of the new regions, all at the
  same log position.
- A merge involves the logs of two regions (see `merging` and `merge_progress`).
- Unsafe recovery creates and destroys replicas on PD's instruction, bypassing Raft (see `recovery`).
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Set
from functools import partial

from msgspec import Struct
from msgspec.structs import replace

from drillyard.emulator.raft import Raft
from drillyard.emulator.raft.events import ElectionEvent
from drillyard.emulator.raft.types import MessageKind, RestoredRaftState
from drillyard.emulator.store import proposals, reports
from drillyard.emulator.store.admission import (
    REPLICA_CREATING_KINDS,
    can_accept_snapshot,
    is_sender_removed,
    must_wait_for_split,
)
from drillyard.emulator.store.batched_heartbeats import BatchedHeartbeats, HeartbeatReplies, gather_heartbeats
from drillyard.emulator.store.elections import ElectionLimiter
from drillyard.emulator.store.envelopes import wrap_messages
from drillyard.emulator.store.hibernation import HibernationManager
from drillyard.emulator.store.lease import lease_disabling_clock
from drillyard.emulator.store.merge_progress import MergeProgress
from drillyard.emulator.store.messages import (
    Envelope,
    NewReplica,
    Outbox,
    PendingMerge,
    RegionReady,
    RegionReport,
    TicketOutcome,
)
from drillyard.emulator.store.new_regions import initial_raft_state
from drillyard.emulator.store.pending_votes import PendingVotes
from drillyard.emulator.store.ready import take_ready
from drillyard.emulator.store.recovery import ReplicaControls, StoreRecovery
from drillyard.emulator.store.region import Epoch, Peer, Region, raft_configuration
from drillyard.emulator.store.replica import Replica, live_replicas
from drillyard.emulator.store.requests import RequestRouter
from drillyard.emulator.store.settings import StoreSettings
from drillyard.emulator.store.stale_peers import check_peer_validity
from drillyard.emulator.store.state import WritableState
from drillyard.emulator.store.steps import (
    PeerValidity,
    RegionStep,
)
from drillyard.emulator.store.store_liveness import StorePulse

StoreMessage = StorePulse | BatchedHeartbeats | HeartbeatReplies
# Cached, because enum member lookup is ten times slower on Python 3.11.
_SNAPSHOT, _HEARTBEAT = MessageKind.SNAPSHOT, MessageKind.HEARTBEAT


class RestoredReplica(Struct, frozen=True):
    """A replica's state as loaded from disk."""

    region: Region
    peer_id: int
    raft: RestoredRaftState
    merging: PendingMerge | None = None


class StoreReady(Struct, frozen=True):
    """One region's pending I/O work, together with its log messages (`notes`) and finished requests.

    The finished requests are listed in order, as (ticket, outcome) pairs.
    """

    work: RegionReady
    answers: tuple[TicketOutcome, ...]
    notes: tuple[str, ...]


class Store:
    def __init__(
        self,
        store_id: int,
        settings: StoreSettings,
        random_below: Callable[[int], int],
        tombstones: Mapping[int, int] | None = None,
        now: Callable[[], float] = lease_disabling_clock,
    ) -> None:
        """Create an empty store. `now` returns the monotonic time in seconds and is used for leader leases."""
        self.id = store_id
        self.settings = settings
        self.replicas: dict[int, Replica] = {}
        # Called with the region id for each election event. Set this before calling `restore_replica`.
        self.on_election: Callable[[int, ElectionEvent], None] | None = None
        self._random_below = random_below
        self._now = now
        self._startup_promise_ticks = (
            settings.raft.vote_refusal_ticks
        )  # ticks left on any lease promise made before a restart
        self._outbox = Outbox(tombstones=dict(tombstones or {}))
        self._touched: dict[int, None] = {}
        self._hibernation = HibernationManager((store_id, settings), self.replicas, self._schedule_region)
        self._election_limiter = ElectionLimiter(store_id, self._hibernation.can_reach_quorum)
        self._pending_votes = PendingVotes()
        self._merges = MergeProgress(self.replicas, self._hibernation, self._touched, random_below)
        self.requests = RequestRouter(
            store_id, self.replicas, self._hibernation, self._touched, self._schedule_if_ready
        )
        controls = ReplicaControls(self._wake, self._create_empty_replica, self._destroy)
        self.recovery = StoreRecovery(store_id, self.replicas, controls)
        self._ticks = 0
        self._is_election_near = False
        self._messages: list[StoreMessage] = []

    @property
    def tombstones(self) -> dict[int, int]:
        """The highest peer id destroyed on this store, by region id."""
        return self._outbox.tombstones

    def reconfigure(self, settings: StoreSettings) -> None:
        """Apply new settings to the store and all its replicas."""
        self.settings = settings
        self._hibernation.reconfigure(settings)
        for replica in self.replicas.values():
            replica.settings = settings
            replica.raft.reconfigure(settings.raft)

    def restore_replica(self, found: RestoredReplica) -> Replica:
        """Add a replica that was loaded from disk or has just been created."""
        peer = found.region.peer(found.peer_id) or Peer(found.peer_id, self.id)
        is_alone = [voter.id for voter in found.region.peers] == [found.peer_id]
        promised = 0 if is_alone else max(found.raft.promised, self._startup_promise_ticks)
        raft = Raft(found.peer_id, replace(found.raft, promised=promised), self.settings.raft, self._random_below)
        if self.on_election is not None:
            raft.on_election = partial(self.on_election, found.region.id)
        replica = Replica(found.region, peer, raft, self.settings, self._now)
        replica.merging = found.merging
        replica.growth.is_unknown = found.region.is_initialized
        self.replicas[found.region.id] = replica
        if is_alone:
            raft.campaign()  # the only peer, so there cannot be another leader
        self._touched[found.region.id] = None
        self._hibernation.add_replica(replica)
        return replica

    # ---- time and messages ----

    @property
    def awake_region_ids(self) -> Set[int]:
        """The ids of the regions whose local replicas are not hibernating."""
        return self._hibernation.awake

    def tick(self, count: int = 1) -> None:
        """Advance by `count` ticks, which must not exceed `ticks_until_work`. Only the last tick looks for work."""
        for _ in range(count - 1):
            self._tick_timers_only()
        awake = self._begin_tick()
        for replica in awake:  # before the heartbeats are built, because they carry the requests to hibernate
            self._hibernation.maybe_hibernate(replica)
        awake = [replica for replica in awake if not replica.rest.is_asleep]
        if awake and self._ticks % self.settings.raft.heartbeat_ticks == 0:
            self._messages += gather_heartbeats(self.id, awake, self._now(), self._hibernation.pulses)
        self._tick_replicas(awake)

    def _tick_replicas(self, awake: list[Replica]) -> None:
        """Tick the replicas, except for those that must wait for their turn to start an election."""
        horizon = self.settings.raft.heartbeat_ticks + 1
        restless = [replica for replica in awake if replica.raft.times_out_within(horizon)]
        self._is_election_near = bool(restless)
        impatient = {replica.region.id: replica for replica in restless if replica.raft.times_out_within(1)}
        admitted = self._election_limiter.admit(
            impatient, self.replicas, self.settings.raft.election_ticks, self._ticks
        )
        for replica in awake:
            if not replica.is_installing and (replica.region.id not in impatient or replica.region.id in admitted):
                replica.tick()
                self._after_tick(replica)

    def _tick_timers_only(self) -> None:
        for replica in self._begin_tick():
            if replica.is_installing or replica.raft.times_out_within(1):
                continue  # the next full tick decides whether an election may start
            replica.tick()
            if replica.merging is not None:  # merges are checked on particular ticks
                self._after_tick(replica)

    def _begin_tick(self) -> list[Replica]:
        """Advance the store's own timers, and return the replicas that are awake."""
        self._ticks += 1
        if self._startup_promise_ticks:
            self._startup_promise_ticks -= 1
        self._hibernation.tick(self._outbox)
        self.recovery.tick(self.settings)
        self._pending_votes.tick(self.settings.raft.election_ticks)
        return list(map(self.replicas.__getitem__, sorted(self._hibernation.awake)))

    @property
    def ticks_until_work(self) -> int:
        """How many ticks the caller may wait for, and then run together. Only elections need every tick on time."""
        interval = self.settings.raft.heartbeat_ticks
        return 1 if self._is_election_near else interval - self._ticks % interval

    def _after_tick(self, replica: Replica) -> None:
        raft = replica.raft
        if raft.is_leader:
            reports.check_down_peers(replica, self._outbox)
        elif raft.leader and raft.applied == raft.commit and replica.merging is None:
            return  # the common case: a follower with nothing to do
        replica.resume_applying()
        self._schedule_if_ready(replica)
        if replica.merging is not None and replica.watch.ticks % self.settings.merge_check_ticks == 0:
            self._merges.advance(replica)

    def _schedule_region(self, region_id: int) -> None:
        self._touched[region_id] = None

    def _wake(self, replica: Replica) -> None:
        self._hibernation.wake(replica, has_work=True)
        self._schedule_region(replica.region.id)

    def _schedule_if_ready(self, replica: Replica) -> None:
        """Schedule the replica if it has work to do.

        Many messages, such as redundant acknowledgements, create no work.
        """
        region_id = replica.region.id
        if region_id not in self._touched and (
            replica.has_ready() or replica.has_reported_pending or replica.is_destroyed
        ):
            self._touched[region_id] = None

    def take_messages(self) -> list[StoreMessage]:
        """Remove and return the queued store-level messages, which the caller should send immediately."""
        messages, self._messages = self._messages, []
        messages += self._hibernation.pulses
        self._hibernation.pulses.clear()
        return messages

    def on_message(self, message: StoreMessage) -> tuple[Envelope, ...]:
        """Handle a store-level message, and return any replies to send immediately."""
        if message.to != self.id:
            return ()
        if isinstance(message, StorePulse):
            self._hibernation.on_pulse(message)
            return ()
        self._hibernation.on_contact(message.sender)
        if isinstance(message, BatchedHeartbeats):
            if message.pulse is not None:
                self._hibernation.on_pulse(message.pulse)
            return self._on_heartbeats(message)
        for region_id, peer_id, term in message.followers:
            replica = self.replicas.get(region_id)
            if replica is not None and not replica.rest.is_asleep:
                replica.on_heartbeat_accepted(
                    peer_id, term, None if region_id in message.without_lease else message.asked_at
                )
                if region_id in message.hibernating and replica.is_leader and replica.raft.term == term:
                    replica.rest.agreed.add(peer_id)
                if replica.raft.has_ready() or replica.has_reported_pending:
                    self._touched[region_id] = None
        return ()

    def _on_heartbeats(self, heartbeats: BatchedHeartbeats) -> tuple[Envelope, ...]:
        followers, hibernating = [], []
        answers: list[Envelope] = []
        for envelope in heartbeats.envelopes:
            replica = self.replicas.get(envelope.region_id)
            promises = heartbeats.asked_at is not None and envelope.region_id not in heartbeats.without_lease
            if replica is not None and replica.accept_heartbeat(envelope, promises=promises):
                followers.append((envelope.region_id, replica.me.id, replica.raft.term))
                if envelope.rest:
                    self._hibernation.after_step(replica, envelope)
                if replica.rest.is_asleep:
                    hibernating.append(envelope.region_id)
                elif replica.raft.applied < replica.raft.commit:
                    self._schedule_if_ready(replica)
            else:
                answers += self.step(envelope)
        if followers:
            self._messages.append(
                HeartbeatReplies(
                    self.id,
                    heartbeats.sender,
                    heartbeats.asked_at,
                    tuple(followers),
                    frozenset(hibernating),
                    heartbeats.without_lease,
                )
            )
        return tuple(answers)

    def step(self, envelope: Envelope) -> tuple[Envelope, ...]:
        """Handle a Raft message from another store, and return any replies to send immediately."""
        if envelope.to.store_id != self.id:
            return ()
        self._hibernation.on_contact(envelope.sender.store_id)
        if envelope.message is None:
            self._on_removal_notice(envelope)
            return ()
        if envelope.to.id <= self._outbox.tombstones.get(envelope.region_id, 0):
            return ()
        replica = self.replicas.get(envelope.region_id)
        if replica is not None and envelope.to.id > replica.me.id:
            if not replica.is_installing:
                self._destroy(replica)
            return ()  # the sender will retry after the old replica has been destroyed
        if replica is None:
            if envelope.message.kind not in REPLICA_CREATING_KINDS or must_wait_for_split(
                envelope, self.replicas, self._pending_votes
            ):
                return ()
            replica = self._create_replica(envelope)
        elif envelope.to.id < replica.me.id or replica.is_destroyed:
            return ()
        elif is_sender_removed(envelope, replica):
            return (Envelope(replica.region.id, replica.region.epoch, replica.me, envelope.sender, None),)
        if envelope.message.kind is _SNAPSHOT and not can_accept_snapshot(envelope, self.replicas, self._outbox):
            return ()
        self._hibernation.before_step(replica, envelope)
        replica.step(envelope)
        self._hibernation.after_step(replica, envelope)
        # A follower answers a heartbeat without a Ready, unless it is new, installing a snapshot or stepping down.
        is_steady = not (replica.is_record_due or replica.is_installing or replica.has_led)
        answers_at_once = envelope.message.kind is _HEARTBEAT and is_steady
        replies = wrap_messages(replica, replica.raft.take_messages()) if answers_at_once else ()
        self._schedule_if_ready(replica)
        return replies

    def _create_replica(self, envelope: Envelope) -> Replica:
        """Create an uninitialised replica, to which the leader will send a snapshot.

        The replica adopts the sender's epoch, so that peers with an older epoch do not mistake it for a removed peer.
        The message's key range is kept too, for looking up the region in PD if the other peers go silent.
        """
        start, end = envelope.range or (b"", b"")
        unknown = Region(envelope.region_id, start, end, envelope.epoch)
        return self.restore_replica(
            RestoredReplica(unknown, envelope.to.id, RestoredRaftState(raft_configuration(unknown)))
        )

    def _create_empty_replica(self, region: Region, peer_id: int) -> Replica:
        replica = self.restore_replica(RestoredReplica(region, peer_id, initial_raft_state(region)))
        replica.is_new = replica.is_record_due = True
        return replica

    def _on_removal_notice(self, envelope: Envelope) -> None:
        replica = self.replicas.get(envelope.region_id)
        if replica is None or replica.me.id != envelope.to.id or replica.is_installing:
            return
        if envelope.epoch.conf_ver >= replica.region.epoch.conf_ver:
            self._destroy(replica)

    def _destroy(self, replica: Replica) -> None:
        self._hibernation.remove_replica(replica)
        replica.destroy(self._outbox)
        self._touched[replica.region.id] = None

    def report_unreachable(self, store_id: int) -> None:
        self._hibernation.mark_store_suspected(store_id)
        for region_id, replica in self.replicas.items():
            if replica.rest.is_asleep:
                continue  # a hibernating replica has no messages in flight
            peer = replica.region.peer_on(store_id)
            if peer is not None and replica.is_leader:
                replica.raft.report_unreachable(peer.id)
                self._touched[region_id] = None

    def report_snapshot(self, region_id: int, peer_id: int, ok: bool) -> None:
        replica = self.replicas.get(region_id)
        if replica is not None:
            self._hibernation.wake(replica)
            replica.raft.report_snapshot(peer_id, ok)
            self._touched[region_id] = None

    def is_leader_of(self, region_id: int) -> bool:
        replica = self.replicas.get(region_id)
        return replica is not None and replica.is_leader

    def announce_commit(self, region_id: int, index: int) -> None:
        """Make the local leader notify its followers as soon as entry `index` is committed.

        Call this when a follower is waiting to apply that entry.
        """
        replica = self.replicas.get(region_id)
        if replica is not None:
            replica.raft.announce_commit(index)
            self._schedule_if_ready(replica)

    # ---- PD ----

    def apply_scheduling_step(self, step: RegionStep) -> str:
        """Execute a PD scheduling step. Return the rejection reason, or an empty string on success."""
        replica = self.replicas.get(step.region_id)
        if replica is None or replica.is_destroyed:
            return "the region is not on this store"
        if not replica.is_leader or replica.me.id != step.peer_id:
            return "this peer does not lead the region"
        if replica.raft.failed:
            return "unsafe recovery is in progress for the region"
        if step.epoch != replica.region.epoch:
            return (
                f"the step is for epoch {_format_epoch(step.epoch)}, but the region is at "
                f"{_format_epoch(replica.region.epoch)}"
            )
        self._hibernation.catch_up_clock(replica)
        replica.propose_batched_writes(self._outbox)  # the batched writes arrived before this step
        reason = proposals.propose_step(step, replica, self.replicas)
        if not reason:  # a rejected step must not keep the region awake, because PD keeps resending it
            self._hibernation.wake(replica, has_work=True)
            self._touched[step.region_id] = None
        return reason

    def take_regions_to_report(self) -> set[int]:
        """Return and clear the ids of the regions that need an immediate heartbeat to PD."""
        due, self._outbox.reports_due = self._outbox.reports_due, set()
        return due

    def build_region_report(self, region_id: int, *, may_be_candidate: bool = False) -> RegionReport | None:
        replica = self.replicas.get(region_id)
        if replica is None or replica.is_destroyed:
            return None
        self._hibernation.catch_up_clock(replica)
        return reports.build_region_report(replica, may_be_candidate=may_be_candidate)

    def leaderless_replicas(self) -> list[tuple[Region, int]]:
        """Return (region, peer id) for each replica that has had no leader for a long time.

        The caller should check with PD whether these replicas have been removed from their regions.
        """
        limit = self.settings.leader_missing_ticks
        return [
            (replica.region, replica.me.id)
            for replica in live_replicas(self.replicas)
            if replica.leaderless_ticks >= limit and not replica.is_installing
        ]

    def validate_peer(
        self, region_id: int, peer_id: int, known: Mapping[int, Region], covering: Region | None
    ) -> PeerValidity:
        """Destroy a leaderless replica if PD's response shows that it is stale (see `stale_peers`)."""
        replica = self._find_replica(region_id, peer_id)
        if replica is None or replica.is_destroyed or replica.is_installing or replica.leaderless_ticks == 0:
            return PeerValidity.VALID
        replica.leaderless_ticks = 0  # validate again after another full interval
        found = check_peer_validity(replica, self.replicas, known, covering)
        if found is PeerValidity.STALE:
            self._destroy(replica)
        return found

    # ---- output ----

    @property
    def has_ready(self) -> bool:
        return bool(self._touched)

    @property
    def has_output(self) -> bool:
        """True if `Store.ready`, `take_messages` or `Store.take_regions_to_report` has anything to return."""
        return bool(self._touched or self._messages or self._outbox.reports_due or self._hibernation.pulses)

    def has_new_snapshot(self, region_id: int) -> bool:
        """True if the region has received a snapshot that `Store.ready` has not processed yet."""
        replica = self.replicas.get(region_id)
        is_due = replica is not None and replica.has_pending_snapshot and not replica.is_destroyed
        return is_due and region_id in self._touched

    def ready(self, state: WritableState) -> Iterable[StoreReady]:
        """Yield the pending work of each region. The caller must execute each item before requesting the next.

        If the caller stops early, the next call yields the remaining work.
        """
        for region_id in tuple(self._touched):
            del self._touched[region_id]
            replica = self.replicas.get(region_id)
            if replica is None:
                continue
            if replica.is_destroyed:
                yield self._destroy_replica(
                    replica, RegionReady(replica.region, replica.me.id, destroyed=True, has_record=True)
                )
                continue
            if replica.has_ready():
                leads, merging = replica.raft.is_leader, replica.merging
                work = take_ready(replica, state, self._outbox, self.replicas)
                for made in work.made:
                    self._create_from_split(made, leads)
                for source, peer_id in work.merged:
                    self._remove_merged_replica(source, peer_id)
                reports.schedule_report_after_ready(replica, work, self._outbox)
                try:
                    yield self._destroy_replica(replica, work) if work.destroyed else self._build_store_ready(work)
                finally:
                    if replica.merging is not None:
                        self._merges.resume_target(replica, is_new=merging is None)
                    if replica.has_ready():
                        self._touched[region_id] = None
            elif replica.has_reported_pending:
                reports.schedule_report_if_changed(
                    replica, self._outbox
                )  # a pending peer may have caught up without producing a Ready

    def _create_from_split(self, made: NewReplica, leads: bool) -> None:
        """Create the replica of a newly split region. The I/O layer persists it in the same batch as the split.

        The parent region's leader starts an election immediately, because the other peers apply the split at about
        the same time.
        """
        region = made.region
        known = self.replicas.get(region.id)
        start = initial_raft_state(region, made.state)
        if known is not None:
            self._hibernation.remove_replica(known)
            known.destroy(self._outbox)
            start = replace(start, number=known.raft.ready_number, promised=known.raft.promised_ticks)
        replica = self.restore_replica(RestoredReplica(region, made.peer_id, start))
        if leads:
            replica.raft.campaign()
        for vote_request in self._pending_votes.take(region.id):
            if vote_request.to.id == made.peer_id:
                replica.step(vote_request)

    def _remove_merged_replica(self, source: Region, peer_id: int) -> None:
        self.tombstones[source.id] = max(self.tombstones.get(source.id, 0), peer_id)
        self._hibernation.remove_replica(self.replicas.pop(source.id))

    def _destroy_replica(self, replica: Replica, work: RegionReady) -> StoreReady:
        region_id = replica.region.id
        self.tombstones[region_id] = max(self.tombstones.get(region_id, 0), replica.me.id)
        self._hibernation.remove_replica(replica)
        del self.replicas[region_id]
        self._outbox.notes.append(f"region {region_id}: peer {replica.me.id} is destroyed")
        return self._build_store_ready(work)

    def _build_store_ready(self, work: RegionReady) -> StoreReady:
        if not self._outbox.answers and not self._outbox.notes:
            return StoreReady(work, (), ())
        answers = tuple(
            [(ticket, self.requests.with_adjacent_regions(outcome)) for ticket, outcome in self._outbox.answers]
        )
        store_ready = StoreReady(work, answers, tuple(self._outbox.notes))
        self._outbox.answers.clear()
        self._outbox.notes.clear()
        return store_ready

    def on_persisted(self, region_id: int, peer_id: int, number: int) -> None:
        replica = self._find_replica(region_id, peer_id)
        if replica is not None:
            replica.raft.mark_persisted(number)
            self._schedule_if_ready(replica)

    def on_snapshot_installed(self, region_id: int, peer_id: int, number: int) -> None:
        replica = self._find_replica(region_id, peer_id)
        if replica is not None:
            replica.on_snapshot_installed(number)
            self._touched[region_id] = None

    def _find_replica(self, region_id: int, peer_id: int) -> Replica | None:
        """Return the replica with this region id and peer id, or None if it has been removed or replaced."""
        replica = self.replicas.get(region_id)
        return replica if replica is not None and replica.me.id == peer_id else None


def _format_epoch(epoch: Epoch) -> str:
    return f"version {epoch.version} conf_ver {epoch.conf_ver}"
