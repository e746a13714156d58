"""A drill as a value: a cluster, a load, what goes wrong and when, what is expected, and the proofs. Nothing in it is
left to chance any more: the seed has chosen members, times and strengths."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from enum import StrEnum
from typing import Any

from drillyard.errors import Misuse
from drillyard.load.plan import LoadPlan
from drillyard.model.expected import Closing, Expected
from drillyard.model.tape import GroundTruth, TimeLimits
from drillyard.model.topology import Config, Topology

STEPS = "steps"  # the kind of fault that the steps of a phase are
Conditions = Mapping[str, str]  # by key of the state


class BadDrill(Misuse):
    """The file is no drill: which field, and what it needs."""


class Trigger(StrEnum):
    """What a phase waits for."""

    HEALTHY = "healthy"  # the cluster is, under load
    PAGE = "page"
    CHANGE = "change"  # the operator's first
    ANSWER = "answer"  # its closing answer


class Layer(StrEnum):
    """Where a drill's trouble is. Faults are added in this order, because the earlier ones need the later layers."""

    STORE = "store"
    TRANSACTIONS = "transactions"
    PD = "pd"


@dataclass(frozen=True, slots=True)
class Combinable:
    """What a drill needs beside one of another layer. `goal` shows its repair whatever the other one does."""

    layer: Layer
    restarts: str
    watched_s: float  # after the restart, at least
    goal: Conditions
    lost_at_restart: str = ""  # the name of a solution that the restart undoes


@dataclass(frozen=True, slots=True)
class PlannedFault:
    kind: str
    target: str
    options: Mapping[str, Any] = field(default_factory=dict)
    for_s: float | None = None
    is_noise: bool = False


@dataclass(frozen=True, slots=True)
class Step:
    """An action; or, without one, a wait for a time or for a state."""

    action: str = ""
    arguments: Mapping[str, Any] = field(default_factory=dict)
    wait_s: float = 0.0
    until: Conditions = field(default_factory=dict)
    asks: bool = False  # for consent, before the action
    keys: tuple[str, ...] = ()  # of the state, that stand in its arguments as `$KEY`

    def arguments_in(self, state: Mapping[str, str]) -> dict[str, Any]:
        """In JSON, `"$KEY"` becomes a number."""
        found = dict(self.arguments)
        for key in self.keys:
            value = state.get(key, "null")
            for name, given in found.items():
                if isinstance(given, str):
                    found[name] = value if given == f"${key}" else given.replace(f'"${key}"', value)
        return found


@dataclass(frozen=True, slots=True)
class Phase:
    """It comes `after_s` after its trigger and its conditions. Its faults come together, and then its steps."""

    when: Trigger
    after_s: float
    faults: tuple[PlannedFault, ...] = ()
    steps: tuple[Step, ...] = ()
    until: Conditions = field(default_factory=dict)
    name: str = ""  # if its steps are a fault: the target of that on the tape
    regions: int = 0  # after its steps the load's keys are split into so many

    @property
    def is_plain(self) -> bool:
        """Whether it waits for nothing but its time."""
        return self.when is Trigger.HEALTHY and not self.until


@dataclass(frozen=True, slots=True)
class Script:
    """A solution or a trap."""

    name: str
    steps: tuple[Step, ...]
    closing: Closing | None = None  # None: the drill's first right one


@dataclass(frozen=True, slots=True)
class PlannedPage:
    """It is sent when the state is as `when` says; without that, when the service is bad."""

    key: str
    text: str
    members: tuple[str, ...] = ()
    when: Conditions | None = None
    closes: bool = True  # when the service is restored


@dataclass(frozen=True, slots=True)
class Setup:
    pd: int = 3
    tikv: int = 3
    spare_tikv: int | None = None  # stores that the operator can add; None: any number
    regions: int = 1
    leader: str = ""  # the store that leads every region; the leaders are spread if it is left out
    pd_leader: str = ""
    labels: Mapping[str, Mapping[str, str]] = field(default_factory=dict)  # by store
    pd_settings: Config = field(default_factory=dict)
    tikv_settings: Config = field(default_factory=dict)
    steps: tuple[Step, ...] = ()
    notices: tuple[tuple[float, str], ...] = ()  # that do not matter: how many seconds ago, and what

    @property
    def members(self) -> tuple[str, ...]:
        return tuple(member.name for member in Topology.of(self.pd, self.tikv).members)


@dataclass(frozen=True, slots=True)
class Drill:
    name: str
    title: str
    setup: Setup
    load: LoadPlan
    phases: tuple[Phase, ...]
    page: PlannedPage | None
    expected: Expected
    truth: GroundTruth
    limits: TimeLimits
    solutions: tuple[Script, ...]
    traps: tuple[Script, ...] = ()
    pages_incidents: bool = False  # the operator gets the watcher's incidents, too
    has_own_time: bool = False  # a user's file has set the time limit
    has_own_rate: bool = True  # False: the load's rate is the usual one of format 1
    calls: int | None = None  # the budget of an operator that is not built in
    source: str = ""
    targets: tuple[str, ...] = ()  # the members that the seed has chosen, in the order of the file
    hard: Combinable | None = None
    opening: int = 1  # so many phases are played one after the other before the page

    @property
    def faults(self) -> tuple[PlannedFault, ...]:
        return tuple(fault for phase in self.phases for fault in phase.faults)

    @property
    def own_steps(self) -> tuple[Step, ...]:
        """Those of the set-up and the phases."""
        return *self.setup.steps, *(step for phase in self.phases for step in phase.steps)

    @property
    def steps(self) -> tuple[Step, ...]:
        return *self.own_steps, *(step for script in (*self.solutions, *self.traps) for step in script.steps)

    @property
    def keys(self) -> frozenset[str]:
        """Of the state, in any of its conditions and arguments."""
        goal, waits = self.expected.goal, [one.until for one in self.steps] + [one.until for one in self.phases]
        values = (one.keys for one in self.steps)
        return frozenset().union(goal.state, goal.always, (self.page and self.page.when) or (), *waits, *values)
