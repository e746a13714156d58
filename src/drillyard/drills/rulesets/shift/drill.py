"""The data model of a shift: a drill whose grading criteria list events, with its messages and false alerts."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any

from drillyard.drills.rulesets.shift.jobs.plan import JobPlan
from drillyard.drills.spec.drill import Drill


@dataclass(frozen=True, slots=True)
class ShiftMessage:
    """A colleague's message or change request."""

    at: float
    text: str
    members: tuple[str, ...] = ()
    request: dict[str, Any] | None = None  # the structured form of a change request


@dataclass(frozen=True, slots=True)
class FalseAlert:
    """A period in which an alert fires although its condition does not hold."""

    key: str
    since_s: float
    until_s: float


@dataclass(frozen=True, slots=True, kw_only=True)
class Shift(Drill):
    messages: tuple[ShiftMessage, ...]
    false_alerts: tuple[FalseAlert, ...]
    respond_s: int  # the time allowed to handle an incident, and to undo a mitigation afterwards
    # An alert about the whole cluster keeps firing after its symptom is gone, for a random time in this range.
    linger_s: tuple[int, int]
    jobs: JobPlan | None = None
    may_overload: bool = False  # true for every seed of a level, so that the task gives nothing away
