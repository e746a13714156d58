"""The ledger: a durable record of faults and operator actions, written before they are carried out.

Each Drillyard home directory has one SQLite database with three tables:

- `faults` has one row per fault, with the request and all the data needed to undo it.
- `steps` is an append-only log of fault state changes, with the time, the cause and any error.
- `actions` is an append-only log of operator actions, with one row before each action and one with its outcome.

A fault is "open" until it has been undone. Every step is persisted before it is taken, so the open faults can be
recovered from the ledger alone after any process is killed. The marker file `faults.open` exists while any fault is
open, which lets other commands check for open faults without importing this module. The database is readable only by
its owner, because it reveals the true causes that operators under test must find. On virtual time, where faults
end with the process, the database and the marker exist only in memory.

Never open the database file except through SQLite. SQLite uses POSIX locks, and a process loses all of them when it
closes any descriptor for the file. Another process could then delete the write-ahead log while it is in use.
"""

from __future__ import annotations

import json
import sqlite3
import threading
from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, closing, contextmanager, nullcontext, suppress
from contextvars import ContextVar
from dataclasses import dataclass
from enum import StrEnum
from functools import lru_cache
from pathlib import Path
from typing import Any

from drillyard.errors import RuntimeRefusal
from drillyard.inputs.documents import replace_surrogates
from drillyard.system import environment, markers
from drillyard.system.waiting import CLOCK

FILE = "ledger.sqlite3"
OPEN_FILE = "faults.open"
FORMAT = 1
BUSY_TIMEOUT_S = 20.0  # how long to wait for another process's transaction
RETRY_S = 0.01

# Keeps a thread from connecting to the database while another thread is still creating the file.
_creation_lock = threading.Lock()

_TABLES = """
CREATE TABLE faults (
    id INTEGER PRIMARY KEY AUTOINCREMENT,
    deployment TEXT NOT NULL,
    kind TEXT NOT NULL,
    target TEXT NOT NULL,
    options TEXT NOT NULL,
    for_s REAL,
    things TEXT NOT NULL,
    undo TEXT NOT NULL,
    owner_pid INTEGER,
    owner_identity TEXT,
    state TEXT NOT NULL,
    since REAL,
    effect TEXT NOT NULL DEFAULT ''
);
CREATE INDEX open_faults ON faults (id) WHERE state <> 'undone';
CREATE TABLE steps (
    fault INTEGER NOT NULL REFERENCES faults (id),
    at REAL NOT NULL,
    state TEXT NOT NULL,
    by TEXT NOT NULL,
    note TEXT NOT NULL
);
CREATE INDEX steps_of_fault ON steps (fault);
CREATE TABLE actions (
    id INTEGER PRIMARY KEY AUTOINCREMENT,
    at REAL NOT NULL,
    deployment TEXT NOT NULL,
    name TEXT NOT NULL,
    arguments TEXT NOT NULL,
    reason TEXT NOT NULL,
    outcome TEXT NOT NULL,
    why TEXT NOT NULL
);
"""

_SELECT_ENTRIES = """
SELECT faults.id, deployment, kind, target, options, for_s, things, undo, owner_pid, owner_identity, faults.state,
    since, effect, steps.by, steps.note, steps.at
FROM faults JOIN steps ON steps.rowid = (SELECT max(rowid) FROM steps WHERE fault = faults.id)
"""


class FaultState(StrEnum):
    """A fault's progress from injection to removal."""

    INTENDED = "intended"
    IN_EFFECT = "in effect"
    UNDOING = "undoing"
    UNDONE = "undone"


class UndoneBy(StrEnum):
    """Why a fault was undone."""

    HEAL = "heal"  # a caller requested the undo
    TIME = "time"  # the fault expired
    OWNER_GONE = "owner gone"  # the owner process exited
    FAILED = "failed"  # the injection failed
    HANDLED = "handled"  # the fault was fixed externally, typically by an operator


@dataclass(frozen=True, slots=True)
class Owner:
    """The process that owns a fault. `identity` distinguishes it from a later process that reuses the PID."""

    pid: int
    identity: str


@dataclass(frozen=True, slots=True)
class Intent:
    """A request to inject a fault, with the data needed to undo the fault. It is recorded before the injection.

    Two open faults on a cluster may not share any of their `resources`. If `owner` is set, the fault is undone when
    that process exits. `for_s` is the duration, or None if the fault does not expire.
    """

    deployment: str
    kind: str
    target: str
    options: Mapping[str, Any]
    for_s: float | None
    resources: tuple[str, ...]
    undo: Mapping[str, Any]
    owner: Owner | None = None


@dataclass(frozen=True, slots=True)
class FaultEntry:
    """The current state of a fault in the ledger.

    The `since` field is the injection time, and `effect` is the measured effect. The fields `by`, `note` and
    `changed_at` describe the most recent state change.
    """

    id: int
    intent: Intent
    state: FaultState
    since: float | None
    effect: str
    by: str
    note: str
    changed_at: float

    @property
    def is_open(self) -> bool:
        return self.state is not FaultState.UNDONE


class FaultConflict(Exception):
    """Another open fault is already using the resource."""

    def __init__(self, resource: str, entry: FaultEntry) -> None:
        super().__init__(f"fault {entry.id} already controls {resource}")
        self.resource = resource
        self.entry = entry


class LedgerUnusable(RuntimeRefusal):
    """The ledger database cannot be read or written."""

    def __init__(self, problem: str, fix: str = "check that the disk is not full and the file is not corrupt") -> None:
        super().__init__(f"the fault ledger cannot be used: {problem}", fix)


def _connect_to_file(path: Path) -> sqlite3.Connection:
    path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
    with _creation_lock, suppress(FileExistsError):
        path.touch(mode=0o600, exist_ok=False)  # SQLite's WAL files inherit this mode
    return sqlite3.connect(path, timeout=BUSY_TIMEOUT_S, isolation_level=None)


def _connect_in_memory(path: Path, databases: dict[Path, sqlite3.Connection]) -> sqlite3.Connection:
    """Return the simulation's only connection. Its tasks can share it, because no transaction spans an `await`."""
    if path not in databases:
        databases[path] = sqlite3.connect(":memory:", isolation_level=None)
    return databases[path]


class Ledger:
    """A connection to the ledger database. Use it from a single thread, and close it afterwards."""

    def __init__(self, home: Path) -> None:
        self.path = home / FILE
        self._marker_file = home / OPEN_FILE
        self._hidden_files = hidden = environment.current().hidden_files
        with self._translate_errors():
            self._database = _connect_in_memory(self.path, hidden.databases) if hidden else _connect_to_file(self.path)
            try:
                if not hidden:
                    self._use_write_ahead_log()
                    self._database.execute("PRAGMA synchronous = FULL")
                self._ensure_schema()
            except BaseException:
                self.close()
                raise

    def close(self) -> None:
        if not self._hidden_files:  # a simulation closes its databases when it ends
            self._database.close()

    # ---- State changes ----

    def intend(self, intent: Intent) -> int:
        """Record a fault before it is injected and return its ID. Raises `FaultConflict` on a conflict."""
        with self._transaction():
            self.check_no_conflict(intent.deployment, intent.resources)
            owner = intent.owner
            written = self._database.execute(
                "INSERT INTO faults (deployment, kind, target, options, for_s, things, undo, owner_pid, owner_identity,"
                " state) VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?, ?)",
                (
                    intent.deployment,
                    intent.kind,
                    intent.target,
                    json.dumps(dict(intent.options)),
                    intent.for_s,
                    json.dumps(intent.resources),
                    json.dumps(dict(intent.undo)),
                    owner.pid if owner else None,
                    owner.identity if owner else None,
                    FaultState.INTENDED,
                ),
            )
            number = written.lastrowid or 0
            self._record_state_change(number, FaultState.INTENDED, "", "")
            markers.create(self._marker_file)
        return number

    def mark_in_effect(self, number: int, since: float, effect: str) -> bool:
        """Mark the fault as injected. Return False if an undo has been requested in the meantime."""
        with self._transaction():
            if not self._change_state(number, (FaultState.INTENDED,), FaultState.IN_EFFECT, "", ""):
                return False
            self._database.execute("UPDATE faults SET since = ?, effect = ? WHERE id = ?", (since, effect, number))
            return True

    def request_undo(self, number: int, by: UndoneBy, note: str = "") -> bool:
        """Request that the fault be undone. Return False if that was already requested."""
        with self._transaction():
            return self._change_state(number, (FaultState.INTENDED, FaultState.IN_EFFECT), FaultState.UNDOING, by, note)

    def record_note(self, number: int, note: str) -> None:
        """Record why the fault's undo has not finished yet."""
        with self._transaction():
            entry = self.fault(number)
            if entry is not None and entry.state is FaultState.UNDOING and entry.note != note:
                self._record_state_change(number, FaultState.UNDOING, entry.by, note)

    def set_undo_reason(self, number: int, by: UndoneBy) -> None:
        """Change the recorded reason for an undo that is in progress."""
        with self._transaction():
            self._change_state(number, (FaultState.UNDOING,), FaultState.UNDOING, by, "")

    def mark_undone(self, number: int, note: str = "") -> None:
        """Mark the fault as undone. The caller must have verified that no trace of it remains."""
        with self._transaction():
            entry = self.fault(number)
            if entry is not None:
                self._change_state(
                    number,
                    (FaultState.INTENDED, FaultState.IN_EFFECT, FaultState.UNDOING),
                    FaultState.UNDONE,
                    entry.by,
                    note,
                )

    def clear_owner(self, number: int) -> None:
        """Detach the fault from its owner process, so that the fault stays active after the process exits."""
        with self._transaction():
            self._database.execute("UPDATE faults SET owner_pid = NULL, owner_identity = NULL WHERE id = ?", (number,))

    def add_action(self, deployment: str, name: str, arguments: Mapping[str, Any], reason: str, *ended: str) -> None:
        """Record an operator action. For a finished action, pass its outcome and an explanation as `ended`."""
        outcome, why = ended or ("", "")
        values = (
            CLOCK.now(),
            deployment,
            name,
            json.dumps(dict(arguments), default=str),
            reason,
            outcome,
            replace_surrogates(why),
        )
        with self._transaction():
            self._database.execute(
                "INSERT INTO actions (at, deployment, name, arguments, reason, outcome, why)"
                " VALUES (?, ?, ?, ?, ?, ?, ?)",
                values,
            )

    def actions(self, deployment: str) -> tuple[tuple[Any, ...], ...]:
        """Return the cluster's actions as (time, name, arguments, reason, outcome, explanation) rows.

        The outcome is empty in the row written before an action runs.
        """
        with self._translate_errors():
            found = self._database.execute(
                "SELECT at, name, arguments, reason, outcome, why FROM actions WHERE deployment = ? ORDER BY id",
                (deployment,),
            ).fetchall()
        return tuple(found)

    def clear_marker_if_idle(self) -> bool:
        """Return True if every fault is undone, and in that case delete the `faults.open` marker file."""
        with self._transaction():
            if self._database.execute("SELECT 1 FROM faults WHERE state <> 'undone' LIMIT 1").fetchone():
                return False
            markers.remove(self._marker_file)
            return True

    # ---- Queries ----

    def check_no_conflict(self, deployment: str, resources: Collection[str]) -> None:
        """Raise `FaultConflict` if an open fault is using any of these resources."""
        for entry in self.open_faults(deployment):
            for resource in entry.intent.resources:
                if resource in resources:
                    raise FaultConflict(resource, entry)

    def fault(self, number: int) -> FaultEntry | None:
        return next(iter(self._select_entries("faults.id = ?", number)), None) if abs(number) < 1 << 63 else None

    def open_faults(self, deployment: str | None = None) -> tuple[FaultEntry, ...]:
        """Return the faults that are not yet undone, oldest first."""
        if deployment is None:
            return self._select_entries("faults.state <> 'undone'")
        return self._select_entries("faults.state <> 'undone' AND faults.deployment = ?", deployment)

    def faults_since(self, deployment: str, at: float) -> tuple[FaultEntry, ...]:
        """Return the faults that are still open or were undone at or after the time `at`, oldest first."""
        return self._select_entries(
            "faults.deployment = ? AND (faults.state <> 'undone' OR steps.at >= ?)", deployment, at
        )

    def state_changes(self, number: int) -> tuple[tuple[float, FaultState, str, str], ...]:
        """Return the fault's state changes as (time, new state, cause, note) tuples."""
        with self._translate_errors():
            found = self._database.execute(
                "SELECT at, state, by, note FROM steps WHERE fault = ? ORDER BY rowid", (number,)
            ).fetchall()
        return tuple((at, FaultState(state), by, note) for at, state, by, note in found)

    def _select_entries(self, condition: str, *values: object) -> tuple[FaultEntry, ...]:
        with self._translate_errors():
            rows = self._database.execute(f"{_SELECT_ENTRIES} WHERE {condition} ORDER BY faults.id", values).fetchall()
        try:
            return tuple(map(_entry_from_row, rows))
        except (ValueError, TypeError) as error:
            raise LedgerUnusable(f"{self.path} contains a corrupt fault record: {error}") from error

    # ---- Database helpers ----

    def _change_state(self, number: int, before: Sequence[FaultState], after: FaultState, by: str, note: str) -> bool:
        marks = ", ".join("?" * len(before))
        moved = self._database.execute(
            f"UPDATE faults SET state = ? WHERE id = ? AND state IN ({marks})",  # noqa: S608 - question marks
            (after, number, *before),
        )
        if not moved.rowcount:
            return False
        self._record_state_change(number, after, by, note)
        return True

    def _record_state_change(self, number: int, state: FaultState, by: str, note: str) -> None:
        values = (number, CLOCK.now(), state, by, replace_surrogates(note))
        self._database.execute("INSERT INTO steps (fault, at, state, by, note) VALUES (?, ?, ?, ?, ?)", values)

    def _use_write_ahead_log(self) -> None:
        """Enable WAL mode, retrying if the database is busy.

        SQLite ignores its own busy timeout if two connections enable WAL mode on a new file at the same time.
        """
        over = CLOCK.monotonic() + BUSY_TIMEOUT_S
        while True:
            try:
                self._database.execute("PRAGMA journal_mode = WAL")
                return
            except sqlite3.OperationalError as error:
                if not error.sqlite_errorname.startswith("SQLITE_BUSY") or CLOCK.monotonic() > over:
                    raise
            CLOCK.sleep(RETRY_S)

    def _schema_version(self) -> int:
        return int(self._database.execute("PRAGMA user_version").fetchone()[0])

    def _ensure_schema(self) -> None:
        if self._schema_version() < FORMAT:
            with self._transaction():
                if self._schema_version() < FORMAT:  # another process may have created the tables in the meantime
                    for statement in _TABLES.split(";")[:-1]:
                        self._database.execute(statement)
                    self._database.execute(f"PRAGMA user_version = {FORMAT}")
        if self._schema_version() > FORMAT:
            fix = "use that version, or set DRILLYARD_HOME to a different directory"
            raise LedgerUnusable(f"{self.path} was written by a later version of drillyard", fix)

    @contextmanager
    def _transaction(self) -> Iterator[None]:
        """Run the block in a write transaction, which excludes other writers and is durable once committed."""
        with self._translate_errors():
            self._database.execute("BEGIN IMMEDIATE")
            try:
                yield
                self._database.execute("COMMIT")
            except BaseException:
                with suppress(sqlite3.Error):  # SQLite rolls back automatically after some errors
                    self._database.execute("ROLLBACK")
                raise

    @contextmanager
    def _translate_errors(self) -> Iterator[None]:
        try:
            yield
        except (sqlite3.Error, OSError) as error:
            raise LedgerUnusable(f"{self.path}: {error}") from error


guard_ledger: ContextVar[Ledger | None] = ContextVar("guard_ledger", default=None)


def opened(home: Path) -> closing[Ledger]:
    return closing(Ledger(home))


def opened_or_shared(home: Path) -> AbstractContextManager[Ledger]:
    """Like `opened`, but use the fault guard's connection if the caller runs inside the guard."""
    shared = guard_ledger.get()
    return opened(home) if shared is None else nullcontext(shared)


def exists(home: Path) -> bool:
    hidden = environment.current().hidden_files
    return home / FILE in hidden.databases if hidden else (home / FILE).exists()


@lru_cache(maxsize=64)  # open faults are polled several times a second
def _entry_from_row(row: tuple[Any, ...]) -> FaultEntry:
    number, deployment, kind, target, options, for_s, resources, undo, pid, identity = row[:10]
    state, since, effect, by, note, changed_at = row[10:]
    owner = Owner(pid, identity) if pid is not None else None
    intent = Intent(
        deployment, kind, target, json.loads(options), for_s, tuple(json.loads(resources)), json.loads(undo), owner
    )
    return FaultEntry(number, intent, FaultState(state), since, effect, by, note, changed_at)
