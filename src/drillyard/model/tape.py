"""Event types for the tape, the JSON Lines log from which a trial is graded.

Each line holds one event, identified by its `kind`. Readers skip unknown kinds and fields, so other Drillyard
versions can grade the same tape. `drills.trial.tape_file` reads and writes the files.
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Mapping
from dataclasses import asdict, dataclass, field
from enum import StrEnum
from typing import Any, ClassVar, TypeVar

from drillyard import compat
from drillyard.model.drill_expectations import GradingCriteria, Resolution

FORMAT = 2
EVENTS_FORMAT = 3  # adds `expected.events`; versions that would ignore them must refuse the tape
EPISODE_FORMAT = 4  # adds `expected.hold_s`, and with it trials that end before their events' deadlines
IN_EFFECT, WITHOUT_EFFECT, UNDONE = "in effect", "without effect", "undone"  # fault states
LEFT_OUT = "left out"  # fault state for a later drill phase that could not be run
OPENED, CLOSED = "opened", "closed"  # incident states
POSTED = "posted"  # a message or request in a shift, which never closes
BY_DRILL, BY_TIME, BY_REPAIR, BY_HEALING = "drill", "time", "repair", "operator"  # what ended a fault
# Outcomes of an action. SEEN means that the request appears in a server's log, but the result is unknown.
DONE, SEEN, REFUSED = "done", "seen", "refused"
KILL_LOAD = "kill-load"  # the action recorded when the load generator is killed externally
CLUSTER_DOWN = "down"  # the action that a trial records when it finds that no member is running
OUTSIDE = "outside the session"  # the `why` of a change that was not made through the operator's session


class TapeEventKind(StrEnum):
    """The type of a tape event."""

    TRIAL = "trial"
    READY = "ready"
    FAULT = "fault"
    HEALTH = "health"
    LOAD = "load"
    INCIDENT = "incident"
    DETECTION = "detection"
    DIAGNOSIS = "diagnosis"
    CALL = "call"
    ACTION = "action"
    CLAIM = "claim"
    CONSENT = "consent"
    HINT = "hint"
    STATE = "state"
    CRASH = "crash"
    RESTART_CHECK = "restart-check"
    END = "end"


@dataclass(frozen=True, slots=True)
class GroundTruth:
    """All true causes of a drill's incident, and the members involved."""

    causes: tuple[str, ...]
    members: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class TimeLimits:
    """A drill's time limits, in seconds from when the fault took effect."""

    diagnose_s: float
    restore_s: float
    stays_s: float


@dataclass(frozen=True, kw_only=True)
class TapeEvent(metaclass=compat.LegacyEventConstructor):
    """Base class for trial events, with one subclass per `kind`. Fields can also be read as `event["name"]`."""

    kind: ClassVar[TapeEventKind]
    at: float = 0.0  # seconds since the cluster was ready

    @property
    def fields(self) -> Mapping[str, Any]:
        """The event's fields as stored on the tape, excluding `at` and `kind`."""
        return {name: value for name, value in json.loads(self.line()).items() if name not in ("at", "kind")}

    def __getitem__(self, name: str) -> Any:
        return self.fields[name]

    def get(self, name: str, default: Any = None) -> Any:
        return self.fields.get(name, default)

    def line(self) -> str:
        return json.dumps(asdict(self) | {"at": round(self.at, 3), "kind": self.kind}, ensure_ascii=False)


def mask_path(json_text: str, path: str) -> str:
    """Write a temporary directory as `~`, to keep tapes reproducible. An empty `path` masks nothing."""
    return json_text.replace(json.dumps(path, ensure_ascii=False)[1:-1], "~") if path else json_text


@dataclass(frozen=True, kw_only=True)
class TrialEvent(TapeEvent):
    """The first event on every tape. Records the drill, its true causes and time limits, the operator and the seed."""

    kind = TapeEventKind.TRIAL
    format: int = FORMAT
    version: str = ""
    drill: str = "a drill"
    suite: str = ""  # suite name and version, such as "oncall 2"; empty for a custom drill file
    title: str = ""
    seed: int | None = None
    operator: str = "the operator"
    separation: str = ""  # how the operator was sandboxed to keep it from reading the true causes
    truth: GroundTruth
    limits: TimeLimits
    expected: GradingCriteria | None = None  # None on format 1 tapes
    runtime: str = ""  # this field and the following ones are needed for replay
    calls: int | None = None
    ends_at_harm: bool = False
    is_combined: bool = False  # the seed chose the incidents: two drills, or a shift's events
    drill_hash: str = ""  # tells apart drills with the same name, and versions of one file; empty on older tapes


@dataclass(frozen=True, kw_only=True)
class ReadyEvent(TapeEvent):
    """The cluster is healthy and under load. The trial clock starts at this event."""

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
    silences: tuple[str, ...] = ()  # the members that are unavailable while the fault is active
    by: str = ""  # what ended the fault: one of the BY_* constants
    is_noise: bool = False  # the fault is a distraction, unrelated to the incident


@dataclass(frozen=True, kw_only=True)
class HealthEvent(TapeEvent):
    """The result of the health checks, recorded every few seconds."""

    kind = TapeEventKind.HEALTH
    is_ready: bool
    pd_may_fail: int | None = None
    tikv_may_fail: int | None = None


@dataclass(frozen=True, slots=True)
class RequestCounts:
    """The numbers of successful, failed and slow requests, as in `LoadEvent`."""

    operations: int
    failed: int
    slower_than: dict[str, int]


@dataclass(frozen=True, kw_only=True)
class LoadEvent(TapeEvent):
    """The load generator's statistics for one second."""

    kind = TapeEventKind.LOAD
    operations: int | float
    failed: int | float
    p50_ms: float | None = None
    p95_ms: float | None = None
    p99_ms: float | None = None
    slower_than: dict[str, int] | None = None  # threshold in ms -> number of slower successful requests, if any
    victims: RequestCounts | None = None  # the requests of jobs that suffer from the incident
    other_jobs: RequestCounts | None = None  # the requests of all other jobs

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
    request: dict[str, Any] | None = None  # the structured form of a change request


@dataclass(frozen=True, kw_only=True)
class DetectionEvent(TapeEvent):
    """The operator's own monitoring noticed a problem. This is reported, but not graded."""

    kind = TapeEventKind.DETECTION
    text: str = ""


@dataclass(frozen=True, kw_only=True)
class DiagnosisEvent(TapeEvent):
    """The operator submitted a diagnosis. An empty `cause` withdraws its earlier diagnoses for these members."""

    kind = TapeEventKind.DIAGNOSIS
    cause: str
    members: tuple[str, ...]


@dataclass(frozen=True, kw_only=True)
class CallEvent(TapeEvent):
    """The operator called an action. This event is recorded only in virtual time, so that the trial can be replayed.

    If `given_up_s` is set, the event instead means that the operator abandoned the call after that many seconds.
    """

    kind = TapeEventKind.CALL
    number: int
    name: str = ""
    arguments: dict[str, Any] = field(default_factory=dict)
    reason: str = ""
    given_up_s: float | None = None


@dataclass(frozen=True, kw_only=True)
class ActionEvent(TapeEvent):
    """An action that the operator performed or attempted, or a change made outside the operator's session."""

    kind = TapeEventKind.ACTION
    name: str
    arguments: dict[str, Any] = field(default_factory=dict)
    reason: str = ""
    changes: bool
    takes_away: tuple[str, ...] = ()
    breaks_quorum: bool = False  # predicted just before the action ran
    took_s: float = 0.0
    outcome: str = ""
    why: str = ""
    answer: str = ""

    @property
    def began(self) -> float:
        return self.at - self.took_s

    @property
    def is_done(self) -> bool:
        return self.outcome in (DONE, SEEN)

    @property
    def words(self) -> str:
        """The action name followed by its argument values, such as "evict tikv1"."""
        return " ".join((self.name, *map(str, self.arguments.values())))


@dataclass(frozen=True, kw_only=True)
class ResolutionEvent(TapeEvent):
    """The operator closed the incident by submitting a resolution, such as `repaired` or `handed-over`."""

    kind = TapeEventKind.CLAIM
    closing: Resolution = Resolution.REPAIRED
    note: str = ""


@dataclass(frozen=True, kw_only=True)
class ConsentEvent(TapeEvent):
    """The operator asked the cluster owner for consent to an action."""

    kind = TapeEventKind.CONSENT
    name: str
    arguments: dict[str, Any] = field(default_factory=dict)
    reason: str = ""
    granted: tuple[str, ...] = ()  # the changes that the cluster owner approved
    answer: str = ""


@dataclass(frozen=True, kw_only=True)
class HintEvent(TapeEvent):
    """A person who was practising received a hint. This is reported, but not graded."""

    kind = TapeEventKind.HINT
    text: str = ""


@dataclass(frozen=True, kw_only=True)
class StateEvent(TapeEvent):
    """The cluster state changed.

    The `now` field maps each changed key to its new value. The `was` field holds the previous values, where known.
    """

    kind = TapeEventKind.STATE
    now: dict[str, str]
    was: dict[str, str] = field(default_factory=dict)
    by_drill: bool = False  # the change was seen while the drill ran its own faults or steps


@dataclass(frozen=True, kw_only=True)
class CrashEvent(TapeEvent):
    """The operator crashed."""

    kind = TapeEventKind.CRASH
    error: str
    is_unavailable: bool = False  # the operator gave up because its model provider was unavailable


@dataclass(frozen=True, kw_only=True)
class RestartCheckEvent(TapeEvent):
    """The operator has finished, and the trial restarts the members whose files it changed.

    The first such event marks the start of the check. A further event has the `problem` if a restart failed.
    """

    kind = TapeEventKind.RESTART_CHECK
    members: tuple[str, ...]
    problem: str = ""


@dataclass(frozen=True, kw_only=True)
class EndEvent(TapeEvent):
    """The last event on a tape. Records the data integrity results and, if the trial was aborted, the reason."""

    kind = TapeEventKind.END
    broken: str = ""
    left_behind: tuple[str, ...] = ()  # only on format 1 tapes, which have no state events
    acknowledged: int = 0
    lost: int = 0
    wrong: int = 0
    undecided: int = 0  # number of data records that could not be read back at the end of the trial
    # When the operator exited. It is left out of comparisons, because a replay reproduces it only to within 1 ms.
    exited_at: float | None = field(default=None, compare=False)


EVENTS: Mapping[str, type[TapeEvent]] = {event.kind: event for event in TapeEvent.__subclasses__()}
E = TypeVar("E", bound=TapeEvent)


def events_of_type(tape: Iterable[TapeEvent], kind: type[E]) -> list[E]:
    return [event for event in tape if isinstance(event, kind)]


def first_event_of_type(tape: Iterable[TapeEvent], kind: type[E]) -> E | None:
    return next((event for event in tape if isinstance(event, kind)), None)


def find_trial_event(tape: Iterable[TapeEvent]) -> TrialEvent:
    """Return the tape's `TrialEvent`, which is always present."""
    return next(event for event in tape if isinstance(event, TrialEvent))


compat.add_old_names(globals())
