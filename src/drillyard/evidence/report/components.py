"""Shared report components: member labels, the timeline, probe results, causes, command lines and formatting."""

from __future__ import annotations

import shlex
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass
from datetime import UTC, datetime

from drillyard.evidence.contents import BundleContents, BundleSubject
from drillyard.evidence.report.log_highlights import HighlightedLog
from drillyard.health.causes.cause import Cause
from drillyard.health.causes.runbook_pages import RUNBOOK_PAGES
from drillyard.health.finding_report import finding_details
from drillyard.health.findings.finding import ClusterFinding, Severity
from drillyard.health.report import (
    EventKind,
    MemberRow,
    TimelineEntry,
    describe_probe_response,
    format_time_of_day,
    started_entry,
    timeline_entry_for_exit,
)
from drillyard.html.markup import Html, code, el, link, table, text
from drillyard.model.member import DeployedMember
from drillyard.model.observation import Reading
from drillyard.model.plurals import format_count
from drillyard.model.topology import render_config

FIRST_ENTRIES, LAST_ENTRIES = 100, 300  # timeline entries shown; timeline.txt has the full list
SAME_EVENT_S = 1.0  # two records of a member's start (or exit) within this interval are the same event
TONES = {EventKind.GATE_OPENED: "good", EventKind.GATE_CLOSED: "warn", EventKind.MEMBER_FELL: "bad"}
_UNITS = ("B", "KiB", "MiB", "GiB", "TiB")
_HUES = (212, 268, 172, 28, 338, 96, 240, 52, 300, 130, 192, 8)


@dataclass(frozen=True, slots=True)
class EvidencePageContext:
    """The data needed to render a report page. `root` is the relative path from the page to the bundle directory."""

    exhibits: BundleContents
    rows: Mapping[str, MemberRow]
    logs: Mapping[str, Mapping[str, HighlightedLog]]  # member name -> path in the bundle -> log excerpt
    root: str = ""

    def member_link(self, name: str) -> Html:
        """Return a coloured link to a member's page, or plain text if `name` is not a member."""
        names = [member.name for member in self.exhibits.deployment.members]
        if name not in names:
            return text(name)
        hue = f"--hue:{_HUES[names.index(name) % len(_HUES)]}"
        return el("a", name, href=f"{self.root}members/{name}.html", class_="tag", style=hue)


def render_inline_code(text: str) -> Iterator[object]:
    """Yield the parts of `text`, turning spans in backticks into <code> elements."""
    for at, part in enumerate(text.split("`")):
        yield code(part) if at % 2 else part


def render_detail(name: str, text: str) -> list[Html]:
    return [el("dt", name), el("dd", *render_inline_code(text))] if text else []


def render_details(details: Iterable[tuple[str, str]]) -> list[Html]:
    return [part for detail in details for part in render_detail(*detail)]


def render_finding(finding: ClusterFinding) -> Html:
    tone = "bad" if finding.severity is Severity.CRITICAL else "warn"
    severity = el("span", finding.severity.value, class_=f"mark {tone}")
    title = el("p", severity, " ", el("b", finding.cause), ": ", *render_inline_code(finding.measured))
    pages = ", ".join(f"`drillyard drill runbook {name}`" for name in RUNBOOK_PAGES.get(finding.cause, ()))
    details = el("dl", *render_details([*finding_details(finding), ("runbook", pages)]), class_="steps")
    return el("article", title, details, class_=f"finding {finding.severity}")


def render_cause(cause: Cause) -> list[Html]:
    return [
        *render_detail("cause", f"{cause.text} ({cause.name})"),
        *render_detail("data", cause.data),
        *render_detail("fix", cause.fix),
    ]


def build_timeline(subject: BundleSubject) -> tuple[TimelineEntry, ...]:
    """Return the recorded events in time order, adding each member's latest start and exit if they are missing."""
    entries = list(subject.timeline)
    for member in subject.deployment.members:
        known = [started_entry(member.name, member.started_at, member.pid)] if member.started_at else []
        if member.exit is not None:
            known.append(timeline_entry_for_exit(member.name, member.exit))
        entries += [entry for entry in known if not any(_is_same_event(entry, other) for other in subject.timeline)]
    return tuple(sorted(entries, key=lambda entry: entry.at))


def _is_same_event(one: TimelineEntry, other: TimelineEntry) -> bool:
    return (one.member, one.what) == (other.member, other.what) and abs(one.at - other.at) < SAME_EVENT_S


def render_timeline(sheet: EvidencePageContext, entries: Iterable[TimelineEntry]) -> Html:
    every = tuple(entries)
    if not every:
        return el("p", "No events were recorded.")
    gap = len(every) - FIRST_ENTRIES - LAST_ENTRIES
    rows: list[Html] = []
    day = ""
    for at, entry in enumerate(every):
        if FIRST_ENTRIES <= at < FIRST_ENTRIES + gap:
            if at == FIRST_ENTRIES:
                note = el(
                    "em",
                    f"{format_count(gap, 'event')} omitted; see ",
                    link(f"{sheet.root}timeline.txt", "timeline.txt"),
                    " for the full timeline",
                )
                rows.append(el("tr", el("td", note, colspan="4")))
            continue
        if format_timestamp(entry.at)[:10] != day:
            day = format_timestamp(entry.at)[:10]
            rows.append(el("tr", el("td", el("b", day), " UTC", colspan="4", class_="soft")))
        tone = TONES.get(entry.what, "")
        cells = (
            el("td", format_time_of_day(entry.at), class_="time"),
            el("td", f"+{entry.at - every[0].at:.3f} s", class_="num soft"),
            el(
                "td",
                sheet.member_link(entry.member)
                if entry.member
                else el("b", "check", class_=tone)
                if entry.gate
                else "",
            ),
            el("td", entry.text, class_="say"),
        )
        rows.append(el("tr", *cells, class_=tone))
    return table((), rows, "time-line stack")


def render_probe_results(sheet: EvidencePageContext, readings: Iterable[Reading]) -> Html:
    rows = []
    for reading in readings:
        text = (
            describe_probe_response(reading.answer)
            if reading.failure is None
            else f"no response: {reading.failure.text}"
        )
        took = f"{max(0.0, reading.answered_at - reading.asked_at) * 1000:.0f} ms"
        cells = (
            el("td", format_time_of_day(reading.answered_at), class_="time"),
            el("td", reading.probe.value),
            el("td", sheet.member_link(reading.member) if reading.member else "the cluster"),
            el("td", text, class_="say"),
            el("td", took, class_="num soft"),
        )
        rows.append(el("tr", *cells, class_="warn" if reading.failure is not None else ""))
    if not rows:
        return el("p", "No probes were run when this bundle was saved. See the PD status below.")
    return table(("UTC", "probe", "target", "response", "duration"), rows, "readings stack")


def render_command_line(member: DeployedMember) -> Html:
    return el("pre", code(" \\\n  ".join(shlex.quote(part) for part in member.argv)), class_="block")


def render_member_config(sheet: EvidencePageContext, member: DeployedMember) -> Html:
    """Render a member's configuration file, which holds only the settings that differ from the server's defaults."""
    topology = sheet.exhibits.deployment.topology
    return el("pre", code(render_config(topology.config_of(topology.member(member.name)))), class_="block")


def format_start_count(member: DeployedMember) -> str:
    return (
        f"{member.starts} ({format_count(member.restarts, 'automatic restart')})"
        if member.restarts
        else str(member.starts)
    )


def render_footer(sheet: EvidencePageContext) -> Html:
    count = sheet.exhibits.redacted
    taken = "1 secret was" if count == 1 else f"{count or 'No'} secrets were"
    return el(
        "footer",
        el(
            "p",
            f"{taken} redacted from this bundle. Passwords, tokens and secret keys are detected by name and format.",
        ),
        el(
            "p",
            "Your application's keys may appear in logs, PD responses and region boundaries. They are not "
            "redacted, because they identify regions. Review the bundle before you share it.",
        ),
        el("p", f"Generated by Drillyard {sheet.exhibits.versions.get('drillyard', '')}. All times are UTC."),
        class_="foot",
    )


def separate_with_spaces(parts: Iterable[object]) -> Iterator[object]:
    for part in parts:
        yield part
        yield " "


def format_timestamp(at: float) -> str:
    """Format a Unix timestamp as a UTC date and time with milliseconds."""
    return f"{datetime.fromtimestamp(at, UTC):%Y-%m-%d} {format_time_of_day(at)}"


def format_bytes(count: int) -> str:
    """Format a byte count in binary units, for example "1.5 KiB"."""
    size, unit = float(count), 0
    while size >= 1024 and unit < len(_UNITS) - 1:
        size, unit = size / 1024, unit + 1
    return f"{size:.0f} {_UNITS[unit]}" if unit == 0 or size >= 100 else f"{size:.1f} {_UNITS[unit]}"
