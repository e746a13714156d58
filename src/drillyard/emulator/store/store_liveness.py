"""Monitor the other stores on behalf of hibernating replicas.

A hibernating replica receives no Raft heartbeats, so its store detects failures on the replica's behalf. Stores that
share hibernating regions exchange one *pulse* (a store-level keepalive) per heartbeat interval, which covers all of
those regions.

- A store is *silent* if it has sent nothing for an election timeout. If a connection to it breaks, it is *suspected*
  and is sent a query. It becomes silent unless it responds within two heartbeat intervals.
- A pulse includes a digest of the hibernating regions that the sender leads. The receiver computes the same digest
  from its hibernating followers whose leader is on the sender. A mismatch means that a leader has woken, been deposed
  or restarted, and is normal for a short time.
- If a mismatch lasts for an election timeout, the receiver sends a query that lists those followers' regions. The
  response lists the regions that the store does not lead (all of them after a restart), and their followers must be
  woken.
- A hibernating leader whose region is missing from a query must be woken too. It may have been deposed and removed,
  in which case no peer would ever contact it.
- A store replies to a pulse even if it has none of the replicas that the pulse covers. Otherwise an empty store,
  which sends no pulses, would appear silent to a leader that has to send it a replica.
- A store that has just started sends pulses to all known stores for an election timeout. This wakes the leaders that
  hibernated while it was down.

Time is measured in this store's ticks, and regions are identified only by id and term. The methods return the regions
to wake, and the caller wakes them.
"""

from __future__ import annotations

from collections.abc import Iterable
from enum import Enum

from msgspec import Struct, field

from drillyard.emulator.raft.types import RaftOptions, Uint
from drillyard.emulator.store.region import hash_region_id

SUSPECT_INTERVALS = 2  # heartbeat intervals to wait for a response after a connection breaks


class StorePulse(Struct, frozen=True, array_like=True, tag=2):
    """A keepalive message between two stores that share hibernating regions."""

    sender: Uint
    to: Uint
    digest: Uint  # digest of the hibernating regions that the sender leads and the receiver replicates
    # Set in a query: fingerprints of the regions that the sender believes the receiver leads.
    trusted: tuple[Uint, ...] | None = None
    denied: tuple[Uint, ...] | None = None  # set in a response: the queried regions that the sender does not lead


class StoreFailure(Enum):
    SILENT = "silent"  # the store has stopped sending messages
    DOWN = "down"  # the store has been silent long enough to be reported to PD


class StoreAlarm(Struct, frozen=True):
    """A failure of another store, with the hibernating regions that it affects."""

    trouble: StoreFailure
    led_there: tuple[int, ...]
    led_here: tuple[int, ...]


class _MonitoredStore(Struct):
    last_contact: int
    agreed: int  # last tick at which the store's digest matched ours
    is_silent: bool = False
    suspected: int | None = None  # tick at which the connection broke
    is_query_due: bool = False
    expects_pulse: bool = False  # the other store believes that it leads hibernating replicas on this store
    led_there: dict[int, int] = field(default_factory=dict)  # hibernating region id -> fingerprint
    led_here: dict[int, int] = field(default_factory=dict)
    digest_there: int = 0
    digest_here: int = 0


class StoreLivenessMonitor:
    def __init__(self, store_id: int, options: RaftOptions, down_ticks: int) -> None:
        self.ticks = 0
        self._store_id = store_id
        self.reconfigure(options, down_ticks)
        self._neighbours: dict[int, _MonitoredStore] = {}
        self._stores_by_region: dict[int, tuple[int, ...]] = {}  # hibernating region id -> ids of the stores to monitor

    def reconfigure(self, options: RaftOptions, down_ticks: int) -> None:
        self._election_ticks = options.election_ticks
        self._heartbeat_ticks = options.heartbeat_ticks
        self._down_ticks = down_ticks

    # ---- liveness ----

    def on_contact(self, store_id: int) -> tuple[int, ...]:
        """Record that a message arrived from another store, and return the ids of the regions to wake.

        Regions are woken only if the other store had gone silent. They are the regions with a hibernating leader on
        this store and a peer on the other store.
        """
        neighbour = self._neighbours.get(store_id) or self._monitored_store(store_id)
        neighbour.last_contact = self.ticks
        if not neighbour.is_silent:
            return ()
        neighbour.is_silent = False
        neighbour.agreed = self.ticks
        return tuple(neighbour.led_here)

    def track_stores(self, store_ids: Iterable[int]) -> None:
        """Start tracking the given stores, whose replicas may have hibernated while this store was down."""
        for store_id in store_ids:
            if store_id != self._store_id:
                self._monitored_store(store_id)

    def on_pulse(self, pulse: StorePulse) -> tuple[int, ...]:
        """Handle a keepalive from another store and return the ids of the regions to wake, as `on_contact` does."""
        neighbour = self._monitored_store(pulse.sender)
        if pulse.digest == neighbour.digest_there:
            neighbour.agreed = self.ticks
        elif not neighbour.led_there:
            neighbour.expects_pulse = True
        if pulse.denied is not None:
            neighbour.agreed = self.ticks
            neighbour.suspected = None
        return self.on_contact(pulse.sender)

    def regions_not_led_by_sender(self, pulse: StorePulse) -> tuple[int, ...]:
        """Return the hibernating regions that the sender of `pulse` denies leading.

        This store's replicas of these regions still believe that their leader is on the sender.
        """
        if not pulse.denied:
            return ()
        denied = frozenset(pulse.denied)
        return tuple(region for region, mark in self._monitored_store(pulse.sender).led_there.items() if mark in denied)

    def regions_missing_from_query(self, question: StorePulse) -> tuple[int, ...]:
        """Return the regions that have a hibernating leader here but no hibernating follower on the querying store."""
        trusted = frozenset(question.trusted or ())
        return tuple(
            region for region, mark in self._monitored_store(question.sender).led_here.items() if mark not in trusted
        )

    def respond_to_query(self, pulse: StorePulse, led: Iterable[tuple[int, int]]) -> StorePulse:
        """Respond to another store's query about which regions this store leads.

        `led` holds the (region id, term) of each such region.
        """
        denied = frozenset(pulse.trusted or ()) - {region_fingerprint(region_id, term) for region_id, term in led}
        digest = self._monitored_store(pulse.sender).digest_here
        return StorePulse(self._store_id, pulse.sender, digest, denied=tuple(sorted(denied)))

    def mark_suspected(self, store_id: int) -> None:
        """Mark the store as suspected because a connection to it broke or could not be opened."""
        neighbour = self._monitored_store(store_id)
        if not neighbour.is_silent and neighbour.suspected is None:
            neighbour.suspected = self.ticks
            neighbour.is_query_due = True

    def ticks_since_contact(self, store_id: int) -> int:
        """Return the number of ticks since the last message from the store."""
        return self.ticks - self._monitored_store(store_id).last_contact

    def is_silent(self, store_id: int) -> bool:
        return self._monitored_store(store_id).is_silent

    def is_suspected(self, store_id: int) -> bool:
        """True if the store may be down: it is silent, its connection broke, or its keepalives are overdue."""
        neighbour = self._monitored_store(store_id)
        late = self.ticks - neighbour.last_contact > SUSPECT_INTERVALS * self._heartbeat_ticks
        return neighbour.is_silent or neighbour.suspected is not None or late

    def _monitored_store(self, store_id: int) -> _MonitoredStore:
        neighbour = self._neighbours.get(store_id)
        if neighbour is None:
            neighbour = self._neighbours[store_id] = _MonitoredStore(self.ticks, self.ticks)
        return neighbour

    # ---- hibernating regions ----

    def add_hibernating_follower(self, region_id: int, term: int, leader_store: int) -> None:
        """Register a local hibernating follower whose leader is on `leader_store`."""
        neighbour = self._monitored_store(leader_store)
        if not neighbour.led_there:
            neighbour.agreed = self.ticks
        mark = region_fingerprint(region_id, term)
        neighbour.led_there[region_id] = mark
        neighbour.digest_there ^= mark
        self._stores_by_region[region_id] = (leader_store,)

    def add_hibernating_leader(self, region_id: int, term: int, stores: Iterable[int]) -> None:
        """Register a local hibernating leader whose peers are on `stores`."""
        mark = region_fingerprint(region_id, term)
        self._stores_by_region[region_id] = tuple(store for store in stores if store != self._store_id)
        for store_id in self._stores_by_region[region_id]:
            neighbour = self._monitored_store(store_id)
            neighbour.led_here[region_id] = mark
            neighbour.digest_here ^= mark

    def remove_region(self, region_id: int) -> None:
        """Unregister a region whose local replica has woken or been destroyed."""
        for store_id in self._stores_by_region.pop(region_id, ()):
            neighbour = self._neighbours[store_id]
            neighbour.digest_there ^= neighbour.led_there.pop(region_id, 0)
            neighbour.digest_here ^= neighbour.led_here.pop(region_id, 0)

    # ---- time ----

    def tick(self) -> list[StoreAlarm]:
        self.ticks += 1
        return [
            alarm for neighbour in self._neighbours.values() if (alarm := self._detect_failure(neighbour)) is not None
        ]

    def _detect_failure(self, neighbour: _MonitoredStore) -> StoreAlarm | None:
        silence = self.ticks - neighbour.last_contact
        if neighbour.is_silent:
            if silence != self._down_ticks:
                return None
            return StoreAlarm(StoreFailure.DOWN, (), tuple(neighbour.led_here))
        patience = SUSPECT_INTERVALS * self._heartbeat_ticks
        is_given_up = neighbour.suspected is not None and self.ticks - neighbour.suspected >= patience
        if is_given_up or silence > self._election_ticks:
            neighbour.is_silent, neighbour.suspected = True, None
            return StoreAlarm(StoreFailure.SILENT, tuple(neighbour.led_there), tuple(neighbour.led_here))
        if (neighbour.led_there or neighbour.expects_pulse) and self.ticks - neighbour.agreed > self._election_ticks:
            neighbour.agreed = self.ticks
            neighbour.is_query_due = True
        return None

    def take_due_pulses(self) -> list[StorePulse]:
        """Return the keepalive messages to send to other stores in this tick."""
        is_time = self.ticks % self._heartbeat_ticks == 0
        is_new = self.ticks <= self._election_ticks
        pulses = []
        for store_id, neighbour in self._neighbours.items():
            if not (is_time or neighbour.is_query_due):
                continue
            is_concerned = bool(neighbour.led_there or neighbour.led_here or neighbour.expects_pulse)
            is_asked, neighbour.is_query_due = neighbour.is_query_due and is_concerned, False
            if is_asked or (is_time and (is_concerned or is_new)):
                neighbour.expects_pulse = False
                trusted = tuple(neighbour.led_there.values()) if is_asked else None
                pulses.append(StorePulse(self._store_id, store_id, neighbour.digest_here, trusted))
        return pulses


def region_fingerprint(region_id: int, term: int) -> int:
    """Return a fingerprint of the region id and term. A digest is the XOR of such fingerprints."""
    return hash_region_id(region_id, term)
