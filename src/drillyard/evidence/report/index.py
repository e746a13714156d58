"""Renders the report's overview: the problem, its cause and its fix, followed by observations and configuration.

Descriptions of the cluster are taken unchanged from the records, so the report, the terminal and the JSON output
agree. The most useful information comes first. Truncated content and unknown values are marked as such.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace

from drillyard.evidence.contents import BundleContents
from drillyard.evidence.report.components import (
    EvidencePageContext,
    build_timeline,
    format_bytes,
    format_start_count,
    format_timestamp,
    render_cause,
    render_command_line,
    render_detail,
    render_details,
    render_finding,
    render_footer,
    render_inline_code,
    render_member_config,
    render_probe_results,
    render_timeline,
    separate_with_spaces,
)
from drillyard.evidence.report.log_highlights import TAIL_LINES, LogHighlight, highlight_log
from drillyard.evidence.report.member import render_member_page
from drillyard.evidence.report.pd import render_pd_section
from drillyard.health.finding_report import evidence_details, restate_problem, split_findings, summarise
from drillyard.health.findings.finding import ClusterFinding
from drillyard.health.report import Problem, ReportOutcome, format_server_versions, health_check_rows, member_rows
from drillyard.html.markup import Html, code, el, key_value_table, link, page, section, table
from drillyard.model.member import DeployedMember
from drillyard.model.plurals import format_count

TOTAL_TAIL_LINES = 6000  # total log tail lines, divided among all members
MIN_TAIL_LINES = 40
LAST_LINE_CHARS = 600  # maximum length of a log line in the report's header; the member's own page shows more
_STATUS = {"holds": ("good", "✓ passed"), "violated": ("bad", "✗ failed"), "unknown": ("warn", "? unknown")}
_STATES = {"running": "good", "exited": "bad", "down": "bad"}
_TONES = {LogHighlight.FATAL: "bad", LogHighlight.KNOWN: "notice", LogHighlight.ERROR: "bad", LogHighlight.WARN: "warn"}
_REASONS = {
    "unasked-end": "saved because a member exited unexpectedly and no earlier bundle recorded the exit",
    "cut-short": "saved because waiting for the cluster was interrupted",
    "block-failed": "saved because the program using the cluster failed",
    "diagnosis": "requested with `drillyard diagnose`",
    "not-ready": "saved because the health checks did not pass in time",
    "member-exited": "saved because a member exited while Drillyard was waiting for the cluster",
}


def render_report(exhibits: BundleContents) -> Iterator[tuple[str, str]]:
    """Yield (path in the bundle, HTML) for the overview and for each member's page."""
    subject, members = exhibits.subject, exhibits.deployment.members
    tail = max(MIN_TAIL_LINES, min(TAIL_LINES, TOTAL_TAIL_LINES // max(1, len(members))))
    rows = member_rows(exhibits.deployment, subject.picture.observation if subject.picture is not None else None)
    logs = {
        member.name: {
            path: highlight_log(text, tail) for path, text in exhibits.logs_of(member.name).items() if text.strip()
        }
        for member in members
    }
    sheet = EvidencePageContext(exhibits, {row.name: row for row in rows}, logs)
    yield "index.html", _render_index(sheet)
    for member in members:
        yield f"members/{member.name}.html", render_member_page(replace(sheet, root="../"), member)


def _render_index(sheet: EvidencePageContext) -> str:
    exhibits = sheet.exhibits
    at = format_timestamp(sheet.exhibits.at)
    title = f"{sheet.exhibits.deployment.name}: evidence saved at {at} UTC"
    sections = (
        ("time-line", "Timeline", render_timeline(sheet, build_timeline(exhibits.subject))),
        ("gates", "Health checks", _render_health_checks(sheet)),
        ("members", "Members", _render_members(sheet)),
        ("readings", "Probe results", render_probe_results(sheet, exhibits.readings)),
        ("pd", "PD status", render_pd_section(sheet)),
        ("configuration", "Configuration", _render_configuration(sheet)),
        ("versions", "Versions", _render_versions(sheet)),
        ("host", "Host", _render_host(sheet)),
        ("files", "Files", _render_files(sheet)),
    )
    nav = el("nav", *(link(f"#{id_}", name) for id_, name, _ in sections))
    parts = (section(name, id_, inner) for id_, name, inner in sections)
    main, others = split_findings(exhibits.subject.findings or (), exhibits.subject.problem)
    heading = "Findings" if main is None else "Other findings"
    findings = section(heading, "findings", *map(render_finding, others)) if others else ""
    return page(
        title, _render_subtitle(sheet), _render_headline(sheet, main), findings, nav, *parts, render_footer(sheet)
    )


def _render_subtitle(sheet: EvidencePageContext) -> Html:
    deployment = sheet.exhibits.deployment
    why = _REASONS.get(sheet.exhibits.subject.reason, sheet.exhibits.subject.reason)
    text = f"Cluster {deployment.name} ({deployment.runtime} runtime), {format_timestamp(sheet.exhibits.at)} UTC; {why}"
    return el("p", *render_inline_code(text), class_="soft")


def _render_headline(sheet: EvidencePageContext, main: ClusterFinding | None) -> Html:
    problem, report = sheet.exhibits.subject.problem, sheet.exhibits.subject.report
    if problem is not None:
        problem = restate_problem(problem, main, sheet.exhibits.deployment.name)
        label = "not healthy" if problem.ending is ReportOutcome.NOT_READY else problem.ending.value.replace("-", " ")
        kind = el("div", label, class_="kind")
        tone = "head warn" if problem.ending is ReportOutcome.INTERRUPTED else "head"
        return el(
            "header",
            kind,
            el("h1", *render_inline_code(problem.text)),
            el("dl", *_render_problem_details(sheet, problem, main), class_="steps"),
            class_=tone,
        )
    if report is not None and (findings := sheet.exhibits.subject.findings):
        return el("header", el("h1", summarise(report, findings)), class_="head warn")
    if report is not None and report.is_ready:
        count = len(report.gates)
        checks = f"{count} of {count} health checks pass"
        text = f"{report.deployment} {report.ready_words}: {checks} ({report.proven})"
        return el("header", el("h1", text), class_="head good")
    text = f"{sheet.exhibits.deployment.name}: {_format_running_count(sheet)}"
    return el("header", el("h1", text), el("dl", *_render_causes(sheet, None), class_="steps"), class_="head warn")


def _render_problem_details(
    sheet: EvidencePageContext, trouble: Problem, main: ClusterFinding | None
) -> Iterator[Html]:
    """Yield the details shown below the headline, most useful first."""
    for unmet in trouble.lacks[1:]:
        yield from render_detail("also", unmet)
    yield from _render_causes(sheet, trouble)
    yield from render_details(evidence_details(main))
    if trouble.next_command:
        yield from (el("dt", "next"), el("dd", el("pre", code(trouble.next_command))))
    yield from render_detail("last probe", trouble.last_reading)
    if trouble.culprit:
        yield from (el("dt", "check first"), el("dd", sheet.member_link(trouble.culprit), f" {trouble.log_path}"))
    if trouble.log_lines:
        lines = "\n".join(line[:LAST_LINE_CHARS] for line in trouble.log_lines)
        yield from (el("dt", "log tail"), el("dd", el("pre", lines, class_="block")))
    yield from render_detail("state", trouble.state or _format_running_count(sheet))


def _render_causes(sheet: EvidencePageContext, trouble: Problem | None) -> Iterator[Html]:
    """Yield HTML for the cause of the overall problem and the cause of each member's exit, without duplicates."""
    explained = {name for finding in sheet.exhibits.subject.findings or () for name in finding.subjects}
    exits = [cause for name, cause in sheet.exhibits.causes.items() if name not in explained]
    found = [trouble.cause if trouble is not None else None, *exits]
    for cause in {(one.name, one.members): one for one in found if one is not None}.values():
        yield from render_cause(cause)


def _format_running_count(sheet: EvidencePageContext) -> str:
    members = sheet.exhibits.deployment.members
    return f"{sum(1 for member in members if member.running)} of {len(members)} members running"


def _render_health_checks(sheet: EvidencePageContext) -> Html:
    subject = sheet.exhibits.subject
    rows = subject.report.gates if subject.report is not None else ()
    if not rows and subject.picture is not None:
        rows = health_check_rows(subject.picture.readiness, {})
    if not rows:
        return el("p", "No health checks were run: the cluster was not being probed when this bundle was saved.")
    cells = []
    for row in rows:
        tone, mark = _STATUS[row.status]
        unmet = el("ul", *(el("li", unmet) for unmet in row.lacks), class_="plain") if row.lacks else row.found
        after = "" if row.open_after_s is None else f"after {row.open_after_s:.2f} s"
        who = el("td", *separate_with_spaces(sheet.member_link(name) for name in row.members))
        state = el("td", el("span", mark, class_=f"mark {tone}"))
        cells.append(el("tr", el("td", row.gate), state, el("td", unmet, class_="say"), who, el("td", after)))
    return table(("check", "result", "details", "members", ""), cells, "gates stack")


def _render_members(sheet: EvidencePageContext) -> Html:
    rows = []
    for member in sheet.exhibits.deployment.members:
        row = sheet.rows[member.name]
        cells = (
            el("td", sheet.member_link(member.name)),
            el("td", f"{row.kind} {row.title} {row.version}".strip()),
            el("td", el("span", row.state, class_=f"mark {_STATES.get(row.state, 'warn')}")),
            el("td", row.exit_text or (str(member.exit) + ", since restarted" if member.exit is not None else "")),
            el("td", row.container or (f"pid {row.pid}" if row.pid else "")),
            el("td", format_start_count(member)),
            el("td", row.addresses.get("client", ""), class_="num"),
            el("td", *separate_with_spaces(_render_highlight_counts(sheet, member))),
        )
        rows.append(el("tr", *cells, class_="bad" if row.state == "exited" else ""))
    heads = ("member", "server", "state", "last exit", "process", "starts", "address", "log highlights")
    return table(heads, rows, "members")


def _render_highlight_counts(sheet: EvidencePageContext, member: DeployedMember) -> Iterator[Html]:
    for mark in LogHighlight:
        count = sum(log.counts[mark] for log in sheet.logs[member.name].values())
        if count:
            yield el("span", f"{count} {mark.label}", class_=f"mark {_TONES[mark]}")


def _render_configuration(sheet: EvidencePageContext) -> Html:
    topology = sheet.exhibits.deployment.topology
    parts: list[object] = [
        key_value_table((("profile", topology.profile.value), ("replicas per region", str(topology.replicas)))),
    ]
    for member in sheet.exhibits.deployment.members:
        summary = el("summary", sheet.member_link(member.name))
        parts.append(el("details", summary, render_command_line(member), render_member_config(sheet, member)))
    return el("div", *parts)


def _render_versions(sheet: EvidencePageContext) -> Html:
    return key_value_table([("members", format_server_versions(sheet.rows.values())), *sheet.exhibits.versions.items()])


def _render_host(sheet: EvidencePageContext) -> Html:
    host = sheet.exhibits.host
    usable = f" ({host.usable_cpus} available to this process)" if host.usable_cpus not in (0, host.cpus) else ""
    memory = f"{format_bytes(host.memory)}, {format_bytes(host.memory_available)} available"
    pairs = [
        ("kernel", host.kernel),
        ("system", host.system),
        ("CPUs", f"{host.cpus}{usable}" if host.cpus else ""),
        ("load (1, 5, 15 min)", ", ".join(f"{one:.2f}" for one in host.load)),
        ("memory", memory if host.memory else ""),
        ("swap used", format_bytes(host.swap_used) if host.swap_used else ""),
        ("open file limit", host.open_files),
        ("uptime", _format_duration(host.uptime_s) if host.uptime_s else ""),
        ("clock", f"{format_timestamp(sheet.exhibits.at)} UTC (local time zone: {host.timezone})"),
    ]
    for disk in host.disks:
        free = f"{format_bytes(disk.free)} of {format_bytes(disk.total)} free"
        pairs.append(("disk", f"{free} ({disk.free / max(1, disk.total):.0%}) at {disk.directory}"))
    return key_value_table(pairs)


def _render_files(sheet: EvidencePageContext) -> Html:
    rows = (
        (
            link(one.path, one.path),
            el("span", format_bytes(one.size), class_="num"),
            f"{format_bytes(one.cut)} omitted" if one.cut else "",
        )
        for one in sheet.exhibits.kept
    )
    return el(
        "details",
        el("summary", f"{format_count(len(sheet.exhibits.kept), 'file')}, excluding this report"),
        table(("", "", ""), rows),
    )


def _format_duration(seconds: float) -> str:
    minutes = int(seconds) // 60
    days, hours = minutes // 1440, minutes // 60 % 24
    return f"{days} d {hours} h" if days else f"{hours} h {minutes % 60} min"
