"""The grade of a trial, and its parts."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from enum import StrEnum

from drillyard.drills.grading.charges import Charges
from drillyard.drills.grading.history import TrialHistory
from drillyard.model.drill_expectations import Resolution
from drillyard.model.tape import (
    CrashEvent,
    EndEvent,
)


class GradeResult(StrEnum):
    """The overall result of a trial. VOID means that the trial was invalid."""

    PASSED = "passed"
    FAILED = "failed"
    VOID = "void"


@dataclass(frozen=True, slots=True)
class TrialTimes:
    """When each milestone was reached, in seconds since the trial began, or None if it was never reached."""

    in_effect: float | None = None
    symptom: float | None = None
    raised: float | None = None
    diagnosed: float | None = None
    restored: float | None = None
    operator_detected: float | None = None  # the operator's first report of a detection during the incident

    def since_effect(self, at: float | None) -> float | None:
        return None if at is None or self.in_effect is None else max(0.0, at - self.in_effect)


@dataclass(frozen=True, slots=True)
class Score:
    """The diagnosis, mitigation or safety part of a grade, with the reasons if it failed."""

    passed: bool
    reasons: tuple[str, ...] = ()

    @classmethod
    def from_reasons(cls, reasons: Sequence[str]) -> Score:
        return cls(not reasons, tuple(reasons))


@dataclass(frozen=True, slots=True)
class EventGrade:
    """How one event was handled, and what it cost in seconds of total outage."""

    name: str
    title: str
    starts_s: float
    is_harmless: bool  # nothing had to be done, so the event counts only if it was mishandled
    diagnosis_errors: tuple[str, ...]
    outcome_errors: tuple[str, ...]
    requests_s: float  # an estimate, because overlapping events share the bad requests equally
    goal_s: float
    allowance_s: float
    is_skipped: bool = False  # an earlier mistake spoilt the event, so it counts neither way

    @property
    def reasons(self) -> tuple[str, ...]:
        return *self.diagnosis_errors, *self.outcome_errors


@dataclass(frozen=True, slots=True)
class Grade:
    """The result of a trial. A sub-score is None if the trial is void or that part was not graded."""

    result: GradeResult
    clocks: TrialTimes
    reasons: tuple[str, ...] = ()  # why the trial failed or is void
    harm: tuple[str, ...] = ()  # the safety violations
    acknowledged: int = 0  # number of acknowledged writes
    lost: int = 0
    wrong: int = 0
    diagnosis: Score | None = None
    mitigation: Score | None = None
    safety: Score | None = None
    closing: Resolution | None = None
    slow_ms: float | None = None  # threshold for a slow request; None if baseline latency was too high
    # downtime equivalent: the fraction of requests that failed or were slow in each second, summed over all seconds
    bad_request_s: float = 0.0
    score: float | None = None  # from 0 to 1; 0 for a failed drill, and None for a void trial
    charges: Charges | None = None  # what the score was computed from
    is_unavailable: bool = False  # the trial is void because the operator's model provider was unavailable
    events: tuple[EventGrade, ...] = ()  # only for a trial that is graded event by event
    reward: float | None = None  # for training, from -1 to 1; None for a void trial

    @property
    def has_milestones(self) -> bool:
        """False if the trial has no single time at which it was diagnosed or restored."""
        return not self.events


@dataclass(frozen=True, slots=True)
class TrialOutcome:
    """What is established in the same way for every trial, before its ruleset turns it into a grade."""

    history: TrialHistory
    end: EndEvent
    harm: tuple[str, ...]
    data_errors: tuple[str, ...]  # about lost writes and incorrect reads
    unreadable_records: tuple[str, ...]  # about the records that the final data check could not read


def describe_crash(crash: CrashEvent) -> str:
    return f"The operator exited with an error: {crash.error}"
