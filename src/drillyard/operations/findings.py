"""Survey a cluster and apply the diagnosis rules. Every user interface gets its findings from here."""

from __future__ import annotations

from drillyard.access import ClusterAccess
from drillyard.health.findings.finding import Finding, Severity
from drillyard.health.report import Problem
from drillyard.operations.collect_warnings import collect_warnings


async def collect_findings(cluster: ClusterAccess, problem: Problem | None) -> tuple[Finding, ...]:
    """Return the findings, most important first. `problem` is the result of the latest health checks.

    The result is empty during a trial.
    """
    causes = [(problem.cause, Severity.CRITICAL)] if problem and problem.cause else []
    causes += [(cause, Severity.WARNING) for cause in await collect_warnings(cluster)]
    return tuple(
        Finding(one.name, severity, one.members, one.text, "", "", one.fix, one.data) for one, severity in causes
    )
