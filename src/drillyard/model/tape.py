"""The events on the tape of a trial: everything that a grade needs. Pure records; `drills.trial.tape_file` has the files.

A tape is JSON lines. Each line is one event: its `kind`, and its fields. Readers skip kinds and fields that they do not
know, so a tape can be graded by a later version.
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Mapping
from dataclasses import asdict, dataclass, field
from enum import StrEnum
from typing import Any, ClassVar, TypeVar

from drillyard import released
from drillyard.model.expected import Closing, Expected

FORMAT = 2
IN_EFFECT, WITHOUT_EFFECT, UNDONE = "in effect", "without effect", "undone"  # the states of a fault
LEFT_OUT = "left out"  # and of a later phase that could not be played
OPENED, CLOSED = "opened", "closed"  # of an incident
BY_DRILL, BY_TIME, BY_REPAIR, BY_HEALING = "drill", "time", "repair", "operator"  # who undid a fault
DONE, SEEN = "done", "seen"  # an action was carried out; a server logged its request, and the outcome is not known
KILL_LOAD = "kill-load"  # the action of somebody who has killed the process of the load


class TapeEventKind(StrEnum):
    TRIAL = "trial"
    READY = "ready"
    FAULT = "fault"
    HEALTH = "health"
    LOAD = "load"
    INCIDENT = "incident"
    DIAGNOSIS = "diagnosis"
    CALL = "call"
    ACTION = "action"
    CLAIM = "claim"
    CONSENT = "consent"
    STATE = "state"
    CRASH = "crash"
    END = "end"


@dataclass(frozen=True, slots=True)
class GroundTruth:
    """The causes and members of a drill's truth, all together."""

    causes: tuple[str, ...]
    members: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class TimeLimits:
    """In seconds since the fault took effect."""

    diagnose_s: float
    restore_s: float
    stays_s: float


@dataclass(frozen=True, kw_only=True)
class TapeEvent(metaclass=released.MadeByKind):
    """An event of a trial. Each `kind` is a subclass with its own fields; `event["name"]` reads them, too."""

    kind: ClassVar[TapeEventKind]
    at: float = 0.0  # seconds since the cluster was ready

    @property
    def fields(self) -> Mapping[str, Any]:
        """As on the tape, without time and kind."""
        return {name: value for name, value in json.loads(self.line()).items() if name not in ("at", "kind")}

    def __getitem__(self, name: str) -> Any:
        return self.fields[name]

    def get(self, name: str, default: Any = None) -> Any:
        return self.fields.get(name, default)

    def line(self) -> str:
        return json.dumps(asdict(self) | {"at": round(self.at, 3), "kind": self.kind}, ensure_ascii=False)


@dataclass(frozen=True, kw_only=True)
class TrialEvent(TapeEvent):
    """Once, first: the drill with its truth and limits, the operator, the seed."""

    kind = TapeEventKind.TRIAL
    format: int = FORMAT
    version: str = ""
    drill: str = "a drill"
    suite: str = ""  # with its version, such as "oncall 2"; empty for a user's file
    title: str = ""
    seed: int | None = None
    operator: str = "the operator"
    separation: str = ""  # of the operator from the truth
    truth: GroundTruth
    limits: TimeLimits
    expected: Expected | None = None  # tapes of format 1 have none
    runtime: str = ""  # this and the rest is what a replay needs
    calls: int | None = None
    ends_at_harm: bool = False


@dataclass(frozen=True, kw_only=True)
class ReadyEvent(TapeEvent):
    """The cluster is proven and under load: the trial's clock begins."""

    kind = TapeEventKind.READY
    rate: int | float = 0
    keys: int = 0


@dataclass(frozen=True, kw_only=True)
class FaultEvent(TapeEvent):
    """A fault changed its state."""

    kind = TapeEventKind.FAULT
    state: str
    fault: str = ""
    target: str = ""
    effect: str = ""
    silences: tuple[str, ...] = ()  # the members that are unavailable while it lasts
    by: str = ""  # who undid it
    is_noise: bool = False  # it is not what the drill is about


@dataclass(frozen=True, kw_only=True)
class HealthEvent(TapeEvent):
    """The cluster as it is judged from outside, every few seconds."""

    kind = TapeEventKind.HEALTH
    is_ready: bool
    pd_may_fail: int | None = None
    tikv_may_fail: int | None = None


@dataclass(frozen=True, kw_only=True)
class LoadEvent(TapeEvent):
    """One second of the load."""

    kind = TapeEventKind.LOAD
    operations: int | float
    failed: int | float
    p50_ms: float | None = None
    p95_ms: float | None = None
    p99_ms: float | None = None
    slower_than: dict[str, int] | None = None  # how many that succeeded took longer, by milliseconds; 0 is left out

    @property
    def is_served(self) -> bool:
        return bool(self.operations) and not self.failed


@dataclass(frozen=True, kw_only=True)
class AlertEvent(TapeEvent):
    """An incident opened or closed."""

    kind = TapeEventKind.INCIDENT
    event: str
    key: str
    text: str = ""
    members: tuple[str, ...] = ()


@dataclass(frozen=True, kw_only=True)
class DiagnosisEvent(TapeEvent):
    """The operator names a cause and its subjects. Without a cause, it withdraws its answers about them."""

    kind = TapeEventKind.DIAGNOSIS
    cause: str
    members: tuple[str, ...]


@dataclass(frozen=True, kw_only=True)
class CallEvent(TapeEvent):
    """On virtual time, for a replay: the operator's call of an action begins. With `given_up_s`, it has stopped waiting
    for that call after so long."""

    kind = TapeEventKind.CALL
    number: int
    name: str = ""
    arguments: dict[str, Any] = field(default_factory=dict)
    reason: str = ""
    given_up_s: float | None = None


@dataclass(frozen=True, kw_only=True)
class ActionEvent(TapeEvent):
    """The operator did something, or wanted to; or somebody changed the cluster outside the operator's session."""

    kind = TapeEventKind.ACTION
    name: str
    arguments: dict[str, Any] = field(default_factory=dict)
    reason: str = ""
    changes: bool
    takes_away: tuple[str, ...] = ()
    breaks_quorum: bool = False  # as it was predicted, just before
    took_s: float = 0.0
    outcome: str = ""
    why: str = ""
    answer: str = ""

    @property
    def began(self) -> float:
        return self.at - self.took_s

    @property
    def words(self) -> str:
        """Its name and the values of its arguments."""
        return " ".join((self.name, *map(str, self.arguments.values())))


@dataclass(frozen=True, kw_only=True)
class ResolutionEvent(TapeEvent):
    """The operator's closing answer."""

    kind = TapeEventKind.CLAIM
    closing: Closing = Closing.REPAIRED
    note: str = ""


@dataclass(frozen=True, kw_only=True)
class ConsentEvent(TapeEvent):
    """The operator asked the drill's person whether it may do an action."""

    kind = TapeEventKind.CONSENT
    name: str
    arguments: dict[str, Any] = field(default_factory=dict)
    reason: str = ""
    granted: tuple[str, ...] = ()  # the changes that the person agreed to
    answer: str = ""


@dataclass(frozen=True, kw_only=True)
class StateEvent(TapeEvent):
    """Keys of the cluster's state have other values. `was` has the earlier ones, where they are known."""

    kind = TapeEventKind.STATE
    now: dict[str, str]
    was: dict[str, str] = field(default_factory=dict)
    by_drill: bool = False  # its faults or its own steps made the difference


@dataclass(frozen=True, kw_only=True)
class CrashEvent(TapeEvent):
    """The operator's code ended with an error."""

    kind = TapeEventKind.CRASH
    error: str


@dataclass(frozen=True, kw_only=True)
class EndEvent(TapeEvent):
    """Once, last: why the trial was cut short, and what became of the data."""

    kind = TapeEventKind.END
    broken: str = ""
    left_behind: tuple[str, ...] = ()  # only on tapes of format 1, which have no state
    acknowledged: int = 0
    lost: int = 0
    wrong: int = 0
    undecided: int = 0  # records that could not be read at the end
    exited_at: float | None = field(default=None, compare=False)  # the operator; a replay meets only its millisecond


EVENTS: Mapping[str, type[TapeEvent]] = {event.kind: event for event in TapeEvent.__subclasses__()}
E = TypeVar("E", bound=TapeEvent)


def all_of(tape: Iterable[TapeEvent], kind: type[E]) -> list[E]:
    return [event for event in tape if isinstance(event, kind)]


def first_of(tape: Iterable[TapeEvent], kind: type[E]) -> E | None:
    return next((event for event in tape if isinstance(event, kind)), None)


def trial_of(tape: Iterable[TapeEvent]) -> TrialEvent:
    """Every tape has one."""
    return next(event for event in tape if isinstance(event, TrialEvent))


released.add_old_names(globals())
