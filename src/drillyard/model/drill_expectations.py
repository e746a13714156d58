"""A drill's grading criteria, as stored on the tape: true causes, service objective, goal and allowed changes.

docs/reference/drill-files.md explains each field.
"""

from __future__ import annotations

from dataclasses import dataclass, field, replace
from enum import StrEnum

REQUEST = "request"  # alert key for drills that start with a change request
BUDGET_S = 60.0  # a week's error budget at 99.99 %; spending it halves the score
# The cost of each second in which the goal is not met. It is lower for a request, so that haste does not pay.
OPEN_INCIDENT_COST, OPEN_REQUEST_COST = 0.1, 0.01


class Resolution(StrEnum):
    """The outcome that an operator reports when it closes an incident."""

    REPAIRED = "repaired"
    HANDED_OVER = "handed-over"
    NOTHING_WRONG = "nothing-wrong"


RESOLUTION_BY_TOOL = {
    "done": Resolution.REPAIRED,
    "hand-over": Resolution.HANDED_OVER,
    "nothing-wrong": Resolution.NOTHING_WRONG,
}


class GradingMode(StrEnum):
    FULL = "full"
    OUTCOME = "outcome"  # do not grade the diagnosis or the resolution that the operator submits


@dataclass(frozen=True, slots=True)
class TrueCause:
    """An actual cause of the incident.

    For each entry in `subjects` (such as a member), a correct diagnosis gives one of the names in `causes`. The
    diagnosis may also blame the subjects in `may_name` without penalty.
    """

    causes: tuple[str, ...]
    subjects: tuple[str, ...] = ()
    may_name: tuple[str, ...] = ()
    faults: tuple[str, ...] = ()  # state keys of faults; the cause applies only if one of these faults took effect
    is_optional: bool = False  # the diagnosis may omit this cause


@dataclass(frozen=True, slots=True)
class ServiceObjective:
    """The service level objective.

    A request is slow if its latency exceeds two thresholds: `slow_ms`, and `slower_by` times the p95 latency of the
    healthy cluster.
    """

    slow_ms: float = 200.0
    slower_by: float = 4.0
    slow_percent: float = 5.0  # percentage of requests that may be slow in any one second
    most_failed: int | None = None  # maximum number of failed requests in the whole trial
    settles_s: float = 30.0  # time allowed for service to recover after the operator's final change


@dataclass(frozen=True, slots=True)
class GoalState:
    ready: bool = False  # all health checks must pass
    state: dict[str, str] = field(default_factory=dict)  # state key -> condition that must hold at the end
    always: dict[str, str] = field(default_factory=dict)  # conditions that must hold throughout the incident


@dataclass(frozen=True, slots=True)
class AllowedChanges:
    """The changes that the operator may make, such as "evict tikv1".

    If a change may remain in place, its entry can instead be a pattern that matches keys in the recorded cluster
    state.
    """

    changes: tuple[str, ...] = ()
    mitigations: tuple[str, ...] = ()  # may remain in place only while a fault is active
    may_stay: tuple[str, ...] = ()  # may remain in place at the end of the trial
    with_consent: tuple[str, ...] = ()  # like `may_stay`, but only with the cluster owner's consent
    # The lists above decide whether a trial passes. These two are used only with prices.
    scope: tuple[str, ...] = ()  # the changes that the repair calls for; any other change has a price
    must_restore: tuple[str, ...] = ()  # patterns for state keys that must not stay changed, even to a sensible value


@dataclass(frozen=True, slots=True)
class Tariff:
    """The price of a decision, in seconds of the error budget."""

    first_s: float
    repeat_s: float
    most_s: float

    def total_s(self, times: int) -> float:
        return min(self.most_s, self.first_s + (times - 1) * self.repeat_s) if times else 0.0


@dataclass(frozen=True, slots=True)
class Prices:
    """What an operator pays for changes that the repair does not call for. They come on top of the allowance."""

    routine: Tariff = Tariff(0.5, 0.5, 10.0)
    risky: Tariff = Tariff(10.0, 2.0, 30.0)
    futile: Tariff = Tariff(0.5, 0.5, 10.0)
    wrong_diagnosis: Tariff = Tariff(0.0, 0.0, 0.0)
    leftover_s: float = 2.0  # for a sensible setting that is left in place
    in_force: float = 0.02  # for each second in which a risky setting is in force
    exposure: float = 0.1  # for each second with needlessly less redundancy
    restart_s: float = 30.0  # a member that is back within this time was only restarted
    afterwards_s: float = 600.0  # how much longer a risky setting or an exposure counts if it outlasts the trial
    host_memory_bytes: int = 8 << 30


@dataclass(frozen=True, slots=True)
class NoticeRule:
    """A rule that a notice states. Breaking it is harm, even if the drill allows that kind of change."""

    text: str
    requires: dict[str, str] = field(default_factory=dict)  # conditions that must hold throughout the incident
    protects: tuple[str, ...] = ()  # patterns for the state keys that the operator must not change


@dataclass(frozen=True, slots=True)
class Requirement:
    """Conditions on the cluster state that must hold in a period of a shift, except for `tolerance_s` seconds."""

    failure: str  # the sentence to report if they do not
    state: dict[str, str]
    since_s: float
    until_s: float
    tolerance_s: float = 0.0
    alternative: dict[str, str] | None = None  # conditions that are accepted instead


@dataclass(frozen=True, slots=True, kw_only=True)
class EventCriteria:
    """How one event of a shift or an episode is graded. Times are on the trial's clock."""

    name: str = ""
    title: str
    starts_s: float
    due_s: float
    settles_s: float = 0.0  # in an episode, the earliest time at which the event can count as handled
    cause: TrueCause | None = None  # must be submitted by `due_s`, for any one of its subjects
    also_true: TrueCause | None = None  # a side issue; naming it is not wrong, but does not count as an answer
    requirements: tuple[Requirement, ...] = ()
    goal: dict[str, str] = field(default_factory=dict)  # each second in which this does not hold costs `goal_cost`
    goal_cost: float = OPEN_INCIDENT_COST
    goal_until_s: float | None = None  # set if the goal ends before the event does
    allowed: AllowedChanges = AllowedChanges()
    allowance_s: float = 0.0
    recurs: bool = False  # its trigger comes back at `due_s` or, in an episode, once the operator has left
    is_harmless: bool = False  # the twin of a danger, which needs no action and earns no credit
    explanation: str = ""
    # These three are used only with prices.
    members: tuple[str, ...] = ()  # the members that the event concerns
    request_subjects: tuple[str, ...] = ()  # for a request, the subjects by which it can be declined
    forbids: tuple[str, ...] = ()  # the changes that would carry out a request that must be declined

    @property
    def ends_s(self) -> float:
        return max((self.due_s, *(one.until_s for one in self.requirements)))


@dataclass(frozen=True, slots=True)
class GradingCriteria:
    truth: tuple[TrueCause, ...] = ()
    closings: tuple[Resolution, ...] = ()  # the accepted resolutions; empty if no resolution is required
    objective: ServiceObjective = ServiceObjective()
    goal: GoalState = field(default_factory=GoalState)
    allowed: AllowedChanges = AllowedChanges()
    grading: GradingMode = GradingMode.FULL
    evidence: str = ""  # human-readable explanation of how to find the cause
    repair: str = ""  # human-readable explanation of the fix
    allowance_s: float | None = None  # the cost of a prompt and careful repair; None is graded as 0
    rules: tuple[NoticeRule, ...] = ()
    events: tuple[EventCriteria, ...] = ()  # only shifts and episodes have events
    hold_s: float = 0.0  # only in an episode: it may end once the events' requirements have held for this long
    prices: Prices | None = None  # None on older tapes, which keep the score that they had

    def without_prices(self) -> GradingCriteria:
        """Return these criteria as the versions before prices would have recorded them."""

        def strip(allowed: AllowedChanges) -> AllowedChanges:
            return replace(allowed, scope=(), must_restore=())

        events = tuple(
            replace(one, allowed=strip(one.allowed), members=(), request_subjects=(), forbids=()) for one in self.events
        )
        return replace(self, allowed=strip(self.allowed), events=events, prices=None)


def combine_resolutions(*closings: Resolution) -> Resolution:
    """Combine the resolutions for several causes into one.

    The order of precedence is `handed-over`, then `repaired`, then `nothing-wrong`.
    """
    return max(closings, key=(Resolution.NOTHING_WRONG, Resolution.REPAIRED, Resolution.HANDED_OVER).index)
