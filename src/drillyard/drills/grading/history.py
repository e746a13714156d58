"""Facts that all three scores derive from a tape: expectations, incident start time and cluster state."""

from __future__ import annotations

from collections.abc import Sequence
from functools import cached_property

from drillyard.drills.grading import format_1
from drillyard.drills.grading.states import StateHistory, fault_key
from drillyard.model.drill_expectations import GradingCriteria, TrueCause
from drillyard.model.tape import (
    IN_EFFECT,
    OPENED,
    ActionEvent,
    AlertEvent,
    E,
    FaultEvent,
    TapeEvent,
    events_of_type,
    find_trial_event,
)


class TrialHistory:
    """A cached view of a tape. The trial may be finished or still running."""

    def __init__(self, tape: Sequence[TapeEvent]) -> None:
        self.tape = tape
        trial = find_trial_event(tape)
        self.limits = trial.limits if trial.expected else format_1.adjust_tape_limits(trial.limits)

    @cached_property
    def expected(self) -> GradingCriteria:
        trial = find_trial_event(self.tape)
        return trial.expected or format_1.expectations_from_tape(trial, self.faults)

    @cached_property
    def faults(self) -> list[FaultEvent]:
        """The faults that took effect, excluding background noise."""
        return [one for one in events_of_type(self.tape, FaultEvent) if one.state == IN_EFFECT and not one.is_noise]

    @cached_property
    def began(self) -> float | None:
        """The start of the incident: when the first fault took effect or the drill's alert fired, whichever came
        first.
        """
        pages = [one for one in events_of_type(self.tape, AlertEvent) if one.event == OPENED and self.expected.closings]
        return min((one.at for one in (*self.faults, *pages)), default=None)

    @cached_property
    def truth(self) -> list[TrueCause]:
        """The true causes, excluding those whose faults never took effect."""
        came = {fault_key(one.fault, one.target) for one in self.faults}
        return [one for one in self.expected.truth if not one.faults or came.intersection(one.faults)]

    @cached_property
    def states(self) -> StateHistory:
        return StateHistory(self.tape)

    @cached_property
    def changes(self) -> list[ActionEvent]:
        """The actions with which the operator changed, or tried to change, the cluster."""
        return [one for one in events_of_type(self.tape, ActionEvent) if one.changes]

    def since(self, kind: type[E]) -> list[E]:
        """Return the events of type `kind` since the incident began."""
        began = self.began
        return [] if began is None else [one for one in events_of_type(self.tape, kind) if one.at >= began]
