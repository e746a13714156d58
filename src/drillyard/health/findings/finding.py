"""`ClusterFinding`, the result of every diagnosis rule."""

from __future__ import annotations

from dataclasses import dataclass
from enum import StrEnum

from drillyard.health.causes.cause import NO_DATA_LOST, Cause


class Severity(StrEnum):
    CRITICAL = "critical"  # a health check fails, or clients are probably affected
    WARNING = "warning"  # a risk that needs attention


@dataclass(frozen=True, slots=True)
class ClusterFinding:
    """One thing that is wrong with a cluster.

    `cause` is a name from the catalogue of causes, and `subjects` are the members, jobs or services concerned.
    `measured` says what was observed, and `threshold` what it was compared with. `evidence` is a command that shows
    the same facts without Drillyard. `data` describes the effect on the stored data.
    """

    cause: str
    severity: Severity
    subjects: tuple[str, ...]
    measured: str
    threshold: str
    evidence: str
    fix: str
    data: str = NO_DATA_LOST

    def as_cause(self) -> Cause:
        """Return the finding in the form of `Cluster.concerns`."""
        return Cause(self.cause, self.measured, self.data, self.fix, self.subjects)


@dataclass(frozen=True, slots=True)
class UncheckedRule:
    """A rule that could not be applied, because the servers do not provide what it needs."""

    cause: str
    subjects: tuple[str, ...]
    reason: str
