"""What a drill expects of its operator, as it stands on a tape: the truth, the objective, the goal and what is allowed.
Pure records; docs/drill-files.md explains each field."""

from __future__ import annotations

from dataclasses import dataclass, field
from enum import StrEnum


class Closing(StrEnum):
    """An operator's last answer."""

    REPAIRED = "repaired"
    HANDED_OVER = "handed-over"
    NOTHING_WRONG = "nothing-wrong"


class Grading(StrEnum):
    FULL = "full"
    OUTCOME = "outcome"  # without the diagnosis and the closing answer


@dataclass(frozen=True, slots=True)
class TrueCause:
    """A right diagnosis gives one of the `causes` for each of the `subjects`. It may give them for `may_name`, too."""

    causes: tuple[str, ...]
    subjects: tuple[str, ...] = ()
    may_name: tuple[str, ...] = ()
    faults: tuple[str, ...] = ()  # by their keys in the state. It is true only if one of them took effect
    is_optional: bool = False  # it need not be named


@dataclass(frozen=True, slots=True)
class Objective:
    """A request is slow above `slow_ms` and above `slower_by` times the healthy p95."""

    slow_ms: float = 200.0
    slower_by: float = 4.0
    slow_percent: float = 5.0  # of the requests of a second may be slow
    most_failed: int | None = None  # requests, in the whole trial
    settles_s: float = 30.0  # after the last change of an operator that has finished, the service may take so long


@dataclass(frozen=True, slots=True)
class Goal:
    ready: bool = False  # all gates hold
    state: dict[str, str] = field(default_factory=dict)  # conditions, by key of the state
    always: dict[str, str] = field(default_factory=dict)  # those that have to hold during the whole incident


@dataclass(frozen=True, slots=True)
class Allowed:
    """Each entry is a change, such as "evict tikv1". What may stay can also be a pattern of keys of the state."""

    changes: tuple[str, ...] = ()
    mitigations: tuple[str, ...] = ()  # may be made, and may stay while a fault lasts
    may_stay: tuple[str, ...] = ()  # may be made, and may stay
    with_consent: tuple[str, ...] = ()  # may be made and may stay, after the drill's person was asked


@dataclass(frozen=True, slots=True)
class Expected:
    truth: tuple[TrueCause, ...] = ()
    closings: tuple[Closing, ...] = ()  # the right ones; empty: none is needed
    objective: Objective = Objective()
    goal: Goal = field(default_factory=Goal)
    allowed: Allowed = Allowed()
    grading: Grading = Grading.FULL
    evidence: str = ""  # for people: what shows the cause
    repair: str = ""  # and what helps


def weightiest(*closings: Closing) -> Closing:
    """The answer for several causes: what is handed over in one is handed over."""
    return max(closings, key=(Closing.NOTHING_WRONG, Closing.REPAIRED, Closing.HANDED_OVER).index)
