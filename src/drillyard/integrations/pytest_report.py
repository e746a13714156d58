"""Builds the sections that the pytest plugin adds to the output of a failed test.

They are short: a cluster summary, and the warnings and errors logged during the test. The complete logs are in the
evidence bundle.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass

from drillyard.api import LogLine, MemberRow, Report, SyncCluster
from drillyard.errors import EvidenceLost, RuntimeRefusal
from drillyard.evidence.report.log_highlights import LogHighlight, classify_log_line
from drillyard.health import log_lines
from drillyard.health.checks import CheckStatus

MAX_LINES_SEARCHED = 2000  # per log file
MAX_LINES_SHOWN = 8
MAX_LINE_LENGTH = 240


@dataclass(frozen=True, slots=True)
class FailureReport:
    """The (title, text) sections for one cluster, and the path of its evidence bundle if one was saved."""

    sections: tuple[tuple[str, str], ...]
    evidence: str = ""


def report_failed_test(cluster: SyncCluster, reason: str, test_started_at: float) -> FailureReport:
    """Save an evidence bundle, and describe the cluster as the test left it."""
    evidence = ""
    try:
        evidence = str(cluster.save_evidence(reason))
        location = f"Full logs and report: {evidence}"
    except (EvidenceLost, RuntimeRefusal) as error:
        location = f"The evidence could not be saved: {error}"
    summary: list[str] = []
    logs: list[str] = []
    with suppress(RuntimeRefusal):  # the test may have removed the cluster
        summary += summarise_members(cluster.status().members)
        summary += [f"Active fault: {active.fault.kind} {active.fault.target}" for active in cluster.faults()]
        logs = select_log_lines(cluster.logs(lines=MAX_LINES_SEARCHED, since=test_started_at))
    sections = [(f"drillyard: cluster {cluster.name}", "\n".join([*summary, location]))]
    if logs:
        sections.append(("drillyard: warnings and errors during the test", "\n".join(logs)))
    return FailureReport(tuple(sections), evidence)


def report_failed_start(report: Report) -> FailureReport:
    """Describe a cluster that never became healthy."""
    summary = summarise_members(report.members)
    if check := next((check for check in report.gates if check.status != CheckStatus.HOLDS), None):
        summary.append(f"The health check '{check.gate}' did not pass: {check.text}")
    problem = report.trouble
    evidence = problem.evidence if problem is not None and problem.is_saved else ""
    if evidence:
        summary.append(f"Full logs and report: {evidence}")
    sections = [(f"drillyard: cluster {report.deployment}", "\n".join(summary))]
    if problem is not None and problem.log_lines:
        tail = "\n".join(log_lines.truncate_line(line, MAX_LINE_LENGTH) for line in problem.log_lines)
        sections.append((f"drillyard: last log lines of {problem.culprit}", tail))
    return FailureReport(tuple(sections), evidence)


def summarise_members(members: Sequence[MemberRow]) -> list[str]:
    """Return a line that counts the running members, followed by a line for each member that is not running."""
    not_running = [member for member in members if member.state != "running"]
    lines = [f"Members running: {len(members) - len(not_running)} of {len(members)}"]
    for member in not_running:
        exit_details = f" ({member.exit_text})" if member.exit_text else ""
        lines.append(f"{member.name}: {member.state}{exit_details}")
    return lines


def select_log_lines(lines: Iterable[LogLine]) -> list[str]:
    """Return the most severe warnings and errors, most severe first.

    Lines that differ only in their numbers, such as timestamps and region IDs, are shown once with a count.
    """
    groups: dict[tuple[LogHighlight, str], list[LogLine]] = {}
    for line in lines:
        if log_lines.parse_log_level(line.text) not in ("INFO", "DEBUG") and (severity := classify_log_line(line.text)):
            groups.setdefault((severity, re.sub(r"\d+", "0", line.text)), []).append(line)
    by_severity = [groups[key] for key in sorted(groups, key=lambda key: list(LogHighlight).index(key[0]))]
    shown = [
        log_lines.truncate_line(f"{first.member:<8} {first.text}", MAX_LINE_LENGTH)
        + (f" (and {len(rest)} similar)" if rest else "")
        for first, *rest in by_severity[:MAX_LINES_SHOWN]
    ]
    if omitted := sum(map(len, by_severity[MAX_LINES_SHOWN:])):
        shown.append(f"... and {omitted} more in the full logs")
    return shown
