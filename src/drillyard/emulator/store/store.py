"""A store: every replica that lives on one member, and the rules between them. Pure: tick, step, ready.

The shell brings time (`tick`), Raft messages (`step`), clients' requests (`requests`) and PD's steps
(`apply_step`), then takes `ready` until there is none, and reports what became durable. It also carries what stores
send each other for many regions at once (`take_messages`, `on_message`).

Rules:
- A replica is made by a message from a peer of its region, and never again under the same or a lower peer id once it
  was destroyed: PD gives each peer id away once, so `tombstones` keeps the highest dead id for each region.
- A replica leaves when it applies its own removal, when a newer peer of the region on this store is spoken to, or when
  a peer with a newer epoch says that it is out.
- PD's steps are taken only by the leader and only under exactly the epoch that they name: PD repeats them, and a
  repeated step must have no effect. A step that is declined says why, and changes nothing.
- A split is an entry of the region's log: each store that applies it has the new regions' replicas from then on, all
  at the same place of their logs.
- A merge is decided by two logs (see `merging` and `merge_progress`).
- An unsafe recovery makes and destroys replicas on PD's word alone (see `recovery`).
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Set
from functools import partial

from msgspec import Struct
from msgspec.structs import replace

from drillyard.emulator.raft import Raft
from drillyard.emulator.raft.events import ElectionEvent
from drillyard.emulator.raft.types import MessageKind, Restored
from drillyard.emulator.store import proposals, reports
from drillyard.emulator.store.admission import CREATING_KINDS, has_room_for, is_removed, must_wait_for_split
from drillyard.emulator.store.campaigns import Campaigns
from drillyard.emulator.store.hibernation import Hibernation
from drillyard.emulator.store.lease import no_clock
from drillyard.emulator.store.merge_progress import MergeProgress
from drillyard.emulator.store.messages import (
    Answer,
    Envelope,
    Merging,
    NewReplica,
    Outbox,
    RegionReady,
    RegionReport,
)
from drillyard.emulator.store.neighbours import Pulse
from drillyard.emulator.store.new_regions import beginning
from drillyard.emulator.store.pending_votes import PendingVotes
from drillyard.emulator.store.ready import take_ready
from drillyard.emulator.store.recovery import ReplicaControls, StoreRecovery
from drillyard.emulator.store.region import Epoch, Peer, Region, configuration_of
from drillyard.emulator.store.replica import Replica, live
from drillyard.emulator.store.requests import Requests
from drillyard.emulator.store.settings import StoreSettings
from drillyard.emulator.store.shared_heartbeats import HeartbeatReplies, SharedHeartbeats, gather_heartbeats
from drillyard.emulator.store.stale_peers import validity
from drillyard.emulator.store.state import WritableState
from drillyard.emulator.store.steps import (
    PeerValidity,
    RegionStep,
)

StoreMessage = Pulse | SharedHeartbeats | HeartbeatReplies


class RestoredReplica(Struct, frozen=True):
    """One replica as found on disk."""

    region: Region
    peer_id: int
    raft: Restored
    merging: Merging | None = None


class StoreReady(Struct, frozen=True):
    """One region's work, and what there is to say. Answers: each ticket with its outcome, in order."""

    work: RegionReady
    answers: tuple[Answer, ...]
    notes: tuple[str, ...]


class Store:
    def __init__(
        self,
        store_id: int,
        settings: StoreSettings,
        random_below: Callable[[int], int],
        tombstones: Mapping[int, int] | None = None,
        now: Callable[[], float] = no_clock,
    ) -> None:
        """`now`: seconds on a clock that never goes back, for leases."""
        self.id = store_id
        self.settings = settings
        self.replicas: dict[int, Replica] = {}
        self.on_election: Callable[[int, ElectionEvent], None] | None = None  # with the region; set before `restore`
        self._random_below = random_below
        self._now = now
        self._promised = settings.raft.promise_ticks  # what replicas may have promised before this store began
        self._box = Outbox(tombstones=dict(tombstones or {}))
        self._touched: dict[int, None] = {}
        self._hibernation = Hibernation((store_id, settings), self.replicas, self._touch)
        self._campaigns = Campaigns(store_id, self._hibernation.reaches_quorum)
        self._pending_votes = PendingVotes()
        self._merges = MergeProgress(self.replicas, self._hibernation, self._touched, random_below)
        self.requests = Requests(store_id, self.replicas, self._hibernation, self._touched, self._mark_if_due)
        controls = ReplicaControls(self._wake, self._create_empty, self._destroy)
        self.recovery = StoreRecovery(store_id, self.replicas, controls)
        self._ticks = 0
        self._messages: list[StoreMessage] = []

    @property
    def tombstones(self) -> dict[int, int]:
        """The highest peer id that died here, for each region."""
        return self._box.tombstones

    def reconfigure(self, settings: StoreSettings) -> None:
        """Other timings and limits from now on, for every replica."""
        self.settings = settings
        self._hibernation.reconfigure(settings)
        for replica in self.replicas.values():
            replica.settings = settings
            replica.raft.reconfigure(settings.raft)

    def restore(self, found: RestoredReplica) -> Replica:
        """Takes up a replica from disk, or the first region that was just written there."""
        peer = found.region.peer(found.peer_id) or Peer(found.peer_id, self.id)
        is_alone = [voter.id for voter in found.region.peers] == [found.peer_id]
        promised = 0 if is_alone else max(found.raft.promised, self._promised)
        raft = Raft(found.peer_id, replace(found.raft, promised=promised), self.settings.raft, self._random_below)
        if self.on_election is not None:
            raft.on_election = partial(self.on_election, found.region.id)
        replica = Replica(found.region, peer, raft, self.settings, self._now)
        replica.merging = found.merging
        replica.growth.is_unknown = found.region.is_initialized
        self.replicas[found.region.id] = replica
        if is_alone:
            raft.campaign()  # nobody else can have led meanwhile
        self._touched[found.region.id] = None
        self._hibernation.contact(replica)
        return replica

    # ---- time and messages ----

    @property
    def awake(self) -> Set[int]:
        """The regions whose replicas here do not sleep."""
        return self._hibernation.awake

    def tick(self) -> None:
        self._promised = max(0, self._promised - 1)
        self._hibernation.tick(self._box)
        self.recovery.tick(self.settings)
        self._pending_votes.tick(self.settings.raft.election_ticks)
        awake = [(region_id, self.replicas[region_id]) for region_id in sorted(self._hibernation.awake)]
        self._ticks += 1
        if awake and self._ticks % self.settings.raft.heartbeat_ticks == 0:
            self._messages += gather_heartbeats(self.id, (replica for _, replica in awake), self._now())
        impatient = {region_id: replica for region_id, replica in awake if replica.raft.is_impatient}
        admitted = self._campaigns.admit(impatient, self.replicas, self.settings.raft.election_ticks)
        for region_id, replica in awake:
            if not replica.is_installing and (region_id not in impatient or region_id in admitted):
                self._tick_replica(replica)

    def _tick_replica(self, replica: Replica) -> None:
        raft = replica.raft
        replica.tick()
        self._hibernation.consider(replica)
        if raft.is_leader:
            reports.check_down_peers(replica, self._box)
        elif raft.leader and raft.applied == raft.commit and replica.merging is None:
            return  # most replicas: a follower that has nothing to do
        replica.resume()
        self._mark_if_due(replica)
        if replica.merging is not None and replica.watch.ticks % self.settings.merge_check_ticks == 0:
            self._merges.advance(replica)

    def _touch(self, region_id: int) -> None:
        self._touched[region_id] = None

    def _wake(self, replica: Replica) -> None:
        self._hibernation.wake(replica, has_work=True)
        self._touch(replica.region.id)

    def _mark_if_due(self, replica: Replica) -> None:
        """Much of what is said to a replica, such as an acknowledgement that decides nothing, leaves nothing to do."""
        region_id = replica.region.id
        if region_id not in self._touched and (
            replica.has_ready or replica.has_reported_pending or replica.is_destroyed
        ):
            self._touched[region_id] = None

    def take_messages(self) -> list[StoreMessage]:
        """For other stores, to be sent at once."""
        messages, self._messages = self._messages, []
        messages += self._hibernation.take_pulses()
        return messages

    def on_message(self, message: StoreMessage) -> tuple[Envelope, ...]:
        """What comes back is to be sent at once."""
        if message.to != self.id:
            return ()
        if isinstance(message, Pulse):
            self._hibernation.take_pulse(message)
            return ()
        self._hibernation.on_contact(message.sender)
        if isinstance(message, SharedHeartbeats):
            return self._on_heartbeats(message)
        for region_id, peer_id, term in message.followers:
            replica = self.replicas.get(region_id)
            if replica is not None and not replica.rest.is_asleep:
                replica.on_heartbeat_accepted(peer_id, term, message.asked_at)
                self._mark_if_due(replica)
        return ()

    def _on_heartbeats(self, heartbeats: SharedHeartbeats) -> tuple[Envelope, ...]:
        followers, promises = [], heartbeats.asked_at is not None
        answers: list[Envelope] = []
        for envelope in heartbeats.envelopes:
            replica = self.replicas.get(envelope.region_id)
            if replica is not None and replica.accept_heartbeat(envelope, promises=promises):
                followers.append((envelope.region_id, replica.me.id, replica.raft.term))
                if replica.raft.applied < replica.raft.commit:
                    self._mark_if_due(replica)
            else:
                answers += self.step(envelope)
        if followers:
            self._messages.append(HeartbeatReplies(self.id, heartbeats.sender, heartbeats.asked_at, tuple(followers)))
        return tuple(answers)

    def step(self, envelope: Envelope) -> tuple[Envelope, ...]:
        """Takes a message from another store; what comes back is to be sent at once."""
        if envelope.to.store_id != self.id:
            return ()
        self._hibernation.on_contact(envelope.sender.store_id)
        if envelope.message is None:
            self._leave(envelope)
            return ()
        if envelope.to.id <= self._box.tombstones.get(envelope.region_id, 0):
            return ()
        replica = self.replicas.get(envelope.region_id)
        if replica is not None and envelope.to.id > replica.me.id:
            if not replica.is_installing:
                self._destroy(replica)
            return ()  # the sender will say it again when the old replica is gone
        if replica is None:
            if envelope.message.kind not in CREATING_KINDS or must_wait_for_split(
                envelope, self.replicas, self._pending_votes
            ):
                return ()
            replica = self._create_replica(envelope)
        elif envelope.to.id < replica.me.id or replica.is_destroyed:
            return ()
        elif is_removed(envelope, replica):
            return (Envelope(replica.region.id, replica.region.epoch, replica.me, envelope.sender, None),)
        if envelope.message.kind is MessageKind.SNAPSHOT and not has_room_for(envelope, self.replicas, self._box):
            return ()
        self._hibernation.before_step(replica, envelope)
        replica.step(envelope)
        self._hibernation.after_step(replica, envelope)
        self._mark_if_due(replica)
        return ()

    def _create_replica(self, envelope: Envelope) -> Replica:
        """A replica that holds nothing yet; the leader will send it a snapshot.

        It carries the epoch of the sender, under which it is in the region: a peer that does not know of it yet
        has an older one, and must not take it for removed. By the range that was spoken of it learns what became of
        the region when nobody speaks to it any more.
        """
        start, end = envelope.range or (b"", b"")
        unknown = Region(envelope.region_id, start, end, envelope.epoch)
        return self.restore(RestoredReplica(unknown, envelope.to.id, Restored(configuration_of(unknown))))

    def _create_empty(self, region: Region, peer_id: int) -> Replica:
        replica = self.restore(RestoredReplica(region, peer_id, beginning(region)))
        replica.is_new = replica.is_record_due = True
        return replica

    def _leave(self, envelope: Envelope) -> None:
        replica = self.replicas.get(envelope.region_id)
        if replica is None or replica.me.id != envelope.to.id or replica.is_installing:
            return
        if envelope.epoch.conf_ver >= replica.region.epoch.conf_ver:
            self._destroy(replica)

    def _destroy(self, replica: Replica) -> None:
        self._hibernation.forget(replica)
        replica.destroy(self._box)
        self._touched[replica.region.id] = None

    def report_unreachable(self, store_id: int) -> None:
        self._hibernation.suspect(store_id)
        for region_id, replica in self.replicas.items():
            if replica.rest.is_asleep:
                continue  # nothing was under way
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

    def leads(self, region_id: int) -> bool:
        replica = self.replicas.get(region_id)
        return replica is not None and replica.is_leader

    def announce(self, region_id: int, index: int) -> None:
        """A follower waits until it may apply this entry; its leader here notifies it at once."""
        replica = self.replicas.get(region_id)
        if replica is not None:
            replica.raft.announce(index)
            self._mark_if_due(replica)

    # ---- PD ----

    def apply_step(self, step: RegionStep) -> str:
        """Carries out one of PD's steps. The answer is empty, or why the step is declined."""
        replica = self.replicas.get(step.region_id)
        if replica is None or replica.is_destroyed:
            return "the region is not here"
        if not replica.is_leader or replica.me.id != step.peer_id:
            return "this peer does not lead the region"
        if replica.raft.failed:
            return "the region is in an unsafe recovery"
        if step.epoch != replica.region.epoch:
            return f"the step is for epoch {_show(step.epoch)}, the region is at {_show(replica.region.epoch)}"
        self._hibernation.pass_time(replica)
        replica.propose_gathered(self._box)  # they came first
        reason = proposals.carry_out(step, replica, self.replicas)
        if not reason:  # PD repeats what is declined: that is no work
            self._hibernation.wake(replica, has_work=True)
            self._touched[step.region_id] = None
        return reason

    def reports_due(self) -> set[int]:
        """The regions that are to be reported to PD at once."""
        due, self._box.reports_due = self._box.reports_due, set()
        return due

    def report(self, region_id: int, *, may_be_candidate: bool = False) -> RegionReport | None:
        replica = self.replicas.get(region_id)
        if replica is None or replica.is_destroyed:
            return None
        self._hibernation.pass_time(replica)
        return reports.report(replica, may_be_candidate=may_be_candidate)

    def leaderless(self) -> list[tuple[Region, int]]:
        """Replicas, with their peers' ids, of which PD is to say whether they still belong to their regions."""
        limit = self.settings.leader_missing_ticks
        return [
            (replica.region, replica.me.id)
            for replica in live(self.replicas)
            if replica.leaderless_ticks >= limit and not replica.is_installing
        ]

    def validate(
        self, region_id: int, peer_id: int, known: Mapping[int, Region], covering: Region | None
    ) -> PeerValidity:
        """Destroy a leaderless replica if PD's answer shows that it is stale (see `stale_peers`)."""
        replica = self._same(region_id, peer_id)
        if replica is None or replica.is_destroyed or replica.is_installing or replica.leaderless_ticks == 0:
            return PeerValidity.VALID
        replica.leaderless_ticks = 0  # it is asked again after as long
        found = validity(replica, self.replicas, known, covering)
        if found is PeerValidity.STALE:
            self._destroy(replica)
        return found

    # ---- output ----

    @property
    def has_ready(self) -> bool:
        return bool(self._touched)

    @property
    def has_output(self) -> bool:
        """Whether there is anything to take: by `ready`, `take_messages` or `reports_due`."""
        return bool(self._touched or self._messages or self._box.reports_due or self._hibernation.has_pulses)

    def has_new_snapshot(self, region_id: int) -> bool:
        """Whether a snapshot of the region has come that no `ready` has dealt with yet."""
        replica = self.replicas.get(region_id)
        is_due = replica is not None and replica.awaits_install and not replica.is_destroyed
        return is_due and region_id in self._touched

    def ready(self, state: WritableState) -> Iterable[StoreReady]:
        """The work of every region that has some, one at a time: carry each out before taking the next.

        Who stops half-way finds the rest later.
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
            if replica.has_ready:
                leads, merging = replica.raft.is_leader, replica.merging
                work = take_ready(replica, state, self._box, self.replicas)
                for made in work.made:
                    self._create_from_split(made, leads)
                for source, peer_id in work.merged:
                    self._forget_merged(source, peer_id)
                reports.check_report_after(replica, work, self._box)
                try:
                    yield self._destroy_replica(replica, work) if work.destroyed else self._with_answers(work)
                finally:
                    if replica.merging is not None:
                        self._merges.resume_target(replica, is_new=merging is None)
                    if replica.has_ready:
                        self._touched[region_id] = None
            elif replica.has_reported_pending:
                reports.check_report(
                    replica, self._box
                )  # the answer that caught it up may have left nothing else to do

    def _create_from_split(self, made: NewReplica, leads: bool) -> None:
        """A region that was cut off one here, whose beginning the shell writes with the split.

        Who led the old region asks for votes at once: the others apply the split at about the same time.
        """
        region = made.region
        known = self.replicas.get(region.id)
        start = beginning(region, made.state)
        if known is not None:
            self._hibernation.forget(known)
            known.destroy(self._box)
            start = replace(start, number=known.raft.number, promised=known.raft.promised)
        replica = self.restore(RestoredReplica(region, made.peer_id, start))
        if leads:
            replica.raft.campaign()
        for question in self._pending_votes.take(region.id):
            if question.to.id == made.peer_id:
                replica.step(question)

    def _forget_merged(self, source: Region, peer_id: int) -> None:
        self.tombstones[source.id] = max(self.tombstones.get(source.id, 0), peer_id)
        self._hibernation.forget(self.replicas.pop(source.id))

    def _destroy_replica(self, replica: Replica, work: RegionReady) -> StoreReady:
        region_id = replica.region.id
        self.tombstones[region_id] = max(self.tombstones.get(region_id, 0), replica.me.id)
        self._hibernation.forget(replica)
        del self.replicas[region_id]
        self._box.notes.append(f"region {region_id}: peer {replica.me.id} is destroyed")
        return self._with_answers(work)

    def _with_answers(self, work: RegionReady) -> StoreReady:
        if not self._box.answers and not self._box.notes:
            return StoreReady(work, (), ())
        answers = tuple([(ticket, self.requests.with_neighbours(outcome)) for ticket, outcome in self._box.answers])
        store_ready = StoreReady(work, answers, tuple(self._box.notes))
        self._box.answers.clear()
        self._box.notes.clear()
        return store_ready

    def persisted(self, region_id: int, peer_id: int, number: int) -> None:
        replica = self._same(region_id, peer_id)
        if replica is not None:
            replica.raft.persisted(number)
            self._mark_if_due(replica)

    def installed(self, region_id: int, peer_id: int, number: int) -> None:
        replica = self._same(region_id, peer_id)
        if replica is not None:
            replica.installed(number)
            self._touched[region_id] = None

    def _same(self, region_id: int, peer_id: int) -> Replica | None:
        """The replica that the shell means, unless it was destroyed meanwhile."""
        replica = self.replicas.get(region_id)
        return replica if replica is not None and replica.me.id == peer_id else None


def _show(epoch: Epoch) -> str:
    return f"version {epoch.version} conf_ver {epoch.conf_ver}"
