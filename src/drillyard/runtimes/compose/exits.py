"""Classify container exits as requested or unexpected, using Docker's state and the cluster's journal.

A *run* of a container lasts from start to exit, and is identified by the container ID and start time. Before stopping
a container, Drillyard records the run in the journal, so any later command can tell that the exit was requested.
Before starting a container, Drillyard records the previous exit time. That record distinguishes restarts by Drillyard
from restarts by a restart policy or `docker restart`.

Docker's timestamps are compared only with each other, never with this machine's clock.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field, replace
from pathlib import Path

from drillyard.model.deployment import MemberEvent, RuntimeEventKind
from drillyard.model.member import EndedBy, Exit
from drillyard.runtimes import journal
from drillyard.runtimes.compose.docker import KILLED_CODE, Container, DockerEvent

JOURNAL = "journal.jsonl"
UP, DOWN, ADOPTED = "up", "down", "adopted"  # journal record types for the whole cluster
ADDED = "added"  # members were added, possibly reusing the names of removed members
STARTED, STOPPING = "started", "stopping"  # journal record types for one member
REQUIRED_FIELDS = {ADDED: "kinds", STOPPING: "run by"}  # required fields for each record type
GRACEFUL_STOPS = (EndedBy.STOP, EndedBy.RESTART, EndedBy.DOWN)  # commands that allow a grace period
TERMINATION_SIGNALS = {"2", "3", "6", "9", "15"}  # signals that request termination, as they appear in Docker events


@dataclass(frozen=True, slots=True)
class JournalSummary:
    """The state reconstructed from the journal. Counters cover the time since the cluster last started."""

    up_at: float | None = None
    is_down: bool = True  # no member has started since the last `down`
    # `Container.run` -> the command that stopped the container
    asked: Mapping[str, str] = field(default_factory=dict)
    starts: Mapping[str, int] = field(default_factory=dict)  # member -> number of starts by Drillyard
    started_at: Mapping[str, float] = field(default_factory=dict)
    # member -> number of automatic restarts up to the last time that Drillyard started the member
    restarts: Mapping[str, int] = field(default_factory=dict)
    # member -> Docker's FinishedAt value at the time that Drillyard last started the member
    known_ends: Mapping[str, str] = field(default_factory=dict)
    kinds: Mapping[str, str] = field(default_factory=dict)  # member -> "real" or "emulated"

    @classmethod
    def read(cls, directory: Path) -> JournalSummary:
        up_at: float | None = None
        is_down = True
        asked: dict[str, str] = {}
        starts: dict[str, int] = {}
        started_at: dict[str, float] = {}
        restarts: dict[str, int] = {}
        known_ends: dict[str, str] = {}
        kinds: dict[str, str] = {}
        for record in journal.filter_complete(journal.read(directory / JOURNAL), REQUIRED_FIELDS):
            what, member = record["what"], str(record.get("member", ""))
            if what in (UP, ADOPTED):
                up_at = float(record["at"]) if what == UP else None
                is_down, starts, started_at, restarts = False, {}, {}, {}
                known_ends = dict(record.get("ends", {}))
                kinds |= record.get("kinds", {})
            elif what == DOWN:
                is_down = True
            elif what == ADDED:
                kinds |= record["kinds"]
                for of_member in (starts, started_at, restarts, known_ends):
                    for new in record["kinds"]:
                        of_member.pop(new, None)
            elif what == STARTED:
                is_down = False
                starts[member] = starts.get(member, 0) + 1
                started_at[member] = float(record["at"])
                restarts[member] = restarts.get(member, 0) + int(record.get("restarts", 0))
                known_ends[member] = str(record.get("ended", ""))
            elif what == STOPPING:
                asked[str(record["run"])] = str(record["by"])
        return cls(up_at, is_down, asked, starts, started_at, restarts, known_ends, kinds)

    def is_old_exit(self, member: str, container: Container) -> bool:
        """True if the container's last exit happened before Drillyard last started it."""
        return bool(container.ended_text) and self.known_ends.get(member) == container.ended_text


@dataclass(frozen=True, slots=True)
class RecentExit:
    """A container's last exit, according to recent Docker events. `signal` is any signal sent through Docker."""

    code: int
    is_oom: bool = False
    signal: str = ""


def needs_event_lookup(member: str, container: Container, book: JournalSummary) -> bool:
    """True if `docker inspect` lacks details of the container's last exit, and Docker's events may have them."""
    if container.finished_at is None or book.is_old_exit(member, container):
        return False
    return container.is_running or container.run not in book.asked


def recent_exits(events: Iterable[DockerEvent]) -> dict[str, RecentExit]:
    """Return the last exit of each container, keyed by container ID."""
    found: dict[str, RecentExit] = {}
    oom: set[str] = set()
    signals: dict[str, str] = {}
    for event in events:
        one = event.container_id
        if event.action == "oom":
            oom.add(one)
        elif event.action == "kill" and event.signal in TERMINATION_SIGNALS:
            signals[one] = event.signal
        elif event.action == "start":
            signals.pop(one, None)
        elif event.action == "die" and event.exit_code is not None:
            is_oom = one in oom and event.exit_code == KILLED_CODE
            found[one] = RecentExit(event.exit_code, is_oom, signals.pop(one, ""))
            oom.discard(one)
    return found


def last_exit(member: str, container: Container, book: JournalSummary, recent: RecentExit | None = None) -> Exit | None:
    """Return the member's last exit, or None if it has not exited since Drillyard last started it."""
    is_known = book.is_old_exit(member, container)
    if not container.is_running and container.error and (container.finished_at is None or is_known):
        at = container.finished_at or book.started_at.get(member, 0.0)
        note = f"could not be started: {container.error}"
        return Exit(container.exit_code, None, False, at, note, by=EndedBy.NOT_STARTED, error=container.error)
    if container.finished_at is None or is_known:
        return None
    if container.is_running:
        note = "restarted outside Drillyard"
        if container.restarts:
            note = "restarted by Docker" + ("" if container.restarts == 1 else f" {container.restarts} times")
        if recent is None:
            return Exit(None, None, False, container.finished_at, note)
        return _build_exit(recent.code, container.finished_at, note, is_oom=recent.is_oom)
    by = EndedBy(book.asked.get(container.run, ""))
    sent = recent.signal if recent else ""
    is_forced = by in GRACEFUL_STOPS and container.exit_code == KILLED_CODE
    note = by.value or container.error or _signal_note(sent)
    if is_forced:
        note = f"{by.value}, killed after the grace period"
    elif container.status == "restarting":
        note = "Docker will restart it"
    # `docker inspect` reports OOM kills with a delay.
    is_oom = container.is_oom or (recent is not None and recent.is_oom)
    how = _build_exit(container.exit_code, container.finished_at, note, is_oom=is_oom, by=by, sent=sent)
    return replace(how, is_forced=is_forced, error=container.error)


def removal_exit(member: str, book: JournalSummary, *, is_adopted: bool) -> Exit | None:
    """Return an `Exit` for a member whose container was removed outside Drillyard.

    Return None if the member is not expected to have a container.
    """
    if book.is_down or not (is_adopted or book.starts.get(member)):
        return None
    return Exit(None, None, False, book.started_at.get(member, 0.0), "its container was removed", by=EndedBy.REMOVED)


class ContainerWatcher:
    """Converts Docker events to member events.

    A Docker event does not say which start of a container it belongs to, so this class tracks each member's current
    `Container.run`.
    """

    def __init__(self, deployment: str, directory: Path, members: Mapping[str, str], now: Iterable[Container]) -> None:
        """`members` maps service names to member names. `now` is the state of the containers when watching begins."""
        self._deployment = deployment
        self._directory = directory
        self._members = members
        self._containers = tuple(now)
        self._runs = {container.service: container.run for container in self._containers}
        self._signals: dict[str, str] = {}  # service -> the last signal sent to it through Docker
        self._oom: set[str] = set()

    def initial_events(self) -> Iterable[MemberEvent]:
        book = JournalSummary.read(self._directory)
        for container in self._containers:
            member = self._members.get(container.service)
            if member is None:
                continue
            how = None if container.is_running else last_exit(member, container, book)
            if how is not None:
                yield MemberEvent(self._deployment, member, RuntimeEventKind.EXITED, how.at, None, how, is_replay=True)
            elif container.is_running:
                kind = RuntimeEventKind.PAUSED if container.status == "paused" else RuntimeEventKind.STARTED
                yield MemberEvent(
                    self._deployment, member, kind, container.started_at or 0.0, container.pid, is_replay=True
                )

    def translate(self, event: DockerEvent, now: Container | None) -> MemberEvent | None:
        """Return the member event for a Docker event, if any. `now` is the container's state after a start or exit."""
        member = self._members.get(event.service)
        if member is None:
            return None
        kinds = {
            "pause": RuntimeEventKind.PAUSED,
            "unpause": RuntimeEventKind.RESUMED,
            "start": RuntimeEventKind.STARTED,
        }
        if event.action == "oom":
            self._oom.add(event.service)
        elif event.action == "kill" and event.signal in TERMINATION_SIGNALS:
            self._signals[event.service] = event.signal
        elif event.action == "die":
            how = self._exit_from_event(event, now)
            return MemberEvent(self._deployment, member, RuntimeEventKind.EXITED, event.at, None, how)
        elif event.action in kinds:
            if event.action == "start" and now is not None:
                self._runs[event.service] = now.run
                self._signals.pop(event.service, None)
            return MemberEvent(self._deployment, member, kinds[event.action], event.at, now.pid if now else None)
        return None

    def _exit_from_event(self, event: DockerEvent, now: Container | None) -> Exit:
        service = event.service
        by = EndedBy(JournalSummary.read(self._directory).asked.get(self._runs.get(service, ""), ""))
        is_oom = event.exit_code == KILLED_CODE and (service in self._oom or (now is not None and now.is_oom))
        self._oom.discard(service)
        sent = self._signals.get(service, "")
        return _build_exit(
            event.exit_code or 0, event.at, by.value or _signal_note(sent), is_oom=is_oom, by=by, sent=sent
        )


def _signal_note(signal: str) -> str:
    return f"signal {signal} through Docker" if signal else ""


def _build_exit(
    code: int, at: float, note: str, *, is_oom: bool, by: EndedBy = EndedBy.UNKNOWN, sent: str = ""
) -> Exit:
    """Build an `Exit` from a Docker exit code, in which signal N is encoded as 128 + N.

    `by` is the Drillyard command that requested the exit, and `sent` is the signal sent through Docker.
    """
    is_signal, is_asked = 128 < code <= 128 + 64, by is not EndedBy.UNKNOWN
    if sent and not is_asked:
        by = EndedBy.DOCKER
    return Exit(None if is_signal else code, code - 128 if is_signal else None, is_asked, at, note, is_oom, by)
