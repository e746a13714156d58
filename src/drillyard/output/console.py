"""Records as text: plain lines for pipes and logs, a live table on a terminal.

Rules: results go to stdout, errors to stderr. The words about the cluster are those of the records. Rich is imported
only when a live table is drawn, because it costs an eighth of a second.
"""

from __future__ import annotations

import os
import re
import select
import shutil
import sys
import time
from collections.abc import Iterable
from typing import TYPE_CHECKING, Any

from drillyard.health.causes.cause import Cause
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
    gate_rows,
    member_rows,
)
from drillyard.health.survivability import Survivability
from drillyard.model.deployment import TiFlashStore, name_option
from drillyard.operations.hosts_file import block_of
from drillyard.operations.status import Connection, DeploymentStatus

if TYPE_CHECKING:
    from rich.live import Live

NO_EVIDENCE_FIX = "see that the directory of DRILLYARD_HOME can be written and has space"
MARKS = {"holds": "open", "violated": "closed", "unknown": "unknown"}
NARROWEST_LACK = 20
PROGRESS_EVERY_S = 10.0
MEMBER_COLUMNS, GATE_COLUMNS = 30, 26  # what the fixed columns and the gaps take of a line


class Lines:
    """A listener that writes the time line as it grows, one plain line an entry."""

    def __init__(self, began: float) -> None:
        self._began = began
        self.trouble: Problem | None = None

    def see(self, picture: ClusterStatus) -> None:
        pass

    def hear(self, entry: TimelineEntry) -> None:
        say(f"{max(0.0, entry.at - self._began):7.3f} s  {entry.text}")

    def cut_short(self, trouble: Problem) -> None:
        self.trouble = trouble

    def stop(self) -> None:
        pass

    @property
    def has_drawn(self) -> bool:
        """Whether the members and gates are on the screen already."""
        return False


class Quiet(Lines):
    """A listener that says nothing until the end."""

    def hear(self, entry: TimelineEntry) -> None:
        pass


class Table(Lines):
    """A listener that keeps a live table: a row per member, a line per gate with what it waits for."""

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
        # Drawing takes longer than observing: only what differs is drawn, and the time four times a second.
        seen = picture.readiness, member_rows(picture.deployment, picture.observation), int(picture.elapsed_s * 4)
        if seen != self._drawn:
            self._drawn = seen
            self._live.update(_drawing(picture), refresh=True)

    def stop(self) -> None:
        if self._live is not None:
            self._live.stop()

    @property
    def has_drawn(self) -> bool:
        return self._live is not None


def _drawing(picture: ClusterStatus) -> Any:
    from rich.console import Group
    from rich.table import Table as RichTable
    from rich.text import Text

    colours = {"holds": "green", "violated": "red", "unknown": "yellow", "running": "green", "exited": "red"}
    width = shutil.get_terminal_size().columns
    closed_gates = {name: verdict for verdict in reversed(picture.readiness.verdicts) for name in verdict.members}
    members = RichTable(box=None, padding=(0, 2, 0, 0))
    for column in ("member", "runs", "state", "pid", "at", "lacks"):
        members.add_column(column, no_wrap=True)
    for row in member_rows(picture.deployment, picture.observation):
        verdict = closed_gates.get(row.name)
        about = next((lack.text for lack in verdict.lacks if row.name in lack.members), "") if verdict else ""
        state = Text(row.exit_text or row.state, style=colours.get(row.state, "yellow"))
        taken = len(_runs(row)) + len(state) + len(row.addresses["client"]) + MEMBER_COLUMNS
        cells = (row.name, _runs(row), state, str(row.pid or ""), row.addresses["client"])
        members.add_row(*cells, Text(cut(about, width - taken)))
    gates = RichTable(box=None, padding=(0, 2, 0, 0), show_header=False)
    for _ in range(3):
        gates.add_column(no_wrap=True)
    for gate in gate_rows(picture.readiness, {}):
        mark = Text(MARKS[gate.status], style=colours[gate.status])
        gates.add_row(gate.gate, mark, Text(cut(_waits_for(gate), width - GATE_COLUMNS)))
    return Group(members, Text(""), gates, Text(f"{picture.elapsed_s:.1f} s", style="dim"))


class ProgressPrinter:
    """Says now and then how far a long run has come, on stderr: what is said last is the result's business."""

    def __init__(self, is_quiet: bool) -> None:
        self._is_quiet = is_quiet
        self._next = time.monotonic() + PROGRESS_EVERY_S

    def see(self, text: str) -> None:
        if not self._is_quiet and time.monotonic() >= self._next:
            self._next = time.monotonic() + PROGRESS_EVERY_S
            complain(text)


def as_called(text: str) -> str:
    """The text with its commands as this person types them: a checkout's `./yard` says by what name it was called."""
    return re.sub(r"(^|`)drillyard (?=[a-z])", lambda found: f"{found[1]}{program()} ", text)


def program() -> str:
    return os.environ.get("DRILLYARD_CALLED_AS") or "drillyard"


def say(text: str = "") -> bool:
    """A line of result, on stdout, now. False when nobody reads any more: the work goes on, in silence."""
    try:
        print(text, flush=True)
    except BrokenPipeError:
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
        return False
    return True


def is_read() -> bool:
    """Whether somebody may still read stdout: False once it is a pipe without a reader."""
    if sys.stdout is None:  # it was closed from the start, and nobody leaves
        return True
    poll = select.poll()
    poll.register(sys.stdout.fileno(), 0)  # a broken pipe is reported without being asked for
    return not any(rows & (select.POLLERR | select.POLLHUP) for _, rows in poll.poll(0))


def complain(text: str) -> None:
    """A line of error, on stderr."""
    print(text, file=sys.stderr, flush=True)


def concern_words(concern: Cause) -> str:
    return as_called(f"concern: {concern.name}: {concern.text}; next: {concern.fix}")


def show_ready(report: Report) -> None:
    """The line that says what is proven and where to connect."""
    where = ",".join(report.pd_endpoints)
    count = len(report.gates)
    was_waited = any(gate.open_after_s is not None for gate in report.gates)
    after = f" after {report.elapsed_s:.2f} s" if was_waited else ""
    gates = f"{count} of {count} gates are open"
    if report.network is not None:
        where += (
            f" in the network {report.network.name} (`{program()} connect{name_option(report.deployment)}` shows how)"
        )
    verdict = f"{report.deployment} {report.ready_words}{after}"
    say(f"{verdict}: {gates}, proven from outside on {report.proven}; connect to {where}")


def show_report(report: Report) -> None:
    """Gates, what may still fail, and members as plain lines."""
    for gate in report.gates:
        say(f"{gate.gate:<11} {MARKS[gate.status]:<8} {as_called(_waits_for(gate))}".rstrip())
    show_survivability(report.survivability)
    show_members(report.members, report.tiflash)


def show_survivability(seen: Survivability | None) -> None:
    """The failures that are tolerated, when that was requested."""
    for label, rest in seen.lines if seen is not None else ():
        say(f"{label:<11} {as_called(rest)}")


def show_connection(connection: Connection, *, only_hosts: bool) -> None:
    """The endpoints alone on the first line; for a container network what works from here behind that."""
    network = connection.standing.network
    hosts = block_of(connection.standing.directory, network.hosts).splitlines() if network else []
    if only_hosts:
        for line in hosts:
            say(line)
        return
    say(",".join(connection.standing.pd_endpoints))
    if network is None:
        return
    if network.is_forwarded:
        say(
            "# from any pod; from this machine while `connect --forward` runs, after `connect --write-hosts /etc/hosts`"
        )
        return
    say(f"# in the network {network.name}, as in: docker run --rm -it --network {network.name} IMAGE")
    if hosts and connection.is_reachable:
        say("# from this machine, after `connect --write-hosts /etc/hosts`, which writes:")
        for line in hosts[1:-1]:
            say(f"#   {line}")
    elif hosts:
        say("# not from this machine itself: it does not reach the containers' addresses")
    for inside, here in network.published.items():
        say(f"# {inside} is published at {here}")


def show_members(rows: Iterable[MemberRow], tiflash: Iterable[TiFlashStore] = ()) -> None:
    for line in member_lines(rows):
        say(line)
    for store in tiflash:
        say(f"{store.name:<11} {f'TiFlash {store.version}':<20} {f'{store.state} in PD':<23} {store.address}")


def member_lines(rows: Iterable[MemberRow]) -> list[str]:
    """One line a member, in columns."""
    lines = []
    for row in rows:
        state = f"{row.state} ({row.exit_text})" if row.exit_text else row.state
        if row.restarts:
            state += f", restarted {row.restarts}x"
        where = row.container or (f"pid {row.pid}" if row.pid else "")
        lines.append((row.name, _runs(row), state, where, row.addresses["client"]))
    least = (11, 20, 10, 12, 0)  # so that the rows of one command after another still stand in columns
    widths = [max(width, *(len(cells[at]) for cells in lines)) for at, width in enumerate(least)] if lines else []
    return [" ".join(f"{cell:<{width}}" for cell, width in zip(cells, widths, strict=True)).rstrip() for cells in lines]


def show_trouble(trouble: Problem) -> None:
    """One failure, once, on stderr: what is wrong, its cause, what that means for the data, and what to do."""
    complain(f"error: {as_called(trouble.text)}")
    cause = None if trouble.is_down else trouble.cause
    if cause is not None:
        complain(f"  cause: {cause.name}")
        complain(f"  data: {cause.data}")
        complain(f"  fix: {as_called(cause.fix)}")
    if trouble.ending is ReportOutcome.INTERRUPTED:  # nothing else shows what was found until then
        for found in trouble.lacks[1:]:
            complain(f"  {found}")
        if trouble.state:
            complain(f"  state: {trouble.state}")
    if cause is None and trouble.next_command:
        complain(f"  next: {as_called(trouble.next_command)}")
    if trouble.evidence:
        complain(f"  evidence: {trouble.evidence}")
    if trouble.log_lines and trouble.is_log_telling and not trouble.is_down:
        complain(f"  last lines of {trouble.culprit} ({trouble.log_path}):")
        for line in trouble.log_lines:
            complain(f"    | {line}")


def show_diagnosis(diagnosis: Diagnosis) -> None:
    """The cause in the words of `verify`, or that all is well; and where the page is."""
    report, trouble, page = diagnosis.report, diagnosis.report.trouble, diagnosis.page
    if trouble is None or not trouble.is_down:
        show_report(report)
    if trouble is not None:
        show_trouble(trouble)
    else:
        show_ready(report)
        if page is None:
            complain(f"error: {diagnosis.evidence}")
            complain(f"  fix: {NO_EVIDENCE_FIX}")
    if page is not None:
        say(f"page: {page}")


def show_down(report: DownReport) -> None:
    if report.evidence:
        say(f"evidence of an unexpected exit: {report.evidence}")
    count = len(report.stopped)
    what = "1 member stopped" if count == 1 else f"{count} members stopped"
    if report.killed:
        what += f" ({', '.join(report.killed)} by force)"
    if report.is_detached and report.is_clean:
        say(f"{report.deployment} is forgotten; the cluster itself was not touched")
    elif report.is_clean:
        counts = ((report.checked_pids, "processes"), (report.checked_containers, "containers"))
        checked = [f"{count} {things}" for count, things in counts if count]
        checked += [f"{report.checked_ports} ports"] if report.checked_ports or not checked else []
        proof = f"nothing left of {' and '.join(checked)}"
        say(f"{report.deployment} is down: {what}; {proof}")
    else:
        complain(f"error: {report.deployment} is not down: left are {', '.join(report.left)}")
        complain("  fix: end what is named, then take it down again")
    if report.is_data_deleted:
        say("its data is deleted")
    if report.kept:
        say(f"kept: {', '.join(report.kept)}")


def show_reset(reset: ResetReport) -> None:
    if reset.evidence:
        say(f"evidence of an unexpected exit: {reset.evidence}")
    done = [f"{what} {', '.join(who)}" for what, who in (("started", reset.started), ("resumed", reset.resumed)) if who]
    done.append("all keys deleted" if reset.is_data_deleted else "it held no keys")
    gates = f"{len(reset.report.gates)} of {len(reset.report.gates)} gates are open"
    say(f"{reset.report.deployment} was reset: {'; '.join(done)}; {gates}, and a scan finds nothing")


def show_proof(proof: ProofReport) -> None:
    for check, holds in proof.checks:
        say(f"{'proven' if holds else 'NOT PROVEN':<11} {check}")


def show_standings(standings: Iterable[DeploymentStatus]) -> None:
    for standing in standings:
        state = f"{standing.running} of {len(standing.members)} members run" if standing.is_up else "down"
        say(f"{standing.name:<20} {standing.runtime:<8} {state:<24} {','.join(standing.pd_endpoints)}")


def _runs(row: MemberRow) -> str:
    return f"{row.kind} {row.title} {row.version}".strip()


def _waits_for(gate: HealthCheckRow) -> str:
    """The finding at a gate, or its missing part."""
    return "waits for the gates before it" if gate.is_waiting else gate.text


def cut(text: str, width: int) -> str:
    """The text within the width, but never so little of it that it says nothing."""
    room = max(NARROWEST_LACK, width)
    return text if len(text) <= room else text[: room - 1] + "…"
