"""Tapes as files: written while a trial runs, read when it is graded."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from operator import attrgetter
from pathlib import Path
from typing import Any, TextIO

from drillyard.model.tape import Kind, TapeEvent, parse


def read(path: Path) -> tuple[TapeEvent, ...]:
    with path.open(encoding="utf-8") as lines:
        return parse(lines)


class Recorder:
    """Writes events as they come, so that a trial that is killed leaves what there was."""

    def __init__(self, out: TextIO, hear: Callable[[TapeEvent], None] | None = None) -> None:
        self._out = out
        self._hear = hear or (lambda event: None)
        self._events: list[TapeEvent] = []
        self._is_held = False

    @property
    def events(self) -> tuple[TapeEvent, ...]:
        """In the order of their times."""
        return tuple(sorted(self._events, key=attrgetter("at")))

    def add(self, at: float, kind: Kind, **fields: Any) -> TapeEvent:
        event = TapeEvent(round(at, 3), kind, fields)  # as it will be read
        self._events.append(event)
        self._out.write(event.line() + "\n")
        self._out.flush()
        if not self._is_held:
            self._hear(event)
        return event

    @contextmanager
    def hold(self) -> Iterator[None]:
        """Events of the block are written at once and heard at its end, in the order of their times."""
        first, self._is_held = len(self._events), True
        try:
            yield
        finally:
            self._is_held = False
            for event in sorted(self._events[first:], key=attrgetter("at")):
                self._hear(event)
