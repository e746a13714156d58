"""Action requests, their results, and the policies that decide which requests are allowed."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from enum import StrEnum
from typing import Any

from drillyard import compat
from drillyard.actions.cost import ActionCost


class Policy(StrEnum):
    """Determines which actions an operator may take without consent."""

    LOOK = "look"  # read-only actions only
    ASK = "ask"  # every change needs a person's consent
    SAFE = "safe"  # only risky changes need consent (see `ActionCost.needs_consent`)
    ALL = "all"


class Outcome(StrEnum):
    """The outcome of an action request."""

    DONE = "done"
    FAILED = "failed"  # attempted, but did not succeed
    REFUSED = "refused"  # not attempted: invalid, currently impossible or forbidden
    HELD = "held"  # not attempted: consent was needed but not given


@dataclass(frozen=True, slots=True)
class Request:
    """A request to run an action, with its predicted cost."""

    number: int
    name: str
    arguments: Mapping[str, Any]
    reason: str
    changes: bool
    cost: ActionCost = field(default_factory=ActionCost)


@dataclass(frozen=True, slots=True)
class ActionResult:
    """The outcome of an action request, with the action's return value if it succeeded."""

    request: Request
    outcome: Outcome
    value: Any = None
    why: str = ""  # the reason, if the outcome is not DONE
    truncated: str = ""  # what is missing from `value` because it would be too long


@dataclass(frozen=True, slots=True)
class Prediction:
    """The predicted outcome of a request. `refusal` is the reason why the request would be refused now, or ""."""

    request: Request
    refusal: str = ""
    needs_consent: bool = False


compat.add_old_names(globals())
