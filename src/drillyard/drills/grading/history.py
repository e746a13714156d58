"""Facts that the graders derive from a tape: the grading criteria, the incident's start time and the cluster state."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, replace
from functools import cached_property
from typing import Any

from drillyard.actions.effects import ActionCall
from drillyard.actions.pd_effects import effects_of
from drillyard.drills.grading.changes import affects_key
from drillyard.drills.grading.states import ABSENT, StateDifference, StateHistory
from drillyard.drills.rulesets.contract.tapes import tape_reader_for
from drillyard.model.drill_expectations import GradingCriteria, TrueCause
from drillyard.model.state import keys
from drillyard.model.tape import (
    IN_EFFECT,
    ActionEvent,
    AlertEvent,
    E,
    EndEvent,
    FaultEvent,
    RestartCheckEvent,
    TapeEvent,
    events_of_type,
    find_trial_event,
)

LAG_S = 3.0  # how far the recorded state may lag behind what the operator saw
SETTINGS_LAG_S = 15.0  # the same for settings, which take longer to read while a member hangs


@dataclass(frozen=True, slots=True)
class Effect:
    """One effect that an operator's action had, or would have had if it had succeeded."""

    verb: str
    subject: str
    action: ActionEvent

    @property
    def text(self) -> str:
        return f"{self.verb} {self.subject}".strip()

    @property
    def is_done(self) -> bool:
        return self.action.is_done


class TrialHistory:
    """A cached view of a tape. The trial may be finished or still running."""

    def __init__(self, tape: Sequence[TapeEvent]) -> None:
        self.tape = tape
        self.header = find_trial_event(tape)
        self._reader = tape_reader_for(self.header.expected)
        self.limits = self._reader.read_limits(self.header)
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
        return self._reader.read_criteria(self.header, self.faults)

    @cached_property
    def faults(self) -> list[FaultEvent]:
        """The faults that took effect, excluding unrelated faults that were injected only as a distraction."""
        return [event for event in self.events(FaultEvent) if event.state == IN_EFFECT and not event.is_noise]

    @cached_property
    def incident_started_at(self) -> float | None:
        """When the first fault took effect or an alert started the incident, whichever came first."""
        alerts = filter(self._reader.starts_incident, self.events(AlertEvent))
        return min((event.at for event in (*self.faults, *alerts)), default=None)

    @cached_property
    def true_causes(self) -> list[TrueCause]:
        """The true causes, excluding those whose faults never took effect."""
        came = {keys.FAULT.of(fault.fault, fault.target) for fault in self.faults}
        return [cause for cause in self.criteria.truth if not cause.faults or came.intersection(cause.faults)]

    @cached_property
    def states(self) -> StateHistory:
        return StateHistory(self.tape)

    @cached_property
    def mutating_actions(self) -> list[ActionEvent]:
        """The actions with which the operator changed, or tried to change, the cluster."""
        return [event for event in self.events(ActionEvent) if event.changes]

    @cached_property
    def effects(self) -> list[Effect]:
        return [
            Effect(verb, subject, action)
            for action in self.mutating_actions
            for effect in effects_of(action.name, ActionCall(action.arguments, action.takes_away, self.states.first))
            for verb, _, subject in [effect.partition(" ")]
        ]

    def completed_effects(self, *verbs: str) -> list[Effect]:
        return [effect for effect in self.effects if effect.is_done and effect.verb in verbs]

    @cached_property
    def drill_changes(self) -> list[StateDifference]:
        """The changes to settings that the drill made: those during its own steps that no action explains."""
        return [one for one, in_steps in self.states.setting_changes() if in_steps and not self.action_behind(one)]

    @cached_property
    def operator_changes(self) -> list[StateDifference]:
        """All other changes to settings."""
        by_drill = set(self.drill_changes)
        return [one for one, _ in self.states.setting_changes() if one not in by_drill]

    @property
    def recorded_leftovers(self) -> list[str]:
        """Descriptions of the changes that were left behind, on a tape that records them apart from the state."""
        end = self.first_event(EndEvent)
        return list(self._reader.read_leftovers(end, self.faults)) if end else []

    def action_behind(self, change: StateDifference) -> ActionEvent | None:
        """Return the operator's action that made this change to a setting, if there is one."""
        for effect in reversed(self.effects if change.at else ()):  # the setup is recorded at time 0
            is_recent = effect.action.began - LAG_S <= change.at <= effect.action.at + SETTINGS_LAG_S
            if is_recent and effect.is_done and affects_key(effect.verb, effect.subject, change.key):
                return effect.action
        return None

    def value_set_by_drill(self, key: str) -> str:
        """Return the last value that the drill itself set for `key`, or else the key's initial value."""
        made = (change.now for change in reversed(self.drill_changes) if change.key == key)
        return next(made, self.states.first.get(key, ABSENT))

    def until(self, at: float) -> TrialHistory:
        """Return the history as it was at time `at`."""
        return TrialHistory([event for event in self.tape if event.at <= at])

    @cached_property
    def before_restart_check(self) -> TrialHistory:
        """The operator's part of the trial. What the trial's own restarts cost is not held against the operator."""
        if (check := self.first_event(RestartCheckEvent)) is None:
            return self
        ends = (replace(end, at=check.at) for end in self.events(EndEvent))
        return TrialHistory([*self.until(check.at).tape, *ends])

    def events_since_incident(self, kind: type[E]) -> list[E]:
        """Return the events of type `kind` since the incident began."""
        began = self.incident_started_at
        return [] if began is None else [event for event in self.events(kind) if event.at >= began]
