"""Renders one member's page of the report: its state, last exit, command line, configuration and logs."""

from __future__ import annotations

from drillyard.evidence.report.components import (
    EvidencePageContext,
    build_timeline,
    format_start_count,
    format_timestamp,
    render_cause,
    render_command_line,
    render_finding,
    render_footer,
    render_member_config,
    render_probe_results,
    render_timeline,
    separate_with_spaces,
)
from drillyard.evidence.report.log_highlights import ExcerptLine, HighlightedLog
from drillyard.health.report import member_state_name
from drillyard.html.markup import Html, el, key_value_table, link, page, section
from drillyard.model.member import DeployedMember
from drillyard.model.plurals import format_count


def render_member_page(sheet: EvidencePageContext, member: DeployedMember) -> str:
    exhibits, logs = sheet.exhibits, sheet.logs[member.name]
    entries = [entry for entry in build_timeline(exhibits.subject) if entry.member == member.name]
    readings = [reading for reading in exhibits.readings if reading.member == member.name]
    findings = [finding for finding in exhibits.subject.findings or () if member.name in finding.subjects]
    cause = None if findings else exhibits.causes.get(member.name)
    listed = [_render_log_highlights(path, log) for path, log in logs.items() if log.listed]
    others = separate_with_spaces(sheet.member_link(one.name) for one in exhibits.deployment.members)
    parts: list[object] = [
        el("nav", link("../index.html", "← Overview"), el("span", *others)),
        _render_header(sheet, member),
        el("dl", *render_cause(cause), class_="steps") if cause is not None else "",
        *map(render_finding, findings),
        section("Log highlights", "lines", *listed) if listed else "",
        section("State", "state", _render_state(sheet, member)),
    ]
    if member.container is not None:
        parts.append(section("Container health check", "health", *_render_container_health(member)))
    parts.append(section("Timeline", "time-line", render_timeline(sheet, entries)))
    if readings:
        parts.append(section("Probe results", "readings", render_probe_results(sheet, readings)))
    parts.append(
        section(
            "Command line and configuration", "argv", render_command_line(member), render_member_config(sheet, member)
        )
    )
    parts += [section(path, _anchor(path), _render_log(path, log)) for path, log in logs.items()]
    if not logs:
        parts.append(section("Log", "log", el("p", "This bundle contains no log for this member.")))
    return page(f"{member.name} in cluster {exhibits.deployment.name}", *parts, render_footer(sheet))


def _render_header(sheet: EvidencePageContext, member: DeployedMember) -> Html:
    state = member_state_name(member)
    if member.exit is not None and not member.running:
        state += f" ({member.exit})"
    tone = {"running": "head good", "exited": "head"}.get(member_state_name(member), "head warn")
    return el(
        "header", el("h1", sheet.member_link(member.name), f" {sheet.rows[member.name].title}: {state}"), class_=tone
    )


def _render_state(sheet: EvidencePageContext, member: DeployedMember) -> Html:
    row, end, box = sheet.rows[member.name], member.exit, member.container
    pairs: list[tuple[str, object]] = [
        ("state", row.state),
        ("server", f"{row.kind} {row.title} {row.version}".strip()),
        ("pid", str(member.pid) if member.pid else ""),
        ("started", f"{format_timestamp(member.started_at)} UTC" if member.started_at else ""),
        ("starts", format_start_count(member)),
    ]
    if end is not None:
        pairs += [
            ("last exit", f"{format_timestamp(end.at)} UTC{', since restarted' if member.running else ''}"),
            ("exit code", str(end.code) if end.code is not None else "none" if end.signal is not None else "unknown"),
            ("signal", f"{end.signal_name} ({end.signal})" if end.signal is not None else "none"),
            ("out of memory", "yes, killed by the kernel" if end.is_oom else "no"),
            ("exit requested", "yes" if end.asked else "no"),
            ("note", end.note),
        ]
    pairs += [(f"{purpose} address", address) for purpose, address in member.addresses.items()]
    if box is not None:
        pairs += [("container", f"{box.name} ({box.id[:12]})"), ("image", box.image)]
    if member.files is not None:
        pairs += [("data directory", str(member.files.data_dir)), ("log", str(member.files.log_path))]
    return key_value_table(pairs)


def _render_container_health(member: DeployedMember) -> tuple[Html, ...]:
    assert member.container is not None
    text = member.container.probe_output.strip() or "No output yet."
    return el("p", f"Status: {member.container.health or 'not checked'}. Output of the latest check:"), el(
        "pre", text, class_="block"
    )


def _render_log(path: str, log: HighlightedLog) -> Html:
    lines, before = [], 0
    for line in log.lines:
        if line.number != before + 1:
            lines.append(el("div", f"{format_count(line.number - before - 1, 'line')} omitted", class_="gap"))
        lines.append(_render_log_line(path, line))
        before = line.number
    whole = el("p", link(f"../{path}", f"Full log ({format_count(log.total, 'line')})"), class_="soft")
    return el("div", whole, el("div", *lines, class_="log"))


def _render_log_line(path: str, line: ExcerptLine) -> Html:
    mark = line.mark.value if line.mark is not None else ""
    return el("div", el("i", line.number), line.text, id=f"{_anchor(path)}-{line.number}", class_=mark)


def _render_log_highlights(path: str, log: HighlightedLog) -> Html:
    lines = [
        el("div", el("i", link(f"#{_anchor(path)}-{line.number}", line.number)), line.text, class_=line.mark.value)
        for line in log.listed
        if line.mark is not None
    ]
    counts = ", ".join(f"{count} {mark.label}" for mark, count in log.counts.items() if count)
    return el("div", el("h3", f"{path}: {counts}"), el("div", *lines, class_="log list")) if lines else Html()


def _anchor(path: str) -> str:
    return path.rpartition("/")[2].rpartition(".")[2]
