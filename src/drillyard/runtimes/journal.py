"""The journal: an append-only JSON Lines log of member starts, stops and exits.

Each record is fsynced before the event is reported, and a stop request is recorded before it is carried out. Member
state is rebuilt by replaying the records, so a command can recover it after the keeper has died. Corrupt lines, for
example after a power failure, are skipped.

The keeper imports this module, so it may use only the standard library.
"""

from __future__ import annotations

import contextlib
import json
import os
import time
from pathlib import Path
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping
    from typing import Any

    Record = dict[str, Any]

KEEPER_STARTED = "keeper-started"
KEEPER_STOPPED = "keeper-stopped"
KEEPER_LOST = "keeper-lost"  # written by the command that discovers that the keeper has died
STARTED = "started"
STOPPING = "stopping"
ESCALATED = "escalated"
EXITED = "exited"
PAUSED = "paused"
RESUMED = "resumed"
REMOVED = "removed"  # the member was removed from the cluster
NEVER_STARTED = "not started"  # the "by" value for a process that failed to start

MAX_LINE_BYTES = 1 << 20
MAX_TIMESTAMP = 1e11  # upper bound on timestamps; larger values indicate corruption
REQUIRED_FIELDS = {  # required fields for each record type
    KEEPER_STARTED: "keeper identity",
    STARTED: "member pid identity",
    STOPPING: "member by",
    EXITED: "member code signal asked note",
    REMOVED: "member",
}
_TYPES: dict[str, Any] = {
    "at": int | float,
    **dict.fromkeys(("what", "member", "by", "note"), str),
    **dict.fromkeys(("keeper", "restarts"), int),
    **dict.fromkeys(("pid", "code", "signal"), int | None),
    **dict.fromkeys(("kinds", "ends"), dict),
}


class Journal:
    """Appends records to a journal. The caller must hold a lock to ensure that there is only one writer.

    If a write fails, the record is buffered and written together with the next record. A full disk must not crash the
    keeper process, because the members would die with the keeper.
    """

    def __init__(self, path: Path) -> None:
        self._file = os.open(path, os.O_RDWR | os.O_CREAT | os.O_APPEND, 0o600)
        self._unwritten = b""
        size = os.fstat(self._file).st_size
        if size and os.pread(self._file, 1, size - 1) != b"\n":
            self._unwritten = b"\n"  # terminate a partially written line so that the next record is readable

    def write(self, what: str, member: str = "", **more: object) -> Record:
        """Append a record and fsync it. If the write fails, buffer the record instead."""
        record: Record = {"at": time.time(), "what": what, **({"member": member} if member else {}), **more}
        self._unwritten += json.dumps(record).encode() + b"\n"
        with contextlib.suppress(OSError):
            while self._unwritten:
                self._unwritten = self._unwritten[os.write(self._file, self._unwritten) :]
            os.fsync(self._file)
        return record

    def close(self) -> None:
        os.close(self._file)


def read(path: Path) -> list[Record]:
    """Return all valid records, oldest first, or an empty list if the journal does not exist."""
    records = []
    with contextlib.suppress(FileNotFoundError), path.open("rb") as file:
        while line := file.readline(MAX_LINE_BYTES):
            with contextlib.suppress(ValueError, RecursionError):
                if _is_valid_record(record := json.loads(line)):
                    records.append(record)
    return records


def _is_valid_record(record: object) -> bool:
    return (
        isinstance(record, dict)
        and all(isinstance(record[name], kind) for name, kind in _TYPES.items() if name in record)
        and "what" in record
        and abs(record.get("at", MAX_TIMESTAMP)) < MAX_TIMESTAMP
    )


def filter_complete(records: Iterable[Record], needed: Mapping[str, str]) -> list[Record]:
    """Return the records that have all their required fields. `needed` lists the fields for each record type."""
    return [record for record in records if all(name in record for name in needed.get(record["what"], "").split())]


class JournalState:
    """Keeper and member state, rebuilt from the records since the keeper last started."""

    __slots__ = ("is_closing", "keeper", "runs", "started_at")

    def __init__(self) -> None:
        self.keeper: Record | None = None  # the keeper's PID and identity; None once it is known to have exited
        self.started_at: float | None = None
        self.is_closing = False  # the keeper is shutting down; reported by the keeper and not journalled
        self.runs: dict[str, Record] = {}

    def apply(self, record: Record) -> None:
        what = record["what"]
        if what == KEEPER_STARTED:
            self.keeper, self.started_at, self.runs = record, record["at"], {}
        elif what in (KEEPER_STOPPED, KEEPER_LOST):
            self.keeper = None
        elif what == REMOVED:
            self.runs.pop(record["member"], None)
        elif "member" in record:
            self._apply_to_run(self.runs.setdefault(record["member"], new_run_record()), record)

    def _apply_to_run(self, run: Record, record: Record) -> None:
        what = record["what"]
        if what == STARTED:
            run.update(pid=record["pid"], identity=record["identity"], started_at=record["at"])
            run.update(starts=run["starts"] + 1, paused=False, stopping="", escalated=False)
        elif what == STOPPING:
            run["stopping"] = record["by"]
        elif what == ESCALATED:
            run["escalated"] = True
        elif what == EXITED:
            run.update(pid=None, identity=None, paused=False, stopping="", escalated=False, exit=record)
        elif what in (PAUSED, RESUMED):
            run["paused"] = what == PAUSED


def new_run_record() -> Record:
    return {
        "pid": None,
        "identity": None,
        "started_at": None,
        "starts": 0,
        "paused": False,
        "stopping": "",  # the command that requested the exit, if any
        "escalated": False,
        "exit": None,
    }


def exit_fields(run: Record, code: int, grace_s: float) -> Record:
    """Return the journal fields that describe a member's exit. A negative `code` means death by signal."""
    by, is_forced = run["stopping"], run["escalated"]
    how = {"code": None if code < 0 else code, "signal": -code if code < 0 else None}
    note = by + (f", killed after the {grace_s:g} s grace period" if is_forced else "")
    return {**how, "asked": bool(by), "by": by, "forced": is_forced, "note": note}


def replay(records: Iterable[Record]) -> JournalState:
    state = JournalState()
    for record in filter_complete(records, REQUIRED_FIELDS):
        state.apply(record)
    return state
