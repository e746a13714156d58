"""A simulated cluster for hibernation tests, with many regions, instant disks and a network that can be cut."""

from __future__ import annotations

import random
from collections import deque
from dataclasses import dataclass, field

from msgspec.structs import replace

from drillyard.emulator.raft.types import MessageKind, RaftOptions, RestoredRaftState
from drillyard.emulator.store.commands import Put, Write
from drillyard.emulator.store.lease import lease_disabling_clock
from drillyard.emulator.store.messages import Envelope, Outcome, ReadPermit, RequestContext
from drillyard.emulator.store.new_regions import initial_raft_state
from drillyard.emulator.store.region import Epoch, Peer, Region, raft_configuration
from drillyard.emulator.store.replica import Replica
from drillyard.emulator.store.settings import StoreSettings
from drillyard.emulator.store.state import ColumnFamily, Pair, Span
from drillyard.emulator.store.store import RestoredReplica, Store, StoreMessage
from drillyard.emulator.store.store_liveness import StorePulse

ELECTION = 10
HEARTBEAT = 2
SETTINGS = StoreSettings(
    raft=RaftOptions(election_ticks=ELECTION, heartbeat_ticks=HEARTBEAT), tick_ms=100, max_peer_down_s=5, hibernate=True
)


class Pairs:
    """A minimal key-value state that supports only single-key operations."""

    def __init__(self) -> None:
        self.held: dict[bytes, bytes] = {}

    def get(self, key: bytes, family: ColumnFamily = ColumnFamily.DEFAULT) -> bytes | None:
        return self.held.get(key)

    def put(self, key: bytes, value: bytes, family: ColumnFamily = ColumnFamily.DEFAULT) -> None:
        self.held[key] = value

    def delete(self, key: bytes, family: ColumnFamily = ColumnFamily.DEFAULT) -> None:
        self.held.pop(key, None)

    def delete_range(self, span: Span) -> None:
        raise AssertionError("unexpected range deletion")

    def scan(self, span: Span, limit: int, reverse: bool = False) -> list[Pair]:
        raise AssertionError("unexpected scan")


@dataclass
class TickedCluster:
    """A cluster in which every region has a peer on every store. Time advances by ticking all stores."""

    regions: int = 1
    stores: int = 3
    seed: int = 0
    settings: StoreSettings = SETTINGS
    cut: set[tuple[int, int]] = field(default_factory=set)  # blocked (sender, receiver) pairs
    down: set[int] = field(default_factory=set)  # stopped stores, which keep their state
    messages_a_tick: int = 1 << 30  # the delivery limit; further messages wait for the next tick
    has_leases: bool = False
    ticks: int = 0
    sent: int = 0  # the number of messages, excluding pulses
    pulses: int = 0
    elections: int = 0  # the number of vote requests, excluding pre-votes

    def __post_init__(self) -> None:
        self.random_below = random.Random(self.seed)
        self.queue: deque[Envelope | StoreMessage] = deque()
        self.room = self.messages_a_tick
        self.pairs = {store_id: Pairs() for store_id in range(1, self.stores + 1)}
        self.there: dict[int, Store] = {}
        for store_id in self.pairs:
            store = self.there[store_id] = self._new_store(store_id)
            for number in range(self.regions):
                region = self.region(100 + number)
                store.restore_replica(RestoredReplica(region, 10 * region.id + store_id, initial_raft_state(region)))

    def _new_store(self, store_id: int) -> Store:
        now = (lambda: self.ticks * self.settings.tick_ms / 1000) if self.has_leases else lease_disabling_clock
        return Store(store_id, self.settings, self.random_below.randrange, now=now)

    def region(self, region_id: int) -> Region:
        peers = tuple(Peer(10 * region_id + store_id, store_id) for store_id in range(1, self.stores + 1))
        return Region(region_id, b"%d" % region_id, b"%d~" % region_id, Epoch(1, 1), peers)

    # ---- time ----

    def tick(self, times: int = 1) -> None:
        for _ in range(times):
            self.ticks += 1
            self.room = self.messages_a_tick
            for store_id, store in self.there.items():
                if store_id not in self.down:
                    store.tick()
                    self.settle()
                assert store._hibernation.awake == {
                    each.region.id for each in store.replicas.values() if not each.rest.is_asleep
                }

    def settle(self) -> None:
        """Process all work and messages that do not need time to advance."""
        while True:
            for store_id, store in self.there.items():
                if store_id not in self.down:
                    self._turn(store)
            if not self.queue or not self.room:
                return
            while self.queue and self.room:
                self.room -= 1
                self._deliver(self.queue.popleft())

    def _turn(self, store: Store) -> None:
        for message in store.take_messages():
            self.pulses += isinstance(message, StorePulse)
            self.sent += not isinstance(message, StorePulse)
            self.queue.append(message)
        while store.has_ready:
            for said in store.ready(self.pairs[store.id]):
                work = said.work
                if work.ready is not None:
                    store.on_persisted(work.region.id, work.peer_id, work.ready.number)
                for envelope in (*work.messages, *work.deferred):
                    self.sent += 1
                    self.queue.append(envelope)
                    self.elections += envelope.message is not None and envelope.message.kind is MessageKind.VOTE
                for ticket, outcome in said.answers:
                    assert callable(ticket)
                    ticket(outcome)

    def _deliver(self, said: Envelope | StoreMessage) -> None:
        sender, to = (said.sender.store_id, said.to.store_id) if isinstance(said, Envelope) else (said.sender, said.to)
        if (sender, to) in self.cut or to in self.down:
            return
        store = self.there[to]
        self.queue.extend(store.step(said) if isinstance(said, Envelope) else store.on_message(said))

    # ---- faults ----

    def part(self, *stores: int) -> None:
        """Partition the given stores from all others."""
        ends = set(stores)
        self.cut |= {(a, b) for a in self.there for b in self.there if (a in ends) != (b in ends)}

    def kill(self, store_id: int) -> None:
        """Stop a store, and report it as unreachable to the others."""
        self.down.add(store_id)
        for other, store in self.there.items():
            if other not in self.down:
                store.report_unreachable(store_id)
        self.settle()

    def restart(self, store_id: int) -> None:
        """Restart a store from its saved state. All writes count as durable."""
        before = self.there[store_id]
        store = self.there[store_id] = self._new_store(store_id)
        for replica in before.replicas.values():
            raft = replica.raft
            entries = tuple(raft._log.slice(raft.first_index, raft.last_index, 1 << 30))
            term = raft.term_at(raft.first_index - 1)
            assert term is not None
            state = replace(
                initial_raft_state(replica.region).hard_state, term=raft.term, vote=raft._vote, commit=raft.commit
            )
            restored = RestoredRaftState(
                raft_configuration(replica.region), state, raft.first_index - 1, term, entries, raft.applied
            )
            store.restore_replica(RestoredReplica(replica.region, replica.me.id, restored))
        self.down.discard(store_id)
        self.settle()

    # ---- queries ----

    def replicas(self, region_id: int = 100) -> dict[int, Replica]:
        return {store_id: store.replicas[region_id] for store_id, store in self.there.items()}

    def asleep(self, region_id: int = 100) -> set[int]:
        """Return the IDs of the running stores on which the region is hibernating."""
        running = set(self.there) - self.down
        return {store_id for store_id, replica in self.replicas(region_id).items() if replica.rest.is_asleep} & running

    def all_asleep(self) -> bool:
        return all(self.asleep(region_id) == set(self.there) - self.down for region_id in self.ids)

    @property
    def ids(self) -> range:
        return range(100, 100 + self.regions)

    def leader(self, region_id: int = 100) -> Store | None:
        """Return the running store that leads the region in the highest term."""
        leading = [
            store
            for store_id, store in self.there.items()
            if store_id not in self.down and store.replicas[region_id].is_leader
        ]
        return max(leading, key=lambda store: store.replicas[region_id].raft.term, default=None)

    def terms(self) -> dict[int, int]:
        return {region_id: max(r.raft.term for r in self.replicas(region_id).values()) for region_id in self.ids}

    def until(self, holds: object, ticks: int = 100) -> int:
        """Tick until `holds()` is true, and return the number of ticks."""
        assert callable(holds)
        for passed in range(ticks):
            if holds():
                return passed
            self.tick()
        raise AssertionError(f"the condition was not met within {ticks} ticks")

    def fall_asleep(self) -> None:
        self.until(self.all_asleep)

    # ---- clients ----

    def context(self, store: Store, region_id: int = 100) -> RequestContext:
        replica = store.replicas[region_id]
        return RequestContext(region_id, replica.region.epoch.version, replica.me.id, store.id)

    def write(self, region_id: int = 100, value: bytes = b"value") -> list[Outcome]:
        """Write to the region, and return a list that receives the outcome when the write completes."""
        answers: list[Outcome] = []
        store = self.leader(region_id)
        if store is not None:
            put = Write((Put(b"%d" % region_id, value),))
            error = store.requests.write(answers.append, self.context(store, region_id), put)
            assert error is None
            self.settle()
        return answers

    def is_served(self, region_id: int = 100) -> bool:
        store = self.leader(region_id)
        if store is None:
            return False
        answers: list[Outcome] = []
        outcome = store.requests.read(answers.append, self.context(store, region_id))
        self.settle()
        return any(isinstance(answer, ReadPermit) for answer in (outcome, *answers))
