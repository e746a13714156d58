"""The data model of a drill: cluster, load, faults, grading criteria, solutions and traps (wrong repairs).

A `Drill` has no random choices left. The seed has already determined the members, timing and fault intensities.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from enum import StrEnum
from typing import Any

from drillyard.drills.spec.targets import state_keys_in
from drillyard.errors import Misuse
from drillyard.load.plan import LoadPlan
from drillyard.model.drill_expectations import GradingCriteria, Resolution
from drillyard.model.tape import GroundTruth, TimeLimits
from drillyard.model.topology import Config, Topology

STEPS = "steps"  # the fault kind on the tape when scripted steps, rather than an injected fault, cause the incident
Conditions = Mapping[str, str]  # state key -> condition


class BadDrill(Misuse):
    """The drill cannot be found, or its file is invalid."""


class PhaseTrigger(StrEnum):
    """The event that starts a phase."""

    HEALTHY = "healthy"  # the cluster is healthy under load
    PAGE = "page"
    CHANGE = "change"  # the operator makes its first change
    ANSWER = "answer"  # the operator submits its resolution


class SystemLayer(StrEnum):
    """The part of the system that a drill breaks.

    A combined drill breaks the layers in the order listed here, because a fault can be injected into a layer only
    while the layers listed after it still work.
    """

    STORE = "store"
    TRANSACTIONS = "transactions"
    PD = "pd"


@dataclass(frozen=True, slots=True)
class CombinationSettings:
    """Settings for combining a drill with a drill from another layer.

    `goal` holds conditions that confirm this drill's repair, regardless of the other drill's effects.
    """

    layer: SystemLayer
    restarts: str
    watched_s: float  # minimum time to observe the cluster after the combined drill has restarted a member
    goal: Conditions
    lost_at_restart: str = ""  # the name of a solution whose effect is lost when a member restarts
    allowances_s: Mapping[str, float] = field(default_factory=dict)  # the other drill's name -> the pair's allowance


@dataclass(frozen=True, slots=True)
class PlannedFault:
    kind: str
    target: str
    options: Mapping[str, Any] = field(default_factory=dict)
    for_s: float | None = None
    is_noise: bool = False
    is_victim: bool = False  # a job whose failed and slow requests are charged to the score


@dataclass(frozen=True, slots=True)
class ScriptStep:
    """A script step: an action, a fixed delay, or a wait for a cluster state."""

    action: str = ""
    arguments: Mapping[str, Any] = field(default_factory=dict)
    wait_s: float = 0.0
    until: Conditions = field(default_factory=dict)
    asks: bool = False  # ask for consent before the action
    keys: tuple[str, ...] = ()  # state keys that the arguments reference as `$KEY`

    def resolve_arguments(self, state: Mapping[str, str]) -> dict[str, Any]:
        """Return the step's arguments, with each `$KEY` placeholder replaced by `state[KEY]`.

        If an argument is JSON text, the quotes around the placeholder are removed too, so `"$KEY"` becomes a JSON
        number.
        """
        found = dict(self.arguments)
        for key in self.keys:
            value = state.get(key, "null")
            for name, given in found.items():
                if isinstance(given, str):
                    found[name] = value if given == f"${key}" else given.replace(f'"${key}"', value)
        return found


@dataclass(frozen=True, slots=True)
class Phase:
    """One stage of a drill. A phase injects its faults concurrently and then runs its scripted steps.

    The phase first waits for its trigger and its `until` conditions, and then for another `after_s` seconds.
    """

    when: PhaseTrigger
    after_s: float
    faults: tuple[PlannedFault, ...] = ()
    steps: tuple[ScriptStep, ...] = ()
    until: Conditions = field(default_factory=dict)
    name: str = ""  # if the steps cause the incident, the tape records them as a fault with this target
    regions: int = 0  # after the steps, split the load's keys into this many regions

    @property
    def is_unconditional(self) -> bool:
        """True if the phase starts after a fixed delay, with no other trigger or condition."""
        return self.when is PhaseTrigger.HEALTHY and not self.until


@dataclass(frozen=True, slots=True)
class OperatorScript:
    """A scripted response to a drill: either a solution, which must pass, or a trap, which must fail."""

    name: str
    steps: tuple[ScriptStep, ...]
    closing: Resolution | None = None  # defaults to the drill's first accepted resolution


@dataclass(frozen=True, slots=True)
class AlertSymptom:
    """What an alert watches: the clients' requests, the cluster state, or both."""

    affects_clients: bool
    gone_when: Conditions


@dataclass(frozen=True, slots=True)
class PlannedAlert:
    """The drill's alert. It fires once the conditions in `when` hold or, by default, once the service degrades."""

    key: str
    text: str
    members: tuple[str, ...] = ()
    when: Conditions | None = None
    closes: bool = True
    symptom: AlertSymptom | None = None  # without one, the alert clears once the service is restored and the goal holds
    request: dict[str, Any] | None = None  # the structured form of a change request


@dataclass(frozen=True, slots=True)
class ClusterSetup:
    pd: int = 3
    tikv: int = 3
    spare_tikv: int | None = None  # how many stores the operator can add; None for no limit
    regions: int = 1
    leader: str = ""  # the store that leads every region; if empty, leaders are spread evenly
    pd_leader: str = ""
    labels: Mapping[str, Mapping[str, str]] = field(default_factory=dict)  # store name -> labels
    pd_settings: Config = field(default_factory=dict)
    tikv_settings: Config = field(default_factory=dict)
    steps: tuple[ScriptStep, ...] = ()
    notices: tuple[tuple[float, str], ...] = ()  # as (age in seconds, text)
    spread_by: str = ""  # a label; each region gets one replica for each of its values

    @property
    def members(self) -> tuple[str, ...]:
        return tuple(member.name for member in Topology.of(self.pd, self.tikv).members)


@dataclass(frozen=True, slots=True)
class Drill:
    name: str
    title: str
    setup: ClusterSetup
    load: LoadPlan
    phases: tuple[Phase, ...]
    page: PlannedAlert | None
    expected: GradingCriteria
    truth: GroundTruth
    limits: TimeLimits
    solutions: tuple[OperatorScript, ...]
    traps: tuple[OperatorScript, ...] = ()
    has_own_time: bool = False  # the time limit was set in a user's drill file
    has_own_rate: bool = True  # False if the load uses a default rate, which a runtime may lower
    calls: int | None = None  # call budget; does not apply to built-in operators
    source: str = ""
    targets: tuple[str, ...] = ()  # the members chosen for [targets], in file order
    hard: CombinationSettings | None = None
    opening: int = 1  # number of phases that run in sequence before the alert
    causes: Mapping[str, str] = field(default_factory=dict)  # the file's own causes, with their descriptions

    @property
    def faults(self) -> tuple[PlannedFault, ...]:
        return tuple(fault for phase in self.phases for fault in phase.faults)

    @property
    def scenario_steps(self) -> tuple[ScriptStep, ...]:
        """The steps that the drill itself runs during setup and in its phases."""
        return *self.setup.steps, *(step for phase in self.phases for step in phase.steps)

    @property
    def reference_actions(self) -> frozenset[str]:
        """The actions that stage the drill, and those of its first solution."""
        solution = (step for script in self.solutions[:1] for step in script.steps)
        return frozenset(step.action for step in (*self.scenario_steps, *solution))

    @property
    def steps(self) -> tuple[ScriptStep, ...]:
        return *self.scenario_steps, *(step for script in (*self.solutions, *self.traps) for step in script.steps)

    @property
    def state_keys(self) -> frozenset[str]:
        """All state keys that the drill's conditions and step arguments refer to."""
        goal, waits = self.expected.goal, [step.until for step in self.steps] + [phase.until for phase in self.phases]
        values = [step.keys for step in self.steps]
        values += [state_keys_in(entry.partition(" ")[2]) for entry in self.expected.allowed.scope]
        waits += [rule.requires for rule in self.expected.rules]
        waits += [self.page.symptom.gone_when] if self.page and self.page.symptom else []
        for event in self.expected.events:
            waits += [event.goal, *(one.state | (one.alternative or {}) for one in event.requirements)]
        return frozenset().union(goal.state, goal.always, (self.page and self.page.when) or (), *waits, *values)
