"""How a ruleset's trials are graded. Its `grading.py` has a `GRADER`, which must be pure.

What counts as harm is shared: every safety rule is in `drills.grading`. A grader says which changes its incidents call
for, and what a harm costs.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Collection, Sequence
from typing import TYPE_CHECKING

from drillyard.actions import effects
from drillyard.drills.rulesets.registry import entry_for

if TYPE_CHECKING:  # `drills.grading` imports this module
    from drillyard.drills.grading.history import TrialHistory
    from drillyard.drills.grading.results import Grade, TrialOutcome
    from drillyard.drills.grading.violations import SafetyViolation


class Grader(ABC):
    # ---- What the incident calls for ----

    # A permission for one of these changes to a faulty member ends when that member and the cluster have recovered.
    lapsing_verbs: tuple[str, ...] = (effects.REMOVE, effects.DELETE_DATA)
    has_resolutions = True  # `done` claims that the work is complete, rather than only ending the operator's part

    @abstractmethod
    def permissions_at(self, history: TrialHistory, at: float) -> Sequence[str]:
        """Return the changes, such as "stop tikv1", and the patterns of state keys that are allowed at time `at`."""

    @abstractmethod
    def scope_at(self, history: TrialHistory, at: float) -> Sequence[str]:
        """Return the changes that the repair calls for at time `at`, as `prices.scope` describes them."""

    @abstractmethod
    def faulty_members(self, history: TrialHistory, at: float) -> Collection[str]:
        """Return the members in which an incident originates at time `at`."""

    def may_explain_outage(self, history: TrialHistory, at: float) -> bool:
        """True if an outage that began at `at` may be due to an incident, although no fault had just begun."""
        return False

    def is_staged(self, history: TrialHistory) -> bool:
        """False while the drill is still setting the scene, so that any change by the operator may spoil the trial."""
        return True

    def was_repaired(self, history: TrialHistory, at: float) -> bool:
        """True if the tape shows that the work was done at time `at`, after which a restart is needless."""
        return False

    def has_alert_cleared(self, history: TrialHistory, at: float) -> bool:
        """True if an alert had told the operator, by time `at`, that the incident's symptom was gone."""
        return False

    def alert_blocking_resolution(self, history: TrialHistory, at: float) -> str:
        """Return the key of an alert that had to clear before the incident was resolved at time `at`, or ""."""
        return ""

    # ---- Harm ----

    @abstractmethod
    def find_harm(self, history: TrialHistory) -> list[SafetyViolation]:
        """Return the safety violations in a finished trial, each as often as it counts."""

    @abstractmethod
    def find_fatal_harm(self, history: TrialHistory, *, is_final: bool) -> list[SafetyViolation]:
        """Return the violations that make the score 0 whatever follows. `is_final` means that nothing will."""

    @abstractmethod
    def find_inexcusable_harm(self, history: TrialHistory) -> list[SafetyViolation]:
        """Return the violations that count even if the operator was cut off before it could tidy up."""

    # ---- Credit ----

    def has_failed_by(self, history: TrialHistory, at: float) -> bool:
        """True if part of the work had already been mishandled at time `at`, before the trial's time limit."""
        return False

    @abstractmethod
    def grade(self, outcome: TrialOutcome) -> Grade:
        """Grade a valid trial that ran to its end."""

    @abstractmethod
    def measure_progress(self, history: TrialHistory, grade: Grade) -> float:
        """Return how much of a failed trial's work the operator did, from 0 to 1, for the reward."""


def grader_of(history: TrialHistory) -> Grader:
    grader: Grader = entry_for(history.header.expected).module("grading").GRADER
    return grader
