"""Track findings across successive surveys of a cluster, so that each is announced once and does not flap.

A finding opens when a survey first reports it, and clears after `CLEAR_AFTER` surveys in a row without it. Each of its
subjects is tracked separately, so one store's alert is unaffected when another store develops the same problem.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from dataclasses import dataclass, replace

from drillyard.health.findings.coverage import INCOMPLETE
from drillyard.health.findings.finding import ClusterFinding, Severity
from drillyard.health.incidents import IncidentChange
from drillyard.health.report import Problem

CLEAR_AFTER = 3


@dataclass(frozen=True, slots=True)
class TrackedFinding:
    """A finding about one subject ("" for the whole cluster), with the times when it was first and last seen."""

    finding: ClusterFinding
    subject: str
    first: float
    last: float
    explains_failure: bool = False  # it is critical, and was only ever seen while a health check failed
    misses: int = 0

    @property
    def name(self) -> str:
        return f"{self.finding.cause}/{self.subject}" if self.subject else self.finding.cause

    @property
    def key(self) -> str:
        """The identity of the alert. Alertmanager treats another severity as another alert."""
        return f"{self.finding.severity}/{self.name}"


@dataclass(frozen=True, slots=True)
class FindingEvent:
    """A finding has appeared or cleared."""

    change: IncidentChange
    tracked: TrackedFinding


@dataclass(frozen=True, slots=True)
class FindingsUpdate:
    """The open findings after a survey, and the events since the previous one. `problem` is any failed check."""

    at: float = 0.0
    open: tuple[TrackedFinding, ...] = ()
    events: tuple[FindingEvent, ...] = ()
    problem: Problem | None = None

    @property
    def findings(self) -> tuple[ClusterFinding, ...]:
        """The latest survey's findings, followed by earlier ones that have neither cleared nor been superseded."""
        shown: dict[ClusterFinding, None] = {}
        covered: set[tuple[str, str]] = set()
        for tracked in self.open:
            finding = tracked.finding
            pairs = {(finding.cause, subject) for subject in finding.subjects or ("",)}
            if tracked.last == self.at or not (tracked.explains_failure or pairs & covered):
                shown[finding] = None
                covered |= pairs
        return tuple(shown)


def track_findings(
    before: FindingsUpdate,
    at: float,
    findings: Sequence[ClusterFinding],
    problem: Problem | None,
    *,
    has_pd_leader: bool,
    confirmed: Collection[str] | None = None,
) -> FindingsUpdate:
    """Apply the result of a survey. If `confirmed` is given, only findings with these names can open.

    The cause of a failed check clears as soon as all checks pass. Other findings never clear while PD has no leader
    or their subject cannot be read, because most rules lack their data then.
    """
    known = {tracked.key: tracked for tracked in before.open}
    current: list[TrackedFinding] = []
    opened: dict[str, FindingEvent] = {}
    for finding in findings:
        explains_failure = problem is not None and finding.severity is Severity.CRITICAL
        for subject in finding.subjects or ("",):
            seen = TrackedFinding(finding, subject, at, at, explains_failure)
            if earlier := known.get(seen.key):
                seen = replace(
                    seen, first=earlier.first, explains_failure=explains_failure and earlier.explains_failure
                )
            elif confirmed is not None and seen.name not in confirmed:
                continue
            else:
                opened.setdefault(seen.key, FindingEvent(IncidentChange.OPENED, seen))
            current.append(seen)
    events, present = list(opened.values()), {tracked.key for tracked in current}
    unread = {tracked.subject for tracked in current if tracked.finding.cause == INCOMPLETE}
    for absent in (tracked for key, tracked in known.items() if key not in present):
        was_checked = has_pd_leader and unread.isdisjoint(("", absent.subject))
        misses = absent.misses + (was_checked or absent.explains_failure)
        if misses >= CLEAR_AFTER or (absent.explains_failure and problem is None):
            events.append(FindingEvent(IncidentChange.CLOSED, replace(absent, last=at)))
        else:
            current.append(replace(absent, misses=misses))
    return FindingsUpdate(at, tuple(current), tuple(events), problem)
