"""Facts that the graders derive from a tape: the grading criteria, the incident's start time and the cluster state."""

from __future__ import annotations

from collections.abc import Sequence
from functools import cached_property
from typing import Any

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
        self._by_type: dict[type[TapeEvent], list[Any]] = {}

    def extended(self, event: TapeEvent) -> TrialHistory:
        """Return the view of this tape with a later event added, reusing the facts that the event cannot affect."""
        longer = TrialHistory((*self.tape, event))
        longer._by_type = {
            kind: [*found, event] if isinstance(event, kind) else found for kind, found in self._by_type.items()
        }
        longer.states = self.states.extended(event)
        return longer

    def events(self, kind: type[E]) -> list[E]:
        """Return the events of type `kind`. The list is shared, and must not be modified."""
        if kind not in self._by_type:
            self._by_type[kind] = events_of_type(self.tape, kind)
        return self._by_type[kind]

    def first_event(self, kind: type[E]) -> E | None:
        return next(iter(self.events(kind)), None)

    @cached_property
    def criteria(self) -> GradingCriteria:
        trial = find_trial_event(self.tape)
        return trial.expected or format_1.expectations_from_tape(trial, self.faults)

    @cached_property
    def faults(self) -> list[FaultEvent]:
        """The faults that took effect, excluding unrelated faults that were injected only as a distraction."""
        return [event for event in self.events(FaultEvent) if event.state == IN_EFFECT and not event.is_noise]

    @cached_property
    def incident_started_at(self) -> float | None:
        """The time at which the incident started.

        This is when the first fault took effect or when the drill's alert fired, whichever came first.
        """
        pages = [event for event in self.events(AlertEvent) if event.event == OPENED and self.criteria.closings]
        return min((event.at for event in (*self.faults, *pages)), default=None)

    @cached_property
    def true_causes(self) -> list[TrueCause]:
        """The true causes, excluding those whose faults never took effect."""
        came = {fault_key(fault.fault, fault.target) for fault in self.faults}
        return [cause for cause in self.criteria.truth if not cause.faults or came.intersection(cause.faults)]

    @cached_property
    def states(self) -> StateHistory:
        return StateHistory(self.tape)

    @cached_property
    def mutating_actions(self) -> list[ActionEvent]:
        """The actions with which the operator changed, or tried to change, the cluster."""
        return [event for event in self.events(ActionEvent) if event.changes]

    def events_since_incident(self, kind: type[E]) -> list[E]:
        """Return the events of type `kind` since the incident began."""
        began = self.incident_started_at
        return [] if began is None else [event for event in self.events(kind) if event.at >= began]
