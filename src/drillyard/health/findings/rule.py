"""`Rule`, a pure function from a survey to findings of one cause."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass

from drillyard.health.causes.cause import NO_DATA_LOST, join_names
from drillyard.health.findings.finding import ClusterFinding, Severity
from drillyard.health.findings.survey import Survey, SurveyedMember

REDUCED_TOLERANCE = f"{NO_DATA_LOST}, but the cluster tolerates fewer failures"
MAX_LISTED = 5
# What is reported when a member is slow or silent, and the reason is not known.
UNRESPONSIVE = (
    *("not-serving", "hang", "slow-start", "replica-behind", "slow-requests", "store-overloaded"),
    *("store-disconnected", "store-down", "pd-down", "pd-no-leader", "pd-leader-unreachable"),
)


@dataclass(frozen=True, slots=True)
class Match:
    """The parts of a `ClusterFinding` that depend on the cluster."""

    subjects: tuple[str, ...]
    measured: str
    evidence: str
    fix: str
    is_critical: bool = True


Detect = Callable[[Survey], Iterator[Match]]


@dataclass(frozen=True, slots=True)
class Rule:
    """`explains` lists this cause's symptoms, which are not reported beside it."""

    cause: str
    threshold: str
    detect: Detect
    explains: tuple[str, ...]
    data: str

    def apply(self, survey: Survey) -> Iterator[ClusterFinding]:
        for match in self.detect(survey):
            severity = Severity.CRITICAL if match.is_critical else Severity.WARNING
            yield ClusterFinding(
                self.cause,
                severity,
                match.subjects,
                match.measured,
                self.threshold,
                match.evidence,
                match.fix,
                self.data,
            )


def rule(
    cause: str, threshold: str, explains: tuple[str, ...] = (), data: str = NO_DATA_LOST
) -> Callable[[Detect], Rule]:
    return lambda detect: Rule(cause, threshold, detect, explains, data)


def names_of(members: Iterable[SurveyedMember]) -> tuple[str, ...]:
    return tuple(member.name for member in members)


def list_briefly(items: Iterable[str]) -> str:
    listed = list(items)
    return join_names(
        listed if len(listed) <= MAX_LISTED else [*listed[:MAX_LISTED], f"{len(listed) - MAX_LISTED} more"]
    )


def format_duration(seconds: float) -> str:
    if seconds >= 7200:
        return f"{seconds / 3600:.0f} h"
    if seconds >= 600:
        return f"{seconds / 60:.0f} min"
    return f"{seconds:.0f} s" if seconds >= 10 else f"{1000 * seconds:.0f} ms"


def suggest_moving_leaders(survey: Survey, faulty: Sequence[SurveyedMember]) -> str:
    """Return a clause that says how to take traffic off a faulty member, or "" if that would not help.

    With several faulty members, a quorum may include one of them wherever its leader is.
    """
    member = faulty[0]
    others = [one for one in survey.members if one.role is member.role and one is not member and one.is_active]
    if len(faulty) > 1 or len(others) < 2:
        return ""
    if member is survey.pd_leader:
        return f"; until then, run {survey.act('transfer-pd-leader', member=others[0].name)}"
    if member.store.is_evicted:
        return "; until then, keep its leaders evicted"
    if member.store.leaders and any(one.is_up and not one.store.is_evicted for one in others):
        return f"; until then, run {survey.act('evict-leaders', member=member.name)}, and undo that afterwards"
    return ""
