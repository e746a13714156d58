"""How a ruleset's trials are run. Its `trials.py` has the `TRIAL_RULES`."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass
from typing import Any

from drillyard.drills.grading.history import TrialHistory
from drillyard.drills.rulesets.registry import entry_for
from drillyard.drills.spec.drill import Drill
from drillyard.drills.trial.stage import TrialStage
from drillyard.drills.trial.tape_file import LiveTape
from drillyard.model.drill_expectations import GradingCriteria
from drillyard.model.tape import AlertEvent
from drillyard.operators.registry import Operate
from drillyard.operators.session import OperatorSession, SessionTerms
from drillyard.operators.tools import SessionTools
from drillyard.operators.toolset import Toolset

SessionRequest = tuple[str, Mapping[str, Any]]  # (path, POST body)
# Returns the next request that a client must send to solve the drill, or None if there is none left.
Solver = Callable[[SessionTools], Awaitable[SessionRequest | None]]


@dataclass(frozen=True, slots=True)
class HarnessDefaults:
    """What suits this kind of trial in an evaluation harness, such as Inspect or Harbor."""

    max_messages: int
    agent_timeout_s: int
    gives_partial_credit: bool  # a failed trial can have a score, so the score is a better reward than the result


class Scenario(ABC):
    """Plays the drill's part in one trial, from the moment when the cluster is under load."""

    def __init__(self, stage: TrialStage) -> None:
        self.stage = stage

    @abstractmethod
    async def play(self) -> None:
        """Run the phases and send the alerts. The trial does not end when this returns."""

    @abstractmethod
    def is_over(self, history: TrialHistory) -> bool: ...

    async def on_health_incident(self, incident: AlertEvent) -> None:  # noqa: B027
        """Handle an incident that the health watcher has opened or closed."""

    async def check_repair(self) -> None:  # noqa: B027
        """Test the operator's work once the trial is over, before the faults are undone."""


class TrialRules(ABC):
    scenario: type[Scenario]
    toolset: Toolset[OperatorSession]
    harness_defaults: HarnessDefaults
    state_interval_s: float  # between two readings of the cluster state
    # The trial's own schedule sets its time limit, `limits.restore_s`, which counts from the start of its clock.
    has_fixed_length = False
    ends_after_done = False  # despite its fixed length, the operator can bring its end forward with `done`
    call_delay_s = 0.0  # on virtual time, how long each call waits for its turn; 0 for the usual
    needs_emulated_stores = ""  # the reason, if it does

    @abstractmethod
    def health_interval_s(self, *, is_virtual: bool) -> float:
        """Return the time between two rounds of health checks."""

    @abstractmethod
    def causes(self, drill: Drill) -> Mapping[str, str]:
        """Return the causes that a diagnosis may name, with their descriptions."""

    @abstractmethod
    def complete_terms(self, drill: Drill, terms: SessionTerms, *, is_person: bool) -> SessionTerms:
        """Add the task, the built-in operators and any further limits to the terms that all trials share."""

    @abstractmethod
    def create_solver(self, drill: Drill, tape: LiveTape) -> Solver:
        """Return the reference solution, for a harness that checks its own set-up with it."""

    def asks_for_diagnosis(self, drill: Drill) -> bool:
        """Return whether the task asks for a diagnosis. The answer must not depend on the seed."""
        return True

    def required_actions(self, drill: Drill) -> frozenset[str]:
        """Return the actions that a runtime must support for the drill."""
        return drill.reference_actions

    def baselines(self, seed: int) -> Mapping[str, Operate]:
        """Return the careless operators that `drill check` requires to fail, besides the one that does nothing."""
        return {}


def trial_rules_for(criteria: GradingCriteria) -> TrialRules:
    rules: TrialRules = entry_for(criteria).module("trials").TRIAL_RULES
    return rules
