"""The core of the simulation: virtual time, random numbers, fault rates and the member lifecycle.

This module is the only source of time and randomness, so the seed determines the whole run. Simultaneous events run
in the order in which they were scheduled.

A member that is down receives nothing, and callbacks that it scheduled before a crash never run after the restart. A
stalled member behaves like a paused process: its events wait until it resumes and then run in random order, and it is
not told that time has passed.

All events are fed into a single hash, the trace. Notable events are also kept in a human-readable log.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from hashlib import blake2b
from heapq import heappop, heappush
from typing import TypeVar

from msgspec import Struct

from drillyard.emulator.random_numbers import RandomNumbers

MILLISECOND_US = 1_000
SECOND_US = 1_000_000
LOG_LINES_KEPT = 4_000
T = TypeVar("T")


class InvariantViolation(Exception):
    """Raised when an invariant is violated. `invariant` is the invariant's name."""

    def __init__(self, invariant: str, what: str) -> None:
        super().__init__(f"{invariant}: {what}")
        self.invariant = invariant


class Random(RandomNumbers):
    """The simulation's seeded random number generator."""

    __slots__ = ()

    def between(self, low: int, high: int) -> int:
        return low + self.below(high - low + 1)

    def with_probability(self, permille: int) -> bool:
        return permille > 0 and self.below(1000) < permille

    def pick(self, choices: Sequence[T]) -> T:
        return choices[self.below(len(choices))]


class FaultRates(Struct, frozen=True):
    """Fault settings for one simulation.

    Rates are per thousand. Times are in microseconds and are upper limits for random delays.
    """

    loss: int = 0
    duplication: int = 0
    delay_us: int = 1_000
    straggling: int = 0  # rate of messages that take twenty times as long
    fault_every_ms: int = 400
    failpoint: int = 0  # rate at which reaching a failpoint triggers a fault
    turn_us: int = 200  # maximum delay before a member processes pending work
    sync_us: int = 2_000


FAULT_FREE = FaultRates()


class World:
    """The virtual clock, event queue and random number generator of one simulation run."""

    def __init__(self, seed: int) -> None:
        self.seed = seed
        self.random = Random(seed)
        self.now_us = 0
        self.fault_rates = FAULT_FREE
        self.in_fault_phase = False
        self.is_busy = False  # if true, clients run the full workload; otherwise they only check liveness
        self.log_lines: list[tuple[int, str]] = []
        self.failpoint: Callable[[str, SimulatedMember], None] = lambda occasion, member: None
        self._trace = blake2b(digest_size=16)
        self._event_queue: list[tuple[int, int, SimulatedMember | None, int, Callable[[], object]]] = []
        self._scheduled_count = 0

    @property
    def processed_event_count(self) -> int:
        return self._scheduled_count - len(self._event_queue)

    @property
    def trace_hash(self) -> str:
        return self._trace.hexdigest()

    def schedule(
        self, delay_us: int, call: Callable[[], object], member: SimulatedMember | None = None, life: int = 0
    ) -> None:
        """Schedule `call` to run after `delay_us`.

        If `member` is given, the call is postponed while that member is stalled. The call is dropped if the member
        crashes or restarts first, which changes the member's `life` counter.
        """
        self._scheduled_count += 1
        heappush(self._event_queue, (self.now_us + delay_us, self._scheduled_count, member, life, call))

    def add_to_trace(self, text: str) -> None:
        """Add an event to the trace hash without logging it."""
        self._trace.update(f"{self.now_us} {text}\n".encode())

    def log(self, text: str) -> None:
        """Add an event to both the trace hash and the log."""
        self.add_to_trace(text)
        if len(self.log_lines) < LOG_LINES_KEPT:
            self.log_lines.append((self.now_us, text))

    def run(self, until_us: int, is_enough: Callable[[], bool] | None = None, check_every_us: int = 0) -> bool:
        """Advance virtual time to `until_us`. Stop early and return True if `is_enough` returns True."""
        if is_enough is None:
            self._advance_to(until_us)
            return False
        while not is_enough():
            if self.now_us >= until_us:
                return False
            self._advance_to(min(self.now_us + check_every_us, until_us))
        return True

    def _advance_to(self, until_us: int) -> None:
        plan = self._event_queue
        while plan and plan[0][0] <= until_us:
            self.now_us, _, member, life, call = heappop(plan)
            if member is None:
                call()
            elif member.life == life:
                if member.wakes_us <= self.now_us:
                    call()
                else:
                    member.defer_until_resumed(call)
        self.now_us = until_us


class SimulatedMember:
    """Base class for simulated PDs, stores and clients, which can be started, stalled and crashed."""

    def __init__(self, name: str, address: int, world: World) -> None:
        self.name = name
        self.address = address
        self.world = world
        self.is_up = False
        self.life = 0
        self.wakes_us = 0  # the member is stalled until this time

    def __str__(self) -> str:
        return self.name

    def mark_started(self) -> None:
        self.life += 1
        self.is_up = True
        self.wakes_us = 0

    def mark_stopped(self) -> None:
        self.life += 1
        self.is_up = False
        self.wakes_us = 0

    def stall(self, for_us: int) -> None:
        self.wakes_us = self.world.now_us + for_us

    def call_later(self, delay_us: int, call: Callable[[], object]) -> None:
        """Schedule `call` after a delay. It is postponed while the member is stalled, and dropped on a crash."""
        self.world.schedule(delay_us, call, self, self.life)

    def call_soon(self, call: Callable[[], object]) -> None:
        world = self.world
        world.schedule(world.random.below(world.fault_rates.turn_us + 1), call, self, self.life)

    def deliver_event(self, call: Callable[[], object]) -> None:
        """Deliver an external event. It is postponed if the member is stalled, and dropped if the member is down."""
        if self.is_up:
            if self.wakes_us <= self.world.now_us:
                call()
            else:
                self.defer_until_resumed(call)

    def defer_until_resumed(self, call: Callable[[], object]) -> None:
        """Postpone `call` until the stalled member resumes."""
        world = self.world
        self.call_later(self.wakes_us - world.now_us + world.random.below(MILLISECOND_US), call)
