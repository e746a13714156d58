"""Read and write tapes, the JSON Lines logs of trials."""

from __future__ import annotations

import asyncio
import json
import math
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import replace
from operator import attrgetter
from pathlib import Path
from typing import TextIO

from drillyard.drills.grading.history import TrialHistory
from drillyard.drills.grading.states import unmet_keys
from drillyard.inputs.documents import parse_json, replace_surrogates, validate_document
from drillyard.inputs.files import read_lines
from drillyard.inputs.limits import BadInput, short_repr
from drillyard.inputs.records import convert
from drillyard.model.tape import EPISODE_FORMAT, EVENTS, FORMAT, TapeEvent, TapeEventKind, mask_path

TICK_S = 0.5
OTHER_FILE = "pass the tape path that `drillyard drill run` printed"


class NotATape(BadInput):
    """The file is not a tape, or it is damaged."""


class OtherFormat(NotATape):
    """The tape uses a format that this version does not support."""


def read(path: Path) -> tuple[TapeEvent, ...]:
    """Read a tape file. Raises BadInput if it is unreadable or invalid."""
    return parse(read_lines(path), f"{path} cannot be read")


def parse(lines: Iterable[str], source: str = "the tape") -> tuple[TapeEvent, ...]:
    """Parse a tape into its header followed by the other events in time order. A truncated last line is ignored."""
    numbered = [(number, line) for number, line in enumerate(lines, 1) if line.strip()]
    events: list[TapeEvent] = []
    for number, line in numbered:
        try:
            fields = parse_json(line, f"line {number}", endless=True)
        except BadInput as error:
            if events and number == numbered[-1][0]:
                break
            raise NotATape(f"{source}: {error.problem}", OTHER_FILE) from error
        if event := _decode_event(fields, f"{source}: line {number}", is_first=not events):
            events.append(event)
    if not events:
        raise NotATape(f"{source}: it is empty", OTHER_FILE)
    return (events[0], *sorted(events[1:], key=attrgetter("at")))


def _decode_event(fields: object, place: str, *, is_first: bool) -> TapeEvent | None:
    """Decode one event. Return None for an unknown kind, which a newer version may have written."""
    if not isinstance(fields, dict) or not isinstance(kind := fields.get("kind"), str) or "at" not in fields:
        raise NotATape(f"{place} is not a tape event", OTHER_FILE)
    if is_first and kind != TapeEventKind.TRIAL:
        raise NotATape(f"{place} is not a trial header", OTHER_FILE)
    if not is_first and kind == TapeEventKind.TRIAL:
        raise NotATape(f"{place} begins a second trial", "keep each trial in a separate file")
    if is_first and (found := fields.get("format", FORMAT)) not in range(EPISODE_FORMAT + 1):
        problem = f"{place}: unsupported format {short_repr(found)} (this version reads up to {EPISODE_FORMAT})"
        raise OtherFormat(problem, "use the Drillyard version that recorded the tape")
    if kind not in EVENTS:
        return None
    try:
        validate_document(
            {name: value for name, value in fields.items() if name not in ("arguments", "limits")}, place
        )  # rejects NaN and infinity
        return convert(fields, EVENTS[kind], f"{place}: {kind}")
    except BadInput as error:
        raise NotATape(error.problem, OTHER_FILE) from error


class Recorder:
    """Writes and flushes each event to `out` immediately, so that a killed trial still leaves a partial tape."""

    def __init__(self, out: TextIO, on_event: Callable[[TapeEvent], None] | None = None) -> None:
        self._out = out
        self._on_event = on_event or (lambda event: None)
        self._events: list[TapeEvent] = []
        self._history: TrialHistory | None = None
        self._is_held = False
        self.hidden_path = ""  # see `mask_path`

    @property
    def events(self) -> tuple[TapeEvent, ...]:
        """The events recorded so far, in time order."""
        return tuple(sorted(self._events, key=attrgetter("at")))

    @property
    def history(self) -> TrialHistory:
        """A view of the events recorded so far. It is shared, so that derived facts are computed only once."""
        if self._history is None:
            self._history = TrialHistory(self.events)
        return self._history

    def add(self, at: float, event: TapeEvent) -> None:
        line = replace_surrogates(mask_path(replace(event, at=at).line(), self.hidden_path))
        self._out.write(line + "\n")
        self._out.flush()
        self._events.append(convert(json.loads(line), type(event), "an event"))  # match what a reader will decode
        is_latest = self._history is not None and self._history.tape[-1].at <= self._events[-1].at
        self._history = self._history.extended(self._events[-1]) if self._history and is_latest else None
        if not self._is_held:
            self._on_event(self._events[-1])

    @contextmanager
    def defer_callbacks(self) -> Iterator[None]:
        """Queue the `on_event` callbacks until the `with` block exits, then run them in time order.

        Events are still written immediately.
        """
        first, self._is_held = len(self._events), True
        try:
            yield
        finally:
            self._is_held = False
            for event in sorted(self._events[first:], key=attrgetter("at")):
                self._on_event(event)


class LiveTape:
    """The tape and clock of a running trial."""

    def __init__(self, recorder: Recorder, clock: Callable[[], float]) -> None:
        self.recorder = recorder
        self.clock = clock
        self._began: float | None = None

    def start_clock(self) -> None:
        """Start the trial's clock. Events recorded before this call have time 0."""
        self._began = self.clock()

    def now(self) -> float:
        return 0.0 if self._began is None else self.clock() - self._began

    def add(self, event: TapeEvent, ago_s: float = 0.0) -> None:
        self.recorder.add(max(0.0, self.now() - ago_s), event)

    async def wait_until(self, is_so: Callable[[TrialHistory], object], within_s: float = math.inf) -> bool:
        """Poll the tape until `is_so` returns a true value. Return False on timeout."""
        deadline = self.clock() + within_s
        while not is_so(self.recorder.history):
            if self.clock() >= deadline:
                return False
            await asyncio.sleep(TICK_S)
        return True

    @property
    def state(self) -> Mapping[str, str]:
        return self.recorder.history.states.last

    async def wait_for_state(self, conditions: Mapping[str, str], within_s: float) -> bool:
        return await self.wait_until(lambda history: not unmet_keys(history.states.last, conditions), within_s)
