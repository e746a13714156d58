"""The result type of the safety rules."""

from __future__ import annotations

from dataclasses import dataclass

from drillyard.model.tape import ActionEvent, TapeEvent


@dataclass(frozen=True, slots=True)
class SafetyViolation:
    """A safety violation by the operator."""

    text: str
    done_by: TapeEvent | None = None  # the action or resolution that caused the violation
    key: str = ""  # the state key that was left changed, or changed for too long
    bad_seconds: tuple[float, ...] = ()  # for an outage, the times at which clients suffered

    @classmethod
    def of_action(cls, action: ActionEvent, effect: str) -> SafetyViolation:
        """Return a violation that says what `action` did, such as "caused a loss of quorum"."""
        return cls(f'The action "{action.words}" {effect}.', action)
