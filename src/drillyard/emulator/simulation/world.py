"""Virtual time, random numbers and fault rates of a simulated cluster, and the life cycle of its members.

Rules: no clock and no random numbers but the ones here, so a seed decides everything; events at the same time happen in
the order in which they were planned. A member that is down receives nothing, and nothing of an earlier life reaches a
later one. A member that is stalled (a process that was stopped) misses nothing: all of it waits until it wakes, in any
order, and the member knows nothing of the time that went by.

Everything that happens goes into one hash, the trace. The log keeps the lines that a person would want to read.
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


class Violation(Exception):
    """A promise was broken; `invariant` names it."""

    def __init__(self, invariant: str, what: str) -> None:
        super().__init__(f"{invariant}: {what}")
        self.invariant = invariant


class Random(RandomNumbers):
    """All random numbers of a simulation, from one seed."""

    __slots__ = ()

    def between(self, low: int, high: int) -> int:
        return low + self.below(high - low + 1)

    def happens(self, permille: int) -> bool:
        return permille > 0 and self.below(1000) < permille

    def pick(self, choices: Sequence[T]) -> T:
        return choices[self.below(len(choices))]


class FaultRates(Struct, frozen=True):
    """The faults of one seed: frequencies in permille, and maximum times, each drawn anew."""

    loss: int = 0
    duplication: int = 0
    delay_us: int = 1_000
    straggling: int = 0  # messages that take twenty times as long
    fault_every_ms: int = 400
    failpoint: int = 0  # how often a fault follows when something delicate has begun
    turn_us: int = 200  # until a member comes round to its work
    sync_us: int = 2_000


FAULT_FREE = FaultRates()


class World:
    """Time and random numbers for one seed."""

    def __init__(self, seed: int) -> None:
        self.seed = seed
        self.random = Random(seed)
        self.now_us = 0
        self.fault_rates = FAULT_FREE
        self.in_fault_phase = False
        self.is_busy = False  # clients do all that they do, and not only what they must
        self.log_lines: list[tuple[int, str]] = []
        self.failpoint: Callable[[str, SimulatedMember], None] = lambda occasion, member: None
        self._trace = blake2b(digest_size=16)
        self._plan: list[tuple[int, int, SimulatedMember | None, int, Callable[[], object]]] = []
        self._planned = 0

    @property
    def events(self) -> int:
        return self._planned - len(self._plan)

    @property
    def trace(self) -> str:
        return self._trace.hexdigest()

    def after(
        self, delay_us: int, call: Callable[[], object], member: SimulatedMember | None = None, life: int = 0
    ) -> None:
        """A call of a member's happens only in that life of it, and not while it is stalled."""
        self._planned += 1
        heappush(self._plan, (self.now_us + delay_us, self._planned, member, life, call))

    def note(self, text: str) -> None:
        """Into the trace only."""
        self._trace.update(f"{self.now_us} {text}\n".encode())

    def log(self, text: str) -> None:
        """Into the trace and the log."""
        self.note(text)
        if len(self.log_lines) < LOG_LINES_KEPT:
            self.log_lines.append((self.now_us, text))

    def run(self, until_us: int, is_enough: Callable[[], bool] | None = None, check_every_us: int = 0) -> bool:
        """Lets time pass, at most until then; True as soon as it is enough."""
        if is_enough is None:
            self._pass(until_us)
            return False
        while not is_enough():
            if self.now_us >= until_us:
                return False
            self._pass(min(self.now_us + check_every_us, until_us))
        return True

    def _pass(self, until_us: int) -> None:
        plan = self._plan
        while plan and plan[0][0] <= until_us:
            self.now_us, _, member, life, call = heappop(plan)
            if member is None:
                call()
            elif member.life == life:
                if member.wakes_us <= self.now_us:
                    call()
                else:
                    member.put_off(call)
        self.now_us = until_us


class SimulatedMember:
    """A PD, a store or a client: a name, an address in the network, and a life cycle."""

    def __init__(self, name: str, address: int, world: World) -> None:
        self.name = name
        self.address = address
        self.world = world
        self.is_up = False
        self.life = 0
        self.wakes_us = 0  # stalled until then

    def __str__(self) -> str:
        return self.name

    def begin_life(self) -> None:
        self.life += 1
        self.is_up = True
        self.wakes_us = 0

    def end_life(self) -> None:
        self.life += 1
        self.is_up = False
        self.wakes_us = 0

    def stall(self, for_us: int) -> None:
        self.wakes_us = self.world.now_us + for_us

    def later(self, delay_us: int, call: Callable[[], object]) -> None:
        """In this life, and not while stalled."""
        self.world.after(delay_us, call, self, self.life)

    def soon(self, call: Callable[[], object]) -> None:
        world = self.world
        world.after(world.random.below(world.fault_rates.turn_us + 1), call, self, self.life)

    def take(self, call: Callable[[], object]) -> None:
        """Something has arrived from outside: taken now, when awake, or never."""
        if self.is_up:
            if self.wakes_us <= self.world.now_us:
                call()
            else:
                self.put_off(call)

    def put_off(self, call: Callable[[], object]) -> None:
        """Until it wakes."""
        world = self.world
        self.later(self.wakes_us - world.now_us + world.random.below(MILLISECOND_US), call)
