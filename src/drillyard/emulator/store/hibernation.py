"""Hibernated regions: the replicas of an idle region stop ticking and sending messages, as in TiKV.

A region is idle when every peer has applied all proposals, and no read, leader transfer or membership change is in
progress. The leader of an idle region adds a hibernation request to its heartbeats after one election timeout without
work. It skips this delay if the region has had no work since the election. A follower that has applied the same log
hibernates and acknowledges the request. The leader hibernates once all its peers have acknowledged.

- Safety never depends on hibernation. A hibernating follower still honours the leader's lease. A hibernating leader
  still needs a heartbeat round to read and a quorum to write, so a deposed leader can do no harm.
- A client request, a PD scheduling step or any message other than a hibernation message wakes the replica. A leader
  that wakes for a request wakes its peers with that request's messages or its next heartbeats. Otherwise it sends
  heartbeats immediately, which request hibernation again.
- When a store goes silent (see `store_liveness`), the followers in the regions that it led wake up and hold
  elections. The elections are staggered across regions and across the peers of each region.
- A leader does not wait for peers on a silent store if a quorum is hibernating on reachable stores. Otherwise one
  dead store would keep every region awake. Such leaders still report the down peers to PD, and they wake in batches
  when the store returns.
- A hibernating replica's clock is stopped. `catch_up_clock` advances the clock before the replica is used.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from itertools import islice

from drillyard.emulator.raft.configuration import all_voters, has_quorum
from drillyard.emulator.raft.progress import ProgressState
from drillyard.emulator.raft.types import MessageKind
from drillyard.emulator.store.messages import Envelope, Outbox
from drillyard.emulator.store.region import hash_region_id
from drillyard.emulator.store.replica import Replica
from drillyard.emulator.store.reports import schedule_report_if_changed
from drillyard.emulator.store.settings import StoreSettings
from drillyard.emulator.store.store_liveness import StoreAlarm, StoreFailure, StoreLivenessMonitor, StorePulse

MAX_WAKING_LEADERS = 50
_VOTE_REQUESTS = (MessageKind.PRE_VOTE, MessageKind.VOTE)


def peer_down_ticks(settings: StoreSettings) -> int:
    return settings.max_peer_down_s * 1000 // settings.tick_ms


class HibernationManager:
    """Manages the hibernation of one store's replicas.

    `touch` is called with a region id whenever that region's replica has work to do.
    """

    def __init__(
        self,
        store: tuple[int, StoreSettings],
        replicas: Mapping[int, Replica],
        touch: Callable[[int], None],
    ) -> None:
        store_id, settings = store
        self._settings = settings
        self._replicas = replicas
        self._touch = touch
        self._neighbours = StoreLivenessMonitor(store_id, settings.raft, peer_down_ticks(settings))
        self.pulses: list[StorePulse] = []  # waiting to be sent; the store removes them
        self._leaders_to_wake: dict[int, None] = {}  # queue of leaders with a peer that is reachable again
        self._waking_leaders: dict[int, int] = {}  # region id -> tick at which its leader was woken
        self.awake: set[int] = set()  # ids of the regions that tick; hibernating regions cost nothing per tick

    def reconfigure(self, settings: StoreSettings) -> None:
        self._settings = settings
        self._neighbours.reconfigure(settings.raft, peer_down_ticks(settings))
        if not settings.hibernate:
            for replica in self._replicas.values():
                self.wake(replica)

    # ---- time ----

    def tick(self, box: Outbox) -> None:
        """Wake queued leaders, handle failures of other stores, and queue keepalive messages (`StorePulse`).

        Call this before ticking the replicas.
        """
        if self._waking_leaders or self._leaders_to_wake:
            self._wake_waiting_leaders()
        for alarm in self._neighbours.tick():
            self._handle_store_failure(alarm, box)
        self.pulses += self._neighbours.take_due_pulses()

    def _handle_store_failure(self, alarm: StoreAlarm, box: Outbox) -> None:
        if alarm.trouble is StoreFailure.DOWN:
            for region_id in alarm.led_here:
                self.catch_up_clock(self._replicas[region_id])
                schedule_report_if_changed(self._replicas[region_id], box)
            return
        for region_id in alarm.led_there:
            replica = self._replicas[region_id]
            self._on_leader_lost(replica)
        for region_id in alarm.led_here:
            if not self.can_reach_quorum(self._replicas[region_id]):
                self.wake(self._replicas[region_id])

    def can_reach_quorum(self, replica: Replica) -> bool:
        """True if a quorum of the replica's peers is on reachable stores."""
        others = (peer for peer in replica.region.peers if peer.id != replica.me.id)
        alive = {peer.id for peer in others if not self._neighbours.is_silent(peer.store_id)}
        return has_quorum(replica.raft.configuration, alive | {replica.me.id})

    def _on_leader_lost(self, replica: Replica) -> None:
        """Wake a hibernating follower that has lost its leader, and schedule an election."""
        self.wake(replica)
        replica.raft.suspect_leader(self._election_delay_ticks(replica))

    def _election_delay_ticks(self, replica: Replica) -> int:
        """Return the number of ticks to wait before starting an election after the leader's store goes silent.

        Each voter gets its own slot within the election timeout. The order differs between regions, so that the new
        leaders are spread across stores. The first voter starts immediately, because the store already limits
        concurrent elections (see `MAX_ELECTION_WINDOW`).
        """
        raft = replica.raft
        others = sorted(all_voters(raft.configuration) - {raft.leader})
        if raft.node not in others:
            return self._settings.raft.election_ticks
        part = max(1, self._settings.raft.election_ticks // len(others))
        place = (others.index(raft.node) + hash_region_id(replica.region.id)) % len(others)
        return 1 + place * part

    # ---- waking up ----

    def wake(self, replica: Replica, *, has_work: bool = False) -> None:
        rest = replica.rest
        if has_work:
            rest.unused_ticks, rest.is_asking, rest.is_used = 0, False, True
        if not rest.is_asleep:
            return
        self.catch_up_clock(replica)
        rest.is_asleep = False
        self.awake.add(replica.region.id)
        rest.agreed.clear()
        self._neighbours.remove_region(replica.region.id)
        leader = replica.leader
        silence = 0 if leader is None or replica.is_leader else self._neighbours.ticks_since_contact(leader.store_id)
        replica.raft.resume(silence, has_request=has_work)
        self._touch(replica.region.id)

    def remove_replica(self, replica: Replica) -> None:
        """Stop tracking a destroyed replica."""
        replica.rest.is_asleep = False
        self.awake.discard(replica.region.id)
        self._leaders_to_wake.pop(replica.region.id, None)
        self._waking_leaders.pop(replica.region.id, None)
        self._neighbours.remove_region(replica.region.id)

    def add_replica(self, replica: Replica) -> None:
        """Start tracking a replica that was just created or restored from disk."""
        self.awake.add(replica.region.id)
        if self._settings.hibernate:
            self._neighbours.track_stores(peer.store_id for peer in replica.region.peers)

    def on_contact(self, store_id: int) -> None:
        if sleeping := self._neighbours.on_contact(store_id):
            self._leaders_to_wake |= dict.fromkeys(sleeping)

    def on_pulse(self, pulse: StorePulse) -> None:
        if sleeping := self._neighbours.on_pulse(pulse):
            self._leaders_to_wake |= dict.fromkeys(sleeping)
        for region_id in self._neighbours.regions_not_led_by_sender(pulse) if pulse.denied else ():
            self._on_leader_lost(self._replicas[region_id])
        if pulse.trusted is not None:
            self._leaders_to_wake |= dict.fromkeys(self._neighbours.regions_missing_from_query(pulse))
            led = (
                (replica.region.id, replica.raft.term)
                for replica in self._replicas.values()
                if replica.is_leader and replica.region.peer_on(pulse.sender) is not None
            )
            self.pulses.append(self._neighbours.respond_to_query(pulse, led))

    def mark_store_suspected(self, store_id: int) -> None:
        self._neighbours.mark_suspected(store_id)

    def _wake_waiting_leaders(self) -> None:
        """Wake the next batch of leaders that have a peer on a recovered store, so that the peer can catch up.

        Hundreds of leaders waking together would send more messages than the stores can process within an election
        timeout. Only a limited number are therefore woken at once. A leader counts towards the limit until it
        hibernates again, or for at most one election timeout.
        """
        for region_id, since in tuple(self._waking_leaders.items()):
            is_late = self._neighbours.ticks - since > self._settings.raft.election_ticks
            if is_late or self._replicas[region_id].rest.is_asleep:
                del self._waking_leaders[region_id]
        for region_id in tuple(islice(self._leaders_to_wake, MAX_WAKING_LEADERS - len(self._waking_leaders))):
            del self._leaders_to_wake[region_id]
            self._waking_leaders[region_id] = self._neighbours.ticks
            self.wake(self._replicas[region_id])

    def catch_up_clock(self, replica: Replica) -> None:
        """Bring a hibernating replica's clock and its peers' last-contact times up to date."""
        if not replica.rest.is_asleep:
            return
        neighbours = self._neighbours
        slept, replica.rest.since = neighbours.ticks - replica.rest.since, neighbours.ticks
        replica.raft.shorten_lease_promise(max(0, slept - 1))  # the replica may still run the current tick itself
        me, silence = replica.me.id, neighbours.ticks_since_contact
        replica.watch.catch_up_clock(
            slept, {peer.id: silence(peer.store_id) for peer in replica.region.peers if peer.id != me}
        )

    # ---- messages ----

    def before_step(self, replica: Replica, envelope: Envelope) -> None:
        if envelope.rest or not replica.rest.is_asleep:
            return
        self.wake(replica)
        assert envelope.message is not None
        leader = replica.leader
        if envelope.message.kind not in _VOTE_REQUESTS or leader is None or replica.is_leader:
            return
        if self._neighbours.is_suspected(leader.store_id):  # the candidate has lost contact with the leader too
            replica.raft.suspect_leader(2 * self._settings.raft.election_ticks)

    def after_step(self, replica: Replica, envelope: Envelope) -> None:
        """Handle a hibernation request or acknowledgement after Raft has processed the message."""
        message, raft, rest = envelope.message, replica.raft, replica.rest
        if rest.is_asleep and not raft.is_settled:  # a newer term has deposed the leader
            self.wake(replica)
        if not envelope.rest or message is None or message.term != raft.term:
            return
        if message.kind is MessageKind.HEARTBEAT_REPLY:
            if replica.is_leader:
                rest.agreed.add(message.sender)
        elif message.kind is MessageKind.HEARTBEAT and message.sender == raft.leader:
            self._maybe_hibernate_follower(replica, message.commit)

    def _maybe_hibernate_follower(self, replica: Replica, last_index: int) -> None:
        """Hibernate a follower if it is idle and its log ends at `last_index`. Otherwise wake it.

        `last_index` is the commit index in the leader's heartbeat, which never exceeds the follower's matched index.
        """
        raft, leader = replica.raft, replica.leader
        may_sleep = leader is not None and raft.last_index == last_index and raft.is_settled and replica.is_idle
        if not self._settings.hibernate or not may_sleep:
            self.wake(replica)
            return
        assert leader is not None
        self._neighbours.remove_region(replica.region.id)  # remove any entry made for a previous leader
        self._hibernate(replica)
        self._neighbours.add_hibernating_follower(replica.region.id, raft.term, leader.store_id)

    # ---- entering hibernation ----

    def maybe_hibernate(self, replica: Replica) -> None:
        """Move an idle leader towards hibernation. Call this before an awake replica runs the store's current tick.

        The leader first asks its peers to hibernate, and hibernates itself once they have agreed.
        """
        rest = replica.rest
        if not replica.raft.is_leader:
            rest.is_used = rest.is_asking = False
            return
        if rest.is_used and rest.unused_ticks + 1 < self._settings.raft.election_ticks:  # + 1 for the current tick
            return
        if not self._settings.hibernate or not self._is_region_idle(replica):
            rest.unused_ticks, rest.is_asking = 0, False
            return
        if not rest.is_asking:
            replica.propose_log_compaction()
            rest.is_asking = replica.raft.is_settled
            rest.agreed.clear()
        elif self._can_leader_hibernate(replica):
            self._hibernate(replica)
            rest.since -= 1  # the replica has not run the store's current tick
            stores = (peer.store_id for peer in replica.region.peers)
            self._neighbours.add_hibernating_leader(replica.region.id, replica.raft.term, stores)

    def _hibernate(self, replica: Replica) -> None:
        replica.rest.is_used = False
        replica.rest.is_asleep = True
        self.awake.discard(replica.region.id)
        replica.rest.since = self._neighbours.ticks

    def _is_region_idle(self, replica: Replica) -> bool:
        raft = replica.raft
        if not raft.is_settled or not replica.is_idle:
            return False
        progress, last = raft.progress(), raft.last_index
        for peer in replica.region.peers:
            known = progress.get(peer.id)
            if known is None or known.state is ProgressState.SNAPSHOT:
                return False
            if known.match != last and not self._neighbours.is_silent(peer.store_id):
                return False
        return True

    def _can_leader_hibernate(self, replica: Replica) -> bool:
        agreed = replica.rest.agreed | {replica.me.id}
        awake = (peer for peer in replica.region.peers if peer.id not in agreed)
        return has_quorum(replica.raft.configuration, agreed) and all(
            self._neighbours.is_silent(peer.store_id) for peer in awake
        )
