"""Prints results as text: plain lines for pipes and logs, or a live table on a terminal.

Results go to stdout and errors to stderr. Descriptions of the cluster come from the reports and are only laid out
here. Rich takes about 125 ms to import, so it is loaded only for the live table.
"""

from __future__ import annotations

import os
import re
import select
import shutil
import sys
import time
from collections.abc import Iterable, Sequence
from typing import TYPE_CHECKING, Any

from drillyard.health.finding_report import (
    evidence_details,
    finding_details,
    restate_problem,
    split_findings,
    summarise,
)
from drillyard.health.findings.finding import ClusterFinding, UncheckedRule
from drillyard.health.report import (
    ClusterStatus,
    Diagnosis,
    DownReport,
    HealthCheckRow,
    MemberRow,
    Problem,
    ProofReport,
    Report,
    ReportOutcome,
    ResetReport,
    TimelineEntry,
    health_check_rows,
    member_rows,
)
from drillyard.health.survivability import Survivability
from drillyard.model.deployment import TiFlashStore, format_name_option
from drillyard.model.plurals import format_count
from drillyard.operations.hosts_file import format_block
from drillyard.operations.status import Connection, DeploymentStatus

if TYPE_CHECKING:
    from rich.live import Live

MAX_UNMET_SHOWN = 8  # per health check; --json lists them all
NO_EVIDENCE_FIX = "check that the Drillyard home directory (DRILLYARD_HOME) is writable and has free space"
STATUS_LABELS = {"holds": "passed", "violated": "failed", "unknown": "unknown"}
MIN_TRUNCATED_WIDTH = 20
PROGRESS_EVERY_S = 10.0
MEMBER_COLUMNS, CHECK_COLUMNS = 30, 26  # characters used by the fixed columns and their padding


class PlainTextListener:
    """Progress listener that prints each timeline entry as a plain line."""

    def __init__(self, began: float) -> None:
        self._began = began
        self.trouble: Problem | None = None

    def see(self, picture: ClusterStatus) -> None:
        pass

    def hear(self, entry: TimelineEntry) -> None:
        print_line(f"{max(0.0, entry.at - self._began):7.3f} s  {entry.text}")

    def cut_short(self, trouble: Problem) -> None:
        self.trouble = trouble

    def stop(self) -> None:
        pass

    @property
    def has_drawn(self) -> bool:
        """True if the members and health checks are already on the screen."""
        return False


class QuietListener(PlainTextListener):
    """Progress listener that prints nothing."""

    def hear(self, entry: TimelineEntry) -> None:
        pass


class LiveTableListener(PlainTextListener):
    """Progress listener that draws a live table of the members and health checks."""

    def __init__(self, began: float) -> None:
        super().__init__(began)
        self._live: Live | None = None
        self._drawn: object = None

    def hear(self, entry: TimelineEntry) -> None:
        pass

    def see(self, picture: ClusterStatus) -> None:
        if self._live is None:
            from rich.live import Live

            self._live = Live(auto_refresh=False, transient=False)
            self._live.start()
        # Drawing is slower than polling, so redraw only if the status has changed or the timer has advanced by 0.25
        # s.
        seen = picture.readiness, member_rows(picture.deployment, picture.observation), int(picture.elapsed_s * 4)
        if seen != self._drawn:
            self._drawn = seen
            self._live.update(_render_status_table(picture), refresh=True)

    def stop(self) -> None:
        if self._live is not None:
            self._live.stop()

    @property
    def has_drawn(self) -> bool:
        return self._live is not None


def _render_status_table(picture: ClusterStatus) -> Any:
    from rich.console import Group
    from rich.table import Table as RichTable
    from rich.text import Text

    colours = {"holds": "green", "violated": "red", "unknown": "yellow", "running": "green", "exited": "red"}
    width = shutil.get_terminal_size().columns
    closed_gates = {name: verdict for verdict in reversed(picture.readiness.verdicts) for name in verdict.members}
    members = RichTable(box=None, padding=(0, 2, 0, 0))
    for column in ("member", "server", "state", "pid", "address", "problem"):
        members.add_column(column, no_wrap=True)
    for row in member_rows(picture.deployment, picture.observation):
        verdict = closed_gates.get(row.name)
        about = next((unmet.text for unmet in verdict.lacks if row.name in unmet.members), "") if verdict else ""
        state = Text(row.exit_text or row.state, style=colours.get(row.state, "yellow"))
        taken = len(_describe_server(row)) + len(state) + len(row.addresses["client"]) + MEMBER_COLUMNS
        cells = (row.name, _describe_server(row), state, str(row.pid or ""), row.addresses["client"])
        members.add_row(*cells, Text(truncate(about, width - taken)))
    checks = RichTable(box=None, padding=(0, 2, 0, 0), show_header=False)
    for _ in range(3):
        checks.add_column(no_wrap=True)
    for check in health_check_rows(picture.readiness, {}):
        mark = Text(STATUS_LABELS[check.status], style=colours[check.status])
        checks.add_row(check.gate, mark, Text(truncate(_describe_check(check), width - CHECK_COLUMNS)))
    return Group(members, Text(""), checks, Text(f"{picture.elapsed_s:.1f} s", style="dim"))


class ProgressPrinter:
    """Prints the progress of a long run to stderr, at most once every `PROGRESS_EVERY_S` seconds."""

    def __init__(self, is_quiet: bool) -> None:
        self._is_quiet = is_quiet
        self._next = time.monotonic() + PROGRESS_EVERY_S

    def update(self, text: str) -> None:
        if not self._is_quiet and time.monotonic() >= self._next:
            self._next = time.monotonic() + PROGRESS_EVERY_S
            print_stderr(text)


def with_program_name(text: str) -> str:
    """Rewrite the `drillyard` commands in `text` to use the name that the user invoked, such as `./yard`."""
    return re.sub(r"(^|`)drillyard (?=[a-z])", lambda found: f"{found[1]}{program_name()} ", text)


def program_name() -> str:
    return os.environ.get("DRILLYARD_CALLED_AS") or "drillyard"


def print_line(text: str = "") -> bool:
    """Print a line to stdout and flush it. If the pipe is broken, discard all further output and return False."""
    try:
        print(text, flush=True)
    except BrokenPipeError:
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
        return False
    return True


def has_stdout_reader() -> bool:
    """True unless stdout is a pipe whose reader has closed it."""
    if sys.stdout is None:  # stdout was closed at startup, so there is no reader to lose
        return True
    poll = select.poll()
    poll.register(sys.stdout.fileno(), 0)  # poll always reports POLLERR and POLLHUP
    return not any(rows & (select.POLLERR | select.POLLHUP) for _, rows in poll.poll(0))


def print_stderr(text: str) -> None:
    """Print a line to stderr."""
    print(text, file=sys.stderr, flush=True)


def format_finding(finding: ClusterFinding) -> str:
    return with_program_name(f"{finding.severity}: {finding.cause}: {finding.measured}")


def show_verdict(report: Report, findings: Sequence[ClusterFinding]) -> None:
    """Print the findings and the overall result. The finding that explains a failed check is part of the error."""
    main, others = split_findings(findings, report.trouble)
    for finding in others:
        print_line(format_finding(finding))
        for label, text in finding_details(finding):
            print_line(f"  {label}: {with_program_name(text)}")
    if report.trouble is None:
        show_ready(report, findings)
    else:
        details = evidence_details(main) if main else _restart_details(report.trouble)
        show_problem(restate_problem(report.trouble, main, report.deployment), details)


def show_unchecked(rules: Iterable[UncheckedRule]) -> None:
    for rule in rules:
        print_line(f"not checked: {rule.cause} ({rule.reason})")


def _restart_details(problem: Problem) -> list[tuple[str, str]]:
    if not problem.restarting:
        return []
    members = ", ".join(problem.restarting)
    return [("note", f"this looks like an orderly restart of {members}; check again when it has finished")]


def show_ready(report: Report, findings: Sequence[ClusterFinding] = ()) -> None:
    """Print the server versions and PD endpoints of a cluster that passes its health checks."""
    where = ",".join(report.pd_endpoints)
    count = len(report.gates)
    was_waited = any(check.open_after_s is not None for check in report.gates)
    after = f" after {report.elapsed_s:.2f} s" if was_waited else ""
    checks = f"all {count} health checks pass"
    if report.network is not None:
        where += (
            f" in the network {report.network.name} (see `{program_name()} "
            f"connect{format_name_option(report.deployment)}`)"
        )
    words = f"{report.ready_words}{after}"
    if report.was_already_up:  # it may be in use and slow, which only the findings would show
        verify = f"{program_name()} verify{format_name_option(report.deployment)}"
        print_line(f"`{verify}` also looks for problems that the health checks miss, such as a slow disk")
        words = "was already running" if report.were_writes_tried else report.ready_words
    verdict = summarise(report, findings) if findings else f"{report.deployment} {words}: {checks}"
    print_line(f"{verdict} ({report.proven}); connect to {where}")


def show_report(report: Report) -> None:
    """Print the health checks, the failure tolerance and the members."""
    for check in report.gates:
        print_line(
            f"{check.gate:<11} {STATUS_LABELS[check.status]:<8} {with_program_name(_describe_check(check))}".rstrip()
        )
    show_failure_tolerance(report.survivability)
    show_members(report.members, report.tiflash)


def show_failure_tolerance(seen: Survivability | None) -> None:
    """Print how many more members can fail, if that was computed."""
    for label, rest in seen.lines if seen is not None else ():
        print_line(f"{label:<11} {with_program_name(rest)}")


def show_connection(connection: Connection, *, only_hosts: bool) -> None:
    """Print the PD endpoints on the first line, followed by comments on how to reach a container network."""
    network = connection.standing.network
    hosts = format_block(connection.standing.directory, network.hosts).splitlines() if network else []
    if only_hosts:
        for line in hosts:
            print_line(line)
        return
    print_line(",".join(connection.standing.pd_endpoints))
    if network is None:
        return
    if network.is_forwarded:
        print_line(
            "# reachable from any pod; on this machine, run `connect --write-hosts /etc/hosts` and `connect --forward`"
        )
        return
    print_line(
        f"# reachable in the network {network.name}, for example: docker run --rm -it --network {network.name} IMAGE"
    )
    if hosts and connection.is_reachable:
        print_line("# to connect from this machine, run `connect --write-hosts /etc/hosts`, which adds:")
        for line in hosts[1:-1]:
            print_line(f"#   {line}")
    elif hosts:
        print_line("# this machine cannot reach the containers' addresses directly")
    for inside, here in network.published.items():
        print_line(f"# {inside} is published at {here}")


def show_members(rows: Iterable[MemberRow], tiflash: Iterable[TiFlashStore] = ()) -> None:
    for line in member_lines(rows):
        print_line(line)
    for store in tiflash:
        print_line(f"{store.name:<11} {f'TiFlash {store.version}':<20} {f'{store.state} in PD':<23} {store.address}")


def member_lines(rows: Iterable[MemberRow]) -> list[str]:
    """Return one line per member, with aligned columns."""
    lines = []
    for row in rows:
        state = f"{row.state} ({row.exit_text})" if row.exit_text else row.state
        if row.restarts:
            state += f", restarted {row.restarts}x"
        where = row.container or (f"pid {row.pid}" if row.pid else "")
        lines.append((row.name, _describe_server(row), state, where, row.addresses["client"]))
    least = (11, 20, 10, 12, 0)  # minimum widths keep the output of consecutive commands aligned
    widths = [max(width, *(len(cells[at]) for cells in lines)) for at, width in enumerate(least)] if lines else []
    return [" ".join(f"{cell:<{width}}" for cell, width in zip(cells, widths, strict=True)).rstrip() for cells in lines]


def show_problem(trouble: Problem, details: Iterable[tuple[str, str]] = ()) -> None:
    """Print a problem to stderr, with its cause, its effect on the data, the fix and any labelled `details`."""
    print_stderr(f"error: {with_program_name(trouble.text)}")
    cause = None if trouble.is_down else trouble.cause
    if cause is not None:
        print_stderr(f"  cause: {cause.name}")
        print_stderr(f"  data: {cause.data}")
        print_stderr(f"  fix: {with_program_name(cause.fix)}")
        for label, text in details:
            print_stderr(f"  {label}: {with_program_name(text)}")
    if trouble.ending is ReportOutcome.INTERRUPTED:  # no report follows, so print the results so far
        for found in trouble.lacks[1:]:
            print_stderr(f"  {found}")
        if trouble.state:
            print_stderr(f"  state: {trouble.state}")
    if cause is None and trouble.next_command:
        print_stderr(f"  next: {with_program_name(trouble.next_command)}")
    if trouble.evidence:
        print_stderr(f"  evidence: {trouble.evidence}")
    if trouble.log_lines and trouble.is_log_telling and not trouble.is_down:
        print_stderr(f"  last log lines from {trouble.culprit} ({trouble.log_path}):")
        for line in trouble.log_lines:
            print_stderr(f"    | {line}")


def show_diagnosis(diagnosis: Diagnosis) -> None:
    """Print the health checks and the findings as `verify` does, followed by the path of the HTML report."""
    report, problem, page = diagnosis.report, diagnosis.report.trouble, diagnosis.page
    if problem is None or not problem.is_down:
        show_report(report)
    show_verdict(report, diagnosis.findings)
    if problem is None and page is None:
        print_stderr(f"error: {diagnosis.evidence}")
        print_stderr(f"  fix: {NO_EVIDENCE_FIX}")
    if page is not None:
        print_line(f"HTML report: {page}")


def show_stop_report(report: DownReport) -> None:
    if report.evidence:
        print_line(f"evidence of an unexpected exit: {report.evidence}")
    what = f"{format_count(len(report.stopped), 'member')} stopped"
    if report.killed:
        what += f" ({', '.join(report.killed)} by force)"
    if report.is_detached and report.is_clean:
        print_line(f"{report.deployment} is detached; the cluster itself was not changed")
    elif report.is_clean:
        checked = (
            (report.checked_pids, "process exited", "processes exited"),
            (report.checked_containers, "container removed", "containers removed"),
            (report.checked_ports, "port freed", "ports freed"),
        )
        details = [format_count(count, singular, plural) for count, singular, plural in checked if count]
        print_line(f"{report.deployment} is down: {', '.join([what, *details])}")
    else:
        print_stderr(
            f"error: {report.deployment} did not shut down completely; still present: {', '.join(report.left)}"
        )
        print_stderr("  fix: stop or remove these manually, then run `down` again")
    if report.is_data_deleted:
        print_line("data deleted")
    if report.kept:
        is_only_evidence = all(path.endswith("/evidence") for path in report.kept)
        print_line(f"{'evidence kept in' if is_only_evidence else 'not deleted:'} {', '.join(report.kept)}")


def show_reset(reset: ResetReport) -> None:
    if reset.evidence:
        print_line(f"evidence of an unexpected exit: {reset.evidence}")
    done = [f"{what} {', '.join(who)}" for what, who in (("started", reset.started), ("resumed", reset.resumed)) if who]
    done.append("all keys deleted" if reset.is_data_deleted else "no keys to delete")
    checks = f"all {len(reset.report.gates)} health checks pass"
    print_line(f"{reset.report.deployment} was reset: {'; '.join(done)}; {checks}, and the cluster is empty")


def show_self_test_report(proof: ProofReport) -> None:
    for check, holds in proof.checks:
        print_line(f"{'passed' if holds else 'FAILED':<11} {check}")


def show_clusters(standings: Iterable[DeploymentStatus]) -> None:
    for status in standings:
        state = f"{status.running} of {len(status.members)} members running" if status.is_up else "down"
        print_line(f"{status.name:<20} {status.runtime:<8} {state:<24} {','.join(status.pd_endpoints)}")


def _describe_server(row: MemberRow) -> str:
    return f"{row.kind} {row.title} {row.version}".strip()


def _describe_check(gate: HealthCheckRow) -> str:
    """Return the text to show next to a health check's status."""
    if len(gate.lacks) > MAX_UNMET_SHOWN and not gate.is_waiting:
        return "; ".join((*gate.lacks[:MAX_UNMET_SHOWN], f"and {len(gate.lacks) - MAX_UNMET_SHOWN} more"))
    return "waiting for earlier checks to pass" if gate.is_waiting else gate.text


def truncate(text: str, width: int) -> str:
    """Truncate `text` to `width` characters, but never to fewer than `MIN_TRUNCATED_WIDTH`."""
    room = max(MIN_TRUNCATED_WIDTH, width)
    return text if len(text) <= room else text[: room - 1] + "…"
