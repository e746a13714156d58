"""Writes a trial's transcript, one JSON line per entry."""

from __future__ import annotations

import json
from collections.abc import Awaitable, Callable
from contextlib import suppress
from pathlib import Path

from msgspec import structs, to_builtins

from drillyard.inputs.documents import replace_surrogates
from drillyard.inputs.limits import MIB
from drillyard.model.transcript import AgentMessage, Call, ProgramEnd, TranscriptEntry, to_entry_text

MAX_BYTES = 16 * MIB
USAGE_TIMEOUT_S = 60.0  # how long an agent gets after its resolution to finish its last message and print its usage


class TranscriptWriter:
    """Appends entries to the file at `path`, or discards them if `path` is None."""

    def __init__(self, path: Path | None = None, now: Callable[[], float] = float) -> None:
        self._path = path
        self._now = now
        self._size = 0
        # Waits until everything that the operator's program has printed so far is in the transcript.
        self.catch_up: Callable[[], Awaitable[None]] | None = None
        # True while an agent that prints its token usage at the end of its work has not done so yet.
        self.is_usage_pending = False

    async def add_call(
        self, name: str, arguments: object, response: object, *, is_error: bool, at: float | None = None
    ) -> None:
        """Record a call before its response is sent, so that it stands between the messages before and after it."""
        if self.catch_up:
            await self.catch_up()
        self._add(Call(to_entry_text(name), to_entry_text(arguments), to_entry_text(response), is_error), at)

    def add_message(self, message: AgentMessage) -> None:
        self._add(AgentMessage(message.role, to_entry_text(message.text)))

    def end(self, entry: ProgramEnd) -> None:
        self._write(entry)

    def _add(self, entry: TranscriptEntry, at: float | None = None) -> None:
        if self._size < MAX_BYTES:
            self._write(entry, at)
            if self._size >= MAX_BYTES:
                self._write(AgentMessage("drillyard", f"The transcript was cut here, at {MAX_BYTES // MIB} MiB."))

    def _write(self, entry: TranscriptEntry, at: float | None = None) -> None:
        if self._path is None:
            return
        fields = to_builtins(structs.replace(entry, at=round(self._now() if at is None else at, 3)))
        line = replace_surrogates(json.dumps(fields, ensure_ascii=False)).encode() + b"\n"
        self._size += len(line)
        with suppress(OSError):  # a full disk is reported when the tape is written, and must not fail the call
            self._path.touch(mode=0o600)
            with self._path.open("ab") as out:
                out.write(line)
