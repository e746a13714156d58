"""Combine findings with the result of the health checks, so that every interface presents them in the same way."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import asdict, replace
from typing import Any

from drillyard.health.causes.cause import Cause
from drillyard.health.findings.finding import ClusterFinding, Severity
from drillyard.health.report import Problem, Report
from drillyard.model.plurals import format_count


def finding_record(finding: ClusterFinding) -> dict[str, Any]:
    """Return the JSON representation of a finding."""
    return asdict(finding) | {"severity": finding.severity.value, "subjects": list(finding.subjects)}


def cause_name(problem: Problem | None) -> str:
    """Return the name of the cause that the health checks diagnosed, or "" if there is none."""
    return problem.cause.name if problem is not None and problem.cause is not None else ""


def as_concerns(findings: Sequence[ClusterFinding], problem: Problem | None) -> tuple[Cause, ...]:
    """Return the findings other than the failed health check's cause."""
    return tuple(finding.as_cause() for finding in findings if finding.cause != cause_name(problem))


def split_findings(
    findings: Sequence[ClusterFinding], problem: Problem | None
) -> tuple[ClusterFinding | None, tuple[ClusterFinding, ...]]:
    """Return the finding that explains the failed health check, if there is one, and the other findings."""
    if problem is None or not findings or findings[0].severity is not Severity.CRITICAL:
        return None, tuple(findings)
    main = next((finding for finding in findings if finding.cause == cause_name(problem)), findings[0])
    return main, tuple(finding for finding in findings if finding is not main)


def restate_problem(problem: Problem, main: ClusterFinding | None, cluster_name: str) -> Problem:
    """Replace a problem's cause and advice with those of the finding that explains it."""
    if main is None or problem.is_down:
        return problem
    is_same = problem.cause == main.as_cause()
    text = problem.text if is_same else f"{cluster_name} is not healthy: {main.measured}"
    return replace(problem, text=text, cause=main.as_cause(), next_command="")


def evidence_details(finding: ClusterFinding | None) -> list[tuple[str, str]]:
    """Return the labelled threshold and evidence command, where the finding has them."""
    if finding is None:
        return []
    command = finding.evidence if "`" in finding.evidence or not finding.evidence else f"`{finding.evidence}`"
    return [(label, text) for label, text in (("threshold", finding.threshold), ("confirm", command)) if text]


def finding_details(finding: ClusterFinding) -> list[tuple[str, str]]:
    """Return the labelled lines to show below a finding's measurement."""
    return [("data", finding.data), ("fix", finding.fix), *evidence_details(finding)]


def describe_finding_count(count: int) -> str:
    return f"there {'is' if count == 1 else 'are'} {format_count(count, 'finding')}"


def summarise(report: Report, findings: Sequence[ClusterFinding]) -> str:
    """Describe a cluster in one sentence. A cluster with findings is never called healthy."""
    name, problem = report.deployment, report.trouble
    if problem is not None:
        return restate_problem(problem, split_findings(findings, problem)[0], name).text
    checks = f"all {len(report.gates)} health checks pass"
    if not findings:
        return f"{name} {report.ready_words}: {checks}"
    subject = name if report.were_writes_tried else f"{name} {report.ready_words}"
    return f"{subject}: {checks}, but {describe_finding_count(len(findings))}"
