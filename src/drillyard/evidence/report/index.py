"""Renders the report's overview: the problem, its cause and its fix, followed by observations and configuration.

Descriptions of the cluster are taken unchanged from the records, so the report, the terminal and the JSON output
agree. The most useful information comes first. Truncated content and unknown values are marked as such.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace

from drillyard.evidence.exhibits import Exhibits
from drillyard.evidence.report.log_marks import TAIL_LINES, Mark, marked
from drillyard.evidence.report.member import member_page
from drillyard.evidence.report.parts import (
    Sheet,
    argv,
    bytes_text,
    cause_steps,
    config,
    entries_table,
    foot,
    format_count,
    readings_table,
    spaced,
    stamp,
    starts_words,
    step,
    time_line,
    words,
)
from drillyard.evidence.report.pd import pd_section
from drillyard.health.report import Problem, ReportOutcome, gate_rows, member_rows, proven_words
from drillyard.html.markup import Html, code, el, facts, link, page, section, table
from drillyard.model.member import DeployedMember

LINES_OF_ALL = 6000  # total log tail lines, divided among all members
FEWEST_LINES = 40
LAST_LINE_CHARS = 600  # per log line in the headline; the member's own page shows more
_STATUS = {"holds": ("good", "✓ passed"), "violated": ("bad", "✗ failed"), "unknown": ("warn", "? unknown")}
_STATES = {"running": "good", "exited": "bad", "down": "bad"}
_TONES = {Mark.FATAL: "bad", Mark.KNOWN: "notice", Mark.ERROR: "bad", Mark.WARN: "warn"}
_REASONS = {
    "unasked-end": "saved because a member exited unexpectedly and no earlier bundle recorded the exit",
    "cut-short": "saved because waiting for the cluster was interrupted",
    "block-failed": "saved because the program using the cluster failed",
    "diagnosis": "requested with `drillyard diagnose`",
    "not-ready": "saved because the health checks did not pass in time",
    "member-exited": "saved because a member exited while Drillyard was waiting for the cluster",
}


def pages_of(exhibits: Exhibits) -> Iterator[tuple[str, str]]:
    """Yield (path in the bundle, HTML) for the overview and for each member's page."""
    subject, members = exhibits.subject, exhibits.deployment.members
    tail = max(FEWEST_LINES, min(TAIL_LINES, LINES_OF_ALL // max(1, len(members))))
    rows = member_rows(exhibits.deployment, subject.picture.observation if subject.picture is not None else None)
    logs = {
        member.name: {path: marked(text, tail) for path, text in exhibits.logs_of(member.name).items() if text.strip()}
        for member in members
    }
    sheet = Sheet(exhibits, {row.name: row for row in rows}, logs)
    yield "index.html", _index(sheet)
    for member in members:
        yield f"members/{member.name}.html", member_page(replace(sheet, root="../"), member)


def _index(sheet: Sheet) -> str:
    exhibits = sheet.exhibits
    at = stamp(sheet.exhibits.at)
    title = f"{sheet.exhibits.deployment.name}: evidence saved at {at} UTC"
    sections = (
        ("time-line", "Timeline", entries_table(sheet, time_line(exhibits.subject))),
        ("gates", "Health checks", _gates(sheet)),
        ("members", "Members", _members(sheet)),
        ("readings", "Probe results", readings_table(sheet, exhibits.readings)),
        ("pd", "PD status", pd_section(sheet)),
        ("configuration", "Configuration", _configuration(sheet)),
        ("versions", "Versions", _versions(sheet)),
        ("host", "Host", _host(sheet)),
        ("files", "Files", _files(sheet)),
    )
    nav = el("nav", *(link(f"#{id_}", name) for id_, name, _ in sections))
    parts = (section(name, id_, inner) for id_, name, inner in sections)
    return page(title, _about(sheet), _headline(sheet), nav, *parts, foot(sheet))


def _about(sheet: Sheet) -> Html:
    deployment = sheet.exhibits.deployment
    why = _REASONS.get(sheet.exhibits.subject.reason, sheet.exhibits.subject.reason)
    text = f"Cluster {deployment.name} ({deployment.runtime} runtime), {stamp(sheet.exhibits.at)} UTC; {why}"
    return el("p", *words(text), class_="soft")


def _headline(sheet: Sheet) -> Html:
    trouble, report = sheet.exhibits.subject.what_is_wrong, sheet.exhibits.subject.report
    if trouble is not None:
        kind = el("div", trouble.ending.value.replace("-", " "), class_="kind")
        tone = "head warn" if trouble.ending is ReportOutcome.INTERRUPTED else "head"
        return el(
            "header",
            kind,
            el("h1", *words(trouble.text)),
            el("dl", *_steps(sheet, trouble), class_="steps"),
            class_=tone,
        )
    if report is not None and report.is_ready:
        count = len(report.gates)
        gates = f"{count} of {count} health checks pass"
        text = f"{report.deployment} {report.ready_words}: {gates} ({report.proven})"
        return el("header", el("h1", text), class_="head good")
    text = f"{sheet.exhibits.deployment.name}: {_run_words(sheet)}"
    return el("header", el("h1", text), el("dl", *_causes(sheet, None), class_="steps"), class_="head warn")


def _steps(sheet: Sheet, trouble: Problem) -> Iterator[Html]:
    """Yield the details shown below the headline, most useful first."""
    for lack in trouble.lacks[1:]:
        yield from step("also", lack)
    yield from _causes(sheet, trouble)
    if trouble.next_command:
        yield from (el("dt", "next"), el("dd", el("pre", code(trouble.next_command))))
    yield from step("last probe", trouble.last_reading)
    if trouble.culprit:
        yield from (el("dt", "check first"), el("dd", sheet.name(trouble.culprit), f" {trouble.log_path}"))
    if trouble.log_lines:
        lines = "\n".join(line[:LAST_LINE_CHARS] for line in trouble.log_lines)
        yield from (el("dt", "log tail"), el("dd", el("pre", lines, class_="block")))
    yield from step("state", trouble.state or _run_words(sheet))


def _causes(sheet: Sheet, trouble: Problem | None) -> Iterator[Html]:
    """Yield the description of each distinct cause of the problem and of member exits."""
    found = [trouble.cause if trouble is not None else None, *sheet.exhibits.causes.values()]
    for cause in {(one.name, one.members): one for one in found if one is not None}.values():
        yield from cause_steps(cause)


def _run_words(sheet: Sheet) -> str:
    members = sheet.exhibits.deployment.members
    return f"{sum(1 for member in members if member.running)} of {len(members)} members running"


def _gates(sheet: Sheet) -> Html:
    subject = sheet.exhibits.subject
    rows = subject.report.gates if subject.report is not None else ()
    if not rows and subject.picture is not None:
        rows = gate_rows(subject.picture.readiness, {})
    if not rows:
        return el("p", "No health checks were run: the cluster was not being probed when this bundle was saved.")
    cells = []
    for row in rows:
        tone, mark = _STATUS[row.status]
        lacks = el("ul", *(el("li", lack) for lack in row.lacks), class_="plain") if row.lacks else row.found
        after = "" if row.open_after_s is None else f"after {row.open_after_s:.2f} s"
        who = el("td", *spaced(sheet.name(name) for name in row.members))
        state = el("td", el("span", mark, class_=f"mark {tone}"))
        cells.append(el("tr", el("td", row.gate), state, el("td", lacks, class_="say"), who, el("td", after)))
    return table(("check", "result", "details", "members", ""), cells, "gates stack")


def _members(sheet: Sheet) -> Html:
    rows = []
    for member in sheet.exhibits.deployment.members:
        row = sheet.rows[member.name]
        cells = (
            el("td", sheet.name(member.name)),
            el("td", f"{row.kind} {row.title} {row.version}".strip()),
            el("td", el("span", row.state, class_=f"mark {_STATES.get(row.state, 'warn')}")),
            el("td", row.exit_text or (str(member.exit) + ", since restarted" if member.exit is not None else "")),
            el("td", row.container or (f"pid {row.pid}" if row.pid else "")),
            el("td", starts_words(member)),
            el("td", row.addresses.get("client", ""), class_="num"),
            el("td", *spaced(_counted(sheet, member))),
        )
        rows.append(el("tr", *cells, class_="bad" if row.state == "exited" else ""))
    heads = ("member", "server", "state", "last exit", "process", "starts", "address", "log highlights")
    return table(heads, rows, "members")


def _counted(sheet: Sheet, member: DeployedMember) -> Iterator[Html]:
    for mark in Mark:
        count = sum(log.counts[mark] for log in sheet.logs[member.name].values())
        if count:
            yield el("span", f"{count} {mark.words}", class_=f"mark {_TONES[mark]}")


def _configuration(sheet: Sheet) -> Html:
    topology = sheet.exhibits.deployment.topology
    parts: list[object] = [
        facts((("profile", topology.profile.value), ("replicas per region", str(topology.replicas)))),
    ]
    for member in sheet.exhibits.deployment.members:
        summary = el("summary", sheet.name(member.name))
        parts.append(el("details", summary, argv(member), config(sheet, member)))
    return el("div", *parts)


def _versions(sheet: Sheet) -> Html:
    return facts([("members", proven_words(sheet.rows.values())), *sheet.exhibits.versions.items()])


def _host(sheet: Sheet) -> Html:
    host = sheet.exhibits.host
    usable = f" ({host.usable_cpus} available to this process)" if host.usable_cpus not in (0, host.cpus) else ""
    memory = f"{bytes_text(host.memory)}, {bytes_text(host.memory_available)} available"
    pairs = [
        ("kernel", host.kernel),
        ("system", host.system),
        ("CPUs", f"{host.cpus}{usable}" if host.cpus else ""),
        ("load (1, 5, 15 min)", ", ".join(f"{one:.2f}" for one in host.load)),
        ("memory", memory if host.memory else ""),
        ("swap used", bytes_text(host.swap_used) if host.swap_used else ""),
        ("open file limit", host.open_files),
        ("uptime", _duration(host.uptime_s) if host.uptime_s else ""),
        ("clock", f"{stamp(sheet.exhibits.at)} UTC (local time zone: {host.timezone})"),
    ]
    for disk in host.disks:
        free = f"{bytes_text(disk.free)} of {bytes_text(disk.total)} free"
        pairs.append(("disk", f"{free} ({disk.free / max(1, disk.total):.0%}) at {disk.directory}"))
    return facts(pairs)


def _files(sheet: Sheet) -> Html:
    rows = (
        (
            link(one.path, one.path),
            el("span", bytes_text(one.size), class_="num"),
            f"{bytes_text(one.cut)} omitted" if one.cut else "",
        )
        for one in sheet.exhibits.kept
    )
    return el(
        "details",
        el("summary", f"{format_count(len(sheet.exhibits.kept), 'file')}, excluding this report"),
        table(("", "", ""), rows),
    )


def _duration(seconds: float) -> str:
    minutes = int(seconds) // 60
    days, hours = minutes // 1440, minutes // 60 % 24
    return f"{days} d {hours} h" if days else f"{hours} h {minutes % 60} min"
