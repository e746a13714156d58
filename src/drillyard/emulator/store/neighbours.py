"""A store's knowledge of the other stores while replicas sleep: which are alive, and whether both agree on who sleeps.

A sleeping replica receives nothing from its group, so its store listens for it. Stores send each other a *pulse* each
heartbeat interval as long as sleeping replicas connect them: one for all regions together.

Rules:
- A store that sent nothing (no pulse, no message) for an election timeout is *silent*. A connection to it that broke
  makes it doubtful: it is asked, and taken for silent after two heartbeat intervals without an answer.
- A pulse carries a digest of the sleeping regions that its sender leads. The receiver has a digest of those whose
  sleep it trusts to the sender. While the two differ, somebody sleeps under a leader that is awake, deposed or
  restarted; this is normal for moments. When they have not agreed for an election timeout, the store is asked which of
  the regions it does not lead, and those are to be woken. A restarted store, which leads nothing, denies them all.
- The question names all regions that sleep in trust of the store. A leader that sleeps there and is not named is to be
  woken: it may have been deposed and removed in its sleep, and then no peer sends it anything.
- A pulse that speaks of replicas asleep where none is gets a pulse back: the leader may take a store for silent that
  holds nothing, has nobody to send pulses to, and is to be given a replica.
- A store that begins sends pulses to all for an election timeout, so that whoever sleeps without its peers wakes.
- Time is counted in this store's ticks. It knows regions by number and term only, and wakes nobody itself: `tick` says
  whom to.
"""

from __future__ import annotations

from collections.abc import Iterable
from enum import Enum

from msgspec import Struct, field

from drillyard.emulator.raft.types import RaftOptions, Uint
from drillyard.emulator.store.region import scattered

SUSPECT_INTERVALS = 2  # heartbeat intervals without a good pulse after a connection broke


class Pulse(Struct, frozen=True, array_like=True, tag=2):
    """A sign of life from one store to another."""

    sender: Uint
    to: Uint
    digest: Uint  # of the sleeping regions that the sender leads and of which the receiver has a peer
    # A question: which of these regions (their marks) does the receiver not lead?
    trusted: tuple[Uint, ...] | None = None
    denied: tuple[Uint, ...] | None = None  # the answer


class StoreFailure(Enum):
    SILENT = "silent"  # the store sends nothing any more
    DOWN = "down"  # it has been silent for so long that it is reported to PD


class StoreAlarm(Struct, frozen=True):
    """Sleeping regions that are concerned by the trouble of one store."""

    trouble: StoreFailure
    led_there: tuple[int, ...]
    led_here: tuple[int, ...]


class _Neighbour(Struct):
    last_contact: int
    agreed: int  # when a pulse had the same digest as we
    is_silent: bool = False
    suspected: int | None = None  # since when
    is_query_due: bool = False
    expects_pulse: bool = False  # it believes that replicas sleep here under it
    led_there: dict[int, int] = field(default_factory=dict)  # sleeping region -> its mark
    led_here: dict[int, int] = field(default_factory=dict)
    digest_there: int = 0
    digest_here: int = 0

    @property
    def is_connected(self) -> bool:
        return bool(self.led_there or self.led_here)


class Neighbours:
    def __init__(self, store_id: int, options: RaftOptions, down_ticks: int) -> None:
        self.ticks = 0
        self._store_id = store_id
        self.reconfigure(options, down_ticks)
        self._known: dict[int, _Neighbour] = {}
        self._stores_of: dict[int, tuple[int, ...]] = {}  # sleeping region -> the stores that it connects us with

    def reconfigure(self, options: RaftOptions, down_ticks: int) -> None:
        self._election_ticks = options.election_ticks
        self._heartbeat_ticks = options.heartbeat_ticks
        self._down_ticks = down_ticks

    # ---- signs of life ----

    def on_contact(self, store_id: int) -> tuple[int, ...]:
        """Something came from the store. If it had been silent: the regions that sleep here without its peers."""
        neighbour = self._neighbour(store_id)
        neighbour.last_contact = self.ticks
        if not neighbour.is_silent:
            return ()
        neighbour.is_silent = False
        neighbour.agreed = self.ticks
        return tuple(neighbour.led_here)

    def contact(self, store_ids: Iterable[int]) -> None:
        """This store has just begun, and those have replicas that may sleep without the ones here."""
        for store_id in store_ids:
            if store_id != self._store_id:
                self._neighbour(store_id)

    def take(self, pulse: Pulse) -> tuple[int, ...]:
        """A pulse came; the answer is as that of `on_contact`."""
        neighbour = self._neighbour(pulse.sender)
        if pulse.digest == neighbour.digest_there:
            neighbour.agreed = self.ticks
        elif not neighbour.led_there:
            neighbour.expects_pulse = True
        if pulse.denied is not None:
            neighbour.agreed = self.ticks
            neighbour.suspected = None
        return self.on_contact(pulse.sender)

    def denied_by(self, pulse: Pulse) -> tuple[int, ...]:
        """The regions that sleep here in trust of the store, which says that it does not lead them."""
        if not pulse.denied:
            return ()
        denied = frozenset(pulse.denied)
        return tuple(region for region, mark in self._neighbour(pulse.sender).led_there.items() if mark in denied)

    def missing_in(self, question: Pulse) -> tuple[int, ...]:
        """The regions whose leaders sleep here while their peers on the asking store do not sleep under them."""
        trusted = frozenset(question.trusted or ())
        return tuple(
            region for region, mark in self._neighbour(question.sender).led_here.items() if mark not in trusted
        )

    def answer(self, pulse: Pulse, led: Iterable[tuple[int, int]]) -> Pulse:
        """To a question, by all regions that are led here, with their terms."""
        denied = frozenset(pulse.trusted or ()) - {mark_of(region_id, term) for region_id, term in led}
        digest = self._neighbour(pulse.sender).digest_here
        return Pulse(self._store_id, pulse.sender, digest, denied=tuple(sorted(denied)))

    def suspect(self, store_id: int) -> None:
        """A connection to the store broke, or cannot be made."""
        neighbour = self._neighbour(store_id)
        if not neighbour.is_silent and neighbour.suspected is None:
            neighbour.suspected = self.ticks
            neighbour.is_query_due = True

    def silence(self, store_id: int) -> int:
        """For how many ticks the store has been silent."""
        return self.ticks - self._neighbour(store_id).last_contact

    def is_silent(self, store_id: int) -> bool:
        return self._neighbour(store_id).is_silent

    def is_suspected(self, store_id: int) -> bool:
        """Whether something speaks for the store being gone, though it is too early to say so."""
        neighbour = self._neighbour(store_id)
        late = self.ticks - neighbour.last_contact > SUSPECT_INTERVALS * self._heartbeat_ticks
        return neighbour.is_silent or neighbour.suspected is not None or late

    def _neighbour(self, store_id: int) -> _Neighbour:
        neighbour = self._known.get(store_id)
        if neighbour is None:
            neighbour = self._known[store_id] = _Neighbour(self.ticks, self.ticks)
        return neighbour

    # ---- who sleeps ----

    def add_leader_there(self, region_id: int, term: int, leader_store: int) -> None:
        """A replica here sleeps, and a peer on that store leads."""
        neighbour = self._neighbour(leader_store)
        if not neighbour.led_there:
            neighbour.agreed = self.ticks
        mark = mark_of(region_id, term)
        neighbour.led_there[region_id] = mark
        neighbour.digest_there ^= mark
        self._stores_of[region_id] = (leader_store,)

    def add_leader_here(self, region_id: int, term: int, stores: Iterable[int]) -> None:
        """The leader here sleeps, and so do its peers on those stores, as far as they are alive."""
        mark = mark_of(region_id, term)
        self._stores_of[region_id] = tuple(store for store in stores if store != self._store_id)
        for store_id in self._stores_of[region_id]:
            neighbour = self._neighbour(store_id)
            neighbour.led_here[region_id] = mark
            neighbour.digest_here ^= mark

    def remove_region(self, region_id: int) -> None:
        """The replica here is awake, or gone."""
        for store_id in self._stores_of.pop(region_id, ()):
            neighbour = self._known[store_id]
            neighbour.digest_there ^= neighbour.led_there.pop(region_id, 0)
            neighbour.digest_here ^= neighbour.led_here.pop(region_id, 0)

    # ---- time ----

    def tick(self) -> list[StoreAlarm]:
        self.ticks += 1
        return [alarm for neighbour in self._known.values() if (alarm := self._alarm_of(neighbour)) is not None]

    def _alarm_of(self, neighbour: _Neighbour) -> StoreAlarm | None:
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

    def pulses(self) -> list[Pulse]:
        """The pulses that are due in this tick."""
        is_time = self.ticks % self._heartbeat_ticks == 0
        is_new = self.ticks <= self._election_ticks
        pulses = []
        for store_id, neighbour in self._known.items():
            is_concerned = neighbour.is_connected or neighbour.expects_pulse
            is_asked, neighbour.is_query_due = neighbour.is_query_due and is_concerned, False
            if is_asked or (is_time and (is_concerned or is_new)):
                neighbour.expects_pulse = False
                trusted = tuple(neighbour.led_there.values()) if is_asked else None
                pulses.append(Pulse(self._store_id, store_id, neighbour.digest_here, trusted))
        return pulses


def mark_of(region_id: int, term: int) -> int:
    """A number that stands for the region led in that term; marks are gathered by exclusive or."""
    return scattered(region_id, term)
