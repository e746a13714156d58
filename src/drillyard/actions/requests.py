"""Requests for actions, their outcomes, and the policies that allow them."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from enum import StrEnum
from typing import Any

from drillyard import released
from drillyard.actions.cost import ActionCost


class Policy(StrEnum):
    """The actions that an operator may take without consent."""

    LOOK = "look"  # nothing that changes anything
    ASK = "ask"  # a person decides about each change
    SAFE = "safe"  # a person decides about each change whose cost needs consent
    ALL = "all"


class Outcome(StrEnum):
    DONE = "done"
    FAILED = "failed"  # tried, without success
    REFUSED = "refused"  # not tried: it cannot be done, or nobody may
    HELD = "held"  # not tried: a person did not allow it


@dataclass(frozen=True, slots=True)
class Request:
    """A requested action, and its predicted cost."""

    number: int
    name: str
    arguments: Mapping[str, Any]
    reason: str
    changes: bool
    cost: ActionCost = field(default_factory=ActionCost)


@dataclass(frozen=True, slots=True)
class ActionResult:
    """The outcome of a request."""

    request: Request
    outcome: Outcome
    value: Any = None
    why: str = ""  # it was not done


@dataclass(frozen=True, slots=True)
class Prediction:
    """The predicted outcome of a request. `refusal` says why it cannot be done now; empty: it can."""

    request: Request
    refusal: str = ""
    needs_consent: bool = False


released.add_old_names(globals())
